//! Compacts one window: reads it, seals it into new extents, and commits those if its map rows are unchanged.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use namespace::{Answer, Command, ExtentRow, FragmentedWindow, Query, Reply, Segment};
use types::Errno;

use super::Compaction;
use crate::errno;
use crate::pack;

/// The most map rows that one rewrite replaces.
const ROWS: u32 = 8192;

/// The smallest extent that a rewrite creates when free space is fragmented. With shorter runs of free space
/// it would gain too little.
const PIECE_MIN: usize = 128 << 10;

impl Compaction {
    /// Rewrites a window into new extents. Returns `false` if the window changed meanwhile, or cannot be read
    /// or written.
    pub(super) async fn rewrite(&self, window: &FragmentedWindow) -> Result<bool, Errno> {
        let ino = window.ino;
        let query =
            Query::Map { volume: self.volume.id(), ino, start: window.start, end: window.end, max: ROWS };
        let segments = match self.volume.ask(query).await {
            Ok(Answer::Map { segments, .. }) => segments,
            Ok(_) | Err(Errno::ESTALE) => return Ok(self.count_conflict()),
            Err(errno) => return Err(errno),
        };
        let rows: Vec<_> = segments
            .into_iter()
            .filter(|row| row.start >= window.start && row.start + row.len <= window.end)
            .filter_map(|row| row.data.map(|(extent, offset)| (row.start, row.len as u32, extent, offset)))
            .collect();
        let bytes: u64 = rows.iter().map(|(_, len, ..)| u64::from(*len)).sum();
        if rows.is_empty() || bytes > 2 * types::EXTENT_MAX {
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
        for rows in rows.chunks(16) {
            let reads =
                rows.iter().map(|(_, len, extent, offset)| self.volume.read(extent, *offset..*offset + *len));
            for read in join_all(reads).await {
                match read {
                    Ok(read) => plain.extend_from_slice(&read),
                    Err(error) => {
                        // The range was overwritten since the map was read, or it is damaged. The next read
                        // of the file reports any damage.
                        tracing::debug!(ino = ino.0, %error, "cannot compact a window");
                        self.failed.fetch_add(1, Ordering::Relaxed);
                        return Ok(false);
                    }
                }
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
        let from: Vec<Segment> = rows
            .iter()
            .map(|(start, len, extent, offset)| Segment {
                start: *start,
                len: *len,
                extent: extent.id,
                offset: *offset,
            })
            .collect();
        let ranges: Vec<_> = from.iter().map(|row| row.start..row.start + u64::from(row.len)).collect();
        let to = pack::segments(&ranges, &extents);
        if let ([extent], [segment]) = (&extents[..], &to[..]) {
            self.volume.duplicates.note(&self.volume.extents, (ino, policy), segment.start, extent, &plain);
        }
        let command = Command::Rewrite { ino, from, extents: extents.clone(), to };
        match self.volume.session.call(command).await {
            Ok(Reply::Attr(_)) => {
                extents.iter().for_each(|extent| self.volume.extents.committed(extent.id));
                self.count_rewritten(bytes);
                // The old extents' space becomes free when they are reclaimed.
                self.space.shrank();
                Ok(true)
            }
            Ok(Reply::Failed(Errno::EAGAIN | Errno::ESTALE)) => {
                self.discard(&extents).await;
                Ok(self.count_conflict())
            }
            Ok(refused @ Reply::Failed(_)) => {
                self.discard(&extents).await;
                Err(errno::of_wrong_reply(&refused))
            }
            // It is unknown whether map rows now refer to the new extents. So they stay marked as in flight,
            // and are not deleted.
            Ok(unknown) => Err(errno::of_wrong_reply(&unknown)),
            Err(error) => {
                if errno::session_goes_on(&error) {
                    // The read-only service refused the command, so nothing refers to the new extents.
                    self.discard(&extents).await;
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
