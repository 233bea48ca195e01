//! The plaintext of the chunks that were used last.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ChunkRef;

/// What an entry costs beyond its plaintext, in bytes.
const OVERHEAD: usize = 256;

/// Evicts the least recently used chunks when it exceeds its size.
pub struct Cache {
    /// The plaintext of each chunk, and the time of its last use.
    chunks: BTreeMap<ChunkRef, (Arc<Vec<u8>>, u64)>,
    by_use: BTreeMap<u64, ChunkRef>,
    /// Counts the uses.
    time: u64,
    bytes: usize,
    bytes_max: usize,
}

impl Cache {
    /// An empty cache of this size.
    pub fn new(bytes_max: usize) -> Cache {
        Cache { chunks: BTreeMap::new(), by_use: BTreeMap::new(), time: 0, bytes: 0, bytes_max }
    }

    /// The plaintext of a chunk, which counts as used.
    pub fn get(&mut self, chunk: &ChunkRef) -> Option<Arc<Vec<u8>>> {
        let (plain, used) = self.chunks.get_mut(chunk)?;
        self.time += 1;
        self.by_use.remove(&std::mem::replace(used, self.time));
        self.by_use.insert(self.time, *chunk);
        Some(plain.clone())
    }

    /// Keeps the verified plaintext of a chunk.
    pub fn insert(&mut self, chunk: ChunkRef, plain: Arc<Vec<u8>>) {
        if self.get(&chunk).is_some() {
            return;
        }
        self.time += 1;
        self.bytes += chunk.plain_len as usize + OVERHEAD;
        self.chunks.insert(chunk, (plain, self.time));
        self.by_use.insert(self.time, chunk);
        while self.bytes > self.bytes_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.chunks.remove(&oldest);
            self.bytes -= oldest.plain_len as usize + OVERHEAD;
        }
    }
}
