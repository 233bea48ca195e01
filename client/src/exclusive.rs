//! The poll of an exclusive mount. Each answer renews the mount's lease on its volume, and may request a flush for a snapshot.
//! While the lease has expired, the kernel's caches are dropped.

use std::sync::Arc;
use std::time::Duration;

use meta_client::{CallError, MetaService, SessionError};
use namespace::{Answer, LeaseAction, LeaseRequest, LeaseResponse, Query};
use tokio::time::{Instant, sleep, sleep_until};
use vfs::{HoldReason, Vfs, since_boot};

/// The pause between polls during a flush, between tries of a flush that has failed, and between checks of the lease. Timers do not
/// count the time in which the machine is suspended.
const BEAT: Duration = Duration::from_secs(1);

/// The shortest interval between two empty polls. The service responds at once if many polls of this node are waiting.
const POLL_MIN: Duration = Duration::from_millis(700);

/// How often the feature level is checked until it allows leases.
const LEVEL_CHECK: Duration = Duration::from_millis(200);

/// How often an expired lease is checked for its renewal, once the caches are dropped.
const EXPIRED_CHECK: Duration = Duration::from_millis(100);

/// The background work of an exclusive mount.
pub(crate) struct Poller {
    pub(crate) kernel: Arc<fuse::Session>,
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) service: Arc<dyn MetaService>,
    /// How long the mount serves after it has sent a poll that is answered; `None` for as long as its session lasts.
    pub(crate) term: Option<Duration>,
}

impl Poller {
    /// Runs until the session is over.
    pub(crate) async fn run(self) {
        while !self.vfs.may_take_leases() {
            sleep(LEVEL_CHECK).await;
        }
        // The kernel may have caches from before the first lease. The pause lets the first poll bring one.
        if self.term.is_some() && self.kernel.recorded_lease().is_none() {
            self.kernel.record_lease(since_boot() + BEAT);
        }
        let (kernel, volume) = (Arc::clone(&self.kernel), self.vfs.client().info().volume.to_string());
        let error = tokio::select! {
            error = self.answer_requests() => error,
            () = drop_caches_while_expired(kernel, volume), if self.term.is_some() => return,
        };
        if error == SessionError::Closed {
            return;
        }
        self.vfs.session_failed(&error);
        self.vfs.set_lease(Duration::ZERO);
        let mut caches = self.kernel.cache_dropper();
        while !caches.step().await {}
        // An eviction is waiting for this, unless its leader has failed.
        let info = self.vfs.client().info();
        if let Err(error) = volumes::sessions::close_own(self.service.as_ref(), info).await {
            tracing::debug!(error = format!("{error:#}"), "cannot close a session that has lost its lease");
        }
    }

    /// Returns why the session has ended.
    async fn answer_requests(&self) -> SessionError {
        let mut flushed = 0;
        loop {
            let sent = Instant::now();
            // A short lease is renewed without delay.
            let is_short = || self.term.is_some_and(|term| self.lease_left() < term / 2);
            match self.poll(flushed, !is_short()).await {
                Ok(Some(LeaseResponse::Flush(request))) => tokio::select! {
                    () = self.flush() => flushed = request,
                    error = self.stay_alive(flushed) => return error,
                },
                Ok(Some(_)) if is_short() => {}
                Ok(_) => sleep_until(sent + POLL_MIN).await,
                Err(error) => return error,
            }
        }
    }

    async fn flush(&self) {
        while self.kernel.sync().await.is_err() || self.vfs.client().sync().await.is_err() {
            sleep(BEAT).await;
        }
    }

    /// Signals that the mount is still flushing, so that no snapshot is taken without its writes. Returns why the session has ended.
    async fn stay_alive(&self, flushed: u64) -> SessionError {
        loop {
            sleep(BEAT).await;
            if let Err(error) = self.poll(flushed, false).await {
                return error;
            }
        }
    }

    /// Returns `None` if the call has failed, and an error if the mount has lost its volume.
    async fn poll(&self, flushed: u64, waits: bool) -> Result<Option<LeaseResponse>, SessionError> {
        let (client, sent) = (self.vfs.client(), since_boot());
        let (info, action) = (client.info(), LeaseAction::AwaitFlush { flushed, waits });
        let request = LeaseRequest { volume: info.volume, session: info.session, generation: 0, action };
        match client.session().lease(request).await {
            Ok(response) => {
                if let Some(until) = self.term.map(|term| sent + term).filter(|until| since_boot() < *until) {
                    self.kernel.record_lease(until);
                    self.vfs.set_lease(until);
                }
                Ok(Some(response))
            }
            // The session has ended with this error, so the lease cannot be renewed.
            Err(error @ SessionError::Call(_)) if client.is_over() && self.lease_left().is_zero() => {
                Err(error)
            }
            // Restored metadata may have given the session's number to another node.
            Err(SessionError::Call(CallError::Refused(_))) => {
                match self.service.read(Query::Sessions { volume: info.volume }).await {
                    Ok(Answer::Sessions(open)) if !open.contains(&info) => Err(SessionError::Fenced),
                    _ => Ok(None),
                }
            }
            Err(SessionError::Call(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn lease_left(&self) -> Duration {
        self.vfs.lease_until().saturating_sub(since_boot())
    }
}

/// Drops the kernel's caches whenever the last lease of a mount has expired, whichever engine has got it. Never returns.
pub(crate) async fn drop_caches_while_expired(kernel: Arc<fuse::Session>, volume: String) {
    loop {
        let lease = kernel.recorded_lease();
        if let Some(left) = lease.map_or(Some(BEAT), |until| until.checked_sub(since_boot())) {
            sleep(left.min(BEAT)).await;
            continue;
        }
        tracing::warn!(volume, reason = %HoldReason::Lease, "a mount has stopped serving");
        let mut caches = kernel.cache_dropper();
        while kernel.recorded_lease() == lease {
            if caches.step().await {
                sleep(EXPIRED_CHECK).await;
            }
        }
        tracing::info!(volume, "a mount has renewed its lease and serves again");
    }
}
