//! Gathers what the API server knows for the checks of `holdfast doctor`.
//!
//! The operator does this for its API. When no operator answers, the command does it with the user's own permissions.

mod convert;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use doctor::kubernetes::{FailedMount, Kubernetes, Unready};
use futures_util::future::join_all;
use k8s_api::{BackupPlan, Cluster, Gateway, Replication, Site};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::CSINode;
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use crate::Operator;
use crate::cache::{self, Cache, Caches, Trim};
use crate::readiness::{self, Reported};

/// The label of all objects of the chart and the operator.
pub(crate) const OURS: &str = "app.kubernetes.io/name=holdfast";

/// How long the API server may take for one request.
const PATIENCE: Duration = Duration::from_secs(15);

/// How long [`Recent`] keeps the facts.
const KEPT: Duration = Duration::from_secs(10);

/// The most events of one reason that are read, and the most pods that are looked up because of them.
const EVENTS_MAX: u32 = 2000;
const PODS_MAX: usize = 50;

/// The objects of one kind could not be listed.
#[derive(Debug, thiserror::Error)]
#[error("cannot list {plural}: {cause}")]
struct ListError {
    plural: String,
    cause: String,
}

/// The latest facts, so that open consoles do not keep the API server busy.
#[derive(Default)]
pub(crate) struct Recent(Mutex<Option<(Instant, Kubernetes)>>);

impl Recent {
    /// Concurrent callers wait for the same gathering.
    pub async fn get(&self, operator: &Operator) -> Kubernetes {
        let mut latest = self.0.lock().await;
        if let Some((_, facts)) = latest.as_ref().filter(|(at, _)| at.elapsed() < KEPT) {
            return facts.clone();
        }
        let facts = gather_with(&operator.client, &operator.settings.namespace, &operator.caches).await;
        *latest = Some((Instant::now(), facts.clone()));
        facts
    }
}

/// Gathers the facts. What cannot be read is noted in [`Kubernetes::errors`].
pub async fn gather(client: &Client, namespace: &str) -> Kubernetes {
    gather_with(client, namespace, &Caches::new(client, namespace)).await
}

async fn gather_with(client: &Client, namespace: &str, caches: &Caches) -> Kubernetes {
    let mut facts = Kubernetes { namespace: namespace.into(), ..Kubernetes::default() };
    // The API server answers these from its cache.
    let all = || ListParams::default().match_any();
    let events = |reason: &str| {
        list::<Event>(
            Api::all(client.clone()),
            ListParams::default().fields(&format!("reason={reason}")).limit(EVENTS_MAX),
        )
    };
    let (
        pods,
        clusters,
        sets,
        nodes,
        drivers,
        volumes,
        claims,
        mount_events,
        map_events,
        claim_events,
        gateways,
        sites,
        groups,
        plans,
    ) = tokio::join!(
        known(&caches.pods),
        list::<Cluster>(Api::namespaced(client.clone(), namespace), all()),
        list::<DaemonSet>(Api::namespaced(client.clone(), namespace), all().labels(OURS)),
        known(&caches.nodes),
        drivers(client),
        known(&caches.persistent_volumes),
        pending_claims(client),
        events("FailedMount"),
        // Kubelet's reason for block volumes.
        events("FailedMapVolume"),
        events("ProvisioningFailed"),
        listed::<Gateway, _>(unready::<Gateway>(client, namespace)),
        listed::<Site, _>(unready::<Site>(client, namespace)),
        listed::<Replication, _>(unready::<Replication>(client, namespace)),
        listed::<BackupPlan, _>(unready::<BackupPlan>(client, namespace)),
    );
    let errors: &mut Vec<ListError> = &mut Vec::new();
    let (pods, clusters, drivers) = (noted(pods, errors), noted(clusters, errors), noted(drivers, errors));
    let mount_events = [mount_events, map_events].map(|all| noted(all, errors).unwrap_or_default());
    let mount_events = latest_by_object(mount_events.concat());
    let claim_events = latest_by_object(noted(claim_events, errors).unwrap_or_default());
    let volumes = noted(volumes, errors).unwrap_or_default();
    let bound: BTreeMap<_, _> = volumes.iter().filter_map(|volume| convert::binding(volume)).collect();
    facts.claims_with_secret =
        volumes.iter().filter_map(|volume| convert::claim_with_secret(volume)).collect();

    if let Some(set) = noted(sets, errors).iter().flatten().find(|set| set.name_any() == "holdfast-csi") {
        facts.release = set.annotations().get("meta.helm.sh/release-name").cloned();
        facts.kubelet_dir = convert::kubelet_dir(set).unwrap_or_default();
    }
    let mut cluster = clusters.iter().flatten().next().cloned().unwrap_or_default();
    cluster.metadata.namespace = Some(namespace.into());
    facts.pods =
        pods.map(|pods| pods.iter().filter_map(|pod| convert::pod(pod, &cluster, &mount_events)).collect());
    facts.clusters = clusters.map(|clusters| clusters.iter().map(convert::cluster).collect());
    facts.nodes =
        noted(nodes, errors).iter().flatten().map(|node| convert::node(node, drivers.as_deref())).collect();
    facts.pending_claims = noted(claims, errors)
        .iter()
        .flatten()
        .filter_map(|claim| convert::pending(claim, &claim_events))
        .collect();
    facts.failed_mounts = failed_mounts(client, &mount_events, &bound, errors).await;
    [facts.unready_gateways, facts.unready_sites, facts.unready_replications, facts.unready_backup_plans] =
        [gateways, sites, groups, plans].map(|all| noted(all, errors).unwrap_or_default());
    facts.claims = bound.into_values().collect();
    // An API server that is down fails every request in the same way.
    let mut causes = BTreeSet::new();
    facts.errors =
        errors.iter().filter(|error| causes.insert(error.cause.clone())).map(ListError::to_string).collect();
    facts
}

/// Awaits a request to the API server, and describes its failure in one line.
pub(crate) async fn answer<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, String> {
    match tokio::time::timeout(PATIENCE, request).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(kube::Error::Api(status))) => Err(status.message),
        Ok(Err(error)) => {
            Err(format!("the request to the API server failed: {}", anyhow::Error::new(error).root_cause()))
        }
        Err(_) => Err(format!("the API server did not answer within {PATIENCE:?}")),
    }
}

async fn list<K>(api: Api<K>, params: ListParams) -> Result<Vec<K>, ListError>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    listed::<K, _>(api.list(&params)).await.map(|list| list.items)
}

/// Awaits a list of the kind `K`.
async fn listed<K: Resource<DynamicType = ()>, T>(
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, ListError> {
    answer(Box::pin(request)).await.map_err(|cause| ListError { plural: K::plural(&()).into_owned(), cause })
}

/// The objects of a cache, or of the API server if the cache is not in sync.
async fn known<K: Trim>(cache: &Cache<K>) -> Result<Vec<Arc<K>>, ListError> {
    match cache.cached() {
        Some(all) => Ok(all),
        None => listed::<K, _>(cache.list()).await,
    }
}

async fn drivers(client: &Client) -> Result<Vec<CSINode>, ListError> {
    listed::<CSINode, _>(cache::list::trimmed(&Api::all(client.clone()), ListParams::default())).await
}

async fn pending_claims(client: &Client) -> Result<Vec<PersistentVolumeClaim>, ListError> {
    let (api, mut pending) = (Api::all(client.clone()), Vec::new());
    let keep = |mut claim: PersistentVolumeClaim| {
        if claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Pending")) {
            claim.metadata.managed_fields = None;
            pending.push(claim);
        }
    };
    listed::<PersistentVolumeClaim, _>(cache::list::for_each(&api, ListParams::default(), keep)).await?;
    Ok(pending)
}

/// The resources of a kind that are not ready. A kind whose CRD is not installed has none.
async fn unready<K: Reported>(client: &Client, namespace: &str) -> kube::Result<Vec<Unready>> {
    let api: Api<K> = Api::namespaced(client.clone(), namespace);
    match api.list(&ListParams::default().match_any()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        all => Ok(all?.iter().filter_map(readiness::unready).collect()),
    }
}

fn noted<T>(result: Result<T, ListError>, errors: &mut Vec<ListError>) -> Option<T> {
    result.map_err(|error| errors.push(error)).ok()
}

/// The latest event of each object, by the object's UID.
fn latest_by_object(mut events: Vec<Event>) -> BTreeMap<String, Event> {
    events.sort_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    events.into_iter().filter_map(|event| Some((event.involved_object.uid.clone()?, event))).collect()
}

/// Events outlive their cause, so this looks at each event's pod. `bound` has the claim of each PersistentVolume.
async fn failed_mounts(
    client: &Client,
    events: &BTreeMap<String, Event>,
    bound: &BTreeMap<String, String>,
    errors: &mut Vec<ListError>,
) -> Vec<FailedMount> {
    let claim_of =
        |event: &Event| event.message.as_ref()?.split('"').find_map(|quoted| bound.get(quoted)).cloned();
    let mut ours: Vec<_> = events.values().filter_map(|event| Some((event, claim_of(event)?))).collect();
    ours.sort_by_key(|(event, _)| std::cmp::Reverse(event.last_timestamp.as_ref().map(|time| time.0)));
    ours.truncate(PODS_MAX);
    let mut lookups = Vec::new();
    for (event, _) in &ours {
        let (pod, client) = (&event.involved_object, client.clone());
        // The operator may list the pods of applications, but not get them.
        let name = ListParams::default()
            .fields(&format!("metadata.name={}", pod.name.as_deref().unwrap_or_default()));
        lookups
            .push(list::<Pod>(Api::namespaced(client, pod.namespace.as_deref().unwrap_or_default()), name));
    }
    let found = join_all(lookups).await.into_iter().zip(ours);
    found
        .filter_map(|(pods, (event, claim))| convert::failed_mount(&noted(pods, errors)?, event, claim))
        .collect()
}
