//! Compares the cluster's objects with those that the last release built. See `operator/testdata/README.md`.

use k8s_api::Cluster;
use serde_json::{Value, json};

use super::{
    Component, Plan, daemon_set, disruption_budget, erase_daemon_set, reserved, service_account, services,
    stateful_set, trust_bundle,
};
use crate::api::owned_by;
use crate::golden::{field, read};
use crate::settings::Settings;

/// Builds all objects from the inputs of a golden file.
fn build(golden: &Value) -> Vec<Value> {
    let cluster: Cluster = field(golden, "cluster");
    let settings = Settings {
        image: field(golden, "image"),
        pull_policy: field(golden, "pullPolicy"),
        pull_secrets: field(golden, "pullSecrets"),
        architectures: field(golden, "architectures"),
        ..Settings::default()
    };
    let (authority, replicas): (String, Vec<String>) =
        (field(golden, "authority"), field(golden, "replicas"));
    let plan = Plan {
        cluster: &cluster,
        settings: &settings,
        id: field(golden, "id"),
        identity: field(golden, "identity"),
        authority: &authority,
        initialized: field(golden, "initialized"),
        replicas: &replicas,
        pods: field(golden, "pods"),
        set_size: None,
        is_confined: true,
    };
    let mut objects = vec![
        json!(owned_by(&cluster, stateful_set(&plan))),
        json!(owned_by(&cluster, daemon_set(&plan, Component::Agent))),
        json!(owned_by(&cluster, daemon_set(&plan, Component::Client))),
        json!(owned_by(&cluster, erase_daemon_set(&cluster, plan.id, &[], &settings))),
        json!(owned_by(&cluster, trust_bundle(&plan))),
        json!(owned_by(&cluster, disruption_budget(&cluster))),
    ];
    for component in [Component::Metadata, Component::Agent, Component::Client] {
        objects.push(json!(owned_by(&cluster, service_account(&cluster, component))));
    }
    for service in services(&cluster, reserved(plan.pods)) {
        objects.push(json!(owned_by(&cluster, service)));
    }
    objects
}

fn check(golden: &Value) {
    let (built, released): (_, Vec<Value>) = (build(golden), field(golden, "objects"));
    assert_eq!(built.len(), released.len());
    for (built, released) in built.iter().zip(&released) {
        assert!(built == released, "an upgrade would change this object\nfrom: {released}\nto:   {built}");
    }
}

#[test]
fn default_objects_match_the_release() {
    check(&read("cluster-defaults"));
}

#[test]
fn fully_specified_objects_match_the_release() {
    check(&read("cluster-everything"));
}

#[test]
fn empty_lists_and_names_match_the_release() {
    check(&read("cluster-empty-values"));
}

#[test]
fn a_cluster_can_do_without_the_capability_for_io_flushers() {
    let mut golden = read("cluster-defaults");
    let count = |golden: &Value| json!(build(golden)).to_string().matches("SYS_RESOURCE").count();
    assert_eq!(count(&golden), 2, "the metadata pods and the agents");
    golden["cluster"]["spec"]["ioFlusher"] = json!(false);
    assert_eq!(count(&golden), 0);
}

#[test]
fn another_role_for_the_bucket_replaces_the_pods_that_use_it() {
    let templates = |role: &str| {
        let mut golden = read("cluster-defaults");
        golden["cluster"]["spec"]["objectStore"] =
            json!({"bucket": "s3://b/p", "secretName": "s3", "serviceAccountAnnotations": {"role": role}});
        let objects = build(&golden);
        [0, 1, 2].map(|index| objects[index]["spec"]["template"].clone())
    };
    let (old, new) = (templates("a"), templates("b"));
    let is_replaced = [0, 1, 2].map(|index| old[index] != new[index]);
    assert_eq!(is_replaced, [true, true, false], "the metadata pods, the agents and the clients");
}

/// The release sent an unquoted quantity as a JSON number, while `k8s-openapi` always sends a string. The API server
/// strips the quotes before it parses a quantity, so it stores the same object.
#[test]
fn numeric_quantities_differ_from_the_release_only_by_quotes() {
    let mut golden = read("cluster-numeric-quantities");
    let resources = "/objects/2/spec/template/spec/containers/0/resources";
    let resources = golden.pointer_mut(resources).expect("the client's resources");
    assert_eq!(*resources, json!({"requests": {"cpu": 0.5}, "limits": {"cpu": 2, "memory": 1073741824}}));
    *resources = json!({"requests": {"cpu": "0.5"}, "limits": {"cpu": "2", "memory": "1073741824"}});
    check(&golden);
}
