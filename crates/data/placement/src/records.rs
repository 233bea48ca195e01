//! The driver's replicated records: what it knows about disks, nodes and jobs, as JSON documents in the metadata.
//!
//! The driver is their only writer, so it keeps all of them in memory. They are specified in docs/FORMATS/rows.md.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use status::admin::{JobReport, JobState, NodeState};
use status::marks::NodeMark;
use store::DiskId;
use types::{DeviceClass, ExtentId, Redundancy, VolumeId};
use uuid::Uuid;

use crate::damage::findings::{self, Findings};
use crate::presence::{ClassReport, Presence};

const DISK: &str = "disk/";
const NODE: &str = "node/";
const MARK: &str = "mark/";
const JOB: &str = "job/";
const MISSING: &str = "missing/";

/// The key of the rate limit of jobs, in bytes per second.
pub(crate) const RATE_LIMIT: &str = "rate-limit";

/// The key of the sweep's progress, and the one that releases up to 0.3 use.
pub(crate) const SWEEP: &str = "sweep/progress";
pub(crate) const SWEEP_OF_OLD_RELEASES: &str = "sweep";

/// The key of the last restore for which a job was started.
pub(crate) const RESTORE: &str = "restore";

/// The key of the last restore after which all groups were found.
pub(crate) const RESTORE_COMPLETE: &str = "restore-complete";

/// The persistent state of a disk, which survives a change of leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DiskRecord {
    /// The node on which it was last seen.
    pub(crate) node: String,
    /// The node that had it before, while strict volumes still name that node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moved_from: Option<String>,
    /// Whether the disk is to be emptied and kept empty.
    pub(crate) draining: bool,
    /// When it last worked, in seconds since 1970, while it is given up.
    pub(crate) absent_since: Option<u64>,
    /// Its [`reported_class`], which counts while the disk is away.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) class: Option<String>,
    /// The class that an administrator has given it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) class_override: Option<String>,
}

/// The class that the configuration of a disk's agent states, or else the one that was detected first. A later detection does not
/// count, so that a new kernel or hypervisor moves no data.
pub(crate) fn reported_class(records: &Records, presence: &Presence, disk: DiskId) -> Option<DeviceClass> {
    let recorded = records.disks.get(&disk).and_then(|record| DeviceClass::parse(record.class.as_deref()?));
    match presence.class(disk) {
        Some(ClassReport { class, is_stated }) if is_stated || recorded.is_none() => Some(class),
        _ => recorded,
    }
}

/// The class of a disk: the administrator's, or else the [`reported_class`].
pub(crate) fn class_of(records: &Records, presence: &Presence, disk: DiskId) -> Option<DeviceClass> {
    let chosen =
        records.disks.get(&disk).and_then(|record| DeviceClass::parse(record.class_override.as_deref()?));
    chosen.or_else(|| reported_class(records, presence, disk))
}

/// The settings and the state of a storage node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeRecord {
    pub(crate) zone: String,
    pub(crate) state: NodeState,
    /// When the state was entered, in seconds since 1970. Drains are granted in this order.
    pub(crate) since: u64,
    /// The warning with which it was declared drained.
    pub(crate) warning: Option<String>,
}

impl Default for NodeRecord {
    fn default() -> NodeRecord {
        NodeRecord { zone: String::new(), state: NodeState::Active, since: 0, warning: None }
    }
}

/// The mark of a node, with or without disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MarkRecord {
    pub(crate) mark: NodeMark,
    /// Whether the other nodes suffice; see `plan/avoidance.rs`.
    pub(crate) is_avoided: bool,
}

/// A number of copies, or the text of an erasure code.
mod stored_redundancy {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use types::Redundancy;

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Copies(u8),
        Code(String),
    }

    pub(super) fn serialize<S: Serializer>(
        redundancy: &Redundancy,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match redundancy.is_coded() {
            true => serializer.collect_str(redundancy),
            false => serializer.serialize_u64(redundancy.width() as u64),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Redundancy, D::Error> {
        match Stored::deserialize(deserializer)? {
            Stored::Copies(copies) => Ok(Redundancy::copies(copies)),
            Stored::Code(text) => text.parse().map_err(D::Error::custom),
        }
    }
}

/// What a job is to achieve.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub(crate) enum Goal {
    Drain {
        disk: Uuid,
        retire: bool,
    },
    Fail {
        disk: Uuid,
        accept_data_loss: bool,
    },
    Rebalance,
    Redundancy {
        volume: u32,
        #[serde(with = "stored_redundancy")]
        from: Redundancy,
        #[serde(with = "stored_redundancy")]
        to: Redundancy,
    },
    /// Moves a volume's extents to the class and the node that it asks for. Needs feature level 2.
    Placement {
        volume: u32,
        /// Whether the extents are also gathered in the few groups of a narrow volume.
        narrows: bool,
    },
    /// A change of compression or deduplication. It moves nothing, and is a job only for the audit trail.
    Reduction {
        volume: u32,
    },
    /// A change of the tier or the cold redundancy, also only for the audit trail.
    Tier {
        volume: u32,
    },
    /// A change of other options, also only for the audit trail. No option of release 0.2 has it.
    Options {
        volume: u32,
    },
    Restore,
}

impl Goal {
    pub(crate) fn disk(self) -> Option<DiskId> {
        match self {
            Goal::Drain { disk, .. } | Goal::Fail { disk, .. } => Some(DiskId(disk.into_bytes())),
            _ => None,
        }
    }

    /// The volume whose extents it moves, for their redundancy or their placement.
    pub(crate) fn moved_volume(self) -> Option<VolumeId> {
        match self {
            Goal::Placement { volume, .. } => Some(VolumeId(volume)),
            goal => goal.volume(),
        }
    }

    /// The volume whose redundancy it changes.
    pub(crate) fn volume(self) -> Option<VolumeId> {
        match self {
            Goal::Redundancy { volume, .. } => Some(VolumeId(volume)),
            _ => None,
        }
    }
}

/// A job.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) goal: Goal,
    /// The last extent that a change of redundancy or placement has dealt with.
    #[serde(default)]
    pub(crate) cursor: Option<[u8; 16]>,
    pub(crate) report: JobReport,
}

impl Job {
    pub(crate) fn id(&self) -> u64 {
        self.report.id
    }

    pub(crate) fn is_running(&self) -> bool {
        self.report.state == JobState::Running
    }

    pub(crate) fn cursor(&self) -> Option<ExtentId> {
        self.cursor.as_ref().map(ExtentId::from_bytes)
    }
}

pub(crate) fn disk_key(disk: DiskId) -> String {
    format!("{DISK}{}", uuid(disk))
}

pub(crate) fn node_key(node: &str) -> String {
    format!("{NODE}{node}")
}

pub(crate) fn mark_key(node: &str) -> String {
    format!("{MARK}{node}")
}

pub(crate) fn job_key(id: u64) -> String {
    format!("{JOB}{id}")
}

pub(crate) fn missing_key(volume: VolumeId) -> String {
    format!("{MISSING}{}", volume.0)
}

pub(crate) fn uuid(disk: DiskId) -> Uuid {
    Uuid::from_bytes(disk.0)
}

/// All records.
#[derive(Default)]
pub(crate) struct Records {
    pub(crate) disks: BTreeMap<DiskId, DiskRecord>,
    pub(crate) nodes: BTreeMap<String, NodeRecord>,
    pub(crate) marks: BTreeMap<String, MarkRecord>,
    pub(crate) jobs: BTreeMap<u64, Job>,
    pub(crate) findings: Findings,
    /// The volumes with extents that no available disk has, and an absent one may have.
    pub(crate) missing: BTreeSet<VolumeId>,
    others: BTreeMap<String, Vec<u8>>,
}

impl Records {
    /// Takes note of a record that was read, written or deleted.
    pub(crate) fn set(&mut self, key: &str, value: Option<&[u8]>) {
        if let Some(disk) = key.strip_prefix(DISK).and_then(|id| Uuid::parse_str(id).ok()) {
            replace(&mut self.disks, DiskId(disk.into_bytes()), parse(key, value));
        } else if let Some(node) = key.strip_prefix(NODE) {
            replace(&mut self.nodes, node.to_owned(), parse(key, value));
        } else if let Some(node) = key.strip_prefix(MARK) {
            replace(&mut self.marks, node.to_owned(), parse(key, value));
        } else if let Some(id) = key.strip_prefix(JOB).and_then(|id| id.parse().ok()) {
            replace(&mut self.jobs, id, parse(key, value));
        } else if let Some(spot) = findings::spot_of(key) {
            self.findings.set(spot, parse(key, value));
        } else if let Some(volume) = key.strip_prefix(MISSING).and_then(|id| id.parse().ok()).map(VolumeId) {
            _ = if value.is_some() { self.missing.insert(volume) } else { self.missing.remove(&volume) };
        } else {
            replace(&mut self.others, key.to_owned(), value.map(<[u8]>::to_vec));
        }
    }

    /// A record that has no field of its own here.
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        parse(key, self.others.get(key).map(Vec::as_slice))
    }

    /// Whether such a record exists, whatever its value.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.others.contains_key(key)
    }

    /// The other records whose keys begin with `prefix`, by the rest of their keys.
    pub(crate) fn under<T: DeserializeOwned>(&self, prefix: &str) -> BTreeMap<String, T> {
        let record = |(key, value): (&String, &Vec<u8>)| {
            Some((key.strip_prefix(prefix)?.to_owned(), parse(key, Some(value))?))
        };
        self.others.iter().filter_map(record).collect()
    }

    /// The jobs that have not ended, oldest first.
    pub(crate) fn active_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values().filter(|job| job.report.state.is_active())
    }
}

fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

fn parse<T: DeserializeOwned>(key: &str, value: Option<&[u8]>) -> Option<T> {
    let parsed = serde_json::from_slice(value?);
    parsed
        .inspect_err(
            |error| tracing::error!(key, %error, "ignoring a placement record that cannot be parsed"),
        )
        .ok()
}
