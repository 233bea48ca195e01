//! The part of a `Cluster` that limits each node to the volumes of its pods.

use serde::{Deserialize, Serialize};

/// Limits each node to the volumes whose claims its pods use.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeAccess {
    /// `Enforce` refuses a node all other volumes, and `Audit` only reports what would be refused. Default: `Enforce`; a
    /// cluster that had volumes under release 0.3 or earlier first audits until an hour has passed without a refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(Enforce|Audit)$"))]
    pub mode: Option<String>,
    /// Names of the nodes that may open any volume, for example to mount volumes without a pod. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 253)))]
    pub exempt_nodes: Vec<String>,
}
