//! Trusts the certificates that a user has named, both as CAs and as the certificates of servers, as curl and kubectl do.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Accepts a server whose certificate is one of the named ones, or was issued by one. It must be valid now, and for that host.
#[derive(Debug)]
pub struct NamedTrust {
    named: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl NamedTrust {
    /// `None` if there is no certificate, or one is malformed.
    pub fn new(named: Vec<CertificateDer<'static>>) -> Option<Arc<NamedTrust>> {
        let mut roots = RootCertStore::empty();
        named.iter().try_for_each(|certificate| roots.add(certificate.clone())).ok()?;
        let chains =
            WebPkiServerVerifier::builder_with_provider(roots.into(), aws_lc_rs::default_provider().into());
        Some(Arc::new(NamedTrust { named, chains: chains.build().ok()? }))
    }

    /// The settings of a client that has no certificate of its own.
    pub fn client(self: Arc<Self>) -> ClientConfig {
        ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("the provider supports them")
            .dangerous()
            .with_custom_certificate_verifier(self)
            .with_no_client_auth()
    }
}

/// Whether the error only says that no CA vouches for the certificate. webpki reports that after it has checked the dates.
fn lacks_issuer(error: &CertificateError) -> bool {
    match error {
        CertificateError::UnknownIssuer => true,
        // `openssl req -x509` marks its certificates as CAs.
        CertificateError::Other(other) => {
            matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        _ => false,
    }
}

impl ServerCertVerifier for NamedTrust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_named = self.named.iter().any(|named| named[..] == certificate[..]);
        match self.chains.verify_server_cert(certificate, intermediates, host, ocsp, now) {
            Err(Error::InvalidCertificate(error)) if is_named && lacks_issuer(&error) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, host)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

    use super::NamedTrust;

    /// Valid for `store.test` from 2020 to 2030.
    fn params(name: &str, is_ca: IsCa) -> CertificateParams {
        let mut params = CertificateParams::new(["store.test".to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2030, 1, 1));
        params.is_ca = is_ca;
        params
    }

    fn accepts(named: &CertificateDer<'static>, shown: &CertificateDer<'_>, host: &str, year: u64) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
        let (trust, host) =
            (NamedTrust::new(vec![named.clone()]), ServerName::try_from(host).expect("a host"));
        trust.expect("a certificate").verify_server_cert(shown, &[], &host, &[], now).is_ok()
    }

    #[test]
    fn a_named_certificate_is_trusted_for_its_host_while_it_is_valid() {
        let key = || KeyPair::generate().expect("a key");
        let (ca_params, ca_key) = (params("ca", IsCa::Ca(BasicConstraints::Unconstrained)), key());
        let (ca, twin) =
            (ca_params.self_signed(&ca_key).expect("a CA"), ca_params.self_signed(&key()).expect("a CA"));
        let issuer = Issuer::new(ca_params, ca_key);
        let leaf = params("leaf", IsCa::NoCa).signed_by(&key(), &issuer).expect("a certificate");
        for (named, shown) in [(ca.der(), ca.der()), (ca.der(), leaf.der()), (leaf.der(), leaf.der())] {
            assert!(accepts(named, shown, "store.test", 2025));
            assert!(!accepts(named, shown, "other.test", 2025));
            assert!(!accepts(named, shown, "store.test", 2015) && !accepts(named, shown, "store.test", 2035));
            assert!(!accepts(twin.der(), shown, "store.test", 2025));
        }
    }
}
