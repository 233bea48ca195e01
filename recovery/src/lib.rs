//! The work of `holdfast fsck`, `holdfast metadata restore` and `holdfast rebuild`.
//!
//! They open both the metadata and the disks of a stopped data directory, so this crate is above `metadata` and `node-agent`.
//!
//! | module | has |
//! |---|---|
//! | `fsck`, `restore`, `rebuild` | the three operations, and their results |
//! | `search` | the search for extents that have moved |
//! | `backup_file` | the verification of a metadata backup |
//! | `points`, `unpack` | the choice of a recovery point; its metadata |
//! | `pieces` | reading a backup that is stored in pieces |
//! | `advance` | skipping the IDs that were used since |
//! | `outdated` | the refusal of metadata that is older than its disks |
//! | `blobs`, `takeover` | the check of a bucket's blobs; taking the bucket over |
//! | `terminal` | progress, notes and questions |

mod advance;
mod backup_file;
mod blobs;
pub mod fsck;
mod outdated;
mod pieces;
mod points;
pub mod rebuild;
pub mod restore;
mod search;
mod takeover;
mod terminal;
mod unpack;

use anyhow::Context;
use tokio::runtime::Runtime;

pub use outdated::refuse_outdated;
pub use terminal::{Progress, Terminal};

/// The node of a new directory until `metadata serve` reads the real one from its certificate.
const NO_NODE: u64 = 0;

/// What becomes of the partitions of a cluster with several sets of servers, after a restore or a rebuild.
pub fn partitions_note(count: u8) -> String {
    format!(
        "all {count} metadata partitions begin on this server; to spread them again, start the other sets with empty data \
         directories and all sets in --replicas, and run `holdfast metadata servers --sets ...`, which the operator does on Kubernetes"
    )
}

/// The runtime of a check, a restore or a rebuild.
fn runtime() -> anyhow::Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.context("cannot start a runtime")
}
