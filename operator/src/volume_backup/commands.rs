//! Refuses the commands about volume backups that the controllers would undo, and names the resource to edit instead.

use admin_api::HttpError;
use k8s_api::{BackupPlan, Cluster, Volume};
use status::volume_backup::{Operation, PlanChange, VolumeBackupRequest};

use super::targets;
use crate::Operator;
use crate::api::{Object, get};
use crate::static_pv::is_object_name;

const EDIT_TARGETS: &str =
    "on Kubernetes, the chart value cluster.backupTargets lists the targets; edit that";

/// Passes what has no resource, such as a manual backup, and what only a deleted resource has left behind.
pub async fn check(
    operator: &Operator,
    cluster: &Cluster,
    request: &VolumeBackupRequest,
) -> Result<(), HttpError> {
    let namespace = &operator.settings.namespace;
    let advice = match request {
        // A probe would also let the caller choose which of the replicator's files go to which server.
        VolumeBackupRequest::PutTarget { .. }
        | VolumeBackupRequest::Run { operation: Operation::Probe { .. }, .. } => {
            Some(EDIT_TARGETS.to_owned())
        }
        VolumeBackupRequest::RemoveTarget { name } => {
            targets::require(cluster, name).ok().map(|()| EDIT_TARGETS.to_owned())
        }
        VolumeBackupRequest::PutPlan { .. } => {
            Some("on Kubernetes, create a BackupPlan resource; see docs/operate/volume-backups.md".to_owned())
        }
        VolumeBackupRequest::Plan {
            name,
            change: change @ (PlanChange::Set { .. } | PlanChange::SetTimes { .. } | PlanChange::Delete),
        } => {
            let verb = if *change == PlanChange::Delete { "delete" } else { "edit" };
            find::<BackupPlan>(operator, name).await?.map(|_| {
                format!("the plan belongs to a resource; run `kubectl -n {namespace} {verb} backupplans.holdfast.io {name}`")
            })
        }
        VolumeBackupRequest::Restore(_) => Some(
            "on Kubernetes, run `kubectl holdfast backup restore`, or create a Volume with spec.restoreFrom"
                .to_owned(),
        ),
        VolumeBackupRequest::CancelRestore { name } => {
            let volume = find::<Volume>(operator, name).await?;
            volume.filter(|volume| volume.spec.restore_from.is_some() && volume.number().is_none()).map(|_| {
                format!(
                    "the restore belongs to a resource; run `kubectl -n {namespace} patch volumes.holdfast.io {name} --type merge \
                     --patch '{{\"spec\": {{\"erase\": true}}}}'`, and delete its claim"
                )
            })
        }
        _ => None,
    };
    advice.map_or(Ok(()), |advice| Err(HttpError::refused(advice)))
}

async fn find<K: Object>(operator: &Operator, name: &str) -> Result<Option<K>, HttpError> {
    // The name becomes part of a URL.
    if !is_object_name(name) {
        return Ok(None);
    }
    get(&operator.api(), name).await.map_err(HttpError::unavailable)
}
