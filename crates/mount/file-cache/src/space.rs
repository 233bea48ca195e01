//! The space of all copies of an engine: the size limit, the free space of the disk, and eviction.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use tokio::time::Instant;

use crate::mount::CachedMount;

/// So much of the disk stays free. The kubelet evicts pods below 15 %.
const FREE_PERCENT: u64 = 20;

/// The same beside a read cache, which also keeps 20 % free. The difference makes the file cache shrink first.
const FREE_PERCENT_BESIDE_READ_CACHE: u64 = 25;

/// A copy makes way for another one only after this time without use. Otherwise a scan of a data set that is larger than the cache
/// would copy every file, and find none.
pub(crate) const IDLE_MIN: Duration = Duration::from_secs(600);

/// How often the limit and the free space are checked.
pub(crate) const CHECK: Duration = Duration::from_secs(5);

/// The copies of all mounts of an engine.
pub struct FileCache {
    dir: PathBuf,
    limit: u64,
    free_percent: u64,
    mounts: Mutex<Vec<Weak<CachedMount>>>,
    /// Held while a file is copied.
    pub(crate) turn: tokio::sync::Mutex<()>,
    checks: Once,
}

impl FileCache {
    /// A cache of at most `limit` bytes on the filesystem of `dir`. With a limit of 0 it only gives up what an earlier engine left.
    pub fn new(dir: PathBuf, limit: u64, has_read_cache: bool) -> Arc<FileCache> {
        Arc::new(FileCache {
            dir,
            limit,
            free_percent: if has_read_cache { FREE_PERCENT_BESIDE_READ_CACHE } else { FREE_PERCENT },
            mounts: Mutex::default(),
            turn: Default::default(),
            checks: Once::new(),
        })
    }

    /// Whether files may be copied.
    pub fn is_enabled(&self) -> bool {
        self.limit > 0
    }

    pub(crate) fn add(self: &Arc<Self>, mount: &Arc<CachedMount>) {
        self.mounts.lock().push(Arc::downgrade(mount));
        self.checks.call_once(|| drop(tokio::spawn(keep_within_limits(Arc::downgrade(self)))));
    }

    /// An empty file without a name, if there is room for `size` bytes after evicting idle copies. Blocks.
    pub(crate) fn new_copy(&self, size: u64) -> io::Result<Option<File>> {
        if size > self.limit || !self.make_room(size)? {
            return Ok(None);
        }
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC | OFlags::EXCL;
        Ok(Some(rustix::fs::open(&self.dir, flags, Mode::RUSR)?.into()))
    }

    /// Evicts the least recently used copies until `wanted` more bytes fit, and returns whether they do. Blocks.
    fn make_room(&self, wanted: u64) -> io::Result<bool> {
        let mounts: Vec<Arc<CachedMount>> = {
            let mut all = self.mounts.lock();
            all.retain(|mount| mount.strong_count() > 0);
            all.iter().filter_map(Weak::upgrade).collect()
        };
        let used: u64 = mounts.iter().map(|mount| mount.stats().bytes).sum();
        let mut excess = (used + wanted).saturating_sub(self.limit).max(self.shortage(wanted)?);
        if excess == 0 {
            return Ok(true);
        }
        let (mut copies, now) = (Vec::new(), Instant::now());
        for mount in &mounts {
            let files = mount.files();
            let idle = files.closed_copies().filter(|(used, ..)| wanted == 0 || *used + IDLE_MIN <= now);
            copies.extend(idle.map(|(used, bytes, id)| (used, bytes, id, mount)));
        }
        if wanted > 0 && copies.iter().map(|(_, bytes, ..)| bytes).sum::<u64>() < excess {
            return Ok(false);
        }
        copies.sort_by_key(|(used, ..)| *used);
        for (_, bytes, id, mount) in copies {
            let evicted = mount.files().evict(id);
            let Some(backing) = evicted else { continue };
            mount.discard(backing);
            excess = excess.saturating_sub(bytes);
            if excess == 0 {
                break;
            }
        }
        Ok(excess == 0)
    }

    /// By how many bytes the disk would be too full with `wanted` more.
    fn shortage(&self, wanted: u64) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let (used, free) = ((disk.f_blocks - disk.f_bfree) * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        Ok(((used + free) / 100 * self.free_percent + wanted).saturating_sub(free))
    }
}

/// Other programs fill the disk too, and an earlier engine may have had a higher limit.
async fn keep_within_limits(cache: Weak<FileCache>) {
    loop {
        tokio::time::sleep(CHECK).await;
        let Some(cache) = cache.upgrade() else { return };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || cache.make_room(0)).await {
            request_id::warn_limited!(%error, "cannot check the free space for the file cache");
        }
    }
}
