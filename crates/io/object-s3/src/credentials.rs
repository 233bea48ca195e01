//! The credentials that sign a request. Access keys are read for each attempt, so they can be replaced at any time.

mod web_identity;

use std::path::PathBuf;
use std::sync::Arc;

use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::web_identity::WebIdentity;
use crate::config::{Config, ConfigError, CredentialSource};
use crate::errors::{Cause, Failure};
use crate::network::Network;

const NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// The credentials of a store. They are fetched before an attempt instead of by the SDK, which would hide why that has failed.
pub(crate) struct Keys {
    source: Source,
    prepared: Prepared,
}

enum Source {
    Files(KeyFiles),
    WebIdentity(Box<WebIdentity>),
}

/// The latest credentials, for the SDK.
#[derive(Clone, Default, Debug)]
pub(crate) struct Prepared(Arc<Mutex<Option<Credentials>>>);

impl Keys {
    pub(crate) fn new(config: &Config, network: &Network<'_>) -> Result<Keys, ConfigError> {
        let source = match &config.credentials {
            CredentialSource::Keys(path) => {
                let files = KeyFiles(path.clone());
                files.read()?;
                Source::Files(files)
            }
            CredentialSource::WebIdentity { sts_endpoint } => {
                Source::WebIdentity(Box::new(WebIdentity::new(config, sts_endpoint.as_deref(), network)?))
            }
        };
        Ok(Keys { source, prepared: Prepared::default() })
    }

    pub(crate) fn provider(&self) -> Prepared {
        self.prepared.clone()
    }

    /// Gives the SDK valid credentials for the next attempt.
    pub(crate) async fn prepare(&self) -> Result<(), Failure> {
        let credentials = match &self.source {
            Source::Files(files) => {
                files.read().map_err(|error| Failure::new(Cause::Lasting, error.to_string()))?
            }
            Source::WebIdentity(identity) => identity.credentials().await?,
        };
        *self.prepared.0.lock() = Some(credentials);
        Ok(())
    }

    /// Notes that the store has refused the credentials of an attempt that began at `time`. Returns whether new ones can be had.
    pub(crate) fn discard(&self, time: Instant) -> bool {
        let Source::WebIdentity(identity) = &self.source else { return false };
        identity.discard(time);
        true
    }

    /// Notes that the store has denied a request. That is also how AWS answers a revoked session, and Ceph an expired one.
    pub(crate) fn note_denial(&self) {
        if let Source::WebIdentity(identity) = &self.source {
            identity.renew_soon();
        }
    }
}

/// The SDK panics on a header that it cannot encode.
fn is_header_value(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// A file of `NAME=VALUE` lines, or a directory with a file for each name.
struct KeyFiles(PathBuf);

impl KeyFiles {
    fn read(&self) -> Result<Credentials, ConfigError> {
        let wrong = |why: String| ConfigError::Credentials { path: self.0.clone(), why };
        let values = match self.0.is_dir() {
            true => NAMES.map(|name| user_file::read(&self.0.join(name)).ok()),
            false => {
                let text = user_file::read(&self.0).map_err(|error| wrong(error.to_string()))?;
                NAMES.map(|name| value_in(&text, name))
            }
        };
        let values = values.map(|value| {
            Some(value?.trim().trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
        });
        match values {
            _ if !values.iter().flatten().all(|value| is_header_value(value)) => {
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

impl ProvideCredentials for Prepared {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::ready(
            self.0.lock().clone().ok_or_else(CredentialsError::not_loaded_no_source),
        )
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
