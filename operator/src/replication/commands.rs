//! Edits the resources after `kubectl holdfast site` or `replication` has made a change at the metadata leader.

use admin_api::HttpError;
use k8s_api::{Cluster, Quantity, Replication, Site};
use serde_json::json;
use status::replication::{ReplicationChange as Change, ReplicationRequest, SiteSpec, SitesReport};

use super::group::target_role;
use super::replicator;
use crate::api::{ApiError, delete, get, patch_spec};
use crate::{Operator, field_managers};

/// Refuses a request that the controller would undo.
pub async fn check(operator: &Operator, request: &ReplicationRequest) -> Result<(), HttpError> {
    let needs_resource = match request {
        ReplicationRequest::Create { .. } => true,
        ReplicationRequest::Change { name, change: Change::Set { paused: Some(false), .. } } => {
            identity::check_node(name).is_ok()
                && get::<Replication>(&operator.api(), name).await.map_err(HttpError::unavailable)?.is_none()
        }
        _ => false,
    };
    let advice =
        "on Kubernetes, create a Replication resource; see docs/operate/replication-on-kubernetes.md";
    if needs_resource { Err(HttpError::refused(advice)) } else { Ok(()) }
}

/// Makes the resources agree with a request that the leader has answered with `report`.
pub async fn follow(
    operator: &Operator,
    cluster: &Cluster,
    request: ReplicationRequest,
    report: &mut SitesReport,
) -> Result<(), ApiError> {
    match request {
        // The replicator knows only the address inside its pod.
        ReplicationRequest::Status | ReplicationRequest::Create { .. } => {
            if let Ok(Some(address)) = replicator::address(operator, cluster).await {
                report.local.address = address.to_string();
            }
            Ok(())
        }
        ReplicationRequest::PutSite(spec) => put_site(operator, spec).await,
        ReplicationRequest::RemoveSite { name } => delete::<Site>(&operator.api(), &name).await,
        ReplicationRequest::Change { name, change } => follow_change(operator, &name, change, report).await,
    }
}

async fn put_site(
    operator: &Operator,
    SiteSpec { name, identity, bandwidth_limit }: SiteSpec,
) -> Result<(), ApiError> {
    let spec = k8s_api::SiteSpec {
        cluster_id: identity.cluster.to_string(),
        address: identity.address,
        ca_bundle: identity.ca_bundle,
        bandwidth_limit: bandwidth_limit.map(|bytes| Quantity::Text(bytes.to_string())),
    };
    let mut fields = json!(spec);
    // Null removes an earlier limit.
    fields["bandwidthLimit"] = json!(spec.bandwidth_limit);
    match patch_spec::<Site>(operator, &name, fields).await {
        Err(error) if error.is_missing() => {
            field_managers::apply(&operator.api(), &Site::new(&name, spec)).await
        }
        patched => patched,
    }
}

async fn follow_change(
    operator: &Operator,
    name: &str,
    change: Change,
    report: &SitesReport,
) -> Result<(), ApiError> {
    let mut spec = serde_json::Map::new();
    match change {
        Change::Sync | Change::Verify => return Ok(()),
        Change::Delete => return delete::<Replication>(&operator.api(), name).await,
        Change::Set { rpo_seconds, paused } => {
            spec.extend(rpo_seconds.map(|seconds| ("rpo".to_owned(), json!(format!("{seconds}s")))));
            spec.extend(paused.map(|paused| ("paused".to_owned(), json!(paused))));
        }
        Change::Demote | Change::Promote { .. } | Change::Resync { .. } => {
            let actual = report.replications.iter().find(|one| one.spec.name == name);
            spec.extend(actual.and_then(target_role).map(|role| ("role".to_owned(), json!(role))));
        }
    }
    match patch_spec::<Replication>(operator, name, spec.into()).await {
        Err(error) if error.is_missing() => Ok(()),
        patched => patched,
    }
}
