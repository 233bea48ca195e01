//! The open sessions of all volumes, read again only when a volume changes.

use std::collections::{BTreeMap, BTreeSet};

use meta_client::{CallError, VolumeWatch};
use namespace::OpenSession;
use types::VolumeId;

use super::{Inner, LOST, gateways};

/// The volumes that have sessions.
#[derive(Default)]
pub(super) struct Mounted {
    watch: VolumeWatch,
    sessions: BTreeMap<VolumeId, Vec<OpenSession>>,
}

impl Inner {
    /// Closes the sessions of lost nodes that keep removed files, those that gateways have abandoned, and those that have
    /// expired. A volume that fails does not hold up the others.
    pub(super) async fn end_lost(&self, departed: &BTreeSet<u64>) -> Result<(), CallError> {
        let (mut mounted, mut outcome) = (self.mounted.lock().await, Ok(()));
        for (id, volume) in mounted.watch.changed(self.service.as_ref()).await? {
            let open = match volume {
                Some(volume) if !volume.is_deleted() => self.sessions(id).await,
                _ => Ok(Vec::new()),
            };
            match open {
                Ok(open) if open.is_empty() => _ = mounted.sessions.remove(&id),
                Ok(open) => _ = mounted.sessions.insert(id, open),
                Err(error) => {
                    outcome = Err(error);
                    continue;
                }
            }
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
        outcome
    }
}
