//! Replay of the intent log: writes that were synced but not committed are put back into the arena as
//! buffered writes.
//!
//! From there they are read and flushed like the writes of an engine that died. Replay changes no row, so it can be interrupted
//! any number of times. A shared mount does this only for its own session; `shared/replay.rs` replays the intents of others.
//!
//! A corrupt intent costs one file, not the volume. That file lacks synced writes, so it cannot be opened or changed. It can be
//! renamed and deleted, and reclaim then deletes its intents without reading them.

use arena::AcceptError;
use namespace::{Answer, Intent, Lease, LoggedWrite, Query};
use types::{Dseq, Errno, Ino, SessionId};

use crate::errno;
use crate::vfs::{Parts, Vfs};

impl Vfs {
    /// Creates a mount from a newly opened session and an empty arena, and recovers the synced writes that
    /// earlier sessions left in the intent log. The caller must run [`Vfs::run_flusher`] concurrently, and
    /// should run [`Vfs::run_compactor`].
    ///
    /// # Errors
    /// If the service does not answer, or there is no memory for the writes. They stay in the log.
    #[border::boxed]
    pub async fn start(parts: Parts) -> Result<Vfs, Errno> {
        let vfs = Vfs::new(parts);
        vfs.recover_writes().await?;
        Ok(vfs)
    }

    /// Restores logged writes that the arena lacks, and then adopts all buffered writes in the arena.
    pub(crate) async fn recover_writes(&self) -> Result<(), Errno> {
        if !self.is_strict() {
            self.arena.set_logged_first(false).map_err(|failed| errno::of_memory(&failed))?;
        }
        let mut logged = self.logged_files().await?;
        if let Some(leases) = self.leases() {
            logged.retain(|(_, logger)| *logger == Some(self.volume.session.info().session));
            // A write lease is returned only after the file's intents are committed.
            logged.iter().for_each(|(ino, _)| leases.inherit(*ino, Lease::Write));
        }
        let logged: Vec<Ino> = logged.into_iter().map(|(ino, _)| ino).collect();
        if !logged.is_empty() && !self.resumed {
            tracing::info!(volume = %self.volume.id(), files = logged.len(), "replaying the intent log");
            self.space.refresh(&self.volume).await?;
        }
        for ino in &logged {
            self.replay_file(*ino).await?;
        }
        self.adopt_all().await?;
        let replayed = (!self.resumed).then(|| self.volume.session.mark());
        logged
            .iter()
            .filter_map(|ino| self.arena.summary(*ino))
            .for_each(|dirty| self.intents.inherit(&dirty, replayed));
        Ok(())
    }

    /// The files that have intents, each with the shared session that logged them.
    pub(crate) async fn logged_files(&self) -> Result<Vec<(Ino, Option<SessionId>)>, Errno> {
        let mut logged: Vec<(Ino, Option<SessionId>)> = Vec::new();
        loop {
            let after = logged.last().map_or(Ino(0), |(ino, _)| *ino);
            let rows = self.rows(namespace::rows_of_logged_files(self.volume.id(), after)).await?;
            if rows.is_empty() {
                return Ok(logged);
            }
            logged.extend(namespace::loggers(&rows).map_err(unreadable)?);
        }
    }

    /// Reads and decrypts the next intents of a file that contain a write after `after`.
    pub(crate) async fn intents_after(&self, ino: Ino, after: Dseq) -> Result<Vec<Intent>, Errno> {
        let rows = self.rows(namespace::rows_of_intents(self.volume.id(), ino, after)).await?;
        self.decode_intents(ino, &rows)?.ok_or(Errno::EIO)
    }

    /// Decodes and decrypts the rows of a file's intents. `None` if one of them is corrupt.
    fn decode_intents(&self, ino: Ino, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Option<Vec<Intent>>, Errno> {
        let corrupt = |error: &dyn std::fmt::Display| {
            tracing::error!(
                volume = %self.volume.id(),
                ino = ino.0,
                %error,
                "a synced write in the intent log is corrupt; delete the file with this inode number, and restore it from a backup"
            );
            Ok(None)
        };
        let mut intents = match namespace::intents(rows) {
            Ok(intents) => intents,
            Err(error) => return corrupt(&error),
        };
        for Intent { cipher, writes, .. } in &mut intents {
            if let Some(cipher) = cipher.take() {
                let key = self.volume_key().ok_or_else(|| unreadable("the mount has no key"))?;
                if let Err(error) = extents::decrypt_writes(key, ino, &cipher, writes) {
                    return corrupt(&error);
                }
            }
        }
        Ok(Some(intents))
    }

    /// `EIO` if the file has a corrupt intent. It has no open handles, so only opens and attribute changes need this check.
    pub(crate) fn check_replayed(&self, ino: Ino) -> Result<(), Errno> {
        if self.unreplayed.read().contains(&ino) { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Restores the logged writes of a file that are neither committed nor in the arena.
    async fn replay_file(&self, ino: Ino) -> Result<(), Errno> {
        let applied = match self.volume.ask(Query::GetAttr { volume: self.volume.id(), ino }).await {
            Ok(Answer::Attr(attr)) => attr.applied,
            Ok(other) => return Err(errno::of_wrong_answer(&other)),
            // The file is deleted, and reclaim will delete its intents.
            Err(Errno::ESTALE) => return Ok(()),
            Err(errno) => return Err(errno),
        };
        let mut through = self.arena.summary(ino).map_or(applied, |dirty| dirty.last.max(applied));
        loop {
            let rows = self.rows(namespace::rows_of_intents(self.volume.id(), ino, through)).await?;
            let intents = match self.decode_intents(ino, &rows)? {
                Some(intents) => intents,
                // These are the mount's own intents, of a file that may be open.
                None if self.is_shared() => return Err(Errno::EIO),
                None => {
                    self.unreplayed.write().insert(ino);
                    return Ok(());
                }
            };
            let before = through;
            for intent in &intents {
                for write in &intent.writes {
                    if write.dseq > through {
                        self.restore(intent, write).await?;
                        through = write.dseq;
                    }
                }
            }
            if through == before {
                return Ok(());
            }
        }
    }

    async fn restore(&self, intent: &Intent, logged: &LoggedWrite) -> Result<(), Errno> {
        let LoggedWrite { dseq, offset, time, kill_priv, ref data } = *logged;
        let write =
            arena::Write { ino: intent.ino, grant: intent.grant, offset, unique: 0, time, kill_priv, data };
        let mut restored = self.arena.restore(write, dseq);
        if restored == Err(AcceptError::ArenaFull) {
            // A mount of this release logs less than any arena holds, but the format sets no such limit.
            self.adopt_all().await?;
            self.flush_everything().await.map_err(|failed| failed.errno)?;
            restored = self.arena.restore(write, dseq);
        }
        restored.map_err(|error| {
            tracing::error!(ino = intent.ino.0, %error, "cannot replay a synced write");
            errno::of_accept(&error).unwrap_or(Errno::ENOMEM)
        })
    }

    pub(crate) async fn rows(&self, query: Query) -> Result<Vec<(Vec<u8>, Vec<u8>)>, Errno> {
        match self.volume.ask(query).await? {
            Answer::Rows(rows) => Ok(rows),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }
}

fn unreadable(error: impl std::fmt::Display) -> Errno {
    tracing::error!(%error, "cannot read the intent log");
    Errno::EIO
}
