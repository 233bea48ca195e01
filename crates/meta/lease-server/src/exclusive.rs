//! The lease of an exclusive mount on its volume. Each of its polls renews it, and nobody else closes its session before it has ended.
//!
//! A new leader does not know the last renewal, so it assumes one at its own start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leases::SERVICE_TERM;
use meta_client::CallError;
use namespace::LeaseResponse;
use parking_lot::Mutex;
use types::{SessionId, VolumeId};

use crate::server::Server;
use crate::volume::Volume;

/// How often a revoked lease is checked for its end.
const LOOK: Duration = Duration::from_millis(20);

/// The sessions that are remembered. Only the latest can be open, but a request of an earlier one may be late.
const SESSIONS_MAX: usize = 4;

/// The leases of a volume's latest exclusive sessions.
#[derive(Default)]
pub(crate) struct ExclusiveLease(Mutex<BTreeMap<SessionId, Term>>);

struct Term {
    /// By the leader's clock.
    until: Duration,
    is_revoked: bool,
}

impl ExclusiveLease {
    fn with<T>(&self, session: SessionId, action: impl FnOnce(&mut Term) -> T) -> T {
        let mut terms = self.0.lock();
        let result = action(terms.entry(session).or_insert(Term { until: SERVICE_TERM, is_revoked: false }));
        if terms.len() > SESSIONS_MAX {
            terms.pop_first();
        }
        result
    }

    /// The session's mount has stopped serving for good.
    pub(crate) fn release(&self, session: SessionId) {
        self.with(session, |term| *term = Term { until: Duration::ZERO, is_revoked: true });
    }
}

impl Volume {
    /// Answers the poll of an exclusive mount whose session is open.
    pub(crate) async fn poll_exclusive(
        &self,
        session: SessionId,
        flushed: u64,
        waits: bool,
    ) -> LeaseResponse {
        let renew = |term: &mut Term| {
            if !term.is_revoked {
                term.until = self.common.now() + SERVICE_TERM;
            }
            !term.is_revoked
        };
        match self.exclusive.with(session, renew) {
            true => self.flushes.poll(flushed, waits).await,
            false => LeaseResponse::Fenced,
        }
    }
}

impl Server {
    /// If a session is exclusive, stops renewing its lease, and waits until its mount has released that or it has expired.
    pub(crate) async fn revoke(
        self: &Arc<Self>,
        volume: VolumeId,
        session: SessionId,
    ) -> Result<(), CallError> {
        let open = self.common.sessions(volume).await?;
        if !open.iter().any(|open| open.info.session == session && !open.is_shared) {
            return Ok(());
        }
        let volume = self.volume(volume).await?;
        let revoke = |term: &mut Term| {
            term.is_revoked = true;
            term.until
        };
        while self.common.now() < volume.exclusive.with(session, revoke) {
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }
}
