//! Verification of peers for mutual TLS: a certificate's chain, and its name instead of a host name.
//!
//! rustls' own verifiers look for host names. These leave the chain to webpki, as rustls' do, and look for a [`Name`].

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use uuid::Uuid;

use crate::failures::Failures;
use crate::name::{Name, NameError, Role};
use crate::validity::Validity;

/// Why a certificate of a trusted authority is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerError {
    /// It cannot be read.
    #[error("cannot parse the certificate: {0}")]
    Certificate(String),
    /// It has no URI, or several.
    #[error("the certificate contains {0} URIs; expected exactly one, the peer's identity")]
    Uris(usize),
    /// Its URI is no name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// It is of another cluster.
    #[error("{name} does not belong to cluster {cluster}")]
    OtherCluster {
        /// Its name.
        name: Name,
        /// The cluster that was expected.
        cluster: Uuid,
    },
    /// It is of this cluster, but of another role than the process that was called.
    #[error("the peer is {name}, but role {role} was expected")]
    OtherRole {
        /// Its name.
        name: Name,
        /// The role that was expected.
        role: Role,
    },
    /// A replicator's certificate is not from a CA that is recorded for its site.
    #[error(
        "its certificate is not from a CA that is known here; run `holdfast site export` there and `holdfast site add` here"
    )]
    UnknownSite,
}

/// The name in a certificate. The signature is not checked here: rustls has done that for the certificates of a
/// connection.
pub fn name_of(certificate: &CertificateDer<'_>) -> Result<Name, PeerError> {
    Ok(uri_of(certificate)?.parse()?)
}

/// The only URI of a certificate.
pub(crate) fn uri_of(certificate: &CertificateDer<'_>) -> Result<String, PeerError> {
    let read = webpki::EndEntityCert::try_from(certificate)
        .map_err(|why| PeerError::Certificate(format!("{why:?}")))?;
    let uris: Vec<&str> = read.valid_uri_names().collect();
    match uris[..] {
        [uri] => Ok(uri.to_owned()),
        _ => Err(PeerError::Uris(uris.len())),
    }
}

/// Whether `leaf` was signed by `authority`, and is valid at that time.
pub(crate) fn check_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    authority: &CertificateDer<'static>,
    at: UnixTime,
) -> Result<(), Error> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone())?;
    let provider = aws_lc_rs::default_provider();
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(leaf)?,
        &roots,
        intermediates,
        at,
        provider.signature_verification_algorithms.all,
    )
}

/// Whether `chain`, whose first certificate has this validity, leads to `authority`. The current time does not matter.
pub(crate) fn is_signed_by(
    chain: &[CertificateDer<'_>],
    authority: &CertificateDer<'static>,
    validity: Validity,
) -> bool {
    let at = UnixTime::since_unix_epoch(Duration::from_secs(validity.not_before));
    let checked = check_chain(&chain[0], &chain[1..], authority, at);
    !matches!(
        checked,
        Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature))
    )
}

/// Accepts servers of one cluster and one role.
#[derive(Debug)]
pub(crate) struct ServerOf {
    pub(crate) cluster: Uuid,
    pub(crate) role: Role,
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) failures: Arc<Failures>,
}

impl ServerCertVerifier for ServerOf {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &self.roots,
            intermediates,
            now,
            self.provider.signature_verification_algorithms.all,
        );
        self.failures.verified(end_entity, verified)?;
        let name = of_cluster(end_entity, self.cluster)?;
        if name.role != self.role {
            return Err(refused(PeerError::OtherRole { name, role: self.role }));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Accepts clients of one cluster, of any role. `chain` is rustls' own verifier.
#[derive(Debug)]
pub(crate) struct ClientOf {
    pub(crate) cluster: Uuid,
    pub(crate) chain: Arc<dyn ClientCertVerifier>,
    /// Whether a client must present a certificate.
    pub(crate) is_mandatory: bool,
    pub(crate) failures: Arc<Failures>,
}

impl ClientCertVerifier for ClientOf {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.chain.verify_client_cert(end_entity, intermediates, now);
        let verified = self.failures.verified(end_entity, verified)?;
        of_cluster(end_entity, self.cluster)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

fn of_cluster(certificate: &CertificateDer<'_>, cluster: Uuid) -> Result<Name, Error> {
    let name = name_of(certificate).map_err(refused)?;
    if name.cluster != cluster {
        return Err(refused(PeerError::OtherCluster { name, cluster }));
    }
    Ok(name)
}

pub(crate) fn refused(why: PeerError) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(why))))
}
