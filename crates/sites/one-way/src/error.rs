//! Errors, which also cross the link.

use meta_client::CallError;
use namespace::AnswerError;
use namespace::wire::{DecodeError, Reader, Wire, wire_enum};

/// The most characters of a peer's text that are shown.
const TEXT_MAX: usize = 1_024;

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
    /// The link, the metadata service or a disk has failed, or the site is busy. A retry may succeed.
    Unavailable,
    /// The replication or a volume does not exist.
    NotFound,
    /// The state of the replication does not allow the operation.
    Refused,
    /// Neither site is a secondary.
    SplitBrain,
    /// The secondary has data that the primary does not know.
    NeedsResync,
    /// A volume, the disks or the metadata is full.
    NoSpace,
    /// The volumes or the releases of the sites do not fit together.
    Mismatch,
    /// A message or a record is invalid, or stored data is corrupt.
    Malformed,
}
wire_enum!(ErrorKind {
    1 => Unavailable,
    2 => NotFound,
    3 => Refused,
    4 => SplitBrain,
    5 => NeedsResync,
    6 => NoSpace,
    7 => Mismatch,
    8 => Malformed,
});

impl Error {
    /// An error of this kind.
    pub fn new(kind: ErrorKind, message: impl ToString) -> Error {
        Error { kind, message: message.to_string() }
    }

    pub(crate) fn unavailable(message: impl ToString) -> Error {
        Error::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn malformed(message: impl ToString) -> Error {
        Error::new(ErrorKind::Malformed, message)
    }

    pub(crate) fn interrupted() -> Error {
        Error::unavailable("the transfer was interrupted; the next round resumes it")
    }

    pub(crate) fn wrong_response() -> Error {
        Error::malformed("the peer's response does not match the request")
    }
}

impl From<AnswerError> for Error {
    fn from(error: AnswerError) -> Error {
        Error::unavailable(error)
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Error {
        let is_full = matches!(error, CallError::ReadOnly(_));
        Error::new(if is_full { ErrorKind::NoSpace } else { ErrorKind::Unavailable }, error)
    }
}

impl Wire for Error {
    fn write(&self, out: &mut Vec<u8>) {
        (self.kind, self.message.clone().into_bytes()).write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Error, DecodeError> {
        let (kind, message): (ErrorKind, Vec<u8>) = Wire::read(from)?;
        Ok(Error { kind, message: text(&message) })
    }
}

/// Bytes that may come from the peer, made safe for logs and terminals.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().filter(|c| !c.is_control()).take(TEXT_MAX).collect()
}
