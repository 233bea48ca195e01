//! The scrub of one disk: lists its slots in the order of their groups, and verifies each live copy.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use device::IoError;
use extents::{BadCopy, Group, Placement, Slot, find_group};
use meta_client::MetaService;
use namespace::{ExtentRow, Query, SlotState};
use parking_lot::Mutex;
use store::{DiskId, FragmentStore, ReadError};
use types::{ExtentId, FragmentId};

use super::{AVOID_SECONDS, ScrubError};
use crate::copies;

/// Fragments that are listed, and whose extent rows are read, per call.
const BATCH: usize = 64;

/// Bytes that one step reads; the last fragment may exceed it.
const STEP_BYTES: u64 = 1 << 20;

/// The parity of each erasure-coded extent is recomputed once in so many passes. That reads its shards over the network.
const PARITY_PASSES: u64 = 16;

/// What the readers of all disks share.
pub(super) struct Context {
    pub placement: Arc<dyn Placement>,
    pub service: Arc<dyn MetaService>,
    /// When each disk last failed a call, in seconds since 1970.
    pub errors: Mutex<BTreeMap<DiskId, u64>>,
}

/// How far a pass has read a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Cursor {
    /// The disk's slots in all earlier groups are done.
    pub group: u32,
    /// The fragment of that group that was read last.
    pub after: Option<FragmentId>,
}

impl Cursor {
    /// The group and the index of a disk's slot at the cursor, or of its next one.
    pub fn slot(self, groups: &[Group], disk: DiskId) -> Option<(&Group, usize)> {
        let rest = &groups[groups.partition_point(|group| group.id.0 < self.group)..];
        rest.iter().find_map(|group| Some((group, group.slots.iter().position(|slot| slot.disk == disk)?)))
    }
}

/// How a step of a disk ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    More,
    Done,
    /// The slot at the cursor is absent, or its disk is.
    Unavailable,
    /// The disk has failed a call, or has not answered it in time.
    Failed,
}

/// What steps have read and found.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    pub fragments: u64,
    pub bytes: u64,
    pub bad: u64,
}

/// The reader of one disk in one pass.
pub(super) struct DiskScrub {
    context: Arc<Context>,
    pub disk: DiskId,
    /// The number of completed passes.
    passes: u64,
    pub cursor: Cursor,
    /// What the scrub has not counted yet.
    pub tally: Tally,
    batch: Option<Batch>,
    /// The disk whose answer is awaited.
    asking: Option<DiskId>,
}

/// Listed copies of the slot at the cursor.
struct Batch {
    index: usize,
    /// The copies that are still to be read, in reverse order.
    rows: Vec<ExtentRow>,
    /// Copies that are missing from other slots.
    missing: Vec<BadCopy>,
    /// The last fragment of the listing.
    last: FragmentId,
}

impl DiskScrub {
    pub fn new(context: Arc<Context>, disk: DiskId, passes: u64, cursor: Cursor) -> DiskScrub {
        DiskScrub { context, disk, passes, cursor, tally: Tally::default(), batch: None, asking: None }
    }

    /// Reads about a MiB. After an error, or if the future is dropped, the fragments after the cursor are listed again.
    pub async fn step(&mut self, now: u64) -> Result<Outcome, ScrubError> {
        let groups = self.context.placement.groups();
        let Some((group, index)) = self.cursor.slot(&groups, self.disk) else { return Ok(Outcome::Done) };
        let batch = self.batch.take().filter(|batch| (batch.last.group, batch.index) == (group.id, index));
        if group.id.0 != self.cursor.group {
            self.cursor = Cursor { group: group.id.0, after: None };
        }
        let Some(store) = readable(&group.slots[index]) else { return Ok(Outcome::Unavailable) };
        if let Some(batch) = batch {
            return self.read(group, store, batch, now).await;
        }
        self.asking = Some(self.disk);
        let listed = store.list(group.id, self.cursor.after, BATCH).await;
        self.asking = None;
        let ids: Vec<FragmentId> = match listed {
            Ok(listed) => listed.iter().map(|fragment| fragment.id).collect(),
            Err(error) => return Ok(self.failed(self.disk, now, &error)),
        };
        let Some(&last) = ids.last() else {
            let Some(next) = group.id.0.checked_add(1) else { return Ok(Outcome::Done) };
            self.cursor = Cursor { group: next, after: None };
            return Ok(Outcome::More);
        };
        let rows = self.context.live_copies(group, index, &ids).await?;
        let missing = self.missing(group, index, &rows, now).await;
        self.read(group, store, Batch { index, rows, missing, last }, now).await
    }

    /// Treats the disk that a dropped step was waiting for as failed.
    pub fn timed_out(&mut self, now: u64) -> Outcome {
        self.asking.take().map_or(Outcome::More, |disk| self.failed(disk, now, &"no answer"))
    }

    /// Notes a failed call to a disk, and returns what that means for this reader.
    fn failed(&self, disk: DiskId, now: u64, error: &dyn std::fmt::Display) -> Outcome {
        tracing::warn!(%disk, %error, "the scrub cannot read a disk; continuing with the others");
        self.context.errors.lock().insert(disk, now);
        if disk == self.disk { Outcome::Failed } else { Outcome::More }
    }

    /// Copies in slot `at` that are missing from other, complete slots. Each is reported once, by the first slot that has the
    /// extent.
    async fn missing(&mut self, group: &Group, at: usize, here: &[ExtentRow], now: u64) -> Vec<BadCopy> {
        let (mut missing, mut earlier) = (Vec::new(), vec![false; here.len()]);
        for (index, slot) in group.present().filter(|(index, _)| *index != at && !here.is_empty()) {
            let Some(store) = readable(slot).filter(|_| slot.state == SlotState::In) else { continue };
            let failed = self.context.errors.lock().get(&slot.disk).copied();
            if failed.is_some_and(|failed| now.abs_diff(failed) < AVOID_SECONDS) {
                continue;
            }
            self.asking = Some(slot.disk);
            let have =
                store.have(here.iter().map(|row| group.fragment(row.id, row.layout, index)).collect()).await;
            self.asking = None;
            let have = have.inspect_err(|error| _ = self.failed(slot.disk, now, error)).unwrap_or_default();
            for ((has, row), earlier) in have.into_iter().zip(here).zip(&mut earlier) {
                *earlier |= has && index < at;
                if !has && !*earlier {
                    missing.push(BadCopy { row: *row, index, disk: slot.disk });
                }
            }
        }
        missing
    }

    /// Reads a step's worth of the batch, and keeps what is left of it.
    async fn read(
        &mut self,
        group: &Group,
        store: &dyn FragmentStore,
        mut batch: Batch,
        now: u64,
    ) -> Result<Outcome, ScrubError> {
        while let Some(copy) = batch.missing.pop() {
            self.report(copy, "the copy is missing").await?;
        }
        let (index, disk, until) = (batch.index, self.disk, self.tally.bytes + STEP_BYTES);
        while self.tally.bytes < until {
            let Some(row) = batch.rows.pop() else {
                self.cursor.after = Some(batch.last);
                return Ok(Outcome::More);
            };
            let id = group.fragment(row.id, row.layout, index);
            self.asking = Some(disk);
            let checked = store.check(id).await;
            self.asking = None;
            let copy = BadCopy { row, index, disk };
            match checked {
                Ok(whole) if copies::is_of(&whole, group, &row) => {
                    self.check_parity(group, index, row).await?
                }
                Ok(_) => self.report(copy, "the content does not match the extent's metadata").await?,
                Err(error @ ReadError::Io(IoError::Gone)) => return Ok(self.failed(disk, now, &error)),
                Err(error) => self.report(copy, &error.to_string()).await?,
            }
            self.cursor.after = Some(id);
            self.tally.fragments += 1;
            self.tally.bytes += u64::from(id.kind.len_for(row.stored_len));
        }
        self.batch = Some(batch);
        Ok(Outcome::More)
    }

    /// Compares the shards of some extents with each other and with their row. Each pass takes other extents.
    async fn check_parity(&mut self, group: &Group, index: usize, row: ExtentRow) -> Result<(), ScrubError> {
        let is_first = group
            .present()
            .find(|(_, slot)| readable(slot).is_some())
            .is_some_and(|(first, _)| first == index);
        if !is_first || !row.id.counter.wrapping_add(self.passes).is_multiple_of(PARITY_PASSES) {
            return Ok(());
        }
        for index in copies::wrong_shards(group, &row).await {
            let copy = BadCopy { row, index, disk: group.slots[index].disk };
            self.report(copy, "the shard does not match the others and the extent's metadata").await?;
        }
        Ok(())
    }

    /// Reports a bad copy, unless its extent was deleted or relocated, or its slot has changed hands, since the listing.
    async fn report(&mut self, copy: BadCopy, why: &str) -> Result<(), ScrubError> {
        let BadCopy { row, index, disk } = copy;
        if self.context.rows(vec![row.id]).await? != [row] {
            return Ok(());
        }
        let groups = self.context.placement.groups();
        let Some(group) = find_group(&groups, row.group) else { return Ok(()) };
        if !group.slots.get(index).is_some_and(|slot| slot.disk == disk && slot.is_present()) {
            return Ok(());
        }
        self.tally.bad += 1;
        tracing::error!(extent = %row.id, group = %row.group, %disk, %why, "a stored copy is bad");
        self.context.placement.bad_copy(copy);
        Ok(())
    }
}

impl Context {
    /// The rows that name these fragments of a slot, in reverse order.
    async fn live_copies(
        &self,
        group: &Group,
        index: usize,
        listed: &[FragmentId],
    ) -> Result<Vec<ExtentRow>, ScrubError> {
        let ids: BTreeSet<ExtentId> = listed.iter().map(|id| id.extent).collect();
        let live = self.rows(ids.into_iter().collect()).await?;
        let live: HashMap<ExtentId, ExtentRow> = live.into_iter().map(|row| (row.id, row)).collect();
        let row_of = |id: &FragmentId| {
            let row = *live.get(&id.extent)?;
            (row.group == group.id && *id == group.fragment(row.id, row.layout, index)).then_some(row)
        };
        Ok(listed.iter().rev().filter_map(row_of).collect())
    }

    async fn rows(&self, ids: Vec<ExtentId>) -> Result<Vec<ExtentRow>, ScrubError> {
        Ok(self.service.read(Query::ExtentRows { ids }).await?.into_extents()?)
    }
}

/// The store of a slot that is present and works.
pub(super) fn readable(slot: &Slot) -> Option<&dyn FragmentStore> {
    slot.store.as_deref().filter(|store| slot.is_present() && !store.has_failed())
}
