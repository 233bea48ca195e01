//! Keeps administrative changes and Kubernetes resources in agreement, so that there is no hidden state and no controller undoes
//! a command.
//!
//! The leader makes a change first, because it validates it. Then the Volume or the Cluster is edited to match. A change of
//! something that belongs to a claim, a Snapshot or a Node is refused, with the command that edits that object.

use admin_api::{Call, HttpError, parse, routes, shell_word};
use k8s_api::{AccessMode, Cluster, OptionFields, Quantity, Snapshot, Volume, VolumeSpec};
use kube::ResourceExt;
use kube::api::{ListParams, PostParams};
use serde_json::{Value, json};
use status::admin::{AdminAnswer, AdminCall, AdminRequest, NodeIntent, NodeUpdate};
use status::modify::ModifyVolume;
use status::problem::Code;
use status::replication::ReplicationRequest;
use status::scrub::ScrubRequest;
use status::snapshot::SnapshotRequest;
use status::volume::{VolumeChange, VolumeRequest};
use status::volume_backup::VolumeBackupAnswer;
use types::{NewSize, OptionStorage};

use super::claims::{Binding, read_bindings};
use super::{cluster, leader, unlisted};
use crate::api::{ApiError, patch_spec};
use crate::cache::list;
use crate::replication::commands;
use crate::snapshot::label;
use crate::volume::NUMBER;
use crate::{Operator, trash, volume_backup};

/// What follows a change that the leader has made.
enum Edit {
    Nothing,
    /// Merge these fields into the spec of the Volume with this name.
    Volume(String, Value),
    /// Merge these fields into the Cluster's `spec.scrub`.
    Scrub(Value),
    /// Create a Volume with these access modes for the new or recovered volume.
    Adopt(Vec<AccessMode>),
    /// Make the Site or the Replication agree.
    Replication(ReplicationRequest),
    /// If the answer lists backup targets, compare them with those of this Cluster.
    BackupTargets(Box<Cluster>),
}

pub(super) async fn carry_out(operator: &Operator, mut call: AdminCall) -> Result<AdminAnswer, HttpError> {
    let edit = plan(operator, &mut call.request).await?;
    let mut answer = parse(leader(operator)?.forward(Call::post(routes::ADMIN, &call)).await?).await?;
    let edited = match (edit, &mut answer) {
        (_, AdminAnswer::Refused { .. }) => Ok(()),
        (Edit::Volume(name, spec), _) => patch_spec::<Volume>(operator, &name, spec).await,
        (Edit::Scrub(scrub), _) => {
            patch_spec::<Cluster>(operator, &cluster(operator).await?.name_any(), json!({"scrub": scrub}))
                .await
        }
        (Edit::Adopt(access_modes), AdminAnswer::Volume(volume)) => {
            let capacity = Quantity::Text(quantity(volume.size_bytes));
            let spec = VolumeSpec {
                capacity,
                access_modes,
                volume_id: Some(volume.id.into()),
                ..VolumeSpec::default()
            };
            let created =
                operator.api().create(&PostParams::default(), &Volume::new(&volume.name, spec)).await;
            created.map(drop).map_err(|why| ApiError::new::<Volume>("create", &volume.name, why))
        }
        (Edit::Replication(request), AdminAnswer::Sites(report)) => {
            commands::follow(operator, &cluster(operator).await?, request, report).await
        }
        (Edit::BackupTargets(resource), AdminAnswer::VolumeBackup(VolumeBackupAnswer::Status(report))) => {
            volume_backup::targets::correct_report(operator, &resource, report).await;
            Ok(())
        }
        (Edit::Nothing | Edit::Adopt(_) | Edit::Replication(_) | Edit::BackupTargets(_), _) => Ok(()),
    };
    edited.map(|()| answer).map_err(|error| {
        HttpError::unavailable(format!("the change was made, but its resource does not show it: {error}; repeat the command, or edit the resource"))
    })
}

/// Decides what a request means for resources. It lets the request bypass the leader's refusal if they are taken care of.
async fn plan(operator: &Operator, request: &mut AdminRequest) -> Result<Edit, HttpError> {
    if let Some(modify) = ModifyVolume::of(request) {
        if let AdminRequest::ModifyVolume(ModifyVolume { bypass_kubernetes, .. })
        | AdminRequest::Volume(VolumeRequest::Change { bypass_kubernetes, .. }) = request
        {
            *bypass_kubernetes = true;
        }
        return plan_modify(operator, &modify).await;
    }
    match request {
        AdminRequest::Volume(VolumeRequest::Change { name, change, bypass_kubernetes: bypass @ false }) => {
            *bypass = true;
            plan_volume(operator, name, change).await
        }
        AdminRequest::Snapshot(SnapshotRequest::Rollback { bypass_kubernetes, .. }) => {
            *bypass_kubernetes = true;
            Ok(Edit::Nothing)
        }
        AdminRequest::Snapshot(SnapshotRequest::Delete {
            volume,
            number,
            bypass_kubernetes: bypass @ false,
            ..
        }) => {
            *bypass = true;
            check_snapshot(operator, volume, *number).await.map(|()| Edit::Nothing)
        }
        AdminRequest::Scrub(ScrubRequest::Pause) => Ok(Edit::Scrub(json!({"paused": true}))),
        AdminRequest::Scrub(ScrubRequest::Resume) => Ok(Edit::Scrub(json!({"paused": false}))),
        AdminRequest::Scrub(ScrubRequest::Set { period_days, window, intensity }) => {
            let mut fields =
                given(json!({"periodDays": period_days, "window": window, "intensity": intensity}));
            if *period_days == Some(0) {
                fields["periodDays"] = Value::Null;
            }
            Ok(Edit::Scrub(fields))
        }
        AdminRequest::Replication(request) => {
            commands::check(operator, request).await.map(|()| Edit::Replication(request.clone()))
        }
        AdminRequest::VolumeBackup(request) => {
            let resource = Box::new(cluster(operator).await?);
            volume_backup::commands::check(operator, &resource, request).await?;
            Ok(Edit::BackupTargets(resource))
        }
        AdminRequest::UndrainDisk { disk } => {
            let drains = cluster(operator).await?.status.unwrap_or_default().disk_drains;
            match drains.iter().any(|drain| drain.disk == disk.to_string()) {
                true => Err(HttpError::refused(
                    "the Cluster drains this disk; remove it or its node from spec.storage.drain",
                )),
                false => Ok(Edit::Nothing),
            }
        }
        AdminRequest::MarkNodes { .. } => {
            Err(HttpError::refused("on Kubernetes, the labels and taints of the Node objects decide this"))
        }
        AdminRequest::UpdateNodes { nodes } => match nodes.iter().find_map(node_command) {
            Some(command) => Err(HttpError::refused(format!(
                "on Kubernetes, the Node object decides this; run `{command}`"
            ))),
            None => Ok(Edit::Nothing),
        },
        _ => Ok(Edit::Nothing),
    }
}

async fn plan_modify(operator: &Operator, request: &ModifyVolume) -> Result<Edit, HttpError> {
    let changes = request.validate().map_err(|error| HttpError::refused(error).with_code(Code::Invalid))?;
    // These are edited even if the request bypasses Kubernetes, or the operator would change them back.
    let mut values = changes.stored_in(OptionStorage::Volume);
    let mut capacity = None;
    if !request.bypass_kubernetes {
        values.extend(changes.stored_in(OptionStorage::Retention));
        if let Some(size) = changes.size {
            capacity = plan_resize(operator, &request.volume, size).await?;
        }
    }
    if request.path.is_some() || values.is_empty() && capacity.is_none() {
        return Ok(Edit::Nothing);
    }
    let mut spec = json!(OptionFields::from_iter(values));
    spec["capacity"] = json!(capacity);
    settings(operator, &request.volume, spec).await
}

/// The new `spec.capacity`, or `None` if the volume does not exist.
async fn plan_resize(
    operator: &Operator,
    name: &str,
    NewSize(bytes): NewSize,
) -> Result<Option<String>, HttpError> {
    let Some(volume) = find(operator, name).await? else { return Ok(None) };
    check_unbound(operator, volume.id, "edit").await?;
    match bytes.filter(|bytes| *bytes >= volume.bytes) {
        Some(bytes) => Ok(Some(quantity(bytes))),
        None => {
            Err(HttpError::refused("on Kubernetes, a volume can only grow; give a larger --size in bytes"))
        }
    }
}

async fn plan_volume(operator: &Operator, name: &str, change: &VolumeChange) -> Result<Edit, HttpError> {
    match change {
        VolumeChange::Clone { read_only: true, .. } => Err(HttpError::refused(
            "leave out --read-only; on Kubernetes, a read-only clone needs a ReadOnlyMany claim with a dataSource, or a Volume \
             with spec.source and spec.readOnly",
        )),
        VolumeChange::Create { .. } | VolumeChange::Clone { .. } | VolumeChange::Undelete { .. } => {
            let modes = match change {
                VolumeChange::Undelete { id } => {
                    trash::access_modes(*id, operator).await.map_err(HttpError::unavailable)?
                }
                _ => Vec::new(),
            };
            Ok(resource_of(operator, name).await?.map_or(Edit::Adopt(modes), |_| Edit::Nothing))
        }
        // `plan_modify` deals with the last two.
        VolumeChange::Flatten | VolumeChange::Set { .. } | VolumeChange::Resize { .. } => Ok(Edit::Nothing),
        VolumeChange::Delete { id, .. } => {
            check_unbound(operator, *id, "delete").await?;
            settings(operator, name, json!({"erase": true})).await
        }
    }
}

/// The kubectl command that makes this change, unless no Node object can.
fn node_command(update: &NodeUpdate) -> Option<String> {
    let (node, label) = (shell_word(&update.name), "topology.kubernetes.io/zone");
    Some(match (update.intent, update.zone.as_deref()) {
        (Some(NodeIntent::Drain), _) => {
            format!("kubectl drain {node} --ignore-daemonsets --delete-emptydir-data")
        }
        (Some(NodeIntent::Stay), _) => format!("kubectl uncordon {node}"),
        // The leader keeps a zone whose label was removed, until it is cleared.
        (_, None | Some("")) => return None,
        (_, Some(zone)) => format!("kubectl label node {node} --overwrite {label}={}", shell_word(zone)),
    })
}

/// Refuses a change of a volume that has a PersistentVolume. `verb` is what kubectl should do instead.
async fn check_unbound(operator: &Operator, id: u32, verb: &str) -> Result<(), HttpError> {
    Err(HttpError::refused(
        match read_bindings(operator).await?.into_iter().rfind(|binding| binding.volume == id) {
            Some(Binding { claim: Some((namespace, claim)), .. }) => {
                format!(
                    "the volume belongs to a claim; run `kubectl -n {namespace} {verb} pvc {claim}` instead"
                )
            }
            Some(Binding { name, .. }) => {
                format!("the volume has the PersistentVolume {name}; delete that first")
            }
            None => return Ok(()),
        },
    ))
}

/// Refuses to delete a snapshot that has a resource.
async fn check_snapshot(operator: &Operator, volume: &str, number: u64) -> Result<(), HttpError> {
    let id = match volume.split_once('~') {
        Some((_, id)) => id.parse::<u32>().ok(),
        None => find(operator, volume).await?.map(|volume| volume.id),
    };
    let id = id.ok_or_else(|| HttpError::refused(format!("volume {volume} does not exist")))?;
    // A Snapshot gets its labels before its status.
    let owners = ListParams::default().labels(&format!("{}={number}", label(id)));
    let owners = list::trimmed(&operator.api::<Snapshot>(), owners).await.map_err(unlisted::<Snapshot>)?;
    for snapshot in owners {
        let mut members = snapshot.status.iter().flat_map(|status| &status.members);
        if members.any(|member| member.volume_id == i64::from(id) && member.number as u64 == number) {
            let name = snapshot.name_any();
            return Err(HttpError::refused(format!(
                "the snapshot belongs to the Snapshot {name}; delete its VolumeSnapshot, or set its spec.erase"
            )));
        }
    }
    Ok(())
}

/// The edit of a volume's resource, if it has one. Fields that are null stay as they are.
async fn settings(operator: &Operator, volume: &str, spec: Value) -> Result<Edit, HttpError> {
    Ok(resource_of(operator, volume).await?.map_or(Edit::Nothing, |name| Edit::Volume(name, given(spec))))
}

/// The name of a volume's resource, which differs from its own if it was adopted.
async fn resource_of(operator: &Operator, volume: &str) -> Result<Option<String>, HttpError> {
    let Some(volume) = find(operator, volume).await? else { return Ok(None) };
    let by_number = ListParams::default().labels(&format!("{NUMBER}={}", volume.id));
    let labelled = list::trimmed(&operator.api::<Volume>(), by_number).await.map_err(unlisted::<Volume>)?;
    if let Some(found) = labelled.iter().find(|one| one.number() == Some(volume.id.into())) {
        return Ok(Some(found.name_any()));
    }
    // A resource has no label until it is reconciled.
    let all = operator.caches.volumes.read_all().await.map_err(HttpError::unavailable)?;
    Ok(all.iter().find(|one| one.number() == Some(volume.id.into())).map(|one| one.name_any()))
}

async fn find(operator: &Operator, name: &str) -> Result<Option<volume_api::Volume>, HttpError> {
    let all = leader(operator)?.volumes().await.map_err(HttpError::unavailable)?;
    Ok(all.into_iter().find(|volume| volume.name == name))
}

fn given(mut fields: Value) -> Value {
    fields.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    fields
}

/// Bytes as a Kubernetes quantity, in the largest unit that is exact.
pub fn quantity(bytes: u64) -> String {
    let unit = (bytes.trailing_zeros() / 10).min(4);
    format!("{}{}", bytes >> (10 * unit), ["", "Ki", "Mi", "Gi", "Ti"][unit as usize])
}
