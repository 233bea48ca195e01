//! Enrollment and renewal: the key of a process that has no certificate yet, or one that expires soon.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::UnixTime;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore};
use uuid::Uuid;

use crate::authority::{AuthorityError, Issued};
use crate::credentials::{AUTHORITIES, CERTIFICATE, CredentialsError, certificates};
use crate::name::{Role, authority_of};
use crate::peer::{ServerOf, check_chain, uri_of};
use crate::{Credentials, files};

/// A new key, and the authorities that its owner trusts.
pub struct PendingEnrollment {
    key: KeyPair,
    authorities: String,
}

impl PendingEnrollment {
    /// Makes a key. `authorities` is a [trust bundle](crate::bundle).
    pub fn new(authorities: String) -> Result<PendingEnrollment, AuthorityError> {
        Ok(PendingEnrollment { key: KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?, authorities })
    }

    /// What [`Authority::certify`](crate::Authority::certify) signs.
    pub fn public_key(&self) -> &[u8] {
        self.key.der_bytes()
    }

    /// The configuration of a client that connects to the cluster's operator without a certificate.
    pub fn client(&self) -> Result<Arc<ClientConfig>, CredentialsError> {
        client_without_certificate(&self.authorities, Role::Operator)
    }

    /// The key with the certificate that was made for it.
    pub fn with(&self, certificate: String) -> Issued {
        Issued { certificate, key: self.key.serialize_pem(), authority: self.authorities.clone() }
    }
}

/// Whether the certificate in `dir` can be used with these authorities, now and after `span`.
pub fn is_good(dir: &Path, authorities: &str, span: Duration) -> bool {
    let check = || {
        Credentials::load(dir).ok()?;
        let leaf = certificates(CERTIFICATE, files::read(&dir.join(CERTIFICATE)).ok()?.as_bytes()).ok()?;
        let authorities = certificates(AUTHORITIES, authorities.as_bytes()).ok()?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
        let valid = |at| {
            let at = UnixTime::since_unix_epoch(at);
            authorities.iter().any(|authority| check_chain(&leaf[0], &[], authority, at).is_ok())
        };
        (valid(now) && valid(now + span)).then_some(())
    };
    check().is_some()
}

/// The configuration of a client that presents no certificate, and accepts servers of `role` under these CAs.
pub fn client_without_certificate(
    authorities: &str,
    role: Role,
) -> Result<Arc<ClientConfig>, CredentialsError> {
    let (mut roots, mut cluster) = (RootCertStore::empty(), Uuid::nil());
    let wrong = |why: String| CredentialsError::Pem { file: AUTHORITIES, why };
    for authority in certificates(AUTHORITIES, authorities.as_bytes())? {
        cluster = authority_of(&uri_of(&authority)?).map_err(|why| wrong(why.to_string()))?;
        roots.add(authority).map_err(|why| wrong(why.to_string()))?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = ServerOf {
        cluster,
        role,
        roots: Arc::new(roots),
        provider: Arc::clone(&provider),
        failures: Arc::default(),
    };
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
    let builder = builder.map_err(|why| CredentialsError::Tls(why.to_string()))?;
    let mut config =
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(Arc::new(config))
}
