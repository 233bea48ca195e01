//! The interface of the row store: consistent read views, atomic batches and snapshots. Commits become durable only
//! through a separate sync.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use namespace::{Batch, Rows, RowsError, Write};

use crate::members::Members;
use crate::reader::{Reader, put_position};
use crate::record::Position;

/// The key of the row that stores the last applied log entry (docs/FORMATS/raft-log.md, "Rows of table 0").
pub(crate) const APPLIED_KEY: [u8; 6] = *b"\0\0\0\0\0A";

/// The key of the row that stores the group's membership.
pub(crate) const MEMBERS_KEY: [u8; 6] = *b"\0\0\0\0\0M";

/// The key of the row that stores the last log entry of the snapshot from which the store was created.
pub(crate) const INSTALLED_KEY: [u8; 6] = *b"\0\0\0\0\0S";

/// The key of the row that stores the ID of the log to which the store belongs.
pub(crate) const LOG_KEY: [u8; 6] = *b"\0\0\0\0\0L";

/// The format version, which is the first byte of a log position row.
const VERSION: u8 = 1;

/// A row: key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// An error in decoding a record, message or row.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// The input is truncated.
    #[error("a {what} is truncated")]
    Short {
        /// The name of the format.
        what: &'static str,
    },
    /// A reserved field is not zero.
    #[error("a reserved field of a {what} is not zero")]
    Reserved {
        /// The name of the format.
        what: &'static str,
    },
    /// The fields contradict each other.
    #[error("a {what} is inconsistent")]
    Unfit {
        /// The name of the format.
        what: &'static str,
    },
    /// A kind or version that this program does not know.
    #[error("a {what} has unsupported kind or version {kind:#x}")]
    Unknown {
        /// The name of the format.
        what: &'static str,
        /// The unsupported kind or version.
        kind: u32,
    },
}

/// The log position of a set of rows. They reflect all entries up to this position and none after it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// The last applied entry; `None` before the first.
    pub position: Option<Position>,
    /// The group's membership at that position.
    pub members: Members,
}

impl Applied {
    /// Adds the rows that store this position and membership (in table 0) to `batch`. `before` is the currently
    /// stored state.
    pub(crate) fn add_to(&self, batch: &mut Batch, before: &Applied) {
        let mut rows = Vec::with_capacity(2);
        if let Some(position) = self.position {
            rows.push((APPLIED_KEY.to_vec(), Write::Put(position_row(position))));
        }
        if self.members != before.members {
            rows.push((MEMBERS_KEY.to_vec(), Write::Put(self.members.encode())));
        }
        // Table 0 sorts before every other, so the batch stays in key order.
        batch.splice(0..0, rows);
    }

    /// Reads the applied position and the membership from `rows`.
    pub(crate) fn read(rows: &dyn Rows) -> Result<Applied, RowsError> {
        let position = read_position(rows, &APPLIED_KEY)?;
        let members = match rows.get(&MEMBERS_KEY)? {
            None => Members::default(),
            Some(value) => Members::decode(&value).map_err(damaged)?,
        };
        Ok(Applied { position, members })
    }
}

/// Encodes a log position as a row value.
pub(crate) fn position_row(position: Position) -> Vec<u8> {
    let mut value = vec![VERSION, 0, 0, 0, 0, 0, 0, 0];
    put_position(&mut value, position);
    value
}

/// Reads the log position that is stored under `key`, or `None` if there is no such row.
pub(crate) fn read_position(rows: &dyn Rows, key: &[u8]) -> Result<Option<Position>, RowsError> {
    const WHAT: &str = "log position row";
    let read = |value: &[u8]| {
        let mut rest = Reader::new(WHAT, value);
        let version = rest.number(1)?;
        if version != u64::from(VERSION) {
            return Err(FormatError::Unknown { what: WHAT, kind: version as u32 });
        }
        rest.zeros(7)?;
        let position = rest.position()?;
        rest.end().map(|()| position)
    };
    rows.get(key)?.map(|value| read(&value).map_err(damaged)).transpose()
}

fn damaged(error: FormatError) -> RowsError {
    RowsError(format!("table 0: {error}"))
}

/// An error in making rows durable. The state on disk is then unknown, so the store must not be used any more.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The filesystem failed.
    #[error("cannot write the metadata store in {path}: {source}")]
    Io {
        /// The store's directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The sync read corrupt data.
    #[error("the metadata store in {path} is damaged: {detail}")]
    Damaged {
        /// The store's directory.
        path: PathBuf,
        /// A description of the damage.
        detail: String,
    },
    /// The feature level of a snapshot is not supported, or cannot be recorded.
    #[error(transparent)]
    Level(RowsError),
    /// An earlier sync failed.
    #[error("an earlier sync of the metadata store failed")]
    Poisoned,
    /// A simulated power cut.
    #[error("the simulated machine is off")]
    Off,
}

/// A snapshot that is being received, to replace all rows of a store. Dropping it deletes what was received.
pub trait Stage: Send + 'static {
    /// Adds rows, which must arrive in key order. Blocks on disk I/O.
    fn put(&mut self, rows: Vec<Row>) -> Result<(), SyncError>;

    /// Makes the received rows durable, so that [`RowStore::install`] is quick. Blocks on disk I/O.
    fn sync(&mut self) -> Result<(), SyncError>;
}

/// A temporary file on the filesystem of the rows. Dropping it frees its space. All of this blocks on disk I/O.
pub trait Scratch: Send + Sync + 'static {
    /// Writes `bytes` at `offset`. They never become durable.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `bytes` from `offset`.
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

impl Scratch for File {
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }
}

/// The sizes that limit the use of [`Scratch`] files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScratchRoom {
    /// The free bytes on the filesystem at the last sync.
    pub free: u64,
    /// The bytes of the synced rows.
    pub rows: u64,
}

/// An ordered key-value store that is changed by atomic batches.
///
/// A committed batch stays in memory until the next sync. A crash loses only whole batches, and only the most recent
/// ones. The Raft log can replay them, so the store needs no log of its own.
pub trait RowStore: Send + Sync + 'static {
    /// A read view that keeps showing the rows as of one batch.
    type View: Rows + Send + Sync + 'static;

    /// A single-pass iterator, in key order, over the rows as of one batch. It omits the replica's local rows (table
    /// 0).
    type Frozen: Iterator<Item = Result<Row, RowsError>> + Send + 'static;

    /// See [`RowStore::stage`].
    type Staged: Stage;

    /// Opens a read view of the rows as of the last batch.
    fn view(&self) -> Self::View;

    /// The log position of the rows: that of the last [`RowStore::commit`], or the one recovered from disk.
    fn applied(&self) -> Applied;

    /// The feature level of the rows after the last batch.
    fn feature_level(&self) -> Result<u32, RowsError> {
        namespace::feature_level(&self.view())
    }

    /// Applies a batch atomically, and stores `applied` as the new log position in the same batch. Views opened later
    /// see the changes. Not durable on return.
    fn commit(&self, batch: Batch, applied: Applied) -> Result<(), RowsError>;

    /// Makes all previously committed batches durable, and returns the durable position. Blocks on disk I/O, while
    /// commits and reads continue. After an error the store must not be used. If the batches do not fit on the disk,
    /// this writes nothing and returns the position of the previous sync.
    fn sync(&self) -> Result<Applied, SyncError>;

    /// Takes a snapshot of the rows as of the last batch, and returns it with its log position. Unlike a view, it
    /// never expires.
    fn freeze(&self) -> Result<(Applied, Self::Frozen), RowsError>;

    /// Starts to receive a snapshot from another replica. Blocks on disk I/O.
    fn stage(&self) -> Result<Self::Staged, SyncError>;

    /// Replaces all rows with a received snapshot. Durable on return; an earlier crash leaves either the old or the
    /// new rows. Blocks on disk I/O. Open views keep showing the old rows.
    fn install(&self, staged: Self::Staged, applied: Applied) -> Result<(), SyncError>;

    /// The last log entry that the most recently installed snapshot covers. The local log may end before it.
    fn installed(&self) -> Option<Position>;

    /// The approximate size of the changes that are not synced yet.
    fn unsynced_bytes(&self) -> u64;

    /// The number of rows that closed views have looked up or scanned since the store was opened.
    fn rows_read(&self) -> u64;

    /// Creates a temporary file. Blocks on disk I/O.
    fn scratch(&self) -> io::Result<Box<dyn Scratch>>;

    /// How much room there is for temporary files.
    fn scratch_room(&self) -> ScratchRoom;
}
