//! Why an operation failed.

use namespace::CycleDetector;
use types::{Errno, Ino};

use crate::algorithm::protocol::Cause;

/// Why an operation failed. Whatever the error, the volume is consistent and the operation can be repeated.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The metadata service, the disks or the peer did not respond.
    #[error("{0}")]
    Unavailable(String),
    /// The volume has no ledger.
    #[error("the volume is not replicated both ways")]
    NotReplicated,
    /// There is no such conflict.
    #[error("there is no conflict {0}; it may have been resolved at the other site")]
    NoConflict(u64),
    /// The request cannot be carried out in this state.
    #[error("{0}")]
    Refused(String),
    /// The sites are not configured as a pair.
    #[error("{0}")]
    Mismatch(String),
    /// The sites have no common snapshot.
    #[error(
        "the sites have no common snapshot, because one was restored from a backup or has started over; \
         run `holdfast replication resync` at both"
    )]
    Diverged,
    /// The peer's changes do not fit.
    #[error("{0}")]
    NoSpace(String),
    /// No copy of some data at this site is intact.
    #[error("{0}")]
    Damaged(String),
    /// A file of this site's offer cannot be sent. [`answer`](crate::algorithm::answer) turns this into [`Error::Unsendable`].
    #[error("inode {0} cannot be sent: {1:?}")]
    BadFile(Ino, Cause),
    /// A site cannot answer a request, and repeating it will not help.
    #[error("{0}")]
    Unsendable(String),
    /// The peer has sent something that no site sends.
    #[error("the peer sent an invalid message: {0}")]
    Malformed(&'static str),
    /// The state machine refused, usually because an application has changed a file in the meantime.
    #[error("the metadata service refused a step of the merge with {0}")]
    Rejected(Errno),
    /// An answer or a ledger entry that this release cannot read.
    #[error(
        "the metadata service returned unreadable replication state; upgrade all components to the same release"
    )]
    Unreadable,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Records a step of a walk toward the root, and fails if the walk is in a cycle. The error is temporary, because renames
/// during the walk can have the same effect as corrupt rows.
pub(crate) fn check_ascent(cycle: &mut CycleDetector, directory: Ino) -> Result<()> {
    if cycle.is_repeated(directory) {
        let why =
            format!("directory {directory} is among its own parents; if this lasts, run `holdfast fsck`");
        return Err(Error::Unavailable(why));
    }
    Ok(())
}
