//! Placement groups and disks, as queries show them.

use alloc::vec::Vec;
use types::{Epoch, GroupId};

/// The state of a placement group's slot. In and Filling slots are *present*: every new extent is written to all of
/// them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum SlotState {
    /// The slot is complete: it has every acknowledged fragment.
    In = 1,
    /// The slot receives new writes, but still lacks some older fragments.
    Filling = 2,
    /// Its disk is away: it is neither written nor read.
    Absent = 3,
}

/// A slot of a placement group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupSlot {
    /// The UUID of the slot's disk.
    pub disk: [u8; 16],
    /// The slot's state.
    pub state: SlotState,
}

/// A placement group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupRow {
    /// Its id.
    pub id: GroupId,
    /// Raised whenever the set of slots that must be written changes.
    pub epoch: Epoch,
    /// Its slots. A slot's position is the index in the IDs of its fragments.
    pub slots: Vec<GroupSlot>,
    /// How many slots are needed to read the data: 1 for whole copies, or the number of data shards of an erasure code.
    pub needed: u8,
}

impl GroupRow {
    /// The group's redundancy scheme.
    pub fn redundancy(&self) -> types::Redundancy {
        types::Redundancy::of_group(self.slots.len(), self.needed)
    }
}

/// A disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskRow {
    /// Its uuid.
    pub disk: [u8; 16],
    /// Its capacity for fragments, in bytes.
    pub bytes: u64,
    /// Whether the disk has left the cluster for good.
    pub retired: bool,
}
