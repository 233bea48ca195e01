//! Conditional requests (RFC 9110, section 13).

use std::time::{Duration, UNIX_EPOCH};

use gateway::Nanos;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use s3s::dto::{ETagCondition, Timestamp};
use s3s::{S3Error, S3Result, s3_error};

use crate::record::Object;

/// Carries the name of a failed condition to the response's XML, for which an error of s3s has no field.
pub(crate) const FAILED_CONDITION: HeaderName = HeaderName::from_static("x-holdfast-condition");

/// The prefix of the headers with the conditions on the source of a copy.
pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source-";

/// The `If-*` headers of a request.
#[derive(Clone, Default)]
pub(crate) struct Conditions {
    /// What precedes `If-` in their names.
    pub(crate) prefix: &'static str,
    pub(crate) matches: Option<Vec<ETagCondition>>,
    pub(crate) none_match: Option<Vec<ETagCondition>>,
    pub(crate) modified_since: Option<Timestamp>,
    pub(crate) unmodified_since: Option<Timestamp>,
}

impl Conditions {
    /// `If-Match` and `If-None-Match`, which s3s cannot parse if they are lists.
    pub(crate) fn on_etag(headers: &HeaderMap, prefix: &'static str) -> S3Result<Conditions> {
        let matches = etags(headers, &format!("{prefix}if-match"))?;
        let none_match = etags(headers, &format!("{prefix}if-none-match"))?;
        Ok(Conditions { prefix, matches, none_match, ..Conditions::default() })
    }

    pub(crate) fn has_etag(&self) -> bool {
        self.matches.is_some() || self.none_match.is_some()
    }

    /// Whether a read returns the object. `false` stands for `304 Not Modified`.
    pub(crate) fn allow_read(&self, object: &Object) -> S3Result<bool> {
        let (etag, modified) = (object.etag(), timestamp(object.attr.mtime));
        let is_strong_match =
            |tag: &ETagCondition| tag.as_etag().is_none_or(|tag| tag.as_strong() == Some(&etag));
        let is_weak_match = |tag: &ETagCondition| tag.as_etag().is_none_or(|tag| tag.value() == etag);
        match (&self.matches, &self.unmodified_since) {
            (Some(tags), _) if !tags.iter().any(is_strong_match) => return Err(self.failed("If-Match")),
            (None, Some(since)) if modified > *since => return Err(self.failed("If-Unmodified-Since")),
            _ => {}
        }
        Ok(match &self.none_match {
            Some(tags) => !tags.iter().any(is_weak_match),
            None => self.modified_since.as_ref().is_none_or(|since| modified > *since),
        })
    }

    /// Checks the object that a write would replace, or the source of a copy.
    pub(crate) fn require(&self, object: Option<&Object>) -> S3Result {
        match object {
            None if self.matches.is_some() => Err(s3_error!(NoSuchKey)),
            Some(object) if !self.allow_read(object)? => Err(self.failed(if self.none_match.is_some() {
                "If-None-Match"
            } else {
                "If-Modified-Since"
            })),
            _ => Ok(()),
        }
    }

    /// Checks a write that would replace something other than an object, such as a symbolic link.
    pub(crate) fn require_of_other(&self) -> S3Result {
        self.require(None)?;
        let wants_no_entry = self.none_match.iter().flatten().any(ETagCondition::is_any);
        if wants_no_entry { Err(self.failed("If-None-Match")) } else { Ok(()) }
    }

    fn failed(&self, condition: &str) -> S3Error {
        let mut error = s3_error!(PreconditionFailed, "the object does not meet a condition of the request");
        if let Ok(name) = HeaderValue::try_from([self.prefix, condition].concat()) {
            error.set_headers(HeaderMap::from_iter([(FAILED_CONDITION, name)]));
        }
        error
    }
}

fn etags(headers: &HeaderMap, name: &str) -> S3Result<Option<Vec<ETagCondition>>> {
    let mut all = None;
    for value in headers.get_all(name).iter().map(HeaderValue::as_bytes).filter(|value| !value.is_empty()) {
        let items = value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii).filter(|item| !item.is_empty());
        let tags = (items.map(ETagCondition::parse_http_header).collect::<Result<Vec<_>, _>>())
            // One ETag may contain a comma.
            .or_else(|_| ETagCondition::parse_http_header(value).map(|tag| vec![tag]))
            .map_err(|_| s3_error!(InvalidArgument, "{name} must be * or a list of ETags"))?;
        all.get_or_insert_with(Vec::new).extend(tags);
    }
    Ok(all)
}

/// A file's time for S3, which has whole seconds. Times before 1970 are shown as 1970, because clients fail on them.
pub(crate) fn timestamp(time: Nanos) -> Timestamp {
    (UNIX_EPOCH + Duration::from_secs(time.secs().try_into().unwrap_or(0))).into()
}
