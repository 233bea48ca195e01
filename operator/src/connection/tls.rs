//! TLS to the API server. Unlike kube, and like kubectl, it accepts a self-signed server and a user certificate of version 1.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use https::{Connector, NamedTrust};
use kube::Config;
use kube::client::ConfigExt;
use kube::config::AuthInfo;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{Error, InconsistentKeys};

/// Adds TLS to the connections of `inner`.
pub fn connector<C>(inner: C, mut config: Config) -> anyhow::Result<Connector<C>> {
    let identity = take_identity(&mut config.auth_info).context("cannot use the client certificate")?;
    let mut tls = config.rustls_client_config()?;
    if let Some(identity) = identity {
        tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    // In a pod, kube follows the changes of the CA's file.
    let is_named = !config.accept_invalid_certs && config.root_cert_file.is_none();
    if let Some(named) = config.root_cert.filter(|named| is_named && !named.is_empty()) {
        let trust = NamedTrust::new(named.into_iter().map(CertificateDer::from).collect());
        tls.dangerous()
            .set_certificate_verifier(trust.context("the certificate-authority has no valid certificate")?);
    }
    Ok(Connector { inner, tls: Arc::new(tls), server_name: config.tls_server_name })
}

/// Takes the certificate and its key out of `user`. Half a pair, or one that a plugin may override, is left to kube.
fn take_identity(user: &mut AuthInfo) -> anyhow::Result<Option<CertifiedKey>> {
    if user.exec.is_some() {
        return Ok(None);
    }
    let fields = serde_json::to_value(&*user)?;
    let pem = |name: &str| -> anyhow::Result<Option<Vec<u8>>> {
        if let Some(data) = fields[format!("{name}-data")].as_str() {
            return Ok(Some(
                STANDARD.decode(data).ok().with_context(|| format!("{name}-data is not Base64"))?,
            ));
        }
        let Some(file) = fields[name].as_str() else { return Ok(None) };
        Ok(Some(
            user_file::read_pem(Path::new(file)).with_context(|| format!("cannot read {file}"))?.into_bytes(),
        ))
    };
    let (Some(chain), Some(key)) = (pem("client-certificate")?, pem("client-key")?) else { return Ok(None) };
    let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<Vec<_>, _>>().ok();
    let chain = chain.filter(|chain| !chain.is_empty()).context("it is not a certificate in PEM format")?;
    let key =
        PrivateKeyDer::from_pem_slice(&key).ok().context("client-key is not a private key in PEM format")?;
    let identity = CertifiedKey::new(chain, aws_lc_rs::sign::any_supported_type(&key)?);
    // rustls cannot parse version 1. The server judges such a certificate.
    if matches!(identity.keys_match(), Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch))) {
        bail!("client-key belongs to another certificate");
    }
    (user.client_certificate, user.client_certificate_data) = (None, None);
    (user.client_key, user.client_key_data) = (None, None);
    Ok(Some(identity))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use hyper_util::client::legacy::connect::HttpConnector;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tower::ServiceExt;

    use super::{Config, PrivateKeyDer, STANDARD, aws_lc_rs, connector};

    /// From `openssl x509 -req`.
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIHSMIGFAhQ77rCBaHL9JVCCeQtQ/dVol9jW3TAFBgMrZXAwDDEKMAgGA1UEAwwB
dTAeFw0yNzAxMDkyMzQ0MTdaFw0yNzAyMDgyMzQ0MTdaMAwxCjAIBgNVBAMMAXUw
KjAFBgMrZXADIQAxhmKWbOXeSqHO76ESzhBQ3G8wORaGM0WIRiz9wVFghTAFBgMr
ZXADQQCIodrRq2E8WoGkJZhgtxWCwcsaC80LQqYr62Q+cPhtH8C1NIZeD48riA1u
ibDhApVsGEmDhSJfb9uxuIBvLJkJ
-----END CERTIFICATE-----
";

    #[tokio::test]
    async fn a_self_signed_server_and_a_user_certificate_of_version_1_are_accepted() {
        let _ = aws_lc_rs::default_provider().install_default();
        let mut params = CertificateParams::new(["api.test".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let own = params.self_signed(&key).expect("a certificate").der().clone();
        let server = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into());
        let server = server.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
        let server =
            server.with_single_cert(vec![own.clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        let acceptor = TlsAcceptor::from(Arc::new(server.expect("its key")));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url: hyper::Uri =
            format!("https://{}", listener.local_addr().expect("an address")).parse().expect("a URL");

        let mut config = Config::new(url.clone());
        (config.root_cert, config.tls_server_name) = (Some(vec![own.to_vec()]), Some("api.test".into()));
        config.auth_info.client_certificate_data = Some(STANDARD.encode(VERSION_1));
        config.auth_info.client_key_data = Some(STANDARD.encode(key.serialize_pem()).into());
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        let connector = connector(tcp, config).expect("a connector");
        assert!(connector.tls.client_auth_cert_resolver.has_certs());
        let accept = async { acceptor.accept(listener.accept().await.expect("a client").0).await };
        let (connected, _accepted) = tokio::join!(connector.oneshot(url), accept);
        connected.map(drop).expect("the server is trusted");
    }
}
