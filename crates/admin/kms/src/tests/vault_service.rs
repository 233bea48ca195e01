//! A mock of several Vault servers behind one address. Each connection stays with one server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::lookup;
use crate::vault::Vault;
use crate::{KmsError, Settings};

#[derive(Default)]
struct Servers {
    /// The statuses with which the next connections refuse all requests.
    refusals: Vec<u16>,
    connections: usize,
    logins: usize,
    /// The tokens that are valid.
    tokens: BTreeSet<String>,
}

impl Servers {
    fn call(&mut self, path: &str, token: &str) -> (u16, Value) {
        match path {
            "/v1/auth/kubernetes/login" => {
                self.logins += 1;
                let token = format!("token-{}", self.logins);
                self.tokens.insert(token.clone());
                (200, json!({"auth": {"client_token": token, "lease_duration": 1}}))
            }
            "/v1/auth/token/revoke-self" => {
                self.tokens.remove(token);
                (200, json!({}))
            }
            "/v1/auth/token/renew-self" => {
                (200, json!({"auth": {"lease_duration": 60}, "warnings": ["capped"]}))
            }
            "/v1/transit/encrypt/volumes" => (200, json!({"data": {"ciphertext": "vault:v1:AAAA"}})),
            _ => (403, json!({"errors": ["permission denied"]})),
        }
    }
}

async fn serve(stream: TcpStream, servers: Arc<Mutex<Servers>>) -> std::io::Result<()> {
    servers.lock().connections += 1;
    let (mut stream, refusal) = (BufReader::new(stream), servers.lock().refusals.pop());
    loop {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        let Some(path) = head.split(' ').nth(1) else { return Ok(()) };
        let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        let mut body = vec![0; header("content-length: ").parse().expect("a length")];
        stream.read_exact(&mut body).await?;
        let (status, answer) = match refusal {
            Some(status) => (status, json!({})),
            None => servers.lock().call(path, header("x-vault-token: ")),
        };
        let text = answer.to_string();
        let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{text}", text.len());
        stream.write_all(response.as_bytes()).await?;
    }
}

/// A client that logs in with this role, or else uses the token of a Secret.
async fn start(role: Option<&str>, refusals: Vec<u16>) -> (Vault, Arc<Mutex<Servers>>, TempDir) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let servers = Arc::new(Mutex::new(Servers { refusals, ..Servers::default() }));
    let shared = Arc::clone(&servers);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, Arc::clone(&shared)));
        }
    });
    let secret = tempfile::tempdir().expect("a directory");
    let file = secret.path().join("token");
    std::fs::write(&file, "token").expect("write");
    let settings = {
        let variables = [
            ("HOLDFAST_KMS_PROVIDER", "vault"),
            ("HOLDFAST_KMS_ADDRESS", url.as_str()),
            ("HOLDFAST_KMS_SECRET", secret.path().to_str().expect("UTF-8")),
        ];
        let get = lookup(&variables);
        Settings::from_variables(&get).expect("valid").expect("a KMS")
    };
    let (paths, login) = (("transit".into(), "kubernetes".into()), role.map(|role| (role.to_owned(), file)));
    let vault = Vault::open(&settings, paths, None, login, &|_: &str| None).expect("a client");
    (vault, servers, secret)
}

#[tokio::test]
async fn a_request_leaves_a_sealed_server_and_a_standby_that_is_behind() {
    let (vault, servers, _secret) = start(None, vec![412, 503]).await;
    assert!(vault.encrypt("volumes", "context", b"key").await.is_ok());
    assert!(servers.lock().connections >= 3);
}

#[tokio::test]
async fn a_login_revokes_the_token_that_it_replaces() {
    let (vault, servers, _secret) = start(Some("holdfast"), Vec::new()).await;
    for _ in 0..3 {
        let refused = vault.encrypt("mistyped", "context", b"key").await;
        assert!(matches!(refused, Err(KmsError::Answered { status: 403, .. })), "{refused:?}");
        // A token is used for half of its lifetime.
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    let servers = servers.lock();
    assert!(servers.logins >= 3 && servers.tokens.len() == 1, "{:?}", servers.tokens);
}

#[tokio::test]
async fn a_renewal_finds_that_a_token_will_expire() {
    let (vault, _, _secret) = start(None, Vec::new()).await;
    assert_eq!(vault.renew().await, Ok(Some(60)));
}
