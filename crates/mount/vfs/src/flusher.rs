//! When dirty data is written back: by age, on close, under memory pressure, at the end.

mod running;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arena::Summary;
use futures_util::StreamExt;
use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Ino};

use self::running::Running;
use crate::node::Node;
use crate::vfs::Vfs;

/// No accepted write is older than this when its flush begins.
const AGE_MAX: Duration = Duration::from_secs(1);

/// How long files gather that were closed: many that are flushed side by side share the flushes of the disk (group
/// commit). An fsync does not wait for that: it flushes its file at once.
const LINGER: Duration = Duration::from_millis(10);

/// How many files are flushed at once. The budget for seals limits their memory.
fn files_at_once() -> usize {
    (2 * budget::sizing().threads).max(8)
}

/// How many are looked at in one round.
const ROUND: usize = 256;

/// Dirty files are flushed, however young, when the arena has taken more than this many hundredths of what it may.
const PRESSURE: u64 = 60;

/// A file with so many bytes to flush is flushed at once: a stream that is synced at its end finds most of it stored,
/// and the disk has work while more is accepted.
pub(crate) const STREAM_BYTES: u64 = 8 << 20;

/// Inodes that were closed with data to flush.
#[derive(Debug, Default)]
struct Closed {
    inos: BTreeSet<Ino>,
    /// When the first of them was.
    since: Duration,
}

impl Closed {
    /// Whether it is the first.
    fn add(&mut self, ino: Ino, now: Duration) -> bool {
        let first = self.inos.is_empty();
        if first {
            self.since = now;
        }
        self.inos.insert(ino);
        first
    }

    /// After which time they are to be flushed, if there are any.
    fn due_in(&self, now: Duration) -> Option<Duration> {
        (!self.inos.is_empty()).then(|| (self.since + LINGER).saturating_sub(now))
    }

    /// All of them, if it is time.
    fn take(&mut self, hurry: bool, now: Duration) -> BTreeSet<Ino> {
        match self.due_in(now) {
            Some(left) if hurry || left.is_zero() => std::mem::take(&mut self.inos),
            _ => BTreeSet::new(),
        }
    }
}

/// What the flusher knows between two rounds, and what it has done.
#[derive(Default)]
pub(crate) struct Flusher {
    /// It looks again within a second by itself.
    looks_soon: AtomicBool,
    closed: Mutex<Closed>,
    /// Inodes whose atime is to be stored.
    touched: Mutex<BTreeSet<Ino>>,
    /// The error of the last background flushes, if none of them succeeded.
    stuck: Mutex<Option<Errno>>,
    /// Flushes of one file that succeeded.
    pub(crate) flushes: Arc<AtomicU64>,
    /// Commits of new extents.
    pub(crate) stored: AtomicU64,
    /// Flushes of one file that failed.
    pub(crate) failures: AtomicU64,
    /// Files whose accepted data was lost.
    pub(crate) lost: AtomicU64,
}

impl Flusher {
    fn closed(&self) -> MutexGuard<'_, Closed> {
        self.closed.lock()
    }

    /// Inodes whose atime is to be stored.
    pub(crate) fn touched(&self) -> MutexGuard<'_, BTreeSet<Ino>> {
        self.touched.lock()
    }

    /// The error of the last background flushes, if none of them succeeded.
    pub(crate) fn stuck(&self) -> Option<Errno> {
        *self.stuck.lock()
    }
}

/// Not everything that was accepted is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot flush the data of {files} files: {errno}")]
pub struct FlushAllError {
    /// How many files.
    pub files: usize,
    /// The last error.
    pub errno: Errno,
}

impl Vfs {
    /// Flushes written data in the background until `stop` resolves: what is a second old, what was closed,
    /// files with much to flush, logged files when the intent log fills, and everything while the arena is nearly full. A flush that failed is tried again, at growing intervals.
    ///
    /// When it ends it finishes the flushes that were due, but not the rest: see [`Vfs::flush_everything`]. Dropping the future between two
    /// polls leaves nothing half done that a later flush would not do again.
    pub async fn run_flusher(&self, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        let mut running = Running::new(self);
        loop {
            // If every wait below ends at once, the tasks that the running flushes wait for must still get their turn.
            tokio::task::coop::consume_budget().await;
            while running.is_full() {
                running.next().await;
            }
            self.flusher.looks_soon.store(false, Ordering::SeqCst);
            let pause = self.flush_round(&mut running).await;
            // What comes before this wakes the flusher, what comes after it can wait.
            self.flusher.looks_soon.store(pause.is_some_and(|span| span <= AGE_MAX), Ordering::SeqCst);
            let pause = async {
                match pause {
                    Some(span) => self.volume.clock.sleep(span).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                // Nothing was begun: all of them only wait.
                () = &mut stop => return running.finish().await,
                () = running.next() => {}
                () = self.volume.work.notified() => {}
                () = self.next_pending_commit() => running.beside(self.after_pending_commit()).await,
                () = pause => {}
            }
        }
    }

    /// There is something for the flusher that may wait a second. It is woken only if it would sleep longer: waking it
    /// takes longer than to accept a write.
    pub(crate) fn wake_flusher(&self) {
        if !self.flusher.looks_soon.load(Ordering::SeqCst) {
            self.volume.work.notify_one();
        }
    }

    /// Makes everything durable that was accepted before this was called, failed flushes included.
    pub async fn flush_everything(&self) -> Result<(), FlushAllError> {
        self.store_touches().await;
        let mut seen = BTreeSet::new();
        let mut failed = None;
        loop {
            // Those that failed stay in the list, before others that were not tried yet.
            let dirty = self.arena.dirty(ROUND + seen.len());
            let fresh: Vec<Ino> = dirty.iter().map(|one| one.ino).filter(|ino| seen.insert(*ino)).collect();
            if fresh.is_empty() {
                let settled = self.wait_durable().await;
                let files = self.files_pending();
                return match (failed, settled) {
                    (Some(failed), _) => Err(failed),
                    (None, Err(errno)) if files > 0 => Err(FlushAllError { files, errno }),
                    (None, _) => Ok(()),
                };
            }
            let (_, failures) = self.flush_these(fresh).await;
            if let Some(errno) = failures.last() {
                let files = failures.len() + failed.map_or(0, |failed: FlushAllError| failed.files);
                failed = Some(FlushAllError { files, errno: *errno });
            }
        }
    }

    /// Makes durable what is accepted now, each file once: unlike [`Vfs::flush_everything`] it comes to an end while
    /// others write on.
    pub async fn flush_accepted(&self) -> Result<(), FlushAllError> {
        self.store_touches().await;
        let dirty: Vec<Ino> = self.arena.dirty(usize::MAX).iter().map(|one| one.ino).collect();
        let (_, failures) = self.flush_these(dirty).await;
        let settled = self.wait_durable().await;
        match (failures.last(), settled) {
            (Some(errno), _) => Err(FlushAllError { files: failures.len(), errno: *errno }),
            (None, Err(errno)) => Err(FlushAllError { files: self.files_pending(), errno }),
            (None, Ok(())) => Ok(()),
        }
    }

    /// Stores atimes and starts the flushes that are due. Returns after which time another file may be due, `None` if none
    /// will be until the next write or the end of a flush.
    async fn flush_round(&self, running: &mut Running<'_>) -> Option<Duration> {
        if self.orphans.due_in(self.volume.clock.elapsed()).is_some_and(|span| span.is_zero()) {
            running.beside(self.release_orphans()).await;
        }
        running.beside(self.store_touches()).await;
        if let Some(errno) = self.volume.broken() {
            self.give_up(errno);
            return None;
        }
        let pressure = self.is_under_pressure();
        let closed = self.flusher.closed().take(pressure, self.volume.clock.elapsed());
        let dirty = self.arena.dirty(ROUND);
        let is_due = |one: &&Summary| pressure || one.bytes >= STREAM_BYTES || self.age(one) >= AGE_MAX;
        let logged = self.intents.due().into_iter().filter(|ino| self.arena.summary(*ino).is_some());
        let due: BTreeSet<Ino> = dirty.iter().filter(is_due).map(|one| one.ino).chain(logged).collect();
        for ino in due.union(&closed).filter(|ino| self.may_try(**ino)) {
            running.add(*ino, closed.contains(ino));
        }
        self.next_round(running)
    }

    /// The data of a closed file, if it has any, is to be flushed soon.
    pub(crate) fn flush_soon(&self, ino: Ino) {
        if self.arena.summary(ino).is_some() && self.flusher.closed().add(ino, self.volume.clock.elapsed()) {
            self.volume.work.notify_one();
        }
    }

    fn next_round(&self, running: &Running<'_>) -> Option<Duration> {
        /// Not to spin when clocks are set or disagree.
        const SHORTEST: Duration = Duration::from_millis(5);
        let now = self.volume.clock.elapsed();
        let touched = !self.flusher.touched().is_empty();
        let pressure = self.is_under_pressure();
        let waits = self.arena.dirty(ROUND).into_iter().filter(|one| !running.contains(one.ino)).map(|one| {
            let failing = self.table.find(one.ino).and_then(|node| node.state().failing);
            match failing {
                Some(failing) => failing.next.saturating_sub(now),
                None if pressure || one.bytes >= STREAM_BYTES => Duration::ZERO,
                None => AGE_MAX.saturating_sub(self.age(&one)),
            }
        });
        let soonest = waits
            .chain(self.flusher.closed().due_in(now))
            .chain(self.orphans.due_in(now))
            .min()
            .map(|span| span.max(SHORTEST));
        if touched { Some(soonest.unwrap_or(AGE_MAX).min(AGE_MAX)) } else { soonest }
    }

    /// Flushes these files, several at once; how many succeeded, and the errors of the others.
    pub(crate) async fn flush_these(&self, inos: Vec<Ino>) -> (usize, Vec<Errno>) {
        let flushes = stream::iter(inos).map(|ino| self.flush_one(ino));
        let results: Vec<Result<(), Errno>> = flushes.buffer_unordered(files_at_once()).collect().await;
        let failures: Vec<Errno> = results.iter().filter_map(|result| result.err()).collect();
        (results.len() - failures.len(), failures)
    }

    async fn flush_one(&self, ino: Ino) -> Result<(), Errno> {
        let node = self.node(ino);
        request_id::RequestId::current_or_new().scope(Box::pin(self.flush_node(&node))).await
    }

    async fn store_touches(&self) {
        let touched = self.flusher.touched().clone();
        let stores = stream::iter(touched).map(|ino| async move {
            let node = self.node(ino);
            self.store_touch(&node).await;
        });
        stores.buffer_unordered(files_at_once()).collect::<()>().await;
    }

    /// Something has landed, or nothing ever will.
    async fn after_pending_commit(&self) {
        self.complete_commits();
        if let Some(first) = self.first_pending_commit()
            && self.volume.session.is_over()
            && let Err(errno) = self.wait_durable_to(first).await
        {
            self.give_up(errno);
        }
    }

    /// What a file has that is not stored is known as lost once nothing can be stored any more.
    pub(crate) fn lose_if_broken(&self, node: &Node) {
        let Some(errno) = self.volume.broken() else { return };
        let (lost, committed) = {
            let state = node.state();
            (state.lost, state.committed)
        };
        let is_on_its_way = || committed.is_some_and(|place| !self.volume.session.is_durable(place));
        if !lost && (self.arena.summary(node.ino).is_some() || is_on_its_way()) {
            self.give_up(errno);
        }
    }

    /// Nothing can be stored any more: each open handle of a file with lost data gets the error.
    pub(crate) fn give_up(&self, errno: Errno) {
        let accepted = self.arena.dirty(usize::MAX).into_iter();
        let accepted = accepted.filter(|dirty| !self.is_logged(dirty.ino, dirty.last)).map(|dirty| dirty.ino);
        for ino in accepted.chain(self.take_lost_commits()) {
            let node = self.node(ino);
            if std::mem::replace(&mut node.state().lost, true) {
                continue;
            }
            self.flusher.lost.fetch_add(1, Ordering::Relaxed);
            tracing::error!(ino = ino.0, "written data was lost");
            self.unreported.add(ino);
            if let Err(error) = self.arena.raise_late_error(ino, errno) {
                tracing::error!(ino = ino.0, %error, "cannot record the write-back error for lost data");
            }
        }
        self.volume.freed.notify_waiters();
    }

    fn age(&self, dirty: &Summary) -> Duration {
        let nanos = self.volume.now().0.saturating_sub(dirty.oldest.0);
        // A clock that was set back makes everything due.
        u64::try_from(nanos).map_or(AGE_MAX, Duration::from_nanos)
    }

    fn may_try(&self, ino: Ino) -> bool {
        let failing = self.table.find(ino).and_then(|node| node.state().failing);
        failing.is_none_or(|failing| failing.next <= self.volume.clock.elapsed())
    }

    /// Whether writes fill the arena faster than age flushes it.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.arena.used() * 100 >= self.arena.room() * PRESSURE
    }
}
