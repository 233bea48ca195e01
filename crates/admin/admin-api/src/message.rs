//! Calls, replies and failures, and the quoting of names in them.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use hyper::{Method, Request, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use status::api::ErrorBody;
use status::problem::Code;

use crate::exact;
use crate::paging::decoded;
use crate::stream::Streamed;

const JSON: &str = "application/json";

/// The largest body of a request, in bytes, and how long it may take to arrive.
const BODY_MAX: usize = 1 << 20;
const BODY_WITHIN: Duration = Duration::from_secs(30);

/// A response.
pub type Reply = Response<Either<Full<Bytes>, Streamed>>;

/// A request whose body has been read.
#[derive(Clone, Debug)]
pub struct Call {
    /// Its method.
    pub method: Method,
    /// Its path.
    pub path: String,
    /// Its query string; may be empty.
    pub query: String,
    /// Its body.
    pub body: Bytes,
}

impl Call {
    /// A GET request.
    pub fn get(path: &str) -> Call {
        Call { method: Method::GET, path: path.to_owned(), query: String::new(), body: Bytes::new() }
    }

    /// A GET request for a list, limited to one volume if that is given. Release 0.3 returns the whole list all the same.
    pub(crate) fn list(path: &str, volume: Option<&str>) -> Call {
        let query = volume.map(|volume| format!("volume={}", url_part(volume))).unwrap_or_default();
        Call { query, ..Call::get(path) }
    }

    /// The volume to which the query limits a list.
    pub fn volume(&self) -> Option<String> {
        self.query.split('&').find_map(|pair| pair.strip_prefix("volume=")).map(decoded)
    }

    /// A POST request with a JSON body.
    pub fn post(path: &str, body: &impl Serialize) -> Call {
        let body = serde_json::to_vec(body).expect("a request serializes to JSON").into();
        Call { method: Method::POST, body, ..Call::get(path) }
    }

    /// Reads a request from a connection.
    pub async fn read(request: Request<Incoming>) -> Result<Call, HttpError> {
        let (head, mut incoming) = request.into_parts();
        let reading = async {
            let mut body = Vec::new();
            while let Some(frame) = incoming.frame().await {
                let frame = frame
                    .map_err(|error| HttpError::malformed(format!("cannot read the request: {error}")))?;
                body.extend_from_slice(&frame.into_data().unwrap_or_default());
                if body.len() > BODY_MAX {
                    return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "the request exceeds 1 MiB"));
                }
            }
            Ok(body)
        };
        let body = tokio::time::timeout(BODY_WITHIN, reading).await;
        let body = body.map_err(|_| HttpError::malformed("timed out reading the request"))??.into();
        let (path, query) = (head.uri.path().to_owned(), head.uri.query().unwrap_or_default().to_owned());
        Ok(Call { method: head.method, path, query, body })
    }

    /// Parses the body.
    pub fn document<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        serde_json::from_slice(&self.body).map_err(|error| unparsed(&error))
    }

    /// Parses a body from a program that may round numbers; see [`exact::resolve`].
    pub(crate) fn exact_document<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        let mut request = self.document()?;
        exact::resolve(&mut request)?;
        serde_json::from_value(request).map_err(|error| unparsed(&error))
    }
}

fn unparsed(error: &serde_json::Error) -> HttpError {
    HttpError::malformed(format!(
        "cannot parse the request: {error}; check that the server runs the same release"
    ))
}

/// Why a request has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{why}")]
pub struct HttpError {
    /// The status of the response.
    pub status: StatusCode,
    /// What kind of error it is.
    pub code: Code,
    /// What failed, why, and what to do.
    pub why: String,
}

impl HttpError {
    /// An error with any status, and the general code of that status.
    pub fn new(status: StatusCode, why: impl ToString) -> HttpError {
        let code = match status {
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => Code::Malformed,
            StatusCode::UNAUTHORIZED => Code::Unauthenticated,
            StatusCode::FORBIDDEN => Code::Forbidden,
            StatusCode::NOT_FOUND => Code::NotFound,
            StatusCode::CONFLICT => Code::Refused,
            StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
            _ => Code::Failed,
        };
        HttpError { status, code, why: why.to_string() }
    }

    /// Replaces the general code by a more exact one, unless that is unknown.
    pub fn with_code(self, code: Code) -> HttpError {
        if code == Code::Unknown { self } else { HttpError { code, ..self } }
    }

    /// The error in a response, whose body is an [`ErrorBody`] or plain text.
    pub(crate) fn of_response(status: StatusCode, body: &[u8]) -> HttpError {
        match serde_json::from_slice(body) {
            Ok(ErrorBody { error, code }) => HttpError::new(status, error).with_code(code),
            Err(_) => HttpError::new(status, String::from_utf8_lossy(body).trim()),
        }
    }

    /// The request cannot be understood.
    pub fn malformed(why: impl ToString) -> HttpError {
        HttpError::new(StatusCode::BAD_REQUEST, why)
    }

    /// The request has changed nothing, and repeating it does not help.
    pub fn refused(why: impl ToString) -> HttpError {
        HttpError::new(StatusCode::CONFLICT, why)
    }

    /// The request may succeed later, and may have taken effect.
    pub fn unavailable(why: impl ToString) -> HttpError {
        HttpError::new(StatusCode::SERVICE_UNAVAILABLE, why)
    }

    /// The response that reports it.
    pub fn into_reply(self) -> Reply {
        let mut reply = json(&ErrorBody { error: self.why, code: self.code });
        *reply.status_mut() = self.status;
        if self.status == StatusCode::UNAUTHORIZED {
            reply.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        reply
    }
}

/// A response with this content type. JSON gets its [`exact`] forms.
pub fn reply(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut body = body.into();
    if kind == JSON
        && let Ok(Cow::Owned(text)) = str::from_utf8(&body).map(exact::add)
    {
        body = text.into();
    }
    let mut reply = Response::new(Either::Left(Full::new(body)));
    *reply.status_mut() = status;
    for (name, value) in
        [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")]
    {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    reply
}

/// A successful response with a JSON document.
pub fn json(document: &impl Serialize) -> Reply {
    match serde_json::to_vec(document) {
        Ok(body) => reply(StatusCode::OK, JSON, body),
        // A path that is not UTF-8 causes this.
        Err(error) => HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, error).into_reply(),
    }
}

/// The sentence in the body of an error, which is an [`ErrorBody`] or plain text.
pub fn explanation(body: &[u8]) -> String {
    match serde_json::from_slice(body) {
        Ok(ErrorBody { error, .. }) => error,
        Err(_) => String::from_utf8_lossy(body).trim().to_owned(),
    }
}

/// The body of a successful response.
pub async fn read_body(reply: Reply) -> Result<Bytes, HttpError> {
    let status = reply.status();
    let body = reply.into_body().collect().await.map_err(HttpError::unavailable)?.to_bytes();
    if status.is_success() { Ok(body) } else { Err(HttpError::of_response(status, &body)) }
}

/// The document in a successful response.
pub async fn parse<T: DeserializeOwned>(reply: Reply) -> Result<T, HttpError> {
    serde_json::from_slice(&read_body(reply).await?)
        .map_err(|error| HttpError::unavailable(format!("cannot parse the server's answer: {error}")))
}

/// Seconds since 1970.
pub fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Encodes text for the path or the query of a versioned route.
pub fn url_part(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;
    use status::problem::Code;

    use super::{HttpError, read_body};

    #[tokio::test]
    async fn an_error_keeps_its_code_and_that_of_an_older_server_gets_one() {
        let error = HttpError::refused("why").with_code(Code::InUse);
        assert_eq!(read_body(error.clone().into_reply()).await, Err(error));
        for body in [r#"{"error": "why"}"#, r#"{"error": "why", "code": "of-next-year"}"#, "why\n"] {
            let error = HttpError::of_response(StatusCode::SERVICE_UNAVAILABLE, body.as_bytes());
            assert_eq!((error.code, error.why.as_str()), (Code::Unavailable, "why"), "{body}");
        }
    }
}
