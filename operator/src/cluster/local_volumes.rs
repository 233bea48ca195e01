//! Says how to get the volumes with strict locality off a node that is being drained.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_api::Volume;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};
use kube::ResourceExt;
use status::text::listed;

use crate::events;
use crate::gateway::samba::is_alias;
use crate::provisioner::references::{claim_of, handle_of, is_bound};

const FOR_CLAIMS: &str = "move each claim with `kubectl holdfast migrate NAMESPACE/CLAIM --storage-class CLASS`, or delete it \
                          once its data is elsewhere";

const FOR_OTHERS: &str = "if a volume without a claim is no longer needed, delete its PersistentVolume, if any, and set \
                          spec.erase of its Volume";

/// The volumes with strict locality on a node, each with its PersistentVolume if it has one.
///
/// `spec.claim` of a Volume is not used: after a migration, that claim has another volume.
fn on_node<'a>(
    node: &str,
    volumes: &'a [Arc<Volume>],
    pvs: &'a [Arc<PersistentVolume>],
) -> Vec<(&'a Volume, Option<&'a PersistentVolume>)> {
    let mut by_handle: HashMap<&str, &PersistentVolume> = HashMap::new();
    for pv in pvs.iter().filter(|pv| !is_alias(pv)) {
        if let Some(handle) = handle_of(pv).filter(|handle| is_bound(pv) || !by_handle.contains_key(handle)) {
            by_handle.insert(handle, pv.as_ref());
        }
    }
    let with_pv = |volume: &'a Arc<Volume>| {
        let status = volume.status.as_ref().filter(|status| status.strict_node() == Some(node))?;
        let pv = status.volume_handle.as_deref().and_then(|handle| by_handle.get(handle).copied());
        Some((volume.as_ref(), pv))
    };
    volumes.iter().filter_map(with_pv).collect()
}

/// The claims whose only copy is on a node, for events.
pub fn claims(node: &str, volumes: &[Arc<Volume>], pvs: &[Arc<PersistentVolume>]) -> Vec<ObjectReference> {
    let bound = on_node(node, volumes, pvs).into_iter().filter_map(|(_, pv)| pv).filter(|pv| is_bound(pv));
    bound.filter_map(|pv| pv.spec.as_ref()?.claim_ref.as_ref()).map(events::of_claim).collect()
}

/// `None` if the node has no such volume. `pvs` is `None` while the PersistentVolumes are unknown.
pub fn obstacle(
    node: &str,
    volumes: &[Arc<Volume>],
    pvs: Option<&[Arc<PersistentVolume>]>,
) -> Option<String> {
    let (mut claims, mut others) = (Vec::new(), Vec::new());
    for (volume, pv) in on_node(node, volumes, pvs.unwrap_or_default()) {
        match pv {
            Some(pv) if is_bound(pv) => claims.push(claim_of(pv).unwrap_or_else(|| pv.name_any())),
            Some(pv) => {
                others.push(format!("PersistentVolume {} (Volume {})", pv.name_any(), volume.name_any()))
            }
            None => others.push(format!("Volume {}", volume.name_any())),
        }
    }
    let mut parts = Vec::new();
    for (mut names, advice) in [(claims, FOR_CLAIMS), (others, FOR_OTHERS)] {
        names.sort();
        if !names.is_empty() {
            let advice = if pvs.is_some() { advice } else { "its claims are not known yet" };
            parts.push(format!("its removal would destroy the only copy of {}; {advice}", listed(names)));
        }
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}
