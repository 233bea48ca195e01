//! A bounded cache of fragment headers. With a fragment's header in memory, reading a block takes one disk read.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use types::FragmentId;

use crate::header::Header;
use crate::index::Entry;

/// Each shard has its own lock.
const SHARDS: usize = 16;

/// The memory of a cached header without its checksums, in bytes.
const OVERHEAD: u64 = 192;

/// A header's disk block and checksum. A reused block may have the same checksum by chance, so a lookup also
/// compares the fragment ID.
type Key = (u64, u32);

/// Verified headers. The oldest is evicted first, but one that was read since its last turn gets a second chance, so that a
/// stream of writes does not evict what readers use.
pub(crate) struct HeaderCache {
    shards: [Mutex<Shard>; SHARDS],
    bytes_of_shard: u64,
}

#[derive(Default)]
struct Shard {
    /// The cached headers, each with a flag that is set by a read and cleared by the eviction scan.
    headers: HashMap<Key, (Arc<Header>, bool)>,
    order: VecDeque<Key>,
    bytes: u64,
}

fn key(entry: &Entry) -> Key {
    (entry.block, entry.header_crc)
}

fn size(header: &Header) -> u64 {
    OVERHEAD + 4 * header.crcs.len() as u64
}

impl HeaderCache {
    /// An empty cache of up to `bytes`.
    pub(crate) fn new(bytes: u64) -> HeaderCache {
        HeaderCache { shards: Default::default(), bytes_of_shard: bytes / SHARDS as u64 }
    }

    pub(crate) fn get(&self, id: &FragmentId, entry: &Entry) -> Option<Arc<Header>> {
        let mut shard = self.shard(entry);
        let (header, was_read) = shard.headers.get_mut(&key(entry)).filter(|(header, _)| header.id == *id)?;
        *was_read = true;
        Some(Arc::clone(header))
    }

    /// Keeps a header that was verified against its entry. Small fragments are not kept: their data lies in the
    /// header's block, which is read anyway.
    pub(crate) fn keep(&self, entry: &Entry, header: Arc<Header>) {
        if header.is_inline() {
            return;
        }
        let mut shard = self.shard(entry);
        if shard.headers.contains_key(&key(entry)) {
            return;
        }
        shard.shrink_to(self.bytes_of_shard.saturating_sub(size(&header)));
        shard.bytes += size(&header);
        shard.headers.insert(key(entry), (header, false));
        shard.order.push_back(key(entry));
    }

    fn shard(&self, entry: &Entry) -> MutexGuard<'_, Shard> {
        self.shards[entry.header_crc as usize % SHARDS].lock()
    }
}

impl Shard {
    fn shrink_to(&mut self, bytes: u64) {
        while self.bytes > bytes
            && let Some(oldest) = self.order.pop_front()
        {
            if self.headers.get_mut(&oldest).is_some_and(|(_, was_read)| std::mem::take(was_read)) {
                self.order.push_back(oldest);
            } else if let Some((header, _)) = self.headers.remove(&oldest) {
                self.bytes -= size(&header);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HeaderCache, SHARDS, size};
    use crate::header::Header;
    use crate::index::Entry;
    use crate::layout::DiskId;
    use std::sync::Arc;
    use types::{Epoch, FragmentId};

    #[test]
    fn the_cache_is_bounded_and_keeps_what_is_read() {
        let entry = |block| Entry { block, stored_len: 4096, header_crc: 1, epoch: Epoch(1), heat: 0 };
        let header = Arc::new(Header {
            epoch: Epoch(1),
            id: FragmentId::from_bytes(&[0; 32]).expect("zeros are an id"),
            disk: DiskId([0; 16]),
            block: 0,
            stored_len: 4096,
            crcs: vec![0],
            content_crc: 0,
        });
        let cache = HeaderCache::new(10 * SHARDS as u64 * size(&header));
        for block in 0..100 {
            cache.keep(&entry(block), Arc::clone(&header));
            cache.keep(&entry(block), Arc::clone(&header));
            assert!(cache.get(&header.id, &entry(0)).is_some());
        }
        let kept: Vec<u64> =
            (1..100).filter(|block| cache.get(&header.id, &entry(*block)).is_some()).collect();
        assert_eq!(kept, Vec::from_iter(91..100));
        assert!(cache.get(&header.id, &Entry { header_crc: 17, ..entry(0) }).is_none());
        let successor = FragmentId { index: 1, ..header.id };
        assert!(cache.get(&successor, &entry(0)).is_none(), "another fragment with the same checksum");
    }
}
