//! Disk I/O through io_uring, threads or a simulator, behind one trait.
//!
//! | module | has |
//! |---|---|
//! | `file_disk`, `open` | a disk, which fails permanently after a write error; opening, creating and growing devices and disk files |
//! | `admission`, `dispatch`, `merge` | the queues by class and volume; dispatch to a backend; merging neighboring reads |
//! | `ring`, `threads`, `call` | the io_uring backend, with a second ring for small reads; the thread backend; its system calls |
//! | `request`, `later`, `oneshot` | an operation in flight; a short write that the caller performs inline; the channel for a result |
//! | `hang` | detection of hung operations |
//! | `buf` | buffers aligned for O_DIRECT, and their pool |
//! | `room` | preallocation of disk files that grow and shrink |
//! | `volatile` | whether a path is in memory |
//! | `sim` | a simulated disk: power cuts, torn writes, bit rot, I/O errors |

mod admission;
mod buf;
mod call;
mod dispatch;
mod file_disk;
mod hang;
mod later;
mod merge;
mod oneshot;
mod open;
mod request;
mod ring;
mod room;
mod sim;
mod threads;
mod volatile;

pub use buf::IoBuf;
pub use bytes::Bytes;
pub use file_disk::{Backend, FileDisk, io_uring_error};
pub use open::{
    CreateError, OpenError, OpenOptions, create_disk_file, create_growing_disk_file, grow_disk_file,
    open_disk,
};
pub use ring::ReadRing;
pub use room::KEPT_FREE;
pub use sim::{Fault, Keep, OpKind, OpRecord, SimDisk, SimImage};
pub use volatile::is_volatile;

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use types::ByteOffset;

/// Buffers that are written contiguously in one vectored write.
pub type IoVec = Vec<IoBuf>;

/// The result of one disk operation.
///
/// The call that returns the future submits the operation; polling does not. Dropping the future does not
/// cancel a write, and the device keeps the buffers. The exception is a short write to a real disk inside an
/// [`inline_poll::Scope`]. Because the caller may hold a lock, that write runs when the future is first
/// polled, and never if it is not polled.
pub type IoFuture<T> = Pin<Box<dyn Future<Output = Result<T, IoError>> + Send>>;

/// The size and write characteristics of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Geometry {
    /// The disk's size in bytes, a multiple of the block size.
    pub bytes: u64,
    /// The maximum size of one read or write, in bytes.
    pub max_io: u32,
    /// Whether writes may stay in a volatile cache until a flush.
    pub volatile_cache: bool,
    /// Whether the first write to a block takes longer to become durable than later writes. This is true of a
    /// preallocated file, whose filesystem must journal that the block now contains data.
    pub first_writes_cost: bool,
}

/// What a write promises when it completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// Durable after a later flush.
    Buffered,
    /// Durable on completion (`RWF_DSYNC`).
    Durable,
}

/// The priority class of an operation, from most to least urgent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum IoClass {
    /// Log writes, which callers wait for.
    Log,
    /// Reads that callers wait for.
    Read,
    /// Writes that callers wait for.
    Write,
    /// Scrubs, rebuilds and moves, which get a fifth of the bytes while applications use the disk.
    Background,
}

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IoError {
    /// The disk returned an error.
    #[error("{op} of {len} bytes at offset {at} failed: {errno}")]
    Failed {
        /// `read`, `write`, `flush` or `reserve`.
        op: &'static str,
        /// The byte offset of the operation.
        at: u64,
        /// The length of the operation in bytes.
        len: u64,
        /// The error code.
        errno: types::Errno,
    },
    /// The offset, length or buffer is not block-aligned, or the range extends past the end of the disk.
    #[error("I/O of {len} bytes at offset {at} is unaligned or past the end of the disk")]
    Misfit {
        /// The byte offset of the operation.
        at: u64,
        /// The length of the operation in bytes.
        len: u64,
    },
    /// The disk is unusable: an earlier write or flush failed, it was closed, or a simulated power cut hit
    /// it.
    #[error("the disk is unavailable")]
    Gone,
}

/// A disk: a block device or a preallocated file. Offsets and lengths are multiples of 4,096 bytes.
///
/// After a failed operation, the content of the affected range is undefined. A flush covers only the writes
/// that had completed before it was called (see fsync(2)).
///
/// A read or write counts for the [volume that is current](budget::with_volume) when it is called.
pub trait BlockDev: Send + Sync + 'static {
    /// Returns the disk's size and write characteristics, which are constant while it is open.
    fn geometry(&self) -> Geometry;

    /// Fills `buf` with the bytes that start at offset `at`. A short read is an error.
    fn read(&self, at: ByteOffset, buf: IoBuf, class: IoClass) -> IoFuture<IoBuf>;

    /// Submits several reads at once, each like [`BlockDev::read`]. Adjacent reads may be merged into one
    /// operation, but each succeeds or fails independently.
    fn read_many(&self, reads: Vec<(ByteOffset, IoBuf)>, class: IoClass) -> Vec<IoFuture<IoBuf>> {
        reads.into_iter().map(|(at, buf)| self.read(at, buf, class)).collect()
    }

    /// Writes `bufs` contiguously, starting at offset `at`, and returns the buffers.
    fn write(&self, at: ByteOffset, bufs: IoVec, sync: Durability, class: IoClass) -> IoFuture<IoVec>;

    /// Makes every write that has completed durable (`fdatasync`).
    fn flush(&self) -> IoFuture<()>;

    /// Returns the offset of the first byte in the range that has no preallocated space, or the end of the
    /// range if all of it is preallocated. Only a sparse disk file that grows on demand has such holes. They
    /// read as zeros, and a write to them can fail with `ENOSPC`.
    fn reserved_end(&self, part: Range<u64>) -> Result<u64, IoError> {
        Ok(part.end)
    }

    /// Whether all blocks of a range are known to have been written, so that [`Geometry::first_writes_cost`] does not apply
    /// to them. It may miss ranges of more than 1 MiB.
    fn is_written(&self, _part: Range<u64>) -> bool {
        false
    }

    /// Preallocates a byte range, so that writes to it cannot fail for lack of space. Returns
    /// `false` if the filesystem is too full, in which case the range may be partly preallocated.
    fn reserve(&self, _part: Range<u64>) -> IoFuture<bool> {
        Box::pin(std::future::ready(Ok(true)))
    }

    /// Returns how many more bytes [`BlockDev::reserve`] could preallocate.
    fn unreserved(&self) -> u64 {
        0
    }

    /// Returns the offset of the first preallocated byte in a range that is not empty, or the end of the range.
    fn hole_end(&self, part: Range<u64>) -> Result<u64, IoError> {
        Ok(part.start)
    }

    /// Returns a byte range to the filesystem, and destroys its content. Returns `false`, and changes nothing, if
    /// that is not supported.
    fn punch(&self, _part: Range<u64>) -> IoFuture<bool> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Returns by how many bytes the free space of the filesystem exceeds `per_mille` of its size. It is negative if
    /// less is free.
    fn free_above(&self, _per_mille: u16) -> i64 {
        i64::MAX
    }
}
