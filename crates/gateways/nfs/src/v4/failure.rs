//! Converts errors to status codes.

use gateway::Errno;
use nfs4_state::Status;
use onc_rpc::xdr::DecodeError;

/// Why an operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Failure(pub Status);

pub(crate) type Result<T = ()> = std::result::Result<T, Failure>;

pub(crate) fn fail<T>(status: Status) -> Result<T> {
    Err(Failure(status))
}

pub(crate) fn ensure(condition: bool, otherwise: Status) -> Result {
    if condition { Ok(()) } else { fail(otherwise) }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure(status)
    }
}

impl From<crate::Status> for Failure {
    fn from(status: crate::Status) -> Failure {
        Failure(Status::from_code(status.0).unwrap_or(Status::Io))
    }
}

impl From<Errno> for Failure {
    fn from(errno: Errno) -> Failure {
        crate::Status::from(errno).into()
    }
}

impl From<DecodeError> for Failure {
    fn from(_: DecodeError) -> Failure {
        Failure(Status::BadXdr)
    }
}
