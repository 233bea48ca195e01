//! Adapts valid requests that s3s would refuse: those with an unusual region, or with a header that it parses too strictly.
//!
//! Such headers are set aside, and [put back](restore) for the operation. s3s offers no step between checking the signature
//! and parsing, so a request whose signed parts change is verified here and signed again.

use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method};
use s3s::dto::{ETagCondition, Range, Timestamp, TimestampFormat};
use s3s::region::Region;
use s3s::{HttpRequest, S3Request};

use super::access::Authorizer;
use super::query::Parameters;
use super::signature::{Claim, canonical_value};
use super::signed_chunks::{self, Chains};

/// The headers that s3s does not see.
#[derive(Clone)]
struct SetAside(HeaderMap);

/// Adapts a request that has passed the screen and has a limited body. Nearly all requests stay as they are.
pub(super) fn request(mut request: HttpRequest, authorizer: &Authorizer) -> HttpRequest {
    let uri = request.uri().clone();
    let Ok(parameters) = Parameters::of(&uri) else { return request };
    let mut odd: Vec<_> = request.headers().keys().filter(|name| is_odd(&request, name)).cloned().collect();
    if parameters.has_v2_signature() {
        odd.retain(|name| name != CONTENT_TYPE && !name.as_str().starts_with("x-amz-"));
        set_aside(&mut request, odd);
        return request;
    }
    let Some(claim) = Claim::of(&request, &parameters) else { return request };
    if odd.is_empty() && Region::new(claim.region.as_str().into()).is_ok() {
        return request;
    }
    let Ok(key) = authorizer.key(&claim.access_key) else { return request };
    let secret = key.secret_key.expose();
    let Some(old) = claim.verify(&request, secret) else { return request };
    set_aside(&mut request, odd);
    let has_signed_chunks = (request.headers().get("x-amz-content-sha256"))
        .is_some_and(|payload| payload.as_bytes().starts_with(b"STREAMING-AWS4-HMAC-"));
    match claim.sign_again(&mut request, secret) {
        Some(new) if has_signed_chunks => {
            request.map(|body| signed_chunks::sign_again(body, Chains { old, new }))
        }
        _ => request,
    }
}

/// Puts back the headers that were set aside.
pub(crate) fn restore<T>(mut request: S3Request<T>) -> S3Request<T> {
    if let Some(SetAside(headers)) = request.extensions.remove() {
        request.headers.extend(headers);
    }
    request
}

fn set_aside(request: &mut HttpRequest, names: Vec<HeaderName>) {
    let mut headers = HeaderMap::new();
    for name in names {
        for value in request.headers().get_all(&name) {
            headers.append(&name, value.clone());
        }
        request.headers_mut().remove(name);
    }
    request.extensions_mut().insert(SetAside(headers));
}

/// Whether s3s would refuse a header that is to be stored as it is, ignored, or parsed by the gateway.
fn is_odd(request: &HttpRequest, name: &HeaderName) -> bool {
    let is_parsable: fn(&HeaderValue) -> bool = match name.as_str() {
        "cache-control"
        | "content-disposition"
        | "content-encoding"
        | "content-language"
        | "content-type" => |value| value.to_str().is_ok(),
        "expires" => |value| is_date(value.as_bytes()),
        // Added spaces leave a signature valid, so they must not turn a signed condition off. s3s refuses such a date.
        "if-modified-since" | "if-unmodified-since" => |value| is_date(&canonical_value(value)),
        "range" => |value| value.to_str().is_ok_and(|range| Range::parse(range).is_ok()),
        // A deletion must see its condition in order to refuse it.
        "if-match" | "if-none-match" | "x-amz-copy-source-if-match" | "x-amz-copy-source-if-none-match"
            if request.method() != Method::DELETE =>
        {
            |value| ETagCondition::parse_http_header(value.as_bytes()).is_ok()
        }
        _ => return false,
    };
    let mut values = request.headers().get_all(name).iter();
    values.next().is_some_and(|value| !value.is_empty() && !is_parsable(value)) || values.next().is_some()
}

fn is_date(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok_and(|date| Timestamp::parse(TimestampFormat::HttpDate, date).is_ok())
}

#[cfg(test)]
mod tests {
    use hyper::header::IF_UNMODIFIED_SINCE;

    use super::is_odd;

    #[test]
    fn spaces_do_not_turn_a_condition_off() {
        for (date, is_ignored) in [("Wed,  01 Jan 2020 00:00:00 GMT", false), ("never", true)] {
            let request = hyper::Request::get("/data/key").header(IF_UNMODIFIED_SINCE, date);
            let request = request.body(s3s::Body::empty()).unwrap();
            assert_eq!(is_odd(&request, &IF_UNMODIFIED_SINCE), is_ignored, "{date}");
        }
    }
}
