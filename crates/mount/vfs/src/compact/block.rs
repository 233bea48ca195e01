//! Compacts a block volume as it is written, on both kinds of mount.
//!
//! Small writes all over a large device are too many to remember, and too fast for the unhurried walk. So a few workers rewrite
//! the windows that `heat` chooses, without pauses. The walk still runs beside them. It finds wasted space, and the rows that an
//! earlier mount has left.
//!
//! A rewrite recalls the leases of other mounts. So a shared mount compacts only while it is the device's writer.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use namespace::{Answer, Lease, Query};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use types::{EXTENT_MAX, Errno, Ino};

use super::heat::{Examined, Heat, has_too_many_rows};
use super::{Compaction, Need};
use crate::errno;

/// How many windows are rewritten at once, so that their reads, writes and commits overlap.
const WORKERS: usize = 4;

/// A scan for one window examines this many more rows than the window had a moment ago.
const LOOK_MARGIN: u32 = 16;

/// A mount that writes without a lease counts as a writer for this long.
const WRITER_TIME: Duration = Duration::from_secs(2);

/// However far compaction is behind, this many writes may be buffered. They are flushed within a second.
const BACKLOG_MIN: usize = 128;

/// What compaction knows of the writes to a block volume.
#[derive(Default)]
pub(super) struct Device {
    state: Mutex<State>,
    /// Wakes the workers.
    due: Notify,
    /// While compaction is behind, the most writes that may be buffered. Otherwise 0.
    backlog_max: AtomicUsize,
}

impl Device {
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let backlog_max = state.heat.writes_allowed().map_or(0, |writes| BACKLOG_MIN.max(writes as usize));
        self.backlog_max.store(backlog_max, Ordering::Relaxed);
        result
    }
}

#[derive(Default)]
struct State {
    /// The volume's file, once this mount has changed it.
    ino: Option<Ino>,
    /// When this mount last wrote without a lease.
    written_through: Option<Duration>,
    heat: Heat,
}

impl Compaction {
    /// Records a commit to a block volume. `pieces` are its ranges that are shorter than a window.
    pub(crate) fn note_device_writes(&self, ino: Ino, pieces: &[Range<u64>]) {
        self.busy.lock().note(ino, pieces.iter().map(|piece| piece.start), self.volume.clock.elapsed());
        self.note_change(ino, |heat| pieces.iter().for_each(|piece| heat.note_write(piece)));
    }

    /// Records a write to a block volume that was made without a lease.
    pub(crate) fn note_write_through(&self, ino: Ino, range: Range<u64>) {
        self.device.state.lock().written_through = Some(self.volume.clock.elapsed());
        self.flushes.fetch_add(1, Ordering::Relaxed);
        let is_short = range.end - range.start < EXTENT_MAX;
        self.note_device_writes(ino, is_short.then_some(range).as_slice());
    }

    /// Records that a hole was punched, which may leave extents mostly dead.
    pub(crate) fn note_hole(&self, ino: Ino, range: &Range<u64>) {
        self.barren.store(0, Ordering::Relaxed);
        if self.volume.is_block {
            self.note_change(ino, |heat| heat.note_hole(range));
        }
    }

    fn note_change(&self, ino: Ino, note: impl FnOnce(&mut Heat)) {
        self.note_changed_file(ino);
        let has_work = self.device.update(|state| {
            state.ino = Some(ino);
            note(&mut state.heat);
            state.heat.has_work()
        });
        if has_work {
            self.device.due.notify_waiters();
        }
    }

    /// Whether a device with this many buffered writes must wait for compaction before it takes more.
    pub(crate) fn is_behind(&self, buffered: usize) -> bool {
        (1..=buffered).contains(&self.device.backlog_max.load(Ordering::Relaxed))
    }

    /// Whether a rewrite would disturb no other writer. While this mount has a lease, no other mount is writing. Mounts that
    /// write at the same time have no leases to lose.
    pub(super) fn may_rewrite(&self) -> bool {
        let Some(leases) = self.volume.session.leases() else { return true };
        let (ino, written_through) = {
            let state = self.device.state.lock();
            (state.ino, state.written_through)
        };
        self.is_waited_for()
            || ino.is_some_and(|ino| leases.holds(ino, Lease::Read))
            || written_through.is_some_and(|at| self.volume.clock.elapsed() < at + WRITER_TIME)
    }

    /// Rewrites hot windows until `is_stopped` is set.
    pub(super) async fn run_workers(&self, is_stopped: watch::Receiver<bool>) {
        join_all((0..WORKERS).map(|_| self.work(is_stopped.clone()))).await;
    }

    async fn work(&self, mut is_stopped: watch::Receiver<bool>) {
        while !*is_stopped.borrow() {
            // Register before looking at the queue, or a window that becomes due in between would be missed.
            let due = self.device.due.notified();
            match self.compact_hottest().await {
                Ok(true) => {
                    tokio::task::yield_now().await;
                    continue;
                }
                Ok(false) => {}
                Err(errno) => tracing::debug!(%errno, "cannot compact a window"),
            }
            tokio::select! {
                biased;
                _ = is_stopped.changed() => return,
                () = due => {}
            }
        }
    }

    /// Examines the hottest window, and rewrites it if that is worthwhile. Returns `false` if no window is due.
    pub(crate) async fn compact_hottest(&self) -> Result<bool, Errno> {
        if !self.may_rewrite() {
            return Ok(false);
        }
        let taken = self.device.update(|state| state.ino.zip(state.heat.take()));
        let Some((ino, window)) = taken else { return Ok(false) };
        let examined = self.examine(ino, window * EXTENT_MAX).await;
        self.device.update(|state| state.heat.finish(window, examined.unwrap_or_default()));
        self.volume.freed.notify_waiters();
        examined.map(|_| true)
    }

    async fn examine(&self, ino: Ino, start: u64) -> Result<Examined, Errno> {
        let rows = self.rows_in(ino, start..start + EXTENT_MAX).await?.len() as u32;
        if rows == 0 {
            return Ok(Examined::default());
        }
        // Only the service knows how much space the window wastes, and which rows a snapshot shares.
        let query = Query::Scattered { volume: self.volume.id(), ino, start, look: rows + LOOK_MARGIN };
        let window = match self.volume.ask(query).await? {
            Answer::Scattered { windows, .. } => windows.into_iter().next(),
            other => return Err(errno::of_wrong_answer(&other)),
        };
        let need = self.need();
        let wanted = window.filter(|window| {
            let saves_rows = need != Need::Urgent && has_too_many_rows(rows, window.needless_rows);
            window.ino == ino && window.start < start + EXTENT_MAX && (saves_rows || self.wants(need, window))
        });
        let Some(window) = wanted else { return Ok(Examined { rows, rewritten: 0 }) };
        self.rewrite(&window).await?;
        Ok(Examined { rows, rewritten: window.bytes })
    }
}
