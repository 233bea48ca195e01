//! Shared mounts: keeps the kernel's view of a volume coherent with its other mounts.
//!
//! [`SharedMount`] is a filesystem around [`vfs::Vfs`], which has the semantics and the engine's caches. It lets the kernel cache
//! attributes, names and pages for as long as a lease lasts, and invalidates them when the lease is recalled. It also deals with
//! what no lease prevents: dentries that outlive their names, files that other mounts remove, and locks between nodes.
//!
//! | module | has |
//! |---|---|
//! | `mount`, `filesystem` | the parts of a mount and the dispatch of operations; the implementation of [`vfs::Filesystem`] |
//! | `names`, `create` | lookup, listings, links and renames; new inodes, and files that two mounts create at once |
//! | `files` | opening, reading and writing files |
//! | `direct` | the use of a mount without a kernel, by gateways |
//! | `recalls`, `stalls` | the poll that renews the leases, and their return; files whose writes cannot be stored by then |
//! | `resumable` | a mount that continues in a new session after a fence |
//! | `turns` | how long a recall waits for a file that one mount writes while others read it |
//! | `lifetimes` | how long the kernel caches attributes and names, and their invalidation |
//! | `recent` | the names that a mount in the mode `close-to-open` remembers for a second |
//! | `callers` | the inspection of the threads that wait for replies |
//! | `pages`, `open_files` | the kernel's pages under leases; the table of open files, which outlives the engine |
//! | `claims`, `dentries` | renames of one file on two mounts at once; the names that the kernel may have |
//! | `locks` | fcntl(2) and flock(2) |
//! | `nodeid`, `references`, `moves` | the kernel's node IDs; its lookup counts and dentries; directories that other mounts move |
//! | `orphans` | the release of removed inodes, after the lookups that may have found them |
//! | `rollback` | the kernel's rollback of failed writes, which is refused |
//! | `room`, `statfs` | waiting for the space of removed files to be reclaimed; reporting free space |

mod callers;
mod claims;
mod create;
mod dentries;
mod direct;
mod files;
mod filesystem;
mod lifetimes;
mod locks;
mod mount;
mod moves;
mod names;
mod nodeid;
mod open_files;
mod orphans;
mod pages;
mod recalls;
mod recent;
mod references;
mod resumable;
mod rollback;
mod room;
mod stalls;
mod statfs;
#[cfg(test)]
mod tests;
mod turns;

pub use direct::Hold;
pub use mount::{Notify, Parts, SharedMount};
pub use open_files::OpenFiles;
pub use orphans::{AskKernel, DoneLater, EntryName, InodesLater, PruneKernel};
pub use resumable::Resumable;
pub use vfs::{Call, ProcThreads, Stack, ThreadState, Threads};
