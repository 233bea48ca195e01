//! The storage backend of the Raft log: its interface, its errors, and an in-memory implementation.

use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::rows::FormatError;

/// An error in reading or writing the log. The log must not be used afterwards.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A record cannot be decoded.
    #[error("invalid log record at {lsn:#x}: {source}")]
    Format {
        /// The log sequence number (LSN) of the record's batch.
        lsn: u64,
        /// The decoding error.
        source: FormatError,
    },
    /// The entry indexes are not consecutive.
    #[error("found log entry {found} at {lsn:#x}, expected entry {expected}")]
    Gap {
        /// The log sequence number (LSN) of the entry's batch.
        lsn: u64,
        /// The index that should come next.
        expected: u64,
        /// The index that was found instead.
        found: u64,
    },
    /// A purge mark refers to an earlier entry that is missing from the log.
    #[error("log entries are missing before {lsn:#x}: the last is {found}, expected {expected}")]
    Lost {
        /// The log sequence number (LSN) of the mark's batch.
        lsn: u64,
        /// The index of the entry that the mark refers to.
        expected: u64,
        /// The index of the last entry that was found before the mark.
        found: u64,
    },
    /// A record belongs to a group that this process does not run.
    #[error("the log record at {lsn:#x} belongs to unknown Raft group {group}")]
    Group {
        /// The log sequence number (LSN) of the record's batch.
        lsn: u64,
        /// The group number in the record.
        group: u32,
    },
    /// An entry does not fit in one log batch.
    #[error("an entry of {bytes} bytes is too large for a log batch")]
    TooLarge {
        /// The size of the entry.
        bytes: usize,
    },
    /// The log cannot be opened, or is damaged.
    #[error(transparent)]
    Open(#[from] journal::OpenError),
    /// The log is full, or does not accept the batch.
    #[error(transparent)]
    Append(#[from] journal::AppendError),
    /// The log's disk failed.
    #[error("I/O error on the log: {0}")]
    Disk(#[from] device::IoError),
}

/// A record that recovery has read from the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The log sequence number (LSN) of the record's batch.
    pub lsn: u64,
    /// The record type.
    pub kind: u16,
    /// The encoded record.
    pub body: Vec<u8>,
}

/// Append-only storage of records. Only one call is in flight at a time.
pub trait LogBackend: Send + 'static {
    /// Appends records and returns the log sequence number (LSN) of the first batch. The records are durable on
    /// return.
    fn append(&mut self, records: Vec<(u16, Vec<u8>)>) -> impl Future<Output = Result<u64, LogError>> + Send;

    /// Allows the space before `lsn` to be reused. This call alone is not durable: recovery may find those records
    /// again.
    fn free_before(&mut self, lsn: u64) -> impl Future<Output = Result<(), LogError>> + Send;

    /// Writes a marker that says that all earlier records are durable. Called when the log is idle, so that recovery
    /// cannot mistake damage to the last records for a torn write.
    fn stamp(&mut self) -> impl Future<Output = Result<(), LogError>> + Send;

    /// The number of log bytes in use.
    fn used(&self) -> u64;

    /// The size of the log in bytes.
    fn capacity(&self) -> u64;

    /// The maximum size of a record body in bytes.
    fn record_max(&self) -> usize;
}

/// An in-memory log, for tests of the higher layers. Clones share the same log.
#[derive(Clone)]
pub struct MemoryLog {
    records: Arc<Mutex<Vec<Recovered>>>,
    capacity: u64,
}

impl Default for MemoryLog {
    fn default() -> MemoryLog {
        MemoryLog::with_capacity(1 << 30)
    }
}

impl MemoryLog {
    /// Creates an empty log of `capacity` bytes.
    pub fn with_capacity(capacity: u64) -> MemoryLog {
        MemoryLog { records: Arc::default(), capacity }
    }

    /// Returns a copy of all records in the log.
    pub fn records(&self) -> Vec<Recovered> {
        self.records.lock().clone()
    }
}

impl LogBackend for MemoryLog {
    async fn append(&mut self, records: Vec<(u16, Vec<u8>)>) -> Result<u64, LogError> {
        let mut all = self.records.lock();
        let lsn = all.last().map_or(0, |last| last.lsn + 4096);
        all.extend(records.into_iter().map(|(kind, body)| Recovered { lsn, kind, body }));
        Ok(lsn)
    }

    async fn free_before(&mut self, lsn: u64) -> Result<(), LogError> {
        self.records.lock().retain(|record| record.lsn >= lsn);
        Ok(())
    }

    async fn stamp(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    fn record_max(&self) -> usize {
        1 << 20
    }

    fn used(&self) -> u64 {
        let all = self.records.lock();
        all.iter().map(|record| record.body.len() as u64).sum()
    }

    fn capacity(&self) -> u64 {
        self.capacity
    }
}
