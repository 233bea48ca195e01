//! What the client sends over real connections, directly and through a proxy.

use std::sync::Arc;

use object::ObjectStore;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::fake::config;
use crate::network::Network;
use crate::upload::md5;
use crate::{Config, Proxy, S3Store};

/// `user:p@ss/word` in Base64, in lower case.
const LOGIN: &str = "proxy-authorization: basic dxnlcjpwqhnzl3dvcmq=";

/// A store that is also a proxy for itself.
struct Server {
    address: String,
    dir: TempDir,
    /// The heads of its requests, in lower case.
    heads: Arc<Mutex<Vec<String>>>,
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.to_ascii_lowercase().into());
    }
    Ok(head)
}

async fn answer(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), head: &str) -> std::io::Result<()> {
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).await?;
    let tag = hex::encode(md5(&body));
    let response =
        format!("HTTP/1.1 200 OK\r\nETag: \"{tag}\"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

impl Server {
    async fn start() -> Server {
        let (dir, heads) = (TempDir::new().expect("a directory"), Arc::new(Mutex::new(Vec::new())));
        // As from `openssl req -x509`.
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        std::fs::write(dir.path().join("ca"), certificate.pem()).expect("write");
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let tls = ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
        let tls = tls.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
        let tls = TlsAcceptor::from(Arc::new(
            tls.with_single_cert(vec![certificate.der().clone()], key).expect("a key"),
        ));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (address, seen) = (listener.local_addr().expect("an address").to_string(), Arc::clone(&heads));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let serve = async {
                    let head = read_head(&mut stream).await?;
                    seen.lock().push(head.clone());
                    if !head.starts_with("connect") {
                        return answer(&mut stream, &head).await;
                    }
                    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
                    let mut tunnel = tls.accept(&mut stream).await?;
                    let head = read_head(&mut tunnel).await?;
                    seen.lock().push(head.clone());
                    answer(&mut tunnel, &head).await
                };
                // A client that does not trust the certificate hangs up.
                _ = serve.await;
            }
        });
        Server { address, dir, heads }
    }

    fn config(&self, scheme: &str, proxy: Option<Proxy>) -> Config {
        let endpoint = format!("{scheme}://{}", self.address);
        Config { proxy, ca: Some(self.dir.path().join("ca")), ..config(&self.dir, &endpoint) }
    }

    /// The environment names this server as the proxy, with a login.
    fn open(&self, config: Config, no_proxy: &str) -> S3Store {
        let environment = |name: &str| match name {
            "HTTP_PROXY" | "HTTPS_PROXY" => Some(format!("http://user:p%40ss%2Fword@{}", self.address)),
            "NO_PROXY" => Some(no_proxy.into()),
            _ => None,
        };
        S3Store::open_in(&Network::new(&config, &environment).expect("a network"), config).expect("a store")
    }

    async fn heads_of_a_put(&self, store: S3Store) -> Vec<String> {
        store.put("a", b"content".to_vec()).await.expect("written");
        std::mem::take(&mut self.heads.lock())
    }
}

#[tokio::test]
async fn an_upload_has_a_signed_md5_and_nothing_that_stores_refuse() {
    let server = Server::start().await;
    let heads = server.heads_of_a_put(server.open(server.config("http", None), "")).await;
    let [head] = &heads[..] else { panic!("{heads:?}") };
    assert!(head.starts_with("put /b/p/a http/1.1") && head.contains("content-length: 7\r"), "{head}");
    assert!(
        head.contains("content-md5: mgnkuembtiddjehwkeyfvq==") && head.contains(";content-md5;"),
        "{head}"
    );
    for refused in ["checksum", "chunked", "trailer", "expect", "streaming", "proxy"] {
        assert!(!head.contains(refused), "{head}");
    }
}

#[tokio::test]
async fn the_proxy_of_the_environment_is_used_on_request() {
    let server = Server::start().await;
    let config = server.config("http", Some(Proxy::Environment));
    let heads = server.heads_of_a_put(server.open(config.clone(), "")).await;
    assert!(heads[0].starts_with("put http://127.0.0.1") && heads[0].contains(LOGIN), "{heads:?}");
    let heads = server.heads_of_a_put(server.open(config, "127.0.0.0/8")).await;
    assert!(heads[0].starts_with("put /b/p/a") && !heads[0].contains("proxy"), "{heads:?}");
}

#[tokio::test]
async fn tls_goes_through_a_tunnel_and_only_the_proxy_sees_the_login() {
    let server = Server::start().await;
    let login = server.dir.path().join("login");
    std::fs::write(&login, "user:p@ss/word\n").expect("write");
    let proxy = Proxy::Url(format!("http://{}", server.address));
    let config = Config { proxy_credentials: Some(login), ..server.config("https", Some(proxy)) };
    let heads = server.heads_of_a_put(server.open(config, "*")).await;
    assert!(heads[0].starts_with("connect 127.0.0.1") && heads[0].contains(LOGIN), "{heads:?}");
    assert!(heads[1].starts_with("put ") && !heads[1].contains("proxy"), "{heads:?}");

    let config = Config { ca: None, ..server.config("https", Some(Proxy::Environment)) };
    let refused = server.open(config, "").delete("a").await.expect_err("an unknown CA").to_string();
    assert!(refused.contains("through the proxy") && refused.contains("not trusted"), "{refused}");
    assert!(!refused.contains("word"), "{refused}");
    assert!(server.heads.lock()[0].contains(LOGIN));
    assert_eq!(server.heads.lock().len(), 1, "a wrong certificate is not tried again");
}
