//! The custom resources of Holdfast on Kubernetes.
//!
//! The custom resource definitions (CRDs) in `crds/` are generated from these types ([`definitions`]), descriptions included. A field
//! exists only if the operator implements it.
//!
//! | module | has |
//! |---|---|
//! | `cluster`, `volume`, `snapshot`, `gateway`, `site`, `replication`, `backup_plan`, `backup_source` | the resources |
//! | `backup`, `backup_target`, `maintenance`, `object_store`, `rdma` | parts of a `Cluster`: metadata backups; the buckets of volume backups; drains, jobs and the scrub; the bucket; RDMA devices |
//! | `node_access` | the part of a `Cluster` that limits nodes to the volumes of their pods |
//! | `stretch` | the zones of a `Cluster` in two data centers |
//! | `device_set`, `network` | parts of a `Cluster`: the devices of some nodes; the storage network |
//! | `condition`, `resources`, `toleration`, `exposure` | Kubernetes' own types: conditions, quantities, tolerations and Services |
//! | `option_fields` | the fields of a `Volume` that come from the table of volume options |
//! | `spelling` | other spellings of redundancies and sizes |

mod backup;
mod backup_plan;
mod backup_source;
mod backup_target;
mod cluster;
mod condition;
mod device_set;
mod exposure;
mod gateway;
mod maintenance;
mod network;
mod node_access;
mod object_store;
mod option_fields;
mod rdma;
mod replication;
mod resources;
mod site;
mod snapshot;
mod spelling;
mod stretch;
mod toleration;
mod volume;

pub use backup::Backup;
pub use backup_plan::{BackupPlan, BackupPlanSpec, BackupPlanStatus, PlannedClaim};
pub use backup_source::{BackupSource, BackupSourceSpec};
pub use backup_target::{BackupTarget, RestoreGrant};
pub use cluster::{
    Client, Cluster, ClusterPhase, ClusterSpec, ClusterStatus, Directory, Metadata, ReadCache, ReplicaStatus,
    Storage,
};
pub use condition::{Condition, set_condition};
pub use device_set::DeviceSet;
pub use exposure::{Exposure, ServiceType};
pub use gateway::{
    Export, ExportStatus, Gateway, GatewaySpec, GatewayStatus, NfsOptions, Protocol, S3Options, SmbOptions,
};
pub use maintenance::{DiskDrainStatus, DrainStatus, JobStatus, Scrub};
pub use network::Network;
pub use node_access::NodeAccess;
pub use object_store::ObjectStore;
pub use option_fields::OptionFields;
pub use rdma::Rdma;
pub use replication::{ReplicatedClaim, Replication, ReplicationSpec, ReplicationStatus, SiteRole};
pub use resources::{Quantity, Resources};
pub use site::{Replicator, Site, SiteSpec, SiteStatus};
pub use snapshot::{Snapshot, SnapshotMember, SnapshotPhase, SnapshotSpec, SnapshotStatus};
pub use stretch::Stretch;
pub use toleration::Toleration;
pub use volume::{
    AccessMode, RestoreSource, RollbackPhase, RollbackStatus, Volume, VolumePhase, VolumeSpec, VolumeStatus,
};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

/// The API group of all kinds.
pub const GROUP: &str = "holdfast.io";

/// All CRDs, as an API server accepts them.
pub fn definitions() -> [CustomResourceDefinition; 8] {
    [
        Cluster::crd(),
        Volume::crd(),
        Snapshot::crd(),
        Gateway::crd(),
        Site::crd(),
        Replication::crd(),
        BackupPlan::crd(),
        BackupSource::crd(),
    ]
    .map(|definition| {
        let mut document = serde_json::json!(definition);
        if definition.spec.names.kind == "Volume" {
            option_fields::add_to_schema(&mut document["spec"]["versions"][0]["schema"]["openAPIV3Schema"]);
        }
        if definition.spec.names.kind == "Cluster" {
            // Helm and Flux take a resource without a status for healthy.
            document["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]["default"] =
                serde_json::json!({"observedGeneration": 0});
        }
        // Deleting a definition deletes all its resources.
        document["metadata"]["annotations"] = serde_json::json!({
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "kustomize.toolkit.fluxcd.io/prune": "disabled",
        });
        join_lines(&mut document);
        serde_json::from_value(document).expect("it is still a definition")
    })
}

/// The files of `crds/`: their names and their YAML.
pub fn files() -> [(String, String); 8] {
    definitions().map(|definition| {
        let text = serde_yaml::to_string(&definition).expect("a definition is a document");
        (format!("{}.yaml", definition.spec.names.plural), text)
    })
}

/// Removes the line breaks that descriptions inherit from their doc comments.
fn join_lines(document: &mut serde_json::Value) {
    match document {
        serde_json::Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| match value {
            serde_json::Value::String(text) if name == "description" => *text = text.replace('\n', " "),
            value => join_lines(value),
        }),
        serde_json::Value::Array(values) => values.iter_mut().for_each(join_lines),
        _ => {}
    }
}

#[cfg(test)]
mod generated;
#[cfg(test)]
mod tests;
