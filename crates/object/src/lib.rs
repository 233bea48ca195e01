//! The interface of an object store.
//!
//! It has no listing and no conditional PUT. Common stores lack the second or ignore it, and a failed listing must never look like
//! an empty one.

use std::ops::Range;
use std::pin::Pin;

/// What a store answers later. Dropping it does not undo the request.
pub type ObjectFuture<T> = Pin<Box<dyn Future<Output = Result<T, ObjectError>> + Send>>;

/// Why a request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectError {
    /// The store has answered that there is no such object.
    #[error("the object does not exist")]
    NotFound,
    /// The object exists, but the bytes cannot be had: it is too short, or archived.
    #[error("{0}")]
    Unreadable(String),
    /// The store is away, busy or misconfigured. The text says what to do. A PUT or DELETE may still take effect.
    #[error("{0}")]
    Unavailable(String),
}

/// The objects under one prefix of a bucket. No method retries, and each has a timeout.
pub trait ObjectStore: Send + Sync + 'static {
    /// Where the objects are, such as `s3://bucket/prefix`.
    fn location(&self) -> String;

    /// Reads an object, or exactly the bytes of a range that is not empty.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>>;

    /// Creates or replaces an object as a whole.
    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> ObjectFuture<()>;
}
