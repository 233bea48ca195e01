//! Fills one slot of a group, by copying or recomputing the fragments that it lacks.
//!
//! The difficulty is concurrent writes: a writer with an old map does not know the new slot. So the fill first fences
//! every present disk of the group with the group's epoch. From then on, writers either write to the new slot too or,
//! if the group is closed for a move, cannot write at all. Everything that the slot lacks is therefore in the listings
//! of the complete slots.
//!
//! The fill compares the target with those slots one after another (`comparison.rs`), and copies what it lacks. Fragments of
//! uncommitted extents are copied too, because their commit may still arrive. Copies of extents that were deleted meanwhile
//! are removed again afterward. An extent without a good source holds up no other: the slot gets its good blocks (`damage.rs`).
//!
//! The cursor passes only fragments whose copies have finished. It is never stored, and is dropped when the epoch changes,
//! because the target may have missed writes since. That loses no work: what was copied has equal digests, and is not listed again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use device::IoError;
use extents::{Group, Slot};
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{ExtentRow, SlotState};
use store::{
    DiskId, Expected, ExtentKey, Fetch, FetchError, FragmentInfo, FragmentStore, ListError, ReadError, Recode,
};
use types::{Epoch, ExtentId, FragmentId};

use super::BackfillError;
use super::flow::{Flow, Length};
use crate::cleanup::{self, SweepError};
use crate::comparison::{Comparison, Member};
use crate::copies;
use crate::damage::carry::{Carry, Spots, complete_slots};
use crate::damage::is_damage;
use crate::driver::Driver;
use crate::plan::moves::Reason;
use crate::stats::{PlacementStats, add};

/// Fragments that are compared per call.
const BATCH: usize = 512;

/// The progress of a fill. It advances only past fragments whose copies have finished.
#[derive(Clone)]
pub(super) struct Cursor {
    epoch: Epoch,
    /// The index of the complete slot that is being compared. All before it are done.
    source: usize,
    comparison: Comparison,
}

/// One step of one slot.
pub(super) struct SlotFill {
    pub(super) driver: Arc<Driver>,
    pub(super) service: Arc<dyn MetaService>,
    pub(super) stats: Arc<PlacementStats>,
    pub(super) group: Group,
    pub(super) index: usize,
    /// The disk that is filled.
    pub(super) target: DiskId,
    pub(super) store: Option<Arc<dyn FragmentStore>>,
    /// Why the slot moves, if the target is its successor.
    pub(super) moves: Option<Reason>,
    pub(super) flow: Flow,
    pub(super) began: Duration,
}

impl SlotFill {
    /// Copies as much as the flow allows. Returns `None` once the slot has everything.
    pub(super) async fn step(self, cursor: Option<Cursor>) -> Result<Option<Cursor>, BackfillError> {
        let to = self.store.as_ref().ok_or(IoError::Gone)?;
        let mut cursor = match cursor.filter(|cursor| cursor.epoch == self.group.epoch) {
            Some(cursor) => cursor,
            None => self.begin(to.as_ref()).await?,
        };
        while let Some(next) = self.copy_listing(to, cursor).await? {
            if matches!(self.flow.length, Length::Bytes(_)) || !self.may_continue(0) {
                return Ok(Some(next));
            }
            cursor = next;
        }
        Ok(None)
    }

    /// Whether another copy may start after so many bytes.
    fn may_continue(&self, started: u64) -> bool {
        let has_more = match self.flow.length {
            Length::Bytes(most) => started < most,
            Length::Time(most) => self.driver.elapsed() < self.began + most,
        };
        has_more && !(self.is_rate_limited() && self.driver.is_throttled())
    }

    fn is_rate_limited(&self) -> bool {
        matches!(self.moves, Some(Reason::Disk | Reason::Spread))
    }

    /// Finds the next differences, and copies some or all of the missing fragments. Returns `None` if nothing is left to compare.
    async fn copy_listing(
        &self,
        to: &Arc<dyn FragmentStore>,
        mut cursor: Cursor,
    ) -> Result<Option<Cursor>, BackfillError> {
        let Some((source, from)) = self.sources().find(|(index, _)| *index >= cursor.source) else {
            return Ok(None);
        };
        if source != cursor.source {
            (cursor.source, cursor.comparison) = (source, Comparison::default());
        }
        let from = from.store.as_deref().ok_or(ListError::Io(IoError::Gone))?;
        let members =
            [Member::new(&self.group, source, from), Member::new(&self.group, self.index, to.as_ref())];
        let page = cursor.comparison.next(&members, 1, BATCH).await?;
        let missing = self.missing(to.as_ref(), &page.lists[0]).await?;
        let copied = self.copy_some(to, &missing).await?;
        // If every missing fragment was copied, the cursor skips to the end of the page.
        let last = copied.last().filter(|_| copied.len() < missing.len());
        cursor.comparison.advance(last.map_or(page.end, |last| ExtentKey::of(&last.id)));
        if cursor.comparison.is_done() {
            (cursor.source, cursor.comparison) = (source + 1, Comparison::default());
        }
        Ok(Some(cursor))
    }

    /// Fences the group.
    async fn begin(&self, to: &dyn FragmentStore) -> Result<Cursor, BackfillError> {
        let group = &self.group;
        let stores = group.present().filter_map(|(_, slot)| slot.store.as_deref());
        let skips = self.moves.is_some() && planted_bugs::is(planted_bugs::Bug::MoveWithoutFence);
        let stores = stores.chain(self.moves.map(|_| to)).filter(|_| !skips);
        let fences: Vec<_> = stores.map(|store| store.fence(group.id, group.epoch)).collect();
        join_all(fences).await.into_iter().collect::<Result<(), _>>()?;
        tracing::info!(group = %group.id, disk = %self.target, "re-replication of a slot begins");
        Ok(Cursor { epoch: group.epoch, source: 0, comparison: Comparison::default() })
    }

    /// Copies at least the first of these fragments, and returns those that it has copied.
    async fn copy_some<'a>(
        &self,
        to: &Arc<dyn FragmentStore>,
        fragments: &'a [FragmentInfo],
    ) -> Result<&'a [FragmentInfo], BackfillError> {
        if fragments.is_empty() {
            return Ok(fragments);
        }
        // The fragments of a partition without a leader are copied like those whose commit may still arrive.
        let known = |fragments: &[FragmentInfo]| -> Vec<FragmentInfo> {
            let known =
                fragments.iter().filter(|fragment| self.service.is_reachable(fragment.id.extent.volume));
            known.map(|fragment| FragmentInfo { id: self.name(fragment, self.index), ..*fragment }).collect()
        };
        let is_coded = self.group.redundancy().is_coded();
        let rows = &match is_coded {
            true => {
                let ids: Vec<ExtentId> = known(fragments).iter().map(|fragment| fragment.id.extent).collect();
                copies::live_rows(&*self.service, ids.into_iter()).await.map_err(SweepError::from)?
            }
            false => BTreeMap::new(),
        };
        let copy = |fragment: &'a FragmentInfo| {
            if self.is_rate_limited() {
                self.driver.charge(fragment.stored_len.into());
            }
            async move {
                match is_coded {
                    true => self.rebuild(to, fragment, rows).await,
                    false => self.copy(to, fragment).await,
                }
            }
        };
        let copied =
            &fragments[..self.flow.copy(fragments, |started| self.may_continue(started), copy).await?];
        // Checked after the copies were written: those of extents that have died meanwhile are deleted again.
        let orphans = cleanup::sort(&*self.service, &known(copied)).await?.orphans;
        if !orphans.is_empty() {
            to.delete(orphans.into_iter().map(|orphan| orphan.id).collect())
                .await
                .map_err(SweepError::from)?;
        }
        Ok(copied)
    }

    /// Copies a fragment from the first complete slot that can be read. If there is none, a disk that does not count for the
    /// group may still have a good copy.
    async fn copy(&self, to: &Arc<dyn FragmentStore>, fragment: &FragmentInfo) -> Result<(), BackfillError> {
        let mut sources: Vec<(usize, &Slot)> = self.sources().collect();
        let first = fragment.id.extent.counter % sources.len().max(1) as u64;
        sources.rotate_left(first as usize);
        let (mut away, mut is_deleted) = (None, true);
        for (source, slot) in sources {
            let from = self.name(fragment, source);
            let fetched = match &slot.store {
                Some(store) => self.copy_from(to, fragment, store, from).await?,
                None => Err(FetchError::Read(IoError::Gone.into())),
            };
            match fetched {
                Ok(()) => return Ok(()),
                Err(FetchError::Read(ReadError::NotFound(_))) => continue,
                // The unreachable disk may have a good copy, and may return.
                Err(FetchError::Read(ReadError::Io(IoError::Gone))) => away = Some(slot.disk),
                Err(error) => tracing::warn!(id = %from, disk = %slot.disk, %error, "cannot read a copy"),
            }
            is_deleted = false;
        }
        // The extent was reclaimed or relocated after it was listed.
        if is_deleted {
            return Ok(());
        }
        for (store, from) in copies::anywhere(&self.driver, fragment.id).await {
            if self.copy_from(to, fragment, &store, from).await?.is_ok() {
                return Ok(());
            }
        }
        if let Some(disk) = away {
            return Err(BackfillError::Away(disk));
        }
        self.carry_over(to, fragment, self.row_at(fragment.id).await?).await
    }

    /// Computes the slot's shard of the extent of `sibling`, unless the slot is moving and still has it. Without a row, the extent may
    /// yet be committed, so its shard is made too.
    async fn rebuild(
        &self,
        to: &Arc<dyn FragmentStore>,
        sibling: &FragmentInfo,
        rows: &BTreeMap<ExtentId, ExtentRow>,
    ) -> Result<(), BackfillError> {
        let (group, id) = (&self.group, self.name(sibling, self.index));
        let old =
            self.sources().find(|(index, _)| *index == self.index).and_then(|(_, slot)| slot.store.as_ref());
        if let Some(old) = old
            && self.copy_from(to, sibling, old, id).await?.is_ok()
        {
            return Ok(());
        }
        let row = rows.get(&id.extent).filter(|row| copies::is_at(id, row));
        let recode = copies::recode_of(id, group, sibling, row);
        let mut siblings = copies::sources_in(group, id.extent, id.layout);
        siblings.retain(|(_, other)| *other != id);
        let Err(error) = self.count(sibling, Arc::clone(to).recode(recode, siblings).await)? else {
            return Ok(());
        };
        let strays = copies::anywhere(&self.driver, id).await;
        if self.count(sibling, Arc::clone(to).recode(recode, strays).await)?.is_ok() {
            return Ok(());
        }
        let away =
            self.sources().find(|(_, slot)| slot.store.as_ref().is_none_or(|store| store.has_failed()));
        match (away, &error) {
            (Some((_, slot)), _) => return Err(BackfillError::Away(slot.disk)),
            (None, FetchError::Read(ReadError::Io(IoError::Gone))) => return Err(IoError::Gone.into()),
            (None, _) => {}
        }
        match self.row_at(id).await? {
            // Its write was never acknowledged, or it was reclaimed or relocated since it was listed.
            None if !is_damage(&error) => Ok(()),
            row => self.carry_over(to, sibling, row).await,
        }
    }

    /// The row that names a fragment's location, if its partition has a leader. A copy can be made without it.
    async fn row_at(&self, id: FragmentId) -> Result<Option<ExtentRow>, SweepError> {
        if !self.service.is_reachable(id.extent.volume) {
            return Ok(None);
        }
        let rows = copies::live_rows(&*self.service, [id.extent].into_iter()).await?;
        Ok(rows.into_values().find(|row| copies::is_at(id, row)))
    }

    /// Gives the slot every block that can be read of an extent that has no good source. What it then still lacks is on record
    /// before the slot counts as complete.
    async fn carry_over(
        &self,
        to: &Arc<dyn FragmentStore>,
        sibling: &FragmentInfo,
        row: Option<ExtentRow>,
    ) -> Result<(), BackfillError> {
        let (group, extent) = (&self.group, sibling.id.extent);
        let spot = (self.target, self.name(sibling, self.index));
        let Recode { stored_len, content_crc, .. } = copies::recode_of(spot.1, group, sibling, row.as_ref());
        let mut targets = complete_slots(group, extent, sibling.id.layout);
        targets.insert(spot, Some(Arc::clone(to)));
        let (driver, stats, expected) = (&*self.driver, &*self.stats, Expected { stored_len, content_crc });
        let carry = Carry { driver, stats, expected, targets, epoch: group.epoch, sources: Spots::new() };
        let carried = carry.run().await?;
        if let Some((_, error)) = carried.refused.iter().find(|(refused, _)| *refused == spot) {
            return Err(BackfillError::Put { disk: self.target, source: error.clone() });
        }
        if carried.is_whole(spot) {
            return self.count(sibling, Ok(())).map(drop);
        }
        if let Some(disk) = carried.away {
            return Err(BackfillError::Away(disk));
        }
        add(&self.stats.unfillable, 1);
        tracing::error!(%extent, "cannot re-replicate the whole extent: some blocks have no readable copy; retrying");
        Ok(())
    }

    /// Copies a fragment from another store. The inner error means that the source could not supply it.
    async fn copy_from(
        &self,
        to: &Arc<dyn FragmentStore>,
        fragment: &FragmentInfo,
        store: &Arc<dyn FragmentStore>,
        from: FragmentId,
    ) -> Result<Result<(), FetchError>, BackfillError> {
        let (id, stored_len) = (self.name(fragment, self.index), fragment.stored_len);
        let fetch =
            Fetch { id, epoch: self.group.epoch, from, stored_len, content_crc: None, replaces: false };
        self.count(fragment, Arc::clone(to).fetch(fetch, Arc::clone(store)).await)
    }

    /// Counts a fragment if it was written. The outer error is only for failures of the target disk.
    fn count(
        &self,
        fragment: &FragmentInfo,
        fetched: Result<(), FetchError>,
    ) -> Result<Result<(), FetchError>, BackfillError> {
        let bytes = u64::from(fragment.stored_len);
        match fetched {
            Ok(()) if self.moves.is_some() => add(&self.stats.moved_bytes, bytes),
            Ok(()) => {
                add(&self.stats.filled_fragments, 1);
                add(&self.stats.filled_bytes, bytes);
                add(&self.stats.fill_done, bytes);
            }
            Err(FetchError::Put(source)) => return Err(BackfillError::Put { disk: self.target, source }),
            Err(_) => {}
        }
        Ok(fetched)
    }

    /// The name of a fragment's copy in a slot.
    fn name(&self, fragment: &FragmentInfo, index: usize) -> FragmentId {
        self.group.fragment(fragment.id.extent, fragment.id.layout, index)
    }

    /// The complete slots.
    fn sources(&self) -> impl Iterator<Item = (usize, &Slot)> {
        self.group.present().filter(|(_, slot)| slot.state == SlotState::In)
    }

    /// Which of the fragments of another slot this one lacks.
    async fn missing(
        &self,
        to: &dyn FragmentStore,
        listed: &[FragmentInfo],
    ) -> Result<Vec<FragmentInfo>, ListError> {
        let there = to.have(listed.iter().map(|fragment| self.name(fragment, self.index)).collect()).await?;
        Ok(listed.iter().zip(there).filter(|(_, there)| !there).map(|(fragment, _)| *fragment).collect())
    }
}
