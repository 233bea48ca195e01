//! Conditional requests (RFC 9110, section 13).

use std::time::{Duration, UNIX_EPOCH};

use gateway::Nanos;
use s3s::dto::{ETagCondition, Timestamp};
use s3s::{S3Error, S3Result, s3_error};

use crate::record::Object;

/// The `If-*` headers of a request.
#[derive(Clone, Default)]
pub(crate) struct Conditions {
    pub(crate) matches: Option<ETagCondition>,
    pub(crate) none_match: Option<ETagCondition>,
    pub(crate) modified_since: Option<Timestamp>,
    pub(crate) unmodified_since: Option<Timestamp>,
}

impl Conditions {
    pub(crate) fn on_etag(matches: Option<ETagCondition>, none_match: Option<ETagCondition>) -> Conditions {
        Conditions { matches, none_match, ..Conditions::default() }
    }

    pub(crate) fn has_etag(&self) -> bool {
        self.matches.is_some() || self.none_match.is_some()
    }

    /// Whether a read returns the object. `false` stands for `304 Not Modified`.
    pub(crate) fn allow_read(&self, object: &Object) -> S3Result<bool> {
        let (etag, modified) = (object.etag(), timestamp(Nanos::from_parts(object.attr.mtime.secs(), 0)));
        let is_expected = match &self.matches {
            Some(condition) => condition.as_etag().is_none_or(|tag| tag.as_strong() == Some(&etag)),
            None => self.unmodified_since.as_ref().is_none_or(|since| modified <= *since),
        };
        if !is_expected {
            return Err(failed());
        }
        Ok(match &self.none_match {
            Some(condition) => condition.as_etag().is_some_and(|tag| tag.value() != etag),
            None => self.modified_since.as_ref().is_none_or(|since| modified > *since),
        })
    }

    /// Checks the object that a write would replace, or the source of a copy.
    pub(crate) fn require(&self, object: Option<&Object>) -> S3Result {
        match object {
            None if self.matches.is_some() => Err(s3_error!(NoSuchKey)),
            Some(object) if !self.allow_read(object)? => Err(failed()),
            _ => Ok(()),
        }
    }
}

pub(crate) fn failed() -> S3Error {
    s3_error!(PreconditionFailed, "the object does not meet a condition of the request")
}

/// A file's time for S3. Times before 1970 are shown as 1970, because clients fail on them.
pub(crate) fn timestamp(time: Nanos) -> Timestamp {
    (UNIX_EPOCH + Duration::from_nanos(time.0.try_into().unwrap_or(0))).into()
}
