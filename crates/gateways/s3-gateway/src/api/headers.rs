//! The headers that are stored with an object, and returned with it.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use s3s::{S3Request, S3Result, dto, s3_error};

use crate::checksum::Checksum;
use crate::http::query::Parameters;
use crate::record::Headers;

const USER_PREFIX: &str = "x-amz-meta-";

const STANDARD: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// The bytes of all names and values. This is S3's limit for all headers of a `PUT`.
const STORED_MAX: usize = 8 << 10;

fn is_stored(name: &str) -> bool {
    name.starts_with(USER_PREFIX) || STANDARD.contains(&name)
}

/// The headers of a request that its object keeps.
pub(super) fn to_store<T>(request: &S3Request<T>) -> S3Result<Headers> {
    let mut stored = Headers::new();
    let parameters = Parameters::of(&request.uri)?;
    // Some SDKs move user metadata into a presigned URL. Only version 4 signs it there.
    if !parameters.has_v2_signature() {
        let user = parameters.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
        stored.extend(user.filter(|(name, _)| name.starts_with(USER_PREFIX)));
    }
    for name in request.headers.keys() {
        if is_stored(name.as_str()) {
            let values = request.headers.get_all(name).iter();
            stored.insert(name.to_string(), values.map(text).collect::<Vec<_>>().join(","));
        }
    }
    if let Some((name, encodings)) = stored.remove_entry("content-encoding") {
        // This encoding belongs to the request, not to the object.
        let kept: Vec<_> = encodings.split(',').filter(|encoding| encoding.trim() != "aws-chunked").collect();
        stored.extend((!kept.is_empty()).then(|| (name, kept.join(",").trim().to_owned())));
    }
    if stored.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > STORED_MAX {
        return Err(s3_error!(MetadataTooLarge, "an object may have {STORED_MAX} bytes of metadata"));
    }
    Ok(stored)
}

/// A value that is not UTF-8 is Latin-1, the old encoding of HTTP.
fn text(value: &HeaderValue) -> String {
    let bytes = value.as_bytes();
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}

/// Sets a header, unless HTTP cannot carry it.
pub(super) fn set(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        headers.insert(name, value);
    }
}

/// Adds an object's stored headers, or what the request's `response-*` parameters replace them with.
pub(super) fn add_stored(headers: &mut HeaderMap, stored: &Headers, parameters: &Parameters<'_>) {
    set(headers, "content-type", "application/octet-stream");
    for (name, value) in stored {
        if is_stored(name) {
            set(headers, name, value);
        }
    }
    for name in STANDARD {
        if let Some(value) = parameters.get(&format!("response-{name}")) {
            set(headers, name, value);
        }
    }
}

pub(super) fn add_checksum(headers: &mut HeaderMap, checksum: &Checksum) {
    set(headers, &checksum.algorithm.header(), &checksum.value);
    set(headers, "x-amz-checksum-type", checksum_type(checksum.is_composite()).as_str());
}

pub(super) fn checksum_type(is_composite: bool) -> dto::ChecksumType {
    use dto::ChecksumType as Type;
    Type::from_static(if is_composite { Type::COMPOSITE } else { Type::FULL_OBJECT })
}
