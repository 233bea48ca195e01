//! The placement driver's commands and queries at feature level 1: closing and removing groups, moving slots, relocating
//! extents, and the driver's own records.
//!
//! Their state lies in rows of its own, because mounts of release 0.1 parse the group, disk and extent rows strictly.

pub(crate) mod answer;
pub(crate) mod change;
mod encoding;
pub(crate) mod uses;

use alloc::vec::Vec;
use types::{BlockSet, Compression, Epoch, ExtentId, GroupId, Ino, LayoutId, Redundancy, VolumeId};

use self::uses::{ExtentUse, MapPosition};
use crate::changed::{ChangeMark, VolumeChanges};
use crate::query::{DiskRow, ExtentRow, GroupRow};

/// The longest key of a record, in bytes.
pub const RECORD_KEY_MAX: usize = 320;

/// The longest value of a record, in bytes.
pub const RECORD_VALUE_MAX: usize = 64 << 10;

/// A change of placement. All but `RaiseLevel` fail with `EOPNOTSUPP` at feature level 0. All are idempotent, or fail with
/// `ESTALE` when repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementChange {
    /// Raises the feature level; it never falls. A replica stops at a level that it does not support.
    RaiseLevel {
        /// The new level.
        level: u32,
    },
    /// Writes or deletes a key-value record, whose content only the placement driver interprets.
    PutRecord {
        /// At most [`RECORD_KEY_MAX`] bytes.
        key: Vec<u8>,
        /// At most [`RECORD_VALUE_MAX`] bytes, or `None` to delete the record.
        value: Option<Vec<u8>>,
    },
    /// Closes a group to new extents, and sets or clears the successor of one of its slots. Raises the group's epoch.
    CloseGroup {
        /// The group.
        group: GroupId,
        /// A disk outside the group that is to take over a slot.
        successor: Option<Successor>,
    },
    /// Opens a closed group again. Raises the group's epoch.
    OpenGroup {
        /// The group.
        group: GroupId,
    },
    /// Removes a closed group. The caller has fenced it with `epoch` and found it empty.
    RemoveGroup {
        /// The group.
        group: GroupId,
        /// `ESTALE` unless this is its epoch.
        epoch: Epoch,
    },
    /// Completes a slot move: the successor has all fragments of the group, and takes over the slot as In. The group
    /// stays closed.
    CompleteMove {
        /// The group.
        group: GroupId,
        /// The epoch with which the group was fenced before the copy; `ESTALE` if it has changed.
        epoch: Epoch,
    },
    /// Completes a salvage: a Filling slot or the successor has all surviving fragments, and becomes In. With whole
    /// copies, the other In slots become Absent.
    Salvage {
        /// The group.
        group: GroupId,
        /// `ESTALE` unless this is its epoch.
        epoch: Epoch,
        /// The disk of that slot.
        disk: [u8; 16],
    },
    /// Deletes the row of a disk that has no slot. If the disk returns, it joins as a new one. `EBUSY` if it has a
    /// slot.
    ForgetDisk {
        /// The disk.
        disk: [u8; 16],
    },
    /// Sets the layout number that relocations must use, which fences all lower numbers for good. Ignored unless it is
    /// higher than the current one.
    OpenLayout {
        /// The new number.
        layout: LayoutId,
    },
    /// Points extent rows to copies that are durable in every present slot of another group. An extent is skipped if it
    /// is dead, its row has changed, or its layout is not lower.
    Relocate {
        /// The layout of the copies; `ESTALE` unless it is open.
        layout: LayoutId,
        /// The group of the copies; `ESTALE` if it is closed or gone.
        group: GroupId,
        /// The group's epoch when the copies were written; `ESTALE` if it has changed.
        epoch: Epoch,
        /// The extent rows as they were read before the copy.
        extents: Vec<ExtentRow>,
    },
    /// Sets the number of copies of a volume's new extents.
    SetCopies {
        /// The volume.
        volume: VolumeId,
        /// 1 to 16.
        copies: u8,
    },
    /// Adds a group whose slots hold the shards of an erasure code: `Group`. Otherwise as [`Command::AddGroup`](crate::Command).
    AddCodedGroup {
        /// Its disks, data shards first.
        disks: Vec<[u8; 16]>,
        /// The number of data shards.
        needed: u8,
    },
    /// Sets the erasure code of a volume's new extents.
    SetCode {
        /// The volume.
        volume: VolumeId,
        /// The code.
        code: Redundancy,
    },
    /// Sets the compression and deduplication of a volume's new extents.
    SetReduction {
        /// The volume.
        volume: VolumeId,
        /// Their compression.
        compression: Compression,
        /// Whether they are deduplicated.
        dedupe: bool,
    },
    /// Replaces the policies of a volume's directories and files.
    SetPathPolicies {
        /// The volume.
        volume: VolumeId,
        /// At most [`PATH_POLICIES_MAX`](crate::PATH_POLICIES_MAX).
        policies: Vec<(Ino, types::PathPolicy)>,
    },
    /// Changes the redundancy labels of live extents.
    Relabel {
        /// The changes.
        extents: Vec<crate::Relabel>,
    },
    /// Records a change of the bucket's objects.
    Bucket(crate::BucketChange),
    /// Adds metadata partitions.
    Partitions(crate::PartitionChange),
    /// Protects metadata backups in this partition. Needs feature level 2.
    Backups(crate::BackupChange),
    /// Changes any changeable options of a volume, all or none. `EOPNOTSUPP` below feature level 2 or the level of an option,
    /// and `EINVAL` if an option is fixed or a value is invalid.
    SetOptions {
        /// The volume.
        volume: VolumeId,
        /// Names from [`types::VOLUME_OPTIONS`] and their new values, as UTF-8.
        changes: Vec<(Vec<u8>, Vec<u8>)>,
    },
    /// Restores or deletes earlier keys of an encrypted volume. Needs feature level 3.
    Keys {
        /// The volume.
        volume: VolumeId,
        /// The change.
        change: crate::KeyChange,
    },
    /// Repacks extents. Needs feature level 3.
    Packing {
        /// The volume that wrote them.
        volume: VolumeId,
        /// The change.
        change: crate::PackingChange,
    },
    /// Sets the servers that this partition's replicas should be on. Needs feature level 3. `ESTALE` if the stored target has
    /// a higher serial number, and `EINVAL` unless it has none, three or five different addresses.
    Target(crate::Target),
    /// Adds a pinned group: `Group`. It has one slot, and holds only the data of volumes that are bound to the disk's node. Needs
    /// feature level 2. Otherwise as [`Command::AddGroup`](crate::Command).
    AddPinnedGroup {
        /// Its disk.
        disk: [u8; 16],
    },
}

impl PlacementChange {
    /// The change that sets the redundancy of a volume's new extents.
    pub fn set_redundancy(volume: VolumeId, redundancy: Redundancy) -> PlacementChange {
        match redundancy.is_coded() {
            true => PlacementChange::SetCode { volume, code: redundancy },
            false => PlacementChange::SetCopies { volume, copies: redundancy.width() as u8 },
        }
    }
}

/// A disk that is being filled to take over a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Successor {
    /// The index of the slot.
    pub index: u8,
    /// The disk.
    pub disk: [u8; 16],
}

/// A query of the placement driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementQuery {
    /// [`PlacementAnswer::State`].
    State,
    /// [`PlacementAnswer::Layout`].
    Layout,
    /// [`PlacementAnswer::Records`]: all records of the placement driver.
    Records,
    /// [`PlacementAnswer::Extents`]: the next live extents of a volume.
    Extents {
        /// The volume.
        volume: VolumeId,
        /// The cursor, or `None` to start.
        after: Option<ExtentId>,
        /// The number of rows to read.
        look: u32,
    },
    /// [`PlacementAnswer::Parts`]: the next page of a volume's file ranges that are stored in extents.
    Parts {
        /// The volume.
        volume: VolumeId,
        /// The first inode and offset.
        from: (Ino, u64),
        /// The number of rows to read.
        look: u32,
    },
    /// [`PlacementAnswer::ChangedVolumes`], from all partitions. It needs a [`ChangeLog`](crate::ChangeLog); over the
    /// rows alone, every mark is unknown.
    ChangedVolumes {
        /// The marks of earlier answers.
        since: Vec<ChangeMark>,
    },
    /// [`PlacementAnswer::Uses`]: the next page of file ranges that read from extents, in a volume and in its
    /// snapshots.
    Uses {
        /// The volume.
        volume: VolumeId,
        /// The map row at which to start.
        from: MapPosition,
        /// The number of rows to read.
        look: u32,
    },
    /// [`PlacementAnswer::Path`]: the path of a file in the volume or in one of its snapshots.
    Path {
        /// The volume.
        volume: VolumeId,
        /// The file.
        ino: Ino,
        /// The number of a snapshot, or `None` for the volume's current state.
        snapshot: Option<u64>,
    },
    /// [`PlacementAnswer::Backups`]: the protected backups for which any of these extents is held. It needs feature level 2.
    Backups {
        /// The volume that wrote the extents.
        volume: VolumeId,
        /// The extents, in order.
        extents: Vec<ExtentId>,
    },
    /// [`PlacementAnswer::LacksBlockFile`]. It needs feature level 2.
    LacksBlockFile {
        /// The volume.
        volume: VolumeId,
    },
    /// [`PlacementAnswer::Waste`]. It needs feature level 3.
    Waste {
        /// The volume.
        volume: VolumeId,
        /// Empty, or the `next` of the previous page.
        cursor: Vec<u8>,
        /// The number of candidates to examine; 0 for the totals alone.
        look: u32,
    },
    /// As [`PlacementQuery::Uses`], but the use of an extent with lost blocks counts only the bytes that depend on them.
    DamagedUses {
        /// The volume.
        volume: VolumeId,
        /// The map row at which to start.
        from: MapPosition,
        /// The number of rows to read.
        look: u32,
        /// Extents in order, each with the lost blocks of its stored bytes.
        lost: Vec<(ExtentId, BlockSet)>,
    },
    /// [`PlacementAnswer::Waste`] with this extent as the only candidate, however full it is, or with none if it cannot be
    /// repacked. It needs feature level 4.
    Candidate {
        /// The extent or carrier.
        extent: ExtentId,
    },
}

/// The answer to a [`PlacementQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementAnswer {
    /// Groups and disks.
    State(PlacementState),
    /// The open layout number; 0 before the first one.
    Layout(LayoutId),
    /// Keys and values, in order.
    Records(Vec<(Vec<u8>, Vec<u8>)>),
    /// Live extents, in order.
    Extents {
        /// Their rows.
        rows: Vec<ExtentRow>,
        /// Where the next page starts, or `None` if this is the last page.
        next: Option<ExtentId>,
    },
    /// Parts of live files, in order.
    Parts {
        /// The parts.
        parts: Vec<FilePart>,
        /// Where the next page starts, or `None` if this is the last page.
        next: Option<(Ino, u64)>,
    },
    /// An item for each partition that has answered.
    ChangedVolumes(Vec<VolumeChanges>),
    /// Uses of extents, in inode order. One answer covers either current map rows or old versions, never both.
    Uses {
        /// The uses.
        uses: Vec<ExtentUse>,
        /// Where the next page starts, or `None` if this is the last page.
        next: Option<MapPosition>,
    },
    /// One of a file's paths. It is empty if the file is open but unlinked, and `None` if the file is gone.
    Path(Option<Vec<u8>>),
    /// The numbers of backups, newest first.
    Backups(Vec<u64>),
    /// Whether the volume is a block volume that has lost its file.
    LacksBlockFile(bool),
    /// The dead bytes of a volume, and the extents that are worth repacking.
    Waste(crate::Waste),
}

/// The groups and disks of a cluster at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PlacementState {
    /// The feature level.
    pub level: u32,
    /// A number that changes with each restore from a backup; 0 if there was none.
    pub restored: u32,
    /// All groups, in order.
    pub groups: Vec<GroupRow>,
    /// The closed groups with their successors, in order.
    pub closed: Vec<(GroupId, Option<Successor>)>,
    /// All disks, in order.
    pub disks: Vec<DiskRow>,
    /// The pinned groups, in order. See [`PlacementChange::AddPinnedGroup`].
    pub pinned: Vec<GroupId>,
}

/// A file range that is stored in an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FilePart {
    /// The file.
    pub ino: Ino,
    /// The length of the part.
    pub len: u64,
    /// The extent, or its carrier if it was repacked.
    pub extent: ExtentRow,
}
