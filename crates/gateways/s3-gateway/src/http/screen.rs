//! Requests that are refused before s3s sees them: those that s3s 0.14 mishandles, and those that ask for a feature
//! which must not be ignored silently.

use hyper::{HeaderMap, Method};
use s3s::{HttpRequest, S3Result, s3_error};

use super::query::Parameters;
use crate::errors::unsupported;

/// The longest life of a presigned URL in seconds, as in S3.
const EXPIRES_MAX: u32 = 7 * 24 * 60 * 60;

/// Prefixes of header and parameter names, and the features that they ask for.
const UNSUPPORTED: [(&str, &str); 8] = [
    ("x-amz-server-side-encryption", "encryption by request; use an encrypted volume"),
    ("x-amz-copy-source-server-side-encryption", "encryption by request"),
    ("x-amz-object-lock-", "object locks"),
    ("x-amz-bucket-object-lock-", "object locks"),
    ("x-amz-grant-", "S3 ACLs"),
    ("x-amz-website-", "websites"),
    ("x-amz-write-offset-bytes", "appending to objects"),
    ("x-amz-rename-source", "renaming objects"),
];

pub(super) fn check(request: &HttpRequest) -> S3Result {
    let (headers, parameters) = (request.headers(), Parameters::of(request.uri())?);
    for (name, value) in headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        // s3s reads a form into memory before it asks whether the sender may upload anything.
        if request.method() == Method::POST
            && name == "content-type"
            && value.to_ascii_lowercase().contains("multipart/form-data")
        {
            return Err(unsupported("uploads from HTML forms; use a presigned PUT"));
        }
        check_field(name.as_str(), &value)?;
    }
    parameters.iter().try_for_each(|(name, value)| check_field(&name.to_ascii_lowercase(), value))?;
    check_signature_covers(headers, &parameters)
}

/// Checks a header or a parameter, whose name is in lower case.
fn check_field(name: &str, value: &str) -> S3Result {
    match name {
        "versionid" => check_version(Some(value)),
        "x-amz-tagging" if !value.is_empty() => Err(unsupported("tags")),
        "x-amz-acl"
            if !matches!(value, "" | "private" | "bucket-owner-read" | "bucket-owner-full-control") =>
        {
            Err(unsupported("S3 ACLs"))
        }
        "x-amz-expires" if !value.parse().is_ok_and(|seconds: u32| seconds <= EXPIRES_MAX) => {
            Err(s3_error!(AccessDenied, "a presigned URL may be valid for at most {EXPIRES_MAX} seconds"))
        }
        "x-amz-date" => check_date(value),
        "x-amz-credential" => check_credential(value),
        // The RFC 2047 decoder of s3s panics on this word.
        _ if name.starts_with("x-amz-meta-") && value.split_whitespace().any(|word| word == "=?=") => {
            Err(s3_error!(InvalidArgument, "user metadata contains an invalid RFC 2047 word"))
        }
        _ => match UNSUPPORTED.iter().find(|(prefix, _)| name.starts_with(prefix)) {
            Some((_, feature)) if !matches!(value, "" | "false") => Err(unsupported(feature)),
            _ => Ok(()),
        },
    }
}

/// The only version of an object is `null`.
pub(crate) fn check_version(id: Option<&str>) -> S3Result {
    if matches!(id, None | Some("null")) { Ok(()) } else { Err(unsupported("versioning")) }
}

/// The date parser of s3s overflows on other characters.
fn check_date(date: &str) -> S3Result {
    if date.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(s3_error!(AccessDenied, "the request's date must have the form of Signature Version 4"))
}

fn check_credential(credential: &str) -> S3Result {
    check_date(credential.split('/').nth(1).unwrap_or_default())
}

/// s3s acts on headers that the signature does not cover. With an added `x-amz-copy-source`, a URL for one upload would
/// read any object of its signer.
fn check_signature_covers(headers: &HeaderMap, parameters: &Parameters<'_>) -> S3Result {
    // This is the order in which s3s looks for a signature. Version 2 covers all `x-amz-` headers.
    let signed = match (headers.get("authorization"), parameters.get("X-Amz-Signature")) {
        _ if parameters.has_v2_signature() => return Ok(()),
        (None, None) => return Err(s3_error!(AccessDenied, "the request must be signed with an access key")),
        (None, Some(_)) => parameters.get("X-Amz-SignedHeaders").unwrap_or_default(),
        (Some(authorization), None) => signed_headers(authorization.to_str().unwrap_or_default())?,
        (Some(_), Some(_)) => return Err(s3_error!(InvalidArgument, "the request has two signatures")),
    };
    let must_be_signed =
        |name: &str| name == "host" || (name.starts_with("x-amz-") && name != "x-amz-content-sha256");
    // s3s leaves a value that is not UTF-8 out of the signature.
    let unsigned = headers.iter().find(|(name, value)| {
        must_be_signed(name.as_str())
            && (signed.split(';').all(|signed| *name != signed) || str::from_utf8(value.as_bytes()).is_err())
    });
    unsigned.map_or(Ok(()), |(name, _)| Err(s3_error!(AccessDenied, "the header {name} is not signed")))
}

/// The `SignedHeaders` of an `Authorization` header. Version 2 is refused here, because s3s never lets it expire.
fn signed_headers(authorization: &str) -> S3Result<&str> {
    let fields = (authorization.strip_prefix("AWS4-HMAC-SHA256 "))
        .ok_or_else(|| s3_error!(InvalidRequest, "sign the request with AWS4-HMAC-SHA256"))?;
    check_credential(fields)?;
    match fields.split(',').collect::<Vec<_>>()[..] {
        [_, signed, _] => signed.trim_start().strip_prefix("SignedHeaders="),
        _ => None,
    }
    .ok_or_else(|| {
        s3_error!(AuthorizationHeaderMalformed, "expected Credential, SignedHeaders and Signature")
    })
}
