//! Cleanup of disks that were absent while others took over their slots: deletes the fragments that they still have of these.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use extents::{BadCopy, Group, Placement};
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{ExtentRow, SlotState};
use store::{DiskId, FragmentInfo, FragmentStore};
use types::{ExtentId, FragmentId, GroupId, LayoutId};

use crate::copies;
use crate::driver::Driver;
use crate::figures::{Figures, add};
use crate::sweep::{Sorted, SweepError, sort};

/// Fragments that are listed per step.
const LISTED: usize = 512;

/// Strays that are compared with their copies and deleted per step: at most so many MiB are read of each copy.
const BATCH: usize = 32;

/// Until fragments are looked at again that had to stay although their group was complete.
const AGAIN: Duration = Duration::from_secs(60);

/// Deletes strays, step by step: fragments of slots that their disk does not have any more.
///
/// A slot that counts as complete may lack a copy all the same, or have a rotten one: it was filled from a disk that could not be
/// read. So a fragment of an extent that a row names stays until the copy in each slot was read and is as the row says. Those
/// that are not are reported, and [`Repair`](crate::Repair) makes them from what is here.
pub struct StrayFragments {
    driver: Arc<Driver>,
    service: Arc<dyn MetaService>,
    figures: Arc<Figures>,
    /// The disk and the groups that are looked at now, and the last fragment of the last group that was.
    now: Vec<(DiskId, GroupId)>,
    after: Option<FragmentId>,
    has_left_some: bool,
    /// Where fragments had to stay, and when to look again.
    later: BTreeMap<(DiskId, GroupId), Duration>,
}

/// Whether all slots of a group are complete, on disks that are here and work.
pub(crate) fn is_complete(group: &Group) -> bool {
    group.slots.iter().all(|slot| slot.state == SlotState::In) && group.held() == group.slots.len()
}

/// Whether a fragment on a disk is of a slot that the disk does not have.
fn is_stray(group: &Group, disk: DiskId, fragment: &FragmentInfo) -> bool {
    group.slots.get(usize::from(fragment.id.index)).is_none_or(|slot| slot.disk != disk)
}

/// All copies of an extent on disks that can be reached, of whatever slot, and whether or not the disk still has one.
pub(crate) async fn copies_anywhere(
    driver: &Driver,
    group: &Group,
    extent: ExtentId,
    layout: LayoutId,
) -> Vec<(Arc<dyn FragmentStore>, FragmentId)> {
    let names: Vec<FragmentId> =
        (0..group.slots.len()).map(|index| group.fragment(extent, layout, index)).collect();
    let asked = driver.stores().into_values().map(|store| {
        let names = names.clone();
        async move {
            let there = store.have(names.clone()).await.unwrap_or_default();
            let found = names.into_iter().zip(there).filter(|(_, there)| *there);
            found.map(|(name, _)| (Arc::clone(&store), name)).collect::<Vec<_>>()
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}

impl StrayFragments {
    /// For the disks of `driver`.
    pub fn new(driver: Arc<Driver>, service: Arc<dyn MetaService>, figures: Arc<Figures>) -> StrayFragments {
        let (now, later) = (Vec::new(), BTreeMap::new());
        StrayFragments { driver, service, figures, now, after: None, has_left_some: false, later }
    }

    /// Checks the next fragments. `true` if there is nothing to do now.
    pub async fn step(&mut self) -> Result<bool, SweepError> {
        let Some((disk, group)) = self.now.last().copied() else { return Ok(!self.begin()) };
        let looked = self.look(disk, group).await;
        if let Ok(Some(last)) = looked {
            self.after = Some(last);
            return Ok(false);
        }
        // A disk that fails does not keep others from being cleaned.
        if looked.is_err() || self.has_left_some {
            self.later.insert((disk, group), self.driver.elapsed() + AGAIN);
        }
        self.now.pop();
        (self.after, self.has_left_some) = (None, false);
        looked.map(|_| false)
    }

    /// Looks at the next fragments of a group. Returns the last of them; `None` if none can be deleted any more.
    async fn look(&mut self, disk: DiskId, group: GroupId) -> Result<Option<FragmentId>, SweepError> {
        let groups = self.driver.snapshot();
        let stores = self.driver.stores();
        let group = groups.iter().find(|known| known.id == group);
        let (Some(group), Some(store)) = (group, stores.get(&disk)) else { return Ok(None) };
        let listed = store.list(group.id, self.after, LISTED).await?;
        let strays = listed.iter().filter(|fragment| is_stray(group, disk, fragment));
        let strays: Vec<FragmentInfo> = strays.take(BATCH).copied().collect();
        let last = if strays.len() == BATCH { strays.last() } else { listed.last() };
        let last = last.map(|last| last.id);
        if strays.is_empty() {
            return Ok(last);
        }
        if !is_complete(group) {
            self.has_left_some = true;
            return Ok(None);
        }
        let sorted = sort(self.service.as_ref(), &strays).await?;
        self.has_left_some |= self.clear(disk, group, sorted).await? < strays.len();
        Ok(last)
    }

    /// Runs until there is nothing to do.
    pub async fn round(&mut self) -> Result<(), SweepError> {
        while !self.step().await? {}
        Ok(())
    }

    /// Chooses what to look at next: `false` if there is nothing.
    fn begin(&mut self) -> bool {
        let (groups, now) = (self.driver.snapshot(), self.driver.elapsed());
        if let Some(disk) = self.driver.take_unclean() {
            self.now = groups.iter().map(|group| (disk, group.id)).collect();
            return true;
        }
        let is_due = |(_, id): &(DiskId, GroupId), at: &Duration| {
            *at <= now && groups.iter().any(|group| group.id == *id && is_complete(group))
        };
        self.now = self.later.iter().filter(|(pair, at)| is_due(pair, at)).map(|(pair, _)| *pair).collect();
        self.now.iter().for_each(|pair| _ = self.later.remove(pair));
        !self.now.is_empty()
    }

    /// Deletes what can be deleted. Returns how many that were.
    async fn clear(&self, disk: DiskId, group: &Group, sorted: Sorted) -> Result<usize, SweepError> {
        let Sorted { orphans: mut strays, named } = sorted;
        for (fragment, row) in named {
            if self.has_all_copies(group, &row).await {
                strays.push(fragment);
            }
        }
        let ids = strays.iter().map(|stray| stray.id).collect();
        if strays.is_empty() || !self.driver.clear(disk, group, ids).await? {
            return Ok(0);
        }
        add(&self.figures.orphans, strays.len() as u64);
        add(&self.figures.orphan_bytes, strays.iter().map(|stray| u64::from(stray.stored_len)).sum());
        Ok(strays.len())
    }

    /// Reads the copy in each slot; reports those that are not as they should be.
    async fn has_all_copies(&self, group: &Group, row: &ExtentRow) -> bool {
        let checks = group.slots.iter().enumerate().map(|(index, slot)| async move {
            let Some(store) = &slot.store else { return false };
            let copy = store.check(group.fragment(row.id, row.layout, index)).await;
            let is_good = copy.as_ref().is_ok_and(|copy| copies::is_of(copy, row));
            if !is_good && !store.has_failed() {
                tracing::warn!(extent = %row.id, disk = %slot.disk, "found a bad copy; a disk that was offline may hold a good one");
                self.driver.bad_copy(BadCopy { row: *row, index, disk: slot.disk });
            }
            is_good
        });
        join_all(checks).await.into_iter().all(|is_good| is_good)
    }
}
