//! The zones of a `Cluster` that spans two data centers.

use serde::{Deserialize, Serialize};

/// Spans the cluster over two data centers, so that it continues when either of them, or the link between them, fails. Zones are
/// values of the node label `topology.kubernetes.io/zone`.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Stretch {
    /// The two data centers. Each needs two nodes, and gets two metadata replicas and two copies of the data. Agents run only here.
    #[schemars(length(min = 2, max = 2), inner(length(min = 1, max = 63)))]
    pub zones: Vec<String>,
    /// The zone of the witness, the fifth metadata replica. It needs one node, and stores no file data on disks, but it has all
    /// metadata, including names and small files.
    #[schemars(length(min = 1, max = 63))]
    pub witness_zone: String,
}
