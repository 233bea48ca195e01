//! The errors of all operations.

use meta_client::CallError;
use namespace::AnswerError;
use object::ObjectError;

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// What the caller can do about it.
    pub kind: ErrorKind,
    /// The explanation for users.
    pub message: String,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// The target, the metadata service or a disk has failed or is busy. A retry may succeed.
    Unavailable,
    /// The plan, the backup or an object does not exist.
    NotFound,
    /// The input, the key or the target's permissions do not allow the operation. An administrator must act.
    Refused,
    /// The cluster's disks or its metadata are full.
    NoSpace,
    /// The target has reached its quota, or has no space.
    TargetFull,
    /// Stored data is corrupt or missing.
    Damaged,
    /// Another worker or an administrator has changed the plan during the operation.
    Fenced,
}

impl Error {
    /// An error of this kind.
    pub fn new(kind: ErrorKind, message: impl ToString) -> Error {
        Error { kind, message: message.to_string() }
    }
}

impl From<ObjectError> for Error {
    fn from(error: ObjectError) -> Error {
        let kind = match error {
            ObjectError::NotFound => ErrorKind::NotFound,
            ObjectError::Unreadable(_) => ErrorKind::Damaged,
            ObjectError::Unavailable(_) => ErrorKind::Unavailable,
            ObjectError::Denied(_) => ErrorKind::Refused,
            ObjectError::Full(_) => ErrorKind::TargetFull,
        };
        Error::new(kind, error)
    }
}

impl From<one_way::Error> for Error {
    fn from(one_way::Error { kind, message }: one_way::Error) -> Error {
        let kind = match kind {
            one_way::ErrorKind::Unavailable => ErrorKind::Unavailable,
            one_way::ErrorKind::NotFound => ErrorKind::NotFound,
            one_way::ErrorKind::NoSpace => ErrorKind::NoSpace,
            one_way::ErrorKind::Malformed => ErrorKind::Damaged,
            _ => ErrorKind::Refused,
        };
        Error { kind, message }
    }
}

impl From<AnswerError> for Error {
    fn from(error: AnswerError) -> Error {
        Error::new(ErrorKind::Unavailable, error)
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Error {
        one_way::Error::from(error).into()
    }
}

impl From<backup_format::Error> for Error {
    fn from(error: backup_format::Error) -> Error {
        use backup_format::Error::{NoBackups, NotFound, Store};
        match error {
            Store(error) => error.into(),
            NotFound(_) | NoBackups { .. } => Error::new(ErrorKind::NotFound, error),
            _ if error.is_damage() => Error::new(ErrorKind::Damaged, error),
            _ => Error::new(ErrorKind::Refused, error),
        }
    }
}
