//! The failover loop: fences the volumes of lost nodes, taints the nodes and deletes their pods.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::{Api, ResourceExt};
use volume_api::{ErrorCode, Request};

use super::pods::{self, SkipReason};
use super::{INTERVAL, is_still_lost, taint};
use crate::api::{ApiError, with_timeout};
use crate::metadata_client::{MetadataClient, MetadataError};
use crate::{Operator, events, workload};

/// How often to recheck a lost node. A pod that tolerates every taint can be scheduled there again.
const AGAIN: Duration = Duration::from_secs(5);

/// The number of claims that are looked up concurrently.
const LOOKUPS: usize = 8;

/// Why a step failed. Each is idempotent.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// The state that is kept between rounds. A new leader starts without it.
#[derive(Default)]
struct Rounds {
    /// Nodes with our taint, once they were listed.
    tainted: Option<BTreeSet<String>>,
    /// When to recheck each lost node.
    next: BTreeMap<String, Instant>,
    /// The node names and pod UIDs for which a skipped failover has been reported.
    reported: BTreeSet<String>,
    had_too_many: bool,
}

/// Runs rounds; does not return.
pub async fn run(operator: &Operator) {
    let mut rounds = Rounds::default();
    loop {
        rounds.round(operator).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Whether a step succeeded. An error is logged and counted but does not block other nodes or pods; the next round
/// retries.
fn is_done(step: Result<(), RoundError>, operator: &Operator) -> bool {
    if let Err(error) = &step {
        operator.metrics.failed();
        tracing::warn!(%error, "pod failover failed; will retry");
    }
    step.is_ok()
}

impl Rounds {
    async fn round(&mut self, operator: &Operator) {
        let nodes = operator.nodes.now();
        is_done(self.untaint(&nodes.alive, operator).await, operator);
        if let Some((silent, all)) = nodes.too_many.filter(|_| !self.had_too_many) {
            tracing::warn!(
                silent,
                all,
                "skipping pod failover: too many nodes stopped renewing their Leases at once; check the \
                 network and the API server"
            );
        }
        self.had_too_many = nodes.too_many.is_some();
        self.next.retain(|node, _| nodes.lost.contains(node));
        if nodes.lost.is_empty() {
            self.reported.clear();
        }
        for node in &nodes.lost {
            let is_due = self.next.get(node).is_none_or(|next| *next <= Instant::now());
            if is_due && is_done(self.fail_over(node, operator).await, operator) {
                self.next.insert(node.clone(), Instant::now() + AGAIN);
            }
        }
    }

    /// Removes the taint from nodes that are back, also if another operator has set it.
    async fn untaint(&mut self, alive: &BTreeSet<String>, operator: &Operator) -> Result<(), RoundError> {
        if self.tainted.is_none() {
            self.tainted = Some(taint::tainted(operator).await?);
        }
        let tainted = self.tainted.get_or_insert_default();
        for node in alive.intersection(&tainted.clone()) {
            taint::set(operator, node, false).await?;
            tainted.remove(node);
        }
        Ok(())
    }

    /// Deletes the pods of a lost node whose volumes can be fenced.
    async fn fail_over(&mut self, node: &str, operator: &Operator) -> Result<(), RoundError> {
        let api: Api<Pod> = Api::all(operator.client.clone());
        let of_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
        let all = with_timeout(api.list(&of_node)).await;
        let all = all.map_err(|cause| ApiError::new::<Pod>("list", "objects on the lost node", cause))?.items;
        let is_self_fencing = |pod: &&Pod| {
            pod.namespace().as_ref() == Some(&operator.settings.namespace)
                && workload::Kind::of(pod).is_some_and(workload::Kind::fences_itself)
        };
        self.evict(all.iter().filter(is_self_fencing).collect(), node, operator).await?;
        let wanted: BTreeSet<(String, String)> = all.iter().flat_map(pods::claims).collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let service = operator.issuer.metadata_client();
        let service = service
            .ok_or_else(|| MetadataError::Unavailable("the cluster has not been created yet".to_owned()))?;
        let lookups = stream::iter(&wanted).map(|(namespace, claim)| volume_of(namespace, claim, operator));
        let volumes: Vec<_> = lookups.buffer_unordered(LOOKUPS).try_collect().await?;
        let volumes: Vec<PersistentVolume> = volumes.into_iter().flatten().collect();
        let claims = pods::by_claims(&volumes);
        let (mut moved, mut numbers) = (Vec::new(), BTreeSet::new());
        for pod in &all {
            match pods::to_fence(pod, &claims, service.cluster()) {
                Ok(volumes) => {
                    moved.push(pod);
                    numbers.extend(volumes);
                }
                Err(why) => self.report(pod, node, &why, operator).await,
            }
        }
        if moved.is_empty()
            || !is_still_lost(node, operator).await?
            || !self.fence(numbers, node, &service).await?
        {
            return Ok(());
        }
        self.evict(moved, node, operator).await
    }

    /// Taints a lost node and deletes these pods from it.
    async fn evict(&mut self, moved: Vec<&Pod>, node: &str, operator: &Operator) -> Result<(), RoundError> {
        if moved.is_empty() || !is_still_lost(node, operator).await? {
            return Ok(());
        }
        self.tainted.get_or_insert_default().insert(node.to_owned());
        taint::set(operator, node, true).await?;
        for pod in moved {
            // The node may be back by now, or this process may have been frozen.
            if !operator.nodes.now().lost.contains(node) {
                break;
            }
            is_done(delete(pod, node, operator).await.map_err(RoundError::from), operator);
        }
        Ok(())
    }

    /// Asks the metadata service to close the node's sessions for these volumes. Returns false if the service still
    /// hears from the node: its pods are working, and only its connection to the API server is down.
    async fn fence(
        &mut self,
        volumes: BTreeSet<u32>,
        node: &str,
        service: &MetadataClient,
    ) -> Result<bool, MetadataError> {
        for volume in volumes {
            match service.send(&Request::Fence { volume, node: node.to_owned() }).await {
                Err(MetadataError::Refused(refusal)) if refusal.kind == ErrorCode::InUse => {
                    if self.reported.insert(node.to_owned()) {
                        tracing::warn!(node, %refusal, "skipping pod failover: the node stopped renewing its Lease, but its mounts are still active");
                    }
                    return Ok(false);
                }
                done => drop(done?),
            }
        }
        Ok(true)
    }

    /// Reports once why a pod with a Holdfast volume is not moved, unless the pod opted out.
    async fn report(&mut self, pod: &Pod, node: &str, why: &SkipReason, operator: &Operator) {
        let is_unwanted =
            matches!(why, SkipReason::NoController | SkipReason::Foreign(_) | SkipReason::Local(_));
        if is_unwanted && self.reported.insert(pod.uid().unwrap_or_default()) {
            let message = format!("node {node} is unresponsive, but this pod cannot fail over: {why}");
            events::warn(&operator.client, events::of_pod(pod), "NoFailover", message).await;
        }
    }
}

/// Reads the PersistentVolume of a claim from the API server. The cache might name an earlier one, and the pod would then
/// move without a fence.
async fn volume_of(
    namespace: &str,
    name: &str,
    operator: &Operator,
) -> Result<Option<PersistentVolume>, ApiError> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(operator.client.clone(), namespace);
    let claim = with_timeout(claims.get_opt(name)).await;
    let claim = claim.map_err(|cause| ApiError::new::<PersistentVolumeClaim>("get", name, cause))?;
    let bound = claim.and_then(|claim| claim.spec?.volume_name).filter(|name| !name.is_empty());
    let Some(bound) = bound else { return Ok(None) };
    let volumes: Api<PersistentVolume> = Api::all(operator.client.clone());
    let volume = with_timeout(volumes.get_opt(&bound)).await;
    let volume = volume.map_err(|cause| ApiError::new::<PersistentVolume>("get", &bound, cause))?;
    // Anybody can name any volume in a claim.
    Ok(volume.filter(|volume| pods::by_claims(std::slice::from_ref(volume)).contains_key(&(namespace, name))))
}

/// Force-deletes a pod, provided that it has not changed.
async fn delete(pod: &Pod, node: &str, operator: &Operator) -> Result<(), ApiError> {
    let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), &namespace);
    let unchanged = Preconditions { uid: pod.uid(), resource_version: pod.resource_version() };
    let params = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(unchanged),
        ..DeleteParams::default()
    };
    match with_timeout(api.delete(&name, &params)).await {
        // Deleted or changed meanwhile: the next round sees what is left.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => return Ok(()),
        deleted => drop(deleted.map_err(|cause| ApiError::new::<Pod>("delete", &name, cause))?),
    }
    operator.metrics.failed_over();
    let message =
        format!("deleted pod {namespace}/{name} so that it can restart on another node: node {node} is lost");
    tracing::warn!(pod = name, namespace, node, "deleted a pod from a lost node");
    if let Some(owner) = pods::controller(pod) {
        events::warn(&operator.client, events::of_owner(owner, pod), "Failover", message.clone()).await;
    }
    events::warn(&operator.client, events::of_node(node), "Failover", message).await;
    Ok(())
}
