//! Gives groups a new complete slot from whatever all disks hold of them.
//!
//! One working disk of each group, a Filling slot or a successor, receives every copy that can be found. Then the group's
//! extent rows are compared with that disk. It becomes the only complete slot if nothing is missing, or the loss is accepted.
//! With an erasure code it gets the shards of its slot, and becomes one more complete slot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use namespace::{Command, ExtentRow, PlacementChange, SlotState, Successor};
use parking_lot::Mutex;
use store::{DiskId, FragmentStore};
use types::GroupId;

use super::each_extent_in;
use super::search::{Restoring, Search};
use crate::cleanup::SweepError;
use crate::copies;
use crate::driver::Driver;
use crate::plan::targets::{Purpose, Targets};
use crate::presence::Successors;
use crate::records::RESTORE_COMPLETE;
use crate::stats::PlacementStats;
use crate::view::View;

/// The result of a salvage.
#[derive(Default, Debug)]
pub(super) struct Salvaged {
    /// Extents that were found on no disk, and their stored bytes.
    pub(super) missing: u64,
    pub(super) missing_bytes: u64,
    /// Groups for which there is no disk.
    pub(super) without_target: usize,
    pub(super) search: Search,
}

/// The disk that receives a group's copies.
struct Target {
    group: extents::Group,
    index: usize,
    disk: DiskId,
    store: Arc<dyn FragmentStore>,
}

pub(super) struct Salvage<'a> {
    pub(super) driver: &'a Driver,
    pub(super) stats: &'a PlacementStats,
}

impl Salvage<'_> {
    /// Salvages `groups`. With `restoring`, the strays of all other groups are looked at too, and homeless ones get
    /// another group. `accepts_loss` is asked at the end.
    pub(super) async fn run(
        &self,
        groups: &BTreeSet<GroupId>,
        restoring: Option<Restoring<'_>>,
        accepts_loss: &(dyn Fn() -> bool + Sync),
    ) -> Result<Salvaged, SweepError> {
        let search_all = restoring.is_some();
        if groups.is_empty() && !search_all {
            return Ok(Salvaged::default());
        }
        self.set_successors(groups).await?;
        let view = self.driver.view();
        let targets: BTreeMap<GroupId, Target> =
            groups.iter().filter_map(|id| Some((*id, target(&view, *id)?))).collect();
        for Target { group, store, .. } in targets.values() {
            let working = group.present().filter(|(_, slot)| self.driver.presence().works(slot.disk));
            let stores: Vec<_> = working.filter_map(|(_, slot)| slot.store.as_ref()).chain([store]).collect();
            for store in stores {
                store.fence(group.id, group.epoch).await.map_err(store::ListError::from)?;
            }
        }
        // Until all data was found after a restore, copies may lie in any group.
        let has_moved =
            search_all || self.driver.record(RESTORE_COMPLETE).unwrap_or(0) != self.driver.state().restored;
        let search = self.gather(&view, &targets.keys().copied().collect(), has_moved, restoring).await?;
        let missing = self.count_missing(&targets).await?;
        let mut salvaged =
            Salvaged { without_target: groups.len() - targets.len(), search, ..Salvaged::default() };
        for (id, Target { group, disk, .. }) in &targets {
            let (extents, bytes) = missing.get(id).copied().unwrap_or_default();
            (salvaged.missing, salvaged.missing_bytes) =
                (salvaged.missing + extents, salvaged.missing_bytes + bytes);
            // The search may have taken long. A disk that has returned meanwhile is the better copy.
            let stays = |slot: &extents::Slot| {
                let works = self.driver.presence().works(slot.disk);
                let is_failing = view.find_disk(slot.disk).is_some_and(|disk| view.disks[disk].is_failing());
                slot.state == SlotState::In && works && !is_failing
            };
            if (extents == 0 || accepts_loss())
                && group.slots.iter().filter(|slot| stays(slot)).count() < group.needed.into()
            {
                let salvage = PlacementChange::Salvage { group: *id, epoch: group.epoch, disk: disk.0 };
                self.driver.try_change(Command::Placement(salvage)).await?;
            }
        }
        Ok(salvaged)
    }

    /// Gives a successor to each group that has no target yet.
    async fn set_successors(&self, groups: &BTreeSet<GroupId>) -> Result<(), SweepError> {
        let view = self.driver.view();
        let (mut targets, mut commands) = (Targets::new(&view), Vec::new());
        for group in
            groups.iter().filter(|id| target(&view, **id).is_none()).filter_map(|id| view.find_group(*id))
        {
            let is_lost = |disk: usize| !view.disks[disk].works || view.disks[disk].is_failing();
            let mut complete = (0..group.slots.len()).filter(|index| {
                group.slots[*index].state == SlotState::In && is_lost(group.slots[*index].disk)
            });
            let found = complete.find_map(|index| {
                Some((index, targets.assign(group, index, Purpose::Rebuild(Successors::Any))?))
            });
            commands.extend(found.map(|(index, disk)| {
                let successor = Some(Successor { index: index as u8, disk: view.disks[disk].id.0 });
                Command::Placement(PlacementChange::CloseGroup { group: group.id, successor })
            }));
        }
        for command in commands {
            self.driver.try_change(command).await?;
        }
        Ok(())
    }

    /// For each group, the live extents that its target and the bucket lack, and their bytes.
    async fn count_missing(
        &self,
        targets: &BTreeMap<GroupId, Target>,
    ) -> Result<BTreeMap<GroupId, (u64, u64)>, SweepError> {
        let missing = Mutex::new(BTreeMap::new());
        if !targets.is_empty() && !planted_bugs::is(planted_bugs::Bug::SalvageUnchecked) {
            let groups = targets.keys().copied().collect();
            each_extent_in(self.driver, &groups, |rows| self.count_page(targets, rows, &missing)).await?;
        }
        Ok(missing.into_inner())
    }

    async fn count_page(
        &self,
        targets: &BTreeMap<GroupId, Target>,
        mut rows: Vec<ExtentRow>,
        missing: &Mutex<BTreeMap<GroupId, (u64, u64)>>,
    ) -> Result<(), SweepError> {
        rows.sort_by_key(|row| row.group);
        let pages: Vec<&[ExtentRow]> = rows.chunk_by(|a, b| a.group == b.group).collect();
        for rows in pages {
            let Target { group, index, store, .. } = &targets[&rows[0].group];
            let there = store
                .have(rows.iter().map(|row| group.fragment(row.id, row.layout, *index)).collect())
                .await?;
            let lacking: Vec<_> =
                rows.iter().zip(there).filter(|(_, there)| !there).map(|(row, _)| *row).collect();
            self.driver.fall_back_to_bucket(&lacking).await?;
            let still_alive =
                copies::live_rows(self.driver.service(), lacking.into_iter().map(|row| row.id)).await?;
            let mut missing = missing.lock();
            for row in still_alive.values().filter(|row| row.group == group.id) {
                let (extents, bytes) = missing.entry(group.id).or_default();
                (*extents, *bytes) = (*extents + 1, *bytes + u64::from(row.stored_len));
            }
        }
        Ok(())
    }
}

/// The Filling slot or successor of a group that has most of it, and space for more.
fn target(view: &View, id: GroupId) -> Option<Target> {
    let group = view.find_group(id)?;
    let usable = group.receivers().filter(|(_, disk)| {
        let disk = &view.disks[*disk];
        disk.works && !disk.is_full && !disk.is_failing()
    });
    let (index, disk) = usable.max_by_key(|(_, disk)| view.disks[*disk].bytes_of(id))?;
    let disk = &view.disks[disk];
    Some(Target { group: view.joined(group), index, disk: disk.id, store: disk.store.clone()? })
}
