//! Runs two-way replication on a cluster. [`algorithm`] has the logic, and the other modules its I/O.
//!
//! | module | has |
//! |---|---|
//! | [`algorithm`] | turns, the transfer and the three-way merge, without I/O |
//! | `replicator` | the object that a process drives, and the frames on the link |
//! | `local`, `writer` | a volume's metadata and disks; the session of a turn |
//! | `replay` | the replay of intents that a lost mount has left behind |
//! | [`control`], [`conflicts`] | what the leader does for administrators |
//! | `error` | the translation of errors |
extern crate alloc;

pub mod algorithm;
pub mod conflicts;
pub mod control;
mod error;
mod local;
mod replay;
mod replicator;
mod writer;

pub use algorithm::control::Summary;
pub use algorithm::{Round, Side, SiteNames};
pub use replicator::{Replicator, Status};
