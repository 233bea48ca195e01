//! Access keys from a file or a mounted Secret. They are read for each request, so they can be replaced at any time.

use std::fs;
use std::path::PathBuf;

use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};

use crate::config::ConfigError;

const NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// A file of `NAME=VALUE` lines, or a directory with a file for each name.
#[derive(Debug)]
pub(crate) struct KeyFiles(pub(crate) PathBuf);

impl KeyFiles {
    pub(crate) fn read(&self) -> Result<Credentials, ConfigError> {
        let wrong = |why: String| ConfigError::Credentials { path: self.0.clone(), why };
        let values = match self.0.is_dir() {
            true => NAMES.map(|name| fs::read_to_string(self.0.join(name)).ok()),
            false => {
                let text = fs::read_to_string(&self.0).map_err(|error| wrong(error.to_string()))?;
                NAMES.map(|name| value_in(&text, name))
            }
        };
        let values = values.map(|value| {
            Some(value?.trim().trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
        });
        match values {
            // The SDK panics on a header that it cannot encode.
            _ if values.iter().flatten().any(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) => {
                Err(wrong("a value contains a blank or a character that is not ASCII".into()))
            }
            [Some(id), Some(secret), token] => Ok(Credentials::new(id, secret, token, None, "file")),
            _ => Err(wrong(format!("they need {} and {}", NAMES[0], NAMES[1]))),
        }
    }
}

/// Accepts the spellings of a shell script and of `~/.aws/credentials`.
fn value_in(text: &str, name: &str) -> Option<String> {
    let mut pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.to_owned())
}

impl ProvideCredentials for KeyFiles {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::ready(self.read().map_err(CredentialsError::invalid_configuration))
    }
}

#[cfg(test)]
mod tests {
    use super::KeyFiles;

    #[test]
    fn keys_come_from_a_file_or_a_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("write");
        let read = |name: &str| {
            let keys = KeyFiles(dir.path().join(name)).read().ok()?;
            Some(format!("{} {} {:?}", keys.access_key_id(), keys.secret_access_key(), keys.session_token()))
        };
        write("AWS_ACCESS_KEY_ID", "id\n");
        assert_eq!(read(""), None);
        write("AWS_SECRET_ACCESS_KEY", "se=cret");
        write("profile", "[default]\naws_access_key_id = id\naws_secret_access_key = se=cret\n");
        write("script", "export AWS_ACCESS_KEY_ID=id\nexport AWS_SECRET_ACCESS_KEY='se=cret'\n");
        for name in ["", "profile", "script"] {
            assert_eq!(read(name).as_deref(), Some("id se=cret None"), "{name}");
        }
        write("AWS_SESSION_TOKEN", "two\nlines");
        assert_eq!(read(""), None);
    }
}
