//! The nodes that may run the control plane, by labels that a kubelet cannot give itself.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use identity::{Name, Role};
use k8s_openapi::api::core::v1::{Node, PodSpec, Toleration};
use kube::{Api, Client, ResourceExt};

use crate::api::ApiError;
use crate::cache::Cache;

/// The admission plugin NodeRestriction keeps kubelets from setting the labels of this domain and its subdomains.
const RESTRICTED: &str = "node-restriction.kubernetes.io";

/// The labels of the trusted nodes. Without any, all nodes are trusted.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TrustedNodes(BTreeMap<String, String>);

/// Why a pod gets no certificate.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The pod's node lacks a label, or does not exist.
    #[error(
        "node {node} is not trusted to run this pod: it lacks the label {labels} (chart value trustedNodeSelector)"
    )]
    Untrusted {
        /// The node's name.
        node: String,
        /// The selector.
        labels: TrustedNodes,
    },
    /// The node could not be read.
    #[error(transparent)]
    Api(#[from] ApiError),
}

impl TrustedNodes {
    /// Reads `KEY=VALUE` pairs, separated by commas.
    pub fn parse(text: &str) -> anyhow::Result<TrustedNodes> {
        let mut labels = BTreeMap::new();
        for label in text.split(',').map(str::trim).filter(|label| !label.is_empty()) {
            let (key, value) =
                label.split_once('=').with_context(|| format!("{label:?} is not KEY=VALUE"))?;
            let subdomain = key.split_once('/').and_then(|(domain, _)| domain.strip_suffix(RESTRICTED));
            ensure!(
                subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.')),
                "a kubelet could give itself the label {key}; use one under {RESTRICTED}/"
            );
            labels.insert(key.to_owned(), value.to_owned());
        }
        Ok(TrustedNodes(labels))
    }

    /// Whether all nodes are trusted.
    pub fn is_all(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a node is trusted.
    pub fn includes(&self, node: &Node) -> bool {
        self.are_in(node.labels())
    }

    /// Whether the labels of a node, or a node selector, contain all of these.
    pub fn are_in(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|(key, value)| labels.get(key) == Some(value))
    }

    /// Whether one of the labels has this key, which may then also be that of a taint.
    pub fn has_key(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Keeps a pod on the trusted nodes.
    pub fn confine(&self, pod: &mut PodSpec) {
        if !self.is_all() {
            pod.node_selector.get_or_insert_default().extend(self.0.clone());
        }
    }

    /// Lets a pod run on nodes that are reserved by a taint with the key of a label.
    pub fn tolerate(&self, pod: &mut PodSpec) {
        for key in self.0.keys() {
            let (key, operator) = (Some(key.clone()), Some("Exists".to_owned()));
            pod.tolerations.get_or_insert_default().push(Toleration {
                key,
                operator,
                ..Toleration::default()
            });
        }
    }

    /// Checks that a pod may have the certificate `name`. The node in the name must come from the pod's token.
    ///
    /// A metadata replica that shows its `present` certificate may renew it on any node. It has all metadata already, and its
    /// group would lose a vote when the certificate expires. Its token ends with its pod, when the replica has moved.
    pub async fn check(
        &self,
        name: &Name,
        present: Option<&Name>,
        client: &Client,
    ) -> Result<(), TrustError> {
        let is_replica = name.role == Role::Metadata && present == Some(name);
        if self.is_all() || is_replica || !matches!(name.role, Role::Metadata | Role::Replicator) {
            return Ok(());
        }
        // A standby operator has no cache of the nodes, and a label that was just removed must not count.
        match Cache::<Node>::new(Api::all(client.clone()), None).read(&name.node).await? {
            Some(node) if self.includes(&node) => Ok(()),
            _ => Err(TrustError::Untrusted { node: name.node.clone(), labels: self.clone() }),
        }
    }
}

/// The labels as `kubectl label` takes them.
impl std::fmt::Display for TrustedNodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let labels: Vec<String> = self.0.iter().map(|(key, value)| format!("{key}={value}")).collect();
        f.write_str(&labels.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use identity::{Name, Role};
    use serde_json::json;

    use super::{TrustError, TrustedNodes};
    use crate::mock_api::MockApi;

    #[test]
    fn only_labels_that_a_kubelet_cannot_set_are_accepted() {
        for (text, is_accepted) in [
            ("", true),
            ("node-restriction.kubernetes.io/a=b, team.node-restriction.kubernetes.io/c=", true),
            ("node-restriction.kubernetes.io/a", false),
            ("node-restriction.kubernetes.io/a=b,trusted=true", false),
            ("xnode-restriction.kubernetes.io/a=b", false),
            ("node-restriction.kubernetes.io.example.com/a=b", false),
        ] {
            assert_eq!(TrustedNodes::parse(text).is_ok(), is_accepted, "{text}");
        }
    }

    #[tokio::test]
    async fn only_trusted_nodes_get_the_certificates_of_the_control_plane() {
        let (api, operator) = MockApi::start().await;
        let trusted = TrustedNodes::parse("node-restriction.kubernetes.io/storage=yes").expect("a label");
        let node = |name: &str, value: &str| json!({"metadata": {"name": name, "labels": {"node-restriction.kubernetes.io/storage": value}}});
        let name = |role, node: &str| Name { cluster: uuid::Uuid::nil(), role, node: node.to_owned() };
        api.list("nodes", json!([node("safe", "yes"), node("worker", "no")]));
        for role in [Role::Metadata, Role::Replicator] {
            trusted.check(&name(role, "safe"), None, &operator.client).await.expect("a trusted node");
            for node in ["worker", "deleted"] {
                let checked = trusted.check(&name(role, node), None, &operator.client).await;
                assert!(matches!(checked, Err(TrustError::Untrusted { .. })), "{checked:?}");
            }
        }
        for (role, present, is_renewed) in [
            (Role::Metadata, name(Role::Metadata, "worker"), true),
            (Role::Metadata, name(Role::Metadata, "safe"), false),
            (Role::Metadata, name(Role::Agent, "worker"), false),
            (Role::Replicator, name(Role::Replicator, "worker"), false),
        ] {
            let checked = trusted.check(&name(role, "worker"), Some(&present), &operator.client).await;
            assert_eq!(checked.is_ok(), is_renewed, "{role} with {present}");
        }
        api.fail("GET nodes");
        trusted
            .check(&name(Role::Metadata, "safe"), None, &operator.client)
            .await
            .expect_err("it is unknown");
        trusted
            .check(&name(Role::Agent, "worker"), None, &operator.client)
            .await
            .expect("any node stores data");
        let all = TrustedNodes::default();
        all.check(&name(Role::Metadata, "worker"), None, &operator.client).await.expect("no selector");
    }
}
