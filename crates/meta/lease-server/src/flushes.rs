//! Before a snapshot, the mounts of its volume flush. A shared mount returns its write leases; an exclusive one polls for requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leases::{Late, Lateness};
use meta_client::CallError;
use namespace::{Flushed, LeaseResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use types::SessionId;

use crate::requests::POLL_WAIT;
use crate::volume::Volume;

/// How long a snapshot waits for the mounts.
const FLUSH_WAIT: Duration = Duration::from_secs(11);

/// A mount that is flushing polls every second, so one that has not for this long is gone.
const SILENT: Duration = Duration::from_secs(4);

/// The longest interval between two checks of the mounts' progress.
const LOOK: Duration = Duration::from_millis(100);

/// The flush requests to the exclusive mount of a volume.
pub(crate) struct Flushes(watch::Sender<Numbers>);

#[derive(Clone, Copy)]
struct Numbers {
    /// The number of the latest flush request.
    requested: u64,
    /// The number of the latest request that a mount has completed.
    flushed: u64,
    polled: Option<Instant>,
}

impl Flushes {
    /// Numbers requests from the random value `leader`, so that another leader's request numbers do not match.
    pub(crate) fn new(leader: u64) -> Flushes {
        Flushes(watch::Sender::new(Numbers { requested: leader >> 1, flushed: leader >> 1, polled: None }))
    }

    /// Answers a mount's poll.
    pub(crate) async fn poll(&self, flushed: u64, waits: bool) -> LeaseResponse {
        self.0.send_modify(|numbers| {
            numbers.polled = Some(Instant::now());
            if (numbers.flushed..=numbers.requested).contains(&flushed) {
                numbers.flushed = flushed;
            }
        });
        let mut numbers = self.0.subscribe();
        let pending = numbers.wait_for(|numbers| numbers.flushed < numbers.requested);
        match timeout(if waits { POLL_WAIT } else { Duration::ZERO }, pending).await {
            Ok(Ok(numbers)) => LeaseResponse::Flush(numbers.requested),
            _ => LeaseResponse::Done,
        }
    }
}

impl Volume {
    /// Waits until every call that a mount has answered so far is durable.
    pub(crate) async fn flush_mounts(self: &Arc<Self>) -> Result<Flushed, CallError> {
        let sessions = self.common.sessions(self.id).await?;
        let deadline = Instant::now() + FLUSH_WAIT;
        let Some(exclusive) = sessions.iter().find(|open| !open.is_shared) else {
            return Ok(self.flush_shared(deadline).await);
        };
        let flushed = self.flush_exclusive(deadline).await?;
        if flushed != Flushed::All {
            self.warn_unflushed(exclusive.info.session, &self.common.node_name(exclusive.info.node));
        }
        Ok(flushed)
    }

    /// Flushes the shared mounts. It recalls no read leases and fences no mount: a scheduled snapshot during an outage
    /// must not cost a node its writes.
    async fn flush_shared(self: &Arc<Self>, deadline: Instant) -> Flushed {
        let (fenced, mut pause) = (self.fenced(), Duration::from_millis(1));
        let (mut recalled, mut returned_at) = self.with(|table, now| (table.recall_writes(now), now));
        loop {
            // A writer may answer the recall with marks. Later marks are for later writes.
            let (writers, mut late) = self.with(|table, now| {
                if !recalled.is_empty() {
                    returned_at = now;
                }
                recalled.retain(|session| !table.has_flushed(*session, now));
                let writers: BTreeSet<_> =
                    table.stalled_since(returned_at).into_iter().chain(recalled.clone()).collect();
                (writers, table.late(now))
            });
            if writers.is_empty() {
                return if self.fenced() == fenced { Flushed::All } else { Flushed::Unresponsive };
            }
            late.retain(|late| writers.contains(&late.session));
            // A mount that has missed an earlier snapshot is not awaited again.
            let is_hopeless = |late: &&Late| late.cause != Lateness::Flushing && late.waited >= FLUSH_WAIT;
            if Instant::now() >= deadline || late.iter().filter(is_hopeless).count() == writers.len() {
                writers.iter().for_each(|session| self.warn_unflushed(*session, &self.node_name(*session)));
                let is_flushing = late.iter().any(|late| late.cause == Lateness::Flushing);
                return if is_flushing { Flushed::Late } else { Flushed::Unresponsive };
            }
            sleep(pause).await;
            pause = LOOK.min(pause + pause / 4);
        }
    }

    fn warn_unflushed(&self, session: SessionId, node: &str) {
        tracing::warn!(volume = %self.id, %session, %node, "a mount has not stored its buffered writes in time for a snapshot");
    }

    async fn flush_exclusive(&self, deadline: Instant) -> Result<Flushed, CallError> {
        let mut request = 0;
        self.flushes.0.send_modify(|numbers| {
            numbers.requested += 1;
            request = numbers.requested;
        });
        let mut numbers = self.flushes.0.subscribe();
        while timeout(LOOK, numbers.wait_for(|numbers| numbers.flushed >= request)).await.is_err() {
            let is_live = numbers.borrow().polled.is_some_and(|polled| polled.elapsed() < SILENT);
            // A mount flushes before closing its own session, but not if the session is closed on its behalf.
            let is_closed = self.common.sessions(self.id).await?.iter().all(|open| open.is_shared);
            match (is_closed, Instant::now() >= deadline, is_live) {
                (true, _, true) => break,
                (true, _, false) | (_, true, false) => return Ok(Flushed::Unresponsive),
                (false, true, true) => return Ok(Flushed::Late),
                (false, false, _) => {}
            }
        }
        Ok(Flushed::All)
    }
}
