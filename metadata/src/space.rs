//! The watch on free space. When the filesystem is nearly full, a reserve file is released and only deletions and other
//! essential commands may use the room, while the row store is compacted. `group` covers several replicas.

mod group;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use device::create_disk_file;
use meta_raft::{LsmRows, Partition, Room, RowStore, Space};
use parking_lot::Mutex;
use types::ByteSize;

use self::group::Others;
use crate::folder::{Folder, Options};

/// How often to look.
const LOOK: Duration = Duration::from_millis(500);

/// The shortest pause between two attempts to shrink the row store.
const SHRINK_PAUSE: Duration = Duration::from_secs(2);

/// The pause is also at least this many times as long as the last attempt.
const SHRINK_PAUSE_FACTOR: u32 = 5;

/// Measures how much of a filesystem is free.
pub trait FreeSpace: Send + Sync + 'static {
    /// Bytes that this user may still take of the filesystem that `path` is on.
    fn free(&self, path: &Path) -> io::Result<u64>;
}

/// The machine's filesystems.
#[derive(Clone, Copy, Debug)]
pub struct Filesystem;

impl FreeSpace for Filesystem {
    fn free(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

#[derive(Default)]
struct State {
    /// Why this replica is short of space, if it is.
    short: Option<String>,
    /// Its reserve was used up at the last look.
    is_full: bool,
    /// The next sync is to shrink the row store.
    shrinks: bool,
    others: Others,
}

/// Watches the filesystem of a service.
pub(crate) struct Watch {
    path: PathBuf,
    reserve: PathBuf,
    reserve_bytes: u64,
    below: u64,
    free: Arc<dyn FreeSpace>,
    state: Mutex<State>,
}

impl Watch {
    pub(crate) fn new(folder: &Folder, options: &Options) -> Watch {
        Watch {
            path: folder.path.clone(),
            reserve: folder.reserve(),
            reserve_bytes: options.reserve_bytes,
            below: options.read_only_below,
            free: options.free.clone(),
            state: Mutex::default(),
        }
    }

    /// Why changes are refused, if they are. A leader that is about to hand over accepts them out of its reserve, so that
    /// applications see no error.
    pub(crate) fn read_only(&self) -> Option<String> {
        let state = self.state.lock();
        let own = state.short.as_ref().filter(|_| state.is_full || !state.others.can_take_over);
        own.or(state.others.no_quorum.as_ref()).cloned()
    }

    /// The space of this replica at the last look.
    pub(crate) fn space(&self) -> Space {
        match &*self.state.lock() {
            State { short: None, .. } => Space::Enough,
            State { is_full: false, .. } => Space::Short,
            State { is_full: true, .. } => Space::Full,
        }
    }

    /// The bytes that work which can wait may add to the rows, so that the reserve stays far from being released. It is 0
    /// while any replica is short of space.
    pub(crate) fn spare(&self, rows: &LsmRows) -> u64 {
        if self.space() != Space::Enough || self.state.lock().others.is_any_short() {
            return 0;
        }
        let kept = self.enough().saturating_add(2 * rows.unsynced_bytes());
        self.free.free(&self.path).map_or(0, |free| free.saturating_sub(kept))
    }

    /// The free bytes at which a service that has released its reserve is writable again.
    fn enough(&self) -> u64 {
        self.below.saturating_mul(2).saturating_add(self.reserve_bytes)
    }

    /// Runs until the partition stops.
    pub(crate) async fn run(self: Arc<Watch>, partition: Partition<LsmRows>, rows: Arc<LsmRows>) {
        let mut shrink_at = Instant::now();
        while partition.stopped().is_none() {
            self.look(&partition, &rows);
            let began = Instant::now();
            let shrinks = self.space() != Space::Enough && began >= shrink_at;
            if shrinks || rows.is_deferred() {
                self.state.lock().shrinks = shrinks;
                // If the partition has stopped, waiting calls get the reason.
                let _ = partition.sync().await;
            }
            if shrinks {
                shrink_at = Instant::now() + SHRINK_PAUSE.max(began.elapsed() * SHRINK_PAUSE_FACTOR);
            }
            meta_raft::sleep_aligned(LOOK).await;
        }
    }

    /// Called at the start of a sync. A filesystem can fill up between two looks, so the reserve is released here too.
    pub(crate) fn make_room(&self) -> Room {
        // The next look reports an unknown free space.
        let Ok(mut free) = self.free.free(&self.path) else { return Room::Plenty };
        if free < self.below {
            self.fall_short(free);
            free = self.free.free(&self.path).unwrap_or(free);
        }
        let mut state = self.state.lock();
        // Compaction must not push the service over the next threshold, not even briefly.
        let keep = if state.short.is_some() { self.below / 4 } else { self.below };
        Room::Measured { free, keep, shrink: std::mem::take(&mut state.shrinks) }
    }

    /// Notes that space is short, and releases the reserve.
    fn fall_short(&self, free: u64) {
        let mut state = self.state.lock();
        if state.short.is_none() {
            let (path, free, below) = (self.path.display(), ByteSize(free), ByteSize(self.below));
            let enough = ByteSize(self.enough());
            let why = format!(
                "the filesystem of {path} fell to {free} free but needs {below}; free up space, or delete files or \
                 volumes, until it has {enough} free"
            );
            tracing::warn!(%why, "the metadata is short of space");
            state.short = Some(why);
        }
        drop(state);
        self.release();
    }

    /// Why not even promised and essential commands can be taken, if that is so. More room lies between this and the refusal
    /// of other changes than all mounts have in memory.
    pub(crate) fn out_of_room(&self, rows: &LsmRows) -> Option<String> {
        let why = self.state.lock().short.clone()?;
        self.free.free(&self.path).is_ok_and(|free| self.is_out_of_room(free, rows)).then_some(why)
    }

    /// A sync writes the rows that are only in memory, and may rewrite others with them.
    fn is_out_of_room(&self, free: u64, rows: &LsmRows) -> bool {
        rows.is_deferred() || free < self.below / 4 + 2 * rows.unsynced_bytes()
    }

    /// Measures the free space once, and releases or restores the reserve.
    pub(crate) fn look(&self, partition: &Partition<LsmRows>, rows: &LsmRows) {
        match self.free.free(&self.path) {
            Ok(free) => self.measured(free, rows),
            Err(error) => {
                let path = self.path.display();
                self.state.lock().short = Some(format!("cannot get the free space of {path}: {error}"));
            }
        }
        partition.set_space(self.space());
    }

    fn measured(&self, mut free: u64, rows: &LsmRows) {
        let is_short = self.state.lock().short.is_some();
        if free < self.below || rows.is_deferred() {
            self.fall_short(free);
            free = self.free.free(&self.path).unwrap_or(free);
        } else if is_short
            && free >= self.below.saturating_mul(2).saturating_add(self.missing())
            && self.restore()
        {
            tracing::info!(path = %self.path.display(), "the metadata has enough space again");
            self.state.lock().short = None;
        } else if !is_short && self.missing() > 0 && free >= self.below.saturating_add(self.missing()) {
            // An earlier process used it.
            self.restore();
        }
        let is_full = self.is_out_of_room(free, rows);
        self.state.lock().is_full = is_full;
    }

    fn missing(&self) -> u64 {
        if self.reserve.exists() { 0 } else { self.reserve_bytes }
    }

    fn release(&self) {
        match std::fs::remove_file(&self.reserve) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %self.reserve.display(), %error, "cannot delete the space reserve file");
            }
            _ => {}
        }
    }

    /// Makes the reserve anew, if it is not there. Says whether it is.
    fn restore(&self) -> bool {
        self.reserve.exists() || create_disk_file(&self.reserve, self.reserve_bytes.max(types::BLOCK)).is_ok()
    }
}
