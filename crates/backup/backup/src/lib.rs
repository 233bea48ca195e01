//! Takes, expires and restores volume backups. docs/design/backups.md explains the design.
//!
//! Nothing here has a timer, a socket or state that must survive: that is in the metadata and in the bucket. The caller decides
//! when each operation runs, and may drop its future at any time.
//!
//! | module | has |
//! |---|---|
//! | `take` | taking a backup: checkpoints, the synthetic full, fencing and foreign writers |
//! | `error` | the errors of all operations |

mod error;
mod take;
#[cfg(test)]
mod tests;

pub use error::{Error, ErrorKind};
pub use take::{Job, Progress, Taken, Warning, newest, take};
