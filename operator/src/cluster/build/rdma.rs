//! The RDMA device of a pod, its address on that device, and the right to lock memory.

use k8s_api::{Cluster, Rdma};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::Component;

/// Requests the device for a component's pods, if the cluster names one. No flag is needed: the process finds it.
pub fn add(template: &mut PodTemplateSpec, cluster: &Cluster, component: Component) {
    let Some(Rdma { resource, network, components }) = &cluster.spec.rdma else { return };
    if !components.is_empty() && !components.iter().any(|name| name == component.as_str()) {
        return;
    }
    if let Some(network) = network {
        super::network::attach(template, network);
    }
    let container = &mut template.spec.get_or_insert_default().containers[0];
    // Kubernetes sets the request of an extended resource to its limit. The spec's own amount takes precedence.
    let limits = container.resources.get_or_insert_default().limits.get_or_insert_default();
    limits.entry(resource.clone()).or_insert_with(|| Quantity("1".into()));
    let security = container.security_context.get_or_insert_default();
    if security.privileged != Some(true) {
        security.capabilities.get_or_insert_default().add.get_or_insert_default().push("IPC_LOCK".into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::network::NETWORKS;

    fn templates(rdma: Value) -> Vec<Value> {
        super::super::tests::templates(json!({"rdma": rdma}))
    }

    #[test]
    fn the_pods_get_the_device_its_network_and_nothing_else() {
        let mut expected = templates(Value::Null);
        for (template, is_privileged) in expected.iter_mut().zip([false, false, true]) {
            template["metadata"]["annotations"][NETWORKS] = json!("fabric/roce");
            let container = &mut template["spec"]["containers"][0];
            container["resources"]["limits"] = json!({"rdma/hca": "1"});
            if !is_privileged {
                container["securityContext"]["capabilities"] =
                    json!({"add": ["SYS_RESOURCE", "IPC_LOCK"], "drop": ["ALL"]});
            }
        }
        assert_eq!(templates(json!({"resource": "rdma/hca", "network": "fabric/roce"})), expected);
    }

    #[test]
    fn only_the_named_components_change() {
        let (plain, changed) =
            (templates(Value::Null), templates(json!({"resource": "rdma/hca", "components": ["agent"]})));
        assert_eq!([0, 1, 2].map(|at| plain[at] == changed[at]), [true, false, true]);
        assert_eq!(plain[1]["metadata"], changed[1]["metadata"]);
    }
}
