//! How a gateway or the replicator is exposed to the network.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings of a Service.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Exposure {
    /// Type of the Service. Machines outside Kubernetes need `LoadBalancer` or `NodePort`.
    #[serde(default)]
    pub r#type: ServiceType,
    /// Annotations of the Service, for example to choose the load balancer's address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// The type of a Service.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// An address inside the Kubernetes cluster.
    #[default]
    ClusterIP,
    /// A port of the nodes.
    NodePort,
    /// An address of a load balancer.
    LoadBalancer,
}
