//! `Cluster.spec.objectStore`: the bucket for cold data and recovery points.

use std::collections::BTreeMap;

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
    /// With `webIdentity`, it needs no access key.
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
    /// Use temporary credentials for the pods' ServiceAccount instead of access keys. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web_identity: Option<bool>,
    /// The role that `webIdentity` assumes. Default: the one that the platform gives to the pods.
    #[serde(default, rename = "roleARN", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048), regex(pattern = "^arn:[!-~]+$"))]
    pub role_arn: Option<String>,
    /// The audience of the token of `webIdentity`. Default: `sts.amazonaws.com` with `roleARN`, and otherwise the platform's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    pub token_audience: Option<String>,
    /// URL of the STS server for `webIdentity`. Default: `endpoint`, or AWS STS in `region`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https?://[A-Za-z0-9._:\[\]-]+/?$"))]
    pub sts_endpoint: Option<String>,
    /// Annotations of the ServiceAccounts of the metadata replicas and the agents, for example `eks.amazonaws.com/role-arn`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_account_annotations: BTreeMap<String, String>,
    /// URL of an HTTP proxy for the S3 and STS servers, or `env` for the pods' `HTTPS_PROXY` and `NO_PROXY`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^(env|https?://[A-Za-z0-9._:\[\]-]+/?)$"))]
    pub proxy: Option<String>,
    /// Log in to `proxy` with the `USER:PASSWORD` in the Secret's key `proxyCredentials`. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_credentials: Option<bool>,
    /// The days for which deleted and overwritten data stays in the bucket, from 1 to 3650. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3650))]
    pub keep_deleted_days: Option<i64>,
    /// The most seconds of changes that a rebuild may lose, from 2 to 3600. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 3600))]
    pub rpo_seconds: Option<i64>,
    /// Space on each storage node for data that was read from the bucket. Default: 1Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_size: Option<Quantity>,
}
