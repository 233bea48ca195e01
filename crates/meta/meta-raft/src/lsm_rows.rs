//! The row store on disk: one LSM tree without a write-ahead log of its own, since the Raft log replays what a crash
//! has lost; a second log could disagree with it.
//!
//! What the tree lacks is added here: syncs and views of whole batches, and an end of views that live too long
//! (`generation.rs`); a check of the manifest before the tree is opened (`check.rs`); compaction that fits the free space
//! (`room.rs`).
//!
//! A snapshot of another replica becomes a tree of its own beside the one that it replaces (`staged.rs`, `place.rs`).

mod check;
mod frozen;
mod generation;
mod level;
mod place;
mod room;
mod staged;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use namespace::{Batch, ChangeLog, Rows, RowsError};

use crate::record::Position;
use crate::rows::{Applied, RowStore, SyncError};
pub use check::RowsOpenError;
pub use frozen::FrozenRows;
use generation::Generation;
pub use generation::LsmView;
pub use level::LevelGuard;
use place::Generations;
pub use place::rows_folder;
pub use room::Room;
pub use staged::StagedRows;

/// The first key behind table 0.
const FIRST: [u8; 1] = [1];

/// A key behind those of all tables.
const END: [u8; 1] = [0xff];

/// Rows below a folder.
pub struct LsmRows {
    now: RwLock<Arc<Generation>>,
    place: Generations,
    /// The newest generation that was begun. Each has its own folder: a snapshot may come while another one is being installed.
    newest: AtomicU64,
    log: [u8; 16],
    room: OnceLock<MakeRoom>,
    level_guard: OnceLock<LevelGuard>,
    observer: RwLock<Option<Observer>>,
    recorder: OnceLock<Recorder>,
    changes: Mutex<ChangeLog>,
}

/// Sees each batch before it becomes visible, on the thread that applies it.
pub type Observer = Box<dyn Fn(&Batch) + Send + Sync>;

/// Like an [`Observer`], and also gets the index of the batch's log entry.
pub type Recorder = Box<dyn Fn(u64, &Batch) + Send + Sync>;

/// Makes room for a sync if there is little, and says how much there is.
pub type MakeRoom = Box<dyn Fn() -> Room + Send + Sync>;

impl LsmRows {
    /// Makes empty rows in a new folder, for the log with this id. Durable on return but for the folder's own name.
    pub fn create(path: &Path, log: [u8; 16]) -> Result<(), RowsOpenError> {
        Generation::create(path, log)
    }

    /// Opens the rows of the log with this id, as they were at the last sync. `path` is that of the first generation.
    pub fn open(path: &Path, log: [u8; 16]) -> Result<LsmRows, RowsOpenError> {
        let place = Generations::new(path);
        let number = place.current()?;
        let generation = Generation::open(&place.folder(number), number, log)?;
        // Only now: what is opened counts.
        place.tidy(number).map_err(|source| RowsOpenError::Io { path: path.to_path_buf(), source })?;
        let (now, newest) = (RwLock::new(Arc::new(generation)), AtomicU64::new(number));
        Ok(LsmRows {
            now,
            place,
            newest,
            log,
            room: OnceLock::new(),
            level_guard: OnceLock::new(),
            observer: RwLock::default(),
            recorder: OnceLock::new(),
            changes: Mutex::default(),
        })
    }

    /// Shows `observer` all batches from now on, instead of an earlier one. It does not see a snapshot that is installed.
    pub fn observe(&self, observer: Observer) {
        *self.observer.write().unwrap_or_else(PoisonError::into_inner) = Some(observer);
    }

    /// Waits until every batch that an observer has seen, or has missed, is visible.
    pub fn settle(&self) {
        drop(self.observer.write().unwrap_or_else(PoisonError::into_inner));
    }

    /// Shows `recorder` the batches of all log entries from now on. Only the first call counts.
    pub fn record_with(&self, recorder: Recorder) {
        let _ = self.recorder.set(recorder);
    }

    /// The volumes that batches have changed since the rows were opened.
    pub fn changes(&self) -> MutexGuard<'_, ChangeLog> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has `make_room` called at the start of each sync from now on. Only the first call counts.
    pub fn before_sync(&self, make_room: MakeRoom) {
        // A second one would belong to a second owner, which rows do not have.
        let _ = self.room.set(make_room);
    }

    /// Calls `guard` with the present feature level, and from now on before a batch or a snapshot sets one. Only the first
    /// call counts.
    pub fn guard_level(&self, guard: LevelGuard) -> Result<(), RowsError> {
        self.level_guard.get_or_init(|| guard)(self.feature_level()?)
    }

    fn check_level(&self, rows: &dyn Rows) -> Result<(), RowsError> {
        match (self.level_guard.get(), namespace::feature_level(rows)?) {
            (Some(guard), level @ 1..) => guard(level),
            _ => Ok(()),
        }
    }

    /// Whether the last sync wrote nothing for lack of room; see [`Room::Measured`].
    pub fn is_deferred(&self) -> bool {
        self.now().is_deferred()
    }

    /// Waits until no sync is under way: nothing is written below the folder then until the next one.
    pub fn quiesce(&self) {
        self.now().quiesce();
    }

    fn now(&self) -> Arc<Generation> {
        Arc::clone(&self.now.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn make_room(&self) -> Room {
        self.room.get().map_or(Room::Plenty, |make_room| make_room())
    }
}

impl RowStore for LsmRows {
    type View = LsmView;
    type Frozen = FrozenRows;
    type Staged = StagedRows;

    fn view(&self) -> LsmView {
        Generation::view(&self.now())
    }

    fn applied(&self) -> Applied {
        self.now().applied()
    }

    fn commit(&self, batch: Batch, applied: Applied) -> Result<(), RowsError> {
        self.check_level(&level::Written(&batch))?;
        if let Some((recorder, position)) = self.recorder.get().zip(applied.position) {
            recorder(position.index, &batch);
        }
        // Held until the batch is visible.
        let observer = self.observer.read().unwrap_or_else(PoisonError::into_inner);
        observer.iter().for_each(|observer| observer(&batch));
        let volumes = ChangeLog::volumes_in(&batch);
        self.now().commit(batch, applied)?;
        self.changes().note(volumes);
        Ok(())
    }

    fn sync(&self) -> Result<Applied, SyncError> {
        self.now().sync(|| self.make_room())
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
        let new = Arc::new(staged.finish(applied)?);
        self.check_level(&Generation::view(&new)).map_err(SyncError::Level)?;
        let number = new.number;
        let switched = self.place.sync_names().and_then(|()| self.place.switch(number));
        switched.map_err(|source| SyncError::Io { path: self.place.folder(number), source })?;
        let mut now = self.now.write().unwrap_or_else(PoisonError::into_inner);
        let old = std::mem::replace(&mut *now, new);
        drop(now);
        self.changes().forget();
        old.is_replaced();
        Ok(())
    }

    fn installed(&self) -> Option<Position> {
        self.now().installed
    }

    fn unsynced_bytes(&self) -> u64 {
        self.now().unsynced_bytes()
    }
}

#[cfg(test)]
mod tests;
