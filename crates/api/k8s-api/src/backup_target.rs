//! `Cluster.spec.backupTargets`: the buckets for volume backups.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The pattern of a target's name.
pub(crate) const TARGET_NAME: &str = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$";

/// The pattern of a namespace in a grant.
const GRANTED_NAMESPACE: &str = "^([*]|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$";

/// A prefix of an S3 bucket for volume backups.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupTarget {
    /// The name by which StorageClasses, BackupPlans and restores refer to it.
    // With the prefix `backup-`, it names a volume of the replicator's pod.
    #[schemars(length(max = 56), regex(pattern = TARGET_NAME))]
    pub name: String,
    /// The bucket and a prefix that holds nothing else, for example `s3://backups/volumes`.
    #[schemars(
        length(max = 512),
        regex(pattern = "^s3://[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?$")
    )]
    pub bucket: String,
    /// Secret in the Cluster's namespace with the keys `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `backupKey`. Keep a
    /// copy of `backupKey` outside the cluster: no backup can be read without it.
    #[schemars(length(max = 253), regex(pattern = crate::gateway::DNS_NAME))]
    pub secret_name: String,
    /// Protect each backup with Object Lock for at least this long, for example `14d`, or `6mo` for six months.
    /// Default: no lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16), regex(pattern = "^[0-9]+[mhdw]$|^([0-9]+(s|m|min|h|d|w|mo|y))+$"))]
    pub lock: Option<String>,
    /// The most bytes per second that all its backups upload together, for example `50Mi`. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16), regex(pattern = "^[0-9]+(Ki|Mi|Gi)$"))]
    pub bandwidth: Option<String>,
    /// Set to true to use the target only for restores. Nothing in the bucket is then written, deleted or locked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Lets the claims of a namespace restore the backups of another one through a `BackupSource`. Without a grant, a namespace gets
    /// only its own backups: not those of an earlier namespace with its name, and none at all from a `readOnly` target. For a cluster
    /// that is rebuilt, `{to: "*"}` gives each namespace the backups of its name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub restore_grants: Vec<RestoreGrant>,
    /// URL of the S3 server. Default: AWS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https?://[A-Za-z0-9._:\[\]-]+/?$"))]
    pub endpoint: Option<String>,
    /// Region of the bucket. Default: `us-east-1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = "^[A-Za-z0-9_-]+$"))]
    pub region: Option<String>,
    /// Set to true to put the bucket's name into the host name of `endpoint` instead of the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub virtual_hosted: bool,
    /// Set to true to trust the certificates in the Secret's key `ca.crt` instead of the public ones.
    #[serde(default, rename = "privateCA", skip_serializing_if = "std::ops::Not::not")]
    pub private_ca: bool,
    /// Set to true to use temporary credentials for the replicator's ServiceAccount instead of access keys. See
    /// `replicator.roleARN`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub web_identity: bool,
    /// URL of the STS server for `webIdentity`. Default: `endpoint`, or AWS STS in `region`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https?://[A-Za-z0-9._:\[\]-]+/?$"))]
    pub sts_endpoint: Option<String>,
    /// URL of an HTTP proxy for the S3 and STS servers, or `env` for the pod's `HTTPS_PROXY` and `NO_PROXY`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^(env|https?://[A-Za-z0-9._:\[\]-]+/?)$"))]
    pub proxy: Option<String>,
    /// Set to true to log in to `proxy` with the `USER:PASSWORD` in the Secret's key `proxyCredentials`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxy_credentials: bool,
}

/// The permission to restore the backups of a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestoreGrant {
    /// The namespace that was backed up, or `*` for all. Default: the one with the same name as the namespace that restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = GRANTED_NAMESPACE))]
    pub from: Option<String>,
    /// The namespace that may restore, or `*` for all.
    #[schemars(length(max = 63), regex(pattern = GRANTED_NAMESPACE))]
    pub to: String,
}

impl BackupTarget {
    /// Whether a grant gives the namespace `to` the backups of every namespace that has had the name `from`.
    pub fn grants(&self, from: &str, to: &str) -> bool {
        let matches = |pattern: &str, namespace: &str| pattern == "*" || pattern == namespace;
        let covers = |grant: &RestoreGrant| {
            matches(&grant.to, to) && matches(grant.from.as_deref().unwrap_or(to), from)
        };
        self.restore_grants.iter().any(covers)
    }
}
