//! Blocked files: files whose last synced writes are only in the intent log, because the mount that logged them is
//! gone.
//!
//! The set is derived from the metadata rows alone, so a new leader reconstructs it. It is read when a volume is
//! loaded, after a session opens, before a closed session's leases are dropped, after each replay, and once a second
//! while it is not empty. A file therefore passes from its writer's lease into the set without a gap, and leaves only
//! when its intents are gone.
//!
//! Only access to a blocked file's content waits, and it fails with `EIO` once the replay is overdue. The file's names
//! can still be changed, and its attributes are shown as they will be after the replay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meta_client::CallError;
use namespace::{Intent, OpenSession};
use types::{Dseq, Ino, SessionId, VolumeId};

use crate::server::Common;
use crate::volume::Volume;

/// How long access to a blocked file waits for the replay, counted while some mount polls or waits. A replay takes
/// milliseconds if the disks work.
const OVERDUE: Duration = Duration::from_secs(15);

/// The blocked files, each with the session that logged its intents.
pub(crate) type Blocked = BTreeMap<Ino, Option<SessionId>>;

/// While files are blocked, another mount is asked to replay them after this time.
const ASK_NEXT: Duration = Duration::from_millis(500);

/// Once every mount has been asked, the rotation restarts after this long. Each mount polls more often than this.
const ASK_AGAIN: Duration = Duration::from_millis(1500);

/// After this long without a poll or a waiting request, all mounts are assumed to have been away, and the replay
/// timeout restarts.
const ALL_AWAY: Duration = Duration::from_secs(5);

/// Asks the mounts in turn to replay intents, because any one of them may be dying, cut off from the disks, or too old
/// to understand the request.
#[derive(Default)]
pub(crate) struct Rota {
    asked: BTreeSet<SessionId>,
    last: Option<Duration>,
    /// When a mount last polled or waited for a blocked file, and since when that has happened without a break.
    heard: Option<Duration>,
    since: Duration,
}

impl Rota {
    /// Whether this polling mount should be asked to replay now.
    pub(crate) fn asks(&mut self, session: SessionId, now: Duration) -> bool {
        let waited = self.last.map_or(Duration::MAX, |last| now.saturating_sub(last));
        if waited >= ASK_AGAIN {
            self.asked.clear();
        }
        self.hear(now);
        let asks = waited >= ASK_NEXT && self.asked.insert(session);
        if asks {
            self.last = Some(now);
        }
        asks
    }

    /// Records that a mount is alive. A mount without leases never polls, so only its requests show this.
    pub(crate) fn hear(&mut self, now: Duration) {
        if self.heard.replace(now).is_none_or(|heard| now >= heard + ALL_AWAY) {
            self.since = now;
        }
    }

    /// Whether the time allowed for a replay has passed.
    pub(crate) fn is_exhausted(&self, now: Duration) -> bool {
        self.heard.is_some_and(|heard| now < heard + ALL_AWAY) && now >= self.since + OVERDUE
    }
}

impl Common {
    /// The files to block, given the sessions that were read just before. None without a shared session: an exclusive mount
    /// replays all intents before it serves.
    pub(crate) async fn blocked_files(
        &self,
        volume: VolumeId,
        open: &[OpenSession],
    ) -> Result<Blocked, CallError> {
        let (mut blocked, mut after) = (Blocked::new(), Ino(0));
        while open.iter().any(|open| open.is_shared) {
            let rows = self.rows(namespace::rows_of_logged_files(volume, after)).await?;
            let files = namespace::loggers(&rows).map_err(|error| CallError::Stopped(error.to_string()))?;
            let Some((last, _)) = files.last() else { break };
            after = *last;
            blocked.extend(files.into_iter().filter(|(_, logger)| namespace::has_left(*logger, open)));
        }
        Ok(blocked)
    }
}

impl Volume {
    /// Reloads the set of blocked files.
    ///
    /// A session that opens between reading the sessions and reading the intents cannot be mistaken for a closed one:
    /// it logs nothing until its own open has called this function.
    pub(crate) async fn find_blocked(self: &Arc<Self>) -> Result<(), CallError> {
        let mut reported = self.finding.lock().await;
        let open = self.common.sessions(self.id).await?;
        let blocked = self.common.blocked_files(self.id, &open).await?;
        reported.retain(|ino| blocked.contains_key(ino));
        for (ino, logger) in
            blocked.iter().filter(|(ino, _)| self.has_waited_enough(**ino) && reported.insert(**ino))
        {
            tracing::error!(
                volume = %self.id,
                ino = ino.0,
                session = logger.map(|logger| logger.0),
                "no mount has replayed the synced writes of a lost session; reads and writes of the file fail until one does"
            );
        }
        self.set_blocked(blocked);
        Ok(())
    }

    /// Records a request for a file. Returns whether the file's replay is overdue, so that the request fails instead of
    /// waiting.
    pub(crate) fn is_overdue(self: &Arc<Self>, ino: Ino) -> bool {
        self.note_use_if_blocked(ino) && self.has_waited_enough(ino)
    }

    fn has_waited_enough(self: &Arc<Self>, ino: Ino) -> bool {
        self.with(|table, now| table.blocked_for(ino, now)).is_some_and(|span| span >= OVERDUE)
            && self.has_asked_enough()
    }

    /// The intents of those of the files that are blocked.
    pub(crate) async fn abandoned_intents(self: &Arc<Self>, inos: &[Ino]) -> Result<Vec<Intent>, CallError> {
        let blocked: Vec<Ino> = self.with(|table, now| {
            inos.iter().copied().filter(|ino| table.blocked_for(*ino, now).is_some()).collect()
        });
        let mut intents = Vec::<Intent>::new();
        for ino in blocked {
            let mut after = Some(Dseq(0));
            while let Some(dseq) = after {
                let rows = self.common.rows(namespace::rows_of_intents(self.id, ino, dseq)).await?;
                // A file with a corrupt intent stays blocked, and must still be found so that it can be deleted.
                let Ok(page) = namespace::intents(&rows) else { break };
                after = page.last().and_then(|intent| intent.writes.last()).map(|write| write.dseq);
                intents.extend(page);
            }
        }
        Ok(intents)
    }

    /// Rechecks the blocked files in the background, because reclaim deletes intents without passing through this
    /// server.
    pub(crate) fn recheck_blocked(self: &Arc<Self>) {
        if self.with(|table, _| table.blocked() > 0) && self.finding.try_lock().is_ok() {
            let volume = Arc::clone(self);
            // After an error the files stay blocked until the next check.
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

    #[test]
    fn mounts_that_return_from_an_outage_get_the_whole_time() {
        let mut rota = Rota::default();
        let mut first_exhausted = |seconds: std::ops::Range<u64>| {
            seconds.map(Duration::from_secs).find(|now| {
                let is_exhausted = rota.is_exhausted(*now);
                rota.asks(SessionId(1), *now);
                is_exhausted
            })
        };
        assert_eq!(first_exhausted(100..200), Some(Duration::from_secs(115)));
        assert_eq!(first_exhausted(400..500), Some(Duration::from_secs(415)));
    }
}
