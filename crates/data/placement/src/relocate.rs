//! Moves extents from one group to another.
//!
//! 1. The target's disks fetch the extent under the open layout number, and verify it against its row.
//! 2. `Relocate` changes the rows that are still as they were read, if the layout is still open and the target unchanged.
//! 3. The fragments that the rows no longer name are deleted.
//!
//! An extent without a good copy moves with its good blocks, and its old fragments are left to `cleanup.rs`. An erasure-coded one
//! that has lost blocks stays.
//!
//! What an interrupted move leaves behind are strays, which `cleanup.rs` deletes once their layout is closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use device::IoError;
use extents::Group;
use futures_util::future::join_all;
use namespace::{BucketChange, ExtentRow, PlacementChange, SlotState};
use store::{BucketError, DiskId, Fetch, FetchError, FragmentStore, PutError, ReadError, Recode, Source};
use tokio::sync::Semaphore;
use types::{BLOCK, BlockSet, Errno, FragmentId, FragmentKind, GroupId, LayoutId, Redundancy};

use crate::damage::carry::{Carry, complete_slots, expected_of};
use crate::damage::is_damage;
use crate::driver::{Driver, DriverError};
use crate::offload::RecallError;
use crate::stats::{PlacementStats, add};
use crate::{copies, verify};

/// Extents that are copied to one group concurrently: group commit makes them durable with one flush.
const AT_ONCE: usize = 8;

/// The most extents that come from the bucket at a time, for all groups. Only these pass through this process; agents limit
/// the memory of the other copies.
const RECALLS_MAX: usize = 32;

/// The outcome of relocating a batch of extents.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Relocated {
    /// The stored bytes of the extents that were moved.
    pub(crate) bytes: u64,
    /// The number of extents with no remaining copy.
    pub(crate) lost: usize,
    /// The number of extents to retry later, because a disk is unavailable or full, or a group has changed.
    pub(crate) deferred: usize,
}

impl std::iter::Sum for Relocated {
    fn sum<I: Iterator<Item = Relocated>>(all: I) -> Relocated {
        all.fold(Relocated::default(), |sum, one| Relocated {
            bytes: sum.bytes + one.bytes,
            lost: sum.lost + one.lost,
            deferred: sum.deferred + one.deferred,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Copied {
    Done,
    /// Every target has a fragment, but some blocks could not be read.
    Partly,
    /// No source is free of bad blocks.
    Damaged,
    Lost,
    Deferred,
}

impl Copied {
    /// The outcome for an extent, given those of its fragments.
    fn worst(all: &[Copied]) -> Copied {
        [Copied::Deferred, Copied::Damaged, Copied::Lost]
            .into_iter()
            .find(|one| all.contains(one))
            .unwrap_or(Copied::Done)
    }
}

/// The space that an extent takes on each disk of a group of this redundancy, at most.
pub(crate) fn footprint(row: &ExtentRow, scheme: Redundancy) -> u64 {
    BLOCK + u64::from(scheme.fragment_len(row.stored_len)).next_multiple_of(BLOCK)
}

/// Relocates extents.
pub(crate) struct Relocator {
    driver: Arc<Driver>,
    stats: Arc<PlacementStats>,
    recalls: Semaphore,
}

impl Relocator {
    pub(crate) fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> Relocator {
        Relocator { driver, stats, recalls: Semaphore::new(RECALLS_MAX) }
    }

    /// Closes the open layout if it may have leftovers, so that those can be deleted. A running relocation is deferred by that.
    pub(crate) async fn tidy(&self) -> Result<(), DriverError> {
        // If this fails, the cleanup finds those fragments again.
        let Some(unsettled) = self.driver.hints().unsettled_layout.take() else { return Ok(()) };
        if self.driver.open_layout().await? <= unsettled {
            let mut layout = self.driver.relocation_layout.lock().await;
            *layout = Some(self.driver.close_layout(unsettled).await?);
        }
        Ok(())
    }

    /// An open layout that is higher than `highest`.
    async fn layout_above(&self, highest: LayoutId) -> Result<LayoutId, DriverError> {
        let mut layout = self.driver.relocation_layout.lock().await;
        if let Some(open) = layout.take().filter(|layout| highest < *layout) {
            return Ok(*layout.insert(open));
        }
        let open = self.driver.open_layout().await?;
        Ok(*layout.insert(self.driver.close_layout(open.max(highest)).await?))
    }

    /// Moves extents to a whole, open group. Of two calls for one extent, the second leaves strays.
    pub(crate) async fn relocate(&self, rows: &[ExtentRow], to: &Group) -> Result<Relocated, DriverError> {
        let Some(highest) = rows.iter().map(|row| row.layout).max() else { return Ok(Relocated::default()) };
        let layout = self.layout_above(highest).await?;
        let relocated = self.move_under(layout, rows, to).await;
        if !matches!(relocated, Ok((_, true))) {
            self.note_leftovers(layout, rows, to);
        }
        relocated.map(|(relocated, _)| relocated)
    }

    /// Moves an extent to a whole, open group from `strays`, which are the fragments of one other location, and deletes those.
    pub(crate) async fn relocate_strays(
        &self,
        row: &ExtentRow,
        strays: Vec<Source>,
        to: &Group,
    ) -> Result<Relocated, DriverError> {
        // The new fragments must not have the name of a stray, whose group ID may be in use again.
        let highest = strays.iter().map(|(_, id)| id.layout).fold(row.layout, Ord::max);
        let (layout, strays) = (self.layout_above(highest).await?, &strays);
        let copies = to.slots.iter().enumerate().map(|(index, slot)| async move {
            let Some(store) = &slot.store else { return Copied::Deferred };
            let (id, content_crc) = (to.fragment(row.id, layout, index), Some(row.content_crc));
            let recode =
                Recode { id, epoch: to.epoch, stored_len: row.stored_len, content_crc, replaces: true };
            match Arc::clone(store).recode(recode, strays.clone()).await {
                Ok(()) => Copied::Done,
                Err(FetchError::Put(error)) => self.refused(slot.disk, &error),
                Err(FetchError::Read(ReadError::Io(IoError::Gone))) => Copied::Deferred,
                Err(_) => Copied::Lost,
            }
        });
        let copied = Copied::worst(&join_all(copies).await);
        if copied == Copied::Done {
            self.commit(layout, vec![*row], to).await?;
        }
        let now = copies::live_rows(self.driver.service(), [row.id].into_iter()).await?;
        if now.get(&row.id).is_none_or(|now| (now.group, now.layout) != (to.id, layout)) {
            self.note_leftovers(layout, &[*row], to);
            let is_lost = copied == Copied::Lost;
            return Ok(Relocated { bytes: 0, lost: is_lost.into(), deferred: (!is_lost).into() });
        }
        // The sweep deletes what these leave behind.
        join_all(strays.iter().map(|(store, id)| store.delete(vec![*id]))).await;
        self.delete_old(row.group, &[*row]).await;
        add(&self.stats.recovered_bytes, row.stored_len.into());
        Ok(Relocated { bytes: row.stored_len.into(), ..Relocated::default() })
    }

    /// Schedules a cleanup of the disks involved in a relocation.
    fn note_leftovers(&self, layout: LayoutId, rows: &[ExtentRow], to: &Group) {
        let groups = rows.iter().filter_map(|row| self.driver.group(row.group)).chain([to.clone()]);
        let slots: Vec<_> =
            groups.flat_map(|group| group.slots.into_iter().map(move |slot| (slot.disk, group.id))).collect();
        let mut hints = self.driver.hints();
        hints.unclean.extend(slots);
        hints.unsettled_layout = hints.unsettled_layout.max(Some(layout));
    }

    /// Points the rows to their new copies, unless the layout, the group or a row has changed, or a copy is gone.
    async fn commit(&self, layout: LayoutId, copied: Vec<ExtentRow>, to: &Group) -> Result<(), DriverError> {
        // A disk may have returned from an older image during the batch. The audit ignores copies that the rows do not name yet.
        let extents = copies::in_all_slots(copied, layout, to).await;
        if extents.is_empty() {
            return Ok(());
        }
        match self
            .driver
            .change(PlacementChange::Relocate { layout, group: to.id, epoch: to.epoch, extents })
            .await
        {
            Err(DriverError::Refused(Errno::ESTALE)) => {
                self.driver.relocation_layout.lock().await.take_if(|open| *open == layout);
                Ok(())
            }
            done => done,
        }
    }

    /// Evicts extents that are in the bucket: removes the disk location from their rows, then deletes their fragments.
    /// Returns `false` if some rows have changed. The sweep deletes any leftovers.
    pub(crate) async fn evict(&self, rows: &[ExtentRow]) -> Result<bool, DriverError> {
        let changed = async {
            self.driver
                .change(PlacementChange::Bucket(BucketChange::Evict { extents: rows.to_vec() }))
                .await?;
            copies::live_rows(self.driver.service(), rows.iter().map(|row| row.id)).await
        };
        let now = changed.await;
        // Reclaim cannot find the fragments of an evicted extent that has died since, and the sweep can.
        for row in rows.iter().filter(|row| !now.as_ref().is_ok_and(|now| now.contains_key(&row.id))) {
            for slot in self.driver.group(row.group).iter().flat_map(|group| &group.slots) {
                self.driver.note_undeleted(slot.disk, [row.id]);
            }
        }
        let now = now?;
        let mut evicted = BTreeMap::<GroupId, Vec<ExtentRow>>::new();
        for row in rows.iter().filter(|row| now.get(&row.id).is_some_and(ExtentRow::is_offloaded)) {
            evicted.entry(row.group).or_default().push(*row);
        }
        join_all(evicted.iter().map(|(group, rows)| self.delete_old(*group, rows))).await;
        Ok(now.values().all(ExtentRow::is_offloaded))
    }

    /// Also returns whether no fragment was left behind.
    async fn move_under(
        &self,
        layout: LayoutId,
        rows: &[ExtentRow],
        to: &Group,
    ) -> Result<(Relocated, bool), DriverError> {
        let mut outcomes = Vec::new();
        for some in rows.chunks(AT_ONCE) {
            outcomes.extend(join_all(some.iter().map(|row| self.copy(row, to, layout))).await);
            if to.slots.iter().any(|slot| self.driver.presence().is_full(slot.disk, self.driver.elapsed())) {
                break;
            }
        }
        outcomes.resize(rows.len(), Copied::Deferred);
        for (row, outcome) in
            rows.iter().zip(&mut outcomes).filter(|(_, outcome)| **outcome == Copied::Damaged)
        {
            *outcome = self.carry_over(row, to, layout).await?;
        }
        let copied =
            rows.iter().zip(&outcomes).filter(|(_, one)| matches!(one, Copied::Done | Copied::Partly));
        let extents: Vec<ExtentRow> = copied.map(|(row, _)| *row).collect();
        self.commit(layout, extents, to).await?;
        let now = copies::live_rows(self.driver.service(), rows.iter().map(|row| row.id)).await?;
        let (mut relocated, mut moved) = (Relocated::default(), BTreeMap::<GroupId, Vec<ExtentRow>>::new());
        for (row, outcome) in rows.iter().zip(outcomes) {
            match now.get(&row.id) {
                Some(now) if now.layout > row.layout && outcome == Copied::Partly => {
                    relocated.bytes += u64::from(row.stored_len)
                }
                Some(now)
                    if now.layout > row.layout || planted_bugs::is(planted_bugs::Bug::DeleteUnrelocated) =>
                {
                    moved.entry(row.group).or_default().push(*row)
                }
                Some(_) if outcome == Copied::Lost => relocated.lost += 1,
                Some(_) => relocated.deferred += 1,
                None => {}
            }
        }
        relocated.bytes += moved.values().flatten().map(|row| u64::from(row.stored_len)).sum::<u64>();
        add(&self.stats.moved_bytes, to.redundancy().raw_bytes(relocated.bytes));
        let deleted = join_all(moved.iter().map(|(group, rows)| self.delete_old(*group, rows))).await;
        let is_clean = deleted.into_iter().all(|is_done| is_done)
            && moved.values().map(Vec::len).sum::<usize>() == rows.len();
        Ok((relocated, is_clean))
    }

    /// Puts a fragment on every slot of the target.
    async fn copy(&self, row: &ExtentRow, to: &Group, layout: LayoutId) -> Copied {
        let from = self.driver.group(row.group);
        if row.blob.is_some() && from.as_ref().is_none_or(|from| from.copies_held() == 0) {
            let slots: Vec<usize> = (0..to.slots.len()).collect();
            let _turn = self.recalls.acquire().await;
            return match self.driver.recall(row, to, layout, &slots).await {
                Ok(()) => Copied::Done,
                Err(RecallError::Read(BucketError::Lost(_))) if from.is_none() => Copied::Lost,
                Err(RecallError::Read(_)) => Copied::Deferred,
                Err(RecallError::Put(disk, error)) => self.refused(disk, &error),
            };
        }
        let Some(from) = from else { return Copied::Lost };
        let copies = to.slots.iter().enumerate().map(|(index, slot)| {
            let from = &from;
            async move {
                let Some(store) = &slot.store else { return Copied::Deferred };
                if from.redundancy().is_coded() || to.redundancy().is_coded() {
                    return self.recode(row, from, to, to.fragment(row.id, layout, index), store).await;
                }
                let mut sources: Vec<_> = from.present().collect();
                let first = (row.id.counter as usize + index) % sources.len().max(1);
                sources.rotate_left(first);
                sources.sort_by_key(|(_, source)| (source.state != SlotState::In, source.disk != slot.disk));
                let mut outcome = Copied::Lost;
                for (at, source) in sources {
                    let fetch = Fetch {
                        id: to.fragment(row.id, layout, index),
                        epoch: to.epoch,
                        from: from.fragment(row.id, row.layout, at),
                        stored_len: row.stored_len,
                        content_crc: Some(row.content_crc),
                        replaces: false,
                    };
                    let fetched = match &source.store {
                        Some(source) => Arc::clone(store).fetch(fetch, Arc::clone(source)).await,
                        None => Err(FetchError::Read(IoError::Gone.into())),
                    };
                    match fetched {
                        Ok(()) => return Copied::Done,
                        Err(FetchError::Put(error)) => return self.refused(slot.disk, &error),
                        Err(FetchError::Read(ReadError::Io(IoError::Gone))) => outcome = Copied::Deferred,
                        Err(error) if is_damage(&error) => {
                            outcome = Copied::worst(&[outcome, Copied::Damaged])
                        }
                        Err(_) => {}
                    }
                }
                self.unless_changed(from, outcome)
            }
        });
        Copied::worst(&join_all(copies).await)
    }

    /// Asks the disk of one target slot to compute its fragment.
    async fn recode(
        &self,
        row: &ExtentRow,
        from: &Group,
        to: &Group,
        id: FragmentId,
        store: &Arc<dyn FragmentStore>,
    ) -> Copied {
        let (stored_len, content_crc) = (row.stored_len, Some(row.content_crc));
        let recode = Recode { id, epoch: to.epoch, stored_len, content_crc, replaces: false };
        let mut sources = copies::sources_in(from, row.id, row.layout);
        // A whole copy on the same disk need not cross the network.
        sources
            .sort_by_key(|(other, source)| source.kind != FragmentKind::Data || !Arc::ptr_eq(other, store));
        match Arc::clone(store).recode(recode, sources).await {
            Ok(()) => Copied::Done,
            Err(FetchError::Put(error)) => self.refused(to.slots[usize::from(id.index)].disk, &error),
            Err(FetchError::Read(ReadError::Io(IoError::Gone))) => Copied::Deferred,
            Err(_) if !from.is_reachable() => Copied::Deferred,
            Err(error) => {
                self.unless_changed(from, if is_damage(&error) { Copied::Damaged } else { Copied::Lost })
            }
        }
    }

    /// Gives the target every block of an extent that can be read.
    async fn carry_over(&self, row: &ExtentRow, to: &Group, layout: LayoutId) -> Result<Copied, DriverError> {
        let (driver, stats, expected) = (&*self.driver, &*self.stats, expected_of(row));
        let Some(from) = driver.group(row.group) else { return Ok(Copied::Deferred) };
        // Its parity would be of no use at another location, although it may yet complete a shard that cannot be read now.
        if from.redundancy().is_coded() && verify::lost_blocks(&from, row).await != Some(BlockSet::EMPTY) {
            return Ok(Copied::Lost);
        }
        let (sources, targets) =
            (complete_slots(&from, row.id, row.layout), complete_slots(to, row.id, layout));
        let spots = Vec::from_iter(targets.keys().copied());
        let carried = Carry { driver, stats, expected, targets, epoch: to.epoch, sources }.run().await?;
        if let Some(((disk, _), error)) = carried.refused.first() {
            return Ok(self.refused(*disk, error));
        }
        Ok(match () {
            () if spots.iter().all(|spot| carried.is_whole(*spot)) => Copied::Done,
            () if carried.away.is_some() || !carried.behind.is_empty() => Copied::Deferred,
            () if spots.iter().all(|spot| carried.flaws.contains_key(spot)) => Copied::Partly,
            () => Copied::Lost,
        })
    }

    fn refused(&self, disk: DiskId, error: &PutError) -> Copied {
        if matches!(error, PutError::NoSpace(_)) {
            self.driver.presence().set_full(disk, self.driver.elapsed());
        }
        Copied::Deferred
    }

    /// A slot of the source may have moved to another disk meanwhile.
    fn unless_changed(&self, from: &Group, outcome: Copied) -> Copied {
        let is_same = self.driver.group(from.id).is_some_and(|now| now.epoch == from.epoch);
        if is_same { outcome } else { Copied::Deferred }
    }

    /// Deletes the fragments at the old location. `false` if some may be left.
    async fn delete_old(&self, group: GroupId, rows: &[ExtentRow]) -> bool {
        let Some(group) = self.driver.group(group) else { return true };
        let group = &group;
        let deletes = group.slots.iter().enumerate().map(|(index, slot)| async move {
            let ids = rows.iter().map(|row| group.fragment(row.id, row.layout, index)).collect();
            let store = slot.store.as_ref().filter(|store| !store.has_failed());
            let is_deleted = match store {
                Some(store) => store.delete(ids).await.is_ok(),
                None => false,
            };
            if !is_deleted {
                self.driver.note_undeleted(slot.disk, rows.iter().map(|row| row.id));
            }
            is_deleted || store.is_none()
        });
        join_all(deletes).await.into_iter().all(|is_done| is_done)
    }
}
