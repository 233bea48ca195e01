//! Catalog rows (`C`), which describe a volume's snapshots and its origin, and the rows that count the space in the
//! trash (`b`).

use alloc::vec::Vec;
use types::{Nanos, SessionId, VolumeId};

use super::volume::Volume;
use crate::snapshots::SnapshotId;
use crate::wire::{Last, wire_enum, wire_struct};

/// The lineage row (catalog class 1): the versioning state of a volume that is a clone or has ever had a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Lineage {
    /// The number of the next snapshot. Rows that are written now get it as their birth number.
    pub(crate) next: u64,
    /// With `newest`, the lowest and the highest number of the volume's snapshots. Both are 0 if it has none.
    pub(crate) oldest: u64,
    pub(crate) newest: u64,
    /// The snapshot that the volume was cloned from.
    pub(crate) source: Option<SnapshotId>,
    pub(crate) inheritance: Inheritance,
    /// The volumes whose extents this volume may share.
    pub(crate) ancestors: Vec<VolumeId>,
    pub(crate) rollback: Option<Rollback>,
}
wire_struct!(Lineage { next, oldest, newest, source, inheritance, ancestors, rollback });

/// Whether a clone still reads rows from its source snapshot. While it is flattened, the value is the next key to
/// process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Inheritance {
    /// The volume inherits no rows.
    None,
    /// The clone reads the rows that it has not changed from its source.
    Reading,
    /// The first phase of flattening: the clone still inherits rows, and they are being copied into it.
    Copying(Vec<u8>),
    /// The second phase of flattening: all rows are copied, and the clone's tombstones are being deleted.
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
    /// The number of the snapshot that is being restored.
    pub(crate) to: u64,
    /// The snapshot number of the state before the rollback. It equals `to` in the last phase, which resumes suspended
    /// quotas.
    pub(crate) from: u64,
    /// The key at which the scan of the change index continues.
    pub(crate) cursor: Vec<u8>,
    /// Once all rows are restored, the key at which the scan of the change index for quotas continues.
    pub(crate) quota_cursor: Last<Vec<u8>>,
}
wire_struct!(Rollback { to, from, cursor, quota_cursor });

impl Rollback {
    pub(crate) fn new(to: u64, from: u64) -> Rollback {
        Rollback { to, from, cursor: Vec::new(), quota_cursor: Last(None) }
    }

    /// This rollback with all rows restored, and its scan for quotas at `cursor`.
    pub(crate) fn at_quota(&self, cursor: Vec<u8>) -> Rollback {
        Rollback { quota_cursor: Last(Some(cursor)), ..Rollback::new(self.to, self.from) }
    }
}

/// A snapshot (catalog class 2), keyed by its number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Snapshot {
    pub(crate) name: Vec<u8>,
    pub(crate) time: Nanos,
    pub(crate) is_flushed: bool,
    /// Whether the snapshot was deleted, and remains only because clones read it.
    pub(crate) is_deleted: bool,
    /// The number of clones that read rows from it.
    pub(crate) clones: u32,
    /// The sessions that may have had unlinked files open when the snapshot was taken.
    pub(crate) sessions: Vec<SessionId>,
    /// With `volume`, copies of the volume's rows `B` and `V` from the time of the snapshot.
    pub(crate) attribute_bytes: u64,
    pub(crate) volume: Volume,
}
wire_struct!(Snapshot { name, time, is_flushed, is_deleted, clones, sessions, attribute_bytes, volume });

/// A deleted snapshot whose old row versions are still being removed (catalog class 3), keyed by its number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pruning {
    /// The key at which the scan of the change index continues.
    pub(crate) cursor: Vec<u8>,
}
wire_struct!(Pruning { cursor });

/// The bytes of a volume that is in the trash or was purged from it, until its data is freed (`b`, keyed by volume).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Reclaimable {
    pub(crate) bytes: u64,
}
wire_struct!(Reclaimable { bytes });

impl Lineage {
    /// The lineage of a volume that is not a clone and has no snapshot yet.
    pub(crate) fn new() -> Lineage {
        let (inheritance, ancestors) = (Inheritance::None, Vec::new());
        Lineage { next: 1, oldest: 0, newest: 0, source: None, inheritance, ancestors, rollback: None }
    }

    /// The snapshot from which the volume still inherits rows, if any.
    pub(crate) fn origin(&self) -> Option<SnapshotId> {
        self.source.filter(|_| matches!(self.inheritance, Inheritance::Reading | Inheritance::Copying(_)))
    }

    /// Whether reads of current rows must go through layers, because the volume inherits rows or still has tombstones.
    pub(crate) fn is_layered(&self) -> bool {
        self.inheritance != Inheritance::None
    }

    /// Whether a change of a row may also have to save an old version or leave a tombstone.
    pub(crate) fn has_versions(&self) -> bool {
        self.newest > 0 || self.is_layered()
    }

    /// Whether any snapshot contains a current row that has this birth number.
    pub(crate) fn is_seen(&self, born: u64) -> bool {
        self.newest > 0 && born <= self.newest
    }
}
