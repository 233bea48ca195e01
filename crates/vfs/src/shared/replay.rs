//! Replay of the intents that another shared mount has left behind.
//!
//! Their files stay blocked meanwhile, for this mount's applications too. So the replay takes no lease and uses neither the arena
//! nor the cache: it stores the writes as an extent and sends a [`Replay`], which the service refuses if another mount was first.

use std::ops::Range;

use futures_util::{StreamExt, stream};
use namespace::limits::INLINE_MAX;
use namespace::{
    Answer, Attr, Command, Commit, Content, LeaseAction, LeaseRequest, LeaseResponse, LoggedWrite, Query,
    Replay, Segment,
};
use types::{Errno, Ino, PathPolicy};

use super::write_through::PART_MIN;
use crate::vfs::Vfs;
use crate::{errno, layout};

/// How many files are replayed at once.
const FILES_AT_ONCE: usize = 32;

/// The most logged bytes of one commit. With the inline bytes, they are too few to be stored in parts.
const BATCH_BYTES: usize = 2 * PART_MIN - INLINE_MAX as usize - 1;
const _: () = assert!(namespace::INTENT_MAX as usize <= BATCH_BYTES);

/// The most writes of one commit, which must fit the journal.
const BATCH_WRITES: usize = 512;

impl Vfs {
    /// Commits the intents of all shared mounts whose sessions are closed. Must be polled to its end, unless the session is over.
    ///
    /// # Errors
    /// If a file cannot be replayed now. It stays blocked, and the service asks again.
    pub async fn replay_abandoned(&self) -> Result<(), Errno> {
        let volume = self.volume.id();
        let mut files = self.logged_files().await?;
        let open = namespace::open_sessions(volume, &self.rows(namespace::sessions_of(volume)).await?);
        let open = open.map_err(|_| Errno::EIO)?;
        files.retain(|(_, logger)| namespace::has_left(*logger, &open));
        if files.is_empty() {
            return Ok(());
        }
        tracing::info!(%volume, files = files.len(), "replaying the synced writes of a mount that is gone");
        self.arena.allow_extended_intents().map_err(|failed| errno::of_memory(&failed))?;
        let inos: Vec<Ino> = files.into_iter().map(|(ino, _)| ino).collect();
        let replays = stream::iter(inos).map(|ino| self.replay_blocked(ino)).buffer_unordered(FILES_AT_ONCE);
        // `ESTALE`: another mount was first, or the file is deleted.
        let results: Vec<Result<(), Errno>> = replays.collect().await;
        results.into_iter().filter(|result| *result != Err(Errno::ESTALE)).collect()
    }

    async fn replay_blocked(&self, ino: Ino) -> Result<(), Errno> {
        let policy = self.volume.policy_for_write(ino).await;
        loop {
            let (attr, inline) = self.read_blocked(ino).await?;
            let intents = self.intents_after(ino, attr.applied).await?;
            let (mut writes, mut through, mut bytes) = (Vec::new(), attr.applied, 0);
            for write in intents.into_iter().filter(|one| one.grant == attr.grant).flat_map(|one| one.writes)
            {
                if write.dseq > through {
                    (through, bytes) = (write.dseq, bytes + write.data.len());
                    if bytes > BATCH_BYTES || writes.len() == BATCH_WRITES {
                        break;
                    }
                    writes.push(write);
                }
            }
            if writes.is_empty() {
                return Ok(());
            }
            self.commit_replayed(&attr, &inline, &writes, policy).await?;
        }
    }

    /// The attributes and the inline bytes of a file, without waiting for its replay.
    async fn read_blocked(&self, ino: Ino) -> Result<(Attr, Vec<u8>), Errno> {
        let info = self.volume.session.info();
        let query = Query::Map { volume: info.volume, ino, start: 0, end: 1, max: 1 };
        let action = LeaseAction::Read { query, is_leased: true };
        let request = LeaseRequest { volume: info.volume, session: info.session, generation: 0, action };
        match self.volume.session.session().lease(request).await {
            Ok(LeaseResponse::Answer(Answer::Inline { attr, bytes })) => Ok((attr, bytes)),
            Ok(LeaseResponse::Answer(Answer::Map { attr, prefix, .. })) => Ok((attr, prefix)),
            Ok(LeaseResponse::Answer(Answer::Failed(errno))) => Err(errno),
            Ok(_) => Err(Errno::EIO),
            Err(error) => Err(self.volume.session_failed(&error)),
        }
    }

    async fn commit_replayed(
        &self,
        attr: &Attr,
        inline: &[u8],
        writes: &[LoggedWrite],
        policy: PathPolicy,
    ) -> Result<(), Errno> {
        let Some(last) = writes.last() else { return Ok(()) };
        // An extent in the first block replaces all inline bytes.
        let replaces_inline = !inline.is_empty() && writes.iter().any(|write| write.offset < INLINE_MAX);
        let oldest = replaces_inline.then_some((0, inline));
        let pieces: Vec<(u64, &[u8])> =
            oldest.into_iter().chain(writes.iter().map(|write| (write.offset, &write.data[..]))).collect();
        let (ranges, data) = merge(&pieces);
        let extent = match self.seal_what_fits(policy, &data).await {
            // These writes are acknowledged, so like a flush they may use the margin that new writes leave free.
            Err(Errno::ENOSPC) => {
                self.volume.extents.seal_as(policy, &data).await.map_err(|error| errno::of_seal(&error))?
            }
            sealed => sealed?,
        };
        let segment = |(range, at): &(Range<u64>, usize)| Segment {
            start: range.start,
            len: (range.end - range.start) as u32,
            extent: extent.id,
            offset: *at as u32,
        };
        let commit = Commit {
            ino: attr.ino,
            grant: attr.grant,
            applied: last.dseq,
            size: ranges.iter().map(|(range, _)| range.end).fold(attr.size, u64::max),
            content: Content::Segments {
                segments: ranges.iter().map(segment).collect(),
                extents: vec![extent],
            },
            mtime: Some(last.time),
            kill_priv: writes.iter().any(|write| write.kill_priv),
        };
        let replay = Replay { applied: attr.applied, change: attr.change, commit };
        let reply = self.volume.call(Command::Replay(replay)).await;
        match reply {
            Ok(_) => self.volume.extents.committed(extent.id),
            // Whether it took effect is unknown: the sweep frees the fragments if no row names them.
            Err(_) if self.is_over() => {}
            Err(_) => self.volume.extents.discard(&extent).await,
        }
        reply.map(drop)
    }
}

/// Lays pieces of a file over each other, the oldest first. Returns the ranges that they cover, each with its position in the data.
fn merge(pieces: &[(u64, &[u8])]) -> (Vec<(Range<u64>, usize)>, Vec<u8>) {
    let (mut ranges, mut data) = (Vec::new(), Vec::new());
    for range in layout::union(pieces.iter().map(|(offset, bytes)| *offset..offset + bytes.len() as u64)) {
        let at = data.len();
        data.resize(at + (range.end - range.start) as usize, 0);
        ranges.push((range, at));
    }
    for (offset, bytes) in pieces {
        let (range, at) = &ranges[ranges.partition_point(|(range, _)| range.end <= *offset)];
        data[at + (offset - range.start) as usize..][..bytes.len()].copy_from_slice(bytes);
    }
    (ranges, data)
}
