//! The FUSE protocol, versions 7.31 to 7.45, implemented directly on the device.
//!
//! | module | has |
//! |---|---|
//! | `wire`, `header`, `parse` | decoding of requests into operations, without I/O |
//! | `reply`, `attr` | encoding of outcomes as replies, without I/O |
//! | `buffer`, `connection` | reading and writing the device |
//! | `slots` | saving requests for the next engine, where the kernel cannot resend them |
//! | `answer` | the pending reply to a request |
//! | `waiting` | requests whose caller is killed while they wait |
//! | `backlog` | whether the kernel still has the release of a closed file to deliver |
//! | `sync_file` | the second connection, through which older kernels pass on sync(2) |
//! | `invalidate` | notifications that invalidate the kernel's caches |
//! | `session`, `readers` | the reader threads, and how many of them run |
//!
//! A resent request has bit 63 of its ID set. It is run like any other, and its reply carries the same ID. Operations
//! see the ID without that bit.

mod answer;
mod attr;
mod backlog;
mod buffer;
mod connection;
mod header;
mod invalidate;
mod parse;
mod readers;
mod reply;
mod session;
mod slots;
mod sync_file;
mod waiting;
mod wire;

pub use invalidate::{drop_names, prune, send_notices, still_known};
pub(crate) use invalidate::{drop_pages, forget_attributes};
pub use readers::ReaderLimits;
pub(crate) use session::take_over;
pub(crate) use sync_file::SyncFileServer;
