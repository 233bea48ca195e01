//! Shared mounts: several mounts of a volume, kept coherent. What a call has finished on one of them, the next call on any other sees.
//!
//! [`Through`] caches nothing that other mounts can change, and neither does the kernel: each call reads names, attributes and maps
//! from the metadata service, and data from the disks. Writes are write-through: durable when their call returns. So there is nothing
//! to flush, and a failover needs no more than the session.
//!
//! | module | has |
//! |---|---|
//! | `through` | the parts of a mount, and the dispatch of operations |
//! | `filesystem` | the implementation of [`vfs::Filesystem`] |
//! | `names`, `attrs` | lookup, directories, links, rename, open; attributes, extended attributes, statfs |
//! | `create` | new inodes, and files that two mounts create at once |
//! | `claims` | renames of one file on two mounts at once |
//! | `read`, `write`, `ranges` | data; seek, fallocate, copy_file_range |
//! | `locks` | fcntl(2) and flock(2) |
//! | `nodeid`, `references` | what the kernel calls inodes; its lookup counts and dentries, and directories that other mounts move |
//! | `orphans`, `in_flight` | the release of removed inodes, after the lookups that may have found them |
//! | `resent` | requests that the kernel sends again after a failover |
//! | `rollback` | the kernel's rollback of failed writes, which is refused |
//! | `room` | waiting for space that removed files still take |
//! | `compact` | compaction of small writes |
//! | `quota` | quotas of directories |

mod attrs;
mod claims;
mod compact;
mod create;
mod filesystem;
mod in_flight;
mod locks;
mod names;
mod nodeid;
mod orphans;
mod quota;
mod ranges;
mod read;
mod references;
mod resent;
mod rollback;
mod room;
#[cfg(test)]
mod tests;
mod through;
mod write;

pub use orphans::{AskKernel, DoneLater, EntryName, InodesLater, PruneKernel};
pub use through::{Parts, Through};
