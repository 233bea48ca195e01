//! Compacts one window: reads it, seals it into new extents, and commits those if its map rows are unchanged. On a block volume,
//! whose hot windows would always lose that race, it commits the parts that are unchanged.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use extents::Caching;
use namespace::{Answer, Command, ExtentRow, FragmentedWindow, Query, Reply, Segment};
use types::{Errno, Ino};

use super::Compaction;
use super::unchanged::{Replacement, bytes_of, range_of};
use crate::errno;
use crate::pack;
use crate::read::{Part, fetch};

/// The most map rows that one rewrite replaces.
const ROWS: u32 = 8192;

/// The smallest extent that a rewrite creates when free space is fragmented. With shorter runs of free space
/// it would gain too little.
const PIECE_MIN: usize = 128 << 10;

/// How often the unchanged parts of a window are committed before the rewrite is given up.
pub(crate) const COMMITS: u32 = 8;

/// How long a block volume's rewrite waits for data that may be in the bucket. A read waits out an outage of the bucket, and
/// an unmount waits for the rewrite.
const BUCKET_PATIENCE: Duration = Duration::from_secs(30);

impl Compaction {
    /// Rewrites a window into new extents. Returns `false` if the window changed meanwhile, or cannot be read
    /// or written.
    pub(super) async fn rewrite(&self, window: &FragmentedWindow) -> Result<bool, Errno> {
        let ino = window.ino;
        let mut parts = self.rows_in(ino, window.start..window.end).await?;
        parts.retain(|part| part.at >= window.start && part.end() <= window.end);
        let from: Vec<Segment> = parts.iter().map(row_of).collect();
        let bytes = bytes_of(&from);
        if from.is_empty() || bytes > 2 * types::EXTENT_MAX {
            return Ok(self.count_conflict());
        }
        // Use only space that is not reserved for buffered writes, and skip the window instead of waiting for
        // space.
        let takes = bytes.next_multiple_of(types::BLOCK) + (bytes / PIECE_MIN as u64 + 2) * types::BLOCK;
        let Some(_lent) = self.space.lend(takes, || self.volume.extents.space()) else {
            self.failed.fetch_add(1, Ordering::Relaxed);
            return Ok(false);
        };
        let mut plain = Vec::with_capacity(bytes as usize);
        let may_use_bucket = self.volume.is_block && self.volume.extents.offloads();
        let fetched = tokio::select! {
            biased;
            fetched = fetch(&self.volume, parts, &[], Caching::Bypass) => fetched,
            () = async { self.volume.clock.sleep(BUCKET_PATIENCE).await }, if may_use_bucket => {
                self.failed.fetch_add(1, Ordering::Relaxed);
                return Ok(false);
            }
        };
        match fetched {
            Ok(placed) => placed.iter().for_each(|(_, read)| plain.extend_from_slice(read)),
            Err(error) => {
                // The range was overwritten since the map was read, or it is damaged. The next read
                // of the file reports any damage.
                tracing::debug!(ino = ino.0, %error, "cannot compact a window");
                self.failed.fetch_add(1, Ordering::Relaxed);
                return Ok(false);
            }
        }
        let (mut extents, policy) = (Vec::new(), self.volume.policy_for_write(ino).await);
        for part in plain.chunks(types::EXTENT_MAX as usize) {
            match self.volume.extents.seal_in_pieces(policy, part, PIECE_MIN).await {
                Ok(sealed) => extents.extend(sealed),
                Err(error) => {
                    tracing::debug!(ino = ino.0, %error, "cannot compact a window");
                    self.discard(&extents).await;
                    self.failed.fetch_add(1, Ordering::Relaxed);
                    return Ok(false);
                }
            }
        }
        let ranges: Vec<_> = from.iter().map(range_of).collect();
        let to = pack::segments(&ranges, &extents);
        if let ([extent], [segment]) = (&extents[..], &to[..]) {
            self.volume.duplicates.note(&self.volume.extents, (ino, policy), segment.start, extent, &plain);
        }
        drop(plain);
        let whole = Replacement { from, to };
        let is_committed = match self.volume.is_block {
            true => self.commit_unchanged(window, &whole, &extents).await?,
            false => self.commit(ino, whole, &extents).await?,
        };
        if !is_committed {
            self.discard(&extents).await;
            return Ok(self.count_conflict());
        }
        self.count_rewritten(bytes);
        // The old extents' space becomes free when they are reclaimed.
        self.space.shrank();
        Ok(true)
    }

    /// The whole map rows that touch a range of a file and refer to an extent. Empty if the file is deleted.
    pub(super) async fn rows_in(&self, ino: Ino, range: Range<u64>) -> Result<Vec<Part>, Errno> {
        let query =
            Query::Map { volume: self.volume.id(), ino, start: range.start, end: range.end, max: ROWS };
        match self.volume.ask(query).await {
            Ok(Answer::Map { segments, .. }) => {
                Ok(segments.iter().filter_map(|segment| Part::of(segment, &(0..u64::MAX))).collect())
            }
            Ok(_) | Err(Errno::ESTALE) => Ok(Vec::new()),
            Err(errno) => Err(errno),
        }
    }

    /// As [`Compaction::commit`], for the parts of the window that have not been overwritten since they were read.
    async fn commit_unchanged(
        &self,
        window: &FragmentedWindow,
        whole: &Replacement,
        extents: &[ExtentRow],
    ) -> Result<bool, Errno> {
        let rows_now = || self.rows_in(window.ino, window.start..window.end);
        for attempt in 0..COMMITS {
            // A refused command drops its range from the cached map. Fetch it first, so that no commit can get in between below.
            if attempt > 0 && self.may_rewrite() && rows_now().await.is_err() {
                break;
            }
            // The map does not show a commit in flight, which would come first.
            self.commits.next_gap().await;
            if !self.may_rewrite() {
                break;
            }
            let Ok(now) = rows_now().await else { break };
            let Some(left) = whole.unchanged(now.iter().map(row_of)) else { break };
            if self.commit(window.ino, left, extents).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Replaces map rows. Returns `false` if they have changed; only then must the caller dispose of the new extents.
    async fn commit(&self, ino: Ino, replacement: Replacement, extents: &[ExtentRow]) -> Result<bool, Errno> {
        let Replacement { from, to } = replacement;
        let (used, unused): (Vec<ExtentRow>, Vec<ExtentRow>) =
            extents.iter().partition(|extent| to.iter().any(|segment| segment.extent == extent.id));
        match self.volume.session.call(Command::Rewrite { ino, from, extents: used.clone(), to }).await {
            Ok(Reply::Attr(_)) => {
                used.iter().for_each(|extent| self.volume.extents.committed(extent.id));
                self.discard(&unused).await;
                Ok(true)
            }
            Ok(Reply::Failed(Errno::EAGAIN | Errno::ESTALE)) => Ok(false),
            Ok(refused @ Reply::Failed(_)) => {
                self.discard(extents).await;
                Err(errno::of_wrong_reply(&refused))
            }
            // It is unknown whether map rows now refer to the new extents. So they stay marked as in flight,
            // and are not deleted.
            Ok(unknown) => Err(errno::of_wrong_reply(&unknown)),
            Err(error) => {
                if errno::session_goes_on(&error) {
                    // The read-only service refused the command, so nothing refers to the new extents.
                    self.discard(extents).await;
                }
                Err(self.volume.session_failed(&error))
            }
        }
    }

    /// Counts a window that was rewritten, also on a shared mount.
    pub(crate) fn count_rewritten(&self, bytes: u64) {
        self.windows.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Deletes the extents of a failed rewrite at once, so that a busy file cannot fill the disk with them.
    async fn discard(&self, extents: &[ExtentRow]) {
        for extent in extents {
            self.volume.extents.discard(extent).await;
        }
    }

    /// Counts a window that changed before its rewrite could be committed. Returns `false` for the caller to
    /// pass on.
    fn count_conflict(&self) -> bool {
        self.lost.fetch_add(1, Ordering::Relaxed);
        false
    }
}

fn row_of(part: &Part) -> Segment {
    Segment {
        start: part.at,
        len: part.within.len() as u32,
        extent: part.extent.id,
        offset: part.within.start,
    }
}
