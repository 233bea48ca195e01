//! Decides when buffered writes are flushed: by age, on close, under memory pressure, and at unmount.

mod running;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::{Pin, pin};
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

/// A buffered write is due for a flush at this age.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(1);

/// How long closed files are collected before they are flushed. Files that are flushed together share the
/// disk's cache flushes (group commit). An fsync does not wait for this; it flushes its file at once.
const LINGER: Duration = Duration::from_millis(10);

/// How many files are flushed at once. The budget for seals limits their memory.
pub(crate) fn files_at_once() -> usize {
    (2 * budget::sizing().threads).max(8)
}

/// How many dirty files one round of the flusher examines.
const ROUND: usize = 256;

/// When the arena is this many percent full, all dirty files are flushed regardless of age.
const PRESSURE: u64 = 60;

/// A file with this many buffered bytes is flushed at once. A sequential writer's final sync then finds most
/// data already stored, and the disks stay busy while more is buffered.
pub(crate) const STREAM_BYTES: u64 = 8 << 20;

/// Inodes that were closed with data to flush.
#[derive(Debug, Default)]
struct Closed {
    inos: BTreeSet<Ino>,
    /// When the first of the files was closed.
    since: Duration,
}

impl Closed {
    /// Adds a closed file. Returns whether the set was empty.
    fn add(&mut self, ino: Ino, now: Duration) -> bool {
        let first = self.inos.is_empty();
        if first {
            self.since = now;
        }
        self.inos.insert(ino);
        first
    }

    /// The time until the closed files are due for a flush; `None` if there are none.
    fn due_in(&self, now: Duration) -> Option<Duration> {
        (!self.inos.is_empty()).then(|| (self.since + LINGER).saturating_sub(now))
    }

    /// Takes all closed files if they are due, or if `hurry` is set.
    fn take(&mut self, hurry: bool, now: Duration) -> BTreeSet<Ino> {
        match self.due_in(now) {
            Some(left) if hurry || left.is_zero() => std::mem::take(&mut self.inos),
            _ => BTreeSet::new(),
        }
    }
}

/// The flusher's state between two rounds, and its counters.
#[derive(Default)]
pub(crate) struct Flusher {
    /// The flusher will run again within a second without being woken.
    looks_soon: AtomicBool,
    /// The arena has refused a write since the last round. A small one can do so below [`PRESSURE`].
    pub(crate) is_awaited: AtomicBool,
    closed: Mutex<Closed>,
    /// Inodes whose atime is to be stored.
    touched: Mutex<BTreeSet<Ino>>,
    /// The error of the last background flushes, if none of them succeeded.
    stuck: Mutex<Option<Errno>>,
    /// The number of successful file flushes.
    pub(crate) flushes: Arc<AtomicU64>,
    /// The number of failed file flushes.
    pub(crate) failures: AtomicU64,
    /// The number of files that have lost buffered writes.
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

/// Some buffered writes could not be made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot flush the data of {files} files: {errno}")]
pub struct FlushAllError {
    /// How many files are affected.
    pub files: usize,
    /// The last error.
    pub errno: Errno,
}

impl Vfs {
    /// Flushes buffered writes in the background until `stop` resolves. A file is flushed when its oldest
    /// write is a second old, when it is closed, or when it has much buffered data. Files with intents are
    /// flushed when the intent log fills up, and all files while the arena is nearly full or a write waits for
    /// it. A failed flush is retried with backoff.
    ///
    /// On stopping it finishes the flushes that were due, but starts no others; see
    /// [`Vfs::flush_everything`]. Dropping the future is safe: a later flush redoes any unfinished work.
    pub async fn run_flusher(&self, stop: impl Future<Output = ()> + Send) {
        self.flush_until(pin!(stop)).await;
    }

    #[border::boxed]
    async fn flush_until(&self, mut stop: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        let mut running = Running::new(self);
        loop {
            // If every wait below ends at once, the tasks that the running flushes wait for must still get their turn.
            tokio::task::coop::consume_budget().await;
            while running.is_full() {
                running.next().await;
            }
            self.flusher.looks_soon.store(false, Ordering::SeqCst);
            let pause = self.flush_round(&mut running).await;
            // Work that arrived before this store has woken the flusher. Later work can wait for a round that
            // is due within a second.
            self.flusher.looks_soon.store(pause.is_some_and(|span| span <= AGE_MAX), Ordering::SeqCst);
            let pause = async {
                match pause {
                    Some(span) => self.volume.clock.sleep(span).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                // All branches only wait, so canceling the others loses nothing.
                () = &mut stop => return running.finish().await,
                () = running.next() => {}
                () = self.volume.work.notified() => {}
                () = self.next_pending_commit() => running.beside(self.after_pending_commit()).await,
                () = pause => {}
            }
        }
    }

    /// Signals work that can wait for up to a second. The flusher is woken only if it would sleep longer than
    /// that, because waking it costs more than buffering a write.
    pub(crate) fn wake_flusher(&self) {
        if !self.flusher.looks_soon.load(Ordering::SeqCst) {
            self.volume.work.notify_one();
        }
    }

    /// Makes all writes durable that were buffered before this call, including those whose flush had failed.
    #[border::boxed]
    pub async fn flush_everything(&self) -> Result<(), FlushAllError> {
        self.store_touches().await;
        let mut seen = BTreeSet::new();
        let mut failed = None;
        loop {
            // Files whose flush failed stay in the list ahead of untried files, so ask for that many more.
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

    /// Flushes each currently dirty file once, and waits until that is durable. Unlike
    /// [`Vfs::flush_everything`], it ends even while other files keep being written.
    #[border::boxed]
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

    /// Starts storing the atimes and the files that are due. Returns the time until another file may be due, or
    /// `None` if none will be before the next write or the end of running work.
    async fn flush_round(&self, running: &mut Running<'_>) -> Option<Duration> {
        if self.orphans.due_in(self.volume.clock.elapsed()).is_some_and(|span| span.is_zero()) {
            running.beside(self.release_orphans()).await;
        }
        running.store_touches();
        if let Some(errno) = self.volume.broken() {
            self.give_up(errno);
            return None;
        }
        let pressure = self.flusher.is_awaited.swap(false, Ordering::SeqCst) || self.is_under_pressure();
        let closed = self.flusher.closed().take(pressure, self.volume.clock.elapsed());
        let dirty = running.oldest();
        let is_due = |one: &&Summary| pressure || self.is_streaming(one) || self.age(one) >= AGE_MAX;
        let logged = self.intents.due().into_iter().filter(|ino| self.arena.summary(*ino).is_some());
        let due: BTreeSet<Ino> = dirty.iter().filter(is_due).map(|one| one.ino).chain(logged).collect();
        for ino in due.union(&closed).filter(|ino| self.may_try(**ino)) {
            running.add(*ino, closed.contains(ino));
        }
        self.next_round(running)
    }

    /// Schedules a flush of a closed file, if it has buffered writes.
    pub(crate) fn flush_soon(&self, ino: Ino) {
        if self.arena.summary(ino).is_some() && self.flusher.closed().add(ino, self.volume.clock.elapsed()) {
            self.volume.work.notify_one();
        }
    }

    fn next_round(&self, running: &Running<'_>) -> Option<Duration> {
        /// The shortest pause, so that the flusher does not spin if the clock is changed or clocks disagree.
        const SHORTEST: Duration = Duration::from_millis(5);
        let now = self.volume.clock.elapsed();
        let pressure = self.is_under_pressure();
        let waits = running.oldest().into_iter().filter(|one| !running.contains(one.ino)).map(|one| {
            let failing = self.table.find(one.ino).and_then(|node| node.state().failing);
            match failing {
                Some(failing) => failing.next.saturating_sub(now),
                None if pressure || self.is_streaming(&one) => Duration::ZERO,
                None => AGE_MAX.saturating_sub(self.age(&one)),
            }
        });
        waits
            .chain(self.flusher.closed().due_in(now))
            .chain(self.orphans.due_in(now))
            .min()
            .map(|span| span.max(SHORTEST))
    }

    /// Flushes these files, several at a time. Returns the number of successes, and the errors of the
    /// failures.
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

    /// Completes the commits that have become durable. If the session has ended instead, reports the
    /// remaining commits as lost.
    async fn after_pending_commit(&self) {
        self.complete_commits();
        if let Some(first) = self.first_pending_commit()
            && self.volume.session.is_over()
            && let Err(errno) = self.wait_durable_to(first).await
        {
            self.give_up(errno);
        }
    }

    /// If the session has ended and the file has writes that are not durable, records them as lost now.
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

    /// Records all writes that are neither durable nor in the intent log as lost, because the session has
    /// ended. Each open handle of such a file will report `errno`.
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
            let raised = self.arena.raise_late_error(ino, errno);
            if let Err(error) = raised.and_then(|_| self.arena.mark_unreported(Some(ino))) {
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

    /// Whether the arena is so full that flushing by age is not keeping up with writes.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.arena.used() * 100 >= self.arena.room() * PRESSURE
    }
}
