//! Checks the rendered chart and the operator's pods against the documented admission rules of OpenShift and GKE, and
//! against the container policy of SELinux. The test lab has neither OpenShift nor SELinux.
//!
//! The rules follow OpenShift's SCCs `restricted-v2` and `privileged`, the admission plugins ResourceQuota and
//! OwnerReferencesPermissionEnforcement, and the package `container-selinux`.

use k8s_api::Cluster;
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    Component, Plan, daemon_set, disruption_budget, erase_daemon_set, guard, service_account, services,
    stateful_set, trust_bundle,
};
use crate::settings::Settings;

/// The renderings that `cargo xtask manifests` writes.
const OPENSHIFT: &str = "testdata/chart-openshift.yaml";
const KUBERNETES: &str = "../manifests/holdfast.yaml";

/// The volume types that `restricted-v2` allows.
const RESTRICTED_VOLUMES: [&str; 8] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// The objects of an installation.
struct Installation {
    chart: Vec<Value>,
    /// What the operator builds with the settings that the chart gives it.
    built: Vec<Value>,
}

impl Installation {
    fn read(file: &str) -> Installation {
        let text = std::fs::read_to_string(file).expect("read the rendered chart");
        let documents = serde_yaml::Deserializer::from_str(&text);
        let chart = documents.map(|document| Value::deserialize(document).expect("parse YAML")).collect();
        let mut installation = Installation { chart, built: Vec::new() };
        let operator = Pod::of(installation.find("Deployment", "holdfast-operator")).expect("a pod");
        let settings = Settings::from(|name| {
            let variable = items(&operator.spec["containers"][0]["env"]).find(|one| one["name"] == name)?;
            Some(variable["value"].as_str().unwrap_or("from-the-pod").to_owned())
        });
        let settings = settings.expect("the operator's settings");
        let defaults = installation.find("Cluster", "holdfast").clone();
        let mut with_host_paths = defaults.clone();
        with_host_paths["spec"]["storage"]["devices"] = json!(["/dev/sdb"]);
        with_host_paths["spec"]["metadata"]["backup"] = json!({"hostPath": "/var/backups"});
        for cluster in [defaults, with_host_paths] {
            installation.built.extend(build(&serde_json::from_value(cluster).expect("a Cluster"), &settings));
        }
        installation
    }

    fn all<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        self.chart.iter().filter(move |object| object["kind"] == kind)
    }

    fn find<'a>(&'a self, kind: &'a str, name: &str) -> &'a Value {
        let found = self.all(kind).find(|object| object["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("the chart has no {kind} {name}"))
    }

    fn pods(&self) -> impl Iterator<Item = Pod<'_>> {
        self.chart.iter().chain(&self.built).filter_map(Pod::of)
    }

    /// The rules that RBAC grants to a ServiceAccount in the release's namespace.
    fn rules(&self, account: &str) -> Vec<&Value> {
        let namespace = &self.find("Cluster", "holdfast")["metadata"]["namespace"];
        let local = self.all("RoleBinding").filter(|binding| binding["metadata"]["namespace"] == *namespace);
        let is_account = |subject: &Value| subject["name"] == account && subject["namespace"] == *namespace;
        let bindings = local.chain(self.all("ClusterRoleBinding"));
        let roles = bindings
            .filter(|binding| items(&binding["subjects"]).any(is_account))
            .map(|binding| self.find(text(&binding["roleRef"]["kind"]), text(&binding["roleRef"]["name"])));
        roles.flat_map(|role| items(&role["rules"])).collect()
    }

    fn allows(&self, account: &str, verb: &str, group: &str, resource: &str, name: &str) -> bool {
        self.rules(account).into_iter().any(|rule| {
            has(&rule["verbs"], verb)
                && has(&rule["apiGroups"], group)
                && has(&rule["resources"], resource)
                && (rule["resourceNames"].is_null() || has(&rule["resourceNames"], name))
        })
    }
}

/// Every kind of object that a Cluster owns.
fn build(cluster: &Cluster, settings: &Settings) -> Vec<Value> {
    let plan = Plan {
        cluster,
        settings,
        id: Uuid::from_u128(7),
        identity: "10.0.0.1:7400".into(),
        authority: "PEM",
        initialized: true,
        replicas: &["10.0.0.2:7400", "10.0.0.3:7400", "10.0.0.4:7400"].map(str::to_owned),
        pods: 3,
        set_size: None,
        is_confined: true,
    };
    vec![
        json!(stateful_set(&plan)),
        json!(daemon_set(&plan, Component::Agent)),
        json!(daemon_set(&plan, Component::Client)),
        json!(erase_daemon_set(cluster, plan.id, &[], settings)),
        json!(guard(cluster, "node", false, settings).0),
        json!(trust_bundle(&plan)),
        json!(disruption_budget(cluster)),
        json!(service_account(cluster, Component::Agent)),
        json!(services(cluster, 1)[0]),
    ]
}

/// A pod, or the pod template of a workload.
struct Pod<'a> {
    object: &'a Value,
    name: &'a str,
    spec: &'a Value,
}

impl<'a> Pod<'a> {
    fn of(object: &'a Value) -> Option<Pod<'a>> {
        let spec = object.pointer(if object["kind"] == "Pod" { "/spec" } else { "/spec/template/spec" })?;
        Some(Pod { object, name: text(&object["metadata"]["name"]), spec })
    }

    fn containers(&self) -> impl Iterator<Item = &'a Value> {
        items(&self.spec["initContainers"]).chain(items(&self.spec["containers"]))
    }

    /// A field of a container's security context, which overrides the pod's.
    fn security(&self, container: &'a Value, field: &str) -> &'a Value {
        container["securityContext"].get(field).unwrap_or(&self.spec["securityContext"][field])
    }

    /// Whether a container mounts a host path. The claims of the metadata StatefulSet are bound to host paths.
    fn mounts_host_path(&self, container: &Value) -> bool {
        let volumes = items(&self.spec["volumes"]).filter(|volume| volume["hostPath"].is_object());
        let claims = items(&self.object["spec"]["volumeClaimTemplates"]).map(|claim| &claim["metadata"]);
        let is_mounted =
            |volume: &Value| items(&container["volumeMounts"]).any(|mount| mount["name"] == volume["name"]);
        volumes.chain(claims).any(is_mounted)
    }

    /// The settings for which `restricted-v2` rejects the pod.
    fn restricted_violations(&self) -> Vec<&'static str> {
        let is_allowed = |volume: &Value| RESTRICTED_VOLUMES.iter().any(|kind| volume.get(kind).is_some());
        let mut rules = vec![
            ("volumes", items(&self.spec["volumes"]).all(is_allowed)),
            ("fsGroup", self.spec["securityContext"]["fsGroup"].is_null()),
        ];
        rules.extend(["hostPID", "hostIPC", "hostNetwork"].map(|field| (field, self.spec[field] != true)));
        for container in self.containers() {
            let get = |field| self.security(container, field);
            let seccomp = &get("seccompProfile")["type"];
            rules.extend(["runAsUser", "seLinuxOptions"].map(|field| (field, get(field).is_null())));
            rules
                .extend(["privileged", "allowPrivilegeEscalation"].map(|field| (field, *get(field) != true)));
            rules.extend([
                ("capabilities", items(&get("capabilities")["add"]).all(|one| one == "NET_BIND_SERVICE")),
                ("seccompProfile", seccomp.is_null() || seccomp == "RuntimeDefault"),
                ("hostPort", items(&container["ports"]).all(|port| port["hostPort"].is_null())),
            ]);
        }
        rules.into_iter().filter(|(_, is_met)| !is_met).map(|(rule, _)| rule).collect()
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn has(list: &Value, item: &str) -> bool {
    items(list).any(|one| one == item)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn annotation<'a>(object: &'a Value, name: &str) -> &'a str {
    text(&object["metadata"]["annotations"][name])
}

#[test]
fn openshift_admits_every_pod_and_only_those_with_host_paths_are_privileged() {
    let installation = Installation::read(OPENSHIFT);
    let mut restricted = Vec::new();
    for pod in installation.pods() {
        let account = pod.spec["serviceAccountName"].as_str().unwrap_or("default");
        let may_be_privileged = installation.allows(
            account,
            "use",
            "security.openshift.io",
            "securitycontextconstraints",
            "privileged",
        );
        let needs_host = pod.containers().any(|container| pod.mounts_host_path(container));
        assert_eq!(may_be_privileged, needs_host, "{} with the account {account}", pod.name);
        let violations = pod.restricted_violations();
        assert_eq!(violations.is_empty(), !needs_host, "{} under restricted-v2: {violations:?}", pod.name);
        restricted.extend((!needs_host).then_some(pod.name));
    }
    for name in ["operator", "csi-controller", "apply-crds", "may-uninstall", "test-write", "guard-node"] {
        assert!(restricted.contains(&format!("holdfast-{name}").as_str()), "{name} was not checked");
    }
}

/// The images run as root by default, and kubelet does not start such a container with `runAsNonRoot`.
#[test]
fn other_platforms_get_a_user_id_for_every_nonroot_container() {
    let installation = Installation::read(KUBERNETES);
    let mut checked = 0;
    for pod in installation.pods() {
        for container in pod.containers().filter(|one| *pod.security(one, "runAsNonRoot") == true) {
            assert_eq!(*pod.security(container, "runAsUser"), 65532, "{}", pod.name);
            checked += 1;
        }
    }
    assert!(checked >= 5, "only {checked} containers were checked");
}

#[test]
fn selinux_lets_every_container_use_its_volumes() {
    for file in [OPENSHIFT, KUBERNETES] {
        let installation = Installation::read(file);
        for pod in installation.pods() {
            for container in pod.containers() {
                let options = pod.security(container, "seLinuxOptions");
                // Runtimes run privileged containers as spc_t.
                let is_unconfined =
                    *pod.security(container, "privileged") == true || options["type"] == "spc_t";
                let name =
                    format!("{} of {} with {file}; is that file current?", container["name"], pod.name);
                assert_eq!(is_unconfined, pod.mounts_host_path(container), "{name}");
                // Containers that share a socket in an emptyDir need the same level, which they get by default.
                assert!(options["level"].is_null(), "{name}");
            }
        }
        // Kubelet would otherwise pass the mount option `context`, which the driver rejects.
        assert_ne!(installation.find("CSIDriver", "csi.holdfast.io")["spec"]["seLinuxMount"], true);
    }
}

#[test]
fn the_operator_may_set_owner_references_where_that_is_enforced() {
    let installation = Installation::read(OPENSHIFT);
    let allows =
        |verb, group, resource: &str| installation.allows("holdfast-operator", verb, group, resource, "");
    assert!(allows("update", "holdfast.io", "clusters/finalizers"));
    for object in &installation.built {
        let group = text(&object["apiVersion"]).rsplit_once('/').map_or("", |(group, _)| group);
        let resource = format!("{}s", text(&object["kind"]).to_lowercase());
        assert!(allows("delete", group, &resource), "the operator cannot change the owner of {resource}");
    }
}

#[test]
fn gke_finds_a_quota_for_every_pod_with_a_system_priority_class() {
    let installation = Installation::read(OPENSHIFT);
    let mut checked = 0;
    for pod in installation.pods() {
        let class = text(&pod.spec["priorityClassName"]);
        let covers = |quota: &&Value| {
            let scopes = &quota["spec"]["scopeSelector"]["matchExpressions"];
            // A hook may run before the release's own objects exist.
            annotation(quota, "helm.sh/hook") == annotation(pod.object, "helm.sh/hook")
                && items(scopes)
                    .any(|scope| scope["scopeName"] == "PriorityClass" && has(&scope["values"], class))
        };
        if class.starts_with("system-") {
            let quota = installation.all("ResourceQuota").find(covers);
            let quota = quota.unwrap_or_else(|| panic!("no quota admits {}", pod.name));
            assert!(quota["spec"]["hard"].is_null(), "a limit would reject pods in a large cluster");
            checked += 1;
        }
    }
    assert!(checked >= 9, "only {checked} pods were checked");
}

#[test]
fn what_admits_the_pods_of_a_cluster_outlives_the_release() {
    let installation = Installation::read(OPENSHIFT);
    for (kind, name) in [
        ("ResourceQuota", "holdfast-critical-pods"),
        ("Role", "holdfast-host-access"),
        ("RoleBinding", "holdfast-host-access"),
    ] {
        assert_eq!(annotation(installation.find(kind, name), "helm.sh/resource-policy"), "keep", "{kind}");
    }
}

/// `Recreate` waits until the old pod is gone, and a pod on a dead node stays Terminating.
#[test]
fn no_deployment_waits_for_a_pod_on_a_dead_node() {
    let installation = Installation::read(OPENSHIFT);
    let strategies: Vec<_> =
        installation.all("Deployment").map(|deployment| &deployment["spec"]["strategy"]["type"]).collect();
    assert_eq!(strategies, ["RollingUpdate"; 2]);
}

/// Only creation is refused, so that resources from before the policy can still be deleted.
#[test]
fn only_a_backup_source_can_be_created_in_another_namespace() {
    let chart = Installation::read(KUBERNETES).chart;
    let policy = chart.iter().find(|object| object["kind"] == "ValidatingAdmissionPolicy").expect("a policy");
    let rule = &policy["spec"]["matchConstraints"]["resourceRules"][0];
    assert_eq!(rule["operations"], json!(["CREATE"]));
    for definition in k8s_api::definitions() {
        let plural = json!(definition.spec.names.plural);
        let is_refused = rule["resources"].as_array().expect("a list").contains(&plural);
        assert_eq!(is_refused, plural != "backupsources", "{plural}");
    }
}
