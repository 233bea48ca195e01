//! A snapshot that is being received. Its rows are stored in a separate directory until the transfer is complete.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use namespace::{Batch, RowsError, Write};

use super::generation::Generation;
use super::place::Generations;
use super::{Room, RowsOpenError};
use crate::rows::{Applied, INSTALLED_KEY, Row, Stage, SyncError, position_row};

/// Received rows are flushed to disk when this many bytes are in memory.
const UNSYNCED: u64 = 16 << 20;

/// A generation of the row store that is being filled from a snapshot and is not current yet.
pub struct StagedRows {
    /// `None` once it is installed.
    rows: Option<Arc<Generation>>,
    path: PathBuf,
    log: [u8; 16],
}

impl StagedRows {
    pub(super) fn new(place: &Generations, number: u64, log: [u8; 16]) -> Result<StagedRows, SyncError> {
        let path = place.folder(number);
        let io = |path: &PathBuf| {
            let path = path.clone();
            move |source| SyncError::Io { path, source }
        };
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io(&path)(error)),
            _ => {}
        }
        let opened = Generation::create(&path, log).and_then(|()| Generation::open(&path, number, log));
        let rows = opened.map_err(|error| unopened(&path, &error))?;
        Ok(StagedRows { rows: Some(rows), path, log })
    }

    /// Records `applied` as the position of the rows, makes them durable, and reopens the tree as a restart would.
    pub(super) fn finish(mut self, applied: Applied) -> Result<Arc<Generation>, SyncError> {
        let Some(rows) = self.rows.take() else { return Err(SyncError::Poisoned) };
        let number = rows.number;
        let installed = applied.position.map(|at| (INSTALLED_KEY.to_vec(), Write::Put(position_row(at))));
        let committed = rows.commit(Batch::from_iter(installed), applied);
        committed.map_err(|error| damaged(&self.path, error))?;
        // Skip compaction, because Raft is blocked until the snapshot is installed. Earlier syncs have compacted the
        // rows.
        rows.sync_now(Room::Short)?;
        drop(rows);
        Generation::open(&self.path, number, self.log).map_err(|error| unopened(&self.path, &error))
    }
}

fn unopened(path: &Path, error: &RowsOpenError) -> SyncError {
    SyncError::Damaged { path: path.to_path_buf(), detail: error.to_string() }
}

fn damaged(path: &Path, error: RowsError) -> SyncError {
    SyncError::Damaged { path: path.to_path_buf(), detail: error.0 }
}

impl Stage for StagedRows {
    fn put(&mut self, rows: Vec<Row>) -> Result<(), SyncError> {
        let Some(staged) = &self.rows else { return Err(SyncError::Poisoned) };
        let batch: Batch = rows.into_iter().map(|(key, value)| (key, Write::Put(value))).collect();
        staged.commit(batch, Applied::default()).map_err(|error| damaged(&self.path, error))?;
        if staged.unsynced_bytes() >= UNSYNCED {
            staged.sync_now(Room::Plenty)?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), SyncError> {
        let Some(staged) = &self.rows else { return Err(SyncError::Poisoned) };
        staged.sync_now(Room::Plenty)
    }
}

impl Drop for StagedRows {
    fn drop(&mut self) {
        if let Some(rows) = self.rows.take() {
            // Dropping the generation now deletes its directory.
            rows.is_replaced();
        }
    }
}
