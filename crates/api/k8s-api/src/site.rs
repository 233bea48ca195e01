//! The custom resource `Site`, and the Cluster's settings for the replicator.

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::condition::{Condition, condition_list};
use crate::{Exposure, Quantity, Resources, Toleration};

/// The settings of another site.
#[derive(CustomResource, KubeSchema, Clone, PartialEq, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "Site",
    namespaced,
    status = "SiteStatus",
    shortname = "hfsite",
    category = "holdfast",
    derive = "PartialEq",
    doc = "Another Holdfast cluster that is trusted for replication, and for nothing else. `kubectl holdfast site add` creates it from the other site's export.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a Site must be at most 63 characters long"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type=='Ready')].status"
    ),
    printcolumn(name = "Address", type_ = "string", json_path = ".spec.address"),
    printcolumn(name = "Contact", type_ = "date", json_path = ".status.lastContact"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct SiteSpec {
    /// ID of the other cluster.
    #[serde(rename = "clusterID")]
    #[schemars(regex(pattern = "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"))]
    pub cluster_id: String,
    /// Host and port of its replicator.
    #[schemars(length(max = 260), regex(pattern = "^[^ /]+:[0-9]+$"))]
    pub address: String,
    /// Its CA certificates, in PEM format.
    #[schemars(length(max = 65536))]
    pub ca_bundle: String,
    /// Bytes per second in each direction, for example `10Mi`. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bandwidth_limit: Option<Quantity>,
}

/// The observed state of the link to another site.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// A problem, and what to do about it. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// When the site last answered, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_contact: Option<String>,
    /// How far the site's clock is ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_skew_seconds: Option<i64>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true while the site answers, and `ClockSkew` while the
    /// clocks are more than a minute apart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}

/// The settings of the replicator.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Replicator {
    /// Set to true to replicate with other sites. Otherwise the replicator runs only for `backupTargets`, and has no Service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub enabled: bool,
    /// Settings of the Service through which other sites connect. Default: type `ClusterIP`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Exposure>,
    /// Name of the Secret with the keys of the encrypted volumes that are replicated, backed up or restored, in this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_secret: Option<String>,
    /// The role for the backup targets with `webIdentity`. Default: the one that the platform gives to the pod.
    #[serde(default, rename = "roleARN", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048), regex(pattern = "^arn:[!-~]+$"))]
    pub role_arn: Option<String>,
    /// The audience of the token for those targets. Default: `sts.amazonaws.com` with `roleARN`, and otherwise the platform's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    pub token_audience: Option<String>,
    /// Labels of the nodes on which the replicator can run. Default: all nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the replicator's pod. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub tolerations: Vec<Toleration>,
    /// Resource requests and limits. Default: requests of 100m CPU and 256Mi of memory.
    #[serde(default, skip_serializing_if = "Resources::is_default")]
    pub resources: Resources,
}
