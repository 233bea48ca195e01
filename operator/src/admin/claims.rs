//! Joins volumes with their claims and pods. PersistentVolumes say which claim has a volume now, even after it was bound again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_api::HttpError;
use hyper::StatusCode;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use status::overview::{Claim, Overview};
use status::problem::{Code, Problem};
use tokio::sync::Mutex;

use super::{leader, unlisted};
use crate::api::get;
use crate::cache::list;
use crate::gateway::samba::is_alias;
use crate::uninstall_check::claim_of;
use crate::{DRIVER, Operator, handle};

/// How long the list of pods is reused. It is the most expensive one.
const PODS_REUSED_FOR: Duration = Duration::from_secs(15);

/// A claim's namespace and name.
pub(crate) type ClaimName = (String, String);

/// The names of each claim's pods, with their nodes once they are scheduled.
type PodsByClaim = BTreeMap<ClaimName, BTreeMap<String, Option<String>>>;

/// A block claim, and a node that has it mounted.
type Device = (ClaimName, String);

/// The pods of each claim, as of the last request that needed them.
#[derive(Default)]
pub(super) struct Pods(Mutex<Option<Listing>>);

struct Listing {
    at: Instant,
    pods: PodsByClaim,
    /// The devices that existed when the pods were listed.
    devices: BTreeSet<Device>,
}

impl Listing {
    /// `doctor` reports a block claim that is mounted on a node without a pod, so a new mount needs a new list.
    fn is_current(&self, devices: &BTreeSet<Device>) -> bool {
        self.at.elapsed() < PODS_REUSED_FOR
            && devices.difference(&self.devices).all(|(claim, node)| self.has_pod(claim, node))
    }

    fn has_pod(&self, claim: &ClaimName, node: &str) -> bool {
        self.pods.get(claim).is_some_and(|pods| pods.values().flatten().any(|other| other == node))
    }

    /// Gives a claim its pods, and says of each mount whether its node has one.
    fn describe(&self, claim: &mut Claim) {
        let Some(name) = name_of(claim) else { return };
        claim.pods = self.pods.get(&name).into_iter().flat_map(BTreeMap::keys).cloned().collect();
        for mount in &mut claim.mounts {
            mount.has_pod = Some(self.has_pod(&name, &mount.node));
        }
    }
}

fn name_of(claim: &Claim) -> Option<ClaimName> {
    claim.namespace.clone().zip(claim.claim.clone())
}

fn devices_of(claim: &Claim) -> impl Iterator<Item = Device> {
    let name = name_of(claim).filter(|_| claim.details.as_ref().is_some_and(|volume| volume.block));
    claim.mounts.iter().filter_map(move |mount| Some((name.clone()?, mount.node.clone())))
}

/// A PersistentVolume of this cluster.
#[derive(PartialEq)]
pub(crate) struct Binding {
    pub name: String,
    pub volume: u32,
    /// `None` unless it is bound.
    pub claim: Option<ClaimName>,
}

/// All PersistentVolumes of this cluster, those that are bound last. They may come from the cache.
pub(crate) async fn bindings(operator: &Operator) -> Result<Vec<Binding>, HttpError> {
    among(operator, &operator.caches.persistent_volumes.all().await.map_err(HttpError::unavailable)?)
}

/// Like [`bindings`], but never older than the call.
pub(super) async fn read_bindings(operator: &Operator) -> Result<Vec<Binding>, HttpError> {
    among(operator, &operator.caches.persistent_volumes.current().await.map_err(HttpError::unavailable)?)
}

fn among(operator: &Operator, volumes: &[Arc<PersistentVolume>]) -> Result<Vec<Binding>, HttpError> {
    let cluster = leader(operator)?.cluster().to_string();
    let binding = |pv: &Arc<PersistentVolume>| {
        let spec = pv.spec.as_ref().filter(|_| !is_alias(pv))?;
        let csi = spec.csi.as_ref().filter(|csi| csi.driver == DRIVER)?;
        let (volume, _) = handle::parse(&cluster, &csi.volume_handle).ok()?;
        let is_bound = pv.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"));
        let claim = spec.claim_ref.as_ref().filter(|_| is_bound);
        let claim = claim.and_then(|claim| claim.namespace.clone().zip(claim.name.clone()));
        Some(Binding { name: pv.name_any(), volume, claim })
    };
    let mut all: Vec<Binding> = volumes.iter().filter_map(binding).collect();
    all.sort_by_key(|one| one.claim.is_some());
    Ok(all)
}

/// The name of the volume that a claim is bound to. It reads from the API server, because a command may change that volume.
pub(super) async fn volume_of(
    operator: &Operator,
    namespace: &str,
    claim: &str,
) -> Result<String, HttpError> {
    let missing = |why: &str| {
        let why = format!("claim {namespace}/{claim} {why}; `kubectl holdfast volume list` shows the claims");
        HttpError::new(StatusCode::NOT_FOUND, why)
    };
    // The names become part of a URL.
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.')
    };
    if !is_name(namespace) || !is_name(claim) {
        return Err(missing("is not bound to a Holdfast volume"));
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(operator.client.clone(), namespace);
    let found = get(&claims, claim).await.map_err(HttpError::unavailable)?;
    let volume = match found.and_then(|claim| claim.spec?.volume_name).filter(|name| !name.is_empty()) {
        Some(name) => operator.caches.persistent_volumes.read(&name).await.map_err(HttpError::unavailable)?,
        None => None,
    };
    let wanted = Some((namespace.to_owned(), claim.to_owned()));
    let binding =
        among(operator, volume.map(Arc::new).as_slice())?.pop().filter(|binding| binding.claim == wanted);
    let id = binding.ok_or_else(|| missing("is not bound to a Holdfast volume"))?.volume;
    let volumes = leader(operator)?.volumes().await.map_err(HttpError::unavailable)?;
    let found = volumes.into_iter().find(|volume| volume.id == id);
    Ok(found.ok_or_else(|| missing("is bound to a volume that no longer exists"))?.name)
}

/// Adds claims and pods. If the leader has listed no volumes because it does not answer, the claims stand in for them.
pub(super) async fn add(operator: &Operator, pods: &Pods, overview: &mut Overview) -> Result<(), HttpError> {
    let mut bound: BTreeMap<u32, Binding> =
        bindings(operator).await?.into_iter().map(|one| (one.volume, one)).collect();
    for claim in &mut overview.claims {
        let binding = claim.details.as_ref().and_then(|details| bound.remove(&details.id));
        (claim.namespace, claim.claim) = binding.and_then(|binding| binding.claim).unzip();
    }
    if let Some(why) = overview.errors.first() {
        overview.claims.extend(bound.into_values().map(|binding| {
            let (namespace, claim) = binding.claim.unzip();
            let problems = vec![Problem::new(Code::MetadataUnreachable, why)];
            Claim { namespace, claim, why: Some(why.clone()), problems, ..Claim::unknown(binding.name) }
        }));
        overview.totals.claims = overview.claims.len() as u64;
        overview.totals.unhealthy_claims = overview.totals.claims;
    }
    overview.claims.sort_by_cached_key(Claim::title);
    let devices: BTreeSet<Device> = overview.claims.iter().flat_map(devices_of).collect();
    let mut cached = pods.0.lock().await;
    let listing = match cached.take().filter(|listing| listing.is_current(&devices)) {
        Some(current) => cached.insert(current),
        None => cached.insert(Listing { at: Instant::now(), pods: pods_by_claim(operator).await?, devices }),
    };
    overview.claims.iter_mut().for_each(|claim| listing.describe(claim));
    Ok(())
}

async fn pods_by_claim(operator: &Operator) -> Result<PodsByClaim, HttpError> {
    let mut all = PodsByClaim::new();
    let note = |pod: Pod| add_pod(&mut all, &pod);
    let running = ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    list::for_each(&Api::all(operator.client.clone()), running, note).await.map_err(unlisted::<Pod>)?;
    Ok(all)
}

fn add_pod(all: &mut PodsByClaim, pod: &Pod) {
    let Some(spec) = &pod.spec else { return };
    for claim in spec.volumes.iter().flatten().filter_map(|volume| claim_of(&pod.name_any(), volume)) {
        let pods = all.entry((pod.namespace().unwrap_or_default(), claim)).or_default();
        pods.insert(pod.name_any(), spec.node_name.clone());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Instant;

    use serde_json::json;
    use status::overview::{Claim, ClaimMount};

    use super::{Listing, PodsByClaim, add_pod};

    #[test]
    fn a_pod_counts_only_for_the_mount_on_its_own_node() {
        let mut pods = PodsByClaim::new();
        for (name, node) in [("moved", Some("b")), ("pending", None)] {
            let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "disk"}}]);
            let pod = json!({
                "metadata": {"namespace": "apps", "name": name},
                "spec": {"containers": [], "nodeName": node, "volumes": volumes},
            });
            add_pod(&mut pods, &serde_json::from_value(pod).expect("a pod"));
        }
        let listing = Listing { at: Instant::now(), pods, devices: BTreeSet::new() };
        let mount =
            |node: &str| ClaimMount { node: node.into(), age_seconds: None, stats: None, has_pod: None };
        let mut claim = Claim {
            namespace: Some("apps".into()),
            claim: Some("disk".into()),
            mounts: vec![mount("a"), mount("b")],
            ..Claim::unknown("pvc-1".into())
        };
        listing.describe(&mut claim);
        assert_eq!(claim.pods, ["moved", "pending"]);
        assert_eq!([claim.mounts[0].has_pod, claim.mounts[1].has_pod], [Some(false), Some(true)]);
        // The pod of a new device may have started after the listing.
        let on = |node: &str| BTreeSet::from([(("apps".to_owned(), "disk".to_owned()), node.to_owned())]);
        assert_eq!([listing.is_current(&on("a")), listing.is_current(&on("b"))], [false, true]);
    }
}
