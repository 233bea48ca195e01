//! Shows volume backups as a read-only FUSE filesystem, without a cluster.
//!
//! The tree is `PLAN/TIME_ID/VOLUME`, or a part of it. Each directory is read from the bucket when it is first used and never changes
//! afterward, so the kernel may cache everything. Each request is a task, so one that waits for the store holds up no other.
//!
//! | module | has |
//! |---|---|
//! | `session` | mounting and unmounting |
//! | `filesystem` | the requests of FUSE, and their error numbers |
//! | `error` | why a request failed; the warnings for the user |
//! | `tree`, `folders` | the nodes and their numbers; the directories above the volumes |
//! | `catalog` | the plans of a target, their backups, and which one is the latest |
//! | `volume` | the attributes of files |
//! | `directory`, `file` | an open directory; an open file |
//! | `read_ahead`, `chunks` | what is fetched before it is needed; the cache of file data |

mod catalog;
mod chunks;
mod directory;
mod error;
mod file;
mod filesystem;
mod folders;
mod read_ahead;
mod session;
#[cfg(test)]
mod tests;
mod tree;
mod volume;

pub use error::Warn;
pub use session::{Mount, MountError, mount};
pub use tree::Scope;
