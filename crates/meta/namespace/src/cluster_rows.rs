//! Placement groups and disks, as queries show them.

use alloc::vec::Vec;
use types::{Epoch, GroupId};

/// What a slot of a placement group is for. In and Filling slots are *present*: a put is written to all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum SlotState {
    /// It has all that was acknowledged.
    In = 1,
    /// It is written, and lacks some of what was written before.
    Filling = 2,
    /// Its disk is away: it is neither written nor read.
    Absent = 3,
}

/// A slot of a placement group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupSlot {
    /// Whose it is.
    pub disk: [u8; 16],
    /// What it is for.
    pub state: SlotState,
}

/// A placement group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupRow {
    /// Its id.
    pub id: GroupId,
    /// Raised whenever the set of slots that must be written changes.
    pub epoch: Epoch,
    /// Its slots, at the place that is the index in the names of their fragments.
    pub slots: Vec<GroupSlot>,
    /// How many slots give the data: 1 for whole copies, or the data shards of an erasure code.
    pub needed: u8,
}

impl GroupRow {
    /// How it protects its extents.
    pub fn redundancy(&self) -> types::Redundancy {
        types::Redundancy::of_group(self.slots.len(), self.needed)
    }
}

/// A disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskRow {
    /// Its uuid.
    pub disk: [u8; 16],
    /// Bytes that fragments may take of it.
    pub bytes: u64,
    /// It will not be used again.
    pub retired: bool,
}
