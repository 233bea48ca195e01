//! Signature Version 4, as far as it is needed to sign a request again after changing it.
//!
//! s3s still checks the new signature, its age and the body. A request whose signature does not verify here is never
//! changed, so s3s refuses it.

use std::collections::BTreeMap;

use aws_lc_rs::{constant_time, digest, hmac};
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use s3s::HttpRequest;

use super::query::Parameters;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The region of the new signature.
const REGION: &str = "us-east-1";

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');

/// What a request says about its signature.
#[derive(Clone)]
pub(super) struct Claim {
    pub(super) access_key: String,
    day: String,
    pub(super) region: String,
    service: String,
    time: String,
    /// The names of the signed headers, sorted.
    pub(super) headers: Vec<String>,
    signature: String,
    is_presigned: bool,
}

impl Claim {
    /// `None` if the request has no well-formed signature of version 4.
    pub(super) fn of(request: &HttpRequest, parameters: &Parameters<'_>) -> Option<Claim> {
        let header = |name: &str| request.headers().get(name)?.to_str().ok();
        let presigned = parameters.get("X-Amz-Signature");
        let [credential, headers, signature, time] = match presigned {
            Some(signature) => {
                let get = |name| parameters.get(name);
                [get("X-Amz-Credential")?, get("X-Amz-SignedHeaders")?, signature, get("X-Amz-Date")?]
            }
            None => {
                let mut fields = header("authorization")?.strip_prefix(ALGORITHM)?.splitn(3, ',');
                let mut next = |name: &str| fields.next()?.trim().strip_prefix(name);
                [next("Credential=")?, next("SignedHeaders=")?, next("Signature=")?, header("x-amz-date")?]
            }
        };
        let [access_key, day, region, service, "aws4_request"] =
            credential.split('/').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let mut headers: Vec<_> = headers.split(';').map(str::to_owned).collect();
        headers.sort_unstable();
        let [access_key, day, region, service, time, signature] =
            [access_key, day, region, service, time, signature].map(str::to_owned);
        Some(Claim {
            access_key,
            day,
            region,
            service,
            time,
            headers,
            signature,
            is_presigned: presigned.is_some(),
        })
    }

    fn scope(&self) -> String {
        format!("{}/{}/{}/aws4_request", self.day, self.region, self.service)
    }

    fn chain(&self, secret: &str) -> Chain {
        let (scope, mut key) =
            (self.scope(), hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{secret}").as_bytes()));
        for part in scope.split('/') {
            key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
        }
        Chain { key, context: format!("{}\n{scope}", self.time), last: self.signature.clone() }
    }

    /// Checks the signature, and returns the chain that the signatures of the body's chunks continue.
    pub(super) fn verify(&self, request: &HttpRequest, secret: &str) -> Option<Chain> {
        let chain = self.chain(secret);
        // Some clients sign the path as they send it, instead of its canonical form.
        let paths = [canonical_path(request.uri()), request.uri().path().to_owned()];
        let is_valid = |path: &String| {
            let hash = self.hash(request, path);
            hash.is_some_and(|hash| is_same(&chain.sign(ALGORITHM, &hash), self.signature.as_bytes()))
        };
        paths.iter().any(is_valid).then_some(chain)
    }

    /// Signs a request anew, for a region that s3s accepts and without the headers that are gone. Returns the new chain.
    pub(super) fn sign_again(mut self, request: &mut HttpRequest, secret: &str) -> Option<Chain> {
        self.region = REGION.to_owned();
        self.headers.retain(|name| request.headers().contains_key(name));
        let (credential, headers) = (format!("{}/{}", self.access_key, self.scope()), self.headers.join(";"));
        if self.is_presigned {
            set_parameters(request, &[("X-Amz-Credential", &credential), ("X-Amz-SignedHeaders", &headers)])?;
        }
        let mut chain = self.chain(secret);
        chain.last = chain.sign(ALGORITHM, &self.hash(request, &canonical_path(request.uri()))?);
        if self.is_presigned {
            set_parameters(request, &[("X-Amz-Signature", &chain.last)])?;
        } else {
            let value = format!(
                "{ALGORITHM} Credential={credential}, SignedHeaders={headers}, Signature={}",
                chain.last
            );
            request.headers_mut().insert(AUTHORIZATION, HeaderValue::try_from(value).ok()?);
        }
        Some(chain)
    }

    /// The SHA-256 of the canonical request. `None` if a signed header is missing.
    fn hash(&self, request: &HttpRequest, path: &str) -> Option<String> {
        let parameters = Parameters::of(request.uri()).ok()?;
        let query = canonical_query(parameters.iter().filter(|(name, _)| *name != "X-Amz-Signature"));
        let mut text = format!("{}\n{path}\n{query}\n", request.method()).into_bytes();
        for name in &self.headers {
            request.headers().get(name)?;
            let values: Vec<_> = request.headers().get_all(name).iter().map(canonical_value).collect();
            text.extend([name.as_bytes(), b":", &values.join(&b','), b"\n"].concat());
        }
        let payload = match self.is_presigned {
            true => "UNSIGNED-PAYLOAD",
            false => request.headers().get("x-amz-content-sha256")?.to_str().ok()?,
        };
        text.extend(format!("\n{}\n{payload}", self.headers.join(";")).into_bytes());
        Some(sha256(&text))
    }
}

/// A sequence of signatures, each of which covers the one before it.
pub(super) struct Chain {
    key: hmac::Key,
    /// The request's time and scope.
    context: String,
    last: String,
}

impl Chain {
    fn sign(&self, algorithm: &str, text: &str) -> String {
        hex::encode(hmac::sign(&self.key, format!("{algorithm}\n{}\n{text}", self.context).as_bytes()))
    }

    /// The next signature, for a chunk with this SHA-256.
    pub(super) fn sign_chunk(&mut self, hash: &str) -> &str {
        self.last = self.sign("AWS4-HMAC-SHA256-PAYLOAD", &format!("{}\n{}\n{hash}", self.last, sha256(b"")));
        &self.last
    }

    /// The signature of the trailers, which have this SHA-256.
    pub(super) fn sign_trailers(&self, hash: &str) -> String {
        self.sign("AWS4-HMAC-SHA256-TRAILER", &format!("{}\n{hash}", self.last))
    }
}

/// Compares signatures in constant time.
pub(super) fn is_same(expected: &str, claimed: &[u8]) -> bool {
    constant_time::verify_slices_are_equal(expected.as_bytes(), claimed).is_ok()
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

fn canonical_path(uri: &Uri) -> String {
    percent_encode(&percent_decode_str(uri.path()).collect::<Vec<_>>(), ESCAPED_IN_PATH).to_string()
}

fn canonical_query<'a>(parameters: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let escape = |text: &str| percent_encode(text.as_bytes(), ESCAPED).to_string();
    let sorted: BTreeMap<_, _> = parameters.map(|(name, value)| (escape(name), escape(value))).collect();
    sorted.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}

/// A value as its signature covers it. Only ASCII whitespace is folded: otherwise the holder of a presigned URL could add a
/// no-break space to a signed `Range`, which would then be ignored.
pub(super) fn canonical_value(value: &HeaderValue) -> Vec<u8> {
    let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(&b' ')
}

fn set_parameters(request: &mut HttpRequest, changes: &[(&str, &str)]) -> Option<()> {
    let parameters = Parameters::of(request.uri()).ok()?;
    // The last value of a name wins.
    let query = canonical_query(parameters.iter().chain(changes.iter().map(|&(name, value)| (name, value))));
    let uri = format!("{}?{query}", request.uri().path()).parse().ok()?;
    *request.uri_mut() = uri;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::{Claim, HeaderValue, HttpRequest, Parameters};

    fn claim(request: &HttpRequest) -> Claim {
        let parameters = Parameters::of(request.uri()).unwrap();
        Claim::of(request, &parameters).unwrap()
    }

    #[test]
    fn a_signed_header_cannot_gain_unicode_whitespace() {
        let authorization =
            "AWS4-HMAC-SHA256 Credential=app/20260101/US/s3/aws4_request, SignedHeaders=range, Signature=0";
        let mut request = hyper::Request::get("/data/key")
            .header("authorization", authorization)
            .header("x-amz-date", "20260101T000000Z")
            .header("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
            .header("range", "bytes=0-1")
            .body(s3s::Body::empty())
            .unwrap();
        assert!(claim(&request).sign_again(&mut request, "secret").is_some());
        for (range, is_valid) in [("bytes=0-1", true), (" bytes=0-1\t", true), ("bytes=0-1\u{a0}", false)] {
            request.headers_mut().insert("range", HeaderValue::from_bytes(range.as_bytes()).unwrap());
            assert_eq!(claim(&request).verify(&request, "secret").is_some(), is_valid, "{range:?}");
        }
    }
}
