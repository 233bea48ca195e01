//! Temporary credentials for a token that the platform keeps in a file.
//!
//! The token is exchanged with `AssumeRoleWithWebIdentity` of STS, or with the agent of EKS Pod Identity. It is read for each
//! exchange, because the platform replaces it. Credentials are renewed when half of their life is over, so that a short outage of
//! the issuer has no effect.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sdk_s3::config::http::HttpRequest;
use aws_sdk_s3::primitives::{ByteStream, DateTime, DateTimeFormat, SdkBody};
use aws_smithy_runtime_api::client::http::HttpConnector;
use hyper::{Request, Uri};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::is_header_value;
use crate::config::{Config, ConfigError};
use crate::errors::{Cause, Failure, is_transient, printable, xml_text};
use crate::network::{Network, Server};
use crate::progress::SILENCE_MAX;

/// The pause after a failed renewal, while the credentials are still valid.
const RENEWAL_PAUSE: Duration = Duration::from_secs(30);

/// The least time between two exchanges while the store denies requests.
const DENIAL_PAUSE: Duration = Duration::from_secs(60);

/// The bounds of the life of credentials. The lower one keeps a wrong clock from causing an exchange for each request.
const LIFE_MIN: Duration = Duration::from_secs(60);
const LIFE_MAX: Duration = Duration::from_secs(12 * 3600);

/// The most bytes of an issuer's answer.
const ANSWER_MAX: usize = 256 << 10;

/// The link-local addresses of the agent of EKS Pod Identity.
const POD_IDENTITY_AGENT: [&str; 2] = ["169.254.170.23", "[fd00:ec2::23]"];

enum Protocol {
    /// Some stores take the role from the token.
    Sts {
        role: Option<String>,
        session: String,
    },
    PodIdentity,
}

#[derive(Clone)]
struct Issued {
    credentials: Credentials,
    at: Instant,
    /// The last exchange, whether it has succeeded or not.
    tried_at: Instant,
    renew_at: Instant,
    expires_at: Instant,
}

pub(super) struct WebIdentity {
    protocol: Protocol,
    token: PathBuf,
    url: String,
    server: Server,
    issued: Mutex<Option<Issued>>,
    /// Held during an exchange. It has the last failure, which those who have waited for that exchange share.
    exchange: tokio::sync::Mutex<Option<(Instant, Failure)>>,
}

/// Whether a token may be sent to this URL from the environment: with TLS, or within the machine.
fn is_private(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default();
    let is_loopback =
        host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let is_local = is_loopback || host == "localhost" || POD_IDENTITY_AGENT.contains(&host);
    uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_local)
}

impl WebIdentity {
    pub(super) fn new(
        config: &Config,
        sts_endpoint: Option<&str>,
        network: &Network<'_>,
    ) -> Result<WebIdentity, ConfigError> {
        let variable = network.environment;
        let (protocol, token, url, server) = if let Some(token) = variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let url = config.sts_url(sts_endpoint)?;
            let server = network.server(&url, format!("STS at {url}"))?;
            let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or("holdfast".into());
            (Protocol::Sts { role: variable("AWS_ROLE_ARN"), session }, token, format!("{url}/"), server)
        } else {
            let url = variable("AWS_CONTAINER_CREDENTIALS_FULL_URI");
            let (url, token) =
                url.zip(variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")).ok_or(ConfigError::NoIdentity)?;
            if !is_private(&url) {
                return Err(ConfigError::PodIdentityAgent);
            }
            let server = network.direct(format!("the Pod Identity agent at {url}"));
            (Protocol::PodIdentity, token, url, server)
        };
        let (issued, exchange) = Default::default();
        let identity = WebIdentity { protocol, token: token.into(), url, server, issued, exchange };
        identity.read_token()?;
        Ok(identity)
    }

    fn read_token(&self) -> Result<String, ConfigError> {
        let wrong = |why: String| ConfigError::Credentials { path: self.token.clone(), why };
        let text = user_file::read(&self.token).map_err(|error| wrong(error.to_string()))?;
        let token = Some(text.trim()).filter(|token| is_header_value(token));
        token.map(str::to_owned).ok_or_else(|| wrong("the file must contain one token".into()))
    }

    fn valid(&self) -> Option<Issued> {
        self.issued.lock().clone().filter(|issued| Instant::now() < issued.expires_at)
    }

    /// Valid credentials. One caller at a time renews them, and the others wait only if they have expired.
    pub(super) async fn credentials(&self) -> Result<Credentials, Failure> {
        let asked = Instant::now();
        let mut last_failure = match (self.valid(), self.exchange.try_lock()) {
            (_, Ok(turn)) => turn,
            (Some(issued), Err(_)) => return Ok(issued.credentials),
            (None, Err(_)) => self.exchange.lock().await,
        };
        match (self.valid(), &*last_failure) {
            (Some(issued), _) if Instant::now() < issued.renew_at => return Ok(issued.credentials),
            (None, Some((at, failure))) if *at > asked => return Err(failure.clone()),
            _ => {}
        }
        let began = Instant::now();
        let exchanged = timeout(SILENCE_MAX, self.exchange()).await;
        let exchanged = exchanged.unwrap_or_else(|_| Err(self.server.silent()));
        let issued = match (exchanged, self.valid()) {
            (Ok((credentials, life)), _) => Issued {
                credentials,
                at: Instant::now(),
                tried_at: Instant::now(),
                renew_at: began + life / 2,
                expires_at: began + life,
            },
            (Err(failure), Some(issued)) => {
                tracing::warn!(error = %failure.error, "cannot renew the credentials of a web identity; the old ones are still valid");
                Issued { tried_at: Instant::now(), renew_at: Instant::now() + RENEWAL_PAUSE, ..issued }
            }
            (Err(mut failure), None) => {
                // The store has seen no request.
                if failure.cause == Cause::Uncertain {
                    failure.cause = Cause::Refused;
                }
                *last_failure = Some((Instant::now(), failure.clone()));
                return Err(failure);
            }
        };
        Ok(self.issued.lock().insert(issued).credentials.clone())
    }

    /// Forgets the credentials if they were issued by `time`.
    pub(super) fn discard(&self, time: Instant) {
        self.issued.lock().take_if(|issued| issued.at <= time);
    }

    /// Brings the next renewal forward. The credentials stay in use until it succeeds.
    pub(super) fn renew_soon(&self) {
        if let Some(issued) = self.issued.lock().as_mut() {
            issued.renew_at = issued.renew_at.min(issued.tried_at + DENIAL_PAUSE);
        }
    }

    fn request(&self, token: &str) -> Option<HttpRequest> {
        let request = match &self.protocol {
            Protocol::PodIdentity => {
                Request::get(&self.url).header("authorization", token).body(SdkBody::empty())
            }
            Protocol::Sts { role, session } => {
                let mut form = form_urlencoded::Serializer::new(String::new());
                form.append_pair("Action", "AssumeRoleWithWebIdentity").append_pair("Version", "2011-06-15");
                form.extend_pairs(role.iter().map(|role| ("RoleArn", role)));
                let form = form
                    .append_pair("RoleSessionName", session)
                    .append_pair("WebIdentityToken", token)
                    .finish();
                let request =
                    Request::post(&self.url).header("content-type", "application/x-www-form-urlencoded");
                request.header("content-length", form.len()).body(SdkBody::from(form))
            }
        };
        request.ok()?.try_into().ok()
    }

    /// New credentials, and how long they are valid.
    async fn exchange(&self) -> Result<(Credentials, Duration), Failure> {
        let name = &self.server.name;
        let token = self.read_token().map_err(|error| Failure::new(Cause::Lasting, error.to_string()))?;
        let invalid = || Failure::new(Cause::Lasting, format!("{name} has an invalid URL"));
        let sent = self.server.connector.call(self.request(&token).ok_or_else(invalid)?);
        let response = sent.await.map_err(|error| self.server.unreachable(&error))?;
        let (status, mut body) = (response.status().as_u16(), ByteStream::new(response.into_body()));
        let mut answer = Vec::new();
        while let Some(part) = body.next().await.filter(|_| answer.len() < ANSWER_MAX) {
            answer.extend_from_slice(&part.map_err(|error| self.server.unreachable(&error))?);
        }
        if let Some(issued) = self.parse(&answer).filter(|_| status == 200) {
            return Ok(issued);
        }
        let detail = |name| xml_text(&answer, &["ErrorResponse", "Error", name]).unwrap_or_default();
        let (code, message) = (detail("Code"), detail("Message").replace(&token, "the token"));
        let is_busy =
            is_transient(status) || ["IDPCommunicationError", "Throttling"].contains(&code.as_str());
        let (cause, advice) = match code.as_str() {
            _ if is_busy => (Cause::Refused, "the server is overloaded or failing"),
            "ExpiredTokenException" | "ExpiredToken" => {
                (Cause::Lasting, "the token has expired; check the program that renews its file")
            }
            _ => (
                Cause::Lasting,
                "check the endpoint, the role, its trust policy and the audience of the token",
            ),
        };
        let said = printable(format!("{status} {code} {message}").trim_end());
        Err(Failure::new(
            cause,
            format!("cannot get credentials for the web identity: {advice} ({name} answered {said})"),
        ))
    }

    fn parse(&self, answer: &[u8]) -> Option<(Credentials, Duration)> {
        let values = match self.protocol {
            Protocol::Sts { .. } => {
                ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"].map(|name| {
                    let (response, result) =
                        ("AssumeRoleWithWebIdentityResponse", "AssumeRoleWithWebIdentityResult");
                    xml_text(answer, &[response, result, "Credentials", name])
                })
            }
            Protocol::PodIdentity => {
                let json: serde_json::Value = serde_json::from_slice(answer).ok()?;
                ["AccessKeyId", "SecretAccessKey", "Token", "Expiration"]
                    .map(|name| json[name].as_str().map(str::to_owned))
            }
        };
        let [id, secret, token, expiry] = values.map(|value| value.filter(|value| is_header_value(value)));
        let expiry =
            SystemTime::try_from(DateTime::from_str(&expiry?, DateTimeFormat::DateTimeWithOffset).ok()?)
                .ok()?;
        let life = expiry.duration_since(SystemTime::now()).unwrap_or_default().clamp(LIFE_MIN, LIFE_MAX);
        Some((Credentials::new(id?, secret?, Some(token?), None, "web identity"), life))
    }
}
