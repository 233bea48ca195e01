//! The JSON documents of a replicator's periodic call to its metadata leader (docs/FORMATS/sites.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use status::replication::{LinkReport, ReplicationSpec, SiteSpec, Verification};
use types::VolumeId;

/// What a replicator reports.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckIn {
    /// The address that it listens on.
    pub address: String,
    /// By the name of the site.
    pub links: BTreeMap<String, LinkReport>,
    /// By [`Record::id`].
    pub progress: BTreeMap<u64, Progress>,
}

/// The part of a replication's state that only the replicator knows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Whether a round is running.
    pub is_syncing: bool,
    /// Payload exchanged in that round.
    pub transferred_bytes: u64,
    /// How long the last complete round took.
    pub last_round_millis: Option<u64>,
    /// Why there is no progress.
    pub problem: Option<String>,
    /// Whether only a resync ends the problem.
    pub has_diverged: bool,
    /// Whether the problem is that both sites are secondaries.
    pub has_no_primary: bool,
    /// How many files the sites have skipped.
    pub skipped_files: u64,
    /// Which ones, and why.
    pub skipped: Option<String>,
    /// A risk that does not hinder the transfers.
    pub warning: Option<String>,
    /// The last [`Task::sync`] for which a round was tried.
    pub attempted: u64,
    /// The last [`Task::sync`] that is complete.
    pub synced: u64,
    /// The last [`Task::verify`] that is complete.
    pub verified: u64,
    /// Its result.
    pub verification: Option<Verification>,
}

/// What a replicator is to do.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Assignment {
    /// The node of the active replicator, if that is another one. The lists are then empty.
    pub standby_for: Option<String>,
    /// The sites to trust.
    pub sites: Vec<SiteSpec>,
    /// The replications.
    pub tasks: Vec<Task>,
    /// The committed feature level; 0 from a leader of release 0.2, and for a replicator that stands by.
    pub feature_level: u32,
}

/// A replication, with the requests that wait for the replicator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Task {
    /// Its settings.
    pub record: Record,
    /// The number of a request for a round: the leader's time, in milliseconds since 1970.
    pub sync: Option<u64>,
    /// The number of a request for a comparison.
    pub verify: Option<u64>,
}

/// The stored settings of a replication.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// Distinguishes it from an earlier replication of the same name.
    pub id: u64,
    /// What the administrator has set.
    #[serde(flatten)]
    pub spec: ReplicationSpec,
    /// The IDs of `spec.volumes`.
    pub volume_ids: Vec<u32>,
    /// Whether both sites write.
    pub two_way: bool,
}

impl Record {
    /// The volumes, in the order in which they are paired.
    pub fn volumes(&self) -> Vec<VolumeId> {
        self.volume_ids.iter().copied().map(VolumeId).collect()
    }
}
