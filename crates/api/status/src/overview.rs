//! The overview: claims, nodes, disks and processes of a whole installation in one document.
//!
//! The metadata leader, or a standalone `holdfast up`, builds it. The operator adds what Kubernetes knows.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::VolumeOptions;

use crate::admin::{NodeReport, Policy};
use crate::members::{Member, MountStats, Traffic};
use crate::problem::{Code, Problem};
use crate::volume::VolumeReport;
use crate::{DiskReport, ReplicaReport, Report};

states! {
    /// The health of a claim, a node or a cluster. It is `unknown` if a process that would know is silent.
    Health {
        /// It works and has all its copies.
        Healthy = "healthy",
        /// It works, but needs attention.
        Degraded = "degraded",
        /// Applications wait or get errors.
        Failed = "failed",
    }

    /// The kind of installation.
    Platform {
        /// A standalone `holdfast up`.
        Standalone = "standalone",
        /// A cluster, seen through the admin socket of its metadata leader.
        Cluster = "cluster",
        /// A cluster, seen through the operator.
        Kubernetes = "kubernetes",
    }
}

/// Everything that is known about an installation at one moment.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Overview {
    /// When it was gathered, in seconds since 1970.
    pub at: u64,
    /// The kind of installation.
    pub platform: Platform,
    /// Holdfast's namespace, on Kubernetes.
    pub namespace: Option<String>,
    /// Whether the data is safe.
    pub health: Health,
    /// What could not be gathered, and why, in a sentence each.
    pub errors: Vec<String>,
    /// The status document of the leader, or else of the process that was asked. `None` if neither answers.
    pub report: Option<Report>,
    /// Sums over all claims and disks.
    pub totals: Totals,
    /// The volumes that are in use, sorted by namespace, claim and volume.
    pub claims: Vec<Claim>,
    /// The machines, sorted by name.
    pub nodes: Vec<Node>,
}

impl Overview {
    /// An overview in which nothing is known yet.
    pub fn empty(at: u64, platform: Platform) -> Overview {
        Overview {
            at,
            platform,
            namespace: None,
            health: Health::Unknown,
            errors: Vec::new(),
            report: None,
            totals: Totals::default(),
            claims: Vec::new(),
            nodes: Vec::new(),
        }
    }

    /// The processes of all nodes.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.nodes.iter().flat_map(|node| &node.members)
    }

    /// Finds a volume by its name, or by `namespace/claim`.
    pub fn claim(&self, name: &str) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.volume == name || claim.title() == name)
    }
}

/// Sums over all claims and disks.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    /// The number of volumes in use.
    pub claims: u64,
    /// Of these, the ones that are not healthy.
    pub unhealthy_claims: u64,
    /// The sum of their sizes.
    pub requested_bytes: u64,
    /// Their file data, before replication.
    pub used_bytes: u64,
    /// The disk space of all copies and shards.
    pub stored_bytes: u64,
    /// The file data that only snapshots and the trash hold, before replication.
    pub reclaimable_bytes: u64,
    /// The size of the disks that work.
    pub capacity_bytes: u64,
    /// Their free space.
    pub free_bytes: u64,
    /// The traffic of all mounts.
    pub traffic: Traffic,
}

/// A volume, with its claim if it has one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The volume's name.
    pub volume: String,
    /// The namespace of its PersistentVolumeClaim.
    pub namespace: Option<String>,
    /// The name of that claim.
    pub claim: Option<String>,
    /// The pods that use the claim and have not ended, sorted.
    pub pods: Vec<String>,
    /// Its health.
    pub health: Health,
    /// Why it is not healthy.
    pub why: Option<String>,
    /// The same with codes.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// Whether some of its data may lack a copy or a shard.
    #[serde(default)]
    pub lacks_copies: bool,
    /// The lost disks that its files survive; `None` without data on the disks, or until those are checked again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survival: Option<crate::survival::Survival>,
    /// Its size.
    pub requested_bytes: u64,
    /// Its file data, as df(1) shows it.
    pub used_bytes: u64,
    /// The disk space of all copies and shards, including those of snapshots; `None` until it has been measured.
    pub stored_bytes: Option<u64>,
    /// The file data that deleting all its snapshots would free, before replication.
    pub reclaimable_bytes: u64,
    /// Its bytes in the read caches of the nodes that have it mounted.
    #[serde(default)]
    pub cached_bytes: u64,
    /// The traffic of all its mounts. The queued time includes that in agents and in the metadata service.
    pub traffic: Traffic,
    /// The nodes that have it mounted, sorted.
    pub mounts: Vec<ClaimMount>,
    /// Its entry in `holdfast volume list --json`; `None` if the leader does not answer.
    pub details: Option<VolumeReport>,
    /// Its storage policy; `None` if the leader does not answer.
    pub policy: Option<Policy>,
}

impl Claim {
    /// A volume of which only the name is known.
    pub fn unknown(volume: String) -> Claim {
        Claim {
            volume,
            namespace: None,
            claim: None,
            pods: Vec::new(),
            health: Health::Unknown,
            why: None,
            problems: Vec::new(),
            lacks_copies: false,
            survival: None,
            requested_bytes: 0,
            used_bytes: 0,
            stored_bytes: None,
            reclaimable_bytes: 0,
            cached_bytes: 0,
            traffic: Traffic::default(),
            mounts: Vec::new(),
            details: None,
            policy: None,
        }
    }

    /// `namespace/claim`, or the volume's name if it has no claim. Every command accepts it.
    pub fn title(&self) -> String {
        match (&self.namespace, &self.claim) {
            (Some(namespace), Some(claim)) => format!("{namespace}/{claim}"),
            _ => self.volume.clone(),
        }
    }

    /// Whether some of its data is only on disks that do not work, so that its applications wait.
    pub fn waits_for_disks(&self) -> bool {
        // Release 0.2 reports no problems.
        let is_named = self.problems.iter().any(|problem| problem.code == Code::DataUnavailable);
        is_named || (self.problems.is_empty() && self.lacks_copies && self.health == Health::Failed)
    }

    /// The first few nodes that have some of its data on disks that do not work; empty if they are not known.
    pub fn away_nodes(&self) -> Vec<&str> {
        let Some(stored) = self.policy.as_ref().and_then(|policy| policy.stored.as_ref()) else {
            return Vec::new();
        };
        if !stored.away_nodes.is_empty() {
            return stored.away_nodes.iter().map(String::as_str).collect();
        }
        // A new leader names none until the disks have had the time to report, but its check has already missed them.
        let shares = stored.location.iter().filter(|_| stored.is_current).flat_map(|location| &location.away);
        shares.map(|share| share.node.as_str()).filter(|node| !node.is_empty()).collect()
    }

    /// The value of one of its options, if it is known.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.policy.as_ref()?.options.as_ref()?.get(name).map(String::as_str)
    }

    /// Whether its only copy must stay on its node.
    pub fn has_strict_locality(&self) -> bool {
        self.option(VolumeOptions::LOCALITY) == Some("strict")
    }

    /// The options whose limits slow down any of its mounts at the moment.
    pub fn at_limits(&self) -> BTreeSet<&str> {
        let mounts = self.mounts.iter().flat_map(|mount| &mount.stats);
        mounts.flat_map(|stats| &stats.at_limits).map(String::as_str).collect()
    }
}

/// The mounts of a volume on one node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClaimMount {
    /// The node.
    pub node: String,
    /// The age of the node's last report; `None` if it has sent none.
    pub age_seconds: Option<u64>,
    /// What the node reports; `None` if it is silent or runs release 0.1.
    #[serde(rename = "figures")]
    pub stats: Option<MountStats>,
    /// Whether a pod of the claim is assigned to the node; `None` without Kubernetes, or if the pods are unknown.
    #[serde(default)]
    pub has_pod: Option<bool>,
}

/// A machine that runs any Holdfast process.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its health.
    pub health: Health,
    /// Why it is not healthy.
    pub why: Option<String>,
    /// The same with codes.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// Whether data and metadata stay available and keep a complete copy if it is turned off now.
    pub can_turn_off: bool,
    /// Why it cannot be turned off, or what to do first.
    pub turn_off_note: Option<String>,
    /// The volumes that are unavailable while it is off: its strict volumes, and those that wait for its disks already.
    #[serde(default)]
    pub waiting_volumes: Vec<String>,
    /// Its zone and the state of its drain, if it is a storage node of a cluster.
    pub storage: Option<NodeReport>,
    /// Its disks.
    pub disks: Vec<DiskReport>,
    /// Its metadata replica, if the leader knows that it has one.
    pub replica: Option<ReplicaReport>,
    /// Its processes.
    pub members: Vec<Member>,
}

/// One point of the graphs.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Sample {
    /// Seconds since 1970.
    pub at: u64,
    /// The traffic of all mounts, or of the volume that was asked for.
    #[serde(flatten)]
    pub traffic: Traffic,
    /// The file data of all volumes.
    pub used_bytes: u64,
    /// The size of the disks that work.
    pub capacity_bytes: u64,
    /// Their free space.
    pub free_bytes: u64,
}
