//! The part of the metadata service's status report that the operator reads.
//!
//! The states and the replica entries are the types of the crate `status`. The structs around them are a subset of
//! [`status::Report`], which has many required fields that the operator does not use. A report that fails to parse
//! stalls a rollout, so the operator must not depend on those fields being present in other releases.

use std::collections::{BTreeMap, HashMap};

use serde::Deserialize;
use status::admin::{JobReport, NodeReport};
use status::node_access::EnforcementWait;
use status::partitions::PartitionsReport;
use status::problem::Problem;
use status::{DiskState, ReplicaReport, UpState};
use types::DeviceClass;
use uuid::Uuid;

/// A subset of [`status::Report`].
#[derive(Clone, PartialEq, Debug, Deserialize)]
pub struct Report {
    /// The release of the metadata service.
    pub version: String,
    /// Whether the cluster is usable.
    pub state: UpState,
    /// Why the cluster is not ready, or a warning if it is.
    #[serde(default)]
    pub why: Option<String>,
    /// The same with codes. Releases 0.1 and 0.2 report none.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// The replication state of file data.
    #[serde(default)]
    pub data: Data,
    /// All disks.
    #[serde(default)]
    pub disks: Vec<Disk>,
    /// The metadata service.
    #[serde(default)]
    pub metadata: Option<Metadata>,
    /// Jobs and drained disks.
    #[serde(default)]
    pub placement: Placement,
    /// The bucket, if there is one.
    #[serde(default)]
    pub bucket: Option<super::bucket::Bucket>,
    /// The leader's memory. Release 0.3 does not send it.
    #[serde(default)]
    pub sizing: Option<status::sizing::SizingReport>,
}

/// A subset of [`status::admin::PlacementReport`].
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// The jobs that have not ended.
    pub jobs: Vec<JobReport>,
    /// Disks that are being drained.
    pub draining_disks: Vec<Uuid>,
    /// Disks that are drained and kept empty.
    pub drained_disks: Vec<Uuid>,
    /// The storage nodes.
    pub nodes: Vec<NodeReport>,
    /// The spot and tainted nodes.
    pub marked_nodes: Vec<status::marks::MarkedNode>,
    /// The state of stretch mode, if it is on.
    pub stretch: Option<Box<status::stretch::StretchReport>>,
    /// The failures that all files survive. Release 0.4 does not send it.
    pub survival: Option<status::survival::Survival>,
}

/// A subset of [`status::MetadataReport`].
#[derive(Clone, PartialEq, Debug, Deserialize)]
pub struct Metadata {
    /// The log index of the last entry in the rows.
    #[serde(default)]
    pub applied: u64,
    /// The members of the Raft group.
    #[serde(default)]
    pub replicas: Vec<ReplicaReport>,
    /// The committed feature level. Release 0.1 reports none, which means 0.
    #[serde(default)]
    pub feature_level: u32,
    /// The highest feature level that the leader supports.
    #[serde(default)]
    pub supported_level: u32,
    /// The rest of the rollback window, if nothing else holds the level back.
    #[serde(default)]
    pub rollback_seconds: Option<u64>,
    /// The partitions, if there is more than one. `replicas` describes partition 0.
    #[serde(default)]
    pub partitions: Option<PartitionsReport>,
    /// The limits of nodes to their volumes. Release 0.3 reports none.
    #[serde(default)]
    pub node_access: Option<status::node_access::NodeAccessReport>,
}

/// A subset of [`status::DataReport`].
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Data {
    /// The copies that the worst-off data should have.
    pub copies: u64,
    /// The copies that it has.
    pub copies_now: u64,
    /// Some data is under-replicated.
    pub at_risk: bool,
    /// The number of placement group slots that are being rebuilt.
    pub slots_filling: u64,
    /// The number of slots whose disk is away.
    pub slots_absent: u64,
    /// Bytes copied so far to the slots that are being rebuilt.
    pub fill_done_bytes: u64,
    /// Bytes that these slots lacked.
    pub fill_total_bytes: u64,
    /// Bytes that this leader has copied to slots.
    pub filled_bytes: u64,
    /// The placement groups that should have several copies and have exactly one.
    pub groups_on_last_copy: u64,
}

/// A subset of [`status::DiskReport`].
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// The disk's ID.
    pub uuid: Uuid,
    /// The disk's node.
    pub node: Option<String>,
    /// Its device class.
    pub class: Option<String>,
    /// The disk's health.
    pub state: Option<DiskState>,
    /// The capacity for data.
    pub data_bytes: u64,
    /// The unused part of that capacity.
    pub free_bytes: u64,
    /// The further capacity that a disk file leaves to other programs for now.
    pub ceded_bytes: u64,
    /// The number of fragments on it.
    pub fragments: u64,
}

impl Disk {
    /// Whether its usage is known. A disk that is away reports no free space, but is not full.
    pub fn is_measured(&self) -> bool {
        self.state != Some(DiskState::Away) || self.free_bytes > 0
    }
}

impl Report {
    /// The mode of node access that is in effect, as the Cluster's spec spells it.
    pub fn access_mode(&self) -> Option<String> {
        let access = self.metadata.as_ref()?.node_access.as_ref().filter(|access| access.mode.is_some())?;
        Some(if access.is_audit() { "Audit" } else { "Enforce" }.to_owned())
    }

    /// What keeps an upgraded cluster from enforcing node access by itself, if somebody has to act on it.
    pub fn enforcement_obstacle(&self) -> Option<EnforcementWait> {
        let wait = self.metadata.as_ref()?.node_access.as_ref()?.enforcement_waits_for?;
        matches!(wait, EnforcementWait::Refusals).then_some(wait)
    }

    /// Whether the state is `failed` only because of volumes with one copy, whose owners have accepted that they fail with a disk.
    pub fn lacks_only_single_copies(&self) -> bool {
        self.state == UpState::Failed && (self.data.copies_now, self.data.copies) == (0, 1)
    }

    /// The free space of the disks whose usage is known.
    pub fn free_space(&self) -> FreeSpace {
        let mut free = FreeSpace::default();
        for disk in self.disks.iter().filter(|disk| disk.is_measured()) {
            let class = disk.class.as_deref().and_then(DeviceClass::parse);
            for node in [None].into_iter().chain(disk.node.clone().map(Some)) {
                *free.0.entry(node).or_default().entry(class).or_default() += disk.free_bytes;
            }
        }
        free
    }
}

/// Raw free bytes, before replication, by node and class. The node `None` stands for the whole cluster.
#[derive(Default, Debug)]
pub struct FreeSpace(HashMap<Option<String>, BTreeMap<Option<DeviceClass>, u64>>);

impl FreeSpace {
    /// The free bytes of a node or of all nodes, on disks of these classes or else on all. `None` if they are unknown.
    pub fn of(&self, node: Option<&str>, classes: &[DeviceClass]) -> Option<u64> {
        let is_used = |class: Option<DeviceClass>| {
            classes.is_empty() || class.is_some_and(|class| classes.contains(&class))
        };
        let by_class = self.0.get(&node.map(str::to_owned))?;
        Some(by_class.iter().filter(|(class, _)| is_used(**class)).map(|(_, bytes)| bytes).sum())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use status::admin::PlacementReport;
    use status::{DataReport, DiskReport, DiskState, ReplicaState, UpState};
    use uuid::Uuid;

    use super::{Data, Disk, Placement, Report};

    #[test]
    fn free_space_is_added_up_by_node_and_class() {
        use types::DeviceClass::{Hdd, Nvme, Ssd};
        let disk = |node: &str, class: &str, state: &str, free: u64| json!({"node": node, "class": class, "state": state, "free_bytes": free});
        let disks = [
            disk("a", "ssd", "ok", 1),
            disk("a", "hdd", "ok", 2),
            disk("b", "ssd", "ok", 4),
            disk("c", "ssd", "away", 0),
        ];
        let report = json!({"version": "0", "state": "ready", "disks": disks});
        let free = serde_json::from_value::<Report>(report).expect("a report").free_space();
        assert_eq!(["a", "b", "c"].map(|node| free.of(Some(node), &[])), [Some(3), Some(4), None]);
        let classes: [&[_]; 4] = [&[], &[Ssd], &[Ssd, Hdd], &[Nvme]];
        assert_eq!(classes.map(|classes| free.of(None, classes)), [7, 5, 7, 0].map(Some));
        assert_eq!(free.of(Some("a"), &[Hdd]), Some(2));
    }

    #[test]
    fn a_disk_that_is_away_does_not_count_as_full() {
        let warning = |state: &str| {
            let disks = json!([{"state": "ok", "data_bytes": 1 << 30, "free_bytes": 1 << 29},
                {"state": state, "data_bytes": 1u64 << 40, "free_bytes": 0}]);
            let report = serde_json::from_value(json!({"version": "0", "state": "ready", "disks": disks}));
            crate::cluster::advice::capacity_warning(&report.expect("a report"))
        };
        assert!(warning("ok").is_some());
        assert_eq!(warning("away"), None);
    }

    #[test]
    fn the_subsets_use_the_field_names_of_the_full_report() {
        let data = DataReport {
            copies: 5,
            copies_now: 4,
            at_risk: true,
            slots_filling: 3,
            groups_on_last_copy: 2,
            slots_absent: 6,
            fill_done_bytes: 7,
            fill_total_bytes: 8,
            filled_bytes: 9,
            ..DataReport::default()
        };
        let read: Data = serde_json::from_value(json!(data)).expect("data");
        assert_eq!(
            read,
            Data {
                copies: 5,
                copies_now: 4,
                at_risk: true,
                slots_filling: 3,
                groups_on_last_copy: 2,
                slots_absent: 6,
                fill_done_bytes: 7,
                fill_total_bytes: 8,
                filled_bytes: 9
            }
        );
        let (jobs, draining_disks, drained_disks) =
            (vec![crate::progress::tests::job()], vec![Uuid::nil()], vec![Uuid::max()]);
        let expected = Placement {
            jobs: jobs.clone(),
            draining_disks: draining_disks.clone(),
            drained_disks: drained_disks.clone(),
            ..Placement::default()
        };
        let placement = PlacementReport { jobs, draining_disks, drained_disks, ..PlacementReport::default() };
        assert_eq!(serde_json::from_value::<Placement>(json!(placement)).expect("placement"), expected);
        let disk = DiskReport {
            uuid: Uuid::max(),
            node: Some("a".into()),
            path: "/dev/sdb".into(),
            device: None,
            class: Some("ssd".into()),
            state: DiskState::Filling,
            data_bytes: 9,
            free_bytes: 4,
            withheld_bytes: 0,
            ceded_bytes: 2,
            fragments: 3,
            checkpoints: 0,
            hung: false,
        };
        let read: Disk = serde_json::from_value(json!(disk)).expect("a disk");
        assert_eq!(
            read,
            Disk {
                uuid: disk.uuid,
                ceded_bytes: 2,
                node: disk.node,
                class: disk.class,
                state: Some(disk.state),
                data_bytes: 9,
                free_bytes: 4,
                fragments: 3
            }
        );
    }

    #[test]
    fn reports_of_older_and_newer_releases_parse() {
        let older: Report = serde_json::from_value(json!({"version": "0", "state": "ready"})).expect("older");
        assert_eq!((older.state, older.disks.len(), older.metadata), (UpState::Ready, 0, None));
        let newer: Report = serde_json::from_value(json!({
            "version": "9", "state": "new", "new": 1,
            "disks": [{"state": "new", "new": 1}],
            "metadata": {"replicas": [{"id": "a", "address": "", "state": "new", "new": 1}]},
        }))
        .expect("newer");
        assert_eq!((newer.state, newer.disks[0].state), (UpState::Unknown, Some(DiskState::Unknown)));
        assert_eq!(newer.metadata.expect("metadata").replicas[0].state, ReplicaState::Unknown);
    }
}
