//! Assigns waiting extents to blobs, asks the movers to upload them, and records the result.

mod schedule;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use extents::Placement;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use namespace::{BucketChange, ExtentRow};
use placement::Readable;
use store::{BucketError, Origin};
use types::{ExtentId, ObjectId};

use self::schedule::Schedule;
use super::{IDLE, MustNotWrite, RETRY, Shared, Task, Trouble};
use crate::blob;
use crate::mover::uploads_max;

/// The most full blobs that a cluster uploads at a time.
const SLOTS_MAX: usize = 32;

/// An extent counts as lost after this many failed reads in a row. A single read may fail because the extent has just moved.
const READS_MAX: u32 = 3;

/// Uploads that have failed for this long count as stalled, which can cost a volume its place in the trash. A write waits twice
/// as long for space.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The extents that an upload has left out, each with whether it may be readable later.
type Unread = Vec<(ExtentId, bool)>;

impl Shared {
    pub(super) async fn upload_all(&self) -> Result<Infallible, MustNotWrite> {
        let (mut running, mut failed_reads) = (FuturesUnordered::new(), BTreeMap::<ExtentId, u32>::new());
        let (mut paused_until, mut resting) = (self.elapsed(), Vec::new());
        let mut schedule = Schedule::new(self.parts.settings, self.elapsed());
        let mut last_healthy = self.elapsed();
        loop {
            let is_failing = self.stats().errors.contains_key(&Task::Upload);
            let now = self.elapsed();
            last_healthy = if is_failing { last_healthy } else { now };
            let is_pressed = self.exchange_backlog(now >= last_healthy + STALLED_AFTER);
            for (id, _) in resting.extract_if(.., |(_, until): &mut (ExtentId, _)| *until <= now) {
                self.feed().taken.remove(&id);
            }
            let movers = self.parts.driver.movers().map_or(0, |movers| movers.len());
            let slots = (movers * uploads_max()).clamp(1, SLOTS_MAX);
            // While uploads fail, one at a time finds out whether they work again.
            while now >= paused_until && (!is_failing || running.is_empty()) {
                let Some(next) = schedule.start(&mut self.feed(), slots, is_pressed, now) else { break };
                running.push(async move { (self.upload(&next.ids, &[]).await, next) });
            }
            if running.is_empty() && resting.is_empty() && self.feed().backlog().0 == 0 {
                self.stats().errors.remove(&Task::Upload);
                failed_reads.clear();
            }
            let (outcome, ended) = tokio::select! {
                biased;
                // Both are cancel safe: the uploads stay in their set.
                Some(ended) = running.next() => ended,
                () = self.sleep(IDLE) => continue,
            };
            let unread = self.judge(Task::Upload, outcome)?;
            let (retry, mut feed) = (self.elapsed() + RETRY, self.feed());
            schedule.finish(&ended, unread.is_none());
            ended.ids.iter().for_each(|id| _ = feed.taken.remove(id));
            paused_until = if unread.is_none() { retry } else { paused_until };
            for (id, may_return) in unread.into_iter().flatten() {
                let failures = failed_reads.entry(id).or_default();
                *failures = if may_return { 0 } else { *failures + 1 };
                if *failures < READS_MAX {
                    feed.taken.insert(id);
                    resting.push((id, retry));
                } else {
                    tracing::error!(extent = %id, "an extent cannot be uploaded, because no disk has it; `holdfast fsck` lists its file");
                    feed.give_up(id);
                    failed_reads.remove(&id);
                }
            }
        }
    }

    /// Takes the extents that placement wants uploaded, and tells it which volumes have a backlog. Returns whether the disks need room.
    fn exchange_backlog(&self, is_stalled: bool) -> bool {
        let mut offload = self.parts.driver.offload();
        let mut feed = self.feed();
        std::mem::take(&mut offload.wanted)
            .into_iter()
            .for_each(|(id, stored_len)| feed.queue(id, stored_len));
        (offload.backlog, offload.is_stalled) = (feed.backlog().1, is_stalled);
        offload.is_pressed
    }

    /// Writes one blob with those of these extents that are in no blob yet, or else with the live ones that are in one of `replaced`.
    pub(super) async fn upload(&self, ids: &[ExtentId], replaced: &[ObjectId]) -> Result<Unread, Trouble> {
        let Some(first) = ids.first() else { return Ok(Unread::new()) };
        if !self.parts.service.is_reachable(first.volume) {
            // Its partition must not hold up the uploads of the others.
            return Ok(ids.iter().map(|id| (*id, true)).collect());
        }
        let held = self.allot(first.volume).await?;
        let rows = self.look_up(namespace::stored_extents(ids.iter().copied())).await?;
        let (mut extents, mut unread) = (Vec::new(), Unread::new());
        for row in self.still_wanted(ids, rows, replaced) {
            match self.parts.driver.readable(&row) {
                Readable::From(extent, origin) => extents.push((extent, origin)),
                Readable::Later => unread.push((row.id, true)),
                Readable::Never => unread.push((row.id, false)),
            }
        }
        if extents.is_empty() {
            return Ok(unread);
        }
        extents.sort_by_key(|(extent, origin)| {
            (if let Origin::Bucket(at) = origin { Some(*at) } else { None }, extent.id)
        });
        let (places, bytes) = blob::layout(&extents.iter().map(|(extent, _)| *extent).collect::<Vec<_>>());
        // First the key: from its feature level on, the movers include no agent that would ignore it.
        let key = self.upload_key().await?;
        let movers = self.parts.driver.movers().unwrap_or_default();
        let turn = self.stats().next_turn();
        let (_, mover) =
            movers.get(turn % movers.len().max(1)).ok_or(Trouble::Passing("no agent is available".into()))?;
        self.win_name(&held).await?;
        let left_out = mover.upload(held.id, key, extents).await.map_err(|error| match error {
            BucketError::Full(why) => Trouble::Full(why),
            error => Trouble::Passing(error.to_string()),
        })?;
        if left_out.is_empty() {
            // The mover has verified the blob only against its own settings.
            if self.parts.bucket.blob_size(held.id).await? != Some(bytes as u32) {
                let why = "an agent uploads to another bucket or prefix; give all agents the settings of the metadata replicas";
                return Err(Trouble::Passing(why.into()));
            }
            let uploaded: Vec<ExtentId> = places.iter().map(|(id, _)| *id).collect();
            self.change(BucketChange::Attach { object: held.id, bytes: bytes as u32, extents: places })
                .await?;
            self.parts.driver.offload().uploaded.extend(uploaded);
            self.stats().note_upload(bytes, self.elapsed());
        }
        unread.extend(left_out);
        Ok(unread)
    }

    /// The rows that belong in the new blob. The feed forgets the others, which a search may have queued late.
    fn still_wanted(
        &self,
        ids: &[ExtentId],
        rows: Vec<(ExtentRow, bool)>,
        replaced: &[ObjectId],
    ) -> Vec<ExtentRow> {
        if !replaced.is_empty() {
            let survives = |(row, is_alive): &(ExtentRow, bool)| {
                *is_alive && row.blob.is_some_and(|blob| replaced.contains(&blob.object))
            };
            return rows.into_iter().filter(survives).map(|(row, _)| row).collect();
        }
        let (rows, mut feed): (BTreeMap<_, _>, _) =
            (rows.into_iter().map(|one| (one.0.id, one)).collect(), self.feed());
        let mut wanted = Vec::new();
        for id in ids {
            match rows.get(id) {
                None => feed.give_up(*id),
                Some((row, is_alive)) if row.blob.is_none() && (*is_alive || feed.needs(*id)) => {
                    wanted.push(*row)
                }
                Some((row, is_alive)) => feed.note(row, *is_alive),
            }
        }
        wanted
    }
}
