//! `Cluster.spec.objectStore`: the bucket for cold data and recovery points.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::Quantity;

/// The S3 bucket for cold data and recovery points.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct ObjectStore {
    /// The bucket and a prefix that no other cluster uses, for example `s3://backups/holdfast`.
    #[schemars(
        length(max = 512),
        regex(pattern = "^s3://[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?$")
    )]
    pub bucket: String,
    /// Secret in the Cluster's namespace with the keys `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `recoveryKey`, and
    /// optionally `AWS_SESSION_TOKEN` and `ca.crt`. Keep a copy of `recoveryKey` outside the cluster: a rebuild needs it.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
    /// URL of the S3 server. Default: AWS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https?://[A-Za-z0-9._:\[\]-]+/?$"))]
    pub endpoint: Option<String>,
    /// Region of the bucket. Default: `us-east-1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = "^[A-Za-z0-9_-]+$"))]
    pub region: Option<String>,
    /// Put the bucket's name into the host name of `endpoint` instead of the path. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_hosted: Option<bool>,
    /// Trust the certificates in the Secret's key `ca.crt` instead of the public ones. Default: false.
    #[serde(default, rename = "privateCA", skip_serializing_if = "Option::is_none")]
    pub private_ca: Option<bool>,
    /// The most seconds of changes that a rebuild may lose, from 2 to 3600. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 3600))]
    pub rpo_seconds: Option<i64>,
    /// Space on each storage node for data that was read from the bucket. Default: 1Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_size: Option<Quantity>,
}
