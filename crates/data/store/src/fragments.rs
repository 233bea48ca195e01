//! The border of a fragment store, whether it is a disk of this process or of another node.

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use device::{Bytes, IoError, IoVec};
use futures_util::future::join_all;
use heat::Temperature;
use types::{Epoch, FragmentId, GroupId};

use crate::fetch::{Fetch, FetchError, StoreAddress, through};
use crate::header::STORED_MAX;
use crate::mover::BucketMover;
use crate::recode::{Recode, Source, recode_through};

/// What a store answers later. Dropping it does not undo the operation: it may still take effect.
pub type StoreFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A fragment to be stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Put {
    /// Its name.
    pub id: FragmentId,
    /// The epoch of its group that the writer knows.
    pub epoch: Epoch,
    /// Bytes, 1 to 1 MiB and a block; the data's buffers hold at least so many, and zeros behind them.
    pub stored_len: u32,
    /// CRC-32C of each block, the last one padded with zeros.
    pub block_crcs: Vec<u32>,
    /// CRC-32C over the block CRCs of the whole stored extent.
    pub content_crc: u32,
}

/// A put is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutAck {
    /// It was written.
    Stored,
    /// It was there with the same content.
    AlreadyHave,
}

/// Why a put failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PutError {
    /// No run of blocks, or no room in the index, is left for it.
    #[error("no space for a fragment of {0} bytes")]
    NoSpace(u32),
    /// The id is there with other content: the writer has a bug, or the id was used twice.
    #[error("fragment {0} already exists with different content")]
    Conflict(FragmentId),
    /// The data does not match its checksums, or its length is out of range.
    #[error("fragment {0} was corrupted in transit")]
    Damaged(FragmentId),
    /// The group has a later epoch: ask for the group anew.
    #[error("stale placement group epoch {sent} (the current epoch is {current})")]
    StaleEpoch {
        /// The writer's.
        sent: Epoch,
        /// The store's.
        current: Epoch,
    },
    /// The disk's agent refuses the writer, whose session has been closed.
    #[error("this node no longer has a session on the volume; it was fenced or evicted")]
    Denied,
    /// The disk failed. Whether the fragment is there is unknown.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// Bytes whose checksums were compared after they were read.
#[derive(Debug)]
pub struct Verified {
    /// The blocks that hold the range.
    pub blocks: IoVec,
    /// Where in them, taken as one run, the range lies.
    pub range: Range<usize>,
    /// The checksum of the fragment's content, as [`Checked::content_crc`], from the header against which the blocks were
    /// verified. `None` if it is unknown, or the range is not the whole fragment.
    pub content_crc: Option<u32>,
}

impl Verified {
    /// The bytes of the range, unless the blocks end before it does.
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

/// What a fragment holds, read from its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Checked {
    /// Its bytes.
    pub stored_len: u32,
    /// CRC-32C over the CRCs of its blocks.
    pub content_crc: u32,
}

/// Why a read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// There is no such fragment here.
    #[error("fragment {0} not found")]
    NotFound(FragmentId),
    /// It is here, and its bytes are not what was written.
    #[error("fragment {id} is damaged in block {block} at byte {at} of the disk")]
    Damaged {
        /// Which fragment.
        id: FragmentId,
        /// Which block of it; 0 is its header.
        block: u32,
        /// Where that is.
        at: u64,
    },
    /// The range reaches over its end.
    #[error("the requested range extends past the end of fragment {0}")]
    OutOfRange(FragmentId),
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// A fragment that is there, as the index has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FragmentInfo {
    /// Its name.
    pub id: FragmentId,
    /// Its bytes.
    pub stored_len: u32,
    /// The epoch of its group when it was written.
    pub epoch: Epoch,
}

/// Why a list failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListError {
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// Why a delete failed. Which of the fragments are still there is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DeleteError {
    /// The group has a later epoch, and may have a slot here again.
    #[error("stale placement group epoch {sent} (the current epoch is {current})")]
    StaleEpoch {
        /// The epoch that the delete came with.
        sent: Epoch,
        /// The one that the store knows.
        current: Epoch,
    },
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// How full a store is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Space {
    /// Bytes that fragments may take in all, headers included.
    pub total: u64,
    /// Bytes that no fragment takes, without what is kept free.
    pub free: u64,
}

/// What one placement group stores on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupUsage {
    /// The group.
    pub group: GroupId,
    /// Its fragments.
    pub fragments: u64,
    /// The space that they take, headers included.
    pub bytes: u64,
}

/// The fragments of one disk.
pub trait FragmentStore: Send + Sync + 'static {
    /// Stores a fragment. It is durable when this answers `Ok`. Idempotent.
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>>;

    /// As [`FragmentStore::put`], for data whose checksums the caller has just computed from these very buffers. A store in the
    /// same process does not compute them again.
    fn put_checksummed(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        self.put(put, data)
    }

    /// As [`FragmentStore::put`], and what is there under the name is replaced, whatever its content: for a copy that
    /// was found bad. Until this answers `Ok` the old one stays.
    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>>;

    /// Gets a copy from another store, verified. It is durable when this answers `Ok`. Idempotent. The bytes go the
    /// shortest way that there is: not through this process if both stores are of other nodes.
    fn fetch(
        self: Arc<Self>,
        fetch: Fetch,
        from: Arc<dyn FragmentStore>,
    ) -> StoreFuture<Result<(), FetchError>> {
        Box::pin(through(self, fetch, from))
    }

    /// Computes a fragment from those of other stores, which are tried in their order. Otherwise as [`FragmentStore::fetch`].
    fn recode(self: Arc<Self>, recode: Recode, from: Vec<Source>) -> StoreFuture<Result<(), FetchError>> {
        Box::pin(recode_through(self, recode, from))
    }

    /// Where other nodes find the store; `None` if it is only known to this process.
    fn place(&self) -> Option<StoreAddress> {
        None
    }

    /// Refuses puts of a group below `epoch` from now on, for ever. When this answers `Ok` no put below it is under way
    /// any more: each is listed, or has failed.
    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>>;

    /// Whether the store answers nothing but errors until it is opened anew.
    fn has_failed(&self) -> bool;

    /// Whether it may serve again by itself although it has failed: its disk hangs, and may go on.
    fn may_recover(&self) -> bool {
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

    /// Counts an application's read for the heat of a fragment. The agent of a remote disk does that itself.
    fn note_read(&self, _id: FragmentId) {}

    /// The temperature of each of these fragments. One that is not here is cold.
    fn temperatures(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<Temperature>, ListError>> {
        Box::pin(std::future::ready(Ok(vec![Temperature::Warm; ids.len()])))
    }

    /// The agent of a remote disk, as a way to the bucket.
    fn mover(self: Arc<Self>) -> Option<Arc<dyn BucketMover>> {
        None
    }

    /// Reads all of a fragment, header and data, from the disk and not from what is remembered of it, and verifies it.
    /// Behind reads that callers wait for.
    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>>;

    /// Which of these are here and durable, in the order of `ids`.
    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>>;

    /// The fragments of a group behind `after`, in order, at most `max`. Puts in flight may be missing.
    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>>;

    /// The groups that have fragments here, in order. An error does not mean that the disk has failed: agents of release
    /// 0.1 cannot answer.
    fn usage(&self) -> StoreFuture<Result<Vec<GroupUsage>, ListError>> {
        Box::pin(std::future::ready(Err(IoError::Gone.into())))
    }

    /// Deletes fragments; those that are not here are passed over. Durable on return: they do not come back.
    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>>;

    /// As [`FragmentStore::delete`], of a group that has no slot here in `epoch`. Refused once the store was fenced with a later one: the
    /// group may have a slot here again since, and a caller that was deposed does not know of it.
    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>>;

    /// How full the store is, as far as it is known now; nothing is reserved by asking.
    fn space(&self) -> Space;

    /// How full it is once it has grown as far as it may now. This asks the disk's filesystem: not for each write.
    fn grown_space(&self) -> Space {
        self.space()
    }

    /// Takes more room for the disk, whose free space grows by it; `false` if there is none. Dropping the future is safe.
    fn grow(&self) -> StoreFuture<bool> {
        Box::pin(std::future::ready(false))
    }
}
