//! Joins volumes with their claims and pods. PersistentVolumes say which claim has a volume now, even after it was bound again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::{Duration, Instant};

use admin_api::Failure;
use hyper::StatusCode;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kube::api::ListParams;
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use status::overview::{Claim, Overview};
use tokio::sync::Mutex;

use super::{leader, unlisted};
use crate::gateway::samba::is_alias;
use crate::uninstall_check::claim_of;
use crate::{DRIVER, Operator, handle};

/// How long the list of pods is reused. It is the most expensive one.
const PODS_REUSED_FOR: Duration = Duration::from_secs(15);

/// Objects in one page of a list, which bounds the operator's memory.
const PAGE: u32 = 250;

/// A claim's namespace and name.
pub(crate) type ClaimName = (String, String);

type PodsByClaim = BTreeMap<ClaimName, BTreeSet<String>>;

/// The pods of each claim, as of the last request that needed them.
#[derive(Default)]
pub(super) struct Pods(Mutex<Option<(Instant, PodsByClaim)>>);

/// A PersistentVolume of this cluster.
pub(crate) struct Binding {
    pub name: String,
    pub volume: u32,
    /// `None` unless it is bound.
    pub claim: Option<ClaimName>,
}

/// All PersistentVolumes of this cluster, those that are bound last.
pub(crate) async fn bindings(operator: &Operator) -> Result<Vec<Binding>, Failure> {
    let cluster = leader(operator)?.cluster().to_string();
    let binding = |pv: PersistentVolume| {
        if is_alias(&pv) {
            return None;
        }
        let (name, spec) = (pv.name_any(), pv.spec?);
        let (volume, _) =
            handle::parse(&cluster, &spec.csi.filter(|csi| csi.driver == DRIVER)?.volume_handle).ok()?;
        let is_bound = pv.status.is_some_and(|status| status.phase.as_deref() == Some("Bound"));
        Some(Binding {
            name,
            volume,
            claim: spec.claim_ref.filter(|_| is_bound).and_then(|claim| claim.namespace.zip(claim.name)),
        })
    };
    let mut all = Vec::new();
    for_each(operator, ListParams::default(), |pv| all.extend(binding(pv))).await?;
    all.sort_by_key(|one: &Binding| one.claim.is_some());
    Ok(all)
}

/// The name of the volume that a claim is bound to.
pub(super) async fn volume_of(operator: &Operator, namespace: &str, claim: &str) -> Result<String, Failure> {
    let missing = |why: &str| {
        let why = format!("claim {namespace}/{claim} {why}; `kubectl holdfast volume list` shows the claims");
        Failure::new(StatusCode::NOT_FOUND, why)
    };
    let wanted = Some((namespace.to_owned(), claim.to_owned()));
    let binding = bindings(operator).await?.into_iter().find(|binding| binding.claim == wanted);
    let id = binding.ok_or_else(|| missing("is not bound to a Holdfast volume"))?.volume;
    let volumes = leader(operator)?.volumes().await.map_err(Failure::unavailable)?;
    let found = volumes.into_iter().find(|volume| volume.id == id);
    Ok(found.ok_or_else(|| missing("is bound to a volume that no longer exists"))?.name)
}

/// Adds claims and pods. If the leader has listed no volumes because it does not answer, the claims stand in for them.
pub(super) async fn add(operator: &Operator, pods: &Pods, overview: &mut Overview) -> Result<(), Failure> {
    let mut bound: BTreeMap<u32, Binding> =
        bindings(operator).await?.into_iter().map(|one| (one.volume, one)).collect();
    for claim in &mut overview.claims {
        let binding = claim.details.as_ref().and_then(|details| bound.remove(&details.id));
        (claim.namespace, claim.claim) = binding.and_then(|binding| binding.claim).unzip();
    }
    if let Some(why) = overview.errors.first() {
        overview.claims.extend(bound.into_values().map(|binding| {
            let (namespace, claim) = binding.claim.unzip();
            Claim { namespace, claim, why: Some(why.clone()), ..Claim::unknown(binding.name) }
        }));
        overview.totals.claims = overview.claims.len() as u64;
        overview.totals.unhealthy_claims = overview.totals.claims;
    }
    overview.claims.sort_by_cached_key(Claim::title);
    let mut cached = pods.0.lock().await;
    let (_, pods) = match cached.take().filter(|(at, _)| at.elapsed() < PODS_REUSED_FOR) {
        Some(current) => cached.insert(current),
        None => cached.insert((Instant::now(), pods_by_claim(operator).await?)),
    };
    for claim in &mut overview.claims {
        let own = claim.namespace.clone().zip(claim.claim.clone()).and_then(|name| pods.get(&name));
        claim.pods = own.into_iter().flatten().cloned().collect();
    }
    Ok(())
}

async fn pods_by_claim(operator: &Operator) -> Result<PodsByClaim, Failure> {
    let mut all = PodsByClaim::new();
    let note = |pod: Pod| {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        for claim in volumes.filter_map(|volume| claim_of(&pod.name_any(), volume)) {
            all.entry((pod.namespace().unwrap_or_default(), claim)).or_default().insert(pod.name_any());
        }
    };
    for_each(operator, ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed"), note)
        .await?;
    Ok(all)
}

/// Lists the objects of all namespaces, page by page.
async fn for_each<K>(operator: &Operator, params: ListParams, mut take: impl FnMut(K)) -> Result<(), Failure>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let (api, mut params) = (Api::<K>::all(operator.client.clone()), params.limit(PAGE));
    loop {
        let page = api.list(&params).await.map_err(unlisted::<K>)?;
        page.items.into_iter().for_each(&mut take);
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(()),
        }
    }
}
