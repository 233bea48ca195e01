//! Blocked files: their last synced writes are in the intent log, and the mount that logged them is gone.
//!
//! The set is derived from the rows alone, so a new leader finds it again. It is read when a volume is loaded, after a session has
//! opened, before the leases of a closed one are dropped, after each replay, and once a second while it is not empty. So a file
//! passes from its logger's write lease into the set without a gap, and leaves it only when its intents are gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meta_client::CallError;
use namespace::OpenSession;
use types::{Ino, SessionId, VolumeId};

use crate::server::Common;
use crate::volume::Volume;

/// While files are blocked, another mount is asked to replay them after this time.
const ASK_NEXT: Duration = Duration::from_millis(500);

/// The mounts are asked again if none was left to ask for this long. Each of them polls more often.
const ASK_AGAIN: Duration = Duration::from_millis(1500);

/// Asks the mounts in turn, because one may be dying, cut off from the disks, or too old to understand the request.
#[derive(Default)]
pub(crate) struct Rota {
    asked: BTreeSet<SessionId>,
    last: Option<Duration>,
}

impl Rota {
    /// Whether a mount that is polling is asked now.
    pub(crate) fn asks(&mut self, session: SessionId, now: Duration) -> bool {
        let waited = self.last.map_or(Duration::MAX, |last| now.saturating_sub(last));
        if waited >= ASK_AGAIN {
            self.asked.clear();
        }
        let asks = waited >= ASK_NEXT && self.asked.insert(session);
        if asks {
            self.last = Some(now);
        }
        asks
    }
}

impl Common {
    /// The files to block, given the sessions that were read just before. None without a shared session: an exclusive mount
    /// replays all intents before it serves.
    pub(crate) async fn blocked_files(
        &self,
        volume: VolumeId,
        open: &[OpenSession],
    ) -> Result<BTreeSet<Ino>, CallError> {
        let (mut blocked, mut after) = (BTreeSet::new(), Ino(0));
        while open.iter().any(|open| open.is_shared) {
            let rows = self.rows(namespace::rows_of_logged_files(volume, after)).await?;
            let files = namespace::loggers(&rows).map_err(|error| CallError::Stopped(error.to_string()))?;
            let Some((last, _)) = files.last() else { break };
            after = *last;
            blocked.extend(
                files.iter().filter(|(_, logger)| namespace::has_left(*logger, open)).map(|(ino, _)| *ino),
            );
        }
        Ok(blocked)
    }
}

impl Volume {
    /// Reads the blocked files again.
    ///
    /// A session that opens between the two reads cannot be mistaken for one that has left: it logs nothing before its own open has
    /// passed through here.
    pub(crate) async fn find_blocked(self: &Arc<Self>) -> Result<(), CallError> {
        let _in_order = self.finding.lock().await;
        let open = self.common.sessions(self.id).await?;
        self.set_blocked(self.common.blocked_files(self.id, &open).await?);
        Ok(())
    }

    /// Has blocked files checked in the background, because reclaim deletes intents without passing through this server.
    pub(crate) fn recheck_blocked(self: &Arc<Self>) {
        if self.with(|table, _| table.blocked() > 0) && self.finding.try_lock().is_ok() {
            let volume = Arc::clone(self);
            // After an error they stay blocked until the next check.
            tokio::spawn(async move { volume.find_blocked().await.is_ok() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Rota, SessionId};

    #[test]
    fn every_mount_gets_its_turn_although_one_polls_first() {
        let mut rota = Rota::default();
        let polls = (0..6).flat_map(|round| [(1, round * 750), (2, round * 750 + 1)]);
        let asked = polls.filter(|(session, at)| rota.asks(SessionId(*session), Duration::from_millis(*at)));
        assert_eq!(asked.collect::<Vec<_>>(), [(1, 0), (2, 751), (2, 2251), (1, 3000)]);
    }
}
