//! One-way replication to another cluster. docs/design/replication.md explains the design.
//!
//! The primary turns the difference between two snapshots into [`Record`]s. The secondary validates and applies them to volumes
//! that nobody can mount, and takes a snapshot when all have arrived.
//!
//! | module | has |
//! |---|---|
//! | `state`, `stored` | the state of a replication; its rows, and the checks that restrict other commands |
//! | `record` | the records of the stream |
//! | `roles` | the commands of administrators and of the primary |
//! | `transfer`, `stages` | the secondary: the start and the end of a transfer; the steps before a transfer and before a promotion |
//! | `import`, `staging`, `content`, `quotas` | applying records: inodes; names; file data; quotas |
//! | `gaps` | the ranges that the primary could not read |
//! | `restore` | the secondary that a restore from a volume backup fills |
//! | `answer`, `export`, `page` | the queries; the order of the stream; the limits of a page |
//! | `changed`, `inodes`, `ranges` | what differs between two snapshots: rows; attributes; byte ranges |

pub(crate) mod answer;
pub(crate) mod changed;
mod content;
pub(crate) mod export;
pub(crate) mod gaps;
mod import;
mod inodes;
mod page;
pub(crate) mod quotas;
pub(crate) mod ranges;
mod record;
pub(crate) mod restore;
pub(crate) mod roles;
mod stages;
mod staging;
mod state;
pub(crate) mod stored;
mod transfer;

use alloc::boxed::Box;
use alloc::vec::Vec;
use types::{Ino, VolumeId};

pub use self::gaps::{GAPS_MAX, KEPT_PREFIX};
pub use self::page::{CURSOR_MAX, PAYLOAD_MAX, Page, RECORDS_MAX, Source};
pub use self::record::{Attributes, Gap, Record};
pub use self::restore::restore_name;
pub use self::state::{Incoming, Member, Offer, Outline, Point, Replication, Role, Stage};
use crate::wire::{wire_enum, wire_struct};
use crate::{Command, ExtentRow, Query, SnapshotChange, SnapshotId, SnapshotQuery};

/// A command about one replication. It is safe to retry after a lost reply.
///
/// `ENOENT` if there is no replication of this name and these volumes, and `EAGAIN` while `Reclaim` has to run first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicationChange {
    /// The replication's name, which follows the rules for volume names.
    pub name: Vec<u8>,
    /// Its volumes.
    pub volumes: Vec<VolumeId>,
    /// What to do.
    pub action: Action,
}
wire_struct!(ReplicationChange { name, volumes, action });

/// The operation of a [`ReplicationChange`]. After the reply `Left`, the caller continues with [`Action::Advance`];
/// after `Left(0)`, it pauses first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Creates the replication with this site as its primary or secondary. `EEXIST` if the name is taken or a volume is
    /// already replicated, `EBUSY` if a secondary's volume is mounted, and `EROFS` for a read-only clone.
    Create(Role),
    /// Deletes the replication and its snapshots. The volumes keep their last complete state.
    Delete,
    /// Forbids mounts of the primary, so that its next snapshot is the final one. `EBUSY` while a volume is mounted.
    Demote,
    /// Makes this site the primary. `EPERM` if the peer may still be a primary, unless the current epoch is given to
    /// force it. `ESTALE` for another epoch, and `ENODATA` before the first complete transfer.
    Promote(Option<u64>),
    /// Saves the volumes' current state as snapshots, and lets the peer overwrite it. `ESTALE` unless this is the
    /// current epoch. After `Left`, a partial transfer is being rolled back, and the command must be repeated.
    Resync(u64),
    /// Does one bounded step toward a transfer or a promotion.
    Advance,
    /// Takes the snapshots for the next recovery point, unless a point is still pending.
    Snapshot {
        /// The point's ID.
        point: u64,
        /// Whether all mounts have flushed.
        is_flushed: bool,
    },
    /// Records that the peer has received all of the pending recovery point, which becomes the base for the next
    /// transfer.
    Confirm {
        /// The point's ID.
        point: u64,
        /// The peer's epoch.
        epoch: u64,
    },
    /// Drops the pending recovery point, which the peer can no longer complete.
    Abandon(u64),
    /// Keeps a recovery point for a verification, in place of the one that is pinned now. `ESTALE` if the point is
    /// gone.
    Pin(Option<u64>),
    /// Starts an incoming transfer, unless it is under way or complete. `EEXIST` if this site is not a secondary, and
    /// `EUCLEAN` if the transfer would overwrite data that the peer does not have.
    Begin(Offer),
    /// Opens the session in which a transfer writes extents, and ends the previous one.
    Attach {
        /// The volume.
        volume: VolumeId,
        /// The replicator's node.
        node: u64,
        /// Its incarnation.
        incarnation: u64,
    },
    /// Applies one page of the stream.
    Import(Import),
    /// Completes the transfer of this recovery point by taking its snapshots, once all of it is imported.
    Finish(u64),
    /// Gives the volume of a restore its real name. `EEXIST` if another volume has it. Needs feature level 2.
    Rename(Vec<u8>),
}
wire_enum!(Action {
    1 => Create(role),
    2 => Delete,
    3 => Demote,
    4 => Promote(epoch),
    5 => Resync(epoch),
    6 => Advance,
    7 => Snapshot { point, is_flushed },
    8 => Confirm { point, epoch },
    9 => Abandon(point),
    10 => Pin(point),
    11 => Begin(offer),
    12 => Attach { volume, node, incarnation },
    13 => Import(import),
    14 => Finish(point),
    20 => Rename(name),
});

/// One page of the stream. The reply is `Fenced` unless `cursor` is the transfer's current position, `ENOSPC` if the
/// volume grows far beyond its size, and another errno for an invalid record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Import {
    /// The ID of the point that is being transferred.
    pub point: u64,
    /// The volume.
    pub volume: VolumeId,
    /// The page's cursor.
    pub cursor: Vec<u8>,
    /// The cursor of the volume's next page, if there is one.
    pub next: Option<Vec<u8>>,
    /// At most [`RECORDS_MAX`].
    pub records: Vec<Record>,
    /// The extents whose concatenation is the page's payload. From feature level 2 on, they need not all be new.
    pub extents: Vec<ExtentRow>,
}
wire_struct!(Import { point, volume, cursor, next, records, extents });

impl ReplicationChange {
    /// Whether only an administrator may send the command, and a replicator may not.
    pub fn is_administrative(&self) -> bool {
        matches!(
            self.action,
            Action::Create(_)
                | Action::Delete
                | Action::Demote
                | Action::Promote(_)
                | Action::Resync(_)
                | Action::Rename(_)
        )
    }

    /// Whether the command prepares a restore from a volume backup.
    pub(crate) fn is_of_restore(&self) -> bool {
        match self.action {
            Action::Create(_) => restore::is_restore_name(&self.name),
            ref action => matches!(action, Action::Rename(_)),
        }
    }

    /// The volumes that may have work for `Reclaim` after the command.
    pub fn reclaims(&self) -> &[VolumeId] {
        match &self.action {
            Action::Import(import) => core::slice::from_ref(&import.volume),
            Action::Snapshot { .. } | Action::Attach { .. } => &[],
            _ => &self.volumes,
        }
    }

    /// Whether the command frees space, or is needed to mount a volume.
    pub(crate) fn is_essential(&self) -> bool {
        matches!(self.action, Action::Delete | Action::Promote(_) | Action::Advance | Action::Confirm { .. })
    }
}

impl From<ReplicationChange> for Command {
    fn from(change: ReplicationChange) -> Command {
        Command::Snapshot(SnapshotChange::Replication(Box::new(change)))
    }
}

/// A query about replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicationQuery {
    /// The state of the replication with this name.
    State(Vec<u8>),
    /// One page of a replicated volume's stream. `ESTALE` if a point is gone.
    Export {
        /// The volume.
        volume: VolumeId,
        /// The recovery point that the receiver already has, or `None` for a full copy.
        from: Option<u64>,
        /// The point that the stream leads to.
        to: u64,
        /// Empty for the first page, or else `next` of the previous page.
        cursor: Vec<u8>,
        /// The most records, up to [`RECORDS_MAX`].
        max: u32,
    },
    /// Whether a replicator may read the volume's extents: the volume or one of its clones is replicated.
    IsReadable(VolumeId),
    /// For a volume on a secondary, whose current state may be a partial transfer at any moment: the snapshot of its
    /// last complete state.
    LastComplete(VolumeId),
    /// The gaps in a secondary's base, or in a primary's present files. Release 0.2 cannot decode this query.
    Gaps {
        /// The volume.
        volume: VolumeId,
        /// The inode and the offset to start at.
        from: (Ino, u64),
        /// How many entries of the index to look at, up to [`GAPS_MAX`].
        max: u32,
    },
    /// A page with the data that a point has in the range of the peer's gap. Release 0.2 cannot decode this query.
    ExportGap {
        /// The volume.
        volume: VolumeId,
        /// The point.
        point: u64,
        /// The range.
        gap: Gap,
    },
}
wire_enum!(ReplicationQuery {
    1 => State(name),
    2 => Export { volume, from, to, cursor, max },
    3 => IsReadable(volume),
    4 => LastComplete(volume),
    5 => Gaps { volume, from, max },
    6 => ExportGap { volume, point, gap },
});

impl From<ReplicationQuery> for Query {
    fn from(query: ReplicationQuery) -> Query {
        Query::Snapshots(SnapshotQuery::Replication(query))
    }
}

/// The answer to a [`ReplicationQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicationAnswer {
    /// The answer to `State`: the replication, and its volumes in order.
    State(Box<Replication>, Vec<Member>),
    /// The answer to `Export` and `ExportGap`.
    Page(Page),
    /// The answer to `IsReadable`.
    IsReadable(bool),
    /// The answer to `LastComplete`.
    LastComplete(Option<SnapshotId>),
    /// The answer to `Gaps`: the gaps in ascending order, and where to continue.
    Gaps(Vec<Gap>, Option<(Ino, u64)>),
}
wire_enum!(ReplicationAnswer {
    1 => State(replication, members),
    2 => Page(page),
    3 => IsReadable(is_readable),
    4 => LastComplete(snapshot),
    5 => Gaps(gaps, next),
});
