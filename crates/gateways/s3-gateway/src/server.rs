//! The settings of an S3 gateway, and its start.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use clock::{Clock, SystemClock};
use gateway::Gateway;
use rustls::ServerConfig;
use tokio::net::TcpListener;

use crate::access_keys::AccessKeys;
use crate::bucket::uploads;
use crate::http::tls::TlsFiles;
use crate::http::{Handler, connections};
use crate::reloaded::{FileError, Reloaded};

/// The default port.
pub const PORT: u16 = 9000;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// The settings of an S3 gateway.
#[derive(Clone, Debug)]
pub struct Config {
    /// The JSON file of access keys. Changes take effect within seconds.
    pub keys: PathBuf,
    /// `None` serves plain HTTP.
    pub tls: Option<TlsFiles>,
    /// With a domain, the host name `BUCKET.DOMAIN` also addresses a bucket.
    pub domain: Option<String>,
    /// A multipart upload that receives no part for this long is removed.
    pub upload_expiry: Duration,
}

/// Why an S3 gateway cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The keys or the certificate cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// Clients could not address this volume.
    #[error(
        "{0:?} is not a valid bucket name, which has 3 to 63 lowercase letters, digits and hyphens; \
         export the volume with --volume BUCKET=VOLUME"
    )]
    BucketName(String),
}

/// An S3 gateway that is ready to serve.
pub struct Server {
    gateway: Arc<Gateway>,
    handler: Handler,
    keys: Arc<Reloaded<AccessKeys>>,
    tls: Option<Reloaded<ServerConfig>>,
    upload_expiry: Duration,
}

impl Server {
    /// Loads the keys and the certificate. Call it in a tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn new(gateway: Arc<Gateway>, config: Config) -> Result<Server, StartError> {
        if let Some(volume) =
            gateway.volumes().iter().find(|volume| !s3s::path::check_bucket_name(volume.name()))
        {
            return Err(StartError::BucketName(volume.name().to_owned()));
        }
        let served: Vec<String> = gateway.volumes().iter().map(|volume| volume.name().to_owned()).collect();
        let effect = "after 10 seconds, all requests are refused until the file is valid again";
        let keys = Arc::new(Reloaded::start(
            [config.keys.clone()],
            user_file::read,
            effect,
            move |[json]| {
                let keys = AccessKeys::parse(json).map_err(|error| FileError::new(&config.keys, error))?;
                // Not an error: gateways can share a file, and the end of one export must not stop the others.
                for (key, bucket) in keys.unknown_buckets(&served) {
                    tracing::warn!(
                        "access key {key} names the bucket {bucket:?}, which this gateway does not serve; its buckets are {}",
                        served.join(", ")
                    );
                }
                for (key, entry) in keys.refused_wildcards() {
                    tracing::error!(
                        "the \"*\" of access key {key} grants nothing, because {entry:?} is not a valid bucket name, and a list \
                         cannot have exceptions; list the buckets that the key may use"
                    );
                }
                Ok(keys)
            },
        )?);
        let handler = Handler::new(gateway.clone(), keys.clone(), config.domain.as_deref());
        let tls = config.tls.map(TlsFiles::load).transpose()?;
        Ok(Server { gateway, handler, keys, tls, upload_expiry: config.upload_expiry })
    }

    /// A function that says whether requests are accepted. They are refused while the keys file is unusable.
    pub fn readiness(&self) -> Arc<dyn Fn() -> bool + Send + Sync> {
        let keys = self.keys.clone();
        Arc::new(move || keys.current().is_some())
    }

    /// Serves until `stop` resolves and the requests in progress have ended.
    #[border::boxed]
    pub async fn serve(self, listener: TcpListener, stop: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::select! {
            () = connections::serve(listener, self.handler, self.tls, stop) => {}
            () = expire_uploads(&self.gateway, self.upload_expiry) => {}
        }
    }
}

async fn expire_uploads(gateway: &Gateway, expiry: Duration) {
    loop {
        for volume in gateway.volumes() {
            if !volume.is_read_only()
                && let Err(error) = uploads::expire(volume, expiry, SystemClock::new().now()).await
            {
                tracing::warn!(bucket = volume.name(), %error, "cannot remove expired multipart uploads");
            }
        }
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}
