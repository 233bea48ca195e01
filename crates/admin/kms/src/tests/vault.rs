//! A real Vault, which keeps its data in memory.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use object_s3::{Service, ServiceConfig};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Cluster, create_move_and_swap, open};
use crate::{Keeper, Kms};

/// The policy of the manual.
const POLICY: &str = r#"
path "transit/encrypt/volumes" { capabilities = ["update"] }
path "transit/decrypt/volumes" { capabilities = ["update"] }
"#;

struct Vault {
    process: Child,
    dir: TempDir,
    service: Service,
    root_token: String,
    unseal_key: Value,
}

impl Drop for Vault {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Vault {
    /// An unsealed server with the Transit key `volumes` and the policy `holdfast`. `None` if the test is skipped.
    async fn start() -> Option<Vault> {
        let Some(program) = std::env::var_os("HOLDFAST_VAULT") else {
            test_support::skip::because(
                "needs Vault in HOLDFAST_VAULT, or `cargo xtask test` and micromamba",
            );
            return None;
        };
        let dir = tempfile::tempdir().expect("a directory");
        let at =
            std::net::TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a port");
        let listener = json!({"tcp": {"address": at.to_string(), "tls_disable": true}});
        let config = json!({"storage": {"inmem": {}}, "disable_mlock": true, "listener": listener});
        std::fs::write(dir.path().join("vault.json"), config.to_string()).expect("write");
        let service = ServiceConfig {
            title: "Vault",
            aws_name: "",
            endpoint: Some(format!("http://{at}")),
            region: String::new(),
            credentials: None,
            ca: None,
        };
        let service = Service::open(&service, &|_: &str| None).expect("a client");
        let mut command = Command::new(program);
        // Without this variable, Vault starts a D-Bus daemon.
        command.env_clear().env("DBUS_SESSION_BUS_ADDRESS", "/dev/null").current_dir(dir.path());
        command.args(["server", "-config=vault.json", "-log-level=error"]).stdout(Stdio::null());
        let (root_token, unseal_key) = (String::new(), Value::Null);
        let mut vault =
            Vault { process: command.spawn().expect("start Vault"), dir, service, root_token, unseal_key };
        let began = Instant::now();
        while vault.service.post("/v1/sys/health", &[], Vec::new()).await.is_err() {
            assert!(began.elapsed() < Duration::from_secs(120), "Vault does not listen");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let init = vault.admin("sys/init", json!({"secret_shares": 1, "secret_threshold": 1})).await;
        vault.root_token = init["root_token"].as_str().expect("a token").to_owned();
        vault.unseal_key = json!({"key": init["keys"][0]});
        vault.unseal().await;
        vault.admin("sys/mounts/transit", json!({"type": "transit"})).await;
        vault.admin("transit/keys/volumes", json!({})).await;
        vault.admin("sys/policies/acl/holdfast", json!({"policy": POLICY})).await;
        Some(vault)
    }

    async fn admin(&self, path: &str, request: Value) -> Value {
        let (url, headers) = (format!("/v1/{path}"), [("x-vault-token", self.root_token.as_str())]);
        let (status, body) =
            self.service.post(&url, &headers, request.to_string().into_bytes()).await.expect("an answer");
        assert!(status < 300, "{path}: {status} {}", String::from_utf8_lossy(&body));
        serde_json::from_slice(&body).unwrap_or_default()
    }

    async fn unseal(&self) {
        self.admin("sys/unseal", self.unseal_key.clone()).await;
    }

    /// Writes a file of the operator's pod, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).expect("write");
        path.to_str().expect("UTF-8").to_owned()
    }

    fn client(&self, credentials: &[(&str, &str)]) -> Kms {
        let mut variables =
            vec![("HOLDFAST_KMS_PROVIDER", "vault"), ("HOLDFAST_KMS_ADDRESS", self.service.url())];
        variables.extend_from_slice(credentials);
        open(&variables)
    }
}

#[tokio::test]
async fn keys_wait_while_vault_is_sealed_and_follow_its_rotation() {
    let Some(vault) = Vault::start().await else { return };
    let created = vault.admin("auth/token/create", json!({"policies": ["holdfast"], "period": "1h"})).await;
    vault.write("token", created["auth"]["client_token"].as_str().expect("a token"));
    let kms = vault.client(&[("HOLDFAST_KMS_SECRET", vault.dir.path().to_str().expect("UTF-8"))]);
    let cluster = Cluster::default();
    let keeper = Keeper { kms: &kms, records: &cluster };
    let keys = create_move_and_swap(&kms, &cluster).await;

    vault.admin("sys/seal", json!({})).await;
    let stored = cluster.wrapped(1);
    cluster.put(4, Some("volumes"), Vec::new());
    for volume in [1, 4] {
        let why = cluster.refusal(&kms, volume).await;
        assert!(why.contains("503: Vault is sealed; unseal it"), "{why}");
    }
    assert!(keeper.sweep().await.expect("a sweep").keys["volumes"].is_err());
    assert_eq!((cluster.wrapped(1), cluster.wrapped(4)), (stored, Vec::new()));
    vault.unseal().await;
    assert_eq!(cluster.key(&kms, 1).await.as_ref(), Ok(&keys[0]));
    assert!(cluster.key(&kms, 4).await.is_ok());

    // No volume is mounted, and afterwards Vault refuses the old version.
    let old = cluster.wrapped(2);
    vault.admin("transit/keys/volumes/rotate", json!({})).await;
    assert!(keeper.sweep().await.expect("a sweep").stuck.is_empty());
    assert_eq!([1, 2, 3, 4].map(|volume| cluster.version(volume)), ["2"; 4]);
    vault.admin("transit/keys/volumes/config", json!({"min_decryption_version": 2})).await;
    for (volume, key) in [(1, &keys[0]), (2, &keys[1]), (3, &keys[0])] {
        assert_eq!(cluster.key(&kms, volume).await.as_ref(), Ok(key));
    }
    cluster.put(2, Some("volumes"), old);
    assert!(cluster.refusal(&kms, 2).await.contains("too old"));
    assert_eq!(Vec::from_iter(keeper.sweep().await.expect("a sweep").stuck.into_keys()), [2]);

    // A key that could not be read again is not stored.
    let encrypt_only = r#"path "transit/encrypt/volumes" { capabilities = ["update"] }"#;
    vault.admin("sys/policies/acl/holdfast", json!({"policy": encrypt_only})).await;
    cluster.put(5, Some("volumes"), Vec::new());
    assert!(cluster.refusal(&kms, 5).await.contains("permission denied") && cluster.wrapped(5).is_empty());
}

/// The JWT auth method has the same login as that for Kubernetes, and needs no API server.
#[tokio::test]
async fn a_service_account_logs_in_again_when_its_token_has_expired() {
    let Some(vault) = Vault::start().await else { return };
    let issuer = vault.admin("transit/keys/issuer", json!({"type": "ecdsa-p256"})).await;
    vault.admin("sys/auth/jwt", json!({"type": "jwt"})).await;
    let public_key = &issuer["data"]["keys"]["1"]["public_key"];
    vault.admin("auth/jwt/config", json!({"jwt_validation_pubkeys": [public_key]})).await;
    let role = json!({
        "role_type": "jwt", "user_claim": "sub", "bound_audiences": ["vault"], "token_policies": ["holdfast"], "token_ttl": 4,
    });
    vault.admin("auth/jwt/role/operator", role).await;
    let parts = [
        json!({"alg": "ES256"}),
        json!({"sub": "operator", "aud": "vault", "iat": 1, "nbf": 1, "exp": u32::MAX}),
    ];
    let input = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let request = json!({"input": crate::client::encode(input.as_bytes()), "marshaling_algorithm": "jws"});
    let signed = vault.admin("transit/sign/issuer", request).await;
    let signature = signed["data"]["signature"].as_str().and_then(|text| text.strip_prefix("vault:v1:"));

    let file = vault.write("jwt", &format!("{input}.AAAA"));
    let kms = vault.client(&[
        ("HOLDFAST_KMS_VAULT_ROLE", "operator"),
        ("HOLDFAST_KMS_VAULT_AUTH_PATH", "/jwt/"),
        ("HOLDFAST_KMS_VAULT_JWT", file.as_str()),
    ]);
    let cluster = Cluster::default();
    cluster.put(1, Some("volumes"), Vec::new());
    let why = cluster.refusal(&kms, 1).await;
    assert!(why.contains("check the role") && !why.contains(&input), "{why}");
    vault.write("jwt", &format!("{input}.{}\n", signature.expect("a signature")));
    let key = cluster.key(&kms, 1).await.expect("a key");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.key(&kms, 1).await, Ok(key));
}
