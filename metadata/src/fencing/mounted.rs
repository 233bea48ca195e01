//! The open sessions of all volumes, read again only when a volume changes.

use std::collections::{BTreeMap, BTreeSet};

use meta_client::{CallError, VolumeWatch};
use namespace::{Answer, OpenSession};
use types::{SessionId, VolumeId};

use super::{Inner, LOST, SILENT, gateways};

/// The volumes that have sessions.
#[derive(Default)]
pub(super) struct Mounted {
    watch: VolumeWatch,
    sessions: BTreeMap<VolumeId, Vec<OpenSession>>,
    /// The fenced sessions that have a watch, in those volumes.
    watched: BTreeMap<VolumeId, Vec<SessionId>>,
}

impl Inner {
    /// Closes the sessions of lost nodes that keep removed files, those that gateways have abandoned, and those that have
    /// expired. A volume that fails does not hold up the others.
    pub(super) async fn end_lost(&self, departed: &BTreeSet<u64>) -> Result<(), CallError> {
        let (mut mounted, mut outcome) = (self.mounted.lock().await, Ok(()));
        for (id, volume) in mounted.watch.changed(self.service.as_ref()).await? {
            let found = match volume {
                Some(volume) if !volume.is_deleted() => self.open_and_watched(id).await,
                _ => Ok(Default::default()),
            };
            let (open, watched) = match found {
                Ok(found) => found,
                Err(error) => {
                    outcome = Err(error);
                    continue;
                }
            };
            mounted.sessions.remove(&id);
            mounted.watched.remove(&id);
            mounted.sessions.extend((!open.is_empty()).then_some((id, open)));
            mounted.watched.extend((!watched.is_empty()).then_some((id, watched)));
            mounted.watch.done(id);
        }
        for (volume, open) in &mounted.sessions {
            // The silence of a gateway's session is counted from the first call for it, so none is skipped.
            let overdue =
                open.iter().filter(|open| self.silence_of(open) >= gateways::lifetime(open.kind).min(LOST));
            if overdue.count() > 0 {
                outcome = outcome.and(self.end_abandoned(*volume).await);
                outcome = outcome.and(self.end_silent(*volume, LOST, true).await.map(drop));
            }
            for open in open.iter().filter(|open| self.is_expired(open, departed)) {
                outcome = outcome.and(self.expire(*volume, open.info.session, departed).await);
            }
        }
        // The watch of a node that will not return would grow for good.
        for (volume, watched) in &mounted.watched {
            for node in departed.iter().filter(|node| (self.silence)(**node) >= SILENT) {
                let is_watched = |session: &SessionId| watched.contains(session);
                outcome = outcome.and(self.forbid_resuming(*volume, *node, is_watched).await);
            }
        }
        outcome
    }

    async fn open_and_watched(
        &self,
        volume: VolumeId,
    ) -> Result<(Vec<OpenSession>, Vec<SessionId>), CallError> {
        let (open, (query, parse)) = (self.sessions(volume).await?, namespace::lookup_watched(volume));
        if !open.iter().any(|open| open.is_shared) {
            return Ok((open, Vec::new()));
        }
        let Answer::Rows(rows) = self.service.read(query).await? else { return Ok((open, Vec::new())) };
        Ok((open, parse(&rows).map_err(|error| CallError::Stopped(error.to_string()))?))
    }
}
