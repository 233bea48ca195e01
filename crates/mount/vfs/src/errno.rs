//! The only place where lower-level errors are mapped to errno values.

use arena::{AcceptError, MemoryFailed};
use extents::{ReadExtentError, SealError};
use meta_client::{CallError, SessionError};
use namespace::{Answer, Reply};
use store::PutError;
use types::Errno;

/// The errno for a failed call to the metadata service.
pub fn of_session(error: &SessionError) -> Errno {
    match error {
        // A read-only service accepts no growth, and may recover. Programs know how to handle a full disk.
        SessionError::Call(CallError::ReadOnly(_)) => Errno::ENOSPC,
        SessionError::Fenced
        | SessionError::Closed
        | SessionError::SlotMisuse
        | SessionError::Diverged(_)
        | SessionError::Call(CallError::Stopped(_) | CallError::Lost(_) | CallError::Refused(_)) => {
            Errno::EIO
        }
    }
}

/// Whether the session can still be used after the error.
pub fn session_goes_on(error: &SessionError) -> bool {
    matches!(error, SessionError::Call(CallError::ReadOnly(_)))
}

/// The errno for data that could not be stored.
pub fn of_seal(error: &SealError) -> Errno {
    match error {
        SealError::NoSpace(_) | SealError::Put { source: PutError::NoSpace(_), .. } => Errno::ENOSPC,
        SealError::Length(_)
        | SealError::NoGroup
        | SealError::NoIds
        | SealError::NoKey
        | SealError::Put { .. } => Errno::EIO,
    }
}

/// The errno for data that could not be read.
pub fn of_read(error: &ReadExtentError) -> Errno {
    match error {
        ReadExtentError::OutOfRange { .. }
        | ReadExtentError::UnknownGroup { .. }
        | ReadExtentError::UnknownCodec { .. }
        | ReadExtentError::NoKey { .. }
        | ReadExtentError::Damaged { .. }
        | ReadExtentError::Freed { .. }
        | ReadExtentError::Bucket { .. }
        | ReadExtentError::Io { .. } => Errno::EIO,
    }
}

/// The errno for a write that the arena did not accept. `None` if the arena is full, in which case the write
/// waits.
pub(crate) fn of_accept(error: &AcceptError) -> Option<Errno> {
    match error {
        AcceptError::ArenaFull => None,
        AcceptError::Length(_) => Some(Errno::EINVAL),
        AcceptError::Offset(_) => Some(Errno::EFBIG),
        AcceptError::Memory(failed) => Some(of_memory(failed)),
    }
}

pub(crate) fn of_memory(_failed: &MemoryFailed) -> Errno {
    Errno::ENOMEM
}

/// The errno for a reply that the caller did not expect: the command's own error, or `EIO` for a reply of the
/// wrong type.
pub fn of_wrong_reply(reply: &Reply) -> Errno {
    match reply {
        Reply::Failed(errno) => *errno,
        other => {
            tracing::error!(reply = ?std::mem::discriminant(other), "the metadata service returned the wrong type of reply to a command");
            Errno::EIO
        }
    }
}

/// As [`of_wrong_reply`], for a read.
pub fn of_wrong_answer(answer: &Answer) -> Errno {
    match answer {
        Answer::Failed(errno) => *errno,
        other => {
            tracing::error!(answer = ?std::mem::discriminant(other), "the metadata service returned the wrong type of answer to a query");
            Errno::EIO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AcceptError, Errno, of_accept};

    #[test]
    fn only_a_full_arena_is_waited_for() {
        let errors = [AcceptError::ArenaFull, AcceptError::Length(0), AcceptError::Offset(u64::MAX)];
        let errnos = errors.map(|error| of_accept(&error));
        assert_eq!(errnos, [None, Some(Errno::EINVAL), Some(Errno::EFBIG)]);
    }
}
