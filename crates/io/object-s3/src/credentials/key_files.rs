//! Access keys in files: a shell script, `~/.aws/credentials`, or a mounted Secret.
//!
//! All values come from one profile. A command turns `AWS_PROFILE` into a part of the path, so that the environment of a server
//! never changes what a stored path means.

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
    settings: Vec<Setting<'a>>,
}

struct Setting<'a> {
    name: &'a str,
    value: &'a str,
    /// Counted from 1.
    line: usize,
}

impl<'a> Profile<'a> {
    /// As in a shell, a later value replaces an earlier one.
    fn last(&self, name: &str) -> Option<&Setting<'a>> {
        self.settings.iter().rfind(|setting| setting.name.eq_ignore_ascii_case(name))
    }

    fn has(&self, name: &str) -> bool {
        self.last(name).is_some()
    }

    fn unsupported(&self) -> Option<&'static str> {
        UNSUPPORTED.into_iter().find(|name| self.has(name))
    }
}

/// The profiles of a file. The first has no name.
fn profiles(text: &str) -> Vec<Profile<'_>> {
    let (mut all, mut current) = (vec![Profile { name: "", settings: Vec::new() }], 0);
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if let Some(name) = header(line) {
            current = all.iter().position(|profile| profile.name == name).unwrap_or(all.len());
            if current == all.len() {
                all.push(Profile { name, settings: Vec::new() });
            }
        } else {
            let found = assignments(line, current == 0).into_iter();
            all[current].settings.extend(found.map(|(name, value)| Setting { name, value, line: number }));
        }
    }
    all
}

/// The names and values in a line. In a script, but not in a profile, `;` ends a command. A value that is followed by anything
/// but a comment or another assignment keeps that text, and is refused if it is used.
fn assignments(mut line: &str, is_script: bool) -> Vec<(&str, &str)> {
    let mut found = Vec::new();
    while let Some((name, text)) = assignment(line) {
        let (value, rest) = first_word(text, is_script);
        line = rest.trim_start_matches([';', '&', ' ', '\t']);
        let is_last = line.is_empty() || line.starts_with('#') || (!is_script && rest.starts_with(';'));
        let is_whole = is_last || rest.starts_with(';') || (is_script && assignment(line).is_some());
        found.push((name, if is_whole { value } else { text }));
        if is_last || !is_whole {
            break;
        }
    }
    found
}

/// The name in `NAME=...`, `export NAME=...` or `NAME: ...`, and all that follows it.
fn assignment(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.trim_start_matches("export ").split_once(['=', ':'])?;
    let is_name = name.trim().bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_name.then(|| (name.trim(), rest.trim()))
}

/// The first word without its quotes, and the text after it.
fn first_word(text: &str, is_script: bool) -> (&str, &str) {
    let quoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.split_once(quote));
    let (word, rest) = match quoted.filter(|(_, rest)| rest.is_empty() || rest.starts_with([' ', '\t', ';']))
    {
        Some(parts) => parts,
        None => match text.split([' ', '\t']).next().unwrap_or_default() {
            "#" => ("", text),
            word if is_script => text.split_at(word.trim_end_matches(';').len()),
            word => text.split_at(word.len()),
        },
    };
    (word, rest.trim_start())
}

/// The name in `[NAME]`, or in `[profile NAME]` as `~/.aws/config` has it. A script's `[ -f x ] && y` is no header.
fn header(line: &str) -> Option<&str> {
    let (name, rest) = line.strip_prefix('[')?.split_once(']')?;
    let is_alone = rest.is_empty() || rest.trim_start().starts_with(['#', ';']);
    is_alone.then(|| name.trim().trim_start_matches("profile ").trim_start())
}

/// The profiles that name credentials, even if they are not supported.
fn candidates<'a, 'b>(all: &'a [Profile<'b>]) -> Vec<&'a Profile<'b>> {
    all.iter().filter(|profile| profile.has(ID) || profile.unsupported().is_some()).collect()
}

/// The profile with this name. Without a name: the variables of a script, `[default]`, or the first with an access key, in this
/// order. If there is none of these, that which best explains the failure.
fn choose<'a, 'b>(all: &'a [Profile<'b>], wanted: Option<&str>) -> Option<&'a Profile<'b>> {
    if let Some(name) = wanted {
        return all.iter().find(|profile| profile.name == name);
    }
    let rank = |profile: &&Profile<'_>| match (profile.name, profile.has(ID)) {
        ("", true) => 0,
        ("default", _) => 1,
        (_, true) => 2,
        (_, false) => 3,
    };
    candidates(all).into_iter().min_by_key(rank).or(all.first())
}

/// The text of a regular file, or nothing. A pipe can be read only once, and opening the store reports a failure.
fn peek(file: &Path) -> String {
    file.is_file().then(|| user_file::read(file).ok()).flatten().unwrap_or_default()
}

/// `FILE#PROFILE` if `path` is a file of several profiles and the user has set `AWS_PROFILE`. Otherwise `path`.
pub fn with_profile(path: PathBuf, aws_profile: Option<&str>) -> PathBuf {
    let Some(name) = aws_profile.filter(|name| !name.is_empty()) else { return path };
    let text = peek(&path);
    let all = profiles(&text);
    if all[0].has(ID) || candidates(&all).len() < 2 {
        return path;
    }
    let mut named = path.into_os_string();
    named.push(format!("#{name}"));
    named.into()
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
            let values = [id?, secret?, token?];
            return self.credentials(values.each_ref().map(Option::as_deref), NAMES.map(str::to_owned), "");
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
        let settings = NAMES.map(|name| profile.last(name));
        let places = settings.map(|found| found.map(|one| format!("line {}", one.line)).unwrap_or_default());
        self.credentials(settings.map(|found| Some(found?.value)), places, &detail)
    }

    /// `places` say where the values are. `detail` ends the message about a missing one.
    fn credentials(
        &self,
        values: [Option<&str>; 3],
        places: [String; 3],
        detail: &str,
    ) -> Result<Credentials, ConfigError> {
        let values = values.map(|value| {
            Some(value?.trim().trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
        });
        let invalid =
            values.iter().position(|value| value.as_ref().is_some_and(|value| !is_header_value(value)));
        match (invalid, values) {
            (Some(at), _) => Err(self.wrong(format!(
                "the value in {} contains a blank or a character that is not ASCII; remove all but the key",
                places[at]
            ))),
            (None, [Some(id), Some(secret), token]) => Ok(Credentials::new(id, secret, token, None, "file")),
            _ => Err(self.wrong(format!("they need {ID} and {SECRET}{detail}"))),
        }
    }

    fn wrong(&self, why: String) -> ConfigError {
        ConfigError::Credentials { path: self.0.clone(), why }
    }
}

/// A sentence for each way in which the AWS SDKs or a shell would take other credentials from this file. A file that cannot be
/// used has no warnings, because opening the store reports it.
pub fn credential_warnings(path: &Path) -> Vec<String> {
    let (file, wanted) = split(path);
    let text = peek(file);
    let (all, shown) = (profiles(&text), file.display());
    let Some(used) = choose(&all, wanted).filter(|profile| profile.has(ID)) else { return Vec::new() };
    let ignored =
        |setting| format!("{setting} in {shown} is ignored, and the profile's own access key is used");
    used.unsupported().map(ignored).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use test_support::saved;

    use super::{KeyFiles, credential_warnings, with_profile};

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
                assert!(credential_warnings(&dir.path().join(path)).is_empty());
                assert_eq!(with_profile(dir.path().join(path), Some("other")), dir.path().join(path));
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
    fn a_line_means_what_it_means_to_a_shell_or_to_the_aws_tools() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (text, expected) in [
            (
                "AWS_ACCESS_KEY_ID=i # old=j\nAWS_SECRET_ACCESS_KEY='s' # new\nAWS_SESSION_TOKEN= # none",
                "i s None",
            ),
            ("export AWS_ACCESS_KEY_ID=i AWS_SECRET_ACCESS_KEY=s", "i s None"),
            ("export AWS_ACCESS_KEY_ID=i; export AWS_SECRET_ACCESS_KEY=\"s\";", "i s None"),
            ("# AWS_ACCESS_KEY_ID=j\nAWS_ACCESS_KEY_ID=i;\nAWS_SECRET_ACCESS_KEY='s;'", "i s; None"),
            ("[default]\naws_access_key_id: i ; mine\naws_secret_access_key = #s:=;", "i #s:=; None"),
            ("AWS_ACCESS_KEY_ID=i\n\nAWS_SECRET_ACCESS_KEY=two words", "in line 3 contains a blank"),
        ] {
            std::fs::write(&file, text).expect("write");
            assert!(read(file.path()).contains(expected), "{text}: {}", read(file.path()));
        }
    }

    #[test]
    fn all_values_come_from_one_profile() {
        let dir = tempfile::tempdir().expect("a directory");
        let check = |text: &[&str], name: &str, variable: Option<&str>, keys: &str, warning: &str| {
            std::fs::write(dir.path().join("keys"), text.concat()).expect("write");
            let path = with_profile(dir.path().join(name), variable);
            let warnings = credential_warnings(&path).concat();
            assert!(read(&path).ends_with(keys), "{text:?} {name}: {}", read(&path));
            assert!(
                warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
                "{text:?}: {warnings}"
            );
        };
        let (work, default) = ("w ws None", "d ds Some(\"dt\")");
        check(&[WORK], "keys", None, work, "");
        check(&[WORK, DEFAULT], "keys", None, default, "");
        check(&[WORK, "[home]\naws_access_key_id = h\n"], "keys", None, work, "");
        check(&["[default]\nregion = r\n", WORK], "keys", None, work, "");
        check(&[WORK, DEFAULT], "keys", Some("home"), "only [\"work\", \"default\"]", "");
        check(&[WORK, DEFAULT], "keys#default", Some("work"), default, "");
        check(&[WORK, DEFAULT], "keys", Some("work"), work, "");
        check(&[WORK, DEFAULT], "keys#default", None, default, "");
        check(&[DEFAULT, WORK], "keys", None, default, "");
        check(&[DEFAULT, WORK], "keys", Some("work"), work, "");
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
        check(&[WORK, "AWS_ACCESS_KEY_ID=new\n"], "keys", None, "new ws None", "");
    }
}
