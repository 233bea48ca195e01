//! Responses with the headers that confine the pages.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::{Response, StatusCode};
use status::api::ErrorBody;

use crate::HttpError;

pub(crate) type Answer = Response<Full<Bytes>>;

pub(crate) const JSON: &str = "application/json";

/// Allows nothing inline and nothing from elsewhere. Trusted Types without a policy make `innerHTML` and the like throw.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

pub(crate) fn answer(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    for (name, value) in [
        ("content-type", content_type),
        ("content-security-policy", POLICY),
        // Answers contain file names, and the modules of two releases must not mix.
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// An error in the format of the JSON API.
pub(crate) fn problem(status: StatusCode, error: &str) -> Answer {
    let HttpError { why, code, .. } = HttpError::new(status, error);
    answer(status, JSON, serde_json::json!(ErrorBody { error: why, code }).to_string())
}
