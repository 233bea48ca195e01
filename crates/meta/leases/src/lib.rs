//! The lease protocol of shared mounts, as two state machines without clocks or I/O.
//!
//! A mount may cache an inode while it holds a lease on it. The service recalls the lease before another mount makes a
//! conflicting access. [`Table`] is the service's side for one volume, and [`Holdings`] is a mount's side.
//! docs/design/leases.md explains the design.
//!
//! | module | has |
//! |---|---|
//! | `table` | the sessions of a volume and their leases: joining, renewal, grants and releases; the order of waiting requests; deadlines; marks on stalled files; durable scopes |
//! | `contention` | inodes whose leases are recalled so often that caching them costs more than it saves |
//! | `holdings` | the leases that one mount holds |

#![no_std]

extern crate alloc;

mod contention;
mod holdings;
mod table;

use core::time::Duration;

pub use contention::Contended;
pub use holdings::{Acquisition, Holdings};
pub use table::{Access, Event, Late, Lateness, Renewal, Request, ScopeChange, Table, Ticket, Verdict};

/// How long the service honors a session's leases after it has received a poll that it answers.
pub const SERVICE_TERM: Duration = Duration::from_secs(10);

/// How long a mount relies on its leases after it has sent a poll. The difference allows for clocks that run at different rates.
pub const MOUNT_TERM: Duration = Duration::from_secs(9);

/// As [`MOUNT_TERM`], for the lease of an exclusive mount on its volume. It is shorter, because the kernel's caches end after it.
pub const EXCLUSIVE_TERM: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests;
