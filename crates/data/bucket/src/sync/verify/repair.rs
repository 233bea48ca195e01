//! Follows the blobs that are known to be missing or damaged, until they are put back or no longer needed.
//!
//! Placement detaches the extents of a missing blob that the disks still have, and they are uploaded again. From a damaged blob,
//! everything that can be read is moved to a new one. Either way only lost extents remain, and the blob dies with the last of them.

use std::collections::BTreeMap;
use std::time::Duration;

use namespace::{ObjectRow, ObjectState, PlacementQuery};
use types::{ExtentId, ObjectId};

use crate::blob;
use crate::presence::{self, Presence};
use crate::sync::{Shared, Trouble};

/// The record from which the next leader learns of damaged blobs, and the most that it names.
const RECORD: &str = "bucket/damaged";
const RECORDED_MAX: usize = 2_048;

/// The most damaged blobs whose rows a round reads, and the most that it looks for again.
const REVIEWED_MAX: usize = 1_024;
const RETRIED_MAX: usize = 4;

/// Extent rows per query.
const LOOK: u32 = 4_096;

#[derive(Default)]
pub(super) struct State {
    /// Where the reviews of rows and of objects continue.
    next_row: u64,
    next_object: u64,
    /// No blob is read whole before this time, once so many were.
    period_ends: Duration,
    whole_reads: usize,
    /// The blobs that were read whole, each with the time, and with its live bytes if nothing more can be saved from them.
    examined: BTreeMap<ObjectId, (Duration, Option<u32>)>,
}

/// At most `count` of these sorted IDs, beginning at `next` and wrapping around. `next` moves past them.
fn in_turn(mut ids: Vec<ObjectId>, next: &mut u64, count: usize) -> Vec<ObjectId> {
    let before = ids.partition_point(|id| id.0 < *next);
    ids.rotate_left(before);
    ids.truncate(count);
    *next = ids.last().map_or(0, |id| id.0.saturating_add(1));
    ids
}

impl Shared {
    /// Takes over what the last leader has found.
    pub(super) fn recall_damaged_blobs(&self) {
        let known: Vec<u64> = self.parts.driver.record(RECORD).unwrap_or_default();
        self.parts.driver.offload().damaged.extend(known.into_iter().map(ObjectId));
    }

    fn damaged_blobs(&self) -> Vec<ObjectId> {
        self.parts.driver.offload().damaged.iter().copied().collect()
    }

    fn forget_damage(&self, id: ObjectId) {
        let mut offload = self.parts.driver.offload();
        offload.damaged.remove(&id);
        offload.absent.remove(&id);
    }

    /// `newest` is the cut of the newest root.
    pub(super) async fn repair_blobs(&self, state: &mut State, newest: u64) -> Result<(), Trouble> {
        for id in in_turn(self.damaged_blobs(), &mut state.next_row, REVIEWED_MAX) {
            match self.object(id).await?.map(|object| object.state) {
                Some(ObjectState::Stored) => {}
                // A rebuild still needs it.
                Some(ObjectState::Dead(cut)) if cut >= newest => self.want_roots(1),
                _ => self.forget_damage(id),
            }
        }
        let mut outcome = Ok(());
        for id in in_turn(self.damaged_blobs(), &mut state.next_object, RETRIED_MAX) {
            if let Some(object) = self.object(id).await?.filter(|object| object.state == ObjectState::Stored)
            {
                outcome = self.examine_damaged(state, id, object).await.and(outcome);
            }
        }
        let damaged = self.damaged_blobs();
        state.examined.retain(|id, _| damaged.binary_search(id).is_ok());
        self.record_damaged(&damaged).await.and(outcome)
    }

    async fn record_damaged(&self, damaged: &[ObjectId]) -> Result<(), Trouble> {
        let (driver, ids) =
            (&self.parts.driver, Vec::from_iter(damaged.iter().take(RECORDED_MAX).map(|id| id.0)));
        if driver.record::<Vec<u64>>(RECORD).unwrap_or_default() == ids {
            return Ok(());
        }
        driver.put_record(RECORD, &ids).await.map_err(|error| Trouble::Passing(error.to_string()))
    }

    /// Finds out whether a blob has been put back, and otherwise saves what it can.
    async fn examine_damaged(
        &self,
        state: &mut State,
        id: ObjectId,
        object: ObjectRow,
    ) -> Result<(), Trouble> {
        let (bucket, period, now) = (&self.parts.bucket, self.parts.settings.collect_every, self.elapsed());
        if let Ok(found) = bucket.find_blob(id, object.bytes).await {
            self.note_blob(id, found).await?;
            if found == Presence::Absent {
                state.examined.remove(&id);
                return Ok(());
            }
        }
        if now >= state.period_ends {
            (state.period_ends, state.whole_reads) = (now + period, 0);
        }
        let (at, exhausted) = state.examined.get(&id).map_or((None, None), |(at, live)| (Some(*at), *live));
        if state.whole_reads == RETRIED_MAX || at.is_some_and(|at| now < at + period) {
            return Ok(());
        }
        state.whole_reads += 1;
        state.examined.insert(id, (now, exhausted));
        let whole = bucket.store.get(&bucket.name(id), None).await;
        if presence::judge(whole, |blob| blob::is_intact(&blob)) == Ok(Presence::Present) {
            self.forget_damage(id);
        } else if exhausted != Some(object.live) && self.salvage(id, &object).await? {
            state.examined.insert(id, (now, Some(object.live)));
        }
        Ok(())
    }

    /// Moves the extents of a blob that the disks or the blob itself still have to a new blob. Returns whether the others are lost.
    async fn salvage(&self, id: ObjectId, object: &ObjectRow) -> Result<bool, Trouble> {
        let mut extents = self.extents_in(id, object).await?;
        let unread: BTreeMap<ExtentId, bool> = self.upload(&extents, &[id]).await?.into_iter().collect();
        extents.retain(|extent| !unread.contains_key(extent));
        let is_saved = unread.is_empty() || self.upload(&extents, &[id]).await?.is_empty();
        Ok(is_saved && !unread.values().any(|may_return| *may_return))
    }

    /// The live extents of a blob, by the rows of its volume, because its own list may be damaged.
    async fn extents_in(&self, id: ObjectId, object: &ObjectRow) -> Result<Vec<ExtentId>, Trouble> {
        let (mut extents, mut after) = (Vec::new(), None);
        loop {
            let query = PlacementQuery::Extents { volume: object.volume, after, look: LOOK };
            let (rows, next) = self.ask_placement(query).await?.into_extents()?;
            extents.extend(
                rows.iter().filter(|row| row.blob.is_some_and(|at| at.object == id)).map(|row| row.id),
            );
            if next.is_none() {
                return Ok(extents);
            }
            after = next;
            // The rows are read on this thread.
            tokio::task::yield_now().await;
        }
    }
}
