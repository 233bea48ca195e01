//! Access keys in files: a shell script, `~/.aws/credentials`, or a mounted Secret.
//!
//! All values come from one profile. Unless the path names it, that is the first with an access key, as in release 0.3: an upgrade
//! must not change the identity of a working installation.

use std::io;
use std::path::{Path, PathBuf};

use aws_credential_types::Credentials;

use super::is_header_value;
use crate::config::ConfigError;

const ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const NAMES: [&str; 3] = [ID, SECRET, "AWS_SESSION_TOKEN"];

/// The settings with which the AWS SDKs get credentials from elsewhere.
const UNSUPPORTED: [&str; 4] = ["role_arn", "sso_session", "sso_start_url", "credential_process"];

/// A file of `NAME=VALUE` lines, `FILE#PROFILE`, or a directory with a file for each name.
pub(super) struct KeyFiles(pub(super) PathBuf);

/// The lines of a file that belong together.
struct Profile<'a> {
    /// Empty for the lines before the first header.
    name: &'a str,
    settings: Vec<(&'a str, &'a str)>,
}

impl<'a> Profile<'a> {
    fn values(&self, name: &str) -> Vec<&'a str> {
        self.settings
            .iter()
            .filter(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| *value)
            .collect()
    }

    fn has(&self, name: &str) -> bool {
        !self.values(name).is_empty()
    }

    fn unsupported(&self) -> Option<&'static str> {
        UNSUPPORTED.into_iter().find(|name| self.has(name))
    }
}

/// The profiles of a file. The first has no name.
fn profiles(text: &str) -> Vec<Profile<'_>> {
    let (mut all, mut current) = (vec![Profile { name: "", settings: Vec::new() }], 0);
    for line in text.lines().map(str::trim) {
        if let Some(name) = header(line) {
            current = all.iter().position(|profile| profile.name == name).unwrap_or(all.len());
            if current == all.len() {
                all.push(Profile { name, settings: Vec::new() });
            }
        } else if let Some((key, value)) = line.trim_start_matches("export ").split_once('=') {
            all[current].settings.push((key.trim(), value.trim()));
        }
    }
    all
}

/// The name in `[NAME]`, or in `[profile NAME]` as `~/.aws/config` has it. A script's `[ -f x ] && y` is no header.
fn header(line: &str) -> Option<&str> {
    let (name, rest) = line.strip_prefix('[')?.split_once(']')?;
    let is_alone = rest.is_empty() || rest.trim_start().starts_with(['#', ';']);
    is_alone.then(|| name.trim().trim_start_matches("profile ").trim_start())
}

/// The profile with this name, or else the first with an access key. Without one, that which best explains the failure.
fn choose<'a, 'b>(all: &'a [Profile<'b>], wanted: Option<&str>) -> Option<&'a Profile<'b>> {
    match wanted {
        Some(name) => all.iter().find(|profile| profile.name == name),
        None => {
            let with_key = all.iter().find(|profile| profile.has(ID));
            with_key.or(all.iter().find(|profile| profile.unsupported().is_some())).or(all.first())
        }
    }
}

/// The file and the profile in `FILE#PROFILE`. A path that exists is taken as it is.
fn split(path: &Path) -> (&Path, Option<&str>) {
    match path.to_str().and_then(|text| text.rsplit_once('#')) {
        Some((file, profile)) if !path.exists() && Path::new(file).is_file() => {
            (Path::new(file), Some(profile))
        }
        _ => (path, None),
    }
}

impl KeyFiles {
    pub(super) fn read(&self) -> Result<Credentials, ConfigError> {
        if self.0.is_dir() {
            let [id, secret, token] = NAMES.map(|name| match user_file::read(&self.0.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    Err(self.wrong(format!("{name}: {error}")))
                }
                read => Ok(read.ok()),
            });
            return self.credentials([id?, secret?, token?].each_ref().map(Option::as_deref), "");
        }
        let (file, wanted) = split(&self.0);
        let text = user_file::read(file).map_err(|error| self.wrong(error.to_string()))?;
        let all = profiles(&text);
        let profile = choose(&all, wanted).ok_or_else(|| {
            let names: Vec<&str> = all[1..].iter().map(|profile| profile.name).collect();
            self.wrong(format!("the file has no such profile, only {names:?}"))
        })?;
        let detail = match (profile.name, profile.unsupported()) {
            (name, Some(setting)) => format!(" in profile [{name}], whose {setting} is not supported"),
            ("", None) => String::new(),
            (name, None) => format!(" in profile [{name}]"),
        };
        self.credentials(NAMES.map(|name| profile.values(name).first().copied()), &detail)
    }

    /// `detail` ends the message about a missing value.
    fn credentials(&self, values: [Option<&str>; 3], detail: &str) -> Result<Credentials, ConfigError> {
        let values = values.map(|value| {
            Some(value?.trim().trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
        });
        match values {
            _ if !values.iter().flatten().all(|value| is_header_value(value)) => {
                Err(self.wrong("a value contains a blank or a character that is not ASCII".into()))
            }
            [Some(id), Some(secret), token] => Ok(Credentials::new(id, secret, token, None, "file")),
            _ => Err(self.wrong(format!("they need {ID} and {SECRET}{detail}"))),
        }
    }

    fn wrong(&self, why: String) -> ConfigError {
        ConfigError::Credentials { path: self.0.clone(), why }
    }
}

/// A sentence for each way in which the AWS SDKs or a shell would take other credentials from this file. `aws_profile` is the
/// user's `AWS_PROFILE`. A file that cannot be used has no warnings, because opening the store reports it.
pub fn credential_warnings(path: &Path, aws_profile: Option<&str>) -> Vec<String> {
    let (file, wanted) = split(path);
    // A pipe can be read only once.
    let text = file.is_file().then(|| user_file::read(file).ok()).flatten().unwrap_or_default();
    let (all, shown) = (profiles(&text), file.display());
    let Some(used) = choose(&all, wanted).filter(|profile| profile.has(ID)) else { return Vec::new() };
    let mut warnings = Vec::new();
    let expected = aws_profile.filter(|name| !name.is_empty()).unwrap_or("default");
    let has_choice =
        all.iter().any(|other| other.name != used.name && (other.has(ID) || other.name == expected));
    if wanted.is_none() && used.name != expected && has_choice {
        warnings.push(format!(
            "{shown} has several profiles, and the first with an access key is used, not [{expected}]; \
             choose one with --s3-credentials {shown}#PROFILE"
        ));
    }
    if let Some(setting) = used.unsupported() {
        warnings.push(format!("{setting} in {shown} is ignored, and the profile's own access key is used"));
    }
    let differs = |name: &&str| used.values(name).windows(2).any(|pair| pair[0] != pair[1]);
    if let Some(name) = NAMES.into_iter().find(differs) {
        warnings.push(format!("{shown} sets {name} twice, and the first value is used; remove one"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use test_support::saved;

    use super::{KeyFiles, credential_warnings};

    const WORK: &str = "[work]\naws_access_key_id = w\naws_secret_access_key = ws\n";
    const DEFAULT: &str =
        "[default] # mine\naws_access_key_id=d\naws_secret_access_key=ds\naws_session_token=dt\n";

    /// The keys, or the error.
    fn read(path: &Path) -> String {
        match KeyFiles(path.to_owned()).read() {
            Ok(keys) => {
                format!("{} {} {:?}", keys.access_key_id(), keys.secret_access_key(), keys.session_token())
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn keys_come_from_a_file_or_a_directory_however_they_were_saved() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, bytes: &[u8]| std::fs::write(dir.path().join(name), bytes).expect("write");
        write("AWS_ACCESS_KEY_ID", b"id\n");
        assert!(read(dir.path()).ends_with("they need AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"));
        for (name, path, text) in [
            ("AWS_SECRET_ACCESS_KEY", "", "se=cret\n"),
            ("profile", "profile", "[default]\naws_access_key_id = id\naws_secret_access_key = se=cret\n"),
            (
                "a#b",
                "a#b",
                "export AWS_ACCESS_KEY_ID=id\n[ -f x ] && y\nexport AWS_SECRET_ACCESS_KEY='se=cret'\n",
            ),
        ] {
            for (way, bytes) in saved::ways(text) {
                write(name, &bytes);
                assert_eq!(read(&dir.path().join(path)), "id se=cret None", "{name}, {way}");
                assert!(credential_warnings(&dir.path().join(path), Some("other")).is_empty());
            }
        }
        for (token, cause) in
            [(&b"two\nlines"[..], "a blank"), (&b"\xe9"[..], "AWS_SESSION_TOKEN: line 1 is not UTF-8")]
        {
            write("AWS_SESSION_TOKEN", token);
            assert!(read(dir.path()).contains(cause), "{cause}");
        }
    }

    #[test]
    fn all_values_come_from_one_profile() {
        let dir = tempfile::tempdir().expect("a directory");
        let check = |text: &[&str], name: &str, variable: Option<&str>, keys: &str, warning: &str| {
            std::fs::write(dir.path().join("keys"), text.concat()).expect("write");
            let path = dir.path().join(name);
            let warnings = credential_warnings(&path, variable).concat();
            assert!(read(&path).ends_with(keys), "{text:?} {name}: {}", read(&path));
            assert!(
                warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
                "{text:?}: {warnings}"
            );
        };
        let (work, default) = ("w ws None", "d ds Some(\"dt\")");
        check(&[WORK], "keys", None, work, "");
        check(&[WORK, DEFAULT], "keys", None, work, "not [default]");
        check(&[WORK, DEFAULT], "keys", Some("work"), work, "");
        check(&[WORK, DEFAULT], "keys#default", None, default, "");
        check(&[DEFAULT, WORK], "keys", None, default, "");
        check(&[DEFAULT, WORK], "keys", Some("work"), default, "not [work]");
        check(&[DEFAULT, WORK], "keys#work", None, work, "");
        check(&[DEFAULT, WORK], "keys#home", None, "only [\"default\", \"work\"]", "");
        check(&["[half]\naws_access_key_id = h\n", WORK], "keys#half", None, "in profile [half]", "");
        check(
            &["[profile sso]\nsso_session = s\n"],
            "keys",
            None,
            "[sso], whose sso_session is not supported",
            "",
        );
        check(&[WORK, "role_arn = r\n"], "keys", None, work, "role_arn");
        check(&[WORK, "AWS_ACCESS_KEY_ID=new\n"], "keys", None, work, "twice");
    }
}
