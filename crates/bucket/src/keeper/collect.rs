//! Garbage collection, compaction and the scrub of blobs. All of it goes by the rows, and none by a listing.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::try_join_all;
use namespace::{BucketChange, ObjectRow, ObjectState};
use types::{ExtentId, ObjectId, VolumeId};

use super::{RETRY, Shared, Task, Trouble};
use crate::objects::{self, ROOTS, Slot};
use crate::{blob, locked, seconds};

/// DELETEs that are sent at a time.
const DELETES: usize = 16;

/// The end of each blob is read once in this time.
const SCRUB_PERIOD: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A blob of less than this part of a full one is small. Those of a volume are merged once there are so many.
const SMALL: u64 = 32;
const MERGED_MIN: usize = 16;

/// The most blobs that one collection compacts, and the most damaged ones that it reads again.
const COMPACTED_MAX: usize = 1_024;
const REREAD_MAX: usize = 4;

/// An idle cluster writes new roots for the sake of dead metadata only if it is more than this many objects, because roots leave some.
const LEFTOVERS_MAX: usize = 4 * ROOTS;

/// What one collection has found.
#[derive(Default)]
struct Found {
    blobs: u64,
    bytes: u64,
    /// Dead objects that roots may name: blobs, and others.
    held_back: (usize, usize),
    /// Blobs to compact, each with whether it is mostly dead.
    sparse: BTreeMap<VolumeId, Vec<(ObjectId, ObjectRow, bool)>>,
    /// Blobs that were reported as damaged, and are still in use.
    damaged: Vec<ObjectId>,
}

impl Shared {
    pub(super) async fn collect_all(&self) -> Result<Infallible, String> {
        for round in 0.. {
            let pause = self.parts.settings.collect_every;
            let is_done = self.judge(Task::Collect, self.collect(round).await)?.is_some();
            self.sleep(if is_done { pause } else { pause.min(15 * RETRY) }).await;
        }
        std::future::pending().await
    }

    async fn collect(&self, round: usize) -> Result<(), Trouble> {
        let (settings, now) = (self.parts.settings, seconds(self.parts.clock.now()));
        let suspects = self.parts.driver.offload().damaged.clone();
        let (mut found, mut first, mut oldest_root) = (Found::default(), ObjectId(0), None);
        let rounds = (SCRUB_PERIOD.as_millis() / settings.collect_every.as_millis().max(1)).max(1) as u64;
        let turn = now / settings.collect_every.as_secs().max(1) % rounds;
        while let Some(page) = self.next_objects(&mut first).await? {
            let (mut open, mut dead) = (Vec::new(), Vec::new());
            for (id, object) in page {
                let is_old = seconds(object.since) + settings.grace.as_secs() < now;
                match object.state {
                    ObjectState::Open => open.extend((!locked(&self.held).contains(&id)).then_some(id)),
                    ObjectState::Dead(cut) => dead.extend(is_old.then_some((id, cut, object.volume))),
                    ObjectState::Stored => {
                        (found.blobs, found.bytes) = (found.blobs + 1, found.bytes + u64::from(object.bytes));
                        if suspects.contains(&id) {
                            found.damaged.push(id);
                        } else if is_old {
                            found.note_if_sparse(id, object, settings.blob_bytes);
                        }
                        if id.0 % rounds == turn {
                            self.list(id, &object).await?;
                        }
                    }
                }
            }
            if !open.is_empty() {
                self.change(BucketChange::Abandon { objects: open }).await?;
            }
            self.delete(dead, &mut oldest_root, &mut found).await?;
        }
        {
            let mut figures = self.figures();
            (figures.blobs, figures.blob_bytes) = (found.blobs, found.bytes);
            if found.held_back.0 > 0 || found.held_back.1 > LEFTOVERS_MAX {
                (figures.roots_wanted, figures.are_roots_stale) = (ROOTS, true);
            }
        }
        self.review_damage(suspects, found.damaged, round).await?;
        for blobs in found.sparse.into_values() {
            if blobs.len() >= MERGED_MIN || blobs.iter().any(|(_, _, is_sparse)| *is_sparse) {
                self.compact(&blobs).await?;
            }
        }
        Ok(())
    }

    /// The cut of the oldest root; 0 unless all roots are this cluster's and can be read.
    async fn oldest_root(&self) -> Result<u64, Trouble> {
        let slots = objects::roots(self.parts.bucket.store.as_ref(), &self.parts.key).await?.into_iter();
        let cuts = slots.filter_map(|slot| match slot {
            Slot::Empty => None,
            Slot::Root(root) if root.cluster == self.parts.bucket.cluster => Some(root.cut),
            _ => Some(0),
        });
        Ok(cuts.min().unwrap_or(0))
    }

    /// Deletes those of the dead objects that died before the cut of every root.
    async fn delete(
        &self,
        dead: Vec<(ObjectId, u64, VolumeId)>,
        oldest_root: &mut Option<u64>,
        found: &mut Found,
    ) -> Result<(), Trouble> {
        if dead.is_empty() {
            return Ok(());
        }
        self.confirm_owner().await?;
        let oldest = match *oldest_root {
            Some(cut) => cut,
            None => *oldest_root.insert(self.oldest_root().await?),
        };
        let mut garbage = Vec::new();
        for (id, died, volume) in dead {
            match volume {
                _ if died < oldest || planted_bugs::is(planted_bugs::Bug::CollectIgnoresRoots) => {
                    garbage.push(id)
                }
                VolumeId(0) => found.held_back.1 += 1,
                _ => found.held_back.0 += 1,
            }
        }
        let bucket = &self.parts.bucket;
        for objects in garbage.chunks(DELETES) {
            try_join_all(objects.iter().map(|id| bucket.store.delete(&bucket.name(*id)))).await?;
            self.change(BucketChange::Forget { objects: objects.to_vec() }).await?;
        }
        Ok(())
    }

    /// The extents that were written to a blob. If its list cannot be read, there are none, and the blob counts as damaged.
    async fn list(&self, id: ObjectId, object: &ObjectRow) -> Result<Vec<ExtentId>, Trouble> {
        let listed = self.parts.bucket.blob_list(id, object.bytes).await?;
        if listed.is_none() {
            tracing::error!(
                object = self.parts.bucket.name(id),
                "a blob in the bucket is missing or damaged"
            );
            self.parts.driver.offload().damaged.insert(id);
        }
        Ok(listed.into_iter().flatten().map(|extent| extent.id).collect())
    }

    /// Forgets the damage of blobs that are no longer in use, or have been put back.
    async fn review_damage(
        &self,
        mut cleared: BTreeSet<ObjectId>,
        mut in_use: Vec<ObjectId>,
        round: usize,
    ) -> Result<(), Trouble> {
        cleared.retain(|id| !in_use.contains(id));
        let first = round * REREAD_MAX % in_use.len().max(1);
        in_use.rotate_left(first);
        for id in in_use.into_iter().take(REREAD_MAX) {
            let blob = self.parts.bucket.store.get(&self.parts.bucket.name(id), None).await;
            cleared.extend(blob.is_ok_and(|blob| blob::is_intact(&blob)).then_some(id));
        }
        self.parts.driver.offload().damaged.retain(|id| !cleared.contains(id));
        Ok(())
    }

    /// Writes the live extents of some blobs of a volume to new ones.
    async fn compact(&self, blobs: &[(ObjectId, ObjectRow, bool)]) -> Result<(), Trouble> {
        let (mut ids, mut replaced, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (id, object, _) in blobs {
            let listed =
                self.look_up(namespace::stored_extents(self.list(*id, object).await?.into_iter())).await?;
            let survivors = listed
                .iter()
                .filter(|(row, is_alive)| *is_alive && row.blob.is_some_and(|blob| blob.object == *id));
            let (survivors, size): (Vec<ExtentId>, Vec<u64>) =
                survivors.map(|(row, _)| (row.id, blob::cost(row.stored_len))).unzip();
            let size: u64 = size.into_iter().sum();
            if ids.len() + survivors.len() > blob::EXTENTS_MAX
                || bytes + size > self.parts.settings.blob_bytes
            {
                self.upload(&std::mem::take(&mut ids), &std::mem::take(&mut replaced)).await?;
                bytes = 0;
            }
            ids.extend(survivors);
            replaced.push(*id);
            bytes += size;
        }
        self.upload(&ids, &replaced).await.map(drop)
    }
}

impl Found {
    fn note_if_sparse(&mut self, id: ObjectId, object: ObjectRow, full: u64) {
        // A blob of tiny extents is mostly their IDs, and would be compacted again and again.
        let is_small = u64::from(object.bytes) < full / SMALL;
        let is_sparse = object.live < object.bytes / 2 && !is_small;
        if (is_sparse || is_small) && self.sparse.values().map(Vec::len).sum::<usize>() < COMPACTED_MAX {
            self.sparse.entry(object.volume).or_default().push((id, object, is_sparse));
        }
    }
}
