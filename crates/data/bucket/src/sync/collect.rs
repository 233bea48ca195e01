//! Garbage collection and compaction. Both find their objects in the metadata rows, and never list the bucket.

mod delete;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use namespace::{BucketChange, ObjectRow, ObjectState};
use types::{ExtentId, ObjectId, VolumeId};

use super::{MustNotWrite, RETRY, Shared, Task, Trouble};
use crate::blob;
use crate::presence::Presence;

/// A blob is small below 1/`SMALL` of the full size. The small blobs of a volume are merged once there are `MERGED_MIN`.
const SMALL: u64 = 32;
const MERGED_MIN: usize = 16;

/// The most blobs that one collection compacts.
const COMPACTED_MAX: usize = 1_024;

/// What one collection has found.
#[derive(Default)]
struct Found {
    blobs: u64,
    bytes: u64,
    /// Blobs to compact, each with whether it is mostly dead.
    sparse: BTreeMap<VolumeId, Vec<(ObjectId, ObjectRow, bool)>>,
}

impl Shared {
    pub(super) async fn collect_all(&self) -> Result<Infallible, MustNotWrite> {
        let (mut deletions, pause) = (delete::State::default(), self.parts.settings.collect_every);
        loop {
            let is_done = self.judge(Task::Collect, self.collect(&mut deletions).await)?.is_some();
            self.sleep(if is_done { pause } else { pause.min(15 * RETRY) }).await;
        }
    }

    async fn collect(&self, deletions: &mut delete::State) -> Result<(), Trouble> {
        let (settings, now) = (self.parts.settings, self.parts.clock.now().unix_secs());
        let suspects = self.parts.driver.offload().damaged.clone();
        let (mut found, mut first, mut sweep) = (Found::default(), ObjectId(0), delete::Sweep::default());
        while let Some(page) = self.next_objects(&mut first).await? {
            let (mut open, mut dead) = (Vec::new(), Vec::new());
            for (id, object) in page {
                let is_older = |time: Duration| object.since.unix_secs() + time.as_secs() < now;
                let is_old = is_older(settings.grace);
                match object.state {
                    ObjectState::Open => open.extend((!self.held.lock().contains(&id)).then_some(id)),
                    ObjectState::Dead(cut) => {
                        let is_kept = object.volume != VolumeId(0) && !is_older(settings.keep_deleted);
                        dead.extend((is_old && !is_kept).then_some((id, cut, object)));
                    }
                    ObjectState::Stored => {
                        (found.blobs, found.bytes) = (found.blobs + 1, found.bytes + u64::from(object.bytes));
                        if is_old && !suspects.contains(&id) {
                            found.note_if_sparse(id, object, settings.blob_bytes);
                        }
                    }
                }
            }
            if !open.is_empty() {
                self.change(BucketChange::Abandon { objects: open }).await?;
            }
            self.delete_garbage(dead, deletions, &mut sweep).await?;
        }
        {
            let mut stats = self.stats();
            (stats.blobs, stats.blob_bytes) = (found.blobs, found.bytes);
        }
        let swept = self.finish_sweep(deletions, sweep).await;
        for blobs in found.sparse.into_values() {
            if blobs.len() >= MERGED_MIN || blobs.iter().any(|(_, _, is_sparse)| *is_sparse) {
                self.compact(&blobs).await?;
            }
        }
        swept
    }

    /// The extents that were written to a blob. If its list cannot be read, there are none, and the blob counts as damaged.
    async fn list(&self, id: ObjectId, object: &ObjectRow) -> Result<Vec<ExtentId>, Trouble> {
        let listed = self.parts.bucket.blob_list(id, object.bytes).await?;
        if listed.is_none() {
            self.note_blob(id, Presence::Damaged).await?;
        }
        Ok(listed.into_iter().flatten().map(|extent| extent.id).collect())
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
