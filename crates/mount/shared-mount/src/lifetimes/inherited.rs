//! The lifetimes that an earlier engine gave out, and the records from which the next one learns of this engine's.
//!
//! The table of open files says when the last lifetime ends if every caller has woken at once, and lists the threads that have
//! lately got one. Such a thread may wake at any time, so a new engine watches them all. It returns no inherited lease until their
//! lifetimes have run out. After the recorded time those leases may have ended, so from then on it also keeps all gates closed.
//!
//! Once they have all woken, their records are replaced with the end of the lifetimes. Otherwise each new engine would wait for a
//! whole lifetime again, and engines that die sooner would never return the leases.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use planted_bugs::Bug;
use tokio::time::{Instant, sleep, sleep_until};
use vfs::Ctx;

use super::wakeups::{Wakeup, Wakeups};
use super::{PATIENCE, end_of};
use crate::mount::SharedMount;
use crate::open_files::{Caller, Expiry, Slot};

/// What the kernel may be caching from an earlier engine.
pub(super) struct Inherited {
    /// From when on a name may have outlived its lease.
    gated_from: Instant,
    /// When the lifetimes end of the callers that were punctual, or that an earlier engine has seen awake.
    recorded_end: Instant,
    /// The records of the callers, each with its wakeup unless that was seen.
    callers: Mutex<Vec<(Option<Wakeup>, Slot)>>,
    /// When all lifetimes end. It is known once all callers have woken.
    end: OnceLock<Instant>,
}

impl Inherited {
    pub(super) fn new(is_resumed: bool, expiry: Option<&Expiry>, callers: Vec<(Caller, Slot)>) -> Inherited {
        let now = Instant::now();
        let punctual_end =
            if is_resumed { expiry.map_or(end_of(now), Expiry::at).min(end_of(now)) } else { now };
        let mut recorded_end = punctual_end;
        let watch = |(caller, slot)| match caller {
            Caller::Thread(tid) => (Some(Wakeup::inherited(tid)), slot),
            Caller::LifetimeEnds(end) => {
                recorded_end = recorded_end.max(end.min(end_of(now)));
                (None, slot)
            }
        };
        let callers = Mutex::new(callers.into_iter().map(watch).collect());
        Inherited {
            gated_from: if expiry.is_none_or(Expiry::is_gated) { now } else { punctual_end },
            recorded_end,
            callers,
            end: OnceLock::new(),
        }
    }

    /// When all lifetimes end. `None` while a caller has not woken.
    fn end(&self, wakeups: &Wakeups) -> Option<Instant> {
        if let Some(end) = self.end.get() {
            return Some(*end);
        }
        let callers = self.callers.lock();
        let watched = callers
            .iter()
            .flat_map(|(wakeup, _)| wakeup)
            .filter(|_| !planted_bugs::is(Bug::EarlierCallersUnwatched));
        // Collected first, so that every caller is inspected each time.
        let ends: Vec<_> = watched.map(|wakeup| Some(wakeup.end(wakeups.look(wakeup)?))).collect();
        let end = ends.into_iter().try_fold(self.recorded_end, |last, end| Some(last.max(end?)))?;
        Some(*self.end.get_or_init(|| end))
    }

    pub(super) fn is_over(&self, now: Instant, wakeups: &Wakeups) -> bool {
        self.end(wakeups).is_some_and(|end| now >= end)
    }

    /// Whether the kernel may have a stale name in any directory.
    pub(super) fn is_gated(&self, now: Instant, wakeups: &Wakeups) -> bool {
        now >= self.gated_from && !self.is_over(now, wakeups)
    }
}

impl SharedMount {
    /// Waits until the kernel caches nothing that an earlier engine gave it.
    pub(crate) async fn outlast_inherited(&self) {
        let inherited = &self.lifetimes.inherited;
        let end = loop {
            match inherited.end(&self.lifetimes.wakeups) {
                Some(end) => break end,
                None => sleep(PATIENCE).await,
            }
        };
        for (wakeup, slot) in inherited.callers.lock().iter_mut() {
            if let Some((_, pages)) = wakeup.take().zip(self.pages.as_ref()) {
                pages.settle_caller(*slot, end);
            }
        }
        if Instant::now() < end {
            sleep_until(end).await;
        }
    }

    /// The wakeup after the reply to a request that is being served. Its thread is recorded for the next engine.
    pub(super) fn wakeup_of(&self, ctx: Ctx) -> Arc<Wakeup> {
        let wakeup = self.lifetimes.wakeups.of(ctx);
        if let Some(pages) = self.pages.as_ref().filter(|_| wakeup.is_observed) {
            let mut callers = self.lifetimes.callers.lock();
            if !callers.contains_key(&ctx.pid) {
                callers.extend(pages.record_caller(ctx.pid).map(|slot| (ctx.pid, slot)));
            }
        }
        wakeup
    }

    /// Forgets the lifetimes that have run out, and their callers. Call it about once a second.
    pub(crate) fn trim_lifetimes(&self) {
        let (lifetimes, wakeups) = (&self.lifetimes, &self.lifetimes.wakeups);
        lifetimes.trim();
        let Some(pages) = &self.pages else { return };
        if lifetimes.inherited.is_over(Instant::now(), wakeups) {
            lifetimes.inherited.callers.lock().drain(..).for_each(|(_, slot)| pages.erase_caller(slot));
        }
        let mut callers = lifetimes.callers.lock();
        callers.extract_if(|tid, _| !wakeups.has(*tid)).for_each(|(_, slot)| pages.erase_caller(slot));
    }
}
