//! Selects the pods to delete from a lost node, and the volumes to fence first.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::uninstall_check::claim_of;

/// The annotation of pods by which they opt out: with any value but `enabled`.
const ANNOTATION: &str = "holdfast.io/failover";

/// Owners whose next pod is bound to the same node.
const OF_NODE: [&str; 2] = ["DaemonSet", "Node"];

/// Types of volumes that only pods of the same node can write to.
const OF_POD: [&str; 8] =
    ["configMap", "downwardAPI", "emptyDir", "gitRepo", "hostPath", "image", "projected", "secret"];

/// PersistentVolumes by the namespace and the name of the claim that each is bound to.
pub type Claims<'a> = BTreeMap<(&'a str, &'a str), &'a PersistentVolume>;

/// Why a pod is not deleted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SkipReason {
    /// Its volumes are of other drivers, or it has none.
    #[error("it does not use a Holdfast volume")]
    UsesNone,
    /// Its phase is Succeeded or Failed.
    #[error("it has terminated")]
    HasEnded,
    /// No pod would replace it, or one on the same node.
    #[error("it has no controller that would recreate it on another node")]
    NoController,
    /// It has opted out.
    #[error("it opts out with the annotation {}", ANNOTATION)]
    OptedOut,
    /// A volume that cannot be fenced, so that two pods might write to it.
    #[error("its volume {0} is writable and cannot be fenced, because Holdfast does not manage it")]
    Foreign(String),
    /// No other node could run its replacement, so a fence would only discard its unsynced writes.
    #[error("its volume {0} has strict locality, and exists only on that node")]
    Local(String),
}

/// Indexes volumes by their claims.
pub fn by_claims(volumes: &[PersistentVolume]) -> Claims<'_> {
    let all = volumes.iter().filter_map(|volume| {
        let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
        Some(((claim.namespace.as_deref()?, claim.name.as_deref()?), volume))
    });
    all.collect()
}

/// The namespace and the name of each claim that a pod uses.
pub fn claims(pod: &Pod) -> impl Iterator<Item = (String, String)> {
    volumes(pod).filter_map(|volume| pod.namespace().zip(claim_of(&pod.name_any(), volume)))
}

/// The controller that replaces the pod.
pub fn controller(pod: &Pod) -> Option<&OwnerReference> {
    pod.owner_references().iter().find(|owner| owner.controller == Some(true))
}

/// The volumes that have to be fenced before the pod is deleted; `id` is the cluster's.
pub fn to_fence(pod: &Pod, claims: &Claims<'_>, id: Uuid) -> Result<Vec<u32>, SkipReason> {
    let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
    let (mut ours, mut obstacle) = (Vec::new(), None);
    for volume in volumes(pod) {
        let claim = claim_of(&name, volume);
        let bound = claim.and_then(|claim| claims.get(&(namespace.as_str(), claim.as_str())).copied());
        match bound.and_then(|bound| number(bound, id)) {
            Some(number) => {
                ours.push(number);
                if bound.is_some_and(is_local) {
                    obstacle = Some(SkipReason::Local(volume.name.clone()));
                }
            }
            None if is_harmless(volume, bound) => {}
            None => obstacle = Some(SkipReason::Foreign(volume.name.clone())),
        }
    }
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let wish = pod.annotations().get(ANNOTATION);
    match (controller(pod), obstacle) {
        _ if ours.is_empty() => Err(SkipReason::UsesNone),
        _ if matches!(phase, Some("Succeeded" | "Failed")) => Err(SkipReason::HasEnded),
        _ if wish.is_some_and(|wish| wish != "enabled") => Err(SkipReason::OptedOut),
        (None, _) => Err(SkipReason::NoController),
        (Some(owner), _) if OF_NODE.contains(&owner.kind.as_str()) => Err(SkipReason::NoController),
        (_, Some(obstacle)) => Err(obstacle),
        (Some(_), None) => Ok(ours),
    }
}

fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

/// Whether a volume has the node affinity of strict locality.
fn is_local(volume: &PersistentVolume) -> bool {
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let terms = required.into_iter().flat_map(|selector| &selector.node_selector_terms);
    terms
        .flat_map(|term| term.match_expressions.iter().flatten())
        .any(|one| one.key == volume_api::NODE_LABEL)
}

/// The volume's number, if it belongs to this cluster.
fn number(volume: &PersistentVolume, id: Uuid) -> Option<u32> {
    let csi = volume.spec.as_ref()?.csi.as_ref().filter(|csi| csi.driver == crate::DRIVER)?;
    let (cluster, number) = csi.volume_handle.strip_prefix("v1.")?.split_once('.')?;
    if cluster.parse::<Uuid>() == Ok(id) { number.parse().ok() } else { None }
}

/// Whether pods on two nodes cannot write to a volume at once: it is local, or read-only.
fn is_harmless(volume: &Volume, bound: Option<&PersistentVolume>) -> bool {
    let modes = bound.and_then(|bound| bound.spec.as_ref()?.access_modes.as_ref());
    let document = json!(volume);
    let mut sources = document.as_object().into_iter().flatten().filter(|(field, _)| *field != "name");
    modes.is_some_and(|modes| modes.iter().all(|mode| mode == "ReadOnlyMany"))
        || sources.all(|(kind, source)| {
            OF_POD.contains(&kind.as_str()) || source.get("readOnly") == Some(&Value::Bool(true))
        })
}

#[cfg(test)]
#[path = "pods_tests.rs"]
mod tests;
