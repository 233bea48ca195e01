//! Extents from the bucket, in a file on the node's disk that is written round and round.
//!
//! The file has no name, so it needs no cleanup, and a restart empties the cache. Readers verify what they find, so a read that races
//! with the writer is only a miss.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use device::Bytes;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use types::ExtentId;

/// Each entry counts as at least so many bytes, which bounds the index.
const ENTRY_MIN: u64 = 16 << 10;

pub(crate) struct Cache {
    file: Arc<File>,
    size: u64,
    index: Mutex<Index>,
}

/// Positions count all bytes that were ever written.
#[derive(Default)]
struct Index {
    positions: HashMap<ExtentId, u64>,
    /// The oldest first.
    order: VecDeque<(u64, ExtentId)>,
    end: u64,
}

impl Cache {
    pub(crate) fn create(dir: &Path, size: u64) -> io::Result<Cache> {
        Ok(Cache { file: Arc::new(tempfile::tempfile_in(dir)?), size, index: Mutex::default() })
    }

    /// The bytes that were stored for an extent, unless they are being overwritten.
    pub(crate) async fn get(&self, id: ExtentId, len: usize) -> Option<Vec<u8>> {
        let (at, file) = (*self.index.lock().positions.get(&id)? % self.size, Arc::clone(&self.file));
        let read = move || {
            let mut bytes = vec![0; len];
            file.read_exact_at(&mut bytes, at).ok().map(|()| bytes)
        };
        spawn_blocking(read).await.ok()?
    }

    /// Stores bytes in place of the oldest. A full or failing disk only causes misses.
    pub(crate) async fn put(&self, id: ExtentId, bytes: Bytes) {
        let len = (bytes.len() as u64).max(ENTRY_MIN);
        if len > self.size {
            return;
        }
        let position = {
            let index = &mut *self.index.lock();
            let position = if index.end % self.size + len > self.size {
                index.end.next_multiple_of(self.size)
            } else {
                index.end
            };
            index.end = position + len;
            while let Some((old, id)) = index.order.pop_front_if(|(old, _)| *old + self.size < index.end) {
                if index.positions.get(&id) == Some(&old) {
                    index.positions.remove(&id);
                }
            }
            index.order.push_back((position, id));
            index.positions.insert(id, position);
            position
        };
        let (at, file) = (position % self.size, Arc::clone(&self.file));
        if let Ok(Err(error)) = spawn_blocking(move || file.write_all_at(&bytes, at)).await {
            tracing::debug!(%error, "cannot write to the cache of the bucket");
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{SessionId, VolumeId};

    use super::{Cache, ExtentId};

    #[tokio::test]
    async fn the_newest_entries_stay_and_the_file_keeps_its_size() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = Cache::create(dir.path(), 1 << 20).expect("a file");
        let id = |counter| ExtentId { volume: VolumeId(1), session: SessionId(1), counter };
        let content = |counter: u64| random::content(counter, 1 + counter as usize * 7_919 % 200_000);
        for newest in 1..100 {
            cache.put(id(newest), content(newest).into()).await;
            for counter in 1..=newest {
                match cache.get(id(counter), content(counter).len()).await {
                    Some(bytes) => assert!(bytes == content(counter), "{counter} after {newest}"),
                    None => assert!(counter + 3 < newest, "{counter} after {newest}"),
                }
            }
        }
        assert!(cache.file.metadata().expect("its size").len() <= 1 << 20);
        assert_eq!(std::fs::read_dir(dir.path()).expect("a listing").count(), 0);
    }
}
