//! Passes `spec.storage.deviceSets` to the agents, which cannot read the labels of their nodes.
//!
//! A ConfigMap has the sets, and says which apply to each node. New nodes and labels change only that, and restart no pod.

use k8s_api::{Cluster, Quantity};
use k8s_openapi::api::core::v1::{
    ConfigMap, ConfigMapVolumeSource, Node, PodTemplateSpec, Volume, VolumeMount,
};
use kube::ResourceExt;
use serde_json::json;
use status::devices::{DeviceSet, DeviceSets};
use uuid::Uuid;

use super::pods::mount;
use super::{Component, component_meta, name};
use crate::api::string_map;

/// The suffix of the ConfigMap's name, and the name of its volume.
const NAME: &str = "device-sets";

const DIRECTORY: &str = "/etc/holdfast/devices";
const FILE: &str = "sets.json";

/// A digest of the sets. Agents read them only at startup, so a change must replace the pods.
const DIGEST: &str = "holdfast.io/device-sets";

/// The device sets of a cluster.
pub fn of(cluster: &Cluster) -> &[k8s_api::DeviceSet] {
    cluster.spec.storage.as_ref().map_or(&[], |storage| storage.device_sets.as_slice())
}

/// The ConfigMap, if there are sets. Their sizes must be valid.
pub fn config_map(cluster: &Cluster, nodes: &[Node]) -> Option<ConfigMap> {
    let all = Some(of(cluster)).filter(|all| !all.is_empty())?;
    let sets = all.iter().map(|set| DeviceSet {
        paths: set.paths.iter().map(Into::into).collect(),
        min_bytes: set.min_size.as_ref().and_then(Quantity::bytes),
        max_bytes: set.max_size.as_ref().and_then(Quantity::bytes),
        class: set.class.clone(),
    });
    let of_node = |node: &Node| {
        let applies = |index: &usize| {
            all[*index].node_selector.iter().all(|(key, value)| node.labels().get(key) == Some(value))
        };
        let indexes: Vec<usize> = (0..all.len()).filter(applies).collect();
        (!indexes.is_empty()).then(|| (node.name_any(), indexes))
    };
    let document = DeviceSets { sets: sets.collect(), nodes: nodes.iter().filter_map(of_node).collect() };
    let data = string_map([(FILE, json!(document).to_string().as_str())]);
    Some(ConfigMap { metadata: component_meta(cluster, NAME), data: Some(data), ..ConfigMap::default() })
}

/// Gives the agents the ConfigMap.
pub(super) fn add(template: &mut PodTemplateSpec, cluster: &Cluster, component: Component) {
    if component != Component::Agent || of(cluster).is_empty() {
        return;
    }
    let digest = Uuid::new_v5(&Uuid::NAMESPACE_OID, json!(of(cluster)).to_string().as_bytes());
    let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
    annotations.insert(DIGEST.into(), digest.to_string());
    let pod = template.spec.get_or_insert_default();
    let config_map =
        Some(ConfigMapVolumeSource { name: name(cluster, NAME), ..ConfigMapVolumeSource::default() });
    pod.volumes.get_or_insert_default().push(Volume { name: NAME.into(), config_map, ..Volume::default() });
    let container = &mut pod.containers[0];
    container
        .volume_mounts
        .get_or_insert_default()
        .push(VolumeMount { read_only: Some(true), ..mount(NAME, DIRECTORY) });
    container.command.get_or_insert_default().push(format!("--device-sets=$(NODE)={DIRECTORY}/{FILE}"));
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use k8s_openapi::api::core::v1::Node;
    use serde_json::{Value, json};

    use super::super::tests::templates;
    use super::{DIGEST, FILE, config_map};

    fn spec(class: &str) -> Value {
        let fast = json!({"nodeSelector": {"disks": "fast"}, "paths": ["/dev/a"], "minSize": "1 GiB", "class": class});
        let large = json!({"nodeSelector": {"rack": "1"}, "paths": ["/dev/b"], "maxSize": "2G"});
        json!({"storage": {"deviceSets": [fast, large]}})
    }

    #[test]
    fn each_node_gets_the_sets_that_select_it() {
        let nodes =
            [("a", json!({"disks": "fast", "rack": "1"})), ("b", json!({"rack": "1"})), ("c", json!({}))];
        let nodes: [Node; 3] = nodes.map(|(name, labels)| {
            serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).expect("a node")
        });
        assert_eq!(config_map(&Cluster::default(), &nodes), None);
        let cluster = Cluster::new("hf", serde_json::from_value(spec("ssd")).expect("a spec"));
        let data = config_map(&cluster, &nodes).and_then(|map| map.data).expect("a ConfigMap");
        let sets = json!([
            {"paths": ["/dev/a"], "min_bytes": 1 << 30, "max_bytes": null, "class": "ssd"},
            {"paths": ["/dev/b"], "min_bytes": null, "max_bytes": 2_000_000_000, "class": null},
        ]);
        let document: Value = serde_json::from_str(&data[FILE]).expect("JSON");
        assert_eq!(document, json!({"sets": sets, "nodes": {"a": [0, 1], "b": [1]}}));
    }

    #[test]
    fn only_the_agents_change_and_they_restart_for_other_sets() {
        let [plain, ssd, hdd] = [json!({}), spec("ssd"), spec("hdd")].map(templates);
        assert_eq!([0, 1, 2].map(|at| plain[at] == ssd[at]), [true, false, true]);
        assert_ne!(ssd[1]["metadata"]["annotations"][DIGEST], hdd[1]["metadata"]["annotations"][DIGEST]);
        assert_eq!(ssd[1]["spec"]["containers"][0]["securityContext"], json!({"privileged": true}));
        let text = ssd[1].to_string();
        for part in [
            "--device-sets=$(NODE)=/etc/holdfast/devices/sets.json",
            "hf-device-sets",
            r#""mountPath":"/dev""#,
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
