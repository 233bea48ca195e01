//! The cache of sorted directories.
//!
//! A volume lists a directory in hash order, and S3 lists keys in byte order. Without this cache, each page of a
//! listing would read the whole directory.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use gateway::{Attr, Caller, DirEntry, FileKind, Ino, Volume, VolumeId};
use s3s::S3Result;
use tokio::sync::Semaphore;

use super::AFTER_DOTS;
use crate::errors::found;
use crate::key::UPLOADS_DIR;

/// The memory for the names of one directory, about a million. A larger directory is read once for each such window.
pub(crate) const WINDOW_BYTES: usize = 48 << 20;

/// The cache's memory, in windows of the largest size.
const FULL_WINDOWS: usize = 2;

const WINDOWS_MAX: usize = 1024;

/// Directories of more than one batch that are read at the same time.
const LARGE_SCANS: usize = 2;

/// The memory for a name besides its bytes.
const NAME_OVERHEAD: usize = 24;

/// Entries that are read in one call.
const BATCH: u32 = 4096;

/// How long a listing in progress may miss names that were created after it began.
const STALE_MAX: Duration = Duration::from_secs(60);

/// All names of a directory in some range, sorted. The name of a subdirectory ends in a slash, so it sorts like its keys.
#[derive(Default)]
struct Window {
    /// The inclusive start of the range.
    start: Vec<u8>,
    /// Its exclusive end, unless it reaches the end of the directory.
    end: Option<Box<str>>,
    names: Vec<Box<str>>,
    bytes: usize,
}

impl Window {
    fn covers(&self, name: &[u8]) -> bool {
        self.start.as_slice() <= name && self.end.as_ref().is_none_or(|end| name < end.as_bytes())
    }

    fn add(&mut self, name: Box<str>) {
        if self.covers(name.as_bytes()) {
            self.bytes += name.len() + NAME_OVERHEAD;
            self.names.push(name);
        }
    }

    /// Narrows the range to the first names from `start` that fit in `bytes`.
    fn narrow(&mut self, start: &[u8], bytes: usize) {
        let mut names = std::mem::take(&mut self.names);
        names.sort();
        (self.start, self.bytes) = (start.to_vec(), 0);
        for name in names {
            if self.bytes > bytes {
                self.end = Some(name);
                break;
            }
            self.add(name);
        }
    }

    /// Up to `count` names from `start`. `None` if the window cannot tell which name comes next.
    fn names(&self, start: &[u8], count: usize) -> Option<Vec<String>> {
        let rest = &self.names[self.names.partition_point(|name| name.as_bytes() < start)..];
        let knows = self.covers(start) && (!rest.is_empty() || self.end.is_none());
        knows.then(|| rest.iter().take(count).map(|name| name.to_string()).collect())
    }
}

struct Cached {
    dir: (VolumeId, Ino),
    change: u64,
    /// The window has all names that the directory had at this time.
    complete_at: Instant,
    window: Arc<Window>,
}

/// Sorted directories of all buckets. Callers check permissions.
pub(crate) struct SortedDirectories {
    /// The most recently used comes first.
    cache: Mutex<VecDeque<Cached>>,
    large_scans: Semaphore,
    window_bytes: usize,
}

impl SortedDirectories {
    pub(crate) fn new(window_bytes: usize) -> SortedDirectories {
        SortedDirectories { cache: Mutex::default(), large_scans: Semaphore::new(LARGE_SCANS), window_bytes }
    }

    /// The next names from `start`: at most `count`, and none only at the end.
    ///
    /// `began` is when the listing began, and `dir` must have been read since. The names may lack later changes, so
    /// that a client that deletes what it lists does not cause a scan for each page.
    pub(crate) async fn names(
        &self,
        volume: &Volume,
        dir: &Attr,
        began: Instant,
        start: &[u8],
        count: usize,
    ) -> S3Result<Vec<String>> {
        if let Some(names) = self.get(volume, dir, began).and_then(|window| window.names(start, count)) {
            return Ok(names);
        }
        let complete_at = Instant::now();
        let window = Arc::new(self.scan(volume, dir.ino, start).await?);
        let names = window.names(start, count).unwrap_or_default();
        self.insert(Cached { dir: (volume.id(), dir.ino), change: dir.change, complete_at, window });
        Ok(names)
    }

    fn cache(&self) -> MutexGuard<'_, VecDeque<Cached>> {
        self.cache.lock().expect("a panic aborts the process")
    }

    fn get(&self, volume: &Volume, dir: &Attr, began: Instant) -> Option<Arc<Window>> {
        let (mut cache, id) = (self.cache(), (volume.id(), dir.ino));
        let index = cache.iter().position(|cached| cached.dir == id)?;
        let mut cached = cache.remove(index)?;
        if cached.change == dir.change {
            cached.complete_at = cached.complete_at.max(began);
        } else if cached.complete_at < began || cached.complete_at.elapsed() > STALE_MAX {
            return None;
        }
        let window = cached.window.clone();
        cache.push_front(cached);
        Some(window)
    }

    fn insert(&self, new: Cached) {
        let mut cache = self.cache();
        cache.retain(|cached| cached.dir != new.dir);
        // The smallest directory is the cheapest to read again. A page may visit a thousand of them inside a large one.
        if cache.len() == WINDOWS_MAX
            && let Some(smallest) = (0..cache.len()).min_by_key(|&index| cache[index].window.bytes)
        {
            cache.remove(smallest);
        }
        cache.push_front(new);
        let mut bytes = 0;
        cache.retain(|cached| {
            bytes += cached.window.bytes;
            bytes <= FULL_WINDOWS * self.window_bytes
        });
    }

    /// Reads a directory, and keeps all of it or else the window from `start`.
    async fn scan(&self, volume: &Volume, dir: Ino, start: &[u8]) -> S3Result<Window> {
        let (mut window, mut after, mut permit) = (Window::default(), AFTER_DOTS, None);
        while let Some(batch) = found(volume.readdir(&Caller::ROOT, dir, after, BATCH, false).await)? {
            after = batch.entries.last().map_or(after, |entry| entry.cookie);
            batch
                .entries
                .into_iter()
                .filter_map(|entry| key_name(dir, entry))
                .for_each(|name| window.add(name));
            if window.bytes > self.window_bytes {
                window.narrow(start, self.window_bytes / 4 * 3);
            }
            if batch.eof {
                break;
            }
            if permit.is_none() {
                permit = self.large_scans.acquire().await.ok();
            }
        }
        window.names.sort_unstable();
        window.names.dedup();
        Ok(window)
    }
}

/// What an entry adds to the keys in its directory. `None` if S3 does not show it.
fn key_name(dir: Ino, entry: DirEntry) -> Option<Box<str>> {
    let name = String::from_utf8(entry.name).ok().filter(|name| dir != Ino::ROOT || name != UPLOADS_DIR)?;
    match entry.kind {
        FileKind::File => Some(name.into()),
        FileKind::Directory => Some((name + "/").into()),
        _ => None,
    }
}
