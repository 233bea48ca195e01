//! Our channel to the kernel: FUSE 7.31 to 7.45, read from and written to the device by ourselves.
//!
//! | module | has |
//! |---|---|
//! | `wire`, `header`, `parse` | requests as operations, without I/O |
//! | `reply`, `attr` | outcomes as replies, without I/O |
//! | `buffer`, `connection` | reading and writing the device |
//! | `slots` | requests that outlive this process, where the kernel does not give them again |
//! | `answer` | a reply that waits for its outcome |
//! | `waiting` | callers that are killed while their request waits |
//! | `invalidate` | notifications that invalidate the kernel's caches |
//! | `session`, `readers` | the threads; how many of them read |
//!
//! A request that an earlier reader of the connection was given already (bit 63 of its number) is run as any other, and
//! answered under the number that it came with; operations are told the number without that bit.

mod answer;
mod attr;
mod buffer;
mod connection;
mod header;
mod invalidate;
mod parse;
mod readers;
mod reply;
mod session;
mod slots;
mod waiting;
mod wire;

pub use invalidate::{drop_names, prune, send_notices, still_known};
pub(crate) use invalidate::{drop_pages, forget_attributes};
pub use readers::ReaderLimits;
pub(crate) use session::take_over;
