//! The Raft write-ahead log, with group commit.
//!
//! # Writing
//!
//! One task writes the log (`writer.rs`). It takes all jobs that were queued during the previous write, writes their
//! records together, and completes the jobs once the records are durable. Entries stay in memory until they are
//! purged, because openraft reads each entry again to apply it. The log on disk is read only during recovery.
//!
//! The log is append-only, so every change is a record: an entry, a vote, a truncation or a purge mark. Recovery
//! replays the records in order (`recover.rs`). Each record carries its group number, but a log holds only one group.
//!
//! # Reusing space
//!
//! Once the rows are synced up to some entry, openraft purges the log up to that entry. The purge mark and the
//! current vote are then written again at the end of the log, so that the space before the oldest remaining entry can
//! be freed. The leader first saves the entries that a lagging replica needs (`backlog.rs`).
//!
//! # Invariants
//!
//! - The entries in memory are consecutive, and start right after the last purged entry.
//! - openraft sees a vote, an append or a truncation complete only after it is durable.
//! - Space is freed only when no purge mark or truncation is waiting to be written. Until then, recovery would still
//!   need the entries that they remove.
//! - A failed write stops the partition, and the queued jobs fail.
//!
//! # Telling loss from purge
//!
//! Because space is reused, the log on disk may start at any entry. Recovery accepts that only if a purge mark covers
//! all earlier entries. Each mark also names the last entry written before it, so recovery notices when unpurged
//! entries are missing.

mod backend;
mod backlog;
mod journal;
mod recover;
mod storage;
mod writer;

pub use backend::{LogBackend, LogError, MemoryLog, Recovered};
pub(crate) use backlog::Followers;
pub use journal::JournalLog;
pub(crate) use recover::{Contents, Span};
pub(crate) use storage::GroupLog;
pub(crate) use writer::{LogShared, QUEUE, write_log};
