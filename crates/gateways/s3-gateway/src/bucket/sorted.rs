//! The cache of sorted directories.
//!
//! A volume lists a directory in hash order, and S3 lists keys in byte order. Without this cache, each page of a
//! listing would read the whole directory. The cache may contain names that are gone, since a listing looks each one up.

mod directory;
mod window;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use gateway::{Attr, Caller, DirEntry, FileKind, Ino, UPLOADS_DIR, Volume, VolumeId};
use parking_lot::Mutex;
use s3s::S3Result;
use tokio::sync::Semaphore;

use self::directory::Directory;
pub(super) use self::directory::NameChange;
use self::window::Window;
use super::AFTER_DOTS;
use crate::errors::found;

/// The memory for the names of one directory, about a million. A larger directory is read once for each such window.
pub(crate) const WINDOW_BYTES: usize = 48 << 20;

/// The cache's memory, in windows of the largest size.
const FULL_WINDOWS: usize = 2;

const DIRECTORIES_MAX: usize = 1024;

/// The memory is also checked after this many uses of the cache, because own changes add names.
const TRIM_INTERVAL: u64 = 1024;

/// Directories of more than one batch that are read at the same time.
const LARGE_SCANS: usize = 2;

/// Entries that are read in one call.
const BATCH: u32 = 4096;

#[derive(Default)]
struct Cache {
    /// Each with the value of `uses` at its last use.
    directories: HashMap<(VolumeId, Ino), (Arc<Directory>, u64)>,
    uses: u64,
}

/// Sorted directories of all buckets. Callers check permissions.
pub(crate) struct SortedDirectories {
    cache: Mutex<Cache>,
    large_scans: Semaphore,
    window_bytes: usize,
}

/// Some names of a directory, in order.
#[derive(Default)]
pub(super) struct Names {
    pub(super) names: Vec<String>,
    /// How many names of the directory are cached.
    pub(super) cached: usize,
}

impl SortedDirectories {
    pub(crate) fn new(window_bytes: usize) -> SortedDirectories {
        SortedDirectories { cache: Mutex::default(), large_scans: Semaphore::new(LARGE_SCANS), window_bytes }
    }

    /// The next names from `start`: at most `count`, and none only at the end.
    ///
    /// `began` is when the listing began, and `dir` must have been read since. The names may lack later changes, so
    /// that a directory that keeps changing is not scanned for each page.
    pub(super) async fn names(
        &self,
        volume: &Volume,
        dir: &Attr,
        began: Instant,
        start: &[u8],
        count: usize,
    ) -> S3Result<Names> {
        let directory = self.get_or_insert((volume.id(), dir.ino));
        let cached = || directory.names(dir.change, began, start, count);
        let result = |names| Ok(Names { names, cached: directory.size().1 });
        if let Some(names) = cached() {
            return result(names);
        }
        let _turn = directory.turn.lock().await;
        if let Some(names) = cached() {
            return result(names);
        }
        let Some(version) = found(directory.revalidate(volume, dir.ino).await)? else {
            return Ok(Names::default());
        };
        if let Some(names) = cached() {
            return result(names);
        }
        let additions = directory.begin_scan();
        let window = self.scan(volume, dir, start).await?;
        let names = window.names(start, count).unwrap_or_default();
        directory.end_scan(window, version, additions);
        self.trim();
        result(names)
    }

    /// Announces that this gateway will add or remove a name. `None` if the directory is not cached.
    pub(super) async fn begin_change(
        &self,
        volume: &Volume,
        dir: Ino,
        name: &str,
        kind: FileKind,
    ) -> Option<NameChange> {
        let (directory, uses) = {
            let cache = &mut *self.cache.lock();
            let directory = cache.directories.get(&(volume.id(), dir))?.0.clone();
            cache.uses += 1;
            (directory, cache.uses)
        };
        if uses.is_multiple_of(TRIM_INTERVAL) {
            self.trim();
        }
        Some(NameChange::begin(directory, key_name(dir, name, kind).map(Into::into)).await)
    }

    fn get_or_insert(&self, id: (VolumeId, Ino)) -> Arc<Directory> {
        let Cache { directories, uses } = &mut *self.cache.lock();
        if directories.len() >= DIRECTORIES_MAX && !directories.contains_key(&id) {
            // The smallest directory is the cheapest to read again. A page may visit a thousand of them inside a large one.
            let cost = |directory: &Arc<Directory>| (Arc::strong_count(directory) > 1, directory.size().0);
            let smallest = directories.iter().min_by_key(|(_, (directory, _))| cost(directory));
            if let Some(smallest) = smallest.map(|(id, _)| *id) {
                directories.remove(&smallest);
            }
        }
        *uses += 1;
        let (directory, last_use) = directories.entry(id).or_default();
        *last_use = *uses;
        directory.clone()
    }

    /// Evicts the directories that were listed least recently, until the rest fits in memory.
    fn trim(&self) {
        let (mut cache, limit) = (self.cache.lock(), FULL_WINDOWS * self.window_bytes);
        let mut sizes: Vec<_> = cache
            .directories
            .iter()
            .map(|(id, (directory, used))| (*used, *id, directory.size().0))
            .collect();
        let mut bytes: usize = sizes.iter().map(|(.., size)| size).sum();
        if bytes <= limit {
            return;
        }
        sizes.sort_unstable_by_key(|(used, ..)| *used);
        let mut evicted = Vec::new();
        for (_, id, size) in sizes {
            if bytes > limit && size > 0 {
                evicted.push(cache.directories.remove(&id));
                bytes -= size;
            }
        }
        // The names are freed without the lock.
        drop(cache);
    }

    /// Reads a directory, and keeps all of it or else the window from `start`.
    async fn scan(&self, volume: &Volume, dir: &Attr, start: &[u8]) -> S3Result<Window> {
        let (mut window, mut after, mut permit) = (Window::new(self.window_bytes), AFTER_DOTS, None);
        while let Some(batch) = found(volume.scan(&Caller::ROOT, dir, after, BATCH).await)? {
            after = batch.entries.last().map_or(after, |entry| entry.cookie);
            for name in batch.entries.iter().filter_map(|entry| key_name_of(dir.ino, entry)) {
                window.add(&name, start);
            }
            if batch.eof {
                break;
            }
            if permit.is_none() {
                permit = self.large_scans.acquire().await.ok();
            }
        }
        Ok(window)
    }
}

/// What an entry adds to the keys in its directory. `None` if S3 does not show it.
pub(super) fn key_name_of(dir: Ino, entry: &DirEntry) -> Option<String> {
    key_name(dir, str::from_utf8(&entry.name).ok()?, entry.kind)
}

fn key_name(dir: Ino, name: &str, kind: FileKind) -> Option<String> {
    match kind {
        _ if dir == Ino::ROOT && name == UPLOADS_DIR => None,
        FileKind::File => Some(name.to_owned()),
        FileKind::Directory => Some(format!("{name}/")),
        _ => None,
    }
}
