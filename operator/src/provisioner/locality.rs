//! The node of a new volume with strict locality.

use k8s_api::{Volume, VolumeSpec};
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use types::VolumeOptions;
use volume_api::{NODE_LABEL, NODE_LABEL_MAX, Refusal};

use super::{Provisioner, api_failure};

impl Provisioner {
    /// The CSI driver knows a node only by its label. If that may be a shortened name, this replaces it with the full one.
    pub(super) async fn resolve_node(&self, spec: &mut VolumeSpec) -> Result<(), Refusal> {
        let Some(label) = spec.fields.get(VolumeOptions::NODE).filter(|node| node.len() == NODE_LABEL_MAX)
        else {
            return Ok(());
        };
        let by_label = ListParams::default().labels(&format!("{NODE_LABEL}={label}"));
        let nodes = Api::<Node>::all(self.client.clone()).list(&by_label).await.map_err(api_failure)?;
        if let Some(node) = nodes.items.first() {
            spec.fields.set(VolumeOptions::NODE, Some(&node.name_any()));
        }
        Ok(())
    }
}

/// Whether a volume that exists lacks the strict locality that is `wanted`: its pod was scheduled again after a timeout, or an older
/// operator has ignored the option.
pub(super) fn is_misplaced(volume: &Volume, wanted: &VolumeSpec) -> bool {
    let node = volume.status.as_ref().and_then(|status| status.strict_node());
    let is_wanted = |node: &str| wanted.fields.get(VolumeOptions::NODE).is_none_or(|wanted| wanted == node);
    wanted.is_strict() && !node.is_some_and(is_wanted)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Provisioner, VolumeSpec, is_misplaced};
    use crate::mock_api::MockApi;

    fn spec(locality: &str, node: Option<&str>) -> VolumeSpec {
        from_value(json!({"capacity": "1Gi", "locality": locality, "node": node})).expect("a spec")
    }

    #[test]
    fn only_a_strict_volume_can_be_misplaced() {
        let check = |locality: &str, wanted: VolumeSpec| {
            let volume = json!({"metadata": {}, "spec": {"capacity": "1Gi"}, "status": {"locality": locality, "node": "a"}});
            is_misplaced(&from_value(volume).expect("a Volume"), &wanted)
        };
        assert!(check("strict", spec("strict", Some("b"))) && check("none", spec("strict", Some("a"))));
        assert!(!check("strict", spec("strict", Some("a"))) && !check("strict", spec("strict", None)));
        assert!(!check("preferred", spec("preferred", Some("b"))));
    }

    #[tokio::test]
    async fn a_shortened_node_name_is_looked_up() {
        let ((api, operator), name) = (MockApi::start().await, "n".repeat(100));
        api.list("nodes", json!([{"metadata": {"name": name}}]));
        let provisioner = Provisioner::new(operator.client, operator.settings.namespace);
        for node in [name.as_str(), "short"] {
            let mut given = spec("strict", Some(&volume_api::node_label(node)));
            provisioner.resolve_node(&mut given).await.expect("resolved");
            assert_eq!(given, spec("strict", Some(node)));
        }
    }
}
