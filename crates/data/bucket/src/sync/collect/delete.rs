//! Deletes dead objects that no recovery point needs. In a full bucket it also deletes file data that old recovery points still
//! refer to, because no new one would fit otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use namespace::{BucketChange, ObjectRow};
use object::ObjectError;
use types::{ObjectId, VolumeId};

use crate::objects::{self, ROOTS, Slot};
use crate::sync::{Shared, Trouble};

/// DELETEs that are sent at a time.
const DELETES: usize = 16;

/// The most objects whose denied deletion is remembered. The others are tried in every collection.
const DENIED_MAX: usize = 1 << 18;

/// The most objects that one collection deletes to make room.
const EXPENDABLE_MAX: usize = 1 << 14;

/// An idle cluster writes new roots to free dead metadata objects only if there are more than this many. Each new root leaves
/// some dead objects itself, so a lower limit would keep the cluster writing forever.
const LEFTOVERS_MAX: usize = 4 * ROOTS;

/// What one collection leaves to the next.
#[derive(Default)]
pub(super) struct State {
    /// When each denied deletion is tried again.
    denied: BTreeMap<ObjectId, Duration>,
    /// The cut of the oldest root at the last collection, if there was garbage.
    blocked_by: Option<u64>,
    /// The bytes that the last collection has tried to free in a full bucket.
    needed: u64,
}

/// The deletions of one collection.
#[derive(Default)]
pub(super) struct Sweep {
    /// The cut of the oldest root, and the objects with metadata that any root names.
    roots: Option<(u64, BTreeSet<ObjectId>)>,
    /// Dead objects that roots may name: blobs, and others.
    held_back: (usize, usize),
    /// The held-back objects that may be deleted if the bucket is full, ordered by the cut at which they died, with their sizes.
    expendable: BTreeMap<(u64, ObjectId), u32>,
    denied: u64,
    /// The last failure that was no denial.
    failure: Option<ObjectError>,
}

impl Shared {
    /// Returns the cut of the oldest root, and the objects that any root lists. The cut is 0, which protects everything, unless all
    /// roots are this cluster's and can be read.
    async fn survey_roots(&self) -> Result<(u64, BTreeSet<ObjectId>), Trouble> {
        let (mut cuts, mut named) = (Vec::new(), BTreeSet::new());
        for slot in objects::roots(self.parts.bucket.store.as_ref(), &self.parts.key).await? {
            match slot {
                Slot::Empty => {}
                Slot::Root(root) if root.cluster == self.parts.bucket.cluster => {
                    cuts.push(root.cut);
                    named.extend(root.objects().map(ObjectId));
                }
                _ => cuts.push(0),
            }
        }
        Ok((cuts.into_iter().min().unwrap_or(0), named))
    }

    /// Deletes those of the dead objects that died before the cut of every root. Each comes with the last cut that may name it.
    pub(super) async fn delete_garbage(
        &self,
        mut dead: Vec<(ObjectId, u64, ObjectRow)>,
        state: &mut State,
        sweep: &mut Sweep,
    ) -> Result<(), Trouble> {
        let (count, now) = (dead.len(), self.elapsed());
        dead.retain(|(id, ..)| state.denied.get(id).is_none_or(|retry| *retry <= now));
        sweep.denied += (count - dead.len()) as u64;
        if dead.is_empty() {
            return Ok(());
        }
        let (oldest, named) = match &mut sweep.roots {
            Some(roots) => roots,
            roots => roots.insert(self.survey_roots().await?),
        };
        let mut garbage = Vec::new();
        for (id, died, object) in dead {
            if died < *oldest || planted_bugs::is(planted_bugs::Bug::CollectIgnoresRoots) {
                garbage.push(id);
                continue;
            }
            *(if object.volume == VolumeId(0) { &mut sweep.held_back.1 } else { &mut sweep.held_back.0 }) +=
                1;
            // Without its metadata a recovery point is worthless, and a root that cannot be read may name any.
            if object.volume != VolumeId(0) || *oldest > 0 && !named.contains(&id) {
                sweep.expendable.insert((died, id), object.bytes);
            }
            if sweep.expendable.len() > EXPENDABLE_MAX {
                sweep.expendable.pop_last();
            }
        }
        self.delete(&garbage, state, sweep).await
    }

    /// Asks for new roots if the old ones hold garbage back. If a full bucket has not taken any since the last collection, makes room.
    pub(super) async fn finish_sweep(&self, state: &mut State, mut sweep: Sweep) -> Result<(), Trouble> {
        let is_held_back = sweep.held_back.0 > 0 || sweep.held_back.1 > LEFTOVERS_MAX;
        if is_held_back {
            self.want_roots(ROOTS);
        }
        let oldest = sweep.roots.as_ref().map(|(oldest, _)| *oldest);
        let is_stuck = std::mem::replace(&mut state.blocked_by, oldest) == oldest;
        let tried = std::mem::take(&mut state.needed);
        if is_stuck && !sweep.expendable.is_empty() && self.stats().lacks_room() {
            // Nothing says how far the bucket is above its quota, so each further attempt frees twice as much.
            state.needed =
                self.feed().backlog().0.max(self.parts.settings.blob_bytes).max(tried.saturating_mul(2));
            let objects = oldest_up_to(&sweep.expendable, state.needed);
            tracing::warn!(
                objects = objects.len(),
                "the bucket is full; deleting data of files that were deleted or overwritten since the last recovery point"
            );
            self.delete(&objects, state, &mut sweep).await?;
        }
        self.stats().undeletable = sweep.denied;
        sweep.failure.map_or(Ok(()), |error| Err(error.into()))
    }

    /// An object whose DELETE fails keeps its row, and does not hold up the others.
    async fn delete(
        &self,
        objects: &[ObjectId],
        state: &mut State,
        sweep: &mut Sweep,
    ) -> Result<(), Trouble> {
        if objects.is_empty() || !self.may_delete().await? {
            return Ok(());
        }
        let bucket = &self.parts.bucket;
        for objects in objects.chunks(DELETES) {
            let results = join_all(objects.iter().map(|id| bucket.store.delete(&bucket.name(*id)))).await;
            let (mut gone, mut has_failed) = (Vec::new(), false);
            for (id, result) in objects.iter().zip(results) {
                let was_denied = state.denied.remove(id).is_some();
                match result {
                    Ok(()) | Err(ObjectError::NotFound) => gone.push(*id),
                    Err(ObjectError::Denied(why)) => {
                        if !was_denied && sweep.denied == 0 {
                            tracing::warn!(
                                object = bucket.name(*id),
                                why,
                                "cannot delete an object; skipping it"
                            );
                        }
                        sweep.denied += 1;
                        if state.denied.len() < DENIED_MAX {
                            state.denied.insert(*id, self.elapsed() + self.parts.settings.grace);
                        }
                    }
                    Err(error) => (sweep.failure, has_failed) = (Some(error), true),
                }
            }
            if !gone.is_empty() {
                self.change(BucketChange::Forget { objects: gone }).await?;
            }
            if has_failed {
                // This ends the collection if the whole store is unavailable.
                self.confirm_owner().await?;
            }
        }
        Ok(())
    }
}

/// The objects that died first, until they free `needed` bytes.
fn oldest_up_to(expendable: &BTreeMap<(u64, ObjectId), u32>, needed: u64) -> Vec<ObjectId> {
    let mut freed = 0;
    let is_needed = |(_, bytes): &(_, &u32)| {
        let before = freed;
        freed += u64::from(**bytes);
        before < needed
    };
    expendable.iter().take_while(is_needed).map(|((_, id), _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::{ObjectId, oldest_up_to};

    #[test]
    fn a_full_bucket_gives_up_only_what_is_needed_and_the_oldest_first() {
        let expendable = [(9, 1), (7, 3), (8, 2)].map(|(died, id)| ((died, ObjectId(id)), 10)).into();
        assert_eq!(oldest_up_to(&expendable, 10), [ObjectId(3)]);
        assert_eq!(oldest_up_to(&expendable, 11), [ObjectId(3), ObjectId(2)]);
    }
}
