//! What the S3 and NFS servers share: volumes that are used by inode number, without a kernel in between.
//!
//! A [`Gateway`] exports a fixed set of [`Volume`]s, each over a shared mount. It checks permissions as Linux would, and keeps
//! removed files while they are open. docs/design/gateways.md describes its sessions and its failover.
//!
//! - Every change except an [unstable](Stability::Unstable) write is durable when it returns.
//! - Any inode number may be passed. `ESTALE` means that there is no such inode.
//! - `EAGAIN` means that the client should try again, as a rule because the process is about to stop or restart.
//! - Every future may be dropped or left unpolled. Its change may still take effect.
//!
//! The tests that need a volume are in the crate `gateway-fixture`.
//!
//! | module | has |
//! |---|---|
//! | `gateway`, `volume` | the exported volumes; the way from one of them to its mount |
//! | `caller`, `permissions` | who asks; the kernel's rules for access, attributes and sticky directories |
//! | `attrs`, `xattrs` | attributes and access checks; extended attributes |
//! | `names`, `create` | lookups, listings, links, removals and renames; new inodes |
//! | `lookup_many`, `directories` | lookups of many names in one round trip; listings without leases |
//! | `data`, `file` | reads and writes; open and nameless files |
//! | `waiting` | waiting for other mounts before an operation begins |
//! | `limits` | waiting for the volume's limits |
//! | `locks` | byte-range locks |
//! | `failover`, `replies` | the session that a successor inherits; requests that a predecessor has run |
//! | `networks`, `metrics` | the allowed client addresses; the counters of requests and bytes |

mod attrs;
mod caller;
mod create;
mod data;
mod directories;
mod failover;
mod file;
mod gateway;
mod limits;
mod locks;
mod lookup_many;
mod metrics;
mod names;
mod networks;
mod permissions;
mod replies;
mod volume;
mod waiting;
mod xattrs;

pub use caller::{Access, Caller};
pub use create::{CreateMode, Created};
pub use data::{Data, Stability};
pub use directories::change_count;
pub use failover::ExportError;
pub use file::File;
pub use gateway::{Ended, Gateway, Options};
pub use limits::{MemoryPermit, TransferPermit};
pub use locks::Conflict;
pub use metrics::{ConnectionGuard, Metrics};
pub use names::Listing;
pub use namespace::{
    ACCESS_ACL, Attr, DirEntry, Expect, FileKind, HeldLock, InodeUse, LockRange, NewKind, SetAttr, SetTime,
    XattrMode,
};
pub use networks::{Network, Networks};
pub use types::{Errno, Ino, Nanos, VolumeId};
pub use vfs::{StatFs, UPLOADS_DIR};
pub use volume::Volume;
pub use waiting::WritePermit;
