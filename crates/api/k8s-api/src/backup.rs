//! `Cluster.spec.metadata.backup`: scheduled backups of the metadata.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Scheduled backups of the metadata. Each replica writes its own to the subdirectory `replica-N`.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, KubeSchema)]
#[x_kube(validation = Rule::new("!has(self.hostPath) || !has(self.claimName)").message("set only one of hostPath and claimName"))]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Directory on the node of each replica, for example `/var/backups/holdfast`. Set this or `claimName`;
    /// without either, no backups are written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), regex(pattern = "^/.+$"))]
    pub host_path: Option<String>,
    /// PersistentVolumeClaim in the Cluster's namespace. It must not be a Holdfast volume, and must be
    /// ReadWriteMany if there are several replicas. A replica cannot start while the claim cannot be mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub claim_name: Option<String>,
    /// Minutes between two backups, from 1 to 10080. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10080))]
    pub interval_minutes: Option<i64>,
    /// Number of backups that each replica keeps, from 1 to 1000. Default: 24.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub keep: Option<i64>,
}
