//! Filesystem semantics, independent of FUSE.
//!
//! [`Vfs`] serves one mount of a volume. Written data is buffered in the arena, is visible immediately, and is committed to the
//! file in write order when it is flushed. An exclusive mount caches and buffers everything. A shared mount does so only for the
//! inodes on which it has leases, and the crate `shared-mount` keeps the kernel's caches within those.
//!
//! | module | has |
//! |---|---|
//! | `filesystem`, `kernel` | the trait that protocol adapters call; what a mount can ask about its kernel |
//! | `op`, `vfs`, `volume` | the operations; their dispatch; access to the volume's metadata and data |
//! | `names`, `name_locks`, `dir`, `open`, `attr`, `xattr`, `caller` | names and attributes; permission checks that the kernel does not make |
//! | `write`, `flusher`, `flush`, `pending_commits` | buffered writes and fallocate(2); flush scheduling; flushing; commits that are not durable yet |
//! | `overlay` | set-ID bits and capabilities below overlayfs |
//! | `before_naming` | the order of a file's content and its new name |
//! | `seal`, `layout`, `pack` | how dirty ranges become extents |
//! | `path_policy`, `path_space` | the storage policy of a file, and renames between policies; the space of its device class |
//! | `intents`, `replay` | the intent log: small syncs; their recovery by the next mount |
//! | `read`, `read_ahead`, `follow`, `seek`, `copy` | reads, their memory cache, warm-up and read-ahead, extents that have moved, holes, copy_file_range(2) |
//! | `space`, `charge`, `quota`, `reservations`, `room`, `statfs` | space reservation: `ENOSPC` and `EDQUOT`; free space |
//! | `owner_quota`, `allowances` | user and group quotas: setting them, and chown(2); the bytes that each owner may still write |
//! | `throttle` | the volume's limits on bytes and operations per second |
//! | `hold` | requests that wait while changes cannot be stored, or while the lease of an exclusive mount has expired |
//! | `memory` | the memory budget of all mounts |
//! | `compact`, `dedupe` | compaction; deduplication |
//! | `shared` | what differs on a shared mount: buffering under leases, write-through, compaction beside other writers |
//! | `block` | what differs on a block volume: flushes, lost writes, the backlog of a shared mount |
//! | `notice`, `ranges` | cache invalidations that the filesystem sends to the kernel; sets of byte ranges |
//! | `table`, `node`, `handle`, `orphans` | the inode cache; a cached inode; file handles; removed inodes |
//! | `interrupt`, `in_flight` | requests whose callers are interrupted or killed; waiting for those that have begun |
//! | `resent`, `resume` | failover: resent requests; recovery of buffered writes |
//! | `errno` | translation of lower-level errors to errno values |

mod allowances;
mod attr;
mod before_naming;
mod block;
mod caller;
mod charge;
mod compact;
mod copy;
mod dedupe;
mod dir;
pub mod errno;
mod filesystem;
mod flush;
mod flusher;
mod follow;
mod handle;
mod hold;
mod in_flight;
mod intents;
mod interrupt;
mod kernel;
mod layout;
mod memory;
mod name_locks;
mod names;
mod node;
mod notice;
mod op;
mod open;
mod orphans;
mod overlay;
mod owner_quota;
mod pack;
mod path_policy;
mod path_space;
mod pending_commits;
mod quota;
pub mod ranges;
mod read;
mod read_ahead;
mod replay;
mod resent;
mod reservations;
mod resume;
mod room;
mod seal;
mod seek;
mod shared;
mod space;
mod statfs;
mod table;
mod throttle;
mod vfs;
mod volume;
mod write;
mod xattr;

#[cfg(test)]
mod tests;

pub use caller::threads::{Call, ProcThreads, Stack, ThreadState, Threads};
pub use compact::CompactionStats;
pub use dir::UPLOADS_DIR;
pub use filesystem::{Filesystem, OpFuture};
pub use flusher::FlushAllError;
pub use hold::{HoldReason, since_boot};
pub use in_flight::{Flight, InFlight};
pub use kernel::Kernel;
pub use memory::Memory;
pub use notice::Notice;

pub use node::without_set_id;
pub use op::{
    Ctx, Handle, Listed, Op, OpenFlags, Outcome, ReadFlags, RenameFlags, SeekTo, StatFs, TimeToLive, Warmed,
    WriteFlags,
};
pub use read::{Abandonment, Chunks, MemoryCacheStats};
pub use read_ahead::ReadAheadStats;
pub use resent::StaleKernelState;

pub use reservations::DiskReservations;
pub use shared::{LockLoss, Loss, LossError, WriteTally};
pub use throttle::{Throttle, Ticket, Waiver};
pub use vfs::{Parts, Vfs, VfsStats};
