//! The cache of a process.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io, thread};

use types::{EXTENT_MAX, VolumeId};

use crate::directory::Directory;
use crate::relay::Reply;
use crate::shared::{Shared, Task};
use crate::{CacheStats, Config, VolumeCache, VolumeStats, writer};

/// Why a cache could not be emptied.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    /// The disk is not responding.
    #[error("the cache disk is not responding; check the disk and the kernel log")]
    Hung,
    /// The disk returned an error.
    #[error("cannot delete the cache's files: {0}")]
    Disk(io::Error),
}

/// The cache of a process. Clones are handles to the same cache, whose threads end when the last handle is dropped.
#[derive(Clone)]
pub struct ExtentCache(Arc<Open>);

struct Open(Arc<Shared>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl fmt::Debug for ExtentCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ExtentCache").field(self.config()).finish()
    }
}

impl ExtentCache {
    /// Opens a cache without touching its disk. Existing segments are loaded in the background, and errors of the disk appear in
    /// [`ExtentCache::stats`].
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn open(config: Config) -> io::Result<ExtentCache> {
        let shared = Arc::new(Shared::new(config));
        let (cache, relay) = (ExtentCache(Arc::new(Open(Arc::clone(&shared)))), Arc::clone(&shared));
        thread::Builder::new()
            .name("cache-relay".into())
            .spawn(move || relay.relay.run(&relay.config.dir))?;
        thread::Builder::new().name("cache-write".into()).spawn(move || writer::run(shared))?;
        Ok(cache)
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.0.0
    }

    /// The settings that it was opened with.
    pub fn config(&self) -> &Config {
        &self.shared().config
    }

    /// Returns a volume's access to the cache. The volume counts as mounted until that is dropped.
    pub fn mount(&self, volume: VolumeId) -> VolumeCache {
        VolumeCache::new(self.clone(), volume)
    }

    /// The state and the counters. This never waits for the disk.
    pub fn stats(&self) -> CacheStats {
        let is_stalled = self.shared().is_stalled();
        let state = self.shared().state.lock();
        let policy = &state.policy;
        CacheStats {
            dir: self.config().dir.clone(),
            size: self.config().size,
            capacity: policy.capacity,
            cached_bytes: policy.bytes(),
            entries: policy.entries(),
            is_loading: state.is_loading && !is_stalled,
            is_full: !policy.has_room(2 * EXTENT_MAX),
            is_stalled,
            error: state.error.clone().map(|(error, _)| error),
            totals: VolumeStats { cached_bytes: policy.bytes(), ..state.totals },
            volumes: policy.volumes().map(|(volume, _)| (volume, state.stats_of(volume))).collect(),
        }
    }

    /// Deletes the segments that one volume has filled, or all segments, and returns their bytes.
    pub async fn drop_volume(&self, volume: Option<VolumeId>) -> Result<u64, CacheError> {
        match self.shared().call(Task::Drop(volume)).await {
            Some(Reply::Dropped(result)) => result,
            _ => Err(CacheError::Hung),
        }
    }

    /// Waits until the index is loaded, and the extents that were offered so far are written or dropped. Returns `false` if the
    /// disk hangs.
    pub async fn settle(&self) -> bool {
        self.shared().call(Task::Barrier).await.is_some()
    }
}

/// Deletes, in the background, what a cache that is now turned off has left in `dir`. Other files stay. So does everything if
/// the directory in use, `live`, is the same one behind a link or a mount.
pub fn remove(dir: PathBuf, live: Option<PathBuf>) {
    // Usually there is no such directory. After any other error, the next start tries again.
    let work = move || drop(Directory::enter(dir).delete_all(live.as_deref()));
    drop(thread::Builder::new().name("cache-remove".into()).spawn(work));
}
