//! The checksummed, segmented write-ahead log that the store and Raft share.
//!
//! A log is a region of a disk, divided into segments that are used as a ring. Records are appended in
//! *batches*. Each batch stores the log sequence number (LSN) of the previous batch and the *flushed mark*,
//! the LSN below which the log was known to be durable. Recovery uses these to distinguish a torn tail, which
//! was never acknowledged and is dropped, from corruption, which is an error and is never truncated.
//! docs/FORMATS/log.md describes the format.
//!
//! An open log never flushes on its own. The caller decides when one disk flush covers the batch and any
//! other writes (group commit), and then calls [`Log::flushed`].

mod batch;
mod chain;
mod format;
mod log;
mod recovery;
mod scan;

pub use batch::{Batch, BatchFull, Record, Records};
pub use format::{GeometryError, LogGeometry, Lsn};
pub use log::{Append, AppendError, Log, Room, Usage};
pub use recovery::{OpenError, RecoveredBatch, Recovery, Start};

#[cfg(test)]
mod tests;
