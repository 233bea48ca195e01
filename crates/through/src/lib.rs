//! Shared mounts: keeps several mounts of a volume coherent. Once a call completes on one mount, every other mount sees its effect.
//!
//! Neither [`Through`] nor the kernel caches anything that other mounts can change. Each call reads names, attributes and extent maps
//! from the metadata service, and data from the disks. Writes are write-through: they are durable when the call returns. There is
//! therefore nothing to flush, and a failover only has to resume the session.
//!
//! | module | has |
//! |---|---|
//! | `through` | the parts of a mount, and the dispatch of operations |
//! | `filesystem` | the implementation of [`vfs::Filesystem`] |
//! | `names`, `attrs` | lookup, directories, links, rename, open; attributes, extended attributes |
//! | `create` | new inodes, and files that two mounts create at once |
//! | `claims` | renames of one file on two mounts at once |
//! | `read`, `write`, `ranges` | data; seek, fallocate, copy_file_range |
//! | `privileges` | removal of file capabilities when data changes |
//! | `locks` | fcntl(2) and flock(2) |
//! | `nodeid`, `references` | the kernel's node IDs; its lookup counts and dentries, and directories that other mounts move |
//! | `orphans`, `in_flight` | the release of removed inodes, after the lookups that may have found them |
//! | `resent` | requests that the kernel sends again after a failover |
//! | `rollback` | the kernel's rollback of failed writes, which is refused |
//! | `room`, `statfs` | waiting for the space of removed files to be reclaimed; reporting free space |
//! | `compact` | compaction of small writes |
//! | `quota` | directory quotas |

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
mod privileges;
mod quota;
mod ranges;
mod read;
mod references;
mod resent;
mod rollback;
mod room;
mod statfs;
#[cfg(test)]
mod tests;
mod through;
mod write;

pub use orphans::{AskKernel, DoneLater, EntryName, InodesLater, PruneKernel};
pub use through::{Parts, Through};
