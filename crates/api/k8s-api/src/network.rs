//! The storage network of a `Cluster`.

use serde::{Deserialize, Serialize};

/// A second network for file data, which Multus attaches to the pods. While it fails, file data uses the pod network.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Network {
    /// The NetworkAttachmentDefinition, as `NAME` or `NAMESPACE/NAME`. A pod does not start where it cannot be attached.
    #[schemars(
        length(max = 317),
        regex(pattern = "^([a-z0-9]([-a-z0-9]*[a-z0-9])?/)?[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub attachment: String,
    /// The range of the addresses that the pods get in it, for example `192.168.50.0/24`.
    #[schemars(length(max = 49), regex(pattern = "^[0-9a-fA-F.:]+/[0-9]+$"))]
    pub cidr: String,
    /// The pods that are attached: `agent`, `client`, `gateway` or `replicator`. Agents always are. Default: all four.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4), inner(regex(pattern = "^(agent|client|gateway|replicator)$")))]
    pub components: Vec<String>,
}
