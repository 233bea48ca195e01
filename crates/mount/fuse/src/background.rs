//! Keeps the kernel's limit on background requests above the number of waiting reads.
//!
//! Nearly all reads are background requests, and the kernel sends only so many of those at a time. With a fixed limit,
//! 64 reads that wait for a dead disk or bucket would stop all other reads of the mount. A large fixed limit is no
//! answer either, because each waiting write holds up to 1 MiB. So the limit follows the waiting reads.
//!
//! Raising the limit wakes only one of the callers that it had put to sleep, and so does each request that ends. A
//! woken caller whose read then waits wakes nobody. Therefore one more caller is woken for each additional waiting read.
//!
//! A task samples the number while it is high, and ends when the limit is back at its initial value.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use fuse_mount::{BACKGROUND_MAX, BackgroundControl};
use tokio::runtime::Handle as Runtime;

use crate::resume::HeldMount;

/// The limit is raised when more reads than this wait. It is below the initial congestion threshold.
const RAISE_ABOVE: usize = 32;

/// The limit returns to its initial value when no more reads than this wait.
const RESTORE_AT: usize = 8;

/// A raised limit leaves room for at least this many requests besides the waiting reads, and for at most four times
/// as many.
const HEADROOM: usize = BACKGROUND_MAX as usize;

/// The highest limit.
const LIMIT_MAX: u16 = 16_384;

/// The highest limit on mounts that save requests in slots. Each slot is a memory mapping, and a process can have
/// only 65,530.
const LIMIT_MAX_WITH_SLOTS: u16 = 2_048;

/// The sampling interval. The shorter one applies right after a raise, when more callers are likely to be blocked.
const INTERVAL: Duration = Duration::from_millis(5);
const INTERVAL_WHILE_RISING: Duration = Duration::from_millis(1);

/// The pause after `fusectl` has failed.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Counts the waiting reads of one mount, and adjusts the kernel's background limit to match.
pub(crate) struct BackgroundLimit {
    reads: AtomicUsize,
    /// Whether the adjusting task is running, or must not start yet because a failover is in progress.
    is_busy: AtomicBool,
    /// The limit as the task has last seen it.
    current: AtomicU16,
    device: OwnedFd,
    pub(crate) dev: (u32, u32),
    max: u16,
    runtime: Runtime,
}

impl BackgroundLimit {
    /// If an earlier engine served the mount, its limit stays until [`BackgroundLimit::resume`].
    pub(crate) fn new(kept: &HeldMount, runtime: Runtime) -> io::Result<Arc<BackgroundLimit>> {
        Ok(Arc::new(BackgroundLimit {
            reads: AtomicUsize::new(0),
            is_busy: AtomicBool::new(kept.was_served),
            current: AtomicU16::new(BACKGROUND_MAX),
            device: kept.device.try_clone()?,
            dev: kept.place.dev,
            max: if kept.requests.is_some() { LIMIT_MAX_WITH_SLOTS } else { LIMIT_MAX },
            runtime,
        }))
    }

    /// Takes over the limit of an earlier engine. Call it once, when all resent reads have been counted.
    pub(crate) fn resume(self: &Arc<Self>) {
        self.runtime.spawn(Arc::clone(self).run());
    }

    /// Counts a read that has to wait.
    pub(crate) fn begin_read(self: &Arc<Self>) {
        if self.reads.fetch_add(1, Ordering::SeqCst) >= RAISE_ABOVE && self.try_claim() {
            self.runtime.spawn(Arc::clone(self).run());
        }
    }

    /// Undoes [`BackgroundLimit::begin_read`].
    pub(crate) fn end_read(&self) {
        self.reads.fetch_sub(1, Ordering::SeqCst);
    }

    /// How many background requests the kernel sends at a time.
    pub(crate) fn current(&self) -> u16 {
        self.current.load(Ordering::Relaxed)
    }

    /// The reads that wait.
    pub(crate) fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }

    fn try_claim(&self) -> bool {
        !self.is_busy.load(Ordering::SeqCst) && !self.is_busy.swap(true, Ordering::SeqCst)
    }

    async fn run(self: Arc<Self>) {
        loop {
            match self.follow_reads().await {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::NotConnected => return,
                Err(error) if self.reads() <= RAISE_ABOVE => {
                    tracing::debug!(%error, "cannot check the limit on FUSE background requests");
                }
                Err(error) => {
                    warn_once(&error);
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
            self.is_busy.store(false, Ordering::SeqCst);
            // Reads that began after the last sample have not started a task.
            if self.reads() <= RAISE_ABOVE || !self.try_claim() {
                return;
            }
        }
    }

    /// Adjusts the limit until it has its initial value.
    async fn follow_reads(&self) -> io::Result<()> {
        let mut control = BackgroundControl::open(self.device.as_fd(), self.dev)?;
        let mut reads_before = 0;
        loop {
            let (reads, limit_before) = (self.reads(), control.limit());
            let limit = next_limit(limit_before, reads, self.max);
            if limit != limit_before {
                control.set_limit(limit)?;
            }
            self.current.store(limit, Ordering::Relaxed);
            if limit == BACKGROUND_MAX {
                return Ok(());
            }
            control.wake(reads.saturating_sub(reads_before).min(2 * HEADROOM))?;
            reads_before = reads;
            tokio::time::sleep(if limit > limit_before { INTERVAL_WHILE_RISING } else { INTERVAL }).await;
        }
    }
}

/// Makes room for waiting requests other than reads, so that the kernel can still write dirty pages.
pub struct BackgroundRoom {
    limit: Weak<BackgroundLimit>,
    requests: AtomicUsize,
}

impl BackgroundRoom {
    pub(crate) fn new(limit: Weak<BackgroundLimit>) -> BackgroundRoom {
        BackgroundRoom { limit, requests: AtomicUsize::new(0) }
    }

    /// Counts `requests` extra waiting requests, replacing the previous number. The limit is raised before this
    /// returns, because a later raise would not release requests that the kernel has already queued
    /// (`fuse_conn_max_background_write` in fs/fuse/control.c).
    pub fn set(&self, requests: usize) {
        let before = self.requests.swap(requests, Ordering::SeqCst);
        let Some(limit) = self.limit.upgrade() else { return };
        (requests..before).for_each(|_| limit.end_read());
        (before..requests).for_each(|_| limit.begin_read());
        // Errors are ignored here, because the adjusting task logs them.
        if requests > before
            && let Ok(mut control) = BackgroundControl::open(limit.device.as_fd(), limit.dev)
        {
            let wanted = next_limit(control.limit(), limit.reads(), limit.max);
            if wanted > control.limit() {
                let _ = control.set_limit(wanted);
            }
        }
    }
}

/// Warns only once per process, because the cause is permanent and the same for all mounts.
fn warn_once(error: &io::Error) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !HAS_WARNED.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            %error,
            "cannot raise the kernel's limit of {BACKGROUND_MAX} concurrent reads per mount, so slow reads may delay \
             others; mount fusectl on /sys/fs/fuse/connections, or run as root"
        );
    }
}

/// Computes the background limit for `reads` waiting reads. It moves in steps, so that a steady load rarely changes
/// it.
fn next_limit(limit: u16, reads: usize, max: u16) -> u16 {
    if reads <= if limit == BACKGROUND_MAX { RAISE_ABOVE } else { RESTORE_AT } {
        BACKGROUND_MAX
    } else if (reads + HEADROOM..=reads + 4 * HEADROOM).contains(&limit.into()) {
        limit
    } else {
        u16::try_from(reads + 2 * HEADROOM).map_or(max, |wanted| wanted.min(max))
    }
}

#[cfg(test)]
mod tests {
    use super::{LIMIT_MAX, next_limit};

    #[test]
    fn the_limit_follows_the_waiting_reads_in_steps() {
        let mut limit = 64;
        for (reads, expected) in [
            (32, 64),
            (33, 161),
            (97, 161),
            (9, 161),
            (98, 226),
            (500, 628),
            (372, 628),
            (371, 499),
            (16_300, LIMIT_MAX),
            (100_000, LIMIT_MAX),
            (8, 64),
        ] {
            limit = next_limit(limit, reads, LIMIT_MAX);
            assert_eq!(limit, expected, "{reads} reads");
        }
    }
}
