//! Checks that need only the Kubernetes API server: FUSE, kubelet's directory, Holdfast's pods and the Cluster resource.

use std::collections::BTreeMap;

use status::admin::NodeState;
use status::finding::Severity::{self, Failure, Warning};
use status::problem::{Code, code_in};
use status::text::{listed, shell_word};

use super::{Draft, Part, failure_if};
use crate::Facts;
use crate::kubernetes::{Cluster, Kubernetes};

/// Kubelet registers a running driver within this many seconds.
const REGISTRATION_SECONDS: u64 = 30;

/// The reasons of a Degraded Cluster that other checks explain better, given the leader's report.
const EXPLAINED: [&str; 9] = [
    "MetadataAway",
    "NoMajority",
    "ReplicaAway",
    "DataUnavailable",
    "NotReady",
    "Attention",
    "Copying",
    "NodeAway",
    "Full",
];

/// The reasons of a Cluster whose next action, if it has one, changes the spec.
const FIXED_IN_SPEC: [&str; 7] = [
    "Attention",
    "BackupClaim",
    "Erased",
    "NoDisk",
    "PartitionsCannotShrink",
    "SeveralClusters",
    "TooFewNodes",
];

pub(super) fn is_about_fuse(message: &str) -> bool {
    code_in(message) == Code::NoFuse
}

/// Matches the errors of the driver, and kubelet's error about the driver's host path.
pub(super) fn is_about_kubelet_dir(message: &str) -> bool {
    code_in(message) == Code::KubeletDir || message.contains("volume \"kubelet\"")
}

/// One matching error for each node, of Holdfast's pods or else of the mounts of applications.
///
/// The latter are events that a tenant could have written, so they are only warnings.
pub(super) fn errors_by_node(
    kubernetes: &Kubernetes,
    matches: fn(&str) -> bool,
) -> BTreeMap<&str, (Severity, &str)> {
    let of_pods =
        kubernetes.pods.iter().flatten().filter_map(|pod| Some((&pod.node, &pod.problem.as_ref()?.message)));
    let of_mounts = kubernetes.failed_mounts.iter().map(|mount| (&mount.node, &mount.message));
    let all = of_mounts.map(|error| (Warning, error)).chain(of_pods.map(|error| (Failure, error)));
    let all = all.map(|(severity, (node, message))| (node.as_str(), (severity, message.as_str())));
    all.filter(|(_, (_, message))| matches(message)).collect()
}

pub(super) fn claims_waiting_on(kubernetes: &Kubernetes, node: &str) -> Vec<String> {
    kubernetes
        .failed_mounts
        .iter()
        .filter(|mount| mount.node == node)
        .map(|mount| mount.claim.clone())
        .collect()
}

pub(super) fn fuse(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(kubernetes) = facts.kubernetes else { return };
    for (node, (severity, error)) in errors_by_node(kubernetes, is_about_fuse) {
        found.push(Draft {
            code: Code::NoFuse,
            severity,
            summary: format!("{node} cannot mount volumes without FUSE"),
            cause: error.into(),
            advice: format!(
                "run `modprobe fuse` on {node}, and add the module to /etc/modules-load.d; then restart the driver, \
                 because a container sees only the devices that existed at its start"
            ),
            command: facts.restart("csi", node),
            claims: claims_waiting_on(kubernetes, node),
        });
    }
}

pub(super) fn kubelet_dir(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(kubernetes) = facts.kubernetes else { return };
    let mut errors = errors_by_node(kubernetes, is_about_kubelet_dir);
    for pod in kubernetes.pods_of("csi").filter(|pod| pod.ready_seconds >= Some(REGISTRATION_SECONDS)) {
        if kubernetes.node(&pod.node).is_some_and(|node| node.is_ready && node.lacks_driver) {
            let error = "the driver runs, but kubelet has not found its socket";
            errors.entry(&pod.node).or_insert((Failure, error)).0 = Failure;
        }
    }
    let Some((first, (_, error))) = errors.first_key_value() else { return };
    let usual = kubernetes.node(first).map(|node| node.usual_kubelet_dir.as_str());
    let dir = usual.filter(|dir| *dir != kubernetes.kubelet_dir).unwrap_or("DIR");
    found.push(Draft {
        code: Code::KubeletDir,
        severity: super::failure_if(errors.values().any(|(severity, _)| *severity == Failure)),
        summary: format!("pods on {} cannot mount volumes", listed(errors.keys())),
        cause: format!("kubelet's directory does not seem to be {}: {error}", kubernetes.kubelet_dir),
        advice: "set the chart value `kubeletDir` to kubelet's --root-dir".into(),
        command: kubernetes.helm_set(&format!("kubeletDir={dir}")),
        claims: errors.keys().flat_map(|node| claims_waiting_on(kubernetes, node)).collect(),
    });
}

/// Turns a next action of the operator, which is a command or a sentence, into advice and a command.
fn follow(next_action: &str, otherwise: String) -> (String, String) {
    match next_action.starts_with("kubectl ") {
        true => ("take the operator's next action".into(), next_action.into()),
        false => (next_action.into(), otherwise),
    }
}

pub(super) fn pods(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(kubernetes) = facts.kubernetes else { return };
    let deployments = [
        ("operator", "provisioning, pod failover and the renewal of certificates have stopped"),
        ("csi-controller", "claims are not provisioned, expanded or deleted"),
    ];
    for (component, effect) in deployments.into_iter().filter(|(component, _)| kubernetes.lacks(component)) {
        found.push(Draft {
            code: Code::NoPod,
            severity: Failure,
            summary: format!("holdfast-{component} has no pod; {effect}"),
            cause: "its Deployment was scaled to 0 or deleted, or the API server rejects its pods".into(),
            advice: "scale it up; if no pod appears, read the events of the namespace".into(),
            command: kubernetes.scale_up(component),
            claims: Vec::new(),
        });
    }
}

pub(super) fn broken_pods(facts: &Facts<'_>) -> Vec<(Part, Draft)> {
    let mut found = Vec::new();
    let Some(kubernetes) = facts.kubernetes else { return found };
    // The status of a pod on a NotReady node is stale.
    for pod in kubernetes.pods.iter().flatten().filter(|pod| !kubernetes.is_down(&pod.node)) {
        let Some(problem) = &pod.problem else { continue };
        if is_about_fuse(&problem.message) || is_about_kubelet_dir(&problem.message) {
            continue;
        }
        let (advice, command) = follow(
            &problem.next_action,
            kubernetes.kubectl(&format!("describe pod {}", shell_word(&pod.name))),
        );
        let claims = if pod.component == "client" { facts.claims_on(&pod.node) } else { Vec::new() };
        let draft = Draft {
            code: Code::PodNotRunning,
            severity: failure_if(!claims.is_empty()),
            summary: format!("pod {} does not run", pod.name),
            cause: format!("{}: {}", problem.reason, problem.message),
            advice,
            command,
            claims,
        };
        found.push((Part::Pod { node: pod.node.clone(), component: pod.component.clone() }, draft));
    }
    found
}

/// The problems that a Cluster reports in conditions, whatever its phase.
fn conditions(facts: &Facts<'_>, kubernetes: &Kubernetes, cluster: &Cluster) -> Vec<Draft> {
    let mut nodes =
        facts.leader().and_then(|report| report.placement.as_ref()).into_iter().flat_map(|all| &all.nodes);
    // The check of the jobs reports a drain for which the leader waits.
    let is_reported = nodes.any(|node| node.state == NodeState::Draining);
    let problems = [
        (
            cluster.spot_problem.as_ref(),
            Code::SpotNodes,
            "data or metadata is on spot nodes, which can vanish together",
            "add other nodes or disks, and wait for the moves; to accept the risk, label the spot nodes with \
             holdfast.io/data=true and holdfast.io/metadata=true",
        ),
        (
            cluster.zone_problem.as_ref(),
            Code::ReplicasInOneZone,
            "the metadata does not survive the loss of a zone",
            "a replica moves once all are in sync, and another zone has a free node that is Ready, not cordoned and no spot node",
        ),
        (
            cluster.waiting_drain.as_ref().filter(|_| !is_reported),
            Code::NodeDraining,
            "a node is being drained, and must not be turned off yet",
            "resolve the cause, or uncordon the node",
        ),
    ];
    let command = kubernetes.kubectl(&format!("describe clusters.holdfast.io {}", shell_word(&cluster.name)));
    let draft = |(cause, code, summary, advice): (Option<&String>, Code, &str, &str)| {
        let (cause, summary, advice) = (cause?.clone(), summary.into(), advice.into());
        Some(Draft {
            code,
            severity: Warning,
            summary,
            cause,
            advice,
            command: command.clone(),
            claims: Vec::new(),
        })
    };
    problems.into_iter().filter_map(draft).collect()
}

/// Passes on what the operator has found in reconciling, such as an invalid spec.
pub(super) fn cluster(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some((kubernetes, clusters)) = facts.kubernetes.and_then(|all| Some((all, all.clusters.as_ref()?)))
    else {
        return;
    };
    if clusters.is_empty() && !kubernetes.is_empty() {
        found.push(Draft {
            code: Code::NoCluster,
            severity: Failure,
            summary: format!("the namespace {} has no Cluster", kubernetes.namespace),
            cause: "it was deleted, or the chart was installed without one".into(),
            advice: "create it; it adopts the data that is on the nodes".into(),
            command: kubernetes.helm_set("cluster.create=true"),
            claims: facts.all_claims(),
        });
    }
    found.extend(clusters.iter().flat_map(|cluster| conditions(facts, kubernetes, cluster)));
    for cluster in clusters.iter().filter(|cluster| !matches!(cluster.phase.as_str(), "Ready" | "Updating")) {
        let mut problems = kubernetes.pods.iter().flatten().filter_map(|pod| pod.problem.as_ref());
        if problems.any(|problem| problem.reason == cluster.reason)
            || (facts.leader().is_some() && EXPLAINED.contains(&cluster.reason.as_str()))
        {
            continue;
        }
        let next_action = cluster.next_action.as_deref().unwrap_or("read the Cluster's status and events");
        let is_in_spec = cluster.next_action.is_some() && FIXED_IN_SPEC.contains(&cluster.reason.as_str());
        let verb = if is_in_spec { "edit" } else { "describe" };
        let otherwise =
            kubernetes.kubectl(&format!("{verb} clusters.holdfast.io {}", shell_word(&cluster.name)));
        let (advice, command) = follow(next_action, otherwise);
        found.push(Draft {
            code: Code::ResourceNotReady,
            severity: if cluster.phase == "Pending" { Failure } else { Warning },
            summary: format!("the Cluster {} is {}", cluster.name, cluster.phase),
            cause: cluster.message.clone(),
            advice,
            command,
            claims: Vec::new(),
        });
    }
}
