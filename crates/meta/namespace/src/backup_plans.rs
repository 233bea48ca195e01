//! The rows of volume backup plans: the snapshots that a plan holds, and the names that fence a replaced worker.
//!
//! A plan holds at most two snapshots of each volume. The *base* is what its last backup contains, and the *pending*
//! point is what the backup under way will contain. The worker reads their difference as the stream of
//! [`replication`](crate::replication). The schedule and the target are in the leader's records, not here.
//!
//! A plan never restricts its volumes. They can be in other plans and in a replication, and can be rolled back and
//! deleted.
//!
//! | module | has |
//! |---|---|
//! | `stored` | the rows; what other commands need to know of them |
//! | `change`, `answer` | the commands; the queries |

pub(crate) mod answer;
pub(crate) mod change;
pub(crate) mod stored;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use types::{Nanos, VolumeId};

use crate::replication::{Gap, Outline, Page};
use crate::wire::{wire_enum, wire_struct};
use crate::{Command, Query, SnapshotChange, SnapshotId, SnapshotQuery, VolumeInfo};

/// The most plans of one volume.
pub const PLANS_PER_VOLUME_MAX: usize = 8;

/// The most bytes of a series' ID, and of a manifest's name.
pub const NOTE_MAX: usize = 4_096;

/// How the names of a plan's snapshots begin. The point's ID follows, in 16 hexadecimal digits.
pub const SNAPSHOT_PREFIX: &str = "backup-";

/// Identifies a plan in all partitions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PlanId {
    /// A volume that the plan had when it was created. It selects the partition, even after it is deleted.
    pub home: VolumeId,
    /// The plan's name, which follows the rules for volume names.
    pub name: Vec<u8>,
}
wire_struct!(PlanId { home, name });

/// The state of a plan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// Its volumes. One that is deleted for good leaves the list, and the plan is deleted with the last.
    pub volumes: Vec<VolumeId>,
    /// The ID of its series of backups. It is empty until [`Action::StartSeries`].
    pub series: Vec<u8>,
    /// The manifest's name that was recorded last in this series, if any. Its upload may have failed.
    pub manifest: Vec<u8>,
    /// The point of the last confirmed backup.
    pub base: Option<Point>,
    /// The point of the backup under way.
    pub pending: Option<Point>,
}
wire_struct!(Plan { volumes, series, manifest, base, pending });

impl Plan {
    fn points(&self) -> impl Iterator<Item = &Point> {
        self.base.iter().chain(&self.pending)
    }

    /// The snapshots that it holds.
    pub(crate) fn held(&self) -> impl Iterator<Item = SnapshotId> {
        self.points().flat_map(|point| point.snapshots.iter().copied())
    }
}

/// Snapshots of a plan's volumes at one instant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Point {
    /// Its ID, a random number.
    pub id: u64,
    /// When it was taken.
    pub time: Nanos,
    /// Whether all mounts had flushed.
    pub is_flushed: bool,
    /// Its snapshots. A volume has none if it was in the trash, or has joined or left the plan since.
    pub snapshots: Vec<SnapshotId>,
    /// The name of its manifest: the confirmed one of the base, and the recorded one, if any, of the pending point.
    pub manifest: Vec<u8>,
}
wire_struct!(Point { id, time, is_flushed, snapshots, manifest });

impl Point {
    /// Whether it has a snapshot of this volume.
    pub fn has(&self, volume: VolumeId) -> bool {
        self.snapshot_of(volume).is_some()
    }

    /// The name of its snapshots.
    pub fn snapshot_name(&self) -> String {
        format!("{SNAPSHOT_PREFIX}{:016x}", self.id)
    }

    fn snapshot_of(&self, volume: VolumeId) -> Option<SnapshotId> {
        self.snapshots.iter().copied().find(|snapshot| snapshot.volume == volume)
    }
}

/// A command about one plan. It is safe to retry after a lost reply.
///
/// `ENOENT` if the plan does not exist, and `EAGAIN` if it would free a snapshot that a running rollback restores. The
/// reply is `Fenced` if the row is not as the sender has read it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlanChange {
    /// The plan.
    pub plan: PlanId,
    /// What to do.
    pub action: Action,
}
wire_struct!(PlanChange { plan, action });

/// The operation of a [`PlanChange`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Creates the plan, or changes its volumes. It skips those that are deleted for good; `ENOENT` if all are. `E2BIG`
    /// if a volume has [`PLANS_PER_VOLUME_MAX`] other plans.
    Set(Vec<VolumeId>),
    /// Frees both points, so that the next backup reads all files. The series continues.
    Reset,
    /// Deletes the plan and its snapshots, if it exists.
    Delete,
    /// Takes the pending point, unless there is one. It skips volumes in the trash; `ENODATA` if all are. `EBUSY` while
    /// a volume is rolled back or restored, and while a secondary has no complete state.
    Snapshot {
        /// The point's ID.
        point: u64,
        /// Whether all mounts have flushed.
        is_flushed: bool,
    },
    /// Replaces the series, which frees the base and forgets the recorded manifest.
    StartSeries {
        /// The current series.
        old: Vec<u8>,
        /// The new one.
        new: Vec<u8>,
    },
    /// Records a manifest's name before its upload. Of two workers that have read the same row, only one succeeds.
    Record {
        /// The current series.
        series: Vec<u8>,
        /// The ID of the pending point, or of the base if the manifest replaces the base's.
        point: u64,
        /// The name that is recorded now.
        old: Vec<u8>,
        /// The new name.
        new: Vec<u8>,
    },
    /// Records that the manifest is uploaded. Its point becomes the base.
    Confirm {
        /// The point's ID.
        point: u64,
        /// The recorded name.
        manifest: Vec<u8>,
    },
    /// Frees the pending point, if it has this ID.
    Abandon(u64),
}
wire_enum!(Action {
    1 => Set(volumes),
    2 => Reset,
    3 => Delete,
    4 => Snapshot { point, is_flushed },
    5 => StartSeries { old, new },
    6 => Record { series, point, old, new },
    7 => Confirm { point, manifest },
    8 => Abandon(point),
});

impl PlanChange {
    /// Whether only the leader may send the command, and a replicator may not.
    pub fn is_administrative(&self) -> bool {
        matches!(self.action, Action::Set(_) | Action::Reset | Action::Delete)
    }

    /// Whether the command frees space, or is needed to end a backup, which does.
    pub(crate) fn is_essential(&self) -> bool {
        !matches!(self.action, Action::Set(_) | Action::Snapshot { .. })
    }

    /// The volumes that must be in the plan's partition.
    pub(crate) fn volumes(&self) -> Vec<VolumeId> {
        let listed = if let Action::Set(volumes) = &self.action { volumes.as_slice() } else { &[] };
        [&[self.plan.home], listed].concat()
    }
}

impl From<PlanChange> for Command {
    fn from(change: PlanChange) -> Command {
        Command::Snapshot(SnapshotChange::BackupPlan(Box::new(change)))
    }
}

/// A query about plans. Release 0.2 cannot decode it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlanQuery {
    /// The state of a plan.
    State(PlanId),
    /// One page of a volume's stream. `ESTALE` if a point is gone, or has no snapshot of the volume.
    Export {
        /// The plan.
        plan: PlanId,
        /// The volume.
        volume: VolumeId,
        /// The base, or `None` for all files.
        from: Option<u64>,
        /// The point that the stream leads to.
        to: u64,
        /// Empty for the first page, or else `next` of the previous page.
        cursor: Vec<u8>,
        /// The most records, up to [`RECORDS_MAX`](crate::replication::RECORDS_MAX).
        max: u32,
    },
    /// All plans.
    All,
    /// The plans of a volume.
    OfVolume(VolumeId),
    /// Whether a backup may read the volume's extents: the volume or one of its clones is in a plan.
    IsCovered(VolumeId),
    /// A page with the data that a point has in a range that an earlier backup could not read.
    ExportGap {
        /// The plan.
        plan: PlanId,
        /// The volume.
        volume: VolumeId,
        /// The point.
        point: u64,
        /// The range.
        gap: Gap,
    },
}
wire_enum!(PlanQuery {
    1 => State(plan),
    2 => Export { plan, volume, from, to, cursor, max },
    3 => All,
    4 => OfVolume(volume),
    5 => IsCovered(volume),
    6 => ExportGap { plan, volume, point, gap },
});

impl PlanQuery {
    /// The volume that selects the partition. `None` for a query of all partitions.
    pub(crate) fn volume(&self) -> Option<VolumeId> {
        match self {
            PlanQuery::State(plan) | PlanQuery::Export { plan, .. } | PlanQuery::ExportGap { plan, .. } => {
                Some(plan.home)
            }
            PlanQuery::OfVolume(volume) | PlanQuery::IsCovered(volume) => Some(*volume),
            PlanQuery::All => None,
        }
    }
}

impl From<PlanQuery> for Query {
    fn from(query: PlanQuery) -> Query {
        Query::Snapshots(SnapshotQuery::BackupPlan(query))
    }
}

/// The answer to a [`PlanQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlanAnswer {
    /// The answer to `State`: the plan, and its volumes in order.
    State(Box<Plan>, Vec<Member>),
    /// The answer to `Export` and `ExportGap`.
    Page(Page),
    /// The answer to `All` and `OfVolume`.
    All(Vec<PlanId>),
    /// The answer to `IsCovered`.
    IsCovered(bool),
}
wire_enum!(PlanAnswer { 1 => State(plan, members), 2 => Page(page), 3 => All(plans), 4 => IsCovered(is_covered) });

/// A volume of a plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The volume as it is now. It counts as deleted while it is in the trash.
    pub volume: VolumeInfo,
    /// Its name, size and usage at the base.
    pub base: Option<Outline>,
    /// The same at the pending point.
    pub pending: Option<Outline>,
}
wire_struct!(Member { volume, base, pending });
