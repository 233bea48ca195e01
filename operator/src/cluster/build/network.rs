//! Attaches pods to further networks through Multus.
//!
//! The storage network needs no particular order of restarts, when it is turned on, changed or turned off: a process uses
//! an agent's address in it only while both are attached, and the pod network otherwise.

use k8s_api::{Cluster, Network};
use k8s_openapi::api::core::v1::PodTemplateSpec;

use super::Component;

/// The annotation from which Multus reads a pod's further networks, separated by commas.
pub(super) const NETWORKS: &str = "k8s.v1.cni.cncf.io/networks";

/// Adds a network to those of a pod.
pub fn attach(template: &mut PodTemplateSpec, network: &str) {
    let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
    let networks = annotations.entry(NETWORKS.into()).or_insert_with(|| network.to_owned());
    if !networks.split(',').any(|other| other == network) {
        *networks = format!("{networks},{network}");
    }
}

/// The further networks of a pod.
pub fn attached(template: &PodTemplateSpec) -> Option<&str> {
    template.metadata.as_ref()?.annotations.as_ref()?.get(NETWORKS).map(String::as_str)
}

/// The storage network, if the pods of this entry of `components` are attached to it.
pub fn attachment<'a>(cluster: &'a Cluster, component: &str) -> Option<&'a str> {
    let Network { attachment, components, .. } = cluster.spec.network.as_ref()?;
    let is_attached =
        components.is_empty() || component == "agent" || components.iter().any(|name| name == component);
    is_attached.then_some(attachment.as_str())
}

/// Puts the pods of a component on the storage network. The metadata replicas move next to no file data, and stay off it.
pub(super) fn add(template: &mut PodTemplateSpec, cluster: &Cluster, component: Component) {
    if let Some(network) =
        attachment(cluster, component.as_str()).filter(|_| component != Component::Metadata)
    {
        attach(template, network);
    }
    if let Some(network) = cluster.spec.network.as_ref().filter(|_| component == Component::Agent) {
        let container = &mut template.spec.get_or_insert_default().containers[0];
        container.command.get_or_insert_default().push(format!("--storage-network={}", network.cidr));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::tests::templates;
    use super::NETWORKS;

    #[test]
    fn agents_and_clients_are_attached_and_the_metadata_pods_stay_as_they_are() {
        let mut expected = templates(json!({}));
        for template in &mut expected[1..] {
            template["metadata"]["annotations"][NETWORKS] = json!("net/storage");
        }
        let command = expected[1]["spec"]["containers"][0]["command"].as_array_mut().expect("a command");
        command.push(json!("--storage-network=192.0.2.0/24"));
        assert_eq!(
            templates(json!({"network": {"attachment": "net/storage", "cidr": "192.0.2.0/24"}})),
            expected
        );
    }

    #[test]
    fn the_network_of_rdma_is_kept_and_never_attached_twice() {
        let networks = |rdma: &str| -> Value {
            let network = json!({"attachment": "storage", "cidr": "192.0.2.0/24", "components": ["gateway"]});
            let all =
                templates(json!({"network": network, "rdma": {"resource": "rdma/hca", "network": rdma}}));
            all.iter().map(|template| template["metadata"]["annotations"][NETWORKS].clone()).collect()
        };
        assert_eq!(networks("roce"), json!(["roce", "roce,storage", "roce"]));
        assert_eq!(networks("storage"), json!(["storage", "storage", "storage"]));
    }
}
