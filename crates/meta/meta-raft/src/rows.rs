//! The interface of the row store: consistent views, atomic batches, snapshots, and a sync that is apart from
//! commits.

use std::io;
use std::path::PathBuf;

use namespace::{Batch, Rows, RowsError, Write};

use crate::members::Members;
use crate::reader::{Reader, put_position};
use crate::record::Position;

/// Key of the row that says how far the log is applied (docs/FORMATS/raft-log.md, "Rows of table 0").
pub(crate) const APPLIED_KEY: [u8; 6] = *b"\0\0\0\0\0A";

/// Key of the row that has the members.
pub(crate) const MEMBERS_KEY: [u8; 6] = *b"\0\0\0\0\0M";

/// Key of the row that names the last entry of a snapshot from which the rows were made.
pub(crate) const INSTALLED_KEY: [u8; 6] = *b"\0\0\0\0\0S";

/// Key of the row that says which log the rows belong to.
pub(crate) const LOG_KEY: [u8; 6] = *b"\0\0\0\0\0L";

/// The version that rows of table 0 begin with.
const VERSION: u8 = 1;

/// A row: key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// Bytes that are not what this program writes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// It ends too early.
    #[error("a {what} is truncated")]
    Short {
        /// What.
        what: &'static str,
    },
    /// A reserved field is not zero.
    #[error("a reserved field of a {what} is not zero")]
    Reserved {
        /// Of what.
        what: &'static str,
    },
    /// Its parts contradict each other.
    #[error("a {what} is inconsistent")]
    Unfit {
        /// What.
        what: &'static str,
    },
    /// A kind or version that this program does not know.
    #[error("a {what} has unsupported kind or version {kind:#x}")]
    Unknown {
        /// What.
        what: &'static str,
        /// Its kind.
        kind: u32,
    },
}

/// How far rows are: everything up to a place in the log is in them, and nothing behind it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// The last applied entry; `None` before the first.
    pub position: Option<Position>,
    /// The members, by these rows.
    pub members: Members,
}

impl Applied {
    /// Adds to `batch` the rows of table 0 that make it a batch up to `self`; `before` is what the rows say now.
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

    /// What `rows` say.
    pub(crate) fn read(rows: &dyn Rows) -> Result<Applied, RowsError> {
        let position = read_position(rows, &APPLIED_KEY)?;
        let members = match rows.get(&MEMBERS_KEY)? {
            None => Members::default(),
            Some(value) => Members::decode(&value).map_err(damaged)?,
        };
        Ok(Applied { position, members })
    }
}

/// The value of a row that names an entry.
pub(crate) fn position_row(position: Position) -> Vec<u8> {
    let mut value = vec![VERSION, 0, 0, 0, 0, 0, 0, 0];
    put_position(&mut value, position);
    value
}

/// The entry that a row of table 0 names, if there is the row.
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

/// Why rows could not be made durable. What of them is on the disk is unknown: the store must not be used any more.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The filesystem failed.
    #[error("cannot write the metadata store in {path}: {source}")]
    Io {
        /// The store's folder.
        path: PathBuf,
        /// How.
        source: io::Error,
    },
    /// Rows that were read for it are damaged.
    #[error("the metadata store in {path} is damaged: {detail}")]
    Damaged {
        /// The store's folder.
        path: PathBuf,
        /// What was found.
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

/// Rows as they were after one batch.
pub trait RowView: Rows + Send + Sync + 'static {
    /// It has expired, because it lived through too many syncs: what it refused since can be asked of a new one.
    fn is_ended(&self) -> bool;
}

/// A snapshot that is being received, to replace all rows of a store. Dropping it deletes what was received.
pub trait Stage: Send + 'static {
    /// Adds rows; they come in key order. Blocks on the disk.
    fn put(&mut self, rows: Vec<Row>) -> Result<(), SyncError>;

    /// Makes all of them durable, so that [`RowStore::install`] has little left to do. Blocks on the disk.
    fn sync(&mut self) -> Result<(), SyncError>;
}

/// Ordered rows that change by whole batches.
///
/// A batch is memory until a sync; a crash loses the batches since the last one, whole and from the end. Raft's log
/// holds them, so nothing else needs to.
pub trait RowStore: Send + Sync + 'static {
    /// Rows as they were after one batch, for as long as it lives.
    type View: RowView;

    /// All rows but those of table 0 as they were after one batch, once through, in key order.
    type Frozen: Iterator<Item = Result<Row, RowsError>> + Send + 'static;

    /// See [`RowStore::stage`].
    type Staged: Stage;

    /// The rows after the last batch.
    fn view(&self) -> Self::View;

    /// How far the rows are: by the last [`RowStore::commit`], or by what was on the disk.
    fn applied(&self) -> Applied;

    /// The feature level of the rows after the last batch.
    fn feature_level(&self) -> Result<u32, RowsError> {
        loop {
            let view = self.view();
            match namespace::feature_level(&view) {
                Err(_) if view.is_ended() => {}
                level => return level,
            }
        }
    }

    /// Changes rows, all at once for every view taken later. `applied` becomes theirs in the same batch.
    /// Not durable on return.
    fn commit(&self, batch: Batch, applied: Applied) -> Result<(), RowsError>;

    /// Makes every batch that was committed before the call durable, and answers how far that is. Blocks on the disk;
    /// commits and views go on meanwhile. After an error the store must be given up. A store without room for the batches
    /// writes nothing and answers how far the last sync got.
    fn sync(&self) -> Result<Applied, SyncError>;

    /// A snapshot: the rows after the last batch, and how far they are. It does not expire as a view does.
    fn freeze(&self) -> Result<(Applied, Self::Frozen), RowsError>;

    /// Begins a snapshot that another replica sends. Blocks on the disk.
    fn stage(&self) -> Result<Self::Staged, SyncError>;

    /// Replaces all rows by a received snapshot. Durable on return; a crash before leaves the old rows or the new
    /// ones. Blocks on the disk. Views of the old rows go on.
    fn install(&self, staged: Self::Staged, applied: Applied) -> Result<(), SyncError>;

    /// The last entry of the snapshot that was installed last: the log need not reach that far.
    fn installed(&self) -> Option<Position>;

    /// Bytes of changes that no sync has covered yet, about.
    fn unsynced_bytes(&self) -> u64;
}
