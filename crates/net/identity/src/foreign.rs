//! Trust in the CAs of other clusters, for replication only.
//!
//! Every CA in `ca.crt` is trusted for every name, so a foreign CA there could sign an operator of this cluster. Here each CA is
//! bound to its cluster, and vouches only for that cluster's replicators.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use uuid::Uuid;

use crate::bundle::blocks;
use crate::credentials::certificates;
use crate::name::{Role, authority_of};
use crate::peer::{PeerError, name_of, refused, uri_of};

/// Why a text is not the CA bundle of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BundleError {
    /// It is not PEM, or contains something else, such as a key.
    #[error("the CA bundle must consist of Holdfast CA certificates in PEM format")]
    Malformed,
    /// It contains a CA of this other cluster.
    #[error("the CA bundle belongs to another cluster, {0}")]
    OtherCluster(Uuid),
}

/// The clusters whose replicators are accepted, each with its CAs.
#[derive(Debug)]
pub struct ForeignTrust {
    roots: BTreeMap<Uuid, RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ForeignTrust {
    /// Trusts each bundle of PEM certificates for its cluster.
    pub fn new<'a>(
        bundles: impl IntoIterator<Item = (Uuid, &'a str)>,
    ) -> Result<Arc<ForeignTrust>, BundleError> {
        let roots = bundles.into_iter().map(|(cluster, bundle)| Ok((cluster, roots_of(cluster, bundle)?)));
        Ok(Arc::new(ForeignTrust {
            roots: roots.collect::<Result<_, BundleError>>()?,
            algorithms: aws_lc_rs::default_provider().signature_verification_algorithms,
        }))
    }

    /// A replicator is both a client and a server, so one check serves both.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let name = name_of(leaf).map_err(refused)?;
        let roots = self.roots.get(&name.cluster).ok_or(CertificateError::UnknownIssuer)?;
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, roots, chain, now, self.algorithms.all)?;
        match name.role {
            Role::Replicator => Ok(()),
            _ => Err(refused(PeerError::OtherRole { name, role: Role::Replicator })),
        }
    }
}

fn roots_of(cluster: Uuid, bundle: &str) -> Result<RootCertStore, BundleError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates("the CA bundle", bundle.as_bytes()).map_err(|_| BundleError::Malformed)? {
        match uri_of(&authority).ok().and_then(|uri| authority_of(&uri).ok()).ok_or(BundleError::Malformed)? {
            owner if owner == cluster => roots.add(authority).map_err(|_| BundleError::Malformed)?,
            owner => return Err(BundleError::OtherCluster(owner)),
        }
    }
    // Viewers can read a bundle, so it must not carry a key along.
    if roots.len() == blocks(bundle).count() { Ok(roots) } else { Err(BundleError::Malformed) }
}

impl ServerCertVerifier for ForeignTrust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.verify(end_entity, intermediates, now) {
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => Err(refused(PeerError::UnknownSite)),
            verified => verified.map(|()| ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for ForeignTrust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
