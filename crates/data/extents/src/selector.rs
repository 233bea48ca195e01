//! Chooses the copy that serves a read. The decisions are made in [`scoreboard`]; this file adds the clock, the timers and the
//! tasks that wait for abandoned calls.

mod allowance;
mod buffers;
mod request;
mod scoreboard;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use store::{DiskId, ReadError, StoreFuture, Verified};
use tokio::runtime::Handle;
use tokio::time::Instant;

use self::buffers::Buffers;
pub use self::request::Access;
pub(crate) use self::request::Request;
pub use self::scoreboard::Locality;
pub(crate) use self::scoreboard::{Peers, Purpose, Rank};
use self::scoreboard::{Scoreboard, Ticket};
pub(crate) use self::stats::{HedgeResult, count_bucket_read, count_hedge};
pub use self::stats::{ReadCount, ReadStats, read_stats};

/// The maximum delay before retrying a hedged read that the rate limit rejected.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// A read of some ranges from one disk. It borrows nothing, so it can outlive its reader.
pub(crate) type Call = StoreFuture<Vec<Result<Verified, ReadError>>>;

/// What a process knows about the speed and the locality of the disks that it reads. All its mounts share one.
pub struct CopySelector(Arc<Shared>);

struct Shared {
    scoreboard: Mutex<Scoreboard>,
    buffers: Buffers,
    started: Instant,
    /// The runtime for timers and background tasks, stored because reads are also polled on threads without
    /// one.
    runtime: Handle,
}

impl Shared {
    /// Locks the scoreboard and then reads the clock, so that the scoreboard never sees time go backward.
    fn lock(&self) -> (MutexGuard<'_, Scoreboard>, Duration) {
        let scoreboard = self.scoreboard.lock();
        (scoreboard, self.started.elapsed())
    }
}

impl CopySelector {
    /// Creates a selector that treats every disk as local until told otherwise. `runtime` must have its timer
    /// enabled.
    pub fn new(runtime: Handle) -> CopySelector {
        let (scoreboard, buffers) = (Mutex::default(), Buffers::default());
        CopySelector(Arc::new(Shared { scoreboard, buffers, started: Instant::now(), runtime }))
    }

    /// Sets the locality of each disk, and forgets all other disks.
    pub fn set_localities(&self, localities: &BTreeMap<DiskId, Locality>) {
        self.0.lock().0.set_localities(localities);
    }

    /// See [`Scoreboard::ranks`].
    pub(crate) fn ranks(&self, peers: Peers<'_>, request: Request) -> Vec<Rank> {
        let (scoreboard, now) = self.0.lock();
        scoreboard.ranks(peers, request, now)
    }

    /// See [`Scoreboard::probe`].
    pub(crate) fn probe(&self, peers: Peers<'_>, request: Request) -> Option<DiskId> {
        let (mut scoreboard, now) = self.0.lock();
        scoreboard.probe(peers, request, now)
    }

    /// Starts a call, which counts against its disk until it is answered or dropped.
    pub(crate) fn track(
        &self,
        disk: DiskId,
        request: Request,
        purpose: Purpose,
        start: impl FnOnce() -> Call,
    ) -> Call {
        let (ticket, locality) = {
            let (mut scoreboard, now) = self.0.lock();
            (scoreboard.begin(disk, request, purpose, now), scoreboard.locality(disk))
        };
        stats::count_read(locality, request, purpose);
        let (open, call) = (OpenCall { shared: Arc::clone(&self.0), ticket, has_succeeded: false }, start());
        Box::pin(async move {
            let results = call.await;
            open.end(results.iter().all(Result::is_ok));
            results
        })
    }

    /// See [`Buffers::limit`].
    pub(crate) fn limit_buffers(&self, disk: DiskId, request: Request, call: Call) -> Call {
        self.0.buffers.limit(disk, request, call)
    }

    /// Waits in the background for a call whose result is not needed, to learn how long its disk takes.
    pub(crate) fn abandon(&self, call: impl Future<Output: Send> + Send + 'static) {
        self.0.runtime.spawn(call);
    }

    /// The timer of a read that has just been sent to `disk`.
    pub(crate) fn hedge_timer<'a>(
        &'a self,
        peers: Peers<'a>,
        disk: DiskId,
        request: Request,
    ) -> HedgeTimer<'a> {
        HedgeTimer { shared: &self.0, peers, disk, request, retry: None }
    }
}

struct OpenCall {
    shared: Arc<Shared>,
    ticket: Ticket,
    has_succeeded: bool,
}

impl OpenCall {
    fn end(mut self, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let (mut scoreboard, now) = self.shared.lock();
        scoreboard.end(self.ticket, self.has_succeeded, now);
    }
}

/// Tells when a read is late, and whether it may be hedged.
pub(crate) struct HedgeTimer<'a> {
    shared: &'a Shared,
    peers: Peers<'a>,
    disk: DiskId,
    request: Request,
    /// The delay before the next attempt to hedge, once the first delay has expired.
    retry: Option<Duration>,
}

impl HedgeTimer<'_> {
    /// Resolves when the read is late. Each further call waits twice as long.
    pub(crate) async fn expired(&mut self) {
        let delay = self.retry.unwrap_or_else(|| {
            let (scoreboard, now) = self.shared.lock();
            scoreboard.hedge_delay(self.peers, self.disk, self.request, now)
        });
        let sleep = {
            let _entered = self.shared.runtime.enter();
            tokio::time::sleep(delay)
        };
        sleep.await;
        self.retry = Some((delay * 2).min(RETRY_MAX));
    }

    /// Charges a hedged read of this many calls and bytes to the rate limit. Returns `false` if that would
    /// exceed it.
    pub(crate) fn try_hedge(&self, calls: usize, bytes: u64) -> bool {
        let is_allowed = self.shared.lock().0.try_hedge(calls, bytes);
        if !is_allowed {
            count_hedge(HedgeResult::Limited);
        }
        is_allowed
    }
}
