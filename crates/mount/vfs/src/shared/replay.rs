//! Replay of the intents that another shared mount has left behind.
//!
//! The service blocks access to the affected files until the replay is done, for this mount's applications
//! too. So the replay takes no lease and uses neither the arena nor the cache. It stores the writes as an
//! extent and sends a [`namespace::Replay`], which the service refuses if another mount has replayed them
//! first.

use futures_util::{StreamExt, stream};
use namespace::{Answer, Attr, Command, LeaseAction, LeaseRequest, LeaseResponse, Query, ReplayPlan};
use types::{Errno, Ino, PathPolicy};

use super::write_through::PART_MIN;
use crate::errno;
use crate::vfs::Vfs;

/// How many files are replayed at once.
const FILES_AT_ONCE: usize = 32;

// A replay's data is too small for `seal_what_fits` to split, so it is always stored as one extent.
const _: () = assert!(ReplayPlan::DATA_MAX < 2 * PART_MIN);

impl Vfs {
    /// Commits the intents of all shared mounts whose sessions are closed. Must be polled to its end, unless the session is over.
    ///
    /// # Errors
    /// If a file cannot be replayed now. It stays blocked, and the service asks again.
    #[border::boxed]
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
        // `ESTALE` is no failure: another mount has replayed the file first, or the file is deleted.
        let results: Vec<Result<(), Errno>> = replays.collect().await;
        results.into_iter().filter(|result| *result != Err(Errno::ESTALE)).collect()
    }

    async fn replay_blocked(&self, ino: Ino) -> Result<(), Errno> {
        let policy = self.volume.policy_for_write(ino).await;
        loop {
            let (attr, inline) = self.read_blocked(ino).await?;
            let intents = self.intents_after(ino, attr.applied).await?;
            let Some(plan) = ReplayPlan::new(&attr, &inline, &intents) else { return Ok(()) };
            self.commit_replayed(plan, policy).await?;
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

    async fn commit_replayed(&self, plan: ReplayPlan, policy: PathPolicy) -> Result<(), Errno> {
        let extent = match self.seal_what_fits(policy, plan.data()).await {
            // These writes are acknowledged, so like a flush they may use the margin that new writes leave free.
            Err(Errno::ENOSPC) => self
                .volume
                .extents
                .seal_as(policy, plan.data())
                .await
                .map_err(|error| errno::of_seal(&error))?,
            sealed => sealed?,
        };
        let reply = self.volume.call(Command::Replay(plan.into_replay(extent))).await;
        match reply {
            Ok(_) => self.volume.extents.committed(extent.id),
            // It is unknown whether the command took effect. The garbage sweep frees the fragments if no row
            // refers to them.
            Err(_) if self.is_over() => {}
            Err(_) => self.volume.extents.discard(&extent).await,
        }
        reply.map(drop)
    }
}
