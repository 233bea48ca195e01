//! The FUSE adapter: reads the kernel's requests, runs them as vfs operations and sends the replies.
//!
//! This crate contains no filesystem semantics. A request becomes a [`vfs::Op`] for a [`vfs::Filesystem`], and the
//! [`vfs::Outcome`] becomes the reply. A [`Session`] serves one mount.
//!
//! | module | has |
//! |---|---|
//! | `channel` | reading and parsing requests, sending replies |
//! | `server` | execution of operations, their waits for the volume's limits and for durability, and early replies to dying callers |
//! | `background` | the kernel's limit on background requests |
//! | `answer`, `listing`, `convert` | conversion of outcomes to replies |
//! | `pages` | page cache invalidation for changes that the kernel does not see |
//! | `truncations` | the order of a truncation and the reads beside it |
//! | `open_caches`, `open_table` | dropping the caches of open files when an exclusive mount has lost its lease; the list of those files |
//! | `mapping` | mappings of memory that outlives the engine |
//! | `parked` | waiting reads, which reach the runtime only when their data has come |
//! | `users`, `callers` | the processes that keep a mount busy; the open files and mount options of its callers |
//! | `session` | the lifecycle of a mount |
//! | `resume`, `resent_requests`, `prefault` | serving a mount that another process holds; resent requests; prefaulted memory for failover |
//! | `deferred` | requests that are read before their filesystem is open |
//! | `stats` | operation counts and latencies |
//! | `shards` | locks that are split by request number |

mod answer;
mod background;
mod callers;
mod channel;
mod convert;
mod deferred;
mod listing;
mod mapping;
mod open_caches;
mod open_table;
mod pages;
mod parked;
mod prefault;
mod resent_requests;
mod resume;
mod server;
mod session;
mod shards;
mod stats;
mod truncations;
mod users;

pub use background::BackgroundRoom;
pub use channel::{ReaderLimits, drop_names, prune, send_notices, still_known};
pub use deferred::Deferred;
pub use fuse_mount::{MountError, SyncMethod, check_mount_point, sync};
pub use open_caches::CacheDropper;
pub use resume::{HeldMount, ResumeError, SyncPath, request_memory};
pub use session::{Ended, Session, UnmountError};
pub use stats::{BUCKETS, Failures, FuseStats, LATENCY_BOUNDS_US, OpKind, OpStats};
pub use users::User;
