//! The server's certificate.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::reloaded::{FileError, Reloaded};

/// The PEM files for TLS. New connections use their latest content.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl TlsFiles {
    pub(crate) fn load(self) -> Result<Reloaded<ServerConfig>, FileError> {
        Reloaded::start(
            [self.certificate.clone(), self.key.clone()],
            user_file::read_pem,
            "the previous certificate stays in use",
            move |[chain, key]| self.parse(chain, key),
        )
    }

    fn parse(&self, chain: &[u8], key: &[u8]) -> Result<ServerConfig, FileError> {
        let chain: Vec<_> =
            CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>().unwrap_or_default();
        if chain.is_empty() {
            return Err(FileError::new(&self.certificate, "it is not a certificate in PEM format"));
        }
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| FileError::new(&self.key, "it is not an unencrypted private key in PEM format"))?;
        ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| {
                FileError::new(&self.key, format!("it does not work with the certificate: {error}"))
            })
    }
}
