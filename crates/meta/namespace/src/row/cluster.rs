//! Cluster-wide rows, which are stored under the reserved volume ID 0.

use alloc::vec::Vec;
use types::{Epoch, GroupId, Nanos, SessionId, VolumeId};

use crate::query::{GroupSlot, SlotState};
use crate::wire::{DecodeError, Last, Reader, Wire, wire_enum, wire_struct};

/// The clock row (`t`): the time of the last applied log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Clock {
    pub(crate) last: Nanos,
}
wire_struct!(Clock { last });

/// The counters row (`c`): the IDs of the next volume and the next placement group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Counters {
    pub(crate) volume: VolumeId,
    pub(crate) group: GroupId,
}
wire_struct!(Counters { volume, group });

/// The restore row (`r`): the state that the last restore from a backup recorded. It exists only after a restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Restored {
    /// Until this time, fragments of sessions from before the restore are not garbage, even if no row refers to them.
    pub(crate) keep_until: Nanos,
    /// The initial epoch of new placement groups. Disks may remember lower epochs of a forgotten group with the same
    /// ID.
    pub(crate) first_epoch: Epoch,
    /// The first session of each volume after the restore.
    pub(crate) first_sessions: Vec<(VolumeId, SessionId)>,
}
wire_struct!(Restored { keep_until, first_epoch, first_sessions });

/// A node row (`n`), keyed by node ID: the node's latest incarnation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Node {
    pub(crate) incarnation: u64,
}
wire_struct!(Node { incarnation });

/// A placement group row (`g`), keyed by group ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Group {
    /// Raised whenever the set of slots that must be written changes.
    pub(crate) epoch: Epoch,
    /// 1 to 16 slots on distinct disks. A slot's position is the index in the IDs of its fragments. Enough slots to
    /// read the data are always In.
    pub(crate) slots: Vec<GroupSlot>,
    /// The number of data shards, if the slots hold an erasure code. In a pinned group it is [`Group::PINNED`].
    pub(crate) data_shards: Last<u8>,
}

impl Group {
    /// Marks a pinned group, which has one slot and therefore no erasure code.
    pub(crate) const PINNED: Last<u8> = Last(Some(0));

    /// Whether the group holds only the data of volumes that are bound to its node.
    pub(crate) fn is_pinned(&self) -> bool {
        self.data_shards == Group::PINNED
    }
}

impl Wire for Group {
    fn write(&self, out: &mut Vec<u8>) {
        self.epoch.write(out);
        self.slots.write(out);
        self.data_shards.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Group, DecodeError> {
        let group =
            Group { epoch: Wire::read(from)?, slots: Wire::read(from)?, data_shards: Wire::read(from)? };
        let is_valid = match group.data_shards.0 {
            _ if group.is_pinned() => group.slots.len() == 1,
            Some(data) => usize::from(data) <= group.slots.len(),
            None => true,
        };
        is_valid.then_some(group).ok_or(DecodeError::Bound("the number of data shards"))
    }
}

wire_struct!(GroupSlot { disk, state });
wire_enum!(SlotState {
    1 => In,
    2 => Filling,
    3 => Absent,
});

/// A disk row (`d`), keyed by the disk's UUID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Disk {
    /// The capacity for fragments, in bytes.
    pub(crate) bytes: u64,
    /// Whether the disk has left the cluster for good.
    pub(crate) retired: bool,
}
wire_struct!(Disk { bytes, retired });

/// A volume name row (`v`), which maps a name to a volume ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct VolumeName {
    pub(crate) volume: VolumeId,
}
wire_struct!(VolumeName { volume });
