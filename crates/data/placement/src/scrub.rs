//! Scrub: reads every stored copy within a period, so that bit rot is found while another copy can repair it.

mod control;
mod schedule;
mod state;
mod task;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use device::IoError;
use extents::{BadCopy, Group, Placement, Slot, find_group};
use meta_client::{CallError, MetaService};
use namespace::{Answer, ExtentRow, Query, SlotState};
use store::{DiskId, FragmentStore, ReadError};
use types::{ExtentId, FragmentId, GroupId};

use crate::copies;

pub use control::ScrubControl;
pub use state::ScrubState;
pub use task::Scrubbing;

/// Fragments that are listed, and whose extent rows are read, per call.
const BATCH: usize = 64;

/// Bytes that one step reads; the last fragment may exceed it.
const STEP_BYTES: u64 = 1 << 20;

/// The parity of each erasure-coded extent is recomputed once in so many passes. That reads its shards over the network.
const PARITY_PASSES: u64 = 16;

/// For this many seconds after an error, a disk is not asked whether it has the copies found on other disks.
const AVOID_SECONDS: u64 = 300;

/// Why a step of a scrub failed. It can be retried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScrubError {
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The type of the metadata service's answer is not that of the query.
    #[error("unexpected response from the metadata service")]
    Protocol,
}

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// This many bytes were read.
    Bytes(u64),
    /// The step completed a pass.
    Pass,
}

/// Repeatedly reads every copy of every live extent, and verifies its header, blocks and content against the extent's
/// row.
///
/// Each bad copy, and each copy missing from a complete slot, is logged once per pass and reported to placement.
/// Placement repairs it, or else lists the affected files in the check. Fragments without a row are left to
/// [`Sweep`](crate::Sweep), because their extent may be about to commit.
///
/// An unreadable disk is deferred to a second round at the end of the pass, so it does not delay the others. If it
/// fails again, the pass skips it.
pub struct Scrub {
    placement: Arc<dyn Placement>,
    service: Arc<dyn MetaService>,
    state: ScrubState,
    batch: Option<Batch>,
    /// When each disk last failed a call, in seconds since 1970.
    errors: BTreeMap<DiskId, u64>,
    /// The disk whose answer is awaited.
    asking: Option<DiskId>,
}

/// Listed copies of the slot at the cursor.
struct Batch {
    disk: DiskId,
    /// The copies that are still to be read, in reverse order.
    rows: Vec<ExtentRow>,
    /// Copies that are missing from other slots.
    missing: Vec<BadCopy>,
    /// The last fragment of the listing.
    last: FragmentId,
}

impl Scrub {
    /// A scrub of the groups of `placement` that resumes at `state`.
    pub fn new(placement: Arc<dyn Placement>, service: Arc<dyn MetaService>, state: ScrubState) -> Scrub {
        Scrub { placement, service, state, batch: None, errors: BTreeMap::new(), asking: None }
    }

    /// Its progress.
    pub fn state(&self) -> &ScrubState {
        &self.state
    }

    /// The rate in bytes per second at which a pass takes no longer than `period`.
    pub fn rate(&self, period: Duration) -> u64 {
        schedule::rate(stored(&self.placement.groups()), period.as_secs())
    }

    /// Whether there are groups but none of their disks can be read, as when a new leader has not heard from any agent.
    fn has_no_disks(&self) -> bool {
        let groups = self.placement.groups();
        !groups.is_empty() && slots(&groups).all(|slot| readable(slot).is_none())
    }

    /// A disk that the second round would have to skip now.
    fn awaited(&self) -> Option<DiskId> {
        if !self.state.retrying {
            return None;
        }
        let groups = self.placement.groups();
        let is_awaited = |slot: &&Slot| readable(slot).is_none() && self.state.is_deferred(slot.disk);
        slots(&groups).find(is_awaited).map(|slot| slot.disk)
    }

    /// Reads about a MiB; `now` is in seconds since 1970. After an error, or if the future is dropped, the same fragments
    /// are read again.
    pub async fn step(&mut self, now: u64) -> Result<Scrubbed, ScrubError> {
        let groups = self.placement.groups();
        self.state.begin();
        let Some(group) = groups.get(groups.partition_point(|group| group.id.0 < self.state.group)) else {
            return Ok(self.end_round(now));
        };
        let batch = self.batch.take().filter(|_| group.id.0 == self.state.group);
        self.state.enter(group.id.0);
        let Some(slot) = group.slots.get(self.state.slot as usize) else {
            let Some(next) = group.id.0.checked_add(1) else { return Ok(self.end_round(now)) };
            self.state.enter(next);
            return Ok(Scrubbed::Bytes(0));
        };
        let before = self.state.bytes;
        match readable(slot) {
            _ if !self.state.is_due(slot.disk) => self.state.next_slot(),
            None => self.state.put_off(slot.disk),
            Some(store) => {
                let batch = match batch.filter(|batch| batch.disk == slot.disk) {
                    Some(batch) => Some(batch),
                    None => self.list(group, slot.disk, store, now).await?,
                };
                if let Some(batch) = batch {
                    self.batch = self.read(group, store, batch, now).await?;
                }
            }
        }
        Ok(Scrubbed::Bytes(self.state.bytes - before))
    }

    /// Treats the disk that a dropped step was waiting for as failed.
    fn timed_out(&mut self, now: u64) {
        let Some(disk) = self.asking.take() else { return };
        let groups = self.placement.groups();
        let group = find_group(&groups, GroupId(self.state.group));
        let slot = group.and_then(|group| group.slots.get(self.state.slot as usize));
        self.failed(disk, now, &"no answer");
        if slot.is_some_and(|slot| slot.disk == disk) {
            self.state.put_off(disk);
        }
    }

    fn failed(&mut self, disk: DiskId, now: u64, error: &dyn std::fmt::Display) {
        tracing::warn!(%disk, %error, "the scrub cannot read a disk; continuing with the others");
        self.errors.insert(disk, now);
    }

    fn end_round(&mut self, now: u64) -> Scrubbed {
        self.batch = None;
        if self.state.retry() {
            return Scrubbed::Bytes(0);
        }
        let ScrubState { bad_in_pass, fragments, bytes, skipped_disks, .. } = self.state;
        tracing::info!(fragments, bytes, bad = bad_in_pass, skipped_disks, "a scrub pass is complete");
        self.state.finish(now);
        self.errors.clear();
        Scrubbed::Pass
    }

    /// Lists the next live copies of the slot at the cursor. Moves on to the next slot if there are none.
    async fn list(
        &mut self,
        group: &Group,
        disk: DiskId,
        store: &dyn FragmentStore,
        now: u64,
    ) -> Result<Option<Batch>, ScrubError> {
        self.asking = Some(disk);
        let listed =
            store.list(group.id, self.state.after.as_deref().and_then(fragment_of_text), BATCH).await;
        self.asking = None;
        let listed = match listed {
            Ok(listed) => listed,
            Err(error) => {
                self.failed(disk, now, &error);
                self.state.put_off(disk);
                return Ok(None);
            }
        };
        let Some(last) = listed.last().map(|fragment| fragment.id) else {
            self.state.next_slot();
            return Ok(None);
        };
        let ids: BTreeSet<ExtentId> = listed.iter().map(|fragment| fragment.id.extent).collect();
        let live = self.rows(ids.into_iter().collect()).await?;
        let live: HashMap<ExtentId, ExtentRow> = live.into_iter().map(|row| (row.id, row)).collect();
        let at = self.state.slot as usize;
        let row_of = |id: FragmentId| {
            let row = *live.get(&id.extent)?;
            (row.group == group.id && id == group.fragment(row.id, row.layout, at)).then_some(row)
        };
        let rows: Vec<ExtentRow> = listed.iter().rev().filter_map(|fragment| row_of(fragment.id)).collect();
        let missing = self.missing(group, &rows, now).await;
        Ok(Some(Batch { disk, rows, missing, last }))
    }

    /// Copies in the slot at the cursor that are missing from other, complete slots. Each is reported once, by the first slot
    /// that has the extent.
    async fn missing(&mut self, group: &Group, here: &[ExtentRow], now: u64) -> Vec<BadCopy> {
        let at = self.state.slot as usize;
        let (mut missing, mut earlier) = (Vec::new(), vec![false; here.len()]);
        for (index, slot) in group.present().filter(|(index, _)| *index != at && !here.is_empty()) {
            let Some(store) = readable(slot).filter(|_| slot.state == SlotState::In) else { continue };
            if self.errors.get(&slot.disk).is_some_and(|failed| now.abs_diff(*failed) < AVOID_SECONDS) {
                continue;
            }
            self.asking = Some(slot.disk);
            let have =
                store.have(here.iter().map(|row| group.fragment(row.id, row.layout, index)).collect()).await;
            self.asking = None;
            let have = have.inspect_err(|error| self.failed(slot.disk, now, error)).unwrap_or_default();
            for ((has, row), earlier) in have.into_iter().zip(here).zip(&mut earlier) {
                *earlier |= has && index < at;
                if !has && !*earlier {
                    missing.push(BadCopy { row: *row, index, disk: slot.disk });
                }
            }
        }
        missing
    }

    /// Reads a step's worth of the batch, and returns what is left of it.
    async fn read(
        &mut self,
        group: &Group,
        store: &dyn FragmentStore,
        mut batch: Batch,
        now: u64,
    ) -> Result<Option<Batch>, ScrubError> {
        while let Some(copy) = batch.missing.pop() {
            self.report(copy, "the copy is missing").await?;
        }
        let (index, disk, until) = (self.state.slot as usize, batch.disk, self.state.bytes + STEP_BYTES);
        while self.state.bytes < until {
            let Some(row) = batch.rows.pop() else {
                self.state.after = Some(text_of_fragment(batch.last));
                return Ok(None);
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
                Err(error @ ReadError::Io(IoError::Gone)) => {
                    self.failed(disk, now, &error);
                    self.state.put_off(disk);
                    return Ok(None);
                }
                Err(error) => self.report(copy, &error.to_string()).await?,
            }
            self.state.after = Some(text_of_fragment(id));
            self.state.fragments += 1;
            self.state.bytes += u64::from(id.kind.len_for(row.stored_len));
        }
        Ok(Some(batch))
    }

    /// Compares the shards of some extents with each other and with their row. Each pass takes other extents.
    async fn check_parity(&mut self, group: &Group, index: usize, row: ExtentRow) -> Result<(), ScrubError> {
        let is_first = group
            .present()
            .find(|(_, slot)| readable(slot).is_some())
            .is_some_and(|(first, _)| first == index);
        if !is_first || !row.id.counter.wrapping_add(self.state.passes).is_multiple_of(PARITY_PASSES) {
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
        if self.rows(vec![row.id]).await? != [row] {
            return Ok(());
        }
        let groups = self.placement.groups();
        let Some(group) = find_group(&groups, row.group) else { return Ok(()) };
        if !group.slots.get(index).is_some_and(|slot| slot.disk == disk && slot.is_present()) {
            return Ok(());
        }
        self.state.bad_in_pass += 1;
        tracing::error!(extent = %row.id, group = %row.group, %disk, %why, "a stored copy is bad");
        self.placement.bad_copy(copy);
        Ok(())
    }

    async fn rows(&self, ids: Vec<ExtentId>) -> Result<Vec<ExtentRow>, ScrubError> {
        match self.service.read(Query::ExtentRows { ids }).await? {
            Answer::Extents(rows) => Ok(rows),
            _ => Err(ScrubError::Protocol),
        }
    }
}

fn slots(groups: &[Group]) -> impl Iterator<Item = &Slot> {
    groups.iter().flat_map(|group| &group.slots)
}

/// Bytes that are stored on all reachable disks of the groups.
fn stored(groups: &[Group]) -> u64 {
    let disks: BTreeMap<_, _> =
        slots(groups).filter_map(|slot| slot.store.as_ref().map(|store| (slot.disk, store))).collect();
    let spaces = disks.values().map(|store| store.grown_space());
    spaces.map(|space| space.total.saturating_sub(space.free)).sum()
}

/// The store of a slot that is present and works.
fn readable(slot: &Slot) -> Option<&dyn FragmentStore> {
    slot.store.as_deref().filter(|store| slot.is_present() && !store.has_failed())
}

fn text_of_fragment(id: FragmentId) -> String {
    hex::encode(id.to_bytes())
}

fn fragment_of_text(text: &str) -> Option<FragmentId> {
    let mut bytes = [0; 32];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    FragmentId::from_bytes(&bytes)
}
