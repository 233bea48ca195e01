//! Pod templates: the StatefulSet and the DaemonSets of a cluster.

use k8s_api::{Cluster, Resources};
use serde_json::{Value, json};

use super::scheduling::{pod_options, require_architecture, schedule};
use super::{Component, KNOWN, METADATA_PORT, Plan, labels, name, selector};
use crate::cluster::metadata_volumes::VOLUME_SIZE;
use crate::settings::Settings;

/// The host path that holds all data of Holdfast on a node.
const ON_NODE: &str = "/var/lib/holdfast";

/// The port of the agents.
const AGENT_PORT: u16 = 7401;

/// The port of /metrics and /readyz.
const METRICS_PORT: u16 = 7490;

/// Where the pod's ServiceAccount token and the trust bundle are mounted.
const PROOF: &str = "/var/run/holdfast";

/// How long the token is valid; kubelet rotates it before it expires.
const TOKEN_SECONDS: u32 = 3600;

/// In a rolling update an agent gets so long to copy what was written without it, before the next one goes: that may have the last
/// whole copy, which files would wait for.
const CATCH_UP_SECONDS: u32 = 10;

/// The StatefulSet or DaemonSet of a part.
pub fn workload(plan: &Plan<'_>, part: Component) -> Value {
    let (cluster, component) = (plan.cluster, part.as_str());
    let is_one = part == Component::Metadata;
    let mut spec = json!({
        "selector": {"matchLabels": selector(cluster, component)},
        "template": {
            "metadata": {
                "labels": labels(cluster, component),
                "annotations": {"kubectl.kubernetes.io/default-container": component},
            },
            "spec": pod(plan, part),
        },
    });
    if is_one {
        spec["replicas"] = json!(plan.pods);
        // Replicas of a new cluster wait for each other.
        spec["podManagementPolicy"] = json!("Parallel");
        // The operator deletes outdated pods itself, the leader's last: a rolling update goes by the numbers of pods, and does
        // not wait for a replica's log.
        spec["updateStrategy"] = json!({"type": "OnDelete"});
        spec["serviceName"] = json!(name(cluster, component));
        spec["volumeClaimTemplates"] = json!([{
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data"},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "",
                "resources": {"requests": {"storage": VOLUME_SIZE}},
            },
        }]);
    } else {
        spec["updateStrategy"] = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}});
    }
    if part == Component::Agent {
        spec["minReadySeconds"] = json!(CATCH_UP_SECONDS);
    }
    json!({
        "apiVersion": "apps/v1",
        "kind": if is_one { "StatefulSet" } else { "DaemonSet" },
        "metadata": {"name": name(cluster, component), "labels": labels(cluster, component)},
        "spec": spec,
    })
}

fn pod(plan: &Plan<'_>, part: Component) -> Value {
    let (spec, component) = (&plan.cluster.spec, part.as_str());
    let mut volumes = vec![
        json!({"name": "certs", "hostPath": on_node(&format!("certs/{component}"))}),
        json!({"name": "proof", "projected": {"sources": [
            {"serviceAccountToken": {
                "path": "token",
                "audience": enroll::audience(plan.id),
                "expirationSeconds": TOKEN_SECONDS,
            }},
            {"configMap": {"name": name(plan.cluster, "trust")}},
        ]}}),
    ];
    let mut mounts = vec![
        json!({"name": "data", "mountPath": format!("{ON_NODE}/{component}")}),
        json!({"name": "certs", "mountPath": format!("{ON_NODE}/certs/{component}")}),
        json!({"name": "proof", "mountPath": PROOF, "readOnly": true}),
        json!({"name": "tmp", "mountPath": "/tmp"}),
    ];
    volumes.push(json!({"name": "tmp", "emptyDir": {}}));
    if part != Component::Metadata {
        volumes.push(json!({"name": "data", "hostPath": on_node(component)}));
    }
    let has_devices =
        part == Component::Agent && spec.storage.as_ref().is_some_and(|storage| !storage.devices.is_empty());
    if has_devices {
        volumes.push(json!({"name": "dev", "hostPath": {"path": "/dev"}}));
        mounts.push(json!({"name": "dev", "mountPath": "/dev"}));
    }
    if part == Component::Client {
        volumes
            .push(json!({"name": "run", "hostPath": {"path": "/run/holdfast", "type": "DirectoryOrCreate"}}));
        mounts.push(json!({"name": "run", "mountPath": "/run/holdfast"}));
    }
    let mut pod = json!({
        "serviceAccountName": name(plan.cluster, component),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": if part == Component::Client { 90 } else { 60 },
        "containers": [{
            "name": component,
            "image": image(plan.cluster, plan.settings),
            "imagePullPolicy": plan.settings.pull_policy,
            "command": command(plan, part),
            "env": environment(plan.cluster, part),
            "ports": [{"name": "metrics", "containerPort": METRICS_PORT, "protocol": "TCP"}],
            "resources": needs(pod_options(spec, part).resources, part),
            "securityContext": if has_devices { json!({"privileged": true}) } else { rights(part) },
            // The last error of a container is then in the status of its pod, and from there in the Cluster's.
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "readinessProbe": {
                "httpGet": {"path": "/readyz", "port": METRICS_PORT},
                "periodSeconds": 2,
                "timeoutSeconds": 5,
            },
            "volumeMounts": mounts,
        }],
        "volumes": volumes,
    });
    schedule(&mut pod, plan.cluster, part, plan.settings);
    if part == Component::Client {
        // FUSE requests carry the PIDs of their callers as this PID namespace numbers them.
        pod["hostPID"] = json!(true);
    }
    with_secrets(pod, plan.settings)
}

fn environment(cluster: &Cluster, part: Component) -> Value {
    let field =
        |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let node = field("NODE", "spec.nodeName");
    match part {
        Component::Agent | Component::Client => json!([node, field("POD_IP", "status.podIP")]),
        Component::Metadata => json!([
            node,
            field("REPLICA", "metadata.labels['apps.kubernetes.io/pod-index']"),
            {"name": "REPLICAS", "valueFrom": {"configMapKeyRef": {"name": name(cluster, "trust"), "key": "replicas"}}},
        ]),
    }
}

fn on_node(path: &str) -> Value {
    json!({"path": format!("{ON_NODE}/{path}"), "type": "DirectoryOrCreate"})
}

fn image<'a>(cluster: &'a Cluster, settings: &'a Settings) -> &'a str {
    cluster.spec.image.as_deref().unwrap_or(&settings.image)
}

fn with_secrets(mut pod: Value, settings: &Settings) -> Value {
    if !settings.pull_secrets.is_empty() {
        let secrets = settings.pull_secrets.iter().map(|name| json!({"name": name}));
        pod["imagePullSecrets"] = secrets.collect();
    }
    pod
}

fn command(plan: &Plan<'_>, part: Component) -> Vec<String> {
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let (component, known) = (part.as_str(), plan.replicas[..KNOWN].join(","));
    let mut command = words(match part {
        Component::Metadata => "holdfast metadata serve",
        Component::Agent => "holdfast agent",
        Component::Client => "holdfast up --run=/run/holdfast",
    });
    command.extend([
        format!("--data={ON_NODE}/{component}"),
        // A certificate names its node: a disk that is started under another name must not find it.
        format!("--certs={ON_NODE}/certs/{component}/$(NODE)"),
        format!("--enroll={}", plan.identity),
        format!("--proof={PROOF}"),
        format!("--metrics=0.0.0.0:{METRICS_PORT}"),
    ]);
    match part {
        Component::Metadata => {
            command.push(format!("--listen=0.0.0.0:{METADATA_PORT}"));
            command.extend(["--replicas=$(REPLICAS)", "--replica=$(REPLICA)"].map(str::to_owned));
        }
        Component::Agent => {
            command.push(format!("--metadata={known}"));
            command.push(format!("--listen=0.0.0.0:{AGENT_PORT}"));
            command.push(format!("--advertise=$(POD_IP):{AGENT_PORT}"));
            let directory = plan.cluster.spec.storage.as_ref().and_then(|storage| storage.directory.as_ref());
            let size = directory.and_then(|directory| directory.size.as_ref());
            let devices = plan.cluster.spec.storage.iter().flat_map(|storage| &storage.devices);
            command.extend(devices.map(|device| format!("--device={device}")));
            command.extend(size.and_then(|size| size.bytes()).map(|bytes| format!("--capacity={bytes}")));
        }
        Component::Client => command.push(format!("--metadata={known}")),
    }
    command
}

/// Resource requests and limits. The default requests what an idle component takes, with room for work.
fn needs(asked: Option<&Resources>, part: Component) -> Value {
    match asked.filter(|asked| !asked.is_default()) {
        Some(asked) => json!(asked),
        None => {
            let memory = if part == Component::Agent { "128Mi" } else { "256Mi" };
            json!({"requests": {"cpu": "100m", "memory": memory}})
        }
    }
}

/// The security context: root, which owns the host paths. Agents run unconfined, since the default seccomp profiles of container
/// runtimes forbid io_uring.
fn rights(part: Component) -> Value {
    match part {
        Component::Client => json!({"privileged": true}),
        Component::Metadata | Component::Agent => json!({
            "runAsUser": 0,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": if part == Component::Agent { "Unconfined" } else { "RuntimeDefault" }},
        }),
    }
}

/// A DaemonSet that erases a cluster's data on every node: an init container does it, then the pod is ready and idles.
pub fn erasing(cluster: &Cluster, id: uuid::Uuid, settings: &Settings) -> Value {
    let mut pod = json!({
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "tolerations": [{"operator": "Exists"}],
        "terminationGracePeriodSeconds": 1,
        // The pod becomes ready once this has succeeded.
        "initContainers": [{
            "name": "erase",
            "image": image(cluster, settings),
            "imagePullPolicy": settings.pull_policy,
            "command": ["holdfast", "operator", "erase", format!("--cluster={id}"), format!("--dir={ON_NODE}")],
            "securityContext": rights(Component::Metadata),
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [{"name": "data", "mountPath": ON_NODE}],
        }],
        "containers": [{
            "name": "done",
            "image": image(cluster, settings),
            "imagePullPolicy": settings.pull_policy,
            "command": ["holdfast", "operator", "idle"],
            "resources": {"requests": {"cpu": "1m", "memory": "8Mi"}},
            "securityContext": rights(Component::Metadata),
        }],
        "volumes": [
            {"name": "data", "hostPath": {"path": ON_NODE, "type": "DirectoryOrCreate"}},
        ],
    });
    require_architecture(&mut pod, settings);
    json!({
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": name(cluster, "erase"), "labels": labels(cluster, "erase")},
        "spec": {
            "selector": {"matchLabels": selector(cluster, "erase")},
            "template": {"metadata": {"labels": labels(cluster, "erase")}, "spec": with_secrets(pod, settings)},
        },
    })
}
