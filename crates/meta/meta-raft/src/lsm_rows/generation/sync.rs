//! Writes a generation's tables: flushes within a sync, and merges within or beside it.
//!
//! Other programs can take the filesystem's space at any time, also just after it was measured. A write that runs out of
//! space is therefore no failure. It leaves the tree as it was, and the sync is deferred.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lsm_tree::{AbstractTree, Result};

use super::Generation;
use crate::lsm_rows::merges::{self, Load};
use crate::lsm_rows::{Room, check, room};
use crate::rows::{Applied, SyncError};

/// With this many runs in level 0, each sync pauses for the merges. Every run slows reads down.
const RUNS_BEHIND: usize = 20;

/// The length of that pause. The merges of a large store can take minutes. Waiting for their end would fill the log,
/// which only a sync frees, and so stop all commands.
const PAUSE: Duration = Duration::from_secs(2);

/// The load is light if flushes are at least this far apart.
const LIGHT_LOAD: Duration = Duration::from_secs(5);

/// The directory in which lsm-tree keeps its tables, each named by its ID.
const TABLES: &str = "tables";

/// What a sync leaves for the next one.
#[derive(Default)]
pub(super) struct Syncs {
    has_failed: bool,
    began: Option<Instant>,
    /// The thread that runs the merges which a sync found due.
    merging: Option<JoinHandle<Result<()>>>,
}

impl Syncs {
    fn is_merging(&self) -> bool {
        self.merging.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Waits for the merges, but at most for [`PAUSE`].
    fn pause_for_merges(&self) {
        let began = Instant::now();
        while self.is_merging() && began.elapsed() < PAUSE {
            std::thread::sleep(PAUSE / 100);
        }
    }

    fn wait_for_merges(&mut self) -> Result<()> {
        let Some(thread) = self.merging.take() else { return Ok(()) };
        thread.join().unwrap_or_else(|_| Err(io::Error::other("a compaction panicked").into()))
    }
}

fn is_out_of_space(error: &lsm_tree::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error, lsm_tree::Error::Io(error) if matches!(error.kind(), StorageFull | QuotaExceeded))
}

impl Generation {
    /// Makes the committed batches durable and returns the synced position. Calls `make_room` first to learn the free
    /// space.
    pub(in crate::lsm_rows) fn sync(
        self: &Arc<Self>,
        make_room: impl Fn() -> Room,
    ) -> std::result::Result<Applied, SyncError> {
        let mut syncs = self.syncs.lock();
        if syncs.has_failed {
            return Err(SyncError::Poisoned);
        }
        // Mark the sync as failed until it completes, so that a panic also poisons the store.
        syncs.has_failed = true;
        self.views.detach_old(&self.tree);
        let is_flushed = match self.write_tables(&mut syncs, make_room) {
            Err(error) => self.recover(&mut syncs, error).map(|()| false),
            written => written,
        };
        self.deferred.store(!is_flushed.map_err(|error| self.failed(error))?, Ordering::Relaxed);
        syncs.has_failed = false;
        Ok(self.synced())
    }

    /// As [`Generation::sync`], without a log that could replay the rows. Lack of space is an error.
    pub(in crate::lsm_rows) fn sync_now(self: &Arc<Self>, room: Room) -> std::result::Result<(), SyncError> {
        self.sync(|| room)?;
        match self.is_deferred() {
            true => Err(self.failed(io::Error::from(io::ErrorKind::StorageFull).into())),
            false => Ok(()),
        }
    }

    /// Waits until no sync is under way, and abandons the merge that runs in the background.
    pub(in crate::lsm_rows) fn quiesce(&self) {
        let mut syncs = self.syncs.lock();
        let ended = self.interrupt_merges(&mut syncs).or_else(|error| self.recover(&mut syncs, error));
        syncs.has_failed |= ended.is_err();
    }

    fn interrupt_merges(&self, syncs: &mut Syncs) -> Result<()> {
        self.interrupt.set(true);
        let ended = syncs.wait_for_merges();
        self.interrupt.set(false);
        ended
    }

    /// Deletes the output of a write that has run out of space. Returns any other error.
    fn recover(&self, syncs: &mut Syncs, error: lsm_tree::Error) -> Result<()> {
        if !is_out_of_space(&error) {
            return Err(error);
        }
        self.interrupt_merges(syncs).or_else(|error| is_out_of_space(&error).then_some(()).ok_or(error))?;
        let version = self.tree.current_version();
        // The write may have failed after it had replaced the manifest, which the tree in memory then lags behind.
        if check::manifest(&self.path).ok() != Some(version.id()) {
            return Err(error);
        }
        tracing::warn!(path = %self.path.display(), "the filesystem became full during a write of the metadata store");
        let settled = self.settled.load(Ordering::Acquire);
        for id in settled..self.tree.next_table_id() {
            if version.iter_tables().all(|table| table.id() != id) {
                // If this fails, the next start deletes the file.
                let _ = std::fs::remove_file(self.path.join(TABLES).join(id.to_string()));
            }
        }
        Ok(())
    }

    /// Flushes and compacts as far as the room allows. Returns `false` if the flush does not fit.
    fn write_tables(self: &Arc<Self>, syncs: &mut Syncs, make_room: impl Fn() -> Room) -> Result<bool> {
        let is_light = syncs.began.replace(Instant::now()).is_none_or(|last| last.elapsed() >= LIGHT_LOAD);
        let (load, mut room) = (if is_light { Load::Light } else { Load::Busy }, make_room());
        if syncs.is_merging() {
            if room.background_budget(self.unsynced_bytes()) > 0 && room::takes_a_run(&self.tree) {
                let runs = self.tree.l0_run_count();
                if runs >= RUNS_BEHIND {
                    if runs.is_multiple_of(RUNS_BEHIND) {
                        tracing::info!(runs, "compaction of the metadata store is behind");
                    }
                    syncs.pause_for_merges();
                }
                return self.flush().map(|_| true);
            }
            syncs.wait_for_merges()?;
            room = make_room().with_request_of(room);
        }
        syncs.wait_for_merges()?;
        let Room::Measured { free, keep, shrink } = room else {
            self.flush()?;
            if room == Room::Plenty {
                self.merge_all(load, u64::MAX)?;
            }
            return Ok(true);
        };
        if !room::takes_a_run(&self.tree) {
            self.merge_within(free.saturating_sub(keep))?;
            // The compaction may have changed the free space, so the next sync measures it again.
            return Ok(false);
        }
        let unsynced = self.unsynced_bytes();
        let Some(left) = free.checked_sub(room::flush_bytes(unsynced)) else { return Ok(false) };
        let (budget, background_budget) = (left.saturating_sub(keep), room.background_budget(unsynced));
        let flushed = self.flush()?;
        if shrink {
            self.shrink(budget, flushed)?;
        }
        match merges::next(&self.tree, load, u64::MAX) {
            Some(due) if due.bytes <= background_budget => {
                let (rows, thread) =
                    (Arc::clone(self), std::thread::Builder::new().name("meta-merge".into()));
                syncs.merging = Some(thread.spawn(move || rows.merge_all(load, background_budget))?);
            }
            Some(_) => self.merge_within(budget)?,
            None => {}
        }
        Ok(true)
    }

    /// Returns the space of deleted rows, and writes at most `budget` bytes for that.
    fn shrink(&self, budget: u64, flushed: u64) -> Result<()> {
        if self.tree.tombstone_count() > 0 {
            let dropped = room::drop_dead_tables(&self.tree, flushed);
            self.settled.store(self.tree.next_table_id(), Ordering::Release);
            dropped?;
            room::rewrite(&self.tree, budget, flushed, self.watermark())?;
        }
        self.release_tables()
    }

    /// Runs the merges that are due, while they write at most `budget` bytes together. A view may keep their input on
    /// the disk.
    fn merge_all(&self, load: Load, mut budget: u64) -> Result<()> {
        while !self.interrupt.is_set()
            && let Some(merge) = merges::next(&self.tree, load, budget)
        {
            budget -= merge.bytes;
            // Otherwise the tree would delete the old tables under the lock that every read takes.
            let _old_tables = self.tree.current_version();
            match merge.run(&self.tree, self.watermark()) {
                Err(_) if self.interrupt.is_set() => break,
                merged => merged?,
            }
            self.release_tables()?;
        }
        Ok(())
    }

    /// Runs one merge that fits in `budget` bytes, if any does. It must not run beside a flush.
    fn merge_within(&self, budget: u64) -> Result<()> {
        if let Some(merge) =
            merges::next(&self.tree, Load::Busy, budget).or_else(|| merges::last_resort(&self.tree, budget))
        {
            merge.run(&self.tree, self.watermark())?;
        }
        self.release_tables()
    }

    /// Flushes the memtable, together with those of earlier flushes that ran out of space. Returns the sequence number
    /// at which exactly the flushed rows can be read until the next compaction.
    fn flush(&self) -> Result<u64> {
        let (applied, flushed) = {
            let applied = self.batch.lock();
            self.sealed.lock().extend(self.tree.rotate_memtable());
            (applied.clone(), self.committed())
        };
        self.tree.flush(&self.tree.get_flush_lock(), self.watermark().min(flushed))?;
        self.sealed.lock().clear();
        *self.synced.lock() = applied;
        Ok(flushed)
    }

    /// Deletes the tables that compaction has replaced, unless a view reads them. The tree itself does that only after
    /// further commits, which a read-only service may never get.
    fn release_tables(&self) -> Result<()> {
        self.settled.store(self.tree.next_table_id(), Ordering::Release);
        {
            // No batch is half inserted, so views may read at the newest version of the tree.
            let _batch = self.batch.lock();
            self.committed.fetch_max(self.seqno.get(), Ordering::AcqRel);
        }
        let watermark = self.watermark();
        self.tree.get_version_history_lock().maintenance(&self.path, watermark)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use namespace::{Batch, Write};

    use super::*;

    #[test]
    fn a_long_merge_does_not_stop_syncs() {
        let folder = tempfile::tempdir().unwrap();
        let (path, log) = (folder.path().join("rows"), [1; 16]);
        Generation::create(&path, log).unwrap();
        let rows = Generation::open(&path, 0, log).unwrap();
        let (release, held) = mpsc::channel::<()>();
        rows.syncs.lock().merging = Some(std::thread::spawn(move || {
            let _ = held.recv_timeout(Duration::from_secs(120));
            Ok(())
        }));
        let sync = || {
            // Each flush overlaps the one before, and so adds a run.
            let batch = Batch::from([(vec![1], Write::Put(vec![7]))]);
            rows.commit(batch, Applied::default()).unwrap();
            rows.sync(|| Room::Measured { free: 1 << 40, keep: 0, shrink: false }).unwrap();
            assert_eq!(rows.unsynced_bytes(), 0);
        };
        (0..=RUNS_BEHIND).for_each(|_| sync());
        assert!(rows.tree.l0_run_count() > RUNS_BEHIND && rows.syncs.lock().is_merging());

        drop(release);
        rows.syncs.lock().wait_for_merges().unwrap();
        sync();
        rows.syncs.lock().wait_for_merges().unwrap();
        assert_eq!(rows.tree.l0_run_count(), 0);
    }
}
