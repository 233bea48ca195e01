//! Finds out when the caller of a request has woken up.
//!
//! The kernel starts a lifetime on the caller's thread, when that runs again after the reply. On a busy machine this can be seconds
//! later, and an expiry that came before it is lost (`fuse_dentry_revalidate` in fs/fuse/dir.c). The thread is past that point once
//! it has sent another request. It also is if, after the reply, it has exited, sleeps, or has used more processor time than the few
//! instructions need. /proc shows that, and is read only for a thread's last reply.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use planted_bugs::Bug;
use tokio::time::Instant;
use vfs::{Ctx, Op, Threads};

use super::{LIFETIME, WAKE_MAX};

/// Tracks when one caller wakes up after one reply.
pub(super) struct Wakeup {
    pub(super) tid: u32,
    unique: u64,
    /// When the reply was prepared.
    pub(super) began: Instant,
    /// Whether the thread can be observed. If not, it is assumed to wake within [`WAKE_MAX`].
    pub(super) is_observed: bool,
    stage: Mutex<Stage>,
}

#[derive(Clone, Copy)]
enum Stage {
    Unanswered,
    /// The reply was sent. Holds the thread's CPU time at the first inspection since then, or zero before that.
    Answered(Duration),
    /// The thread had woken by this time.
    Woken(Instant),
}

/// The last reply with a lifetime of each thread that had one lately.
#[derive(Default)]
pub(crate) struct Wakeups {
    pub(crate) threads: Option<Arc<dyn Threads>>,
    last: Mutex<HashMap<u32, Arc<Wakeup>>>,
}

impl Wakeup {
    /// The wakeup after a reply that an earlier engine may have sent.
    pub(super) fn inherited(tid: u32) -> Wakeup {
        let stage = Mutex::new(Stage::Answered(Duration::ZERO));
        Wakeup { tid, unique: 0, began: Instant::now(), is_observed: true, stage }
    }

    /// The time by which the caller is known to wake.
    pub(super) fn woken(&self) -> Option<Instant> {
        match *self.stage.lock() {
            Stage::Woken(at) => Some(at),
            _ => None,
        }
    }

    /// Whether the lifetimes of the reply have certainly run out.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.woken().is_some_and(|woken| now >= self.end(woken))
    }

    /// When the reply's lifetimes end. The kernel rounds a lifetime up to its ticks, which [`WAKE_MAX`] allows for.
    pub(super) fn end(&self, woken: Instant) -> Instant {
        woken + LIFETIME + if self.is_observed { WAKE_MAX } else { Duration::ZERO }
    }

    /// Whether this reply's lifetimes begin no sooner than those of an earlier one, whose record it may then replace.
    pub(super) fn outlasts(&self, earlier: &Wakeup) -> bool {
        earlier.woken().is_some_and(|woken| !self.is_observed || woken <= Instant::now())
    }

    fn advance(&self, next: Stage) {
        let mut stage = self.stage.lock();
        if !matches!(*stage, Stage::Woken(_)) {
            *stage = next;
        }
    }
}

impl Wakeups {
    pub(super) fn new(threads: Arc<dyn Threads>) -> Wakeups {
        Wakeups { threads: Some(threads), last: Mutex::default() }
    }

    /// The wakeup after the reply to a request that is being served.
    pub(super) fn of(&self, ctx: Ctx) -> Arc<Wakeup> {
        let known = match self.last.lock().get(&ctx.pid) {
            Some(last) if last.unique == ctx.unique && last.is_observed => return Arc::clone(last),
            last => last.map(|last| last.is_observed),
        };
        let threads = self.threads.as_ref().filter(|_| ctx.pid != 0);
        // The thread exists now, so that its absence later means that it has exited.
        let is_observed =
            known.unwrap_or_else(|| threads.is_some_and(|threads| threads.state(ctx.pid).is_some()));
        let began = Instant::now();
        let stage = Mutex::new(if is_observed { Stage::Unanswered } else { Stage::Woken(began + WAKE_MAX) });
        let wakeup = Arc::new(Wakeup { tid: ctx.pid, unique: ctx.unique, began, is_observed, stage });
        if threads.is_some() {
            self.last.lock().insert(ctx.pid, Arc::clone(&wakeup));
        }
        wakeup
    }

    /// Notes a request. A thread sends one only after it has finished with its last reply.
    pub(crate) fn note_request(&self, ctx: Ctx, op: &Op) {
        // The kernel sends these in the background, so they may be older than that reply.
        if matches!(op, Op::Read { .. } | Op::Write { .. } | Op::Release { .. } | Op::ReleaseDir { .. }) {
            return;
        }
        if let Some(last) = self.last.lock().get(&ctx.pid).filter(|last| last.unique != ctx.unique) {
            last.advance(Stage::Woken(Instant::now()));
        }
    }

    /// Notes that a reply has been written. Until then its caller sleeps without having seen it.
    pub(crate) fn note_reply(&self, ctx: Ctx) {
        if let Some(last) = self.last.lock().get(&ctx.pid).filter(|last| last.unique == ctx.unique) {
            last.advance(Stage::Answered(Duration::ZERO));
        }
    }

    /// Whether a lifetime that a thread has got may not be over.
    pub(super) fn has(&self, tid: u32) -> bool {
        self.last.lock().contains_key(&tid)
    }

    /// Inspects the thread, then returns [`Wakeup::woken`].
    pub(super) fn look(&self, wakeup: &Wakeup) -> Option<Instant> {
        let first = match *wakeup.stage.lock() {
            Stage::Woken(at) => return Some(at),
            _ if planted_bugs::is(Bug::WakeUpAssumed) => return Some(Instant::now()),
            Stage::Unanswered => None,
            Stage::Answered(first) => Some(first),
        };
        let state = self.threads.as_ref().and_then(|threads| threads.state(wakeup.tid));
        wakeup.advance(match (state, first) {
            (Some(_), None) => return None,
            (Some(state), Some(first)) if state.is_runnable && first.is_zero() => Stage::Answered(state.cpu),
            (Some(state), Some(first)) if !state.has_woken(first) => return None,
            _ => Stage::Woken(Instant::now()),
        });
        wakeup.woken()
    }

    /// Looks at the threads that have been silent since their replies, and forgets those whose lifetimes are over.
    pub(super) fn trim(&self) {
        let now = Instant::now();
        let silent: Vec<_> = {
            let mut last = self.last.lock();
            last.retain(|_, wakeup| !wakeup.is_over(now));
            last.values().filter(|wakeup| wakeup.woken().is_none()).cloned().collect()
        };
        for wakeup in silent {
            self.look(&wakeup);
        }
    }
}
