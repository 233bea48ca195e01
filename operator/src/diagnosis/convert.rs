//! Turns Kubernetes objects into the facts of the checks.

use std::collections::BTreeMap;

use doctor::kubernetes as facts;
use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::api::storage::v1::CSINode;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use status::problem::{Code, code_in};

use crate::DRIVER;
use crate::cluster::{DRAIN_WAITING, PodProblem, is_node_ready, next_action, problem, ready_seconds, risks};
use crate::workload::observe::waits_for_volumes;

pub fn cluster(cluster: &Cluster) -> facts::Cluster {
    let status = cluster.status.clone().unwrap_or_default();
    let ready = status.conditions.iter().find(|condition| condition.r#type == "Ready");
    facts::Cluster {
        name: cluster.name_any(),
        phase: status.phase.to_string(),
        reason: ready.map(|ready| ready.reason.clone()).unwrap_or_default(),
        message: status.message.unwrap_or_else(|| "no operator has reconciled it yet".into()),
        next_action: status.next_action,
        kms_problem: status
            .conditions
            .iter()
            .find(|condition| {
                condition.r#type == crate::volume_keys::CONDITION && condition.status == "False"
            })
            .map(|condition| condition.message.clone()),
        spot_problem: risks::problem(&status.conditions, risks::SPOT_AVOIDED),
        zone_problem: risks::problem(&status.conditions, risks::ZONE_SURVIVED),
        waiting_drain: status
            .conditions
            .iter()
            .find(|condition| condition.r#type == DRAIN_WAITING && condition.status == "True")
            .map(|condition| condition.message.clone()),
        voters: status
            .metadata_replicas
            .iter()
            .filter(|one| one.set.is_none() && one.state != "learns")
            .count(),
        further_servers: status
            .metadata_replicas
            .iter()
            .filter(|one| one.set.is_some())
            .map(|one| one.pod.clone())
            .collect(),
    }
}

/// `drivers` is `None` if the CSINodes could not be read.
pub fn node(node: &Node, drivers: Option<&[CSINode]>) -> facts::Node {
    let info = node.status.as_ref().and_then(|status| status.node_info.clone()).unwrap_or_default();
    let has_driver = |one: &CSINode| {
        one.metadata.name == node.metadata.name && one.spec.drivers.iter().any(|driver| driver.name == DRIVER)
    };
    let usual_kubelet_dir = if info.kubelet_version.contains("+k0s") {
        "/var/lib/k0s/kubelet"
    } else if node.labels().contains_key("microk8s.io/cluster") {
        "/var/snap/microk8s/common/var/lib/kubelet"
    } else {
        "/var/lib/kubelet"
    };
    facts::Node {
        name: node.name_any(),
        is_ready: is_node_ready(node),
        kernel: info.kernel_version,
        lacks_driver: drivers.is_some_and(|all| !all.iter().any(has_driver)),
        usual_kubelet_dir: usual_kubelet_dir.into(),
    }
}

/// The host path that the driver's DaemonSet takes for kubelet's directory.
pub fn kubelet_dir(set: &DaemonSet) -> Option<String> {
    let volumes = set.spec.as_ref()?.template.spec.as_ref()?.volumes.as_ref()?;
    Some(volumes.iter().find(|volume| volume.name == "kubelet")?.host_path.as_ref()?.path.clone())
}

fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

fn is_alive(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && !matches!(phase(pod), "Succeeded" | "Failed")
}

/// One of Holdfast's pods, unless it has ended. `events` are the `FailedMount` events by UID.
pub fn pod(pod: &Pod, cluster: &Cluster, events: &BTreeMap<String, Event>) -> Option<facts::Pod> {
    let spec = pod.spec.as_ref().filter(|_| is_alive(pod))?;
    let unmounted = || {
        let message = events.get(&pod.uid()?).filter(|_| waits_for_volumes(pod))?.message.clone()?;
        Some(PodProblem { of: pod.name_any(), node: None, reason: "FailedMount".into(), message })
    };
    let request = |name: &str| {
        Some(spec.containers.first()?.resources.as_ref()?.requests.as_ref()?.get(name)?.0.clone())
    };
    Some(facts::Pod {
        name: pod.name_any(),
        component: pod.labels().get("app.kubernetes.io/component")?.clone(),
        node: spec.node_name.clone().unwrap_or_default(),
        image: spec.containers.first().and_then(|container| container.image.clone()).unwrap_or_default(),
        memory_request: request("memory").and_then(|text| k8s_api::Quantity::Text(text).bytes()),
        cpu_request: request("cpu"),
        ready_seconds: ready_seconds(pod, Timestamp::now()).map(i64::unsigned_abs),
        problem: problem(pod).or_else(unmounted).map(|problem| facts::PodProblem {
            next_action: next_action(&problem, cluster),
            reason: problem.reason,
            message: problem.message,
        }),
    })
}

/// The name of a PersistentVolume of Holdfast, and its claim as `namespace/claim`.
pub fn binding(volume: &PersistentVolume) -> Option<(String, String)> {
    let spec =
        volume.spec.as_ref().filter(|spec| spec.csi.as_ref().is_some_and(|csi| csi.driver == DRIVER))?;
    let claim = spec.claim_ref.as_ref()?;
    Some((volume.name_any(), format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?)))
}

/// The claim of a Holdfast volume whose mounts get a key Secret.
pub fn claim_with_secret(volume: &PersistentVolume) -> Option<String> {
    let csi = volume.spec.as_ref()?.csi.as_ref()?;
    let has_secret = csi.node_stage_secret_ref.is_some() || csi.node_publish_secret_ref.is_some();
    binding(volume).filter(|_| has_secret).map(|(_, claim)| claim)
}

/// A claim that waits for Holdfast. `events` are the `ProvisioningFailed` events by UID.
pub fn pending(
    claim: &PersistentVolumeClaim,
    events: &BTreeMap<String, Event>,
) -> Option<facts::PendingClaim> {
    claim.status.as_ref()?.phase.as_ref().filter(|phase| *phase == "Pending")?;
    let error = events.get(&claim.uid()?).and_then(|event| event.message.clone());
    let is_ours = match claim.annotations().get("volume.kubernetes.io/storage-provisioner") {
        Some(provisioner) => provisioner == DRIVER,
        // Either the claim waits for its first pod, which is normal, or its class does not exist.
        None => error.is_some() && claim.spec.as_ref()?.storage_class_name.as_ref()?.contains("holdfast"),
    };
    let age = Timestamp::now().as_second() - claim.metadata.creation_timestamp.as_ref()?.0.as_second();
    is_ours.then_some(facts::PendingClaim {
        namespace: claim.namespace()?,
        name: claim.name_any(),
        seconds: u64::try_from(age).unwrap_or(0),
        error,
    })
}

/// The failed mount that an event reports, if it still applies to one of the pods.
///
/// A tenant can write any event in its namespace, including the source. These checks only drop what no kubelet would report,
/// so a finding needs other evidence before it counts as a failure.
pub fn failed_mount(pods: &[Pod], event: &Event, claim: String) -> Option<facts::FailedMount> {
    let pod = pods.iter().find(|pod| pod.metadata.uid == event.involved_object.uid && is_alive(pod))?;
    let (spec, namespace, message) = (pod.spec.as_ref()?, pod.namespace()?, event.message.clone()?);
    let source = event.source.as_ref().and_then(|source| source.component.as_deref());
    let is_claim = |volume: &Volume| {
        let name = match &volume.persistent_volume_claim {
            Some(source) => source.claim_name.clone(),
            // The claim of a generic ephemeral volume.
            None => format!("{}-{}", pod.name_any(), volume.name),
        };
        claim == format!("{namespace}/{name}")
    };
    let is_plausible = source == Some("kubelet") && spec.volumes.iter().flatten().any(is_claim);
    let is_waiting = waits_for_volumes(pod);
    let is_lost = !is_waiting && code_in(&message) == Code::MountLost;
    (is_plausible && (is_lost || is_waiting)).then_some(facts::FailedMount {
        namespace,
        pod: pod.name_any(),
        node: spec.node_name.clone()?,
        claim,
        is_lost,
        message,
    })
}
