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

type PodsByClaim = BTreeMap<ClaimName, BTreeSet<String>>;

/// The pods of each claim, as of the last request that needed them.
#[derive(Default)]
pub(super) struct Pods(Mutex<Option<Listing>>);

struct Listing {
    at: Instant,
    pods: PodsByClaim,
    /// The block claims that were mounted when the pods were listed.
    devices: BTreeSet<ClaimName>,
}

impl Listing {
    /// `doctor` reports a block claim that is mounted without a pod, so a new mount needs a new list.
    fn is_current(&self, devices: &BTreeSet<ClaimName>) -> bool {
        self.at.elapsed() < PODS_REUSED_FOR
            && devices.difference(&self.devices).all(|claim| self.pods.contains_key(claim))
    }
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
    let name_of = |claim: &Claim| claim.namespace.clone().zip(claim.claim.clone());
    let is_device = |claim: &&Claim| {
        !claim.mounts.is_empty() && claim.details.as_ref().is_some_and(|volume| volume.block)
    };
    let devices: BTreeSet<ClaimName> = overview.claims.iter().filter(is_device).filter_map(name_of).collect();
    let mut cached = pods.0.lock().await;
    let listing = match cached.take().filter(|listing| listing.is_current(&devices)) {
        Some(current) => cached.insert(current),
        None => cached.insert(Listing { at: Instant::now(), pods: pods_by_claim(operator).await?, devices }),
    };
    for claim in &mut overview.claims {
        let own = name_of(claim).and_then(|name| listing.pods.get(&name));
        claim.pods = own.into_iter().flatten().cloned().collect();
    }
    Ok(())
}

async fn pods_by_claim(operator: &Operator) -> Result<PodsByClaim, HttpError> {
    let mut all = PodsByClaim::new();
    let note = |pod: Pod| {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        for claim in volumes.filter_map(|volume| claim_of(&pod.name_any(), volume)) {
            all.entry((pod.namespace().unwrap_or_default(), claim)).or_default().insert(pod.name_any());
        }
    };
    let running = ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    list::for_each(&Api::all(operator.client.clone()), running, note).await.map_err(unlisted::<Pod>)?;
    Ok(all)
}
