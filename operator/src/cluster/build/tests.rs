use k8s_api::{Client, Cluster, ClusterSpec, Directory, Metadata, Storage, Toleration};
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::ObjectMeta;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    Component, Plan, daemon_set, disruption_budget, erase_daemon_set, host_and_port, services, stateful_set,
    trust_bundle,
};
use crate::settings::Settings;

pub(super) fn with_plan<T>(spec: ClusterSpec, see: impl Fn(&Plan<'_>) -> T) -> T {
    let metadata = ObjectMeta { name: Some("hf".into()), ..ObjectMeta::default() };
    let cluster = Cluster { metadata, spec, status: None };
    let settings = Settings {
        namespace: "storage".into(),
        image: "registry/holdfast:1".into(),
        pull_policy: "IfNotPresent".into(),
        pull_secrets: vec!["pull".into()],
        architectures: vec!["amd64".into()],
        ..Settings::default()
    };
    see(&Plan {
        cluster: &cluster,
        settings: &settings,
        id: Uuid::from_u128(7),
        identity: "10.0.0.1:7400".into(),
        authority: "PEM",
        initialized: false,
        replicas: &["10.0.0.2:7400", "10.0.0.3:7400", "10.0.0.4:7400"].map(str::to_owned),
        pods: 1,
        set_size: None,
        is_confined: true,
    })
}

fn workload(plan: &Plan<'_>, component: Component) -> Value {
    match component {
        Component::Metadata => json!(stateful_set(plan)),
        Component::Agent | Component::Client => json!(daemon_set(plan, component)),
    }
}

/// The pod templates of the metadata service, the agents and the clients.
pub(super) fn templates(spec: Value) -> Vec<Value> {
    with_plan(serde_json::from_value(spec).expect("a spec"), |plan| {
        let all = [Component::Metadata, Component::Agent, Component::Client];
        all.map(|component| workload(plan, component)["spec"]["template"].clone()).to_vec()
    })
}

fn container(workload: &Value) -> &Value {
    &workload["spec"]["template"]["spec"]["containers"][0]
}

#[test]
fn stretch_mode_keeps_only_the_agents_out_of_the_witness_zone() {
    let spec = serde_json::from_value(json!({"stretch": {"zones": ["a", "b"], "witnessZone": "c"}}))
        .expect("a spec");
    with_plan(spec, |plan| {
        let runs = |part, zone: &str| {
            let pod = daemon_set(plan, part).spec.and_then(|set| set.template.spec).expect("a pod");
            super::is_in_zones_of(&pod, &[("topology.kubernetes.io/zone".to_owned(), zone.to_owned())].into())
        };
        assert_eq!(["a", "b", "c"].map(|zone| runs(Component::Agent, zone)), [true, true, false]);
        assert!(runs(Component::Client, "c"));
    });
}

#[test]
fn every_part_is_a_kind_that_kubernetes_knows() {
    with_plan(ClusterSpec::default(), |plan| {
        let set: StatefulSet =
            serde_json::from_value(workload(plan, Component::Metadata)).expect("a StatefulSet");
        assert_eq!(set.spec.and_then(|spec| spec.replicas), Some(1));
        for part in [Component::Agent, Component::Client] {
            let set: DaemonSet = serde_json::from_value(workload(plan, part)).expect("a DaemonSet");
            let pod = set.spec.and_then(|spec| spec.template.spec).expect("a pod");
            assert_eq!(pod.image_pull_secrets.expect("secrets")[0].name, "pull");
            assert_eq!(pod.automount_service_account_token, Some(false));
            assert_eq!(pod.containers[0].image.as_deref(), Some("registry/holdfast:1"));
        }
    });
}

#[test]
fn clients_have_a_file_cache_only_if_it_has_a_size() {
    for (size, flag) in [(None, None), (Some("0"), None), (Some("1Gi"), Some("--file-cache=1073741824"))] {
        let client = Client { file_cache: size.map(Into::into), ..Client::default() };
        with_plan(ClusterSpec { client: Some(client), ..ClusterSpec::default() }, |plan| {
            let workload = workload(plan, Component::Client);
            let mut words =
                container(&workload)["command"].as_array().into_iter().flatten().filter_map(Value::as_str);
            assert_eq!(words.find(|word| word.starts_with("--file-cache")), flag);
        });
    }
}

#[test]
fn threads_and_memory_reach_the_pods_as_variables_and_raise_the_default_request() {
    let spec = json!({
        "client": {"threads": 16, "memory": "2Gi"},
        "storage": {"memory": "1Gi", "resources": {"requests": {"memory": "300Mi"}}},
        "metadata": {"memory": "64Mi"},
    });
    with_plan(serde_json::from_value(spec).expect("a spec"), |plan| {
        for (part, threads, memory, requests) in [
            (Component::Client, Some("16"), "2147483648", json!({"cpu": "100m", "memory": "2Gi"})),
            (Component::Agent, None, "1073741824", json!({"memory": "300Mi"})),
            (Component::Metadata, None, "67108864", json!({"cpu": "100m", "memory": "256Mi"})),
        ] {
            let workload = workload(plan, part);
            let container = container(&workload);
            let variable = |name: &str| {
                container["env"].as_array()?.iter().find(|one| one["name"] == name)?["value"].as_str()
            };
            assert_eq!((variable("HOLDFAST_THREADS"), variable("HOLDFAST_MEMORY")), (threads, Some(memory)));
            assert_eq!(container["resources"]["requests"], requests);
        }
    });
}

#[test]
fn what_the_resource_says_reaches_the_pods() {
    let storage = Storage {
        node_selector: [("disks".to_owned(), "many".to_owned())].into(),
        directory: Some(Directory { size: Some("1.5Gi".into()), keep_free: None }),
        ..Storage::default()
    };
    let spec = ClusterSpec { image: Some("mine:2".into()), storage: Some(storage), ..ClusterSpec::default() };
    with_plan(spec, |plan| {
        let agent = workload(plan, Component::Agent);
        assert_eq!(agent["spec"]["template"]["spec"]["nodeSelector"]["disks"], "many");
        let command = container(&agent)["command"].to_string();
        assert!(command.contains("--capacity=1610612736"), "{command}");
        assert_eq!(container(&agent)["image"], "mine:2");
        // Only storage nodes are chosen by it: every node has mounts.
        assert!(workload(plan, Component::Client)["spec"]["template"]["spec"].get("nodeSelector").is_none());
    });
}

#[test]
fn every_part_takes_the_same_wishes_and_has_the_same_defaults() {
    let tolerations = Some(vec![Toleration { key: Some("gpu".into()), ..Toleration::default() }]);
    let priority_class_name = Some("mine".to_owned());
    let spec = ClusterSpec {
        metadata: Some(Metadata {
            tolerations: tolerations.clone(),
            priority_class_name: priority_class_name.clone(),
            ..Metadata::default()
        }),
        storage: Some(Storage {
            tolerations: tolerations.clone(),
            priority_class_name: priority_class_name.clone(),
            ..Storage::default()
        }),
        client: Some(Client { tolerations, priority_class_name, ..Client::default() }),
        ..ClusterSpec::default()
    };
    let parts = [Component::Metadata, Component::Agent, Component::Client];
    with_plan(spec, |plan| {
        for pod in parts.map(|part| workload(plan, part)["spec"]["template"]["spec"].clone()) {
            assert_eq!(pod["tolerations"][0]["key"], "gpu");
            assert_eq!(pod["priorityClassName"], "mine");
        }
    });
    with_plan(ClusterSpec::default(), |plan| {
        for pod in parts.map(|part| workload(plan, part)["spec"]["template"]["spec"].clone()) {
            assert_eq!(pod["tolerations"][0]["operator"], "Exists");
            assert!(
                pod["priorityClassName"].as_str().is_some_and(|name| name.ends_with("-critical")),
                "{pod}"
            );
        }
    });
}

#[test]
fn pods_are_asked_only_where_the_image_runs() {
    with_plan(ClusterSpec::default(), |plan| {
        let sets =
            [Component::Metadata, Component::Agent, Component::Client].map(|part| workload(plan, part));
        for set in
            sets.into_iter().chain([json!(erase_daemon_set(plan.cluster, plan.id, &[], plan.settings))])
        {
            let affinity = set["spec"]["template"]["spec"]["affinity"].to_string();
            assert!(
                affinity.contains(r#""kubernetes.io/arch","operator":"In","values":["amd64"]"#),
                "{affinity}"
            );
        }
    });
}

#[test]
fn only_what_serves_mounts_is_privileged() {
    with_plan(ClusterSpec::default(), |plan| {
        for (part, privileged) in
            [(Component::Metadata, false), (Component::Agent, false), (Component::Client, true)]
        {
            let workload = workload(plan, part);
            assert_eq!(container(&workload)["securityContext"]["privileged"] == true, privileged, "{part:?}");
        }
    });
}

#[test]
fn kubernetes_replaces_no_agent_by_itself() {
    with_plan(ClusterSpec::default(), |plan| {
        let spec = workload(plan, Component::Agent)["spec"].clone();
        assert_eq!(spec["minReadySeconds"], 10);
        assert_eq!(spec["updateStrategy"]["type"], "OnDelete");
    });
}

#[test]
fn replicas_are_told_where_the_others_are_and_whether_there_were_metadata() {
    with_plan(ClusterSpec::default(), |plan| {
        let data = json!(trust_bundle(plan))["data"].clone();
        assert!(data.get("begun").is_none() && data["replicas"] == "10.0.0.2:7400");
        let data = json!(trust_bundle(&Plan { initialized: true, pods: 3, ..plan.clone() }))["data"].clone();
        assert!(data.get("begun").is_some());
        assert_eq!(data["replicas"], "10.0.0.2:7400,10.0.0.3:7400,10.0.0.4:7400");
    });
}

#[test]
fn more_sets_change_only_the_trust_bundle_and_the_number_of_pods() {
    let six = serde_json::from_value(json!({"metadata": {"servers": 6}})).expect("a spec");
    let addresses = (2..8).map(|host| format!("10.0.0.{host}:7400")).collect::<Vec<_>>();
    with_plan(six, |plan| {
        let plan = Plan { pods: 6, set_size: Some(3), replicas: &addresses, ..plan.clone() };
        for part in [Component::Metadata, Component::Agent, Component::Client] {
            let before = with_plan(ClusterSpec::default(), |one| workload(one, part));
            assert_eq!(before["spec"]["template"], workload(&plan, part)["spec"]["template"]);
        }
        let sets = format!("{}/{}", addresses[..3].join(","), addresses[3..].join(","));
        assert_eq!(json!(trust_bundle(&plan))["data"]["replicas"], sets);
    });
}

#[test]
fn more_replicas_change_no_pod_template() {
    with_plan(ClusterSpec::default(), |one| {
        let addresses = (2..7).map(|host| format!("10.0.0.{host}:7400")).collect::<Vec<_>>();
        let five = Plan { pods: 5, initialized: true, replicas: &addresses, ..one.clone() };
        for part in [Component::Metadata, Component::Agent, Component::Client] {
            assert_eq!(workload(one, part)["spec"]["template"], workload(&five, part)["spec"]["template"]);
        }
        assert_eq!(workload(&five, Component::Metadata)["spec"]["replicas"], 5);
    });
}

#[test]
fn each_replica_has_an_address_of_its_own() {
    let all = services(&Cluster::default(), 3);
    let pods = all.iter().filter_map(|service| {
        let selector = service.spec.as_ref()?.selector.as_ref()?;
        selector.get("statefulset.kubernetes.io/pod-name").cloned()
    });
    assert_eq!(pods.collect::<Vec<_>>(), ["-metadata-0", "-metadata-1", "-metadata-2"]);
    let _: PodDisruptionBudget =
        serde_json::from_value(json!(disruption_budget(&Cluster::default()))).expect("a budget");
}

#[test]
fn addresses_of_both_families_take_a_port() {
    assert_eq!(host_and_port("10.0.0.1", 7400), "10.0.0.1:7400");
    assert_eq!(host_and_port("fd00::1", 7400), "[fd00::1]:7400");
}

#[test]
fn the_directories_and_the_settings_for_the_platform_reach_the_pods() {
    let spec = json!({
        "dataDir": "/data/hf/", "metadataDir": "/fast", "allowVolatile": true, "rollbackWindow": "2d",
        "storage": {"directory": {"keepFree": "5%"}},
    });
    with_plan(serde_json::from_value(spec).expect("a spec"), |plan| {
        let erase = json!(erase_daemon_set(plan.cluster, plan.id, &["/fast"], plan.settings));
        for (object, values) in [
            (
                workload(plan, Component::Metadata),
                &["/data/hf/certs/metadata", "2d", "HOLDFAST_ALLOW_VOLATILE"][..],
            ),
            (workload(plan, Component::Agent), &["/data/hf/agent", "5%", "HOLDFAST_ALLOW_VOLATILE"]),
            (
                workload(plan, Component::Client),
                &["/data/hf", "/data/hf/client", "--data=/var/lib/holdfast/client"],
            ),
            (erase, &["/data/hf", "/fast", "erase-0"]),
        ] {
            let text = object.to_string();
            assert!(values.iter().all(|value| text.contains(&format!("{value:?}"))), "{text}");
            assert!(!text.contains(r#""path":"/var/lib"#), "{text}");
        }
    });
}

#[test]
fn clients_are_told_if_their_metrics_are_restricted() {
    with_plan(ClusterSpec::default(), |plan| {
        for restricted_metrics in [false, true] {
            let settings = Settings { restricted_metrics, ..plan.settings.clone() };
            let plan = Plan { settings: &settings, identity: plan.identity.clone(), ..*plan };
            let text = workload(&plan, Component::Client).to_string();
            assert_eq!(text.contains("HOLDFAST_RESTRICTED_METRICS"), restricted_metrics, "{text}");
        }
    });
}
