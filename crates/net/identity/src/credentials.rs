//! The TLS credentials of a process, and their rotation: they are read again when their files change.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{AlertDescription, ClientConfig, RootCertStore, ServerConfig};

use crate::bundle::{select, sha256};
use crate::cipher::crypto_provider;
use crate::failures::Failures;
use crate::files::{self, FileError};
use crate::foreign::ForeignTrust;
use crate::health::{Health, Own, Renewal};
use crate::name::{Name, Role};
use crate::peer::{ClientOf, PeerError, ServerOf, is_signed_by, name_of};
use crate::validity::{Validity, date};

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
    current: Arc<Mutex<Current>>,
    failures: Arc<Failures>,
    /// If set, it decides about peers instead of `ca.crt`.
    foreign: Option<Arc<ForeignTrust>>,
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
    /// What was read last, whether it could be used or not. `None` after a read error.
    read: Option<Files>,
    /// Why the files are not in use.
    unusable: Option<String>,
    tls: Tls,
    renewal: Renewal,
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
    validity: Validity,
    /// The validity of the trusted CA that signed `chain`.
    authority: Option<Validity>,
    /// The fingerprints of that CA and of all trusted ones.
    signed_by: Option<String>,
    trusted: Vec<String>,
    /// The trusted CAs as PEM, without anything else that their file contains.
    bundle: String,
}

impl Credentials {
    /// Reads `tls.crt`, `tls.key` and `ca.crt`. All certificates in `ca.crt` are trusted, so that an authority can be
    /// exchanged: first the new one beside the old one everywhere, then new certificates, then the old one goes.
    pub fn load(dir: &Path) -> Result<Arc<Credentials>, CredentialsError> {
        let read = Files::read(dir)?;
        let failures = Arc::default();
        let (name, tls) = read.parse(&failures)?;
        let (read, renewal) = (Some(read), Renewal::Manual);
        let current = Mutex::new(Current { looked: Instant::now(), read, unusable: None, tls, renewal });
        Ok(Arc::new(Credentials {
            dir: dir.to_owned(),
            name,
            current: Arc::new(current),
            failures,
            foreign: None,
        }))
    }

    /// The same certificate for a link between sites. [`server`](Self::server) and [`client`](Self::client) then accept only the
    /// replicators in `trust`.
    pub fn for_sites(&self, trust: Arc<ForeignTrust>) -> Arc<Credentials> {
        let (dir, name, current) = (self.dir.clone(), self.name.clone(), Arc::clone(&self.current));
        Arc::new(Credentials { dir, name, current, failures: Arc::default(), foreign: Some(trust) })
    }

    /// The CAs of this cluster, as PEM.
    pub fn authorities(&self) -> String {
        self.with_newest(|tls| tls.bundle.clone())
    }

    /// The name in its certificate. It stays the same whatever the files become.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// The configuration of a server: TLS 1.3, and clients of this cluster only (mutual TLS). Ask anew for each
    /// connection: the files may have changed. This reads them, at most once in two seconds.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.with_newest(|tls| match &self.foreign {
            None => tls.server.clone(),
            Some(trust) => {
                let config = server_with(trust.clone(), &tls.provider, &tls.chain, &tls.key);
                Arc::new(config.expect("`tls.server` was built from the same certificate and key"))
            }
        })
    }

    /// The configuration of a client that accepts only servers of this cluster and of `role`. Ask anew for each
    /// connection, as for [`server`](Self::server).
    pub fn client(&self, role: Role) -> Result<Arc<ClientConfig>, CredentialsError> {
        let config = self.with_newest(|tls| match &self.foreign {
            None => tls.client(Arc::new(ServerOf {
                cluster: self.name.cluster,
                role,
                roots: tls.roots.clone(),
                provider: tls.provider.clone(),
                failures: Arc::clone(&self.failures),
            })),
            Some(trust) => tls.client(trust.clone()),
        });
        config.map(Arc::new)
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

    /// The configuration of a server whose clients may omit their certificate. One that is presented must be valid.
    pub fn server_for_anyone(&self) -> Result<Arc<ServerConfig>, CredentialsError> {
        let config = self.with_newest(|Tls { provider, roots, chain, key, .. }| {
            server_config(&self.name, provider, roots, chain, key, &self.failures, false)
        });
        config.map(Arc::new).map_err(|why| CredentialsError::Tls(why.to_string()))
    }

    /// The expiry dates, warnings and recent handshake failures. Reloads the files, as [`server`](Self::server) does.
    pub fn health(&self) -> Health {
        let current = self.newest();
        Health {
            expires: current.tls.validity.not_after,
            ca_expires: current.tls.authority.map(|authority| authority.not_after),
            signed_by: current.tls.signed_by.clone(),
            trusted: current.tls.trusted.clone(),
            warnings: self.own(&current).warnings(UnixTime::now().as_secs()),
            renews_itself: current.renewal != Renewal::Manual,
            handshake_failures: self.failures.list(),
        }
    }

    /// Notes that the certificate is renewed automatically, and the error of the last attempt if it failed.
    pub fn note_renewal(&self, error: Option<String>) {
        let mut current = self.newest();
        current.renewal = match (error, &current.renewal) {
            (None, _) => Renewal::Automatic,
            (Some(error), Renewal::Failing { since, .. }) => Renewal::Failing { since: *since, error },
            (Some(error), _) => Renewal::Failing { since: UnixTime::now().as_secs(), error },
        };
    }

    /// Explains, records and logs the alert with which `peer` ended a handshake. `None` unless the alert is about the
    /// dates or the CA of this process's certificate.
    pub fn rejected_by(&self, peer: IpAddr, alert: AlertDescription) -> Option<String> {
        let current = self.newest();
        let Validity { not_before, not_after } = current.tls.validity;
        let (now, remedy) = (UnixTime::now().as_secs(), self.own(&current).remedy());
        drop(current);
        let why = match alert {
            AlertDescription::CertificateExpired if now > not_after => {
                format!("it expired on {}; {remedy}", date(not_after))
            }
            // TLS has one alert for both ends of the period.
            AlertDescription::CertificateExpired => format!(
                "by the peer's clock it has expired or is not yet valid (it is valid from {} to {}); check \
                 the clocks of both machines",
                date(not_before),
                date(not_after)
            ),
            AlertDescription::UnknownCA | AlertDescription::DecryptError if self.foreign.is_some() => {
                "that site does not trust this cluster's CA; run `holdfast site export` here and `holdfast site add` there".to_owned()
            }
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "it was signed by another CA than those in the peer's ca.crt; issue both certificates from \
                 the cluster's CA"
                    .to_owned()
            }
            _ => return None,
        };
        let Name { role, node, .. } = &self.name;
        let peer = peer.to_canonical();
        let text = format!("the peer at {peer} rejected this process's certificate ({role} {node}): {why}");
        self.failures.note(peer.to_string(), &text);
        Some(text)
    }

    fn own<'a>(&'a self, current: &'a Current) -> Own<'a> {
        Own {
            name: &self.name,
            dir: &self.dir,
            validity: current.tls.validity,
            authority: current.tls.authority,
            renewal: &current.renewal,
            unusable: current.unusable.as_deref(),
        }
    }

    fn with_newest<T>(&self, then: impl FnOnce(&Tls) -> T) -> T {
        then(&self.newest().tls)
    }

    fn newest(&self) -> MutexGuard<'_, Current> {
        let mut current = self.current.lock();
        if current.looked.elapsed() >= LOOK_EVERY {
            self.look(&mut current);
        }
        current
    }

    /// Reloads the files. If they cannot be used, the current certificate stays and [`health`](Self::health) says why.
    fn look(&self, current: &mut Current) {
        current.looked = Instant::now();
        let read = match Files::read(&self.dir) {
            Ok(read) if Some(&read) == current.read.as_ref() => return,
            Ok(read) => read,
            Err(why) => {
                (current.read, current.unusable) = (None, Some(why.to_string()));
                return;
            }
        };
        let parsed = read.parse(&self.failures).and_then(|(new, tls)| match new == self.name {
            true => Ok(tls),
            false => Err(CredentialsError::OtherName { new }),
        });
        current.read = Some(read);
        match parsed {
            Ok(tls) => {
                let expires = date(tls.validity.not_after);
                tracing::info!(dir = %self.dir.display(), expires, "loaded a new certificate");
                (current.tls, current.unusable) = (tls, None);
                self.failures.clear();
            }
            Err(why) => current.unusable = Some(why.to_string()),
        }
    }

    /// Reads the files at once, instead of within two seconds.
    pub fn reload(&self) {
        self.look(&mut self.current.lock());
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
            certificate: files::read(&dir.join(CERTIFICATE))?.into_bytes(),
            key: files::read(&dir.join(KEY))?.into_bytes(),
            authorities: files::read(&dir.join(AUTHORITIES))?.into_bytes(),
        })
    }

    fn parse(&self, failures: &Arc<Failures>) -> Result<(Name, Tls), CredentialsError> {
        let chain = certificates(CERTIFICATE, &self.certificate)?;
        let name = name_of(&chain[0])?;
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|why| CredentialsError::Pem { file: KEY, why: why.to_string() })?;
        let mut roots = RootCertStore::empty();
        let authorities = certificates(AUTHORITIES, &self.authorities)?;
        for authority in &authorities {
            roots
                .add(authority.clone())
                .map_err(|why| CredentialsError::Pem { file: AUTHORITIES, why: why.to_string() })?;
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(crypto_provider());
        let server = server_config(&name, &provider, &roots, &chain, &key, failures, true)
            .map_err(|why| CredentialsError::Tls(why.to_string()))?;
        let validity = Validity::of(&chain[0])
            .ok_or_else(|| PeerError::Certificate("its validity period is malformed".into()))?;
        let signers = authorities.iter().filter(|authority| is_signed_by(&chain, authority, validity));
        let signed_by = signers.clone().next().map(|authority| sha256(authority));
        let trusted: Vec<_> = authorities.iter().map(|authority| sha256(authority)).collect();
        let bundle = select(&String::from_utf8_lossy(&self.authorities), &trusted);
        let authority = signers.filter_map(Validity::of).max_by_key(|authority| authority.not_after);
        Ok((
            name,
            Tls {
                provider,
                roots,
                chain,
                key,
                server: Arc::new(server),
                validity,
                authority,
                signed_by,
                trusted,
                bundle,
            },
        ))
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
    failures: &Arc<Failures>,
    is_mandatory: bool,
) -> Result<ServerConfig, Box<dyn std::error::Error>> {
    let chain_check = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
    let verifier = Arc::new(ClientOf {
        cluster: name.cluster,
        chain: chain_check,
        is_mandatory,
        failures: Arc::clone(failures),
    });
    Ok(server_with(verifier, provider, chain, key)?)
}

fn server_with(
    verifier: Arc<dyn ClientCertVerifier>,
    provider: &Arc<CryptoProvider>,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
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
    fn client(&self, verifier: Arc<dyn ServerCertVerifier>) -> Result<ClientConfig, CredentialsError> {
        let build = || {
            ClientConfig::builder_with_provider(self.provider.clone())
                .with_protocol_versions(&[&TLS13])?
                .dangerous()
                .with_custom_certificate_verifier(verifier)
                .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
        };
        let mut config = build().map_err(|why| CredentialsError::Tls(why.to_string()))?;
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(config)
    }
}
