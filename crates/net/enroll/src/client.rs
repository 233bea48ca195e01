//! The client: enrolls for a certificate, and renews it long before it expires.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use identity::{Credentials, PendingEnrollment, Role, bundle, is_good, replace_file};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use types::Backoff;

use crate::{Answer, EXCHANGE_MAX, Request, read};

/// A certificate is renewed once it expires within this. It is valid for [30 days](crate::server::VALID), so the operator can be
/// away for 20 of them before any certificate expires.
pub(crate) const LEFT_MIN: Duration = Duration::from_secs(20 * 24 * 60 * 60);

/// How often the certificate is checked, and a failed renewal is retried.
const LOOK: Duration = Duration::from_secs(60);

/// How often the trust bundle is checked for a change.
const WATCH: Duration = Duration::from_secs(1);

/// Backoff between attempts while there is no certificate at all.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The operator that signs, and the directories of the token and of the certificate.
#[derive(Clone, Debug)]
pub struct Enrollment {
    /// Host and port of the operator.
    pub operator: String,
    /// The projected volume of the pod: `token`, and the trust bundle `ca.crt`. Kubernetes rotates both.
    pub proof: PathBuf,
    /// The directory of the certificate, created if it does not exist.
    pub certs: PathBuf,
}

/// Why enrollment failed.
#[derive(Debug, thiserror::Error)]
enum EnrollError {
    #[error("cannot {doing}: {why}")]
    Files { doing: String, why: std::io::Error },
    #[error("cannot reach the operator at {at}: {why}")]
    Silent { at: String, why: String },
    #[error("the operator refused to issue a certificate: {0}")]
    Refused(String),
    #[error(transparent)]
    Identity(Box<dyn std::error::Error + Send + Sync>),
}

impl Enrollment {
    /// Returns once the directory has a valid certificate: at once if there is one, else after the operator has signed one.
    #[border::boxed]
    pub async fn ready(&self) {
        let (mut backoff, mut told) = (Backoff::new(PAUSE_MIN, PAUSE_MAX), String::new());
        loop {
            let trusted = self.bundle();
            let Err(error) = self.update(&trusted, &trusted, Duration::ZERO).await else { return };
            let error = error.to_string();
            if error != told {
                tracing::warn!(error, "waiting for a certificate");
                told = error;
            }
            sleep(backoff.next_pause()).await;
        }
    }

    /// Renews the certificate before it expires and when the CA changes, and reports failures to `credentials`. Never returns.
    #[border::boxed]
    pub async fn keep(self, credentials: Arc<Credentials>) {
        let mut last_error = None;
        loop {
            let trusted = self.bundle();
            let updated = self.update(&trusted, &bundle::signer(&trusted), LEFT_MIN).await;
            let error = updated.err().map(|error| error.to_string());
            credentials.reload();
            if error.is_some() && error != last_error {
                tracing::warn!(error, "cannot renew the certificate; retrying every minute");
            }
            credentials.note_renewal(error.clone());
            last_error = error;
            // An operator may sign with the previous CA for a few seconds after the bundle has changed.
            let is_outdated =
                credentials.health().signed_by.as_ref() != bundle::fingerprints(&trusted).first();
            let pause = if is_outdated { PAUSE_MAX } else { LOOK };
            let changed = async {
                while self.bundle() == trusted {
                    sleep(WATCH).await;
                }
            };
            let _ = timeout(pause, changed).await;
        }
    }

    /// The pod's trust bundle. If it cannot be read, it is empty and the renewal reports why.
    fn bundle(&self) -> String {
        std::fs::read_to_string(self.proof.join("ca.crt")).unwrap_or_default()
    }

    /// Installs the bundle `trusted`. Renews the certificate unless it is from one of `signers` and still valid after `span`.
    async fn update(&self, trusted: &str, signers: &str, span: Duration) -> Result<(), EnrollError> {
        if !is_good(&self.certs, signers, span) {
            return self.renew().await;
        }
        if std::fs::read_to_string(self.certs.join("ca.crt")).is_ok_and(|installed| installed == trusted) {
            return Ok(());
        }
        replace_file(&self.certs, "ca.crt", trusted, 0o644).map_err(|why| EnrollError::Identity(why.into()))
    }

    #[cfg(test)]
    pub(crate) async fn renew_once(&self) -> Result<(), String> {
        self.renew().await.map_err(|error| error.to_string())
    }

    async fn renew(&self) -> Result<(), EnrollError> {
        let read_proof = |name: &str| {
            let path = self.proof.join(name);
            std::fs::read_to_string(&path)
                .map_err(|why| EnrollError::Files { doing: format!("read {}", path.display()), why })
        };
        let (authorities, token) = (read_proof("ca.crt")?, read_proof("token")?);
        let pending = PendingEnrollment::new(authorities).map_err(|why| EnrollError::Identity(why.into()))?;
        let request = Request { token, public_key: pending.public_key().to_vec() };
        let silent = |why: String| EnrollError::Silent { at: self.operator.clone(), why };
        let config = pending.client().map_err(|why| silent(why.to_string()))?;
        let mut answer = match timeout(EXCHANGE_MAX, self.ask(config, &request)).await {
            Err(_) => return Err(silent(format!("timed out after {} s", EXCHANGE_MAX.as_secs()))),
            Ok(answer) => answer.map_err(|why| silent(why.to_string()))?,
        };
        // The operator renews some certificates that it would not issue anew. Only now, because an outdated one fails the handshake.
        if matches!(answer, Answer::Refused(_))
            && let Some(config) =
                Credentials::load(&self.certs).ok().and_then(|who| who.client(Role::Operator).ok())
            && let Ok(Ok(second)) = timeout(EXCHANGE_MAX, self.ask(config, &request)).await
        {
            answer = second;
        }
        match answer {
            Answer::Refused(why) => Err(EnrollError::Refused(why)),
            Answer::Certificate(certificate) => {
                let made = std::os::unix::fs::DirBuilderExt::mode(&mut std::fs::DirBuilder::new(), 0o700)
                    .recursive(true)
                    .create(&self.certs);
                let doing = || format!("create {}", self.certs.display());
                made.map_err(|why| EnrollError::Files { doing: doing(), why })?;
                // Metadata servers on one node share the directory, and must not leave the key of one with the
                // certificate of another.
                let _lock = std::fs::File::open(&self.certs).ok().filter(|dir| dir.lock().is_ok());
                pending.with(certificate).save(&self.certs).map_err(|why| EnrollError::Identity(why.into()))
            }
        }
    }

    async fn ask(
        &self,
        config: Arc<ClientConfig>,
        request: &Request,
    ) -> Result<Answer, Box<dyn std::error::Error + Send + Sync>> {
        let connector = TlsConnector::from(config);
        let stream = TcpStream::connect(&self.operator).await?;
        // The operator is verified by the name in its certificate, not by this server name.
        let mut stream = connector.connect(ServerName::try_from("operator")?, stream).await?;
        stream.write_all(&serde_json::to_vec(request)?).await?;
        stream.shutdown().await?;
        Ok(read(&mut stream).await?)
    }
}
