//! Prompt cleanup of disks that have arrived or lost a slot. The sweep would find the same fragments, but much later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use store::DiskId;
use types::{FragmentId, GroupId};

use crate::cleanup::{Cleanup, Examined, Scope, SweepError};
use crate::comparison::Member;
use crate::driver::Driver;
use crate::stats::PlacementStats;

/// The delay before rechecking fragments that could not be deleted although their group had all its copies.
const AGAIN: Duration = Duration::from_secs(60);

/// Deletes the fragments that do not belong on their disk, step by step.
pub struct StrayFragments {
    driver: Arc<Driver>,
    stats: Arc<PlacementStats>,
    /// The disks and groups left to examine, taken from the end, each with whether all its fragments are suspect.
    queue: Vec<(DiskId, GroupId, bool)>,
    /// The cursor within the last entry of the queue.
    after: Option<FragmentId>,
    has_left_some: bool,
    /// Where fragments had to stay, and when to look again.
    later: BTreeMap<(DiskId, GroupId), Duration>,
}

impl StrayFragments {
    /// Creates the cleanup task for the disks of `driver`.
    pub fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> StrayFragments {
        StrayFragments {
            driver,
            stats,
            queue: Vec::new(),
            after: None,
            has_left_some: false,
            later: BTreeMap::new(),
        }
    }

    /// Checks the next fragments. `true` if there is nothing to do now.
    pub async fn step(&mut self) -> Result<bool, SweepError> {
        let Some((disk, group, is_suspect)) = self.queue.last().copied() else {
            return Ok(!self.begin().await);
        };
        let scope = if is_suspect { Scope::All } else { Scope::OtherSlots };
        let was_whole = self.is_whole(group);
        let examined = if !is_suspect && self.after.is_none() && self.has_only_own_slot(disk, group).await {
            Ok(Examined::default())
        } else {
            Cleanup { driver: &self.driver, stats: &self.stats, disk, group, scope }.step(self.after).await
        };
        if let Ok(examined) = &examined {
            (self.after, self.has_left_some) = (examined.last, self.has_left_some || examined.has_left_some);
            if self.after.is_some() {
                return Ok(false);
            }
        }
        // A disk that fails does not keep others from being cleaned.
        if examined.is_err() || self.has_left_some {
            let wait = if was_whole || examined.is_err() { AGAIN } else { Duration::ZERO };
            self.later.insert((disk, group), self.driver.elapsed() + wait);
        }
        let is_clean = examined.is_ok() && !self.has_left_some && self.driver.presence().works(disk);
        let has_slot =
            self.driver.group(group).is_some_and(|group| group.slots.iter().any(|slot| slot.disk == disk));
        match is_clean && !has_slot {
            true => self.driver.hints().cleaned.insert((disk, group)),
            false => self.driver.hints().cleaned.remove(&(disk, group)),
        };
        self.queue.pop();
        (self.after, self.has_left_some) = (None, false);
        examined.map(|_| false)
    }

    /// Runs until there is nothing to do.
    pub async fn round(&mut self) -> Result<(), SweepError> {
        while !self.step().await? {}
        Ok(())
    }

    /// Whether a disk says that all its fragments of a group belong to its slot, which saves listing them.
    async fn has_only_own_slot(&self, disk: DiskId, group: GroupId) -> bool {
        let Some(group) = self.driver.group(group) else { return false };
        let Some(index) = group.slots.iter().position(|slot| slot.disk == disk) else { return false };
        let store = self.driver.presence().store(disk).filter(|store| !store.has_failed());
        let Some(store) = store else { return false };
        Member::new(&group, index, store.as_ref()).has_no_others().await
    }

    /// Whether a group is whole or gone.
    fn is_whole(&self, group: GroupId) -> bool {
        self.driver.group(group).is_none_or(|group| group.held() == group.slots.len())
    }

    /// Forgets that a disk was cleaned of a group once both the group and its fragments are gone.
    ///
    /// After a restore, disks keep fragments of groups that the backup does not know, and new groups get the same numbers. Nothing
    /// would look at those fragments again, so a drain of their node would wait for as long as they are kept.
    fn forget_removed_groups(&self) {
        let groups = self.driver.snapshot();
        let is_removed = |(_, id): &&(DiskId, GroupId)| extents::find_group(&groups, *id).is_none();
        let removed: Vec<_> = self.driver.hints().cleaned.iter().filter(is_removed).copied().collect();
        for (disk, group) in removed {
            let usage = self.driver.presence().usage(disk);
            if !usage.is_some_and(|usage| usage.contains_key(&group)) {
                self.driver.hints().cleaned.remove(&(disk, group));
            }
        }
    }

    /// Chooses what to look at next: `false` if there is nothing.
    async fn begin(&mut self) -> bool {
        let now = self.driver.elapsed();
        self.forget_removed_groups();
        let mut suspects = std::mem::take(&mut self.driver.hints().unclean);
        suspects.extend(
            self.later
                .iter()
                .filter(|((_, group), at)| **at <= now && self.is_whole(*group))
                .map(|(pair, _)| *pair),
        );
        self.later.retain(|pair, _| !suspects.contains(pair));
        self.queue = suspects.into_iter().map(|(disk, group)| (disk, group, true)).collect();
        // Set the flag first, so that a check always sees the disk as either waiting or being searched.
        let has_arrived = self.driver.presence().has_unclean();
        self.driver.hints().is_searching_disk = has_arrived;
        let arrived = has_arrived.then(|| self.driver.presence().take_unclean()).flatten();
        if let Some(disk) = arrived {
            let groups: Vec<GroupId> = match self.driver.measure_disk(disk).await {
                Some(usage) => usage.keys().copied().collect(),
                None => self.driver.snapshot().iter().map(|group| group.id).collect(),
            };
            self.queue.extend(groups.into_iter().map(|group| (disk, group, false)));
        }
        arrived.is_some() || !self.queue.is_empty()
    }
}
