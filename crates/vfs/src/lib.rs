//! What a system call on a mount means, without FUSE.
//!
//! [`Vfs`] serves one mount that has its volume exclusively: whatever changes on the volume goes through it, so it may
//! remember attributes and let the kernel remember them too. Written data is accepted into the arena, shows at once,
//! and becomes the file's in the order of writing when it is flushed.
//!
//! | module | has |
//! |---|---|
//! | `filesystem` | the trait that protocol adapters call |
//! | `op`, `vfs`, `volume` | the operations; which function serves each; the way to the volume's metadata and data |
//! | `names`, `name_locks`, `dir`, `open`, `attr`, `xattr`, `caller` | names and attributes; what a caller may, where the kernel does not decide |
//! | `write`, `flusher`, `flush`, `pending_commits` | accepted writes; when they are flushed, how, and what follows once that is durable |
//! | `layout`, `pack` | how dirty ranges become extents |
//! | `read`, `read_ahead`, `seek`, `copy` | reads and read-ahead, holes, copy_file_range(2) |
//! | `space`, `charge`, `quota`, `room`, `statfs` | reserved space: `ENOSPC` and `EDQUOT`; what is free |
//! | `memory` | the memory budget of all mounts |
//! | `compact` | compaction |
//! | `table`, `node`, `handle`, `orphans` | the inode cache, an inode, open files, removed inodes |
//! | `interrupt` | changes whose callers were killed |
//! | `resent`, `resume` | after a failover: requests that come again, writes that were accepted |
//! | `errno` | errors of the parts below as errnos |

mod attr;
mod caller;
mod charge;
mod compact;
mod copy;
mod dir;
pub mod errno;
mod filesystem;
mod flush;
mod flusher;
mod handle;
mod interrupt;
mod layout;
mod memory;
mod name_locks;
mod names;
mod node;
mod op;
mod open;
mod orphans;
mod pack;
mod pending_commits;
mod quota;
mod read;
mod read_ahead;
mod resent;
mod resume;
mod room;
mod seek;
mod space;
mod statfs;
mod table;
mod vfs;
mod volume;
mod write;
mod xattr;

#[cfg(test)]
mod tests;

pub use caller::{CHECKED, UNNAMED};
pub use compact::CompactionFigures;
pub use filesystem::{Filesystem, OpFuture};
pub use flusher::FlushAllError;
pub use memory::Memory;
pub use names::{check_name, rename_mode};
pub use node::without_set_id;
pub use op::{
    Ctx, Handle, Listed, Op, OpenFlags, Outcome, ReadFlags, RenameFlags, SeekTo, StatFs, TimeToLive,
    WriteFlags,
};
pub use resent::StaleKernelState;
pub use room::{DiskRoom, TakenRoom};
pub use space::DiskReservations;
pub use vfs::{Figures, Parts, Vfs};
pub use write::kills_priv;
pub use xattr::check_name as check_attribute_name;
