//! The verified plaintext of file data, for all files of a mount. Backups that share a chunk fetch it once.

use std::collections::BTreeMap;
use std::sync::Arc;

use backup_format::{Cache, ChunkRef, Error, Reader, Slice};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::RequestError;

const CACHE_BYTES: usize = 256 << 20;

/// Read-ahead is skipped while this many bytes are on their way.
const LOADING_BYTES_MAX: u64 = 128 << 20;

/// The plaintext that one task fetches. A read waits for the whole batch that has its chunk.
const BATCH_BYTES: u64 = 4 << 20;

type Loaded = Result<Arc<Vec<u8>>, Error>;

/// A chunk that is cached or on its way.
pub(crate) enum Ticket {
    Cached(Arc<Vec<u8>>),
    Loading(watch::Receiver<Option<Loaded>>),
}

impl Ticket {
    pub(crate) async fn wait(self) -> Result<Arc<Vec<u8>>, RequestError> {
        let mut receiver = match self {
            Ticket::Cached(plain) => return Ok(plain),
            Ticket::Loading(receiver) => receiver,
        };
        let loaded = receiver.wait_for(Option::is_some).await.ok().and_then(|loaded| (*loaded).clone());
        // The task ends without an answer only when the runtime stops.
        Ok(loaded.ok_or(RequestError::TimedOut)??)
    }
}

/// Clones share the cache. Errors are not cached.
#[derive(Clone)]
pub(crate) struct Chunks(Arc<Mutex<State>>);

struct State {
    cache: Cache,
    loading: BTreeMap<ChunkRef, watch::Receiver<Option<Loaded>>>,
    loading_bytes: u64,
}

type Senders = BTreeMap<ChunkRef, watch::Sender<Option<Loaded>>>;

impl State {
    fn find(&mut self, chunk: &ChunkRef) -> Option<Ticket> {
        let cached = self.cache.get(chunk).map(Ticket::Cached);
        cached.or_else(|| self.loading.get(chunk).cloned().map(Ticket::Loading))
    }

    /// Adds the chunk to `missing`, unless it is cached or on its way.
    fn find_or_add(&mut self, chunk: ChunkRef, missing: &mut Senders) -> Ticket {
        self.find(&chunk).unwrap_or_else(|| {
            let (sender, receiver) = watch::channel(None);
            missing.insert(chunk, sender);
            self.loading.insert(chunk, receiver.clone());
            self.loading_bytes += u64::from(chunk.plain_len);
            Ticket::Loading(receiver)
        })
    }
}

impl Chunks {
    pub(crate) fn new() -> Chunks {
        let state = State { cache: Cache::new(CACHE_BYTES), loading: BTreeMap::new(), loading_bytes: 0 };
        Chunks(Arc::new(Mutex::new(state)))
    }

    /// Whether any of these chunks would have to be fetched.
    pub(crate) fn lacks_any(&self, chunks: &[ChunkRef]) -> bool {
        let mut state = self.0.lock();
        chunks.iter().any(|chunk| state.find(chunk).is_none())
    }

    /// Begins to fetch the chunks that are `needed`, and those `ahead` with them. Returns a ticket for each needed one.
    pub(crate) fn request(&self, reader: &Reader, needed: &[ChunkRef], ahead: &[ChunkRef]) -> Vec<Ticket> {
        let (mut state, mut missing) = (self.0.lock(), Senders::new());
        let tickets = needed.iter().map(|chunk| state.find_or_add(*chunk, &mut missing)).collect();
        for chunk in ahead {
            if state.loading_bytes < LOADING_BYTES_MAX {
                state.find_or_add(*chunk, &mut missing);
            }
        }
        drop(state);
        // The chunks are sorted by their place, so most batches are one request.
        while !missing.is_empty() {
            let (mut batch, mut bytes) = (Senders::new(), 0);
            while bytes < BATCH_BYTES
                && let Some((chunk, sender)) = missing.pop_first()
            {
                bytes += u64::from(chunk.plain_len);
                batch.insert(chunk, sender);
            }
            tokio::spawn(self.clone().load(reader.clone(), batch));
        }
        tickets
    }

    async fn load(self, reader: Reader, batch: Senders) {
        let whole = |chunk: &ChunkRef| Slice { chunk: *chunk, start: 0, len: chunk.plain_len };
        let slices: Vec<Slice> = batch.keys().map(whole).collect();
        let read = reader.read(&slices).await.unwrap_or_else(|error| vec![Err(error); slices.len()]);
        let mut state = self.0.lock();
        for ((chunk, sender), read) in batch.into_iter().zip(read) {
            let loaded = read.map(Arc::new);
            if let Ok(plain) = &loaded {
                state.cache.insert(chunk, plain.clone());
            }
            state.loading.remove(&chunk);
            state.loading_bytes -= u64::from(chunk.plain_len);
            sender.send_replace(Some(loaded));
        }
    }
}
