//! Disk I/O through io_uring, threads or a simulator, behind one trait.
//!
//! | module | has |
//! |---|---|
//! | `file_disk`, `open` | a disk, which fails permanently after a write error; opening, creating and growing devices and disk files |
//! | `admission`, `dispatch`, `merge` | the queues by class; handing operations to a backend; merging neighboring reads |
//! | `ring`, `threads`, `call` | the io_uring backend; the thread backend; its system calls |
//! | `request`, `later`, `oneshot` | an operation in flight; a short write that the caller performs inline; a result |
//! | `hang` | detection of hung operations |
//! | `buf` | buffers aligned for O_DIRECT, and their pool |
//! | `room` | preallocation of disk files that grow |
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

pub use buf::IoBuf;
pub use bytes::Bytes;
pub use file_disk::{Backend, FileDisk};
pub use open::{
    CreateError, OpenError, OpenOptions, create_disk_file, create_growing_disk_file, grow_disk_file,
    open_disk,
};
pub use room::KEPT_FREE;
pub use sim::{Fault, Keep, OpKind, OpRecord, SimDisk, SimImage};

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use types::ByteOffset;

/// Several buffers written behind one another.
pub type IoVec = Vec<IoBuf>;

/// The result of one operation. The operation is submitted by the call that returned the future, not by polling it;
/// dropping the future does not cancel a write, and leaves its buffers to the device. But in a [`inline_poll::Scope`] a short
/// write of a real disk is done when the future is first polled, and not at all if it never is: the caller may hold a
/// lock.
pub type IoFuture<T> = Pin<Box<dyn Future<Output = Result<T, IoError>> + Send>>;

/// What a disk is like.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Geometry {
    /// Its size in bytes, a multiple of a block.
    pub bytes: u64,
    /// The most bytes that one operation may carry.
    pub max_io: u32,
    /// Whether writes may stay in a volatile cache until a flush.
    pub volatile_cache: bool,
    /// Whether the first write to each block takes longer to become durable than later ones, as in a preallocated file:
    /// its filesystem journals that there is something now.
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

/// Whose work an operation is; the order is the order of urgency.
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
    /// The disk answered with an error.
    #[error("{op} of {len} bytes at offset {at} failed: {errno}")]
    Failed {
        /// `read`, `write`, `flush` or `reserve`.
        op: &'static str,
        /// Where.
        at: u64,
        /// How much.
        len: u64,
        /// With what.
        errno: types::Errno,
    },
    /// Offset, length or buffer are not aligned to blocks, or reach over the end of the disk.
    #[error("I/O of {len} bytes at offset {at} is unaligned or past the end of the disk")]
    Misfit {
        /// Where.
        at: u64,
        /// How much.
        len: u64,
    },
    /// The disk was lost: poisoned by an earlier failure, closed, or cut off by a simulated power cut.
    #[error("the disk is unavailable")]
    Gone,
}

/// A disk: a block device, or a preallocated file. Offsets and lengths are multiples of 4,096 bytes.
///
/// An operation that failed says nothing of what is on the disk afterwards. A flush covers the writes that had
/// completed before it was called, and no others (fsync(2)).
pub trait BlockDev: Send + Sync + 'static {
    /// What the disk is like. Constant while it is open.
    fn geometry(&self) -> Geometry;

    /// Fills `buf` from `at` on. A short read is an error.
    fn read(&self, at: ByteOffset, buf: IoBuf, class: IoClass) -> IoFuture<IoBuf>;

    /// As [`BlockDev::read`] for each of `reads`, in one submission. Neighbors may share an operation, but each read fails alone.
    fn read_many(&self, reads: Vec<(ByteOffset, IoBuf)>, class: IoClass) -> Vec<IoFuture<IoBuf>> {
        reads.into_iter().map(|(at, buf)| self.read(at, buf, class)).collect()
    }

    /// Writes `bufs` behind one another from `at` on and gives them back.
    fn write(&self, at: ByteOffset, bufs: IoVec, sync: Durability, class: IoClass) -> IoFuture<IoVec>;

    /// Makes every write that has completed durable (`fdatasync`).
    fn flush(&self) -> IoFuture<()>;

    /// Where the first byte of a part lies that has no room of its own yet, so that a write to it may fail for want of it;
    /// the end of the part if all of it has. Only a file that grows by itself has such bytes; they read as zeros.
    fn reserved_end(&self, part: Range<u64>) -> Result<u64, IoError> {
        Ok(part.end)
    }

    /// Gives a part its room, for good: writes to it do not fail for want of it any more. `false` if there is none; then some
    /// of the part may have it.
    fn reserve(&self, _part: Range<u64>) -> IoFuture<bool> {
        Box::pin(std::future::ready(Ok(true)))
    }

    /// How many bytes [`BlockDev::reserve`] could still find room for.
    fn unreserved(&self) -> u64 {
        0
    }
}
