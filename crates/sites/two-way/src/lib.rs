//! Runs two-way replication on a cluster. The crate `two-way-merge` has the logic, and this one its I/O.
//!
//! | module | has |
//! |---|---|
//! | `replicator` | the object that a process drives, and the frames on the link |
//! | `local`, `writer` | a volume's metadata and disks; the session of a turn |
//! | `replay` | the replay of intents that a lost mount has left behind |
//! | [`control`], [`conflicts`] | what the leader does for administrators |
//! | `error` | the translation of errors |
extern crate alloc;

pub mod conflicts;
pub mod control;
mod error;
mod local;
mod replay;
mod replicator;
mod writer;

pub use replicator::{Replicator, Status};
pub use two_way_merge::control::Summary;
pub use two_way_merge::{Round, Side, SiteNames};
