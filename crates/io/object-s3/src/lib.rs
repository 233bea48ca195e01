//! An [`ObjectStore`] and [`BackupStore`] behind the S3 API.
//!
//! The SDK encodes and signs requests. Retries, timeouts and credentials are handled here, because they must also cover the body
//! of a response. `aws-config` is not linked, so nothing asks an instance metadata address, and the environment has an effect
//! only where [`Config`] says so.
//!
//! | module | has |
//! |---|---|
//! | `config` | the settings |
//! | `network`, `pool`, `proxy` | connections, their trusted certificates and their proxy |
//! | `credentials` | access keys from a file or one of its profiles, or from a web identity |
//! | `download`, `upload`, `bandwidth` | GET; PUT and its verification; the limit on uploads |
//! | `listing`, `version`, `locks` | listings of versions or objects; requests for one version; Object Lock |
//! | `retry`, `progress` | which failures are repeated, and when; timeouts on a lack of progress |
//! | `errors` | what a failed request means, and what to do about it |
//! | `service` | the same connections and credentials for another service, such as a KMS |
//! | `behavior` | checksums, versioning and lifecycle rules, for `holdfast bucket check` |

mod bandwidth;
mod behavior;
mod config;
mod credentials;
mod download;
mod errors;
mod listing;
mod locks;
mod network;
mod pool;
mod progress;
mod proxy;
mod retry;
mod service;
#[cfg(test)]
mod tests;
mod upload;
mod version;

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use aws_sdk_s3::Client;
use bytes::Bytes;
use object::{
    BackupStore, Behavior, Cursor, DefaultRetention, Depth, Lifecycle, ObjectError, ObjectFuture,
    ObjectStore, Page, StoreSpec,
};
use parking_lot::Mutex;
use tokio::time::Instant;
use types::Nanos;

use bandwidth::Bandwidth;
pub use config::{Config, ConfigError, CredentialSource, Location};
use credentials::Keys;
pub use credentials::{credential_warnings, with_profile};
use errors::{Action, Failure};
use network::{Network, Server};
pub use proxy::Proxy;
use retry::Repeat;
pub use service::{Service, ServiceConfig, ServiceError};
use upload::Uploads;

/// Looks up an environment variable. An empty one counts as missing.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Opens the store with these settings; see [`S3Store::open`].
pub fn open(spec: &StoreSpec) -> Result<Arc<dyn BackupStore>, ConfigError> {
    open_limited(spec, None)
}

/// The same, with a limit on the bytes per second of all its uploads together.
pub fn open_limited(
    spec: &StoreSpec,
    upload_rate: Option<NonZeroU64>,
) -> Result<Arc<dyn BackupStore>, ConfigError> {
    Ok(Arc::new(S3Store::open(Config { upload_rate, ..Config::of(spec)? })?))
}

/// A prefix of an S3 bucket.
#[derive(Clone)]
pub struct S3Store(Arc<Inner>);

struct Inner {
    config: Config,
    server: Server,
    client: Client,
    keys: Keys,
    uploads: Uploads,
    bandwidth: Option<Arc<Bandwidth>>,
    /// When the store last turned out to have no version listings.
    lacked_versions: Mutex<Option<Instant>>,
}

impl S3Store {
    /// Checks the settings, and the files and environment variables that they name. Sends no request.
    pub fn open(config: Config) -> Result<S3Store, ConfigError> {
        let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        S3Store::open_in(&Network::new(&config, &environment)?, config)
    }

    fn open_in(network: &Network<'_>, config: Config) -> Result<S3Store, ConfigError> {
        let server = network.server(&config.url()?, config.server_name())?;
        let keys = Keys::new(&config, network)?;
        let client = network::client(&config, &server, keys.provider());
        let bandwidth = config.upload_rate.map(|rate| Arc::new(Bandwidth::new(rate)));
        let (uploads, lacked_versions) = Default::default();
        Ok(S3Store(Arc::new(Inner { config, server, client, keys, uploads, bandwidth, lacked_versions })))
    }

    fn write(&self, name: &str, bytes: Bytes, repeat: Repeat, until: Option<Nanos>) -> ObjectFuture<()> {
        let (inner, key) = (Arc::clone(&self.0), self.0.key(name));
        Box::pin(async move { inner.put(&key, bytes, repeat, until).await })
    }
}

impl Inner {
    fn key(&self, name: &str) -> String {
        match self.config.location.prefix.as_str() {
            "" => name.to_owned(),
            prefix => format!("{prefix}/{name}"),
        }
    }

    fn bucket(&self) -> &str {
        &self.config.location.bucket
    }

    async fn delete(&self, key: &str, version: Option<&str>) -> Result<(), ObjectError> {
        let action = if version.is_some() { Action::DeleteVersion } else { Action::Delete };
        let attempt = || async {
            let request = self.client.delete_object().bucket(self.bucket()).key(key);
            self.answer(action, version::send_for(version, |id| request.clone().set_version_id(id).send()))
                .await
        };
        match self.retrying(Repeat::Always, attempt).await {
            Ok(_) | Err(Failure { error: ObjectError::NotFound, .. }) => Ok(()),
            Err(failure) => Err(failure.error),
        }
    }
}

impl ObjectStore for S3Store {
    fn location(&self) -> String {
        self.0.config.location.to_string()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let (inner, key) = (Arc::clone(&self.0), self.0.key(name));
        Box::pin(async move { inner.get(&key, None, range).await })
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.write(name, bytes.into(), Repeat::Always, None)
    }

    fn replace(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.write(name, bytes.into(), Repeat::IfRefused, None)
    }

    fn delete(&self, name: &str) -> ObjectFuture<()> {
        let (inner, key) = (Arc::clone(&self.0), self.0.key(name));
        Box::pin(async move { inner.delete(&key, None).await })
    }

    fn behavior(&self, scratch: &str) -> ObjectFuture<Behavior> {
        let (inner, key) = (Arc::clone(&self.0), self.0.key(scratch));
        Box::pin(async move { inner.behavior(&key).await })
    }

    fn lifecycle(&self) -> ObjectFuture<Option<Lifecycle>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.lifecycle().await })
    }
}

impl BackupStore for S3Store {
    fn list_page(&self, prefix: &str, depth: Depth, after: Option<Cursor>) -> ObjectFuture<Page> {
        let (inner, prefix) = (Arc::clone(&self.0), self.0.key(prefix));
        Box::pin(async move { inner.list(&prefix, depth, after).await })
    }

    fn get_version(&self, name: &str, id: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let (inner, key, id) = (Arc::clone(&self.0), self.0.key(name), id.to_owned());
        Box::pin(async move { inner.get(&key, Some(&id), range).await })
    }

    fn upload(&self, name: &str, bytes: Bytes, until: Option<Nanos>) -> ObjectFuture<()> {
        self.write(name, bytes, Repeat::Always, until)
    }

    fn delete_version(&self, name: &str, id: &str) -> ObjectFuture<()> {
        let (inner, key, id) = (Arc::clone(&self.0), self.0.key(name), id.to_owned());
        Box::pin(async move { inner.delete(&key, Some(&id)).await })
    }

    fn locked_until(&self, name: &str, id: &str) -> ObjectFuture<Option<Nanos>> {
        let (inner, key, id) = (Arc::clone(&self.0), self.0.key(name), id.to_owned());
        Box::pin(async move { inner.locked_until(&key, &id).await })
    }

    fn extend_lock(&self, name: &str, id: &str, until: Nanos) -> ObjectFuture<()> {
        let (inner, key, id) = (Arc::clone(&self.0), self.0.key(name), id.to_owned());
        Box::pin(async move { inner.extend_lock(&key, &id, until).await })
    }

    fn has_object_lock(&self) -> ObjectFuture<Option<bool>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.has_object_lock().await })
    }

    fn default_retention(&self) -> ObjectFuture<Option<DefaultRetention>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.default_retention().await })
    }
}
