//! Tests on real mounts and on clusters in network namespaces. Each module is a stage; `suites.rs` assigns them to tiers.

pub mod aging;
pub mod api;
pub mod backup;
pub mod bad_input;
pub mod bench;
pub mod block;
pub mod bucket;
pub mod coherence;
pub mod combined;
pub mod console;
pub mod crash;
pub mod doctor;
mod expected;
pub mod export;
mod filesystem;
pub mod fixtures;
pub mod flips;
pub mod fsx;
pub mod full;
pub mod gateways;
pub mod host;
pub mod identifiers;
pub mod intents;
pub mod interface;
pub mod ipv6;
pub mod join;
pub mod kernels;
pub mod limits;
pub mod lives;
pub mod manual;
pub mod memory;
pub mod mixed;
pub mod monitoring;
pub mod nfs;
pub mod nodes;
pub mod pjdfstest;
pub mod placement;
pub mod points;
pub mod policies;
pub mod postgres;
pub mod quota;
pub mod rdma;
pub mod read_cache;
pub mod real_work;
pub mod released;
pub mod replicas;
pub mod s3;
pub mod semantics;
pub mod shared;
pub mod sites;
pub mod size;
pub mod sizing;
pub mod smb;
pub mod snapshots;
pub mod space;
pub mod syncfs;
pub mod takeover;
mod tmpfile;
pub mod volume_backups;
pub mod volumes;
pub mod ways;
pub mod xfstests;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
pub use real_work::make_tree;
pub use tooling::tally::Tally;

use crate::harness::scratch;

/// The time in an environment variable, or `default` seconds if it is not set.
fn seconds_in(variable: &str, default: u64) -> anyhow::Result<Duration> {
    let seconds = std::env::var(variable).map_or(Ok(default), |text| text.parse());
    Ok(Duration::from_secs(seconds.with_context(|| format!("{variable} must be a number of seconds"))?))
}

/// The settings of a test run.
pub struct Run {
    /// Use the counts of `--full` instead of the short forms of the gate.
    pub full: bool,
    /// Use the large counts of `--long`.
    pub long: bool,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Run {
    /// Returns an empty directory with this name.
    pub fn scratch(&self, name: &str) -> anyhow::Result<PathBuf> {
        scratch::empty(name)
    }

    /// `many` in a long run, otherwise `few`.
    pub fn count<T>(&self, few: T, many: T) -> T {
        if self.long { many } else { few }
    }

    /// The value for this run's tier, where the gate needs a shorter form than the full tier.
    pub fn size<T>(&self, gate: T, full: T, long: T) -> T {
        self.count(if self.full { full } else { gate }, long)
    }
}
