//! Lets waiting requests pass when they hold something of the kernel's that others need. They leave a bounded debt.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::{Instant, sleep, timeout};
use types::Ino;

use super::Throttle;
use crate::op::{Handle, Op};

/// If the kernel has not dropped a file's pages this long after their requests were let through, all other requests pass too.
const BLOCKED_MAX: Duration = Duration::from_millis(500);

/// With this many waiting requests, the kernel's 64 slots for background requests may all be taken.
const CROWDED: u64 = 32;

/// How often the way is cleared for a release that has not come yet.
const RELEASE_STEP: Duration = Duration::from_millis(20);

/// One free slot is enough once the write-back is through, so other requests pass at most this often.
const PASS_EVERY: Duration = Duration::from_millis(200);

/// If no release comes for this long after a close, or after the write-back in front of it, the file is still open.
const RELEASE_WITHIN: Duration = Duration::from_secs(1);

/// The same if the write-back does not end, because a program keeps changing its pages.
const RELEASE_MAX: Duration = Duration::from_secs(10);

/// What the kernel keeps for a request until it is answered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holds {
    Nothing,
    /// Perhaps a slot for background requests.
    Slot,
    /// A slot, and pages of this file that are being filled.
    Fill(Ino),
    /// A slot, and dirty pages of this file. Any number of these may be queued for the slots.
    WriteBack(Ino),
}

impl Holds {
    pub(super) fn of(op: &Op) -> Holds {
        match op {
            Op::Read { ino, flags, .. } if flags.fills_pages => Holds::Fill(*ino),
            Op::Write { ino, flags, .. } if flags.write_back => Holds::WriteBack(*ino),
            Op::Read { flags, .. } if flags.direct => Holds::Slot,
            Op::Write { flags, .. } if flags.direct => Holds::Slot,
            _ => Holds::Nothing,
        }
    }
}

/// The requests that a waiver lets pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Covers {
    All,
    PagesOf(Ino),
    WriteBack,
}

/// The waivers that are in force.
#[derive(Default)]
pub(super) struct Waivers {
    covered: Vec<Covers>,
    /// One waiting request that may hold a slot can pass.
    has_pass: bool,
    /// Counts the write-back that has passed.
    written_back: u64,
    /// The time of the last close of each open file whose release is expected.
    closed: FxHashMap<Handle, Instant>,
}

impl Waivers {
    /// Whether write-back passes for the release of a locked file.
    pub(super) fn is_for_release(&self) -> bool {
        self.covered.contains(&Covers::WriteBack)
    }

    /// Whether a request may pass. If so, it must.
    pub(super) fn admit(&mut self, holds: Holds) -> bool {
        let is_covered = self.covered.iter().any(|covers| match (*covers, holds) {
            (Covers::All, _) | (Covers::WriteBack, Holds::WriteBack(_)) => true,
            (Covers::PagesOf(file), Holds::Fill(own) | Holds::WriteBack(own)) => file == own,
            _ => false,
        });
        self.written_back += u64::from(is_covered && matches!(holds, Holds::WriteBack(_)));
        is_covered
    }
}

/// Until this is dropped, the requests that it covers pass at once and leave a bounded debt.
pub struct Waiver<'a>(&'a Throttle, Covers);

impl Drop for Waiver<'_> {
    fn drop(&mut self) {
        let covered = &mut self.0.state().waivers.covered;
        if let Some(position) = covered.iter().position(|covers| *covers == self.1) {
            covered.swap_remove(position);
        }
    }
}

impl Throttle {
    /// Lets all requests pass for a while.
    pub fn waive(&self) -> Waiver<'_> {
        self.waive_for(Covers::All)
    }

    fn waive_for(&self, covers: Covers) -> Waiver<'_> {
        self.state().waivers.covered.push(covers);
        self.waived.notify_waiters();
        Waiver(self, covers)
    }

    /// Lets all requests pass from now on, because the mount or its session is ending.
    pub fn lift(&self) {
        std::mem::forget(self.waive());
    }

    /// Runs work in which the kernel writes or drops the pages of a file, and for which somebody else waits.
    ///
    /// After `patience`, the requests that have locked those pages pass. Others can be in the way too, by using up the kernel's slots
    /// for background requests. They pass only later, because a program that runs at full speed leaves a long debt.
    pub async fn unblock_pages<T>(&self, file: Ino, patience: Duration, work: impl Future<Output = T>) -> T {
        let (mut work, mut waivers) = (pin!(work), Vec::new());
        if self.is_limited.load(Ordering::Relaxed) {
            for (patience, covers) in [(patience, Covers::PagesOf(file)), (BLOCKED_MAX, Covers::All)] {
                if let Ok(done) = timeout(patience, &mut work).await {
                    return done;
                }
                waivers.push(self.waive_for(covers));
            }
        }
        let done = work.await;
        drop(waivers);
        done
    }

    /// Clears the way for the release of an open file that has locks, of which a descriptor was just closed. Needs a Tokio runtime.
    ///
    /// Only the release frees those locks. The kernel sends it as a background request, behind all write-back that it has queued,
    /// and does not say whether a close was the last one.
    pub fn expect_release(self: Arc<Self>, handle: Handle) {
        let is_new = self.state().waivers.closed.insert(handle, Instant::now()).is_none();
        if is_new {
            tokio::spawn(async move { self.unblock_release(handle).await });
        }
    }

    /// Ends [`Throttle::expect_release`].
    pub fn note_release(&self, handle: Handle) {
        if self.is_limited.load(Ordering::Relaxed) {
            self.state.lock().waivers.closed.remove(&handle);
        }
    }

    /// While the slots may be full, write-back passes until the kernel has none left, and now and then another request.
    async fn unblock_release(self: &Arc<Self>, handle: Handle) {
        let (mut waiver, mut active, mut next_pass) = (None, Instant::now(), Instant::now());
        loop {
            let before = self.state().waivers.written_back;
            sleep(RELEASE_STEP).await;
            self.start_payer();
            let mut state = self.state();
            let (is_crowded, now, waivers) = (state.waiting() >= CROWDED, Instant::now(), &mut state.waivers);
            let is_draining = waiver.is_some() && waivers.written_back != before;
            if is_draining {
                active = now;
            }
            let is_expected =
                |closed: &Instant| now < (active.max(*closed) + RELEASE_WITHIN).min(*closed + RELEASE_MAX);
            if !waivers.closed.get(&handle).is_some_and(is_expected) {
                waivers.closed.remove(&handle);
                waivers.has_pass = false;
                return;
            }
            if is_crowded && now >= next_pass {
                (waivers.has_pass, next_pass) = (true, now + PASS_EVERY);
            }
            drop(state);
            if is_crowded {
                waiver = Some(self.waive_for(Covers::WriteBack));
            } else if !is_draining {
                waiver = None;
            }
        }
    }

    pub(super) async fn until_waived(&self, holds: Holds) {
        loop {
            let waived = self.waived.notified();
            let may_pass = {
                let waivers = &mut self.state().waivers;
                waivers.admit(holds) || holds != Holds::Nothing && std::mem::take(&mut waivers.has_pass)
            };
            if may_pass {
                return;
            }
            waived.await;
        }
    }
}
