//! Why an operation on volume backups failed.

use object::ObjectError;
use tokio::task::JoinError;

use crate::{FORMAT, Keys};

/// Why an operation on volume backups failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages explain the fields
pub enum Error {
    /// The store is unavailable or has refused a request. It never stands for a missing or corrupt object.
    #[error(transparent)]
    Store(#[from] ObjectError),
    /// The prefix is empty, as far as the credentials can see.
    #[error("there are no volume backups at {location}; check the bucket and the prefix{}", hidden_hint(*.are_versions_denied))]
    NoBackups { location: String, are_versions_denied: bool },
    /// The prefix has other objects, and no marker.
    #[error(
        "{location} is not a backup target: it contains other data, such as {object:?}; \
         check the prefix, or choose an empty one"
    )]
    ForeignPrefix { location: String, object: String },
    /// The prefix belongs to another key.
    #[error(
        "the backups at {location} were written with another backup key; use that key, \
         or choose a new prefix for the new key"
    )]
    WrongKey { location: String },
    /// A later release has written the marker or a manifest.
    #[error("{what} has format {version}, but this release reads only up to {FORMAT}; upgrade Holdfast")]
    NewerFormat { what: String, version: u32 },
    /// No copy and no version of an object exists.
    #[error("the object {object} is missing from the bucket")]
    Missing { object: String },
    /// No copy and no version of an object has the right bytes.
    #[error("the object {object} is damaged: {why}")]
    Damaged { object: String, why: String },
    /// The entries with these keys cannot be read. A scan may continue after this error.
    #[error("a part of the backup's index cannot be read: {why}")]
    DamagedIndex { keys: Keys, why: String },
    /// An extraction has met damage, and was not allowed to be partial.
    #[error("cannot extract {path}: {why}; use another backup, or --partial to extract what remains")]
    DamagedFile { path: String, why: String },
    /// There is no such backup, volume or path.
    #[error("{0}")]
    NotFound(String),
    /// An argument is malformed or ambiguous.
    #[error("{0}")]
    Invalid(String),
    /// The destination of an extraction cannot be written.
    #[error("cannot write {path}: {why}")]
    Local { path: String, why: String },
}

fn hidden_hint(are_versions_denied: bool) -> &'static str {
    if are_versions_denied {
        ", and grant s3:ListBucketVersions, without which deleted objects that a lock or versioning still keeps cannot be found"
    } else {
        ""
    }
}

impl Error {
    /// Whether stored data is lost or corrupt, so that a retry cannot help.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Error::Missing { .. }
                | Error::Damaged { .. }
                | Error::DamagedIndex { .. }
                | Error::DamagedFile { .. }
        )
    }

    pub(crate) fn damaged(object: impl Into<String>, why: impl Into<String>) -> Error {
        Error::Damaged { object: object.into(), why: why.into() }
    }
}

/// The result of a task. A panic continues in the caller, and a task is canceled only when the runtime stops.
pub(crate) fn joined<T>(result: Result<T, JoinError>) -> Result<T, Error> {
    result.map_err(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => ObjectError::Unavailable("the process is stopping".to_owned()).into(),
    })
}
