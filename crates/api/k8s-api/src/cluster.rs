//! The custom resource `Cluster`: the metadata service, the storage nodes, and the clients of all nodes.

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::condition::{Condition, condition_list};
use crate::spelling::{self, cel_is_size};
use crate::{Backup, DiskDrainStatus, DrainStatus, JobStatus, Quantity, Resources, Scrub, Toleration};

/// The desired state of a cluster. All fields are optional.
#[derive(CustomResource, KubeSchema, Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "Cluster",
    namespaced,
    status = "ClusterStatus",
    shortname = "hfc",
    category = "holdfast",
    derive = "PartialEq",
    derive = "Default",
    doc = "A Holdfast storage cluster: the metadata service, the storage agents and the clients on the nodes of this Kubernetes cluster.",
    validation = Rule::new("self.metadata.name.size() <= 40").message("the name of a Cluster must be at most 40 characters long"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Nodes", type_ = "string", json_path = ".status.nodes"),
    printcolumn(name = "Metadata", type_ = "string", json_path = ".status.metadata"),
    printcolumn(name = "Capacity", type_ = "string", json_path = ".status.capacity"),
    printcolumn(name = "Used", type_ = "string", json_path = ".status.used"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("has(self.clusterID) == has(oldSelf.clusterID) && (!has(self.clusterID) || self.clusterID == oldSelf.clusterID)")
        .message("clusterID cannot be changed: it identifies the data that is stored on the nodes"),
    validation = Rule::new(format!("!has(self.storage) || !has(self.storage.directory) || !has(self.storage.directory.size) || ({})", cel_is_size("self.storage.directory.size")))
        .message("storage.directory.size must be a size greater than 0, for example 100Gi"),
    validation = Rule::new("!has(self.metadata) || !has(self.metadata.replicas) || self.metadata.replicas in [1, 3, 5]")
        .message("metadata.replicas must be 1, 3 or 5"),
    validation = Rule::new("!has(self.metadata) || !has(self.metadata.servers) || (has(self.metadata.replicas) ? self.metadata.replicas > 1 && self.metadata.servers % self.metadata.replicas == 0 : self.metadata.servers % 3 == 0)")
        .message("metadata.servers must be a multiple of metadata.replicas, which must then be 3 (the default) or 5"),
    validation = Rule::new("!has(self.metadata) || !has(self.metadata.servers) || !has(self.stretch)")
        .message("metadata.servers cannot be combined with stretch"),
    validation = Rule::new("!has(self.backupTargets) || self.backupTargets.all(a, self.backupTargets.exists_one(b, b.name == a.name))")
        .message("each of backupTargets needs a name of its own"),
)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSpec {
    /// Container image of the metadata, agent and client pods. Default: the operator's image. When an upgrade can no longer be
    /// rolled back, the operator enters its image here, so that an older operator keeps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,

    /// Number of data copies, each on a different node, for volumes that set none: `replica:1` to
    /// `replica:8`. Default: one copy per storage node, up to 3. When the number rises, existing volumes follow it up to 3;
    /// they never lose a copy.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::redundancy")]
    #[schemars(regex(pattern = "(?i)^ *replicas? *[:=-]? *[1-8] *$"))]
    pub redundancy: Option<String>,

    /// Class of the disks for new volumes that set no `deviceClass`: `nvme`, `ssd` or `hdd`. Existing volumes keep
    /// theirs. Default: any disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(nvme|ssd|hdd)$"))]
    pub device_class: Option<String>,

    /// The `status.clusterID` of a previous cluster whose data to adopt. Immutable. Default: the previous
    /// cluster if exactly one left data, or a new ID if none did.
    #[serde(rename = "clusterID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"))]
    pub cluster_id: Option<String>,

    /// Directory on each node for the disk file, certificates and caches. It cannot change once the cluster has started.
    /// Default: `/var/lib/holdfast`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(/\.?[^/.:][^/:]*)+/?$"))]
    pub data_dir: Option<String>,

    /// Directory on each node for new metadata replicas. Existing replicas stay where they are. Default: `dataDir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(/\.?[^/.:][^/:]*)+/?$"))]
    pub metadata_dir: Option<String>,

    /// Accept directories that are in memory, although a reboot erases them. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_volatile: Option<bool>,

    /// How long the feature level stays after an upgrade, so that it can be rolled back: for example `0s`, `30min`, `12h`
    /// or `2d`. Default: `1h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(
        pattern = "^[0-9]{1,4}(s|min|h|d)$|^[0-9]{1,4}(h[0-9]{1,2}m|(h[0-9]{1,2})?m[0-9]{1,2}s)$"
    ))]
    pub rollback_window: Option<String>,

    /// Settings of the metadata service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Metadata>,

    /// Settings of the storage nodes and their agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,

    /// Two data centers with a witness. The default redundancy is then `replica:4`, and there are five metadata replicas.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stretch: Option<crate::Stretch>,

    /// Settings of the scrub, which reads all data regularly to find and repair bad copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<Scrub>,

    /// The S3 bucket for cold data and recovery points. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_store: Option<crate::ObjectStore>,

    /// The buckets for volume backups. With at least one, the replicator runs. Removing a target deletes no backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub backup_targets: Vec<crate::BackupTarget>,

    /// Settings of the clients. One client serves all mounts on its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<Client>,

    /// Limits each node to the volumes of its pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_access: Option<crate::NodeAccess>,

    /// A separate network for file data. Default: the pod network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<crate::Network>,

    /// The RDMA devices to request for the pods. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rdma: Option<crate::Rdma>,

    /// Settings of the replicator, which exchanges snapshots with other sites, and takes and restores volume backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicator: Option<crate::Replicator>,

    /// Whether metadata pods and agents get the capability `SYS_RESOURCE`. With it, they never wait for the dirty pages of a
    /// block volume, which only they can store. Set it to false if a policy or the runtime forbids it. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub io_flusher: Option<bool>,

    /// Set to `status.clusterID` to erase all data of this cluster. This cannot be undone. Deleting the
    /// Cluster, the Helm release or the namespace does not erase data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erase: Option<String>,
}

/// Settings of the metadata service.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Metadata {
    /// Number of replicas, each on a different node: 1, 3 or 5. Three tolerate one node failure, and five
    /// tolerate two. Default: 3 if three nodes are eligible, otherwise 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i64>,
    /// Number of partitions, from 1 to 16. Each is a Raft group with some of the volumes, and the claims of a namespace share
    /// one. It cannot be lower than the number in use, and existing volumes do not move. Default: 1, or the number that
    /// the cluster already has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 16))]
    pub partitions: Option<i64>,
    /// Number of servers: a multiple of `replicas`, up to 48. They form sets of `replicas` servers, and each partition lives
    /// on one set, so `partitions` must be at least the number of sets. Partitions move while they are in use. Default: one
    /// set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 3, max = 48))]
    pub servers: Option<i64>,
    /// Labels of the nodes on which new replicas can be placed. Default: all nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the metadata pods. Default: tolerate all taints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub tolerations: Option<Vec<Toleration>>,
    /// Priority class of the metadata pods. Default: `system-cluster-critical`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    /// Worker threads of each replica, from 2 to 256. Default: the cores that it may use, from 2 to 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 256))]
    pub threads: Option<i64>,
    /// Memory budget of each replica for buffers and caches, from `64Mi` to `1Ti`. It also raises the default memory
    /// request. Default: chosen from the threads, the node's RAM and the memory limit.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::optional_size")]
    pub memory: Option<Quantity>,
    /// Resource requests and limits of each replica. Default: requests of 100m CPU and 256Mi of memory. Without a memory
    /// request or limit here, the operator raises the request as the cache fills.
    #[serde(default, skip_serializing_if = "Resources::is_default")]
    pub resources: Resources,
    /// Scheduled backups of the metadata. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
}

/// Settings of the storage nodes.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Storage {
    /// Labels of the nodes that store data. Default: all nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Paths of block devices, preferably under `/dev/disk/by-id`. Each node uses the listed devices that it
    /// has and that are blank. Devices with other data are skipped and reported in the status.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[schemars(inner(regex(pattern = "^/dev/.+$")))]
    pub devices: Vec<String>,
    /// Block devices by node, pattern and size, beside those of `devices`. A device belongs to the first set that accepts it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub device_sets: Vec<crate::DeviceSet>,
    /// The disk file under `dataDir` on each storage node. It is used when `devices` and `deviceSets` are empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<Directory>,
    /// Disks to move all data off and keep empty: disk IDs, or node names for all disks of a node. A disk
    /// stores data again when its entry is removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drain: Vec<String>,
    /// Tolerations of the agent pods. Default: tolerate all taints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub tolerations: Option<Vec<Toleration>>,
    /// Priority class of the agent pods. Default: `system-node-critical`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    /// Worker threads of each agent, from 2 to 256. Default: the cores that it may use, from 2 to 32.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 256))]
    pub threads: Option<i64>,
    /// Memory budget of each agent for buffers and caches, from `64Mi` to `1Ti`. It also raises the default memory
    /// request. Default: chosen from the threads, the node's RAM and the memory limit.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::optional_size")]
    pub memory: Option<Quantity>,
    /// Resource requests and limits of each agent. Default: requests of 100m CPU and 128Mi of memory. Without a memory
    /// request or limit here, the operator raises the request with the data on the node.
    #[serde(default, skip_serializing_if = "Resources::is_default")]
    pub resources: Resources,
}

/// The disk file under `dataDir` on each storage node.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Directory {
    /// Size of the file, for example `100Gi`; allocated immediately. Default: grow on demand, up to half of
    /// the space that was free when the file was created.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::optional_size")]
    pub size: Option<Quantity>,
    /// Share of its filesystem that a file without a `size` leaves free. Set it to kubelet's eviction threshold.
    /// Default: `15%`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9]{1,2}%$"))]
    pub keep_free: Option<String>,
}

/// Settings of the clients, which serve mounts.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Client {
    /// Space on each node for copies of the large files of read-only clones, for example `50Gi`. Pods read the copies at the
    /// speed of the node's disk. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_cache: Option<Quantity>,
    /// A cache on each node's own disk for the data that its pods read. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_cache: Option<ReadCache>,
    /// Labels of the nodes that can mount volumes. Default: all nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the client pods. Default: tolerate all taints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub tolerations: Option<Vec<Toleration>>,
    /// Priority class of the client pods. Default: `system-node-critical`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    /// Worker threads of each client, from 2 to 256. Default: the cores that it may use, from 2 to 32.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 256))]
    pub threads: Option<i64>,
    /// Memory budget of each client for buffers and caches, from `64Mi` to `1Ti`. It also raises the default memory
    /// request. Default: chosen from the threads, the node's RAM and the memory limit.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::optional_size")]
    pub memory: Option<Quantity>,
    /// Resource requests and limits of each client. Default: requests of 100m CPU and 256Mi of memory.
    #[serde(default, skip_serializing_if = "Resources::is_default")]
    pub resources: Resources,
}

/// The read cache of each client.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReadCache {
    /// Size of the cache on each node, for example `200Gi`; at least `64Mi`. Default: no cache.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::optional_size")]
    pub size: Option<Quantity>,
    /// Directory on each node in which the cache is stored, for example `/mnt/nvme`. To free its space, remove `size` before
    /// you remove or change this field. Default: `client` in `dataDir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_path: Option<String>,
}

/// The observed state of a cluster.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Summary of the state. `Pending` needs your action, `Creating` is the first start, `Degraded` still
    /// serves but has a problem, and `Updating` means that pods are being replaced.
    #[serde(default)]
    pub phase: ClusterPhase,
    /// Human-readable description of the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// What to do about the state. Absent if no action is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_action: Option<String>,
    /// Unique ID of the cluster, which is also recorded with its data on the nodes.
    #[serde(rename = "clusterID", default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Holdfast version of the metadata service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Redundancy of new volumes that set none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redundancy: Option<String>,
    /// Serving and desired metadata replicas, for example `3/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
    /// State of each metadata replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metadata_replicas: Vec<ReplicaStatus>,
    /// Node of the metadata leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata_node: Option<String>,
    /// Number of metadata partitions in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata_partitions: Option<i64>,
    /// The `spec.nodeAccess.mode` that is in effect: `Enforce` or `Audit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_access: Option<String>,
    /// Working and desired storage nodes, for example `3/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<String>,
    /// Raw capacity of all disks, before replication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<String>,
    /// Raw space in use on the disks that are not away, including all copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<String>,
    /// Names of up to 20 volumes that have no Volume resource. Their data is kept; create a Volume with the
    /// same name to adopt it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmanaged_volumes: Vec<String>,
    /// Nodes with data or metadata that are cordoned or marked for removal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drains: Vec<DrainStatus>,
    /// Disks that the operator drains because of `spec.storage.drain`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk_drains: Vec<DiskDrainStatus>,
    /// Jobs that are moving data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobStatus>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true while the cluster serves all data,
    /// including in the `Degraded` and `Updating` phases. `DrainWaiting` is true while a drain has to wait.
    /// `RollbackPossible` is true from the start of an upgrade until its feature level is raised.
    /// `SpotNodesAvoided` and `MetadataSurvivesZoneLoss` are false while data or metadata is placed at risk.
    /// `MemoryRequestsFit` is false while a node lacks the room to raise a memory request.
    /// `Reconciling` exists while pods are being created or replaced, and `Stalled` while the spec needs your action.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}

/// The observed state of a metadata replica.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaStatus {
    /// Name of the replica's pod.
    pub pod: String,
    /// Its set of servers. Absent for set 0, which has partition 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set: Option<i64>,
    /// Node that stores the replica's data. Absent while no node is available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// `leads` (leader), `follows` (voting follower), `learns` (catching up, no vote yet) or `away`
    /// (unreachable from the leader).
    pub state: String,
    /// Number of log entries by which the replica lags. Absent if the lag is small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<i64>,
}

/// The phase of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub enum ClusterPhase {
    /// A prerequisite is missing that the operator cannot create.
    #[default]
    Pending,
    /// The components are starting for the first time.
    Creating,
    /// The cluster serves and is healthy.
    Ready,
    /// The cluster serves, but has a problem.
    Degraded,
    /// Pods are being replaced one at a time.
    Updating,
    /// The data is being erased.
    Erasing,
    /// The data has been erased.
    Erased,
}

impl std::fmt::Display for ClusterPhase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}
