//! Requests about other sites and the replications to them, and their state. Times are seconds since 1970.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The default port on which a replicator serves other sites.
pub const REPLICATOR_PORT: u16 = 7402;

/// The recovery point objectives that can be declared, in seconds.
pub const RPO_SECONDS: RangeInclusive<u64> = 30..=7 * 24 * 60 * 60;

/// The lowest bandwidth limit, in bytes per second.
pub const BANDWIDTH_LIMIT_MIN: u64 = 128 << 10;

/// A larger difference between the clocks of two sites is reported.
pub const CLOCK_SKEW_MAX_SECONDS: u64 = 60;

/// A request about sites or replications. Each can be repeated, and is answered with a [`SitesReport`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum ReplicationRequest {
    /// Changes nothing.
    Status,
    /// Adds a site, or replaces its settings.
    PutSite(SiteSpec),
    /// Removes a site that no replication uses.
    RemoveSite {
        /// The site.
        name: String,
    },
    /// Creates this site's half of a replication.
    Create {
        /// Its settings.
        spec: ReplicationSpec,
        /// This site's first role.
        role: ReplicationRole,
    },
    /// Changes a replication.
    Change {
        /// The replication.
        name: String,
        /// What to do with it.
        change: ReplicationChange,
    },
}

/// A change of one replication, at this site.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum ReplicationChange {
    /// Changes the settings that are not `None`.
    Set {
        /// See [`ReplicationSpec::rpo_seconds`].
        rpo_seconds: Option<u64>,
        /// See [`ReplicationSpec::paused`].
        paused: Option<bool>,
    },
    /// Makes the primary a secondary. Its volumes must not be mounted.
    Demote,
    /// Makes the secondary the primary. It is refused until the demoted site's last snapshot has arrived.
    Promote {
        /// The current epoch, to promote without the other site.
        force_epoch: Option<u64>,
    },
    /// Ends a split brain: keeps this site's state as a snapshot, and follows the other site.
    Resync {
        /// The current epoch.
        epoch: u64,
    },
    /// Starts a round now. It is complete when [`ReplicationReport::syncs`] has caught up.
    Sync,
    /// Compares the last common snapshot. The result is there when [`ReplicationReport::verifications`] has caught up.
    Verify,
    /// Ends the replication. The volumes keep their data.
    Delete,
}

/// What another site needs to reach and trust a cluster. It contains no secret.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SiteIdentity {
    /// The cluster's ID.
    pub cluster: Uuid,
    /// Its replicator, as `HOST:PORT`.
    pub address: String,
    /// Its CA certificates, as PEM.
    pub ca_bundle: String,
}

/// The settings of another site.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SiteSpec {
    /// This cluster's name for it: a DNS label of at most 63 characters.
    pub name: String,
    /// Who and where it is.
    #[serde(flatten)]
    pub identity: SiteIdentity,
    /// The limit in each direction, in bytes per second.
    pub bandwidth_limit: Option<u64>,
}

/// The settings of a replication.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicationSpec {
    /// A DNS label of at most 63 characters, the same at both sites.
    pub name: String,
    /// The other site.
    pub site: String,
    /// This site's volumes. They are paired with those of the other site by position.
    pub volumes: Vec<String>,
    /// For a replication of several volumes: the name of each volume's pair, which is the same at both sites. The leader
    /// takes the names of the volumes if there are none, and sorts both lists by these names. Release 0.4 stored none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pair_names: Vec<String>,
    /// The recovery point objective, within [`RPO_SECONDS`].
    pub rpo_seconds: u64,
    /// Whether transfers are stopped.
    pub paused: bool,
}

states! {
    /// A site's part in a replication.
    ReplicationRole {
        /// One way: applications write here.
        Primary = "primary",
        /// One way: it receives snapshots, and its volumes cannot be mounted.
        Secondary = "secondary",
        /// Both ways: it takes the first turn.
        Arbiter = "arbiter",
        /// Both ways: the other site.
        Member = "member",
    }
    /// What a replication is doing.
    ReplicationState {
        /// It waits for the next round.
        Idle = "idle",
        /// A round is running.
        Syncing = "syncing",
        /// The primary sends its last snapshot, and then becomes a secondary.
        Demoting = "demoting",
        /// The secondary rolls a partial transfer back, and then becomes the primary.
        Promoting = "promoting",
        /// It was paused at this site.
        Paused = "paused",
        /// It cannot make progress for the reason in its message, and keeps trying.
        Stalled = "stalled",
        /// Rounds continue, but without the files that its message names.
        Degraded = "degraded",
        /// The sites have diverged. Nothing is transferred until one of them is resynced.
        SplitBrain = "split-brain",
    }
}

/// This cluster, the other sites and all replications.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SitesReport {
    /// This cluster. The address is the one that its replicator listens on, or empty.
    pub local: SiteIdentity,
    /// The node of the active replicator; `None` if none is running.
    pub replicator: Option<String>,
    /// Sorted by name.
    pub sites: Vec<SiteReport>,
    /// Sorted by name.
    pub replications: Vec<ReplicationReport>,
}

/// Another site.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct SiteReport {
    /// Its settings.
    #[serde(flatten)]
    pub spec: SiteSpec,
    /// The link to it.
    #[serde(flatten)]
    pub link: LinkReport,
}

/// The link to another site, since the replicator started.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkReport {
    /// Whether the site answers.
    pub connected: bool,
    /// When it last answered.
    pub last_contact: Option<u64>,
    /// How far its clock is ahead.
    pub clock_skew_seconds: Option<i64>,
    /// Payload sent to it.
    pub sent_bytes: u64,
    /// Payload received from it.
    pub received_bytes: u64,
    /// Why it is not connected, or a warning.
    pub message: Option<String>,
}

/// A replication, as this site sees it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplicationReport {
    /// Its settings.
    #[serde(flatten)]
    pub spec: ReplicationSpec,
    /// This site's role.
    pub role: ReplicationRole,
    /// Each promotion raises it.
    pub epoch: u64,
    /// What it is doing.
    pub state: ReplicationState,
    /// Why it makes no progress, and what to do.
    pub message: Option<String>,
    /// The recovery point: when the newest snapshot that both sites have was taken. `None` before the first is complete.
    pub last_sync: Option<u64>,
    /// The age of that snapshot.
    pub lag_seconds: Option<u64>,
    /// Whether there is such a snapshot, it is no older than the objective, and no file is skipped.
    pub rpo_met: bool,
    /// How long the last complete round took, unless this site only receives.
    pub last_round_millis: Option<u64>,
    /// Payload exchanged in the running round.
    #[serde(default)]
    pub transferred_bytes: u64,
    /// Unresolved conflicts of a two-way replication.
    #[serde(default)]
    pub conflicts: u64,
    /// The files that either site has left out, because they cannot be transferred.
    #[serde(default)]
    pub skipped_files: u64,
    /// The first of them, and why.
    pub skipped: Option<String>,
    /// A risk that does not hinder the transfers.
    pub warning: Option<String>,
    /// Rounds on request.
    #[serde(default)]
    pub syncs: Requests,
    /// Comparisons on request.
    #[serde(default)]
    pub verifications: Requests,
    /// The result of the last comparison.
    pub verification: Option<Verification>,
}

/// The numbers of the last request of a kind, and of the last one that the replicator has finished.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Requests {
    /// The last request.
    pub requested: u64,
    /// The last finished one.
    pub finished: u64,
}

/// The result of comparing a common snapshot at both sites.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verification {
    /// When the comparison ended.
    pub at: u64,
    /// The volumes whose content differs.
    pub different: Vec<String>,
    /// The first files that differ in a two-way replication, each with its volume and the difference.
    #[serde(default)]
    pub files: Vec<String>,
    /// Why the comparison could not be completed.
    pub error: Option<String>,
}
