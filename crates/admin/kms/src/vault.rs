//! The Transit engine of Vault and OpenBao, with a token from a Secret or from a login.

use std::path::{Path, PathBuf};
use std::time::Duration;

use object_s3::{ConfigError, Environment, Service, ServiceConfig};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use types::Backoff;

use crate::client::{KmsError, decode, encode};
use crate::settings::Settings;

/// How often a token from a Secret is renewed.
const RENEW_EVERY: Duration = Duration::from_secs(5 * 60);

/// The longest use of the token of one login.
const LOGIN_MAX: Duration = Duration::from_secs(60 * 60);

/// A token that is refused is replaced once it is this old. So a missing permission does not cause a login for each request.
const LOGIN_MIN: Duration = Duration::from_secs(10);

/// How often a request is repeated after a sealed server or a standby that is behind has refused it, and the pauses before that.
const RETRIES: usize = 4;
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(200));

struct LoggedIn {
    token: String,
    at: Instant,
    usable_for: Duration,
}

pub(crate) struct Vault {
    pub(crate) service: Service,
    transit_path: String,
    auth_path: String,
    namespace: Option<String>,
    /// The role, and the file with the ServiceAccount's token.
    login: Option<(String, PathBuf)>,
    /// Without a login, the file with the Vault token.
    token_file: PathBuf,
    /// Locked during a login, so that concurrent requests share it.
    logged_in: tokio::sync::Mutex<Option<LoggedIn>>,
    renewed: Mutex<Option<Instant>>,
}

/// The file is read for each use, because Kubernetes replaces it.
fn read_token(path: &Path) -> Result<String, ConfigError> {
    let text = user_file::read(path)
        .map_err(|error| ConfigError::Credentials { path: path.to_owned(), why: error.to_string() })?;
    Ok(text.trim().to_owned())
}

impl Vault {
    pub(crate) fn open(
        settings: &Settings,
        (transit_path, auth_path): (String, String),
        namespace: Option<String>,
        login: Option<(String, PathBuf)>,
        environment: Environment<'_>,
    ) -> Result<Vault, KmsError> {
        let config = ServiceConfig {
            title: "Vault",
            aws_name: "",
            // An empty address is an error. `None` would mean AWS.
            endpoint: Some(settings.address.clone().unwrap_or_default()),
            region: String::new(),
            credentials: None,
            ca: settings.entry("ca.crt"),
        };
        Ok(Vault {
            service: Service::open(&config, environment)?,
            transit_path,
            auth_path,
            namespace,
            login,
            token_file: settings.secret.clone().unwrap_or_default().join("token"),
            logged_in: tokio::sync::Mutex::default(),
            renewed: Mutex::default(),
        })
    }

    /// Returns the version of the key, and the ciphertext.
    pub(crate) async fn encrypt(
        &self,
        name: &str,
        context: &str,
        plain: &[u8],
    ) -> Result<(String, Vec<u8>), KmsError> {
        let request = json!({"plaintext": encode(plain), "associated_data": encode(context.as_bytes())});
        let answer = self.call(&format!("{}/encrypt/{name}", self.transit_path), &request).await?;
        let ciphertext = answer["data"]["ciphertext"].as_str().unwrap_or_default();
        let parts = ciphertext.strip_prefix("vault:v").and_then(|rest| rest.split_once(':'));
        let (version, _) = parts.ok_or_else(|| self.malformed())?;
        Ok((version.to_owned(), ciphertext.as_bytes().to_vec()))
    }

    pub(crate) async fn decrypt(
        &self,
        name: &str,
        context: &str,
        ciphertext: &[u8],
    ) -> Result<Vec<u8>, KmsError> {
        let ciphertext = String::from_utf8_lossy(ciphertext).into_owned();
        let request = json!({"ciphertext": ciphertext, "associated_data": encode(context.as_bytes())});
        let answer = self.call(&format!("{}/decrypt/{name}", self.transit_path), &request).await?;
        decode(&answer["data"]["plaintext"]).ok_or_else(|| self.malformed())
    }

    /// Renews the Secret's token if that is due. Returns the seconds until it expires, if Vault will not extend it further.
    pub(crate) async fn renew(&self) -> Result<Option<u64>, KmsError> {
        let last = *self.renewed.lock();
        if self.login.is_some() || last.is_some_and(|last| last.elapsed() < RENEW_EVERY) {
            return Ok(None);
        }
        *self.renewed.lock() = Some(Instant::now());
        let answer = self.call("auth/token/renew-self", &json!({})).await?;
        // Vault adds a warning when it shortens a renewal.
        Ok(answer["auth"]["lease_duration"].as_u64().filter(|_| answer["warnings"][0].is_string()))
    }

    fn malformed(&self) -> KmsError {
        KmsError::Malformed(self.service.name().to_owned())
    }

    async fn call(&self, path: &str, request: &Value) -> Result<Value, KmsError> {
        let token = self.token(LOGIN_MAX).await?;
        let answer = self.post(path, Some(&token), request).await;
        if matches!(answer, Err(KmsError::Answered { status: 403, .. })) {
            // The token may have been revoked.
            let next = self.token(LOGIN_MIN).await?;
            if next != token {
                return self.post(path, Some(&next), request).await;
            }
        }
        answer
    }

    /// The Secret's token, or that of a login that is younger than `age_max`.
    async fn token(&self, age_max: Duration) -> Result<String, KmsError> {
        let Some((role, jwt)) = &self.login else { return Ok(read_token(&self.token_file)?) };
        let mut logged_in = self.logged_in.lock().await;
        if let Some(last) = logged_in.as_ref().filter(|last| last.at.elapsed() < last.usable_for.min(age_max))
        {
            return Ok(last.token.clone());
        }
        let (at, jwt) = (Instant::now(), read_token(jwt)?);
        let (path, request) = (format!("auth/{}/login", self.auth_path), json!({"role": role, "jwt": jwt}));
        let answer = self.post(&path, None, &request).await?;
        let token = answer["auth"]["client_token"].as_str().ok_or_else(|| self.malformed())?.to_owned();
        let lease = answer["auth"]["lease_duration"].as_u64().filter(|seconds| *seconds > 0);
        let usable_for = lease.map_or(LOGIN_MAX, |seconds| Duration::from_secs(seconds) / 2);
        let replaced = logged_in.replace(LoggedIn { token: token.clone(), at, usable_for });
        drop(logged_in);
        // It would stay valid for 32 days by default. A request that still uses it is repeated with the new one.
        if let Some(old) = replaced
            && let Err(error) = self.post("auth/token/revoke-self", Some(&old.token), &json!({})).await
        {
            tracing::info!(%error, "cannot revoke the previous Vault token, which may have expired already");
        }
        Ok(token)
    }

    /// Each repetition uses a new connection, because one address can lead to several servers.
    async fn post(&self, path: &str, token: Option<&str>, request: &Value) -> Result<Value, KmsError> {
        let mut pauses = RETRY_PAUSES;
        for _ in 0..RETRIES {
            let answer = self.post_once(path, token, request).await;
            if !matches!(answer, Err(KmsError::Answered { status: 412 | 503, .. })) {
                return answer;
            }
            sleep(pauses.next_pause()).await;
        }
        self.post_once(path, token, request).await
    }

    async fn post_once(&self, path: &str, token: Option<&str>, request: &Value) -> Result<Value, KmsError> {
        let mut headers = vec![("content-type", "application/json"), ("x-vault-request", "true")];
        headers.extend(token.map(|token| ("x-vault-token", token)));
        headers.extend(self.namespace.as_deref().map(|namespace| ("x-vault-namespace", namespace)));
        let (status, body) =
            self.service.post(&format!("/v1/{path}"), &headers, request.to_string().into_bytes()).await?;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let advice = match status {
            200..300 => return Ok(answer),
            300..400 => "use the address of the active server, or turn request forwarding on",
            412 => "this standby is behind; wait, or use the address of the active server",
            503 => "unseal it, or wait until it has a leader",
            429 | 500.. => "check its log",
            _ if token.is_none() => "check the role, the audience and the path of the auth method",
            403 => {
                "check that the key exists, that the token is valid, and that its policy allows encrypt and decrypt"
            }
            _ => "check the path of the Transit engine, and that the key and its version still exist",
        };
        let said = answer["errors"][0].as_str().unwrap_or("no reason");
        Err(KmsError::answered(self.service.name(), status, said, advice))
    }
}
