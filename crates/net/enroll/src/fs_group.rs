//! The request for a pod's `fsGroupChangePolicy`. Kubelet does not pass it to a CSI driver, and nodes have no rights in Kubernetes.

use std::io;

use serde::{Deserialize, Serialize};

use crate::KeyClient;

/// A pod on the caller's node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PodName {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PolicyRequest {
    pub(crate) fs_group_policy_of: PodName,
}

/// The operator's answer to a request for a pod's `fsGroupChangePolicy`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PolicyAnswer {
    /// `Always`, which is also the default.
    Always,
    /// `OnRootMismatch`.
    OnRootMismatch,
    /// The reason why it is unknown.
    Refused(String),
}

impl KeyClient {
    /// Asks for the policy of a pod on this node. The caller limits the time.
    #[border::boxed]
    pub async fn fs_group_policy(&self, pod: PodName) -> io::Result<PolicyAnswer> {
        let request = serde_json::to_vec(&PolicyRequest { fs_group_policy_of: pod })?;
        self.ask::<PolicyAnswer>(request).await.map_err(io::Error::other)
    }
}
