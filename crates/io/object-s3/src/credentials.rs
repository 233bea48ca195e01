//! The credentials that sign a request. Access keys are read for each attempt, so they can be replaced at any time.

mod key_files;
mod web_identity;

use std::sync::Arc;

use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::key_files::KeyFiles;
pub use self::key_files::{credential_warnings, with_profile};
use self::web_identity::WebIdentity;
use crate::config::{Config, ConfigError, CredentialSource};
use crate::errors::{Cause, Failure};
use crate::network::Network;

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
        let credentials = self.current().await?;
        *self.prepared.0.lock() = Some(credentials);
        Ok(())
    }

    pub(crate) async fn current(&self) -> Result<Credentials, Failure> {
        match &self.source {
            Source::Files(files) => {
                files.read().map_err(|error| Failure::new(Cause::Lasting, error.to_string()))
            }
            Source::WebIdentity(identity) => identity.credentials().await,
        }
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
