//! Random histories of snapshots, clones, rollbacks, repacking and deletions on the real state machine, beside a full copy of each volume and
//! snapshot.
//!
//! Background work runs only where the leader would be woken for it, in steps of a few rows between other commands. Nodes crash
//! with files open, and commands are repeated as after a lost reply. In the end everything is deleted in a random order.
//!
//! | module | has |
//! |---|---|
//! | `service` | the rows, and the leader's reclaim |
//! | `disks` | the pages of each stored extent |
//! | `repack` | the leader's repacking, and metadata backups |
//! | `tree` | the copy of a volume's files, and how it is read from the rows |
//! | `files` | random calls of a mount |
//! | `inventory` | the comparison of the metadata export with the copies |
//! | `history` | random changes of snapshots and volumes, and the comparisons |

mod disks;
mod files;
mod history;
mod inventory;
mod repack;
mod service;
#[cfg(test)]
mod tests;
mod tree;

pub use history::{Counts, run};
