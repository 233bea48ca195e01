//! The Secret that stores the cluster's CA, and with it the cluster ID.
//!
//! Pods with certificates from different CAs cannot connect to each other, so a CA is created only while the cluster has no
//! workloads. Every operator keeps the CA in memory and restores the Secret if it is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use identity::Authority;
use k8s_api::Cluster;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use uuid::Uuid;

use crate::api::{ApiError, reason, string_map};
use crate::cluster::status::Blocked;
use crate::cluster::{ReconcileError, build, erase, metadata_volumes, observe};
use crate::{Operator, events};

/// The reason of the status and the event when the Secret is lost or damaged.
pub const MISSING: &str = "CAMissing";

const MANUAL: &str = "docs/troubleshooting.md#lost-ca-secret";

/// How often each operator checks that the Secret exists, and the timeout of that check.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Argo CD can track an application's objects by this label. It prunes those that are not in Git and have no owner.
const INSTANCE: &str = "app.kubernetes.io/instance";

/// The annotation that forbids Argo CD to delete an object.
const SYNC_OPTIONS: &str = "argocd.argoproj.io/sync-options";

/// The cluster's certificate authority, if its Secret exists.
pub async fn find(cluster: &Cluster, operator: &Operator) -> Result<Option<Arc<Authority>>, ReconcileError> {
    let Some(secret) = read(cluster, operator).await? else { return Ok(None) };
    Ok(Some(parse(&secret).map_err(ReconcileError::Blocked)?))
}

/// Like [`find`], but restores a missing Secret from the CA `in_memory`, or creates a CA if no pod uses an earlier one.
pub async fn find_or_create(
    cluster: &Cluster,
    in_memory: Option<Arc<Authority>>,
    operator: &Operator,
) -> Result<Arc<Authority>, ReconcileError> {
    let name = build::name(cluster, "ca");
    let Some(secret) = read(cluster, operator).await? else {
        return match in_memory {
            Some(authority) if restore(cluster, &authority, operator).await? => Ok(authority),
            _ => create(cluster, operator).await,
        };
    };
    let authority = match parse(&secret) {
        Ok(authority) => authority,
        Err(blocked) => return Err(announce(cluster, blocked, operator).await),
    };
    protect(&secret, operator).await;
    let there = authority.cluster().to_string();
    if let Some(asked) = cluster.spec.cluster_id.as_ref().filter(|asked| **asked != there) {
        return Err(ReconcileError::Blocked(Blocked {
            reason: "OtherCluster",
            message: format!("spec.clusterID is {asked}, but Secret {name} belongs to cluster {there}"),
            next: format!(
                "if {asked} is the correct cluster, run: kubectl -n {} delete secret {name}",
                operator.settings.namespace
            ),
        }));
    }
    if in_memory.is_some_and(|old| old.cluster() == authority.cluster() && !old.overlaps(&authority)) {
        let message = format!(
            "Secret {name} now contains a different CA; pods that still use the old one cannot connect to the others for up \
             to an hour; see {MANUAL}"
        );
        warn(cluster, "CAReplaced", message, operator).await;
    }
    Ok(authority)
}

/// Restores the Secret whenever it is deleted. Standby operators do this too, because the leader may have restarted
/// since. Never returns.
pub async fn keep(operator: &Operator) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        check(operator).await;
    }
}

/// Restores the Secret if it has been deleted and this operator has the CA in memory.
pub async fn check(operator: &Operator) {
    let Some(authority) = operator.issuer.authority() else { return };
    if let Ok(Err(error)) =
        tokio::time::timeout(CHECK_INTERVAL, restore_if_deleted(&authority, operator)).await
    {
        tracing::debug!(%error, "cannot check the CA's Secret; will retry");
    }
}

async fn restore_if_deleted(authority: &Authority, operator: &Operator) -> Result<(), ApiError> {
    let api: Api<Cluster> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let all = api.list(&ListParams::default()).await;
    let all = all.map_err(|why| ApiError::new::<Cluster>("list", "objects in this namespace", why))?;
    for cluster in all.iter().filter(|cluster| current_id(cluster) == Some(authority.cluster())) {
        if erase::confirmed_id(cluster).is_none() && read(cluster, operator).await?.is_none() {
            restore(cluster, authority, operator).await?;
        }
    }
    Ok(())
}

/// Recreates the Secret. Returns false if the CA is obsolete: its cluster was erased, or the Cluster is another one now.
async fn restore(cluster: &Cluster, authority: &Authority, operator: &Operator) -> Result<bool, ApiError> {
    let id = authority.cluster();
    let is_needed = asked_id(cluster).or(current_id(cluster)).is_none_or(|wanted| wanted == id)
        && (observe::has_workloads(operator, cluster).await?
            || metadata_volumes::existing_cluster_ids(operator).await?.contains(&id));
    if is_needed {
        store(cluster, authority, operator).await?;
        let name = build::name(cluster, "ca");
        let message =
            format!("Secret {name} was deleted; the operator restored it from memory with the same CA");
        warn(cluster, "CARestored", message, operator).await;
    }
    Ok(is_needed)
}

async fn create(cluster: &Cluster, operator: &Operator) -> Result<Arc<Authority>, ReconcileError> {
    let (name, asked, current) = (build::name(cluster, "ca"), asked_id(cluster), current_id(cluster));
    let is_other_cluster = asked.zip(current).is_some_and(|(asked, current)| asked != current);
    if !is_other_cluster && observe::has_workloads(operator, cluster).await? {
        let blocked = Blocked {
            reason: MISSING,
            message: format!(
                "Secret {name} with the cluster's CA is missing; mounted volumes keep working, but the operator cannot \
                 issue certificates, provision volumes or update the cluster"
            ),
            next: format!("restore the Secret from a backup, or replace the CA; see {MANUAL}"),
        };
        return Err(announce(cluster, blocked, operator).await);
    }
    let left = metadata_volumes::existing_cluster_ids(operator).await?;
    let id = choose_id(asked.or(current.filter(|id| left.contains(id))), &left)
        .map_err(ReconcileError::Blocked)?;
    let authority = Authority::new(id).context("cannot create the cluster's CA")?;
    store(cluster, &authority, operator).await?;
    tracing::info!(cluster = %id, "created the cluster's CA");
    if left.contains(&id) {
        let message = format!(
            "created a new CA for the existing data of cluster {id}, because Secret {name} was missing"
        );
        warn(cluster, "CAReplaced", message, operator).await;
    }
    Ok(Arc::new(authority))
}

fn asked_id(cluster: &Cluster) -> Option<Uuid> {
    cluster.spec.cluster_id.as_ref()?.parse().ok()
}

fn current_id(cluster: &Cluster) -> Option<Uuid> {
    cluster.status.as_ref()?.cluster_id.as_ref()?.parse().ok()
}

pub(super) async fn read(cluster: &Cluster, operator: &Operator) -> Result<Option<Secret>, ApiError> {
    let name = build::name(cluster, "ca");
    secrets(operator).get_opt(&name).await.map_err(|why| ApiError::new::<Secret>("get", &name, why))
}

pub(super) fn parse(secret: &Secret) -> Result<Arc<Authority>, Blocked> {
    let text = |key: &str| {
        let bytes = secret.data.as_ref().and_then(|data| data.get(key));
        bytes.map(|bytes| String::from_utf8_lossy(&bytes.0).into_owned()).unwrap_or_default()
    };
    Authority::parse(&text("ca.crt"), &text("ca.key")).map(Arc::new).map_err(|why| Blocked {
        reason: MISSING,
        message: format!("cannot load the CA from Secret {}: {why}", secret.name_any()),
        next: format!("delete the Secret, so that a running operator restores it from memory; see {MANUAL}"),
    })
}

/// Creates the Secret. This fails if another operator was first, and the next reconcile then reads its Secret.
async fn store(cluster: &Cluster, authority: &Authority, operator: &Operator) -> Result<(), ApiError> {
    let secret = secret(cluster, authority);
    let created = secrets(operator).create(&PostParams::default(), &secret).await;
    created.map(drop).map_err(|why| ApiError::new::<Secret>("create", &secret.name_any(), why))
}

/// Builds the Secret. It has no owner reference, so that it outlives the Cluster.
fn secret(cluster: &Cluster, authority: &Authority) -> Secret {
    let data = [("ca.crt", authority.certificate().to_owned()), ("ca.key", authority.key())];
    let mut metadata = build::object_meta(cluster, build::name(cluster, "ca"), "identity");
    metadata.labels.get_or_insert_default().remove(INSTANCE);
    metadata.annotations = Some(annotations());
    let data = data.map(|(key, text)| (key.to_owned(), ByteString(text.into_bytes())));
    Secret { metadata, data: Some(data.into()), ..Secret::default() }
}

fn annotations() -> BTreeMap<String, String> {
    string_map([
        (SYNC_OPTIONS, "Prune=false,Delete=false"),
        ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    ])
}

/// Protects the Secret of an earlier release from pruning. It does so only once, so as not to fight a tool that manages the
/// Secret and sets the label again.
async fn protect(secret: &Secret, operator: &Operator) {
    if secret.annotations().contains_key(SYNC_OPTIONS) {
        return;
    }
    let patch = Patch::Merge(json!({"metadata": {"labels": {INSTANCE: null}, "annotations": annotations()}}));
    if let Err(error) = secrets(operator).patch(&secret.name_any(), &PatchParams::default(), &patch).await {
        tracing::warn!(error = reason(&error), "cannot protect the CA's Secret from pruning; will retry");
    }
}

/// Creates an event for a problem, unless the status already shows it.
async fn announce(cluster: &Cluster, blocked: Blocked, operator: &Operator) -> ReconcileError {
    if cluster.status.as_ref().and_then(|status| status.message.as_ref()) != Some(&blocked.message) {
        warn(cluster, blocked.reason, format!("{}; {}", blocked.message, blocked.next), operator).await;
    }
    ReconcileError::Blocked(blocked)
}

async fn warn(cluster: &Cluster, reason: &str, message: String, operator: &Operator) {
    tracing::warn!("{message}");
    events::warn(&operator.client, cluster.object_ref(&()), reason, message).await;
}

pub(super) fn secrets(operator: &Operator) -> Api<Secret> {
    Api::namespaced(operator.client.clone(), &operator.settings.namespace)
}

/// Chooses the ID for a new CA: `asked`, else the ID of the cluster whose data remains, else a new ID.
fn choose_id(asked: Option<Uuid>, left: &BTreeSet<Uuid>) -> Result<Uuid, Blocked> {
    if let Some(asked) = asked {
        return Ok(asked);
    }
    let mut all = left.iter();
    match (all.next(), all.next()) {
        (None, _) => Ok(Uuid::new_v4()),
        (Some(one), None) => Ok(*one),
        _ => {
            let all: Vec<String> = left.iter().map(ToString::to_string).collect();
            Err(Blocked {
                reason: "SeveralClusters",
                message: format!("found data from more than one earlier cluster: {}", all.join(", ")),
                next: "set spec.clusterID to the ID of the cluster to adopt".to_owned(),
            })
        }
    }
}

#[cfg(test)]
#[path = "authority_tests.rs"]
mod tests;
