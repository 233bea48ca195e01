//! What two-way replication needs of the state machine: guarded transactions, a ledger, and reads of snapshots.
//!
//! The merge itself is in the crate `two-way`. The *ledger* is a table of each volume in which it keeps its state, and which
//! changes atomically with the files. docs/design/two-way.md explains the design.
//!
//! | module | has |
//! |---|---|
//! | `change`, `fill` | the command; its step that changes a file's bytes |
//! | `answer` | the queries |
//! | `encoding` | both as bytes |

pub(crate) mod answer;
pub(crate) mod change;
mod encoding;
mod fill;

use alloc::vec::Vec;
use types::{Errno, Ino, Nanos, SessionId, VolumeId};

use crate::command::NewKind;
use crate::keys::{self, kind};
use crate::query::{ExtentRow, Query};
use crate::row::snapshot::Snapshot;
use crate::rows::{Rows, RowsError};
use crate::snapshots::{self, SnapshotId, SnapshotInfo, SnapshotQuery};
use crate::tx::{Outcome, Tx};

/// The ledger key whose presence marks a volume as a two-way volume.
pub const STATE_KEY: [u8; 1] = [0];

/// The first byte of a tombstone's ledger key, which a big-endian inode number follows. The value is the time at which
/// that inode lost its last link.
pub const TOMBSTONES: u8 = 1;

/// The pseudo-session that pins staged files, which are being received and have no name yet. It is never opened or
/// closed, so they outlive the replicator.
pub const STAGING: SessionId = SessionId(0);

/// The prefix of the names of the snapshots that two-way replication takes.
pub const SNAPSHOT_PREFIX: &str = "two-way-";

/// A directory entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name {
    /// Its directory.
    pub parent: Ino,
    /// Its name there.
    pub name: Vec<u8>,
}

/// The owner, the permissions and the extended attributes of an inode.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Attributes {
    /// The permission, set-ID and sticky bits (0o7777).
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The names and values of the extended attributes, sorted by name.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// An inode with all of its names, but without its content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// Its number.
    pub ino: Ino,
    /// Its type, with the symlink target or device number.
    pub kind: NewKind,
    /// Its directory entries. Only the root has none.
    pub names: Vec<Name>,
    /// Its attributes.
    pub attributes: Attributes,
    /// Its size in bytes.
    pub size: u64,
    /// The last change of its content.
    pub mtime: Nanos,
    /// Its last change.
    pub ctime: Nanos,
    /// Its change counter, for [`Step::ExpectUnchanged`].
    pub change: u64,
    /// A hash of its names and attributes, for [`Step::ExpectMetadata`].
    pub digest: u64,
}

/// A range of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// Its first byte.
    pub start: u64,
    /// Its length, at least 1.
    pub len: u64,
    /// Where its bytes are.
    pub source: Source,
}

/// Where the bytes of a [`Piece`] are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// The range is a hole.
    Hole,
    /// The range is preallocated, and reads as zeros.
    Unwritten,
    /// In the inline row.
    Inline(Vec<u8>),
    /// In an extent, from this offset on.
    Extent(ExtentRow, u32),
}

/// A step of a transaction. If a step's precondition does not hold, the transaction fails with `EAGAIN`.
///
/// No step changes the mtime of a directory by itself, and no limit or quota refuses one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Requires that a ledger key has this value, or is absent for `None`.
    Expect(Vec<u8>, Option<Vec<u8>>),
    /// Sets or deletes a value in the ledger.
    Put(Vec<u8>, Option<Vec<u8>>),
    /// Requires that the inode still has this change counter.
    ExpectUnchanged(Ino, u64),
    /// Requires that the inode's names and attributes still have this digest.
    ExpectMetadata(Ino, u64),
    /// Creates an inode with a reserved number. Only root can access it until its attributes are set.
    Create(Ino, Name, NewKind),
    /// Creates a staged file with a reserved number. It has no name until a `Link` step.
    Stage(Ino),
    /// Deletes a staged file, unless it has been linked meanwhile.
    Unstage(Ino),
    /// Gives a file, which may be staged, another name.
    Link(Ino, Name),
    /// Removes a name of the inode.
    Remove(Ino, Name),
    /// Renames the inode from the first name to the second, which must not exist.
    Move(Ino, Name, Name),
    /// Replaces all attributes.
    SetAttributes(Ino, Attributes),
    /// Sets the mtime.
    SetMtime(Ino, Nanos),
    /// Truncates or extends a file.
    SetSize(Ino, u64),
    /// Replaces ranges of a file, given in ascending order. A range in the first block drops all inline bytes. Each
    /// extent must be alive in the volume or an ancestor, or be a new extent of the session.
    Fill(Ino, Vec<Piece>),
}

/// A command of two-way replication, from feature level 1 on. With a slot, it is `EPERM` unless the volume is a two-way volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TwoWayChange {
    /// Runs all steps or none. `EBUSY` during an exclusive mount or a rollback.
    Transaction(Vec<Step>),
    /// Takes a snapshot unless it exists. The fields are its name, which starts with [`SNAPSHOT_PREFIX`], and whether
    /// the mounts have flushed.
    Snapshot(Vec<u8>, bool),
    /// Deletes one of two-way replication's own snapshots, by its number.
    DeleteSnapshot(u64),
    /// Reserves this many inode numbers, regardless of the volume's limit: [`Reply::Reserved`](crate::Reply::Reserved).
    ReserveInodes(u16),
}

/// A snapshot's number, or `None` for the volume's current state.
pub type At = Option<u64>;

/// A query about a two-way volume; `EPERM` for any other. An answer that would be too long is cut short, but has at
/// least one item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TwoWayQuery {
    /// `Values`: the ledger's values for these keys.
    Get(Vec<Vec<u8>>),
    /// `Entries`: up to this many ledger entries from this key on, as long as their keys have the same first byte.
    Scan(Vec<u8>, u16),
    /// `Snapshots`: the snapshots that two-way replication has taken.
    Snapshots,
    /// `Nodes`: these inodes, with `None` for those that are not linked.
    Nodes(At, Vec<Ino>),
    /// `Pieces`: up to this many ranges of a file that end after this offset, without holes. The file may be a staged
    /// one.
    Pieces(At, Ino, u64, u16),
    /// `Changed`: the inodes that differ between two snapshots.
    Changed {
        /// The older snapshot, or `None` for all inodes.
        from: Option<u64>,
        /// The newer snapshot.
        to: u64,
        /// Empty for the first page, or else a cursor from the previous answer.
        cursor: Vec<u8>,
        /// How many inodes to look at.
        look: u16,
    },
}

impl TwoWayQuery {
    /// The query for a volume.
    pub fn about(self, volume: VolumeId) -> Query {
        Query::Snapshots(SnapshotQuery::TwoWay(volume, self))
    }
}

/// The answer to a [`TwoWayQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TwoWayAnswer {
    /// Values of the ledger.
    Values(Vec<Option<Vec<u8>>>),
    /// Keys and values of the ledger.
    Entries(Vec<(Vec<u8>, Vec<u8>)>),
    /// Snapshots, oldest first.
    Snapshots(Vec<SnapshotInfo>),
    /// Inodes.
    Nodes(Vec<Option<Node>>),
    /// Ascending ranges, and whether more may follow.
    Pieces(Vec<Piece>, bool),
    /// Inodes, each with the cursor that starts at it, and the cursor of the next page if there is one.
    Changed(Vec<(Ino, Vec<u8>)>, Option<Vec<u8>>),
}

fn ledger_key(volume: VolumeId, key: &[u8]) -> Vec<u8> {
    keys::with(volume, kind::LEDGER, &[key])
}

pub(crate) fn is_two_way(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(rows.get(&ledger_key(volume, &STATE_KEY))?.is_some())
}

/// Asks for the row that makes a volume a two-way volume. The answer has no rows for any other volume.
pub fn row_of_state(volume: VolumeId) -> Query {
    Query::RowsAt { keys: Vec::from([ledger_key(volume, &STATE_KEY)]) }
}

/// `EMEDIUMTYPE` for a two-way volume.
pub(crate) fn refuse(rows: &dyn Rows, volume: VolumeId) -> Outcome<()> {
    if is_two_way(rows, volume)? { Err(Errno::EMEDIUMTYPE.into()) } else { Ok(()) }
}

fn is_own_snapshot(name: &[u8]) -> bool {
    name.starts_with(SNAPSHOT_PREFIX.as_bytes())
}

/// The numbers of the snapshots that two-way replication has taken of a volume.
pub(crate) fn held_snapshots(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<u64>, RowsError> {
    let all =
        if is_two_way(rows, volume)? { snapshots::catalog::snapshots(rows, volume)? } else { Vec::new() };
    Ok(all
        .into_iter()
        .filter(|(_, snapshot)| is_own_snapshot(&snapshot.name))
        .map(|(number, _)| number)
        .collect())
}

/// `EMEDIUMTYPE` if this snapshot name is reserved, because two-way replication uses it on this volume.
pub(crate) fn refuse_snapshot(rows: &dyn Rows, volume: VolumeId, name: &[u8]) -> Outcome<()> {
    if is_own_snapshot(name) { refuse(rows, volume) } else { Ok(()) }
}

/// Records in the ledger when an inode of a two-way volume is deleted. It skips an inode whose number was allocated
/// after the newest snapshot.
pub(crate) fn record_deletion(tx: &mut Tx<'_, '_>, ino: Ino) -> Result<(), RowsError> {
    if tx.newest_snapshot == 0 || !is_two_way(tx.over, tx.id)? {
        return Ok(());
    }
    let newest = snapshots::keys::snapshot(SnapshotId { volume: tx.id, number: tx.newest_snapshot });
    if tx.get::<Snapshot>(&newest)?.is_none_or(|snapshot| ino < snapshot.volume.next_ino) {
        let key = keys::with(tx.id, kind::LEDGER, &[&[TOMBSTONES], &ino.0.to_be_bytes()]);
        tx.put(key, &tx.now.0.to_le_bytes().to_vec());
    }
    Ok(())
}
