//! Translates between the errors of the merge and those of replication, which cross the link and reach users.

use one_way::{Error, ErrorKind};

use crate::algorithm::Error as MergeError;

pub(crate) fn unavailable(error: impl ToString) -> MergeError {
    MergeError::Unavailable(error.to_string())
}

pub(crate) fn public(error: MergeError) -> Error {
    let kind = match error {
        MergeError::Unavailable(_) | MergeError::Rejected(_) => ErrorKind::Unavailable,
        MergeError::NotReplicated | MergeError::NoConflict(_) => ErrorKind::NotFound,
        MergeError::Refused(_) | MergeError::BadFile(..) | MergeError::Unsendable(_) => ErrorKind::Refused,
        MergeError::Mismatch(_) | MergeError::Unreadable => ErrorKind::Mismatch,
        MergeError::Diverged => ErrorKind::NeedsResync,
        MergeError::NoSpace(_) => ErrorKind::NoSpace,
        MergeError::Malformed(_) | MergeError::Damaged(_) => ErrorKind::Malformed,
    };
    Error::new(kind, error)
}

pub(crate) fn of_peer(error: Error) -> MergeError {
    match error.kind {
        ErrorKind::NeedsResync => MergeError::Diverged,
        ErrorKind::Mismatch => MergeError::Mismatch(error.message),
        ErrorKind::Refused | ErrorKind::Malformed => {
            MergeError::Unsendable(format!("at the other site: {error}"))
        }
        _ => unavailable(format!("at the other site: {error}")),
    }
}
