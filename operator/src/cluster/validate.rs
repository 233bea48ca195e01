//! Validates a Cluster before any change, so that an invalid spec does not disturb running pods.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use ipnet::IpNet;
use k8s_api::{Cluster, ClusterSpec, Quantity};
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use status::cache::SIZE_MIN;
use status::devices::check_pattern;
use status::sizing::MEMORY;

use crate::Operator;
use crate::api::ApiError;
use crate::cluster::ReconcileError;
use crate::cluster::build::{self, Component, is_supported, pod_options};
use crate::cluster::status::Blocked;
use crate::settings::Settings;

/// Each component, and its field in the spec.
const PARTS: [(Component, &str); 3] =
    [(Component::Metadata, "metadata"), (Component::Agent, "storage"), (Component::Client, "client")];

/// The Cluster that is reconciled. Each node has one host path and one CSI driver, so there can be only one.
pub fn oldest<C: Borrow<Cluster>>(clusters: &[C]) -> Option<&Cluster> {
    let all = clusters.iter().map(Borrow::<Cluster>::borrow);
    all.min_by_key(|one| (one.creation_timestamp().map(|time| time.0), one.name_any()))
}

/// Rejects a second Cluster.
pub async fn ensure_single_cluster(cluster: &Cluster, operator: &Operator) -> Result<(), ReconcileError> {
    let api: Api<Cluster> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let all = api.list(&ListParams::default()).await;
    let all = all.map_err(|why| ApiError::new::<Cluster>("list", "objects in this namespace", why))?;
    match oldest(&all.items) {
        Some(first) if first.name_any() != cluster.name_any() => Err(ReconcileError::Blocked(Blocked {
            reason: "AnotherCluster",
            message: format!(
                "Cluster {} already manages these nodes, and only one Cluster is supported",
                first.name_any()
            ),
            next: format!(
                "kubectl -n {} delete clusters.holdfast.io {}",
                operator.settings.namespace,
                cluster.name_any()
            ),
        })),
        _ => Ok(()),
    }
}

/// Whether a node matches the selector, and can run Holdfast.
pub fn fits(node: &Node, selector: &BTreeMap<String, String>, settings: &Settings) -> bool {
    let labels = node.labels();
    selector.iter().all(|(key, value)| labels.get(key) == Some(value)) && is_supported(labels, settings)
}

/// Rejects a node selector that matches no node, because the DaemonSet would delete all of its pods.
pub fn selectors(cluster: &Cluster, nodes: &[Node], settings: &Settings) -> Option<Blocked> {
    let parts = [(Component::Agent, "storage", "store data"), (Component::Client, "client", "mount volumes")];
    parts.into_iter().find_map(|(part, field, purpose)| {
        let selector = pod_options(&cluster.spec, part).selector?;
        if selector.is_empty() || nodes.iter().any(|node| fits(node, selector, settings)) {
            return None;
        }
        let labels: Vec<String> = selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
        Some(Blocked {
            reason: "NoNode",
            message: format!("no node matches spec.{field}.nodeSelector ({})", labels.join(", ")),
            next: format!(
                "run `kubectl label node NODE {}` for each node that should {purpose}, or change the selector",
                labels.join(" ")
            ),
        })
    })
}

/// Rejects a memory budget with which a pod would not start, or would be killed under load.
pub fn memory(cluster: &Cluster) -> Option<Blocked> {
    PARTS.into_iter().find_map(|(part, field)| {
        let options = pod_options(&cluster.spec, part);
        let budget = options.memory?;
        let limit = options.resources.and_then(|resources| resources.limits.get("memory")?.bytes());
        let problem = match budget.bytes().filter(|bytes| MEMORY.contains(bytes)) {
            None => "is not a size from 64Mi to 1Ti".to_owned(),
            Some(bytes) if limit.is_some_and(|limit| bytes > limit) => {
                format!("exceeds spec.{field}.resources.limits.memory")
            }
            Some(_) => return None,
        };
        Some(correct_field(
            format!("spec.{field}.memory is {:?}, which {problem}", budget.to_string()),
            cluster,
        ))
    })
}

/// Rejects a read cache with which the clients would not start.
pub fn read_cache(cluster: &Cluster) -> Option<Blocked> {
    let cache = build::read_cache(cluster)?;
    let is_size = |size: &Quantity| size.bytes().is_some_and(|bytes| bytes == 0 || bytes >= SIZE_MIN);
    let problem = match (&cache.size, &cache.host_path) {
        (Some(size), _) if !is_size(size) => {
            format!("size is {:?}, which is not a size of at least 64Mi", size.to_string())
        }
        (_, Some(path)) if !build::is_host_path(path) => {
            format!("hostPath is {path:?}, which is not the absolute path of a directory such as /mnt/nvme")
        }
        _ => return None,
    };
    Some(correct_field(format!("spec.client.readCache.{problem}"), cluster))
}

/// Rejects a pattern with which the agents would not start, and a size limit that they would ignore or no device can meet.
pub fn devices(cluster: &Cluster) -> Option<Blocked> {
    let storage = cluster.spec.storage.as_ref()?;
    let invalid_path = |field: &str, paths: &[String]| {
        let why = |path: &String| {
            Some(format!("{field} has {path:?}, but {}", check_pattern(path.as_ref()).err()?))
        };
        paths.iter().find_map(why)
    };
    let of_sets = storage.device_sets.iter().enumerate().find_map(|(index, set)| {
        let field = format!("spec.storage.deviceSets[{index}]");
        let [min, max] = [&set.min_size, &set.max_size].map(|size| size.as_ref().map(Quantity::bytes));
        match (min, max) {
            (Some(None), _) => Some(format!("{field}.minSize is not a size, such as 500Gi")),
            (_, Some(None)) => Some(format!("{field}.maxSize is not a size, such as 500Gi")),
            (Some(min), Some(max)) if min > max => Some(format!("{field}.minSize is larger than maxSize")),
            _ => invalid_path(&format!("{field}.paths"), &set.paths),
        }
    });
    invalid_path("spec.storage.devices", &storage.devices).or(of_sets).map(|why| correct_field(why, cluster))
}

/// Rejects a storage network with which the agents would not start.
pub fn network(cluster: &Cluster) -> Option<Blocked> {
    let cidr = &cluster.spec.network.as_ref()?.cidr;
    let message = format!("spec.network.cidr is {cidr:?}, which is not a network such as 192.168.50.0/24");
    (!cidr.parse::<IpNet>().is_ok_and(|network| network.prefix_len() > 0))
        .then(|| correct_field(message, cluster))
}

/// Explains why the API server rejected an object built from the spec. Its message for an invalid quantity omits the
/// field, so this adds it.
pub fn refused(error: &ApiError, cluster: &Cluster) -> Blocked {
    let quantity = if error.is_about_quantity() { invalid_quantity(&cluster.spec) } else { None };
    let message = match quantity {
        Some((field, value)) => format!("{field} is {value:?}, which is not a valid quantity: {error}"),
        None => error.to_string(),
    };
    correct_field(message, cluster)
}

fn correct_field(message: String, cluster: &Cluster) -> Blocked {
    Blocked {
        reason: "Refused",
        message,
        next: format!(
            "correct the field named in the message: kubectl -n {} edit clusters.holdfast.io {}",
            cluster.namespace().unwrap_or_default(),
            cluster.name_any()
        ),
    }
}

/// The first request or limit that an API server refuses, with its path in the resource.
fn invalid_quantity(spec: &ClusterSpec) -> Option<(String, String)> {
    PARTS.into_iter().find_map(|(part, field)| {
        let resources = pod_options(spec, part).resources?;
        let all = [("requests", &resources.requests), ("limits", &resources.limits)];
        all.into_iter().find_map(|(kind, quantities)| {
            let (name, value) = quantities.iter().find(|(_, value)| !value.is_valid())?;
            Some((format!("spec.{field}.resources.{kind}.{name}"), value.to_string()))
        })
    })
}

#[cfg(test)]
mod tests {
    use k8s_api::{Client, Cluster, Quantity, Resources, Storage};
    use k8s_openapi::api::apps::v1::DaemonSet;
    use k8s_openapi::api::core::v1::Node;
    use kube::core::Status;
    use serde_json::json;

    use super::{fits, memory, refused, selectors};
    use crate::api::ApiError;
    use crate::settings::Settings;

    fn node(architecture: &str, disks: &str) -> Node {
        let labels = json!({"kubernetes.io/arch": architecture, "disks": disks});
        serde_json::from_value(json!({"metadata": {"name": "n", "labels": labels}})).expect("a node")
    }

    #[test]
    fn a_selector_without_a_node_is_told_with_its_labels() {
        let settings = Settings { architectures: vec!["amd64".into()], ..Settings::default() };
        let mut cluster = Cluster::default();
        assert_eq!(selectors(&cluster, &[], &settings), None);
        let node_selector = [("disks".to_owned(), "many".to_owned())].into();
        cluster.spec.storage = Some(Storage { node_selector, ..Storage::default() });
        for nodes in [vec![], vec![node("amd64", "few")], vec![node("arm64", "many")]] {
            let blocked = selectors(&cluster, &nodes, &settings).expect("no place");
            assert!(blocked.message.contains("spec.storage.nodeSelector (disks=many)"), "{blocked:?}");
            assert!(blocked.next.contains("kubectl label node NODE disks=many"), "{blocked:?}");
        }
        assert_eq!(selectors(&cluster, &[node("arm64", "few"), node("amd64", "many")], &settings), None);
    }

    #[test]
    fn an_invalid_quantity_is_named_with_its_field_and_the_servers_message_once() {
        let why = "failed to convert new object (storage/hf-client; apps/v1, Kind=DaemonSet): \
                   quantities must match the regular expression '^([+-]?[0-9.]+)...'";
        let status = Status::failure(why, "InternalError").with_code(500);
        let error = ApiError::new::<DaemonSet>("apply", "hf-client", kube::Error::Api(status.boxed()));
        assert!(error.is_refusal());
        let mut cluster = Cluster::default();
        assert_eq!(refused(&error, &cluster).message, format!("cannot apply DaemonSet hf-client: {why}"));
        let limits = [("cpu", "100m"), ("memory", "much")];
        let limits = limits.map(|(name, value)| (name.to_owned(), Quantity::from(value))).into();
        let resources = Resources { limits, ..Resources::default() };
        cluster.spec.client = Some(Client { resources, ..Client::default() });
        assert_eq!(
            refused(&error, &cluster).message,
            format!(
                "spec.client.resources.limits.memory is \"much\", which is not a valid quantity: cannot \
                 apply DaemonSet hf-client: {why}"
            )
        );
    }

    #[test]
    fn a_memory_budget_must_be_a_size_within_the_range_and_the_limit() {
        let problem = |budget: &str| {
            let storage = json!({"memory": budget, "resources": {"limits": {"memory": "4Gi"}}});
            let spec = serde_json::from_value(json!({"storage": storage})).expect("a spec");
            memory(&Cluster::new("c", spec)).map(|blocked| blocked.message).unwrap_or_default()
        };
        assert_eq!([problem("64Mi"), problem("4 GiB")], ["", ""]);
        for bad in ["much", "512", "512m"] {
            assert_eq!(
                problem(bad),
                format!("spec.storage.memory is {bad:?}, which is not a size from 64Mi to 1Ti")
            );
        }
        assert!(problem("5Gi").ends_with("exceeds spec.storage.resources.limits.memory"));
    }

    #[test]
    fn a_read_cache_needs_a_size_and_an_absolute_path() {
        let field = |size: &str, path: &str| {
            let spec = json!({"client": {"readCache": {"size": size, "hostPath": path}}});
            let blocked =
                super::read_cache(&Cluster::new("c", serde_json::from_value(spec).expect("a spec")))?;
            blocked.message.split(' ').next().map(|field| field.replace("spec.client.readCache.", ""))
        };
        assert_eq!([field("0", "/a"), field("64Mi", "/a/b/"), field("1 TiB", "/a..b")], [None, None, None]);
        for size in ["much", "200", "500m", "-1Gi"] {
            assert_eq!(field(size, "/a").as_deref(), Some("size"), "{size}");
        }
        for path in ["", "/", "/.", "nvme", "/a/../b"] {
            assert_eq!(field("1Gi", path).as_deref(), Some("hostPath"), "{path}");
        }
    }

    #[test]
    fn invalid_devices_and_networks_are_named_with_their_fields() {
        let field = |spec: serde_json::Value| {
            let cluster = Cluster::new("c", serde_json::from_value(spec).expect("a spec"));
            let blocked = super::devices(&cluster).or_else(|| super::network(&cluster))?;
            blocked.message.split(' ').next().map(|field| field.replace("spec.storage.", ""))
        };
        let good = json!({"paths": ["/dev/sdb", "/dev/disk/by-id/a*"], "minSize": "1T", "maxSize": "1Ti"});
        for (set, expected) in [
            (good.clone(), None),
            (json!({"paths": ["/dev/sd*"]}), Some("deviceSets[1].paths")),
            (json!({"paths": [], "maxSize": "much"}), Some("deviceSets[1].maxSize")),
            (json!({"paths": [], "minSize": "1Ti", "maxSize": "1T"}), Some("deviceSets[1].minSize")),
        ] {
            assert_eq!(field(json!({"storage": {"deviceSets": [good, set]}})).as_deref(), expected);
        }
        assert_eq!(field(json!({"storage": {"devices": ["/dev/sd?"]}})).as_deref(), Some("devices"));
        let network = |cidr| field(json!({"network": {"attachment": "a", "cidr": cidr}})).is_none();
        assert_eq!(["fd00::/64", "10.0.0.0/33", "0.0.0.0/0"].map(network), [true, false, false]);
    }

    #[test]
    fn windows_and_virtual_nodes_do_not_fit() {
        for (key, value, is_fit) in [
            ("kubernetes.io/os", "linux", true),
            ("kubernetes.io/os", "windows", false),
            ("eks.amazonaws.com/compute-type", "ec2", true),
            ("eks.amazonaws.com/compute-type", "fargate", false),
            ("type", "virtual-kubelet", false),
        ] {
            let mut node = node("amd64", "");
            node.metadata.labels.get_or_insert_default().insert(key.into(), value.into());
            assert_eq!(fits(&node, &[].into(), &Settings::default()), is_fit, "{key}={value}");
        }
    }

    #[test]
    fn without_a_word_of_architectures_every_node_fits() {
        assert!(fits(&node("riscv64", ""), &[].into(), &Settings::default()));
    }
}
