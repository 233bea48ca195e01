//! The RDMA devices that a `Cluster` requests for its pods.

use serde::{Deserialize, Serialize};

/// Requests an RDMA device for the pods of the cluster. They then use RDMA among each other, and TCP when it fails.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rdma {
    /// The resource of an RDMA device plugin, for example `rdma/hca_shared_devices_a`. Each pod requests one and gets
    /// the capability `IPC_LOCK`. A pod stays pending on a node that lacks the resource.
    #[schemars(
        length(max = 317),
        regex(pattern = "^[a-z0-9]([-a-z0-9.]*[a-z0-9])?/[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$")
    )]
    pub resource: String,
    /// The NetworkAttachmentDefinition, as `NAME` or `NAMESPACE/NAME`, that gives each pod an IP address on the device.
    /// Default: none, which works only if the primary network of the pods is on the device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 317),
        regex(pattern = "^([a-z0-9]([-a-z0-9]*[a-z0-9])?/)?[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub network: Option<String>,
    /// The pods that get the device: `metadata`, `agent` or `client`. Default: all three.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 3), inner(regex(pattern = "^(metadata|agent|client)$")))]
    pub components: Vec<String>,
}
