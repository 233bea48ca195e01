//! Takes, expires and restores volume backups. docs/design/backups.md explains the design.
//!
//! Nothing here has a timer, a socket or state that must survive: that is in the metadata and in the bucket. The caller decides
//! when each operation runs, and may drop its future at any time.
//!
//! | module | has |
//! |---|---|
//! | `take` | taking a backup: checkpoints, the synthetic full, fencing and foreign writers |
//! | [`restore`] | restoring one volume of a backup as a new volume |
//! | `upkeep` | the test of a target; expiry, keeping and deleting; the renewal of locks; the daily verification |
//! | `error` | the errors of all operations |

mod error;
pub mod restore;
mod take;
#[cfg(test)]
mod tests;
pub mod upkeep;

pub use error::{Error, ErrorKind};
pub use take::{
    DAMAGED_PACKS_MAX, Job, Progress, Taken, Warning, newest, take, unfinished_series, volume_ids,
};
