//! Holds requests back while the mount could not stand by its answer; docs/design/holding-back.md has the reasons.
//!
//! Changes wait while earlier ones cannot be stored (`stalls`). All requests of an exclusive mount wait while its lease on the volume
//! has expired. A held request has not begun and has no lock of the engine, so its caller can be killed.

mod stalls;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use types::{Errno, Labels};

use self::stalls::{Progress, Stalled, written};
use crate::op::{Ctx, Op, Outcome};
use crate::read::unless_abandoned;
use crate::vfs::Vfs;
use crate::xattr;

/// The lease of a mount whose volume nobody else can get or change.
const FOREVER: u64 = u64::MAX;

/// The time since the machine has started. Unlike the monotonic clock, it includes the time in which the machine was suspended.
pub fn since_boot() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// Why a mount holds requests back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HoldReason {
    /// All requests wait.
    #[error(
        "all calls wait, because the metadata service has not confirmed that the volume is still this node's"
    )]
    Lease,
    /// All changes wait.
    #[error("changes wait, because the metadata service has not stored earlier ones")]
    Metadata,
    /// All writes wait.
    #[error("writes wait, because the disks have not stored earlier ones")]
    Disks,
    /// The writes to some files wait.
    #[error("writes to some files wait, because earlier writes to them or to their disks are not stored")]
    Files,
}

/// What a mount holds back.
pub(crate) struct Hold {
    /// The end of the lease, in nanoseconds of [`since_boot`].
    lease_until: AtomicU64,
    /// Whether `stalled` has a reason, so that requests need not lock it.
    is_stalled: AtomicBool,
    stalled: Mutex<Stalled>,
    pub(crate) progress: Progress,
}

impl Default for Hold {
    fn default() -> Hold {
        let (is_stalled, stalled, progress) = Default::default();
        Hold { lease_until: AtomicU64::new(FOREVER), is_stalled, stalled, progress }
    }
}

impl Hold {
    fn has_lease(&self) -> bool {
        let until = self.lease_until.load(Ordering::SeqCst);
        until == FOREVER || since_boot() < Duration::from_nanos(until)
    }

    /// See [`Stalled::holds`].
    fn is_stalled_for(&self, op: &Op, policy: Option<Labels>) -> bool {
        self.is_stalled.load(Ordering::Relaxed) && self.stalled.lock().holds(op, policy)
    }

    pub(crate) fn reason(&self) -> Option<HoldReason> {
        if self.has_lease() { self.stalled.lock().reason } else { Some(HoldReason::Lease) }
    }
}

/// How the hold treats a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Passes,
    /// It waits for the lease, and so does its reply, which the kernel may cache.
    Look,
    /// It waits for the lease, and for earlier changes.
    Change,
}

impl Class {
    fn of(op: &Op, ctx: Ctx) -> Class {
        match op {
            // Their callers cannot be killed, and the kernel drops a dirty page only after its write-back.
            Op::Forget { .. }
            | Op::UndoLookup { .. }
            | Op::Flush { .. }
            | Op::Release { .. }
            | Op::ReleaseDir { .. } => Class::Passes,
            Op::Write { flags, .. } if flags.write_back => Class::Passes,
            // Probes of the mount, whose answers say nothing about files.
            Op::StatFs { .. } => Class::Passes,
            Op::GetXattr { name, .. } if xattr::check_name(name).is_err() => Class::Passes,
            // They wait for the service if anything is not stored, and otherwise their answer is true without a lease.
            Op::Fsync { .. } | Op::FsyncDir { .. } | Op::SyncFs | Op::SyncAccepted | Op::Persist { .. } => {
                Class::Passes
            }
            op if !op.is_non_idempotent() => Class::Look,
            // It may have run already, so it cannot be canceled. The service has just confirmed the session.
            _ if ctx.resent => Class::Passes,
            _ => Class::Change,
        }
    }
}

impl Vfs {
    /// Lets an exclusive mount serve until `until`, by [`since_boot`]. Before the first call, it serves without a limit.
    pub fn set_lease(&self, until: Duration) {
        self.hold.lease_until.store(until.as_nanos() as u64, Ordering::SeqCst);
        self.volume.freed.notify_waiters();
    }

    /// The end of the lease, by [`since_boot`].
    pub fn lease_until(&self) -> Duration {
        Duration::from_nanos(self.hold.lease_until.load(Ordering::SeqCst))
    }

    /// Waits until a shared mount may begin an operation, which must name inodes by their numbers. Fails with `EINTR` if its caller
    /// is interrupted first, and with `EIO` if its session ends first.
    pub async fn admit(&self, op: &Op, ctx: Ctx) -> Result<(), Errno> {
        match self.hold.is_stalled_for(op, None) && Class::of(op, ctx) == Class::Change {
            true => Box::pin(self.hold_change(op, ctx)).await,
            false => Ok(()),
        }
    }

    /// Serves a request of an exclusive mount's kernel. Without a lease and a session, it fails with `EIO`.
    pub(crate) async fn serve_exclusive(&self, op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        let class = if ctx.unique == 0 { Class::Passes } else { Class::of(&op, ctx) };
        match class {
            Class::Change if !self.hold.has_lease() || self.hold.is_stalled_for(&op, None) => {
                Box::pin(self.hold_change(&op, ctx)).await?;
            }
            Class::Look if !self.hold.has_lease() => Box::pin(self.until_leased()).await?,
            _ => {}
        }
        let outcome = self.dispatch(op, ctx).await;
        // After an early reply, the adapter needs the outcome in order to undo it.
        if class == Class::Look
            && !self.hold.has_lease()
            && Box::pin(self.until_leased()).await == Err(Errno::EIO)
        {
            return Err(Errno::EIO);
        }
        outcome
    }

    /// Fails with `EIO` if the session ends first, and with `EINTR` if the request is answered early.
    async fn until_leased(&self) -> Result<(), Errno> {
        let leased = self.wait_until(|| self.hold.has_lease());
        match unless_abandoned(pin!(leased)).await {
            Some(true) => Ok(()),
            Some(false) => Err(Errno::EIO),
            None => Err(Errno::EINTR),
        }
    }

    /// Fails with `EIO` if the session ends first.
    async fn hold_change(&self, op: &Op, ctx: Ctx) -> Result<(), Errno> {
        let running = self.changes.start(ctx.unique);
        let policy = match written(op) {
            Some(ino) => Some(self.volume.policy_for_write(ino).await.labels()),
            None => None,
        };
        let may_begin = || self.hold.has_lease() && !self.hold.is_stalled_for(op, policy);
        self.wait_until(|| self.changes.is_unwanted(ctx.unique) || may_begin()).await;
        self.notice_end_of_session().await;
        if running.end_if_wanted() { self.volume.check_not_broken() } else { Err(Errno::EINTR) }
    }

    /// The journal may be the first to learn that the session is over. That ends a hold, and the mount must then accept no change.
    async fn notice_end_of_session(&self) {
        if self.volume.session.is_over()
            && let Err(error) = self.volume.session.sync().await
        {
            self.volume.session_failed(&error);
        }
    }

    /// Returns `false` if the session ends first.
    async fn wait_until(&self, is_reached: impl Fn() -> bool) -> bool {
        loop {
            let woken = self.volume.freed.notified();
            if is_reached() {
                return true;
            }
            if self.is_over() || self.volume.session.is_over() {
                return false;
            }
            woken.await;
        }
    }
}
