//! The CSI GroupController service: snapshots of several volumes at the same instant.
//!
//! A group is the snapshots that share a name. Its handle is `g1.<cluster>.<name>`.

use tonic::{Request, Response, Status};
use uuid::Uuid;
use volume_api::Snapshot;

use crate::controller::Volumes;
use crate::engine::Engine;
use crate::handle::SnapshotHandle;
use crate::proto::csi::group_controller_server::GroupController;
use crate::proto::csi::group_controller_service_capability::rpc::Type as RpcType;
use crate::proto::csi::group_controller_service_capability::{Rpc, Type};
use crate::proto::csi::{
    self, CreateVolumeGroupSnapshotRequest, CreateVolumeGroupSnapshotResponse,
    DeleteVolumeGroupSnapshotRequest, DeleteVolumeGroupSnapshotResponse, GetVolumeGroupSnapshotRequest,
    GetVolumeGroupSnapshotResponse, GroupControllerGetCapabilitiesRequest,
    GroupControllerGetCapabilitiesResponse, GroupControllerServiceCapability, VolumeGroupSnapshot,
};
use crate::waiting::blocking;
use crate::{parameters, snapshots};

#[tonic::async_trait]
impl GroupController for Volumes {
    async fn group_controller_get_capabilities(
        &self,
        _: Request<GroupControllerGetCapabilitiesRequest>,
    ) -> Result<Response<GroupControllerGetCapabilitiesResponse>, Status> {
        let rpc = Rpc { r#type: RpcType::CreateDeleteGetVolumeGroupSnapshot.into() };
        let capabilities = vec![GroupControllerServiceCapability { r#type: Some(Type::Rpc(rpc)) }];
        Ok(Response::new(GroupControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn create_volume_group_snapshot(
        &self,
        request: Request<CreateVolumeGroupSnapshotRequest>,
    ) -> Result<Response<CreateVolumeGroupSnapshotResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        parameters::check_names(&request.parameters, "VolumeGroupSnapshotClass", &[])?;
        let (cluster, members) =
            blocking(move || snapshots::take(&engine, &request.name, &request.source_volume_ids)).await?;
        Ok(Response::new(CreateVolumeGroupSnapshotResponse { group_snapshot: csi_group(cluster, &members) }))
    }

    async fn delete_volume_group_snapshot(
        &self,
        request: Request<DeleteVolumeGroupSnapshotRequest>,
    ) -> Result<Response<DeleteVolumeGroupSnapshotResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        blocking(move || {
            let Some((cluster, name)) = parse(&request.group_snapshot_id)? else { return Ok(()) };
            snapshots::check_cluster(&engine, &request.group_snapshot_id, cluster)?;
            members(&engine, cluster, name, &request.snapshot_ids)?.iter().try_for_each(|member| {
                snapshots::delete(&engine, &snapshots::csi_snapshot(cluster, member).snapshot_id)
            })
        })
        .await?;
        Ok(Response::new(DeleteVolumeGroupSnapshotResponse {}))
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<GetVolumeGroupSnapshotRequest>,
    ) -> Result<Response<GetVolumeGroupSnapshotResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        let group = blocking(move || {
            let id = &request.group_snapshot_id;
            let missing =
                || Status::not_found(format!("group snapshot {id:?} does not exist in this cluster"));
            let ours = engine.cluster()?;
            let (cluster, name) = parse(id)?.filter(|(cluster, _)| *cluster == ours).ok_or_else(missing)?;
            let members = members(&engine, cluster, name, &request.snapshot_ids)?;
            if members.len() < request.snapshot_ids.len() {
                return Err(Status::not_found(format!("a snapshot of the group {id} was deleted")));
            }
            csi_group(cluster, &members).ok_or_else(missing)
        });
        Ok(Response::new(GetVolumeGroupSnapshotResponse { group_snapshot: Some(group.await?) }))
    }
}

/// The cluster and the name in a group's handle, or `None` if it is not a handle of Holdfast.
fn parse(id: &str) -> Result<Option<(Uuid, &str)>, Status> {
    if id.is_empty() {
        return Err(Status::invalid_argument("group_snapshot_id is required"));
    }
    let parts = id.strip_prefix("g1.").and_then(|rest| rest.split_once('.'));
    let parts = parts.filter(|(_, name)| namespace::is_volume_name(name.as_bytes()));
    Ok(parts.and_then(|(cluster, name)| Some((cluster.parse().ok()?, name))))
}

/// Those of the snapshots `ids` that exist; without `ids`, all of the group.
///
/// # Errors
/// INVALID_ARGUMENT if one belongs to another group.
fn members(engine: &Engine, cluster: Uuid, name: &str, ids: &[String]) -> Result<Vec<Snapshot>, Status> {
    if ids.is_empty() {
        return snapshots::pages(engine, None, Some(name), (0, 0), namespace::GROUP_VOLUMES_MAX);
    }
    let mut members = Vec::new();
    for id in ids {
        let stranger =
            || Status::invalid_argument(format!("snapshot {id:?} is not a member of the group {name}"));
        let handle = SnapshotHandle::parse(id).ok().filter(|handle| handle.of.cluster == cluster);
        match snapshots::find(engine, handle.ok_or_else(stranger)?)? {
            Some(snapshot) if snapshot.name != name => return Err(stranger()),
            found => members.extend(found),
        }
    }
    Ok(members)
}

/// `None` if there are no members.
fn csi_group(cluster: Uuid, members: &[Snapshot]) -> Option<VolumeGroupSnapshot> {
    let id = format!("g1.{cluster}.{}", members.first()?.name);
    let member =
        |one| csi::Snapshot { group_snapshot_id: id.clone(), ..snapshots::csi_snapshot(cluster, one) };
    let snapshots: Vec<_> = members.iter().map(member).collect();
    let creation_time = snapshots.first()?.creation_time;
    Some(VolumeGroupSnapshot { group_snapshot_id: id, snapshots, creation_time, ready_to_use: true })
}
