//! Schedules compaction: which windows are examined, in which order, and how long it pauses in between.
//!
//! A full walk reads all map rows of the volume, which is slow if there are many files. So the mount also
//! remembers the windows that recently had small writes, and examines those long before the next full walk.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use namespace::{Answer, FragmentedWindow, Query};
use types::{BLOCK, EXTENT_MAX, Errno, Ino};

use super::{Compaction, NEEDLESS_ROWS, Need};

/// The map rows that one step of a full walk examines.
const LOOK: u32 = 4096;

/// The map rows that one step examines for a recently written window: twice as many as a window has pages.
const LOOK_WRITTEN: u32 = 512;

/// The pause between two windows while space is plentiful. It limits compaction to about 20 MiB per second.
const UNHURRIED: Duration = Duration::from_millis(50);

/// How many times a rewrite is postponed because files are being flushed.
const BUSY_WAITS: u32 = 20;

/// The pause after a walk is this many times the walk's working time.
const REST_FACTOR: u32 = 10;

/// The shortest and the longest pause after a walk.
const REST: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// The shortest and the longest pause between two full walks while space is plentiful. Recent writes are
/// examined anyway, and an idle mount should cause no I/O.
const REST_UNHURRIED: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(600)];

/// A block volume may have hundreds of millions of rows, so its full walks are paced by their cost. While space is plentiful, the
/// pause between two of them is this many times the time that their scans took.
const DEVICE_REST_FACTOR: u32 = 100;

/// The most recently written windows that are remembered. The next full walk finds the others.
const WRITTEN_MAX: usize = 1024;

/// A file of at most this size has too few rows to be worth compacting for them. The next full walk finds any
/// space that it wastes.
const FEW_ROWS_SIZE: u64 = NEEDLESS_ROWS as u64 * BLOCK;

/// A 1 MiB window of a file, identified by inode and start offset.
type Window = (Ino, u64);

/// The compactor's state between two steps.
#[derive(Default)]
pub(super) struct Compactor {
    walk: Option<Walk>,
    /// No walk over recently written windows begins before this time.
    rests_until: Duration,
    /// No walk begins before this time, unless a writer waits for space.
    paused_until: Duration,
    /// The last full walk.
    last: Option<Last>,
}

/// The result of a completed walk.
struct Last {
    ended: Duration,
    worked: Duration,
    /// On a block volume, the part of `worked` that was spent scanning.
    scanned: Duration,
    rewritten: u64,
}

impl Last {
    /// When the next full walk may begin.
    fn rests_until(&self, need: Need) -> Duration {
        match need {
            Need::Little => {
                self.ended + rest(self.worked, REST_UNHURRIED).max(self.scanned * DEVICE_REST_FACTOR)
            }
            _ if self.rewritten > 0 => self.ended,
            _ => self.ended + rest(self.worked, REST).max(self.scanned * REST_FACTOR),
        }
    }
}

fn rest(worked: Duration, [least, most]: [Duration; 2]) -> Duration {
    (worked * REST_FACTOR).clamp(least, most)
}

/// The windows that a walk has yet to examine.
enum Route {
    /// All map rows from here on.
    All(Option<Window>),
    /// These windows.
    Written(BTreeSet<Window>),
}

/// A walk in progress.
struct Walk {
    route: Route,
    found: VecDeque<FragmentedWindow>,
    /// The time spent scanning and rewriting, without pauses.
    worked: Duration,
    /// As in [`Last`].
    scanned: Duration,
    /// The lowest urgency at any of the walk's steps.
    need: Need,
    /// The flush count when the walk began, and (`seen`) when it last postponed a rewrite.
    flushes: u64,
    seen: u64,
    rewritten: u64,
    busy: u32,
}

impl Compactor {
    /// Abandons the walk because the service did not answer or is read-only. Returns the pause to take, which
    /// is the longest one.
    pub(super) fn rest_long(&mut self, now: Duration) -> Duration {
        let [_, longest] = REST;
        self.walk = None;
        self.paused_until = now + longest;
        longest
    }
}

impl Compaction {
    /// Records that writes shorter than a window were committed at the offsets `starts` of a file, which is
    /// now `size` bytes long. Their windows may be worth compacting.
    pub(crate) fn written_in_pieces(&self, ino: Ino, size: u64, starts: &[u64]) {
        if size <= FEW_ROWS_SIZE || starts.is_empty() {
            return;
        }
        let mut written = self.written();
        let first = written.is_empty();
        for start in starts {
            if written.len() == WRITTEN_MAX {
                break;
            }
            written.insert((ino, start / EXTENT_MAX * EXTENT_MAX));
        }
        drop(written);
        if first {
            self.wake.notify_one();
        }
    }

    /// Does one step: begins a walk, scans for windows, or rewrites a window. Returns how long to pause
    /// afterwards.
    pub(super) async fn step(&self, compactor: &mut Compactor) -> Result<Duration, Errno> {
        if !self.may_rewrite() {
            let [shortest, _] = REST;
            return Ok(shortest);
        }
        let need = self.need();
        let Some(walk) = &mut compactor.walk else { return Ok(self.begin_walk(compactor, need)) };
        walk.need = walk.need.min(need);
        let began = self.volume.clock.elapsed();
        let pause = if let Some(window) = walk.found.front().copied() {
            let flushes = self.flushes.load(Ordering::Relaxed);
            if need == Need::Little && walk.busy < BUSY_WAITS && flushes != walk.seen {
                (walk.seen, walk.busy) = (flushes, walk.busy + 1);
                return Ok(UNHURRIED);
            }
            walk.busy = 0;
            walk.found.pop_front();
            // Which file ranges are worth compacting depends on the free space, which may have changed since this
            // range was found.
            if !self.wants(need, &window) {
                return Ok(Duration::ZERO);
            }
            walk.rewritten += u64::from(self.rewrite(&window).await?);
            if need == Need::Little { UNHURRIED } else { Duration::ZERO }
        } else if let Some((from, look)) = walk.next() {
            let query = Query::Scattered { volume: self.volume.id(), ino: from.0, start: from.1, look };
            let Answer::Scattered { windows, next } = self.volume.ask(query).await? else {
                return Err(Errno::EIO);
            };
            walk.found.extend(windows.into_iter().filter(|window| self.wants(need, window)));
            walk.looked(next);
            let took = self.volume.clock.elapsed().saturating_sub(began);
            let paced = if self.volume.is_block { took } else { Duration::ZERO };
            walk.scanned += paced;
            if need == Need::Little { paced * REST_FACTOR } else { Duration::ZERO }
        } else {
            self.end_walk(compactor);
            return Ok(Duration::ZERO);
        };
        walk.worked += self.volume.clock.elapsed().saturating_sub(began);
        Ok(pause)
    }

    /// Begins a full walk if one is due, or else a walk over recently written windows if there are any.
    /// Returns how long to pause.
    fn begin_walk(&self, compactor: &mut Compactor, need: Need) -> Duration {
        let now = self.volume.clock.elapsed();
        let mut written = self.written();
        let all_from = compactor.last.as_ref().map_or(Duration::ZERO, |last| last.rests_until(need));
        let [_, longest] = REST;
        let route = match () {
            () if self.is_waited_for() => Route::All(Some((Ino(0), 0))),
            () if now < compactor.paused_until => return compactor.paused_until - now,
            () if now >= all_from => Route::All(Some((Ino(0), 0))),
            // Wake up earlier, because space may run short meanwhile.
            () if written.is_empty() => return (all_from - now).min(longest),
            () if now < compactor.rests_until => return (compactor.rests_until - now).min(all_from - now),
            () => Route::Written(std::mem::take(&mut *written)),
        };
        drop(written);
        let flushes = self.flushes.load(Ordering::Relaxed);
        compactor.walk = Some(Walk {
            route,
            found: VecDeque::new(),
            worked: Duration::ZERO,
            scanned: Duration::ZERO,
            need: Need::Urgent,
            flushes,
            seen: flushes,
            rewritten: 0,
            busy: 0,
        });
        Duration::ZERO
    }

    fn end_walk(&self, compactor: &mut Compactor) {
        let Some(walk) = compactor.walk.take() else { return };
        let ended = self.volume.clock.elapsed();
        compactor.rests_until = ended + rest(walk.worked, REST);
        if let Route::All(_) = walk.route {
            self.walks.fetch_add(1, Ordering::Relaxed);
            if walk.rewritten == 0 && walk.need == Need::Urgent {
                self.barren.store(walk.flushes + 1, Ordering::Relaxed);
            }
            compactor.last =
                Some(Last { ended, worked: walk.worked, scanned: walk.scanned, rewritten: walk.rewritten });
        }
    }
}

impl Walk {
    /// Where the next scan starts, and how many rows it examines.
    fn next(&self) -> Option<(Window, u32)> {
        match &self.route {
            Route::All(next) => next.map(|from| (from, LOOK)),
            Route::Written(windows) => windows.first().map(|from| (*from, LOOK_WRITTEN)),
        }
    }

    /// Advances the walk after a scan that stopped at `next`, or reached the end of the volume if that is
    /// `None`.
    fn looked(&mut self, next: Option<Window>) {
        match (&mut self.route, next) {
            (Route::All(at), next) => *at = next,
            (Route::Written(windows), Some(next)) => {
                // Drop the first window even if the scan did not reach its end; the next full walk covers the
                // rest. Keep the window that contains `next`, because it was not examined, wherever in it
                // that row lies.
                windows.pop_first();
                *windows = windows.split_off(&(next.0, next.1 / EXTENT_MAX * EXTENT_MAX));
            }
            (Route::Written(windows), None) => windows.clear(),
        }
    }
}

#[cfg(test)]
mod tests;
