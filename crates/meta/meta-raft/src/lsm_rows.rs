//! The row store on disk: a key-value store for metadata, built on one LSM tree.
//!
//! # Durability
//!
//! The tree has no write-ahead log. The Raft log replays whatever a crash loses, and a second log could disagree with
//! it. A commit only inserts a batch into the memtable, and a sync flushes the memtable to table files. Each batch
//! includes the position of its log entry, so after a crash the rows themselves say where replay must start.
//!
//! # Invariants
//!
//! - A sync makes only whole batches durable. The memtable is rotated under the same lock that a commit holds.
//! - A read view sees only whole batches. All writes of a batch share one sequence number, which becomes readable
//!   after the last insert (`generation.rs`, `view.rs`).
//! - A view never returns rows of a later batch. It stays readable however long it is open, and does not keep
//!   the memtables of later syncs for long.
//! - After a failed sync, every later sync fails too, because the state on disk is unknown. Lack of space only
//!   defers a sync (`generation/sync.rs`).
//!
//! # Snapshots
//!
//! A snapshot from another replica is written to a new tree in its own directory, called a generation (`staged.rs`).
//! An atomic rename of a pointer file makes it current (`place.rs`), so a crash leaves either the old or the new
//! rows. The old generation is deleted when its last reader is done.
//!
//! # Additions to lsm-tree
//!
//! `settings.rs` configures the tree, and `check.rs` verifies the manifest's checksum before it is opened. `merges.rs`
//! chooses the compactions, which run on a thread of their own unless `room.rs` has to fit them into the free space.
//! `tombstones.rs` lets short-lived rows vanish early.

mod check;
mod frozen;
mod generation;
mod level;
mod merges;
mod place;
mod room;
mod settings;
mod staged;
mod tombstones;
mod view;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use lsm_tree::AbstractTree;
use namespace::{Batch, ChangeLog, Rows, RowsError};
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::record::Position;
use crate::rows::{Applied, RowStore, Scratch, ScratchRoom, SyncError};
pub use check::RowsOpenError;
pub use frozen::FrozenRows;
use generation::Generation;
pub use level::LevelGuard;
use place::Generations;
pub use place::rows_folder;
pub use room::Room;
pub use staged::StagedRows;
pub use view::LsmView;

/// The first key after table 0, which holds each replica's local state.
const FIRST: [u8; 1] = [1];

/// A key that sorts after the keys of all tables.
const END: [u8; 1] = [0xff];

/// A row store in a directory on disk.
pub struct LsmRows {
    now: RwLock<Arc<Generation>>,
    place: Generations,
    /// The number of the newest generation that was started. Each generation has its own directory, because a
    /// snapshot may arrive while another is being installed.
    newest: AtomicU64,
    log: [u8; 16],
    room: OnceLock<MakeRoom>,
    /// The free bytes that the last sync found, beyond those that must stay free.
    spare: AtomicU64,
    level_guard: OnceLock<LevelGuard>,
    observer: RwLock<Option<Observer>>,
    recorder: OnceLock<Recorder>,
    changes: Mutex<ChangeLog>,
}

/// A callback that receives each batch before the batch becomes visible. It runs on the thread that applies the
/// batch.
pub type Observer = Box<dyn Fn(&Batch) + Send + Sync>;

/// Like an [`Observer`], and also gets the index of the batch's log entry.
pub type Recorder = Box<dyn Fn(u64, &Batch) + Send + Sync>;

/// A callback that runs before a sync. It frees disk space if space is low, and reports how much is available.
pub type MakeRoom = Box<dyn Fn() -> Room + Send + Sync>;

impl LsmRows {
    /// Creates an empty store in a new directory, tied to the log with ID `log`. Durable on return, except that the
    /// caller must sync the parent directory.
    pub fn create(path: &Path, log: [u8; 16]) -> Result<(), RowsOpenError> {
        Generation::create(path, log)
    }

    /// Opens the store as of its last sync, and checks that it belongs to the log with ID `log`. `path` is the
    /// directory of generation 0.
    pub fn open(path: &Path, log: [u8; 16]) -> Result<LsmRows, RowsOpenError> {
        let place = Generations::new(path);
        let number = place.current()?;
        let generation = Generation::open(&place.folder(number), number, log)?;
        // Delete the other generations only after the current one has opened successfully.
        place.tidy(number).map_err(|source| RowsOpenError::Io { path: path.to_path_buf(), source })?;
        let (now, newest) = (RwLock::new(generation), AtomicU64::new(number));
        Ok(LsmRows {
            now,
            place,
            newest,
            log,
            room: OnceLock::new(),
            spare: AtomicU64::new(0),
            level_guard: OnceLock::new(),
            observer: RwLock::default(),
            recorder: OnceLock::new(),
            changes: Mutex::default(),
        })
    }

    /// Passes all future batches to `observer`, replacing any earlier observer. Installed snapshots are not passed to
    /// it.
    pub fn observe(&self, observer: Observer) {
        *self.observer.write() = Some(observer);
    }

    /// Waits until all commits in progress are visible, whether or not an observer saw their batches.
    pub fn settle(&self) {
        drop(self.observer.write());
    }

    /// Passes the batches of all future log entries to `recorder`. Only the first call has an effect.
    pub fn record_with(&self, recorder: Recorder) {
        let _ = self.recorder.set(recorder);
    }

    /// The volumes that batches have changed since the rows were opened.
    pub fn changes(&self) -> MutexGuard<'_, ChangeLog> {
        self.changes.lock()
    }

    /// Registers `make_room` to be called at the start of each sync. Only the first call has an effect.
    pub fn before_sync(&self, make_room: MakeRoom) {
        // The store has a single owner, so no second callback is expected.
        let _ = self.room.set(make_room);
    }

    /// Calls `guard` with the current feature level now, and again before any batch or snapshot sets a level. Only
    /// the first guard is registered.
    pub fn guard_level(&self, guard: LevelGuard) -> Result<(), RowsError> {
        self.level_guard.get_or_init(|| guard)(self.feature_level()?)
    }

    fn check_level(&self, rows: &dyn Rows) -> Result<(), RowsError> {
        match (self.level_guard.get(), namespace::feature_level(rows)?) {
            (Some(guard), level @ 1..) => guard(level),
            _ => Ok(()),
        }
    }

    /// The number of stored rows. Old versions and tombstones count until a merge drops them. Reads nothing from the disk.
    pub fn stored_rows(&self) -> u64 {
        self.now().tree.approximate_len() as u64
    }

    /// Whether the last sync wrote nothing for lack of room; see [`Room::Measured`].
    pub fn is_deferred(&self) -> bool {
        self.now().is_deferred()
    }

    /// Waits for a running sync to finish, and abandons a running compaction. Nothing is then written to the store's directory until the next sync.
    pub fn quiesce(&self) {
        self.now().quiesce();
    }

    fn now(&self) -> Arc<Generation> {
        Arc::clone(&self.now.read())
    }

    fn make_room(&self) -> Room {
        let room = self.room.get().map_or(Room::Plenty, |make_room| make_room());
        if let Room::Measured { free, keep, .. } = room {
            self.spare.store(free.saturating_sub(keep), Ordering::Relaxed);
        }
        room
    }
}

impl Drop for LsmRows {
    fn drop(&mut self) {
        self.quiesce();
    }
}

impl RowStore for LsmRows {
    type View = LsmView;
    type Frozen = FrozenRows;
    type Staged = StagedRows;

    fn view(&self) -> LsmView {
        LsmView::open(&self.now())
    }

    fn applied(&self) -> Applied {
        self.now().applied()
    }

    fn commit(&self, batch: Batch, applied: Applied) -> Result<(), RowsError> {
        self.check_level(&level::Written(&batch))?;
        if let Some((recorder, position)) = self.recorder.get().zip(applied.position) {
            recorder(position.index, &batch);
        }
        // This lock is held until the batch is visible; `settle` relies on that.
        let observer = self.observer.read();
        observer.iter().for_each(|observer| observer(&batch));
        let volumes = ChangeLog::volumes_in(&batch);
        self.now().commit(batch, applied)?;
        self.changes().note(volumes);
        Ok(())
    }

    fn sync(&self) -> Result<Applied, SyncError> {
        let rows = self.now();
        match self.room.get() {
            Some(_) => rows.sync(|| self.make_room()),
            // Nobody watches the space, or would repeat a deferred sync.
            None => rows.sync_now(Room::Plenty).map(|()| rows.synced()),
        }
    }

    fn freeze(&self) -> Result<(Applied, FrozenRows), RowsError> {
        frozen::freeze(&self.now(), &FIRST, &END)
    }

    fn stage(&self) -> Result<StagedRows, SyncError> {
        self.make_room();
        let number = self.newest.fetch_add(1, Ordering::Relaxed) + 1;
        StagedRows::new(&self.place, number, self.log)
    }

    fn install(&self, staged: StagedRows, applied: Applied) -> Result<(), SyncError> {
        let new = staged.finish(applied)?;
        self.check_level(&LsmView::open(&new)).map_err(SyncError::Level)?;
        let number = new.number;
        let switched = self.place.sync_names().and_then(|()| self.place.switch(number));
        switched.map_err(|source| SyncError::Io { path: self.place.folder(number), source })?;
        new.views.rows_read.fetch_add(self.rows_read(), Ordering::Relaxed);
        let mut now = self.now.write();
        let old = std::mem::replace(&mut *now, new);
        drop(now);
        self.changes().forget();
        old.is_replaced();
        old.quiesce();
        Ok(())
    }

    fn installed(&self) -> Option<Position> {
        self.now().installed
    }

    fn unsynced_bytes(&self) -> u64 {
        self.now().unsynced_bytes()
    }

    fn rows_read(&self) -> u64 {
        self.now().views.rows_read.load(Ordering::Relaxed)
    }

    fn scratch(&self) -> io::Result<Box<dyn Scratch>> {
        Ok(Box::new(self.place.unnamed_file()?))
    }

    fn scratch_room(&self) -> ScratchRoom {
        ScratchRoom { free: self.spare.load(Ordering::Relaxed), rows: self.now().tree.disk_space() }
    }
}

#[cfg(test)]
mod tests;
