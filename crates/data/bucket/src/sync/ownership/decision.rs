//! Decides from the rows and the objects whether a starting leader may use the prefix, and in which generation.

use namespace::{BucketCounters, ObjectRow, ObjectState};
use planted_bugs::Bug;
use types::VolumeId;
use uuid::Uuid;

use super::record::{Record, check_cluster};
use super::refusal::Refusal;
use crate::Writer;
use crate::objects::Slot;
use crate::owner::{Owner, Registers};

/// What a leader knows when it claims the prefix.
pub(super) struct Facts<'a> {
    pub(super) cluster: Uuid,
    pub(super) writer: &'a Writer,
    /// The generation of the metadata, which each restore and rebuild raises.
    pub(super) restored: u32,
    /// They must have been read after the roots.
    pub(super) counters: BucketCounters,
    pub(super) record: &'a Record,
    pub(super) found: &'a Registers,
    pub(super) roots: &'a [Slot],
    /// The last turn has found one of its names in use.
    pub(super) is_contested: bool,
}

/// How to claim the prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Plan {
    pub(super) generation: u32,
    /// The last writer may be another installation that still runs, and then keeps the prefix.
    pub(super) must_probe: bool,
}

impl Facts<'_> {
    /// The generation in which these rows have last used the bucket.
    fn generation(&self) -> u32 {
        self.counters.generation.max(self.record.generation)
    }

    /// Whether the rows come from a backup or a recovery point, and have not claimed the prefix since.
    fn is_restored(&self) -> bool {
        self.restored > self.generation()
    }

    /// The highest generation that has used the prefix.
    fn latest(&self) -> u32 {
        let of_roots = self.roots.iter().filter_map(|slot| match slot {
            Slot::Root(root) if root.cluster == self.cluster => Some((root.cut >> 32) as u32),
            _ => None,
        });
        self.found.iter().map(Owner::generation).chain(of_roots).max().unwrap_or(0)
    }

    /// A generation that nobody has used, whatever the clocks of earlier restores showed.
    fn unused_generation(&self) -> u32 {
        self.restored.max(self.latest().max(self.generation()).saturating_add(1))
    }

    /// Fails if the prefix is another cluster's, or if new roots would get another key than the present ones.
    pub(super) fn check_identity(&self, key: u64, may_change_key: bool) -> Result<(), Refusal> {
        self.found.iter().try_for_each(|found| check_cluster(self.cluster, found))?;
        // The recorded key is that of the last prefix that was claimed, which may have been another, empty one.
        let is_same_prefix = self.found.newest().is_none() || self.record.is_current_in(self.found);
        let is_same_key = match self.record.key.filter(|_| is_same_prefix) {
            _ if self.roots.iter().all(|slot| *slot == Slot::Empty) => true,
            // The roots cannot tell: all may be damaged, and during a change each key opens some.
            Some(known) if !self.is_restored() => known == key,
            _ => self.roots.iter().any(|slot| matches!(slot, Slot::Root(_))),
        };
        match is_same_key {
            true => Ok(()),
            false if self.found.newest().is_none() && self.counters.cut() == 0 => Err(Refusal::OtherRoots),
            false if may_change_key => Ok(()),
            false => Err(Refusal::OtherKey),
        }
    }

    /// Whether this cluster has never used the key with this fingerprint.
    pub(super) fn is_new_key(&self, key: u64) -> bool {
        self.record.key != Some(key) && !self.roots.iter().any(|slot| matches!(slot, Slot::Root(_)))
    }

    /// Whether a blob has died in these rows after the newest recovery point, and before `time`, in seconds since 1970. If the rows
    /// are a copy, the original still needs that blob.
    pub(super) fn has_died_unseen(&self, object: &ObjectRow, time: u64) -> bool {
        let ObjectState::Dead(cut) = object.state else { return false };
        let is_later = |slot: &Slot| matches!(slot, Slot::Root(root) if root.cut > cut);
        object.volume != VolumeId(0) && object.since.unix_secs() < time && !self.roots.iter().any(is_later)
    }

    /// `is_ordered`: an administrator has ordered a takeover.
    pub(super) fn plan(&self, is_ordered: bool) -> Result<Plan, Refusal> {
        let plan = match self.record.outlived {
            Some(restored) if restored == self.restored && self.found.newest().is_some() => {
                Err(Refusal::OwnerAlive)
            }
            _ if self.is_restored() => self.plan_after_restore(),
            _ => self.plan_to_continue(),
        };
        match plan {
            Ok(plan) if is_ordered => Ok(Plan { must_probe: false, ..plan }),
            Err(refusal) if is_ordered && refusal.remedy().is_some() => {
                Ok(Plan { generation: self.unused_generation(), must_probe: false })
            }
            plan => plan,
        }
    }

    /// A restore replaces the history that it was restored from, but not one that has taken the prefix over elsewhere.
    fn plan_after_restore(&self) -> Result<Plan, Refusal> {
        let newest = self.found.newest();
        let stamp = newest.and_then(|owner| owner.writer);
        let is_handed_over = newest.is_some_and(Owner::is_handed_over);
        let as_restored = Plan { generation: self.restored, must_probe: false };
        if self.latest() == self.restored
            && (is_handed_over || planted_bugs::is(Bug::RestoreSharesGeneration))
        {
            Ok(as_restored)
        } else if stamp.is_some_and(|stamp| stamp.place == self.writer.place) {
            Ok(Plan { generation: self.unused_generation(), must_probe: false })
        } else if self.latest() < self.restored {
            Ok(Plan { must_probe: stamp.is_some(), ..as_restored })
        } else {
            Err(Refusal::TakenOver)
        }
    }

    fn plan_to_continue(&self) -> Result<Plan, Refusal> {
        let generation = self.generation();
        let mut record = self.record.clone();
        record.generation = generation;
        if let Some(owner) = self.found.owner.as_ref().or(self.found.claim.as_ref()) {
            record.check(self.cluster, owner)?;
        }
        let has_rival = match record.check_both(self.cluster, self.found) {
            Ok(()) => self.is_contested,
            Err(Refusal::OtherWriter) => true,
            Err(refusal) => return Err(refusal),
        };
        let is_taking_over = generation > self.counters.generation;
        for slot in self.roots {
            match slot {
                Slot::Root(root) if is_taking_over || root.cut <= self.counters.cut() => {}
                Slot::Root(root) if root.cluster != self.cluster => return Err(Refusal::OtherRoots),
                Slot::Root(_) => return Err(Refusal::NewerRoots),
                Slot::Empty | Slot::Unreadable => {}
            }
        }
        if has_rival {
            // A copy has begun a turn. If it has won, it answers. If both have lost, somebody must continue.
            return Ok(Plan { generation: self.unused_generation(), must_probe: true });
        }
        let is_successor = self.writer.is_successor && !record.owes_probe;
        let must_probe =
            self.found.newest().and_then(|owner| owner.writer).is_some_and(|stamp| {
                stamp.place != self.writer.place && !(is_successor && record.knows(&stamp))
            });
        Ok(Plan { generation, must_probe })
    }
}
