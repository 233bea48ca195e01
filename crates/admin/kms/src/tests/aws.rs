//! A mock of AWS KMS and STS, which checks signatures with its own implementation of Signature Version 4.

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::{digest, hmac};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{Cluster, create_move_and_swap, open};
use crate::Keeper;

const SECRET_KEY: &str = "secret";

#[derive(Default)]
struct Account {
    /// The number of the key behind `alias/volumes`.
    key: u32,
    is_disabled: bool,
    is_throttled: bool,
    /// The requests that were encrypted, and their keys. A ciphertext is an index.
    encrypted: Vec<(Value, u32)>,
    /// The only valid session token, and how many were issued.
    session: Option<String>,
    sessions: u32,
}

type Headers = BTreeMap<String, String>;

fn is_signed(headers: &Headers, body: &[u8]) -> bool {
    let hash = |bytes: &[u8]| hex::encode(digest::digest(&digest::SHA256, bytes));
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let names = ["content-type", "host", "x-amz-date", "x-amz-security-token", "x-amz-target"];
    let names: Vec<&str> = names.into_iter().filter(|name| headers.contains_key(*name)).collect();
    let lines: Vec<String> = names.iter().map(|name| format!("{name}:{}\n", headers[*name])).collect();
    let (names, time) = (names.join(";"), &headers["x-amz-date"]);
    let request = format!("POST\n/\n\n{}\n{names}\n{}", lines.concat(), hash(body));
    let scope = format!("{}/test-1/kms/aws4_request", &time[..8]);
    let key = scope.split('/').fold(format!("AWS4{SECRET_KEY}").into_bytes(), mac);
    let signature =
        hex::encode(mac(key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(request.as_bytes()))));
    headers["authorization"]
        == format!("AWS4-HMAC-SHA256 Credential=ID/{scope}, SignedHeaders={names}, Signature={signature}")
}

impl Account {
    fn assume_role(&mut self) -> String {
        self.sessions += 1;
        let session = self.session.insert(format!("session-{}", self.sessions));
        format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>ID</AccessKeyId>\
             <SecretAccessKey>{SECRET_KEY}</SecretAccessKey><SessionToken>{session}</SessionToken>\
             <Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult>\
             </AssumeRoleWithWebIdentityResponse>"
        )
    }

    /// The error is the type of an exception.
    fn call(&mut self, headers: &Headers, body: &[u8]) -> Result<Value, &'static str> {
        let request: Value = serde_json::from_slice(body).expect("JSON");
        let arn = |key: u32| format!("arn:aws:kms:test-1:1:key/key-{key}");
        match headers["x-amz-target"].as_str() {
            _ if !is_signed(headers, body) => Err("InvalidSignatureException"),
            _ if headers.get("x-amz-security-token") != self.session.as_ref() => Err("ExpiredTokenException"),
            _ if self.is_throttled => Err("ThrottlingException"),
            _ if self.is_disabled => Err("DisabledException"),
            "TrentService.Encrypt"
                if request["KeyId"] != "alias/volumes" && request["KeyId"] != "alias/next" =>
            {
                Err("NotFoundException")
            }
            "TrentService.Encrypt" => {
                let blob = crate::client::encode(&self.encrypted.len().to_le_bytes());
                self.encrypted.push((request, self.key));
                Ok(json!({"CiphertextBlob": blob, "KeyId": arn(self.key)}))
            }
            "TrentService.Decrypt" => {
                let blob = crate::client::decode(&request["CiphertextBlob"]).expect("Base64");
                let (asked, key) = &self.encrypted[usize::from_le_bytes(blob.try_into().expect("an index"))];
                match asked["EncryptionContext"] == request["EncryptionContext"] {
                    true => Ok(json!({"Plaintext": asked["Plaintext"], "KeyId": arn(*key)})),
                    false => Err("InvalidCiphertextException"),
                }
            }
            _ => Err("UnknownOperationException"),
        }
    }
}

async fn answer(stream: TcpStream, account: Arc<Mutex<Account>>) -> std::io::Result<()> {
    let (mut stream, mut headers, mut line) = (BufReader::new(stream), Headers::new(), String::new());
    while stream.read_line(&mut line).await? > 2 {
        headers.extend(
            line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())),
        );
        line.clear();
    }
    let Some(length) = headers.get("content-length") else { return Ok(()) };
    let mut body = vec![0; length.parse().expect("a length")];
    stream.read_exact(&mut body).await?;
    let (status, text) = if headers.contains_key("x-amz-target") {
        let called = account.lock().call(&headers, &body);
        called.map_or_else(
            |code| (400, json!({"__type": code}).to_string()),
            |answer| (200, answer.to_string()),
        )
    } else {
        (200, account.lock().assume_role())
    };
    let response =
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{text}", text.len());
    stream.write_all(response.as_bytes()).await
}

async fn start() -> (String, Arc<Mutex<Account>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let account = Arc::new(Mutex::new(Account::default()));
    let shared = Arc::clone(&account);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, Arc::clone(&shared)));
        }
    });
    (url, account)
}

fn variables<'a>(url: &'a str, credentials: (&'a str, &'a str)) -> [(&'a str, &'a str); 5] {
    [
        ("HOLDFAST_KMS_PROVIDER", "aws"),
        ("HOLDFAST_KMS_AWS_REGION", "test-1"),
        ("HOLDFAST_KMS_ADDRESS", url),
        ("HOLDFAST_KMS_AWS_STS_ENDPOINT", url),
        credentials,
    ]
}

#[tokio::test]
async fn keys_follow_an_alias_and_wait_for_a_disabled_key() {
    let ((url, account), secret) = (start().await, tempfile::tempdir().expect("a directory"));
    let write = |name: &str, value: &str| std::fs::write(secret.path().join(name), value).expect("write");
    write("AWS_ACCESS_KEY_ID", "ID");
    write("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
    let kms = open(&variables(&url, ("HOLDFAST_KMS_SECRET", secret.path().to_str().expect("UTF-8"))));
    let cluster = Cluster::default();
    let [key, _] = create_move_and_swap(&kms, &cluster).await;

    account.lock().key = 1;
    assert_eq!(cluster.version(1), "key-0");
    Keeper { kms: &kms, records: &cluster }.sweep().await.expect("a sweep");
    assert_eq!(cluster.version(1), "key-1");
    assert_eq!(cluster.key(&kms, 1).await, Ok(key));

    account.lock().is_throttled = true;
    let throttled = cluster.key(&kms, 1).await;
    assert!(matches!(&throttled, Err(crate::KeeperError::Kms(error)) if error.is_outage()));
    account.lock().is_throttled = false;

    account.lock().is_disabled = true;
    assert!(cluster.refusal(&kms, 1).await.contains("DisabledException; enable the key"));
    write("AWS_SECRET_ACCESS_KEY", "wrong");
    assert!(cluster.refusal(&kms, 1).await.contains("InvalidSignatureException"));
}

#[tokio::test]
async fn a_pass_finds_the_keys_that_are_needed_and_moves_deleted_volumes_off_a_replaced_one() {
    let ((url, account), secret) = (start().await, tempfile::tempdir().expect("a directory"));
    for (name, value) in [("AWS_ACCESS_KEY_ID", "ID"), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)] {
        std::fs::write(secret.path().join(name), value).expect("write");
    }
    let mut all = variables(&url, ("HOLDFAST_KMS_SECRET", secret.path().to_str().expect("UTF-8"))).to_vec();
    let (kms, cluster) = (open(&all), Cluster::default());
    for (volume, name) in [(1, "next"), (2, "volumes")] {
        cluster.put(volume, Some(name), Vec::new());
        cluster.key(&kms, volume).await.expect("a key");
    }
    let key = cluster.key(&kms, 2).await;
    // This one was deleted before it had moved from its Secret.
    cluster.put(3, Some("next"), vec![1; 60]);
    [2, 3].into_iter().for_each(|volume| cluster.delete(volume));
    let sweep = Keeper { kms: &kms, records: &cluster }.sweep().await.expect("a sweep");
    assert_eq!(Vec::from_iter(sweep.needed), [("next".to_owned(), true), ("volumes".to_owned(), false)]);
    assert!(sweep.stuck.is_empty(), "{:?}", sweep.stuck);

    all.push(("HOLDFAST_KMS_REPLACED_KEYS", "volumes=next"));
    let kms = open(&all);
    let keeper = Keeper { kms: &kms, records: &cluster };
    assert_eq!(Vec::from_iter(keeper.sweep().await.expect("a sweep").needed.into_keys()), ["next"]);
    assert_eq!(cluster.key(&kms, 2).await, key);

    // The KMS still wraps new keys, but no longer knows the stored ones.
    assert!(keeper.sweep().await.expect("a sweep").keys["next"].is_ok());
    account.lock().encrypted.iter_mut().for_each(|(request, _)| *request = Value::Null);
    assert!(keeper.sweep().await.expect("a sweep").keys["next"].is_err());
}

#[tokio::test]
async fn a_web_identity_is_exchanged_again_when_its_session_has_ended() {
    let ((url, account), token) = (start().await, tempfile::NamedTempFile::new().expect("a file"));
    std::fs::write(&token, "jwt").expect("write");
    let kms = open(&variables(&url, ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().expect("UTF-8"))));
    let cluster = Cluster::default();
    cluster.put(1, Some("volumes"), Vec::new());
    let key = cluster.key(&kms, 1).await.expect("a key");
    account.lock().session = None;
    assert!(cluster.refusal(&kms, 1).await.contains("ExpiredTokenException"));
    assert_eq!(cluster.key(&kms, 1).await, Ok(key));
    assert_eq!(account.lock().sessions, 2);
}
