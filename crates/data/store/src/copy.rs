//! Stores the fragments of rebuilds, repairs and moves, as background I/O.
//!
//! An ordinary put joins a batch of the journal while its data is still being written, and the whole batch waits for that write.
//! A background write may wait long for its turn, and would hold up the applications' puts. A copy is therefore *staged*: its
//! data is written to free blocks first, and only then does it become a put. After a crash in between, the blocks are still free.

use std::sync::Arc;

use device::{Durability, IoClass, IoError, IoFuture, IoVec};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use types::{BLOCK, BlockSet, ByteOffset};

use crate::fetch::FetchError;
use crate::fragments::{Put, PutError};
use crate::header::{STORED_MAX, blocks_of};
use crate::index::{Entry, Run};
use crate::put_data::cut_to_length;
use crate::shared::Shared;
use crate::store::Payload;

/// The lower bound for the limit on bytes of background copies in flight.
const IN_FLIGHT_MIN: u64 = 8 << 20;

/// The copies that a disk is receiving.
pub(crate) struct Copies {
    /// Limits the blocks of copies in flight. Permits are acquired before the source is read, so waiting
    /// copies use no buffer memory.
    admission: Semaphore,
    /// Blocks of cancelled copies, which must not be reused before their write has ended.
    cancelled: Mutex<Vec<(Run, IoFuture<IoVec>)>>,
}

impl Copies {
    /// Creates the state for a disk that allows `in_flight_bytes` of puts. Copies may use half as much.
    pub(crate) fn new(in_flight_bytes: u64) -> Copies {
        let blocks = (in_flight_bytes / 2).max(IN_FLIGHT_MIN) / BLOCK;
        Copies { admission: Semaphore::new(blocks as usize), cancelled: Mutex::default() }
    }
}

/// A fragment written to blocks that the journal does not refer to yet. Dropping it frees the blocks.
pub(crate) struct Staged {
    shared: Arc<Shared>,
    /// The fragment's index entry, until a put takes ownership of the blocks.
    entry: Option<Entry>,
    /// The data write, while it is in flight.
    write: Option<IoFuture<IoVec>>,
}

impl Staged {
    /// Hands the blocks over to a put.
    pub(crate) fn into_entry(mut self) -> Entry {
        self.entry.take().expect("only this takes it")
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        match (self.entry, self.write.take()) {
            (Some(entry), Some(write)) => self.shared.copies.cancelled.lock().push((entry.run(), write)),
            (Some(entry), None) => self.shared.release(entry.run()),
            (None, _) => {}
        }
    }
}

impl Shared {
    /// Stores the fragment that `source` reads and checksums, which takes about `bytes` of memory.
    pub(crate) async fn copy(
        self: Arc<Self>,
        bytes: u32,
        replaces: bool,
        source: impl Future<Output = Result<(Put, IoVec), FetchError>>,
    ) -> Result<(), FetchError> {
        let admitted = self.copies.admission.acquire_many(blocks_of(bytes.min(STORED_MAX))).await;
        let _admitted = admitted.map_err(|_| FetchError::Put(IoError::Gone.into()))?;
        let (put, data) = source.await?;
        let payload = self.stage(&put, data, replaces).await.map_err(FetchError::Put)?;
        let stored = match replaces {
            true => self.replace_payload(&put, payload, BlockSet::EMPTY).await,
            false => self.put_payload(budget::NO_VOLUME, &put, payload).await.map(drop),
        };
        stored.map_err(FetchError::Put)
    }

    /// Writes a copy's data to free blocks as background I/O. If the fragment exists or the disk is full,
    /// returns the data unwritten for an ordinary put to handle.
    async fn stage(self: &Arc<Self>, put: &Put, data: IoVec, replaces: bool) -> Result<Payload, PutError> {
        self.check()?;
        self.check_writable()?;
        self.free_cancelled();
        let data = cut_to_length(put, data)?;
        let is_needed = replaces || self.index.get(&put.id).is_none();
        let Some(run) = is_needed.then(|| self.claim(blocks_of(put.stored_len))).flatten() else {
            return Ok(Payload::Unwritten(data));
        };
        let (entry, _, bufs) = self.laid_out(put, run, data);
        let write =
            self.dev.write(ByteOffset(run.block * BLOCK), bufs, Durability::Buffered, IoClass::Background);
        let mut staged = Staged { shared: Arc::clone(self), entry: Some(entry), write: None };
        let written = staged.write.insert(write).await;
        staged.write = None;
        written.inspect_err(|error| self.poison(error))?;
        Ok(Payload::Written(staged))
    }

    /// Frees the blocks of cancelled copies whose writes have ended.
    pub(crate) fn free_cancelled(&self) {
        let cancelled = std::mem::take(&mut *self.copies.cancelled.lock());
        for (run, mut write) in cancelled {
            match (&mut write).now_or_never() {
                Some(Ok(_)) => self.release(run),
                Some(Err(error)) => self.poison(&error),
                None => self.copies.cancelled.lock().push((run, write)),
            }
        }
    }
}
