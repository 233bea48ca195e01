//! The grants that follow from pods and PersistentVolumes.
//!
//! Only what a kubelet cannot write counts: a pod's spec, and the binding in the PersistentVolume. So a pod counts for as long as
//! it exists, whatever its phase.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::PersistentVolume;
use status::node_access::{GrantedVolume, NodeGrants};

use super::Consumer;
use crate::{DRIVER, handle};

/// The most volumes that one namespace gets on one node. The leader's record of a node holds about five times as many.
const OF_NAMESPACE_MAX: usize = 1_000;

/// The volume that a claim is bound to.
#[derive(Clone, Copy)]
struct Binding {
    volume: u32,
    is_read_only: bool,
}

/// Whether a name in a certificate is a gateway's. No node may have such a name.
pub(super) fn is_gateway(node: &str) -> bool {
    node.ends_with(identity::GATEWAY_SUFFIX)
}

/// The volumes of each node and gateway in the cluster with the ID `cluster`. `namespace` is the operator's.
pub(super) fn grants<'a>(
    pods: impl IntoIterator<Item = &'a Consumer>,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
    cluster: &str,
    namespace: &str,
) -> BTreeMap<String, NodeGrants> {
    let mut bound: HashMap<(&str, &str), Vec<Binding>> = HashMap::new();
    for (claim, binding) in volumes.into_iter().filter_map(|volume| binding(volume, cluster)) {
        bound.entry(claim).or_default().push(binding);
    }
    let mut all: BTreeMap<String, NodeGrants> = BTreeMap::new();
    let mut grant = |node: &str, volume: GrantedVolume, is_read_only: bool| {
        let own = all.entry(node.to_owned()).or_default();
        if !is_read_only {
            own.read.remove(&volume);
            own.write.insert(volume);
        } else if !own.write.contains(&volume) {
            own.read.insert(volume);
        }
    };
    // By node and namespace, and then by ID: whether the volume is only read.
    let mut claimed: HashMap<(&str, &str), BTreeMap<u32, bool>> = HashMap::new();
    for pod in pods {
        let (Some(name), Some(home), Some(node)) =
            (pod.metadata.name.as_deref(), pod.metadata.namespace.as_deref(), pod.spec.node_name.as_deref())
        else {
            continue;
        };
        if let Some(kind) = pod.gateway().filter(|_| home == namespace)
            && let Some((_, gateway)) = kind.identity(name, node)
        {
            let is_read_only = pod.flags().any(|flag| flag == "--read-only");
            for (_, volume) in pod.flags().filter_map(|flag| flag.strip_prefix("--volume=")?.split_once('='))
            {
                grant(&gateway, GrantedVolume::Name(volume.to_owned()), is_read_only);
            }
        }
        for (claim, only_reads) in pod.claims().filter(|_| !is_gateway(node)) {
            for binding in bound.get(&(home, claim.as_str())).into_iter().flatten() {
                let is_read_only =
                    claimed.entry((node, home)).or_default().entry(binding.volume).or_insert(true);
                *is_read_only &= only_reads || binding.is_read_only;
            }
        }
    }
    for ((node, _), volumes) in claimed {
        for (id, is_read_only) in volumes.into_iter().take(OF_NAMESPACE_MAX) {
            grant(node, GrantedVolume::Id(id), is_read_only);
        }
    }
    all
}

/// The namespace and name of the claim of a PersistentVolume of this cluster, and its volume.
fn binding<'a>(volume: &'a PersistentVolume, cluster: &str) -> Option<((&'a str, &'a str), Binding)> {
    // Such a volume still names its last claim, and a new claim of that name is not bound to it.
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let spec = volume.spec.as_ref().filter(|_| !matches!(phase, Some("Released" | "Failed")))?;
    let (claim, csi) = (spec.claim_ref.as_ref()?, spec.csi.as_ref().filter(|csi| csi.driver == DRIVER)?);
    let Ok((volume, None)) = handle::parse(cluster, &csi.volume_handle) else { return None };
    let options = spec.mount_options.iter().flatten().flat_map(|options| options.split(','));
    let is_read_only = options.rev().find(|option| matches!(*option, "ro" | "rw")) == Some("ro");
    Some(((claim.namespace.as_deref()?, claim.name.as_deref()?), Binding { volume, is_read_only }))
}
