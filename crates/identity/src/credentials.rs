//! The TLS credentials of a process, and their rotation: they are read again when their files change.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::files::{self, FileError};
use crate::name::{Name, Role};
use crate::peer::{ClientOf, PeerError, ServerOf, name_of};

/// The files' names, as in Kubernetes' secrets of type `kubernetes.io/tls`.
pub(crate) const CERTIFICATE: &str = "tls.crt";
pub(crate) const KEY: &str = "tls.key";
pub(crate) const AUTHORITIES: &str = "ca.crt";

/// The shortest time between two looks at the files.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The certificate, key and trusted authorities of this process, as its files have them now.
pub struct Credentials {
    dir: PathBuf,
    name: Name,
    current: Mutex<Current>,
}

/// Why files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// One cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// One is not PEM, or has no certificate or key.
    #[error("{file} is not valid PEM: {why}")]
    Pem {
        /// Which.
        file: &'static str,
        /// What is wrong.
        why: String,
    },
    /// The certificate has no valid name.
    #[error("tls.crt: {0}")]
    Name(#[from] PeerError),
    /// The certificate has another name than the one before.
    #[error("tls.crt now names {new}: restart this process to use that name")]
    OtherName {
        /// The name that it has now.
        new: Name,
    },
    /// Key, certificate and authorities cannot be used together.
    #[error("tls.crt, tls.key and ca.crt cannot be used together: {0}")]
    Tls(String),
}

struct Current {
    looked: Instant,
    /// What was read last, whether it could be used or not.
    read: Files,
    tls: Tls,
}

#[derive(PartialEq, Eq)]
struct Files {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Vec<u8>,
}

/// Files that can be used.
struct Tls {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    server: Arc<ServerConfig>,
}

impl Credentials {
    /// Reads `tls.crt`, `tls.key` and `ca.crt`. All certificates in `ca.crt` are trusted, so that an authority can be
    /// exchanged: first the new one beside the old one everywhere, then new certificates, then the old one goes.
    pub fn load(dir: &Path) -> Result<Arc<Credentials>, CredentialsError> {
        let read = Files::read(dir)?;
        let (name, tls) = read.parse()?;
        let current = Mutex::new(Current { looked: Instant::now(), read, tls });
        Ok(Arc::new(Credentials { dir: dir.to_owned(), name, current }))
    }

    /// The name in its certificate. It stays the same whatever the files become.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// The configuration of a server: TLS 1.3, and clients of this cluster only (mutual TLS). Ask anew for each
    /// connection: the files may have changed. This reads them, at most once in two seconds.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.with_newest(|tls| tls.server.clone())
    }

    /// The configuration of a client that accepts only servers of this cluster and of `role`. Ask anew for each
    /// connection, as for [`server`](Self::server).
    pub fn client(&self, role: Role) -> Result<Arc<ClientConfig>, CredentialsError> {
        self.with_newest(|tls| tls.client(self.name.cluster, role)).map(Arc::new)
    }

    /// The configuration of a server for processes that have no certificate yet: they verify this side, and are not
    /// verified.
    pub fn server_for_newcomers(&self) -> Result<Arc<ServerConfig>, CredentialsError> {
        self.with_newest(|tls| {
            let build = || {
                ServerConfig::builder_with_provider(tls.provider.clone())
                    .with_protocol_versions(&[&TLS13])?
                    .with_no_client_auth()
                    .with_single_cert(tls.chain.clone(), tls.key.clone_key())
            };
            build().map(Arc::new).map_err(|why| CredentialsError::Tls(why.to_string()))
        })
    }

    fn with_newest<T>(&self, then: impl FnOnce(&Tls) -> T) -> T {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.looked.elapsed() >= LOOK_EVERY {
            self.look(&mut current);
        }
        then(&current.tls)
    }

    /// Reads the files again, and keeps what there was if they cannot be used.
    fn look(&self, current: &mut Current) {
        current.looked = Instant::now();
        let read = match Files::read(&self.dir) {
            Ok(read) if read == current.read => return,
            Ok(read) => read,
            Err(why) => {
                return tracing::warn!(%why, "cannot read the certificate files; keeping the current certificate");
            }
        };
        let parsed = read.parse().and_then(|(new, tls)| match new == self.name {
            true => Ok(tls),
            false => Err(CredentialsError::OtherName { new }),
        });
        current.read = read;
        match parsed {
            Ok(tls) => {
                tracing::info!(dir = %self.dir.display(), "loaded a new certificate");
                current.tls = tls;
            }
            Err(why) => {
                tracing::warn!(dir = %self.dir.display(), %why, "cannot use the new certificate; keeping the current certificate");
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn look_now(&self) {
        self.look(&mut self.current.lock().unwrap());
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials({} in {})", self.name, self.dir.display())
    }
}

impl Files {
    fn read(dir: &Path) -> Result<Files, FileError> {
        Ok(Files {
            certificate: files::read(&dir.join(CERTIFICATE))?,
            key: files::read(&dir.join(KEY))?,
            authorities: files::read(&dir.join(AUTHORITIES))?,
        })
    }

    fn parse(&self) -> Result<(Name, Tls), CredentialsError> {
        let chain = certificates(CERTIFICATE, &self.certificate)?;
        let name = name_of(&chain[0])?;
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|why| CredentialsError::Pem { file: KEY, why: why.to_string() })?;
        let mut roots = RootCertStore::empty();
        for authority in certificates(AUTHORITIES, &self.authorities)? {
            roots
                .add(authority)
                .map_err(|why| CredentialsError::Pem { file: AUTHORITIES, why: why.to_string() })?;
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(aws_lc_rs::default_provider());
        let server = server_config(&name, &provider, &roots, &chain, &key)
            .map_err(|why| CredentialsError::Tls(why.to_string()))?;
        Ok((name, Tls { provider, roots, chain, key, server: Arc::new(server) }))
    }
}

/// At least one certificate.
pub(crate) fn certificates(
    file: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let wrong = |why: String| CredentialsError::Pem { file, why };
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|why| wrong(why.to_string()))?;
    if found.is_empty() {
        return Err(wrong("no certificate found".into()));
    }
    Ok(found)
}

fn server_config(
    name: &Name,
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<ServerConfig, Box<dyn std::error::Error>> {
    let chain_check = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
    let verifier = Arc::new(ClientOf { cluster: name.cluster, chain: chain_check });
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.to_vec(), key.clone_key())?;
    // A resumed connection shows its certificate again: it may have expired, or its authority may be gone.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

impl Tls {
    fn client(&self, cluster: uuid::Uuid, role: Role) -> Result<ClientConfig, CredentialsError> {
        let verifier = ServerOf { cluster, role, roots: self.roots.clone(), provider: self.provider.clone() };
        let build = || {
            ClientConfig::builder_with_provider(self.provider.clone())
                .with_protocol_versions(&[&TLS13])?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier))
                .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
        };
        let mut config = build().map_err(|why| CredentialsError::Tls(why.to_string()))?;
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(config)
    }
}
