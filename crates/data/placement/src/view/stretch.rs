//! The rules of stretch mode: half of each group's slots lie in each of two data centers, and either half takes writes.
//!
//! # Why half of the slots are enough
//!
//! Two slots of four are no majority. When the link is cut, each data center has two, so the count cannot keep the two sides from
//! both writing. It does not have to. [`extents::min_present`] only bounds how few copies new data may get; the metadata decides
//! who writes:
//!
//! 1. A writer stores an extent on *every* slot that is not Absent, and then commits it. A side that reaches two slots therefore
//!    writes nothing until the other two are Absent.
//! 2. Only a log entry makes a slot Absent, and only a log entry commits an extent. An entry needs three of the five metadata
//!    replicas. Each data center has two, and the witness follows one leader at a time. So one side can do both, and the other
//!    neither, whichever side has the leader.
//! 3. Each change of a slot raises the group's epoch, and the disks are fenced with it before a slot is filled. A writer with an old
//!    map cannot add an extent behind the back of the backfill.
//! 4. A slot turns Absent only while a complete slot works (`plan/slots.rs`: `give_up`), and it returns as Filling. If the
//!    leadership changes sides while the link is cut, the new leader finds its own slots incomplete and the complete ones out of
//!    reach. Those stay In, so writers wait for them. Its own slot becomes complete only if a salvage finds every committed extent of
//!    the group on it (`recovery/salvage.rs`).
//! 5. Extents never change, and a reader learns of them from the metadata. A disk that was cut off lacks some, but has no stale ones.
//!
//! The same argument has always allowed one slot of two. Its price is that new data has two copies while a data center is away.

use namespace::SlotState;
use status::stretch::Stretch;
use types::Redundancy;

use super::{DiskView, GroupView, View};

impl View {
    /// The fewest present slots with which a group takes writes.
    pub(crate) fn min_present(&self, redundancy: Redundancy) -> usize {
        match self.stretch {
            Some(_) => extents::min_present_stretched(redundancy),
            None => extents::min_present(redundancy),
        }
    }

    /// The name of a disk's zone; empty for none.
    pub(crate) fn zone_name(&self, disk: &DiskView) -> &str {
        disk.node.map_or("", |node| &self.nodes[node].record.zone)
    }

    /// Whether a disk's zone may store data. Without stretch mode, every zone may.
    pub(crate) fn is_in_data_zone(&self, disk: &DiskView) -> bool {
        self.stretch.as_ref().is_none_or(|stretch| stretch.is_data_zone(self.zone_name(disk)))
    }

    /// Whether a zone is a data center that is being drained as a whole: none of its disks is in normal use.
    pub(crate) fn is_shutting_down(&self, zone: Option<usize>) -> bool {
        let is_data_zone = |stretch: &Stretch| {
            self.nodes.iter().any(|node| node.zone == zone && stretch.is_data_zone(&node.record.zone))
        };
        zone.is_some_and(|zone| self.zones[zone] == 0) && self.stretch.as_ref().is_some_and(is_data_zone)
    }

    /// Whether a group may do without all its slots in this zone, because that is shutting down and the other data center has some.
    pub(crate) fn may_lose_zone(&self, group: &GroupView, zone: Option<usize>) -> bool {
        self.is_shutting_down(zone) && group.disks().any(|disk| self.zone(disk) != zone)
    }

    /// Whether the zones let `disk` take the slot at `index`. In stretch mode a slot stays in its data center, unless it is one too
    /// many there. Otherwise a long outage would fill the other data center, and leave all copies in it.
    pub(crate) fn may_replace(&self, group: &GroupView, index: usize, disk: usize) -> bool {
        if self.stretch.is_none() {
            return true;
        }
        let (old, width) = (group.slots[index].disk, group.slots.len());
        let fits = |disk: usize| self.fits_zones(disk, group.disks_except(index), width);
        // One copy has no spread to keep, and what is salvaged of a group goes wherever there is a disk.
        let may_cross = || width == 1 || self.is_stranded(group) || (fits(disk) && !fits(old));
        self.is_in_data_zone(&self.disks[disk]) && (self.zone(disk) == self.zone(old) || may_cross())
    }

    /// The number of redundancies in use that this zone could not write without the other. It too depends on the rows alone.
    pub(crate) fn schemes_unwritable_in(&self, zone: &str) -> usize {
        let is_enough = |group: &GroupView| {
            let present = group.slots.iter().filter(|slot| slot.state != SlotState::Absent);
            let here = present.filter(|slot| self.zone_name(&self.disks[slot.disk]) == zone);
            here.count() >= self.min_present(group.redundancy())
        };
        let is_unwritable = |scheme: &&Redundancy| {
            let mut groups = self.groups.iter().filter(|group| group.redundancy() == **scheme).peekable();
            scheme.width() > 1 && groups.peek().is_some() && !groups.any(is_enough)
        };
        self.schemes.iter().filter(is_unwritable).count()
    }

    /// The number of groups that have slots in this zone, none of them complete. It depends on the rows alone, so all leaders agree.
    pub(crate) fn groups_missing_in(&self, zone: &str) -> usize {
        let is_missing = |group: &&GroupView| {
            let mut here =
                group.slots.iter().filter(|slot| self.zone_name(&self.disks[slot.disk]) == zone).peekable();
            here.peek().is_some() && here.all(|slot| slot.state != SlotState::In)
        };
        self.groups.iter().filter(is_missing).count()
    }
}
