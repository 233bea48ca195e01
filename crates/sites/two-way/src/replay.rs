//! Replays the intents that a lost mount has left behind. A turn sends only committed data, and the volume may have no other mount.
//!
//! Mounts of a two-way volume log nothing, so such intents date from before the replication or from its first second.

use namespace::{
    Answer, AnswerError, Attr, LeaseAction, LeaseRequest, LeaseResponse, Query, ReplayPlan, Reply,
};
use types::{Errno, Ino};

use crate::algorithm::{Error, Metadata};
use crate::error::unavailable;
use crate::local::Local;
use crate::writer::Writer;

impl Local {
    /// Commits the intents of all closed sessions. A mount may be doing the same.
    pub(crate) async fn replay_abandoned(&self) -> Result<(), Error> {
        let (volume, mut after) = (self.info.id, Ino(0));
        loop {
            let files = self.rows(namespace::rows_of_logged_files(volume, after)).await?;
            let files = namespace::loggers(&files).map_err(unavailable)?;
            let Some((last, _)) = files.last() else { return Ok(()) };
            after = *last;
            let open = self.rows(namespace::sessions_of(volume)).await?;
            let open = namespace::open_sessions(volume, &open).map_err(unavailable)?;
            // An exclusive mount has replayed them into its arena.
            if open.iter().any(|open| !open.is_shared) {
                return Ok(());
            }
            for (ino, _) in files.into_iter().filter(|(_, logger)| namespace::has_left(*logger, &open)) {
                tracing::info!(%volume, ino = ino.0, "replaying the synced writes of a mount that is gone");
                while self.replay_some(self.writer().await?, ino).await? {}
            }
        }
    }

    /// Commits the next writes of a file. Returns whether more may be left.
    async fn replay_some(&self, writer: &Writer, ino: Ino) -> Result<bool, Error> {
        let Some((attr, inline)) = read_blocked(writer, ino).await? else { return Ok(false) };
        let rows = self.rows(namespace::rows_of_intents(self.info.id, ino, attr.applied)).await?;
        let mut intents = namespace::intents(&rows).map_err(unavailable)?;
        let extents = &writer.intake().await?.extents;
        for intent in &mut intents {
            if let Some(cipher) = intent.cipher.take() {
                let key = extents
                    .key()
                    .ok_or_else(|| unavailable("an intent is encrypted, but the volume has no key"))?;
                extents::decrypt_writes(key, ino, &cipher, &mut intent.writes).map_err(unavailable)?;
            }
        }
        let Some(plan) = ReplayPlan::new(&attr, &inline, &intents) else { return Ok(false) };
        // These writes are acknowledged, so they may use the margin that new writes leave free.
        let extent = extents.seal_as(writer.policy(ino).await?, plan.data()).await.map_err(unavailable)?;
        let Reply::Failed(errno) = writer.replay(plan.into_replay(extent), extent).await? else {
            return Ok(true);
        };
        // A mount may have been first.
        if errno == Errno::ESTALE && read_blocked(writer, ino).await?.is_none_or(|(now, _)| now != attr) {
            return Ok(true);
        }
        Err(unavailable(format!("cannot replay the synced writes of inode {}: {errno}", ino.0)))
    }

    async fn rows(&self, query: Query) -> Result<Vec<(Vec<u8>, Vec<u8>)>, Error> {
        self.read(query).await?.into_rows().map_err(unavailable)
    }
}

/// The attributes and the inline bytes of a file, without waiting for its replay. `None` if it is deleted.
async fn read_blocked(writer: &Writer, ino: Ino) -> Result<Option<(Attr, Vec<u8>)>, Error> {
    let info = writer.session.info();
    let query = Query::Map { volume: info.volume, ino, start: 0, end: 1, max: 1 };
    let action = LeaseAction::Read { query, is_leased: true };
    let request = LeaseRequest { volume: info.volume, session: info.session, generation: 0, action };
    match writer.session.lease(request).await.map_err(unavailable)? {
        LeaseResponse::Answer(Answer::Inline { attr, bytes }) => Ok(Some((attr, bytes))),
        LeaseResponse::Answer(Answer::Map { attr, prefix, .. }) => Ok(Some((attr, prefix))),
        LeaseResponse::Answer(Answer::Failed(Errno::ESTALE)) => Ok(None),
        LeaseResponse::Answer(other) => Err(unavailable(other.unexpected("a query for a map"))),
        other => Err(unavailable(AnswerError::mismatch("a query for a map", &other))),
    }
}
