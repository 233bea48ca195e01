//! Which blocks of an extent its fragments at one location provide, and how many times. It does no I/O.

use std::collections::BTreeSet;

use extents::Group;
use namespace::SlotState;
use store::DiskId;
use types::{BlockSet, FragmentId, FragmentKind};

use super::findings::{OfExtent, Spot};
use crate::driver::Driver;

/// The fragments of one location of an extent.
pub(crate) struct Coverage {
    kind: FragmentKind,
    stored_len: u32,
    /// The slots that have a whole fragment, as bits.
    whole: u64,
    /// The slot and the bad blocks of each other fragment.
    damaged: Vec<(usize, BlockSet)>,
}

impl Coverage {
    pub(crate) fn new(kind: FragmentKind, stored_len: u32) -> Coverage {
        Coverage { kind, stored_len, whole: 0, damaged: Vec::new() }
    }

    /// Assumes that each complete slot that `counts` has its fragment, whole unless a finding says otherwise.
    pub(crate) fn of_slots(
        group: &Group,
        like: FragmentId,
        findings: &OfExtent,
        counts: impl Fn(DiskId) -> bool,
    ) -> Coverage {
        let stored_len = findings.values().map(|finding| finding.stored_len).min().unwrap_or(0);
        let mut coverage = Coverage::new(like.kind, stored_len);
        for (index, slot) in
            group.present().filter(|(_, slot)| slot.state == SlotState::In && counts(slot.disk))
        {
            let finding = findings.get(&(slot.disk, group.fragment(like.extent, like.layout, index)));
            coverage.add(index, finding.map(|finding| finding.flaws().all()));
        }
        coverage
    }

    /// Adds the fragment of a slot, with its bad blocks if it has any.
    pub(crate) fn add(&mut self, index: usize, bad: Option<BlockSet>) {
        match bad.filter(|bad| !bad.is_empty()) {
            None => self.whole |= 1 << index,
            Some(bad) if bad == BlockSet::whole(self.kind.len_for(self.stored_len)) => {}
            Some(bad) => self.damaged.push((index, bad)),
        }
    }

    /// The slots whose fragments have their block with this number, as bits.
    fn slots_with(&self, column: u32) -> u64 {
        let good = self.damaged.iter().filter(|(_, bad)| !bad.contains(column));
        good.fold(self.whole, |slots, (index, _)| slots | 1 << index)
    }

    /// How many fragments have the block that the fewest have.
    pub(crate) fn found(&self) -> usize {
        let bad = self.damaged.iter().flat_map(|(_, bad)| bad.iter());
        bad.map(|column| self.slots_with(column).count_ones()).min().unwrap_or(self.whole.count_ones())
            as usize
    }

    /// Whether there are too few fragments to compute any block. The whole extent then counts as lost.
    pub(crate) fn is_too_few(&self) -> bool {
        self.whole.count_ones() as usize + self.damaged.len() < self.kind.needed().into()
    }

    /// The blocks of the extent that cannot be read.
    pub(crate) fn lost(&self) -> BlockSet {
        let columns = BlockSet::count(self.kind.len_for(self.stored_len));
        let is_lost = |block: &u32| {
            let slots = self.slots_with(block % columns);
            let is_stored = slots >> (block / columns) & 1 == 1;
            self.is_too_few() || !is_stored && slots.count_ones() < self.kind.needed().into()
        };
        (0..BlockSet::count(self.stored_len)).filter(is_lost).collect()
    }
}

/// Whether any of the `lost` blocks of an extent could be had, if these blocks of one of its fragments became readable.
pub(crate) fn may_restore(unreadable: BlockSet, of: FragmentId, stored_len: u32, lost: BlockSet) -> bool {
    let columns = BlockSet::count(of.kind.len_for(stored_len));
    lost.iter().any(|block| unreadable.contains(block % columns))
}

/// The copies in slots that are not whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DamagedCopies {
    /// Their number.
    pub count: u64,
    /// The fewest good copies of any block of their extents, and how many it should have.
    pub fewest: Option<(u64, u64)>,
}

impl Driver {
    /// Each location at which a slot has a finding: its group, and a fragment with its layout.
    pub(crate) fn damaged_locations(&self, findings: &OfExtent) -> Vec<(Group, FragmentId)> {
        let in_slots = findings.keys().filter(|(disk, id)| self.has_slot_for(*disk, *id));
        let locations: BTreeSet<_> = in_slots.map(|(_, id)| FragmentId { index: 0, ..*id }).collect();
        locations.into_iter().filter_map(|like| Some((self.group(like.group)?, like))).collect()
    }

    /// Whether a fragment belongs to the slot that a disk has in its group.
    pub(crate) fn has_slot_for(&self, disk: DiskId, id: FragmentId) -> bool {
        let group = self.group(id.group);
        group
            .is_some_and(|group| group.slots.get(usize::from(id.index)).is_some_and(|slot| slot.disk == disk))
    }

    /// The copies that were found bad, or were skipped by a rebuild, and are not repaired yet.
    pub fn damaged_copies(&self) -> DamagedCopies {
        let (all, mut damaged) = (self.records().findings.clone(), DamagedCopies::default());
        for findings in all.extents.values() {
            for (group, like) in self.damaged_locations(findings) {
                let coverage = Coverage::of_slots(&group, like, findings, |disk| self.presence().works(disk));
                // Such an extent has lost its disks, and the check reports it like any other of those.
                if group.redundancy().is_coded() && coverage.is_too_few() {
                    continue;
                }
                let is_here = |(disk, id): &&Spot| {
                    FragmentId { index: 0, ..*id } == like && self.has_slot_for(*disk, *id)
                };
                damaged.count += findings.keys().filter(is_here).count() as u64;
                let found = coverage.found();
                let now = (found + 1).saturating_sub(group.needed.into()) as u64;
                let copies = (now, group.redundancy().as_copies().width() as u64);
                damaged.fewest = Some(damaged.fewest.map_or(copies, |fewest| fewest.min(copies)));
            }
        }
        damaged
    }
}
