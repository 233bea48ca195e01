//! A store and an issuer of credentials that take the place of the connections.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_sdk_s3::config::http::{HttpRequest, HttpResponse};
use aws_sdk_s3::error::ConnectorError;
use aws_sdk_s3::primitives::{ByteStream, DateTime, DateTimeFormat, SdkBody};
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture, SharedHttpConnector};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::Response;
use hyper::body::Frame;
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::network::Network;
use crate::upload::md5;
use crate::{Config, ConfigError, CredentialSource, Environment, S3Store};

/// What happens to one request.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Fault {
    Answer(u16, String),
    RetryAfter(u64),
    Reset,
    Hang,
    /// It takes effect, but the body of its answer breaks off.
    Cut,
    /// The body of its answer lacks the last byte, and ends without an error.
    EndsEarly,
    /// It is answered so many seconds after its last byte.
    Late(u64),
    StopReading,
    /// One bit of its body changes.
    Flip,
}

pub(super) fn error(status: u16, code: &str) -> Fault {
    Fault::Answer(status, if code.is_empty() { String::new() } else { error_body(code) })
}

fn error_body(code: &str) -> String {
    format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code></Error>")
}

#[derive(Debug)]
pub(super) struct Seen {
    /// The method and the path.
    pub(super) line: String,
    pub(super) authorization: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Vec<u8>,
    pub(super) at: Instant,
}

#[derive(Default, Debug)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    pub(super) ignores_md5: bool,
    pub(super) has_other_etag: bool,
    pub(super) is_versioned: bool,
    pub(super) lifecycle: Option<String>,
    pub(super) bytes_per_second: Option<u32>,
    faults: VecDeque<Fault>,
    requests: Vec<Seen>,
    issued: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Fake {
    state: Arc<Mutex<State>>,
    pub(super) dir: Arc<TempDir>,
}

/// The settings of `s3://b/p`, with access keys in `dir`.
pub(super) fn config(dir: &TempDir, endpoint: &str) -> Config {
    let keys = dir.path().join("keys");
    std::fs::write(&keys, "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret").expect("write");
    Config {
        location: "s3://b/p".parse().expect("a location"),
        endpoint: Some(endpoint.into()),
        region: "us-east-1".into(),
        is_virtual_hosted: false,
        credentials: CredentialSource::Keys(keys),
        ca: None,
        proxy: None,
        proxy_credentials: None,
        upload_rate: None,
    }
}

impl Fake {
    pub(super) fn new() -> Fake {
        Fake { state: Arc::default(), dir: Arc::new(TempDir::new().expect("a directory")) }
    }

    pub(super) fn with_keys() -> (Fake, S3Store) {
        let fake = Fake::new();
        let store = fake.open(config(&fake.dir, "http://127.0.0.1"), &|_| None).expect("valid settings");
        (fake, store)
    }

    pub(super) fn open(&self, config: Config, environment: Environment<'_>) -> Result<S3Store, ConfigError> {
        let fake = self.clone();
        let connect = Box::new(move |_| SharedHttpConnector::new(fake.clone()));
        S3Store::open_in(&Network { environment, proxy: None, login: None, connect }, config)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Sets the faults of the next requests.
    pub(super) fn fail(&self, faults: impl IntoIterator<Item = Fault>) {
        self.state().faults = faults.into_iter().collect();
    }

    pub(super) fn take_requests(&self) -> Vec<Seen> {
        std::mem::take(&mut self.state().requests)
    }

    async fn serve(self, mut request: HttpRequest) -> Result<HttpResponse, ConnectorError> {
        let (at, fault) = (Instant::now(), self.state().faults.pop_front());
        let rate = self.state().bytes_per_second;
        let travel =
            move |bytes: usize| rate.map_or(Duration::ZERO, |rate| Duration::from_secs(bytes as u64) / rate);
        let (mut parts, mut body) = (ByteStream::new(request.take_body()), Vec::new());
        while let Some(part) = parts.try_next().await.expect("a body") {
            if fault == Some(Fault::StopReading) {
                pending::<()>().await;
            }
            if rate.is_some() {
                sleep(travel(part.len())).await;
            }
            body.extend_from_slice(&part);
        }
        let line = format!("{} {}", request.method(), request.uri().trim_start_matches("http://127.0.0.1"));
        let authorization = request.headers().get("authorization").unwrap_or_default().into();
        let headers = request.headers().iter().map(|(name, value)| (name.into(), value.into())).collect();
        self.state().requests.push(Seen {
            line: line.clone(),
            authorization,
            headers,
            body: body.clone(),
            at,
        });
        match fault {
            Some(Fault::Reset) => {
                return Err(ConnectorError::io(io::Error::from(io::ErrorKind::ConnectionReset).into()));
            }
            Some(Fault::Hang) => pending().await,
            Some(Fault::Late(seconds)) => sleep(Duration::from_secs(seconds)).await,
            Some(Fault::Flip) => body[0] ^= 1,
            _ => {}
        }
        let response = match &fault {
            Some(Fault::Answer(status, text)) => answer(*status, &[], text.clone()),
            Some(Fault::RetryAfter(seconds)) => answer(503, &[("retry-after", seconds.to_string())], ""),
            _ => self.state().answer(&line, &request, body),
        };
        let response = response.map(|mut bytes| {
            if fault == Some(Fault::EndsEarly) {
                bytes.pop();
            }
            let pieces = bytes.chunks(64 << 10).map(|piece| Ok(Bytes::copy_from_slice(piece)));
            let mut pieces: Vec<io::Result<_>> = pieces.collect();
            if fault == Some(Fault::Cut) {
                pieces = vec![Err(io::ErrorKind::UnexpectedEof.into())];
            }
            let frames = stream::iter(pieces).then(move |piece| async move {
                if let (Ok(piece), Some(_)) = (&piece, rate) {
                    sleep(travel(piece.len())).await;
                }
                piece.map(Frame::data)
            });
            SdkBody::from_body_1_x(StreamBody::new(frames))
        });
        Ok(response.try_into().expect("valid headers"))
    }
}

impl HttpConnector for Fake {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().serve(request))
    }
}

fn answer(status: u16, headers: &[(&str, String)], body: impl Into<Vec<u8>>) -> Response<Vec<u8>> {
    let response = Response::builder().status(status);
    let response = headers.iter().fold(response, |response, (name, value)| response.header(*name, value));
    response.body(body.into()).expect("valid headers")
}

impl State {
    fn answer(&mut self, line: &str, request: &HttpRequest, body: Vec<u8>) -> Response<Vec<u8>> {
        let (method, path) = line.split_once(' ').expect("two words");
        match (method, self.objects.get(path)) {
            ("POST", _) => self.issue(|id, expiry| {
                let keys = format!("<AccessKeyId>{id}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>");
                let rest = format!("<SessionToken>t</SessionToken><Expiration>{expiry}</Expiration>");
                let name = "AssumeRoleWithWebIdentity";
                format!("<{name}Response xmlns=\"x\"><{name}Result><Audience>a</Audience><Credentials>{keys}{rest}</Credentials></{name}Result></{name}Response>")
            }),
            _ if path == "/v1/credentials" => self.issue(|id, expiry| {
                serde_json::json!({"AccessKeyId": id, "SecretAccessKey": "s", "Token": "t", "Expiration": expiry}).to_string()
            }),
            _ if path.contains('?') => match self.lifecycle.clone().filter(|_| path.contains("?lifecycle")) {
                Some(rules) => answer(200, &[], rules),
                None => answer(403, &[], error_body("AccessDenied")),
            },
            ("PUT", _) => {
                let (digest, claimed) = (md5(&body), request.headers().get("content-md5"));
                if !self.ignores_md5 && claimed.is_some_and(|md5| md5 != aws_smithy_types::base64::encode(digest)) {
                    return answer(400, &[], error_body("BadDigest"));
                }
                self.objects.insert(path.into(), body);
                let tag = format!("\"{}\"", hex::encode(if self.has_other_etag { [0; 16] } else { digest }));
                let version = if self.is_versioned { "v1" } else { "null" };
                answer(200, &[("etag", tag), ("x-amz-version-id", version.into())], "")
            }
            ("DELETE", _) => {
                self.objects.remove(path);
                answer(204, &[], "")
            }
            (_, None) => answer(404, &[], error_body("NoSuchKey")),
            (_, Some(bytes)) => {
                let Some(range) = request.headers().get("range") else {
                    return answer(200, &[("etag", "\"tag\"".into())], bytes.clone());
                };
                let ends: Vec<usize> = range[6..].split('-').map(|end| end.parse().expect("a number")).collect();
                let (first, last) = (ends[0], ends[1].min(bytes.len() - 1));
                if first > last {
                    return answer(416, &[], error_body("InvalidRange"));
                }
                answer(206, &[("content-range", format!("bytes {first}-{last}/{}", bytes.len()))], &bytes[first..=last])
            }
        }
    }

    /// Credentials for an hour, with the IDs `key1`, `key2` and so on.
    fn issue(&mut self, encode: impl Fn(String, String) -> String) -> Response<Vec<u8>> {
        self.issued += 1;
        let expiry = DateTime::from(SystemTime::now() + Duration::from_secs(3600));
        answer(
            200,
            &[],
            encode(format!("key{}", self.issued), expiry.fmt(DateTimeFormat::DateTime).expect("a date")),
        )
    }
}
