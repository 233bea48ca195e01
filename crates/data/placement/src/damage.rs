//! Damage by block: what is known about bad and skipped copies, and what becomes of their good blocks.
//!
//! A disk's index lists a fragment whatever its state, and a slot counts as complete although its fill may have skipped an extent.
//! Every copy that is not whole and could not be repaired therefore has a *finding* in the metadata. The check, the status and the
//! decision to give up a disk all read these findings.
//!
//! | module | has |
//! |---|---|
//! | `findings` | the records, and their changes |
//! | `coverage` | the blocks that the fragments of one location still provide |
//! | `carry` | examining fragments, and carrying their good blocks over |
//! | `retry` | the task that tries again, and drops findings that no longer matter |

pub(crate) mod carry;
pub(crate) mod coverage;
pub(crate) mod findings;
pub(crate) mod retry;

use device::IoError;
use store::{FetchError, ReadError};

/// Whether a copy failed because a source has bad blocks, as opposed to being absent or out of reach.
pub(crate) fn is_damage(error: &FetchError) -> bool {
    matches!(
        error,
        FetchError::OtherContent(_)
            | FetchError::Read(ReadError::Damaged { .. } | ReadError::Io(IoError::Failed { .. }))
    )
}
