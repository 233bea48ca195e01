//! Schedules compaction: which windows are examined, in which order, and how long it pauses in between.
//!
//! Reading all map rows of a volume is slow if there are many, so there are four kinds of walk:
//!
//! | walk | when |
//! |---|---|
//! | the windows that recently had small writes | within seconds |
//! | the files that this mount has changed | within minutes, and sooner if space is short |
//! | one page of the *survey*, a slow pass over the volume that finds what earlier mounts and deletions have left | a few rows per second, and without a pause while it finds work |
//! | the whole volume | once when space runs short; again and again when it is nearly gone, or a writer waits |

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use namespace::{Answer, FragmentedWindow, Query};
use types::{BLOCK, EXTENT_MAX, Errno, Ino};

use super::{Compaction, NEEDLESS_ROWS, Need};

/// The map rows that one step examines.
const LOOK: u32 = 4096;

/// The map rows that one step examines for a recently written window, or at the start of a file: twice as many as a window has pages.
const LOOK_WRITTEN: u32 = 512;

/// The pause between two windows while space is plentiful. It limits compaction to about 20 MiB per second.
const UNHURRIED: Duration = Duration::from_millis(50);

/// How many times a rewrite is postponed because files are being flushed.
const BUSY_WAITS: u32 = 20;

/// The pause after a walk is this many times the walk's working time.
const REST_FACTOR: u32 = 10;

/// The shortest and the longest pause after a walk.
const REST: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// The shortest and the longest pause between two walks over the changed files while space is
/// plentiful. Recent writes are examined anyway.
const REST_UNHURRIED: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(600)];

/// A file may have hundreds of millions of rows, so the walks over changed files are paced by their cost. While space is plentiful,
/// the pause between two of them is this many times the time that their scans took.
const SCAN_REST_FACTOR: u32 = 100;

/// The survey's pause for each row of a page without work, while space is plentiful and while it is not.
const SURVEY_REST_PER_ROW: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(10)];

/// The most changed files that are remembered. The survey finds the others.
const CHANGED_MAX: usize = 16_384;

/// The most recently written windows that are remembered. The walk over their files finds the others.
const WRITTEN_MAX: usize = 1024;

/// A file of at most this size has too few rows to be worth compacting for them. The walk over changed files finds any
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
    /// The last walk over the changed files, or over the whole volume.
    last: Option<Last>,
    survey: Survey,
    /// The last walk over the whole volume, and the lowest need since its start. It has left what only a higher need wants.
    whole: Option<(Last, Need)>,
}

impl Compactor {
    /// When the next walk over the whole volume begins, unless a writer waits. Other volumes may need the space.
    fn whole_from(&mut self, need: Need) -> Duration {
        let Some((last, lowest)) = &mut self.whole else {
            return if need == Need::Little { Duration::MAX } else { Duration::ZERO };
        };
        *lowest = need.min(*lowest);
        match need {
            Need::Urgent => last.rests_until(need),
            // The free space may hover around the threshold.
            _ if need > *lowest => last.rests_until(Need::Little),
            _ => Duration::MAX,
        }
    }
}

/// How far the survey has come.
#[derive(Default)]
struct Survey {
    /// The start of the next page; `None` at the start of the volume.
    next: Option<Window>,
    /// When the last page ended, and its rows, or 0 if it had work.
    last: Option<(Duration, u32)>,
}

impl Survey {
    fn rests_until(&self, need: Need) -> Duration {
        let Some((ended, rows)) = self.last else { return Duration::ZERO };
        let (per_row, [between_passes, _]) = match need {
            Need::Little => (SURVEY_REST_PER_ROW[0], REST_UNHURRIED),
            Need::Some | Need::Urgent => (SURVEY_REST_PER_ROW[1], REST),
        };
        ended + (per_row * rows).max(if self.next.is_none() { between_passes } else { Duration::ZERO })
    }
}

/// The result of a completed walk.
#[derive(Clone, Copy)]
struct Last {
    ended: Duration,
    worked: Duration,
    /// The part of `worked` that was spent scanning.
    scanned: Duration,
    rewritten: u64,
}

impl Last {
    /// When the next walk over the changed files may begin.
    fn rests_until(&self, need: Need) -> Duration {
        match need {
            Need::Little => {
                self.ended + rest(self.worked, REST_UNHURRIED).max(self.scanned * SCAN_REST_FACTOR)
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
    /// These files, and the offset in the first one.
    Files(BTreeSet<Ino>, u64),
    /// The survey's page that starts here.
    Page(Window),
    /// That page was scanned: its rows, and where the next one starts.
    PageScanned(u32, Option<Window>),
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

impl Compaction {
    /// Abandons the walk because the service did not answer or is read-only. Returns the pause to take, which
    /// is the longest one.
    pub(super) fn rest_long(&self, compactor: &mut Compactor) -> Duration {
        let [_, longest] = REST;
        if let Some(Walk { route: Route::Files(files, _), found, .. }) = compactor.walk.take() {
            files
                .into_iter()
                .chain(found.iter().map(|window| window.ino))
                .for_each(|ino| self.note_changed_file(ino));
        }
        compactor.paused_until = self.volume.clock.elapsed() + longest;
        longest
    }

    /// Records that data of a file was replaced, added or removed, which may have left extents partly dead.
    pub(crate) fn note_changed_file(&self, ino: Ino) {
        let mut changed = self.changed.lock();
        if changed.len() < CHANGED_MAX {
            changed.insert(ino);
        }
    }

    /// Records that writes shorter than a window were committed at the offsets `starts` of a file, which is
    /// now `size` bytes long. Their windows may be worth compacting.
    pub(crate) fn written_in_pieces(&self, ino: Ino, size: u64, starts: &[u64]) {
        if size <= FEW_ROWS_SIZE || starts.is_empty() {
            return;
        }
        if starts.len() > 1 {
            self.note_changed_file(ino);
        }
        self.busy.lock().note(ino, starts.iter().copied(), self.volume.clock.elapsed());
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

    /// Has a later walk examine a window again.
    pub(super) fn examine_again(&self, window: &FragmentedWindow) {
        self.note_changed_file(window.ino);
        let mut written = self.written();
        if !self.volume.is_block && written.len() < WRITTEN_MAX {
            written.insert((window.ino, window.start / EXTENT_MAX * EXTENT_MAX));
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
            // The rewrite may fail, or leave more waste in extents that other windows share.
            self.note_changed_file(window.ino);
            walk.rewritten += u64::from(self.rewrite(&window).await?);
            if need == Need::Little { UNHURRIED } else { Duration::ZERO }
        } else if let Some((from, look)) = walk.next() {
            let query = Query::Scattered { volume: self.volume.id(), ino: from.0, start: from.1, look };
            let Answer::Scattered { windows, next } = self.volume.ask(query).await? else {
                return Err(Errno::EIO);
            };
            let rows = if next.is_some() {
                look
            } else {
                windows.iter().map(|window| 1 + window.needless_rows).sum()
            };
            walk.found.extend(windows.into_iter().filter(|window| self.wants(need, window)));
            walk.looked(next, rows);
            let took = self.volume.clock.elapsed().saturating_sub(began);
            walk.scanned += took;
            if need == Need::Little && self.volume.is_block { took * REST_FACTOR } else { Duration::ZERO }
        } else {
            self.end_walk(compactor);
            return Ok(Duration::ZERO);
        };
        walk.worked += self.volume.clock.elapsed().saturating_sub(began);
        Ok(pause)
    }

    /// Begins a walk if one is due. Returns how long to pause.
    fn begin_walk(&self, compactor: &mut Compactor, need: Need) -> Duration {
        let now = self.volume.clock.elapsed();
        let (mut written, mut changed) = (self.written(), self.changed.lock());
        let files_from = compactor.last.as_ref().map_or(Duration::ZERO, |last| last.rests_until(need));
        let files_from = if changed.is_empty() { Duration::MAX } else { files_from };
        let written_from = if written.is_empty() { Duration::MAX } else { compactor.rests_until };
        let survey_from = compactor.survey.rests_until(need);
        let whole_from = compactor.whole_from(need);
        let route = match () {
            () if self.is_waited_for() => Route::All(Some((Ino(0), 0))),
            () if now < compactor.paused_until => return compactor.paused_until - now,
            () if now >= whole_from => Route::All(Some((Ino(0), 0))),
            () if now >= files_from => Route::Files(std::mem::take(&mut *changed), 0),
            () if now >= written_from => Route::Written(std::mem::take(&mut *written)),
            () if now >= survey_from => Route::Page(compactor.survey.next.unwrap_or((Ino(0), 0))),
            // Wake up earlier, because files may change and space may run short meanwhile.
            () => {
                let poll = if need == Need::Little { REST[1] } else { REST[0] };
                return (files_from.min(written_from).min(survey_from) - now).min(poll);
            }
        };
        drop((written, changed));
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
        let last = Last { ended, worked: walk.worked, scanned: walk.scanned, rewritten: walk.rewritten };
        match walk.route {
            Route::PageScanned(rows, next) => {
                self.walks.fetch_add(u64::from(next.is_none()), Ordering::Relaxed);
                let rows = if walk.rewritten > 0 { 0 } else { rows };
                compactor.survey = Survey { next, last: Some((ended, rows)) };
                return;
            }
            Route::All(_) => {
                self.walks.fetch_add(1, Ordering::Relaxed);
                if walk.rewritten == 0 && walk.need == Need::Urgent {
                    self.barren.store(walk.flushes + 1, Ordering::Relaxed);
                }
                (compactor.last, compactor.whole) = (Some(last), Some((last, walk.need)));
            }
            Route::Files(..) => compactor.last = Some(last),
            Route::Page(_) | Route::Written(_) => {}
        }
        compactor.rests_until = ended + rest(walk.worked, REST);
    }
}

impl Walk {
    /// Where the next scan starts, and how many rows it examines.
    fn next(&self) -> Option<(Window, u32)> {
        match &self.route {
            Route::All(next) => next.map(|from| (from, LOOK)),
            Route::Files(files, 0) => files.first().map(|ino| ((*ino, 0), LOOK_WRITTEN)),
            Route::Files(files, start) => files.first().map(|ino| ((*ino, *start), LOOK)),
            Route::Page(from) => Some((*from, LOOK)),
            Route::PageScanned(..) => None,
            Route::Written(windows) => windows.first().map(|from| (*from, LOOK_WRITTEN)),
        }
    }

    /// Advances the walk after a scan of about so many `rows` that stopped at `next`, or reached the end of the volume if that is
    /// `None`.
    fn looked(&mut self, next: Option<Window>, rows: u32) {
        match (&mut self.route, next) {
            (Route::All(at), next) => *at = next,
            (Route::Files(files, start), Some((ino, offset))) => {
                *files = files.split_off(&ino);
                *start = if files.first() == Some(&ino) { offset } else { 0 };
            }
            (Route::Files(files, _), None) => files.clear(),
            (Route::Page(_) | Route::PageScanned(..), next) => self.route = Route::PageScanned(rows, next),
            (Route::Written(windows), Some(next)) => {
                // Drop the first window even if the scan did not reach its end; the walk over its file covers the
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
