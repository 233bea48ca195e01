//! `C`: a volume's lineage and its snapshots. `b`: the space in the trash.

use alloc::vec::Vec;
use types::{Nanos, SessionId, VolumeId};

use super::volume::Volume;
use crate::snapshots::SnapshotId;
use crate::wire::{wire_enum, wire_struct};

/// Class 1: a volume that is a clone, or has ever had a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Lineage {
    /// The number of the next snapshot. New versions of rows are born with it.
    pub(crate) next: u64,
    /// The lowest and the highest number of its snapshots; 0 if it has none.
    pub(crate) oldest: u64,
    pub(crate) newest: u64,
    /// The snapshot that it was cloned from.
    pub(crate) source: Option<SnapshotId>,
    pub(crate) inheritance: Inheritance,
    /// The volumes whose extents it may share.
    pub(crate) ancestors: Vec<VolumeId>,
    pub(crate) rollback: Option<Rollback>,
}
wire_struct!(Lineage { next, oldest, newest, source, inheritance, ancestors, rollback });

/// Whether a volume reads the rows of its source. A cursor is the next key to look at.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Inheritance {
    /// All its rows are its own.
    None,
    /// It inherits the rows that it has not changed.
    Reading,
    /// It does, and they are being copied.
    Copying(Vec<u8>),
    /// They are copied, and its tombstones are being deleted.
    Sweeping(Vec<u8>),
}
wire_enum!(Inheritance {
    0 => None,
    1 => Reading,
    2 => Copying(cursor),
    3 => Sweeping(cursor),
});

/// A rollback that is under way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Rollback {
    /// The snapshot that is restored.
    pub(crate) to: u64,
    /// The number of the state before it. It equals `to` when only suspended quotas are left to resume.
    pub(crate) from: u64,
    /// The next key of the index to look at.
    pub(crate) cursor: Vec<u8>,
}
wire_struct!(Rollback { to, from, cursor });

/// Class 2, by number: a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Snapshot {
    pub(crate) name: Vec<u8>,
    pub(crate) time: Nanos,
    pub(crate) is_flushed: bool,
    /// It stays only for its clones.
    pub(crate) is_deleted: bool,
    /// The clones that read it.
    pub(crate) clones: u32,
    /// The sessions that may have kept files without a name.
    pub(crate) sessions: Vec<SessionId>,
    /// The volume's rows `B` and `V` at the time.
    pub(crate) attribute_bytes: u64,
    pub(crate) volume: Volume,
}
wire_struct!(Snapshot { name, time, is_flushed, is_deleted, clones, sessions, attribute_bytes, volume });

/// Class 3, by number: a snapshot that is gone, and whose versions are being removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pruning {
    /// The next key of the index to look at.
    pub(crate) cursor: Vec<u8>,
}
wire_struct!(Pruning { cursor });

/// `b`, by volume: it is in the trash or was purged from it, and its data is not freed yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Reclaimable {
    pub(crate) bytes: u64,
}
wire_struct!(Reclaimable { bytes });

impl Lineage {
    /// That of a volume before its first snapshot.
    pub(crate) fn new() -> Lineage {
        let (inheritance, ancestors) = (Inheritance::None, Vec::new());
        Lineage { next: 1, oldest: 0, newest: 0, source: None, inheritance, ancestors, rollback: None }
    }

    /// The snapshot that it reads through to.
    pub(crate) fn origin(&self) -> Option<SnapshotId> {
        self.source.filter(|_| matches!(self.inheritance, Inheritance::Reading | Inheritance::Copying(_)))
    }

    /// Whether its present rows differ from those that are stored under its ID.
    pub(crate) fn is_layered(&self) -> bool {
        self.inheritance != Inheritance::None
    }

    /// Whether a change of a row involves more than that row.
    pub(crate) fn has_versions(&self) -> bool {
        self.newest > 0 || self.is_layered()
    }

    /// Whether a snapshot sees a present row with this birth number.
    pub(crate) fn is_seen(&self, born: u64) -> bool {
        self.newest > 0 && born <= self.newest
    }
}
