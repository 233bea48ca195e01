//! The kernel's FUSE protocol over the vfs: requests in, replies out, and the mounts that they belong to.
//!
//! Nothing here knows what an operation means. [`vfs::Filesystem`] is the border: a request becomes a [`vfs::Op`], and the
//! [`vfs::Outcome`] becomes its reply. A [`Session`] is one mount:
//!
//! | module | has |
//! |---|---|
//! | `channel` | each request as an operation, read and answered |
//! | `server` | how an operation is run |
//! | `answer`, `listing`, `convert` | outcomes as replies |
//! | `pages` | what the kernel remembers of files and does not see change |
//! | `users` | the processes that keep a mount busy |
//! | `session` | all of it together |
//! | `resume`, `resent_requests`, `prefault` | serving a mount that another process keeps; requests that come again; memory that a kill finds ready |
//! | `figures` | how often and how fast each operation was |

mod answer;
mod channel;
mod convert;
mod figures;
mod listing;
mod pages;
mod prefault;
mod resent_requests;
mod resume;
mod server;
mod session;
mod users;

pub use channel::{drop_names, prune, still_known};
pub use figures::{BUCKETS, Failures, Figures, LATENCY_BOUNDS_US, OpFigures, OpKind};
pub use fuse_mount::{MountError, check_mount_point, sync};
pub use resume::{HeldMount, ResumeError, request_memory};
pub use session::{Ended, Session, UnmountError};
pub use users::User;
