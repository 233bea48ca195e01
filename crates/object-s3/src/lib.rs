//! An [`ObjectStore`] behind the S3 API.
//!
//! `aws-config` is not linked, so nothing reads the environment or asks an instance metadata address. Endpoint, credentials and
//! trusted certificates come from [`Config`] alone.
//!
//! | module | has |
//! |---|---|
//! | `config` | the settings, and the client that they give |
//! | `credentials` | access keys, read anew for each request |
//! | `errors` | what a failed request means, and what to do about it |

mod config;
mod credentials;
mod errors;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_s3::Client;
use object::{ObjectError, ObjectFuture, ObjectStore};

pub use config::{Config, ConfigError, Location};
use errors::explain;

/// The timeout of a request without its body, and the slowest rate at which that may travel.
const TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND: u64 = 512 << 10;

/// The size that is assumed for an object that is read whole.
const WHOLE_OBJECT: u64 = 8 << 20;

/// A prefix of an S3 bucket.
#[derive(Clone)]
pub struct S3Store {
    client: Client,
    config: Arc<Config>,
}

impl S3Store {
    /// Checks the settings and the files that they name. Sends no request.
    pub fn open(config: Config) -> Result<S3Store, ConfigError> {
        Ok(S3Store { client: config.client()?, config: Arc::new(config) })
    }

    fn key(&self, name: &str) -> String {
        match self.config.location.prefix.as_str() {
            "" => name.to_owned(),
            prefix => format!("{prefix}/{name}"),
        }
    }

    fn within<T>(
        &self,
        bytes: u64,
        request: impl Future<Output = Result<T, ObjectError>> + Send + 'static,
    ) -> ObjectFuture<T> {
        let (timeout, config) =
            (TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND), Arc::clone(&self.config));
        Box::pin(async move {
            tokio::time::timeout(timeout, request).await.unwrap_or_else(|_| {
                Err(ObjectError::Unavailable(format!(
                    "{} did not answer within {timeout:?}",
                    config.server()
                )))
            })
        })
    }
}

impl ObjectStore for S3Store {
    fn location(&self) -> String {
        self.config.location.to_string()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let (wanted, config) =
            (range.as_ref().map(|range| range.end - range.start), Arc::clone(&self.config));
        let header = range.map(|range| format!("bytes={}-{}", range.start, range.end - 1));
        let request =
            self.client.get_object().bucket(&config.location.bucket).key(self.key(name)).set_range(header);
        self.within(wanted.unwrap_or(WHOLE_OBJECT), async move {
            let mut answer =
                request.send().await.map_err(|error| explain(&config, "s3:GetObject", &error))?;
            let announced = answer.content_length.and_then(|length| u64::try_from(length).ok());
            let mut bytes = Vec::with_capacity(wanted.unwrap_or(0) as usize);
            let cut_off =
                || ObjectError::Unavailable(format!("a response of {} was cut off", config.server()));
            while let Some(part) = answer.body.try_next().await.map_err(|_| cut_off())? {
                bytes.extend_from_slice(&part);
            }
            match (bytes.len() as u64, wanted) {
                (got, _) if announced.is_some_and(|announced| announced != got) => Err(cut_off()),
                (got, Some(wanted)) if got < wanted => Err(ObjectError::Unreadable(errors::SHORT.into())),
                (got, Some(wanted)) if got > wanted => {
                    Err(ObjectError::Unavailable(format!("{} ignores the range of a GET", config.server())))
                }
                _ => Ok(bytes),
            }
        })
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        let (len, config) = (bytes.len() as u64, Arc::clone(&self.config));
        let crc = aws_smithy_types::base64::encode(checksum::crc32c(&bytes).to_be_bytes());
        let request = self.client.put_object().bucket(&config.location.bucket).key(self.key(name));
        // The signed checksum protects the body, at a fraction of the cost of SHA-256.
        let request = request.checksum_crc32_c(crc).body(bytes.into()).customize().disable_payload_signing();
        self.within(len, async move {
            match request.send().await.map_err(|error| explain(&config, "s3:PutObject", &error)) {
                Err(error @ (ObjectError::NotFound | ObjectError::Unreadable(_))) => {
                    Err(ObjectError::Unavailable(error.to_string()))
                }
                done => done.map(drop),
            }
        })
    }

    fn delete(&self, name: &str) -> ObjectFuture<()> {
        let config = Arc::clone(&self.config);
        let request = self.client.delete_object().bucket(&config.location.bucket).key(self.key(name));
        self.within(0, async move {
            match request.send().await.map_err(|error| explain(&config, "s3:DeleteObject", &error)) {
                Ok(_) | Err(ObjectError::NotFound) => Ok(()),
                Err(error) => Err(error),
            }
        })
    }
}
