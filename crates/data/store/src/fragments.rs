//! The interface of a fragment store, which is either a local disk or a disk on another node.

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use device::{Bytes, IoError, IoVec};
use futures_util::future::join_all;
use heat::Temperature;
use types::{Epoch, FragmentId, GroupId};

use crate::digest::{DigestRequest, Digests};
use crate::fetch::{Fetch, FetchError, StoreAddress, through};
use crate::header::STORED_MAX;
use crate::mover::BucketMover;
use crate::recode::{Recode, Source, recode_through};

/// The future of a store operation. Dropping it does not cancel the operation, which may still take effect.
pub type StoreFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A fragment to be stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Put {
    /// The fragment's ID.
    pub id: FragmentId,
    /// The placement group epoch that the writer knows.
    pub epoch: Epoch,
    /// The fragment's length in bytes, from 1 to 1 MiB plus one block. The data buffers must hold at least
    /// this much, followed by zeros.
    pub stored_len: u32,
    /// CRC-32C of each block, the last one padded with zeros.
    pub block_crcs: Vec<u32>,
    /// CRC-32C over the block CRCs of the whole stored extent.
    pub content_crc: u32,
}

/// The result of a successful put. The fragment is durable in both cases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutAck {
    /// The fragment was written.
    Stored,
    /// The fragment already existed with the same content.
    AlreadyHave,
}

/// Why a put failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PutError {
    /// The disk has no free run of blocks for the fragment, or its index is full.
    #[error("no space for a fragment of {0} bytes")]
    NoSpace(u32),
    /// The ID already exists with different content: the writer has a bug, or the ID was used twice.
    #[error("fragment {0} already exists with different content")]
    Conflict(FragmentId),
    /// The data does not match its checksums, or its length is out of range.
    #[error("fragment {0} was corrupted in transit")]
    Damaged(FragmentId),
    /// The writer's placement group epoch is stale. It must look up the group again.
    #[error("stale placement group epoch {sent} (the current epoch is {current})")]
    StaleEpoch {
        /// The epoch that the writer sent.
        sent: Epoch,
        /// The store's current epoch for the group.
        current: Epoch,
    },
    /// The disk's agent refuses the writer, whose session has been closed.
    #[error("this node no longer has a session on the volume; it was fenced or evicted")]
    Denied,
    /// The disk failed. The fragment may or may not have been stored.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// The result of a read, whose checksums have been verified.
#[derive(Debug)]
pub struct Verified {
    /// The blocks that hold the range.
    pub blocks: IoVec,
    /// The position of the requested bytes within the concatenated blocks.
    pub range: Range<usize>,
    /// The checksum of the fragment's content, as [`Checked::content_crc`], from the header against which the blocks were
    /// verified. `None` if it is unknown, or the range is not the whole fragment.
    pub content_crc: Option<u32>,
}

impl Verified {
    /// Copies the requested bytes into a vector. Returns `None` if the blocks are too short for the range.
    pub fn to_vec(&self) -> Option<Vec<u8>> {
        let (mut bytes, mut at) = (Vec::with_capacity(self.range.len().min(STORED_MAX as usize)), 0);
        for block in &self.blocks {
            let within = |offset: usize| offset.clamp(at, at + block.len()) - at;
            bytes.extend_from_slice(block.get(within(self.range.start)..within(self.range.end))?);
            at += block.len();
        }
        (self.range.end <= at).then_some(bytes)
    }

    /// As [`Verified::to_vec`], without a copy if the range lies in one buffer, as it does after every read of a store.
    pub fn into_bytes(self) -> Option<Bytes> {
        match &self.blocks[..] {
            [buffer] => buffer.slice(self.range),
            _ => self.to_vec().map(Bytes::from),
        }
    }
}

/// The length and checksum of a fragment that was read from disk and verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Checked {
    /// The fragment's length in bytes.
    pub stored_len: u32,
    /// The CRC-32C of the fragment's block CRCs.
    pub content_crc: u32,
}

/// Why a read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// The store does not have the fragment.
    #[error("fragment {0} not found")]
    NotFound(FragmentId),
    /// The fragment exists but is corrupt.
    #[error("fragment {id} is damaged in block {block} at byte {at} of the disk")]
    Damaged {
        /// The fragment's ID.
        id: FragmentId,
        /// The index of the corrupt block within the fragment. Block 0 is the header.
        block: u32,
        /// The disk offset of the corrupt block.
        at: u64,
    },
    /// The requested range extends past the end of the fragment.
    #[error("the requested range extends past the end of fragment {0}")]
    OutOfRange(FragmentId),
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// The index's information about a stored fragment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FragmentInfo {
    /// The fragment's ID.
    pub id: FragmentId,
    /// The fragment's length in bytes.
    pub stored_len: u32,
    /// The placement group's epoch when the fragment was written.
    pub epoch: Epoch,
}

/// Why a list failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListError {
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// Why a delete failed. Any of the fragments may or may not still exist.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DeleteError {
    /// The caller's epoch is stale, so the placement group may have been assigned to this disk again.
    #[error("stale placement group epoch {sent} (the current epoch is {current})")]
    StaleEpoch {
        /// The epoch that the caller sent.
        sent: Epoch,
        /// The store's current epoch for the group.
        current: Epoch,
    },
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// How full a store is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Space {
    /// The capacity for fragments in bytes, including their headers.
    pub total: u64,
    /// The free bytes, excluding the allocator's reserve.
    pub free: u64,
}

/// What one placement group stores on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupUsage {
    /// The group.
    pub group: GroupId,
    /// The number of fragments.
    pub fragments: u64,
    /// The bytes that the fragments occupy, including their headers.
    pub bytes: u64,
}

/// The fragments of one disk.
pub trait FragmentStore: Send + Sync + 'static {
    /// Stores a fragment, which is durable when this returns `Ok`. Idempotent.
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>>;

    /// As [`FragmentStore::put`], for data whose checksums the caller has just computed from these very buffers. A store in the
    /// same process does not compute them again.
    fn put_checksummed(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        self.put(put, data)
    }

    /// Like [`FragmentStore::put`], but overwrites an existing fragment regardless of its content. This
    /// repairs a corrupt copy. The old fragment remains until the new one is durable.
    ///
    /// The new one may have [gaps](crate::Salvaged::put_of). That is a `Conflict` unless those blocks are corrupt in the old one.
    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>>;

    /// Copies and verifies a fragment from another store. It is durable when this returns `Ok`. Idempotent.
    /// If both stores are remote, the data goes directly between them instead of through this process.
    fn fetch(
        self: Arc<Self>,
        fetch: Fetch,
        from: Arc<dyn FragmentStore>,
    ) -> StoreFuture<Result<(), FetchError>> {
        Box::pin(through(self, fetch, from))
    }

    /// Reconstructs a fragment from fragments in other stores, which are tried in the given order. The
    /// guarantees are those of [`FragmentStore::fetch`].
    fn recode(self: Arc<Self>, recode: Recode, from: Vec<Source>) -> StoreFuture<Result<(), FetchError>> {
        Box::pin(recode_through(self, recode, from))
    }

    /// Returns the store's network address, or `None` if only this process can reach it.
    fn place(&self) -> Option<StoreAddress> {
        None
    }

    /// Permanently rejects puts to a placement group with an epoch below `epoch`. When this returns `Ok`, no
    /// such put is still in flight: each is either visible in listings or has failed.
    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>>;

    /// Returns whether the store has failed, and returns only errors until it is reopened.
    fn has_failed(&self) -> bool;

    /// Returns whether a failed store may recover without being reopened, because its disk is only hung.
    fn may_recover(&self) -> bool {
        false
    }

    /// Asks that a disk which answers again after a hang no longer counts as failed. That takes a few seconds, and does
    /// nothing while it still hangs.
    fn end_quarantine(&self) {}

    /// Returns whether the index was rebuilt when the disk was opened. It may have lost fences and deletions then.
    fn has_rebuilt_index(&self) -> bool {
        false
    }

    /// Returns whether a rebuild of the index has left blocks that could not be read when the disk was opened. The disk may then
    /// have fragments that it does not list, and that a later open finds.
    fn has_unread_headers(&self) -> bool {
        false
    }

    /// Reads `range` of a fragment's stored bytes, verified.
    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>>;

    /// As [`FragmentStore::read`], for a rebuild, a move or a scrub: the disk serves applications first.
    fn read_background(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.read(id, range)
    }

    /// Reads many ranges, and returns one result for each, in their order. Each range is verified and can fail alone. A remote
    /// disk gets them in as few calls as fit, and their results share buffers. The caller limits the total size.
    fn read_many(
        &self,
        reads: Vec<(FragmentId, Range<u32>)>,
    ) -> StoreFuture<Vec<Result<Verified, ReadError>>> {
        Box::pin(join_all(reads.into_iter().map(|(id, range)| self.read(id, range))))
    }

    /// Records an application's read in the fragment's access statistics (heat). For a remote disk, its agent
    /// does this.
    fn note_read(&self, _id: FragmentId) {}

    /// Returns how actively each fragment is read (hot, warm or cold). A missing fragment is cold.
    fn temperatures(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<Temperature>, ListError>> {
        Box::pin(std::future::ready(Ok(vec![Temperature::Warm; ids.len()])))
    }

    /// Returns the agent of a remote disk, which can access the object storage bucket for the caller. An agent
    /// that does not know the blobs of the cluster's feature `level` is not returned.
    fn mover(self: Arc<Self>, _level: u32) -> Option<Arc<dyn BucketMover>> {
        None
    }

    /// Reads and verifies a fragment's header and data from the disk, bypassing caches. Runs at background
    /// priority.
    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>>;

    /// Returns whether each fragment is durably stored here, in the order of `ids`.
    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>>;

    /// Lists up to `max` fragments of a placement group with IDs greater than `after`, in ID order. Puts in
    /// flight may be missing.
    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>>;

    /// The digests of ranges of one slot's fragments. Their cost does not depend on the size of the ranges. Puts in flight may
    /// be missing. `None` if the store can only list, as agents before release 0.4.
    fn digests(&self, _request: DigestRequest) -> StoreFuture<Result<Option<Digests>, ListError>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The groups that have fragments here, in order. An error does not mean that the disk has failed: agents of release
    /// 0.1 cannot answer.
    fn usage(&self) -> StoreFuture<Result<Vec<GroupUsage>, ListError>> {
        Box::pin(std::future::ready(Err(IoError::Gone.into())))
    }

    /// Deletes fragments, ignoring those that do not exist. The deletion is durable on return.
    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>>;

    /// Like [`FragmentStore::delete`], for a placement group that does not include this disk in `epoch`.
    /// Fails if the store has been fenced with a later epoch: the group may include this disk again, which a
    /// deposed caller would not know.
    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>>;

    /// Returns the store's current capacity and free space. This reserves nothing.
    fn space(&self) -> Space;

    /// Returns the capacity and free space if the disk file grew as far as its filesystem allows. This
    /// queries the filesystem, so do not call it for every write.
    ///
    /// The total lacks what a disk file has to leave to other programs.
    fn grown_space(&self) -> Space {
        self.space()
    }

    /// Returns how many bytes the disk file's filesystem lacks of the share that must stay free. Deletions make room
    /// on the disk only after they have freed this much.
    fn shortfall(&self) -> u64 {
        0
    }

    /// Preallocates more of a growing disk file, which increases its free space. Returns `false` if it cannot
    /// grow. Dropping the future is safe.
    fn grow(&self) -> StoreFuture<bool> {
        Box::pin(std::future::ready(false))
    }
}
