//! A cluster in memory, on the real state machine and the real extent code, for tests of replication and backups.
//!
//! | module | has |
//! |---|---|
//! | `cluster` | the rows, the disks and the leader's background work |
//! | `mount` | an exclusive mount, and its random calls |
//! | `tree` | what a mount would see of a volume |
//! | `faults` | numbered steps, of which a test fails one |

mod cluster;
mod faults;
mod mount;
mod tree;

pub use cluster::{Cluster, Metadata, NODE, ROOT, SIZE};
pub use faults::Faults;
pub use mount::{Mount, acl};
pub use tree::{Tree, names};
