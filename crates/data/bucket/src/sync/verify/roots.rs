//! Verifies the roots, and the objects with metadata that they name.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use futures_util::future::join_all;
use object::ObjectError;
use types::ObjectId;

use super::{AT_ONCE, Walk, head_start};
use crate::objects::{self, ROOTS, RecoveryPoint, Slot};
use crate::presence::{self, Presence};
use crate::sync::{Shared, Trouble};

/// The objects whose header a round reads.
const HEADERS: usize = 32;

/// The most objects that a round reads whole, and the bytes that it may spend on that, on average.
const WHOLE_MAX: usize = 4;
const WHOLE_BYTES: i64 = 64 << 10;

/// The root of this cluster in each slot, if it has one.
pub(super) type Slots = Vec<Option<RecoveryPoint>>;

pub(super) fn newest_cut(slots: &Slots) -> u64 {
    slots.iter().flatten().map(|root| root.cut).max().unwrap_or(0)
}

fn named(slots: &Slots) -> BTreeSet<ObjectId> {
    slots.iter().flatten().flat_map(RecoveryPoint::objects).map(ObjectId).collect()
}

#[derive(Default)]
pub(super) struct State {
    pub(super) walk: Walk,
    /// Whether this leader has chosen where its walk and its whole reads begin.
    has_begun: bool,
    /// The last object that was read whole, and the bytes that may still be read. A large object makes them negative.
    last_whole: Option<u64>,
    credit: i64,
    /// The highest cut that each slot was seen to have.
    cuts: [u64; ROOTS],
    lost_slots: BTreeSet<usize>,
    /// The lost objects that roots still name.
    lost: BTreeSet<ObjectId>,
}

impl State {
    /// Gives a new leader its [`head_start`] among the objects.
    fn begin(&mut self, all: &BTreeSet<ObjectId>, round_number: u64) {
        if self.has_begun || all.is_empty() {
            return;
        }
        let last_skipped = |share: usize| {
            let skipped = head_start(all.len() as u64, share as u64, round_number) as usize;
            all.iter().take(skipped).next_back().map(|id| id.0)
        };
        self.walk.next = last_skipped(HEADERS).map_or(0, |id| id + 1);
        // The first round is certain to read only one object whole.
        self.last_whole = last_skipped(1);
        self.has_begun = true;
    }
}

impl Shared {
    /// Fails unless the prefix is this cluster's. A lost owner is written again.
    pub(super) async fn read_roots(&self) -> Result<Slots, Trouble> {
        self.confirm_owner().await?;
        let bucket = &self.parts.bucket;
        let ours = |slot| match slot {
            Slot::Root(root) if root.cluster == bucket.cluster => Some(root),
            _ => None,
        };
        Ok(objects::roots(bucket.store.as_ref(), &self.parts.key).await?.into_iter().map(ours).collect())
    }

    pub(super) async fn verify_metadata(&self, state: &mut State, slots: &Slots) -> Result<(), Trouble> {
        self.verify_slots(state, slots);
        let all = named(slots);
        state.begin(&all, self.round_number());
        state.lost.retain(|id| all.contains(id));
        state.walk.unanswered.retain(|id, _| all.contains(id));
        let (mut suspects, mut outcome) = (Vec::new(), Ok(()));
        for (id, found) in self.look_for_metadata(state, &all).await {
            match state.walk.settle(id, found) {
                Ok(Presence::Present) => {}
                Ok(Presence::Absent | Presence::Damaged) => suspects.push(id),
                Err(error) => outcome = Err(error.into()),
            }
        }
        let replaced = self.replace_metadata(state, suspects).await;
        self.publish(state);
        replaced.and(outcome)
    }

    /// Requests new roots for the slots that are missing, damaged or outdated. A slot that never had a root does not count as lost.
    fn verify_slots(&self, state: &mut State, slots: &Slots) {
        // A late PUT, or a bucket that was rolled back, can put older roots in place of the newest.
        let is_set_back = state.cuts.iter().any(|cut| *cut > newest_cut(slots));
        for (slot, (root, seen)) in slots.iter().zip(&mut state.cuts).enumerate() {
            let cut = root.as_ref().map_or(0, |root| root.cut);
            if cut >= *seen || root.is_some() && !is_set_back {
                state.lost_slots.remove(&slot);
            } else if state.lost_slots.insert(slot) {
                self.note_lost(&format!("root/{slot}"));
            }
            *seen = cut.max(*seen);
        }
        let wanted = slots.iter().filter(|root| root.is_none()).count().max(state.lost_slots.len());
        if wanted > 0 {
            self.want_roots(wanted);
        }
        self.publish(state);
    }

    async fn look_for_metadata(
        &self,
        state: &mut State,
        all: &BTreeSet<ObjectId>,
    ) -> Vec<(ObjectId, Result<Presence, ObjectError>)> {
        let (bucket, began, mut found) = (&self.parts.bucket, self.elapsed(), Vec::new());
        let mut ahead = all.range(ObjectId(state.walk.next)..).copied();
        let mut ids: BTreeSet<ObjectId> = ahead.by_ref().take(HEADERS).collect();
        let next = ahead.next().map(|id| id.0);
        ids.extend(state.walk.unanswered.keys());

        state.credit = (state.credit + WHOLE_BYTES).min(WHOLE_BYTES);
        let later = all.range((state.last_whole.map_or(Unbounded, |id| Excluded(ObjectId(id))), Unbounded));
        for id in later.chain(all).copied().take(WHOLE_MAX.min(all.len())).collect::<Vec<_>>() {
            if state.credit <= 0 {
                break;
            }
            let name = bucket.name(id);
            let stored = bucket.store.get(&name, None).await;
            state.credit -= stored.as_ref().map_or(0, |stored| stored.len() as i64);
            found.push((id, presence::judge(stored, |stored| self.parts.key.open(&name, stored).is_some())));
            state.last_whole = Some(id.0);
            ids.remove(&id);
        }
        for ids in Vec::from_iter(ids).chunks(AT_ONCE) {
            found.extend(
                ids.iter().copied().zip(join_all(ids.iter().map(|id| bucket.find_sealed(*id))).await),
            );
        }
        let next = state.walk.within_pass(next, all.last().map_or(0, |id| id.0));
        state.walk.advance(next, began);
        found
    }

    /// Replaces the new suspects, and tries again for the objects that earlier rounds could not replace.
    async fn replace_metadata(&self, state: &mut State, suspects: Vec<ObjectId>) -> Result<(), Trouble> {
        if suspects.iter().any(|id| !state.lost.contains(id)) {
            // A suspect may have become garbage since the roots were read.
            let all = named(&self.read_roots().await?);
            state.lost.retain(|id| all.contains(id));
            for id in suspects.into_iter().filter(|id| all.contains(id)) {
                if state.lost.insert(id) {
                    self.note_lost(&self.parts.bucket.name(id));
                }
            }
            self.publish(state);
        }
        for id in Vec::from_iter(state.lost.iter().copied().take(HEADERS)) {
            // Otherwise it stays lost until new roots have taken the place of those that name it.
            if self.replace_lost(id).await? {
                state.lost.remove(&id);
            }
        }
        Ok(())
    }

    fn publish(&self, state: &State) {
        self.stats().findings.damaged_metadata = (state.lost.len() + state.lost_slots.len()) as u64;
    }
}
