//! The mover's use of the extent cache, through which many nodes share one GET.

use std::collections::HashMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use device::Bytes;
use extent_cache::{Config, Counting, ExtentCache, Key, VolumeCache};
use parking_lot::Mutex;
use store::Checksummed;
use types::VolumeId;
use uuid::Uuid;

/// The cache's place in the data directory.
const DIRECTORY: &str = "bucket-cache";

/// How much of its filesystem the cache leaves free. Disk files often fill most of it, and without the cache each small read
/// would fetch a whole extent from the bucket.
const FREE_PERCENT: u8 = 1;

/// The most volumes that count as mounted.
const VOLUMES_MAX: usize = 1_024;

/// The cache that a process's flags ask for. Clones share it.
#[derive(Clone, Default)]
pub struct BucketCache {
    size: u64,
    opened: Arc<OnceLock<Option<ExtentCache>>>,
}

impl BucketCache {
    /// A cache of `size` bytes, or none for 0. It lies in the data directory.
    pub fn new(size: u64) -> BucketCache {
        BucketCache { size, opened: Arc::default() }
    }

    /// The cache, once the process has a mover.
    pub fn opened(&self) -> Option<&ExtentCache> {
        self.opened.get()?.as_ref()
    }

    pub(crate) fn open(&self, cluster: Uuid, data: &Path) -> Option<ExtentCache> {
        let open = || {
            let dir = data.join(DIRECTORY);
            if self.size == 0 {
                extent_cache::remove(dir, None);
                return None;
            }
            let (config, plan) = (Config::new(dir, self.size, cluster.into_bytes()), &budget::sizing().plan);
            let config = Config {
                index_bytes: config.index_bytes.min(plan.scale(32 << 20, 512 << 20)),
                free_percent: FREE_PERCENT,
                counting: Counting::Requests,
                ..config
            };
            let warn = |error: &std::io::Error| tracing::warn!(%error, "cannot open the bucket's cache; continuing without it");
            ExtentCache::open(config).inspect_err(warn).ok()
        };
        self.opened.get_or_init(open).clone()
    }
}

/// A mover has no mounts, so each volume that it has served counts as mounted. Otherwise every miss could evict a segment.
pub(crate) struct Cache {
    cache: ExtentCache,
    volumes: Mutex<HashMap<VolumeId, Arc<VolumeCache>>>,
}

impl Cache {
    pub(crate) fn new(cache: ExtentCache) -> Cache {
        Cache { cache, volumes: Mutex::default() }
    }

    fn volume(&self, volume: VolumeId) -> Arc<VolumeCache> {
        let mut volumes = self.volumes.lock();
        if volumes.len() >= VOLUMES_MAX && !volumes.contains_key(&volume) {
            volumes.clear();
        }
        Arc::clone(volumes.entry(volume).or_insert_with(|| Arc::new(self.cache.mount(volume))))
    }

    /// A verified range of an extent's stored bytes.
    pub(crate) async fn read(&self, extent: &Checksummed, range: Range<u32>) -> Option<Bytes> {
        let volume = self.volume(extent.id.volume);
        let read = volume.read(&key(extent), range)?;
        read.finish().await
    }

    /// Records that a GET has brought these verified bytes of an extent.
    pub(crate) fn fetched(&self, extent: &Checksummed, stored: &[u8], is_worth_caching: bool) {
        let (volume, key) = (self.volume(extent.id.volume), key(extent));
        volume.note_miss(&key, stored.len(), &(0..key.len));
        if is_worth_caching {
            volume.offer(&key, stored);
        }
    }
}

fn key(extent: &Checksummed) -> Key {
    Key { id: extent.id, len: extent.stored_len, content_crc: extent.content_crc }
}
