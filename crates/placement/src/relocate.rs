//! Moves extents from one group to another.
//!
//! 1. The target's disks fetch the extent under the open layout number, and verify it against its row.
//! 2. `Relocate` changes the rows that are still as they were read, if the layout is still open and the target unchanged.
//! 3. The fragments that the rows no longer name are deleted.
//!
//! What an interrupted move leaves behind are strays, which `cleanup.rs` deletes once their layout is closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use device::IoError;
use extents::Group;
use futures_util::future::join_all;
use namespace::{BucketChange, ExtentRow, PlacementChange, SlotState};
use store::{BucketError, DiskId, Fetch, FetchError, FragmentStore, PutError, ReadError, Recode};
use tokio::sync::Mutex;
use types::{BLOCK, Errno, FragmentId, FragmentKind, GroupId, LayoutId};

use crate::copies;
use crate::driver::{Driver, DriverError};
use crate::figures::{Figures, add};
use crate::offload::RecallError;

/// Extents that are copied concurrently: group commit makes them durable with one flush.
const AT_ONCE: usize = 8;

/// What became of some extents.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Relocated {
    /// Stored bytes of those that were moved.
    pub(crate) bytes: u64,
    /// Those of which no copy is left.
    pub(crate) lost: usize,
    /// Those that may be moved later: a disk is away or full, or a group has changed.
    pub(crate) deferred: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Copied {
    Done,
    Lost,
    Deferred,
}

/// The space that one copy of an extent takes on a disk, at most.
pub(crate) fn footprint(row: &ExtentRow) -> u64 {
    BLOCK + u64::from(row.stored_len).next_multiple_of(BLOCK)
}

/// Relocates extents. There is one for each driver.
pub(crate) struct Relocator {
    driver: Arc<Driver>,
    figures: Arc<Figures>,
    /// The layout that this has opened, unless it may be closed by now.
    layout: Mutex<Option<LayoutId>>,
}

impl Relocator {
    pub(crate) fn new(driver: Arc<Driver>, figures: Arc<Figures>) -> Relocator {
        Relocator { driver, figures, layout: Mutex::new(None) }
    }

    /// Closes the open layout if it may have leftovers, so that those can be deleted. No relocation may be running.
    pub(crate) async fn tidy(&self) -> Result<(), DriverError> {
        // If this fails, the cleanup finds those fragments again.
        let Some(unsettled) = self.driver.hints().unsettled_layout.take() else { return Ok(()) };
        if self.driver.open_layout().await? <= unsettled {
            *self.layout.lock().await = Some(self.driver.close_layout(unsettled).await?);
        }
        Ok(())
    }

    /// An open layout that is higher than those of the rows.
    async fn layout_for(&self, rows: &[ExtentRow]) -> Result<LayoutId, DriverError> {
        let mut layout = self.layout.lock().await;
        match layout.take().filter(|layout| rows.iter().all(|row| row.layout < *layout)) {
            Some(open) => Ok(*layout.insert(open)),
            None => Ok(*layout.insert(self.driver.close_layout(self.driver.open_layout().await?).await?)),
        }
    }

    /// Moves extents to a whole, open group. An extent must not be in two calls at once.
    pub(crate) async fn relocate(&self, rows: &[ExtentRow], to: &Group) -> Result<Relocated, DriverError> {
        if rows.is_empty() {
            return Ok(Relocated::default());
        }
        let layout = self.layout_for(rows).await?;
        let relocated = self.move_under(layout, rows, to).await;
        if !matches!(relocated, Ok((_, true))) {
            let groups = rows.iter().filter_map(|row| self.driver.group(row.group)).chain([to.clone()]);
            let slots: Vec<_> = groups
                .flat_map(|group| group.slots.into_iter().map(move |slot| (slot.disk, group.id)))
                .collect();
            let mut hints = self.driver.hints();
            hints.unclean.extend(slots);
            hints.unsettled_layout = hints.unsettled_layout.max(Some(layout));
        }
        relocated.map(|(relocated, _)| relocated)
    }

    /// Deletes the fragments of extents that are in the bucket, after their rows have let go of them. `false` if some rows have changed.
    /// The sweep deletes what this leaves behind.
    pub(crate) async fn evict(&self, rows: &[ExtentRow]) -> Result<bool, DriverError> {
        self.driver.change(PlacementChange::Bucket(BucketChange::Evict { extents: rows.to_vec() })).await?;
        let now = copies::live_rows(self.driver.service(), rows.iter().map(|row| row.id)).await?;
        let mut evicted = BTreeMap::<GroupId, Vec<ExtentRow>>::new();
        // Reclaim cannot find the fragments of an evicted extent that has died since, and the sweep can.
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
        let copied = rows.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Copied::Done);
        let extents: Vec<ExtentRow> = copied.map(|(row, _)| *row).collect();
        if !extents.is_empty() {
            match self
                .driver
                .change(PlacementChange::Relocate { layout, group: to.id, epoch: to.epoch, extents })
                .await
            {
                Err(DriverError::Refused(Errno::ESTALE)) => *self.layout.lock().await = None,
                done => done?,
            }
        }
        let now = copies::live_rows(self.driver.service(), rows.iter().map(|row| row.id)).await?;
        let (mut relocated, mut moved) = (Relocated::default(), BTreeMap::<GroupId, Vec<ExtentRow>>::new());
        for (row, outcome) in rows.iter().zip(outcomes) {
            match now.get(&row.id) {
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
        relocated.bytes = moved.values().flatten().map(|row| u64::from(row.stored_len)).sum();
        add(&self.figures.moved_bytes, to.redundancy().raw_bytes(relocated.bytes));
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
                        Err(_) => {}
                    }
                }
                self.unless_changed(from, outcome)
            }
        });
        let copies = join_all(copies).await;
        [Copied::Deferred, Copied::Lost]
            .into_iter()
            .find(|outcome| copies.contains(outcome))
            .unwrap_or(Copied::Done)
    }

    /// Has the disk of one slot of the target compute its fragment.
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
            Err(_) => self.unless_changed(from, Copied::Lost),
        }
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
            match slot.store.as_ref().filter(|store| !store.has_failed()) {
                Some(store) => store.delete(ids).await.is_ok(),
                None => true,
            }
        });
        join_all(deletes).await.into_iter().all(|is_done| is_done)
    }
}
