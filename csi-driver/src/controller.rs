//! The CSI Controller service: provisions, clones, lists, expands, modifies and deletes volumes, and takes snapshots.

use std::collections::HashMap;

use namespace::is_volume_name;
use tonic::{Code, Request, Response, Status};
use types::{ByteSize, Consistency, VolumeLocality};
use uuid::Uuid;
use volume_api::{Answer, READ_ONLY, Request as VolumeRequest, SHARED, Settings};

use crate::access::{Access, asks_for_block, is_of_many_nodes, name_of, volume_mode, wrong_mode};
use crate::engine::{Engine, PATIENCE, unexpected};
use crate::handle::Handle;
use crate::proto::csi::controller_server::Controller;
use crate::proto::csi::controller_service_capability::rpc::Type as RpcType;
use crate::proto::csi::controller_service_capability::{Rpc, Type};
use crate::proto::csi::list_volumes_response::{Entry, VolumeStatus};
use crate::proto::csi::validate_volume_capabilities_response::Confirmed;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::{
    ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, ControllerGetCapabilitiesRequest,
    ControllerGetCapabilitiesResponse, ControllerGetVolumeHealthRequest, ControllerGetVolumeHealthResponse,
    ControllerGetVolumeRequest, ControllerGetVolumeResponse, ControllerModifyVolumeRequest,
    ControllerModifyVolumeResponse, ControllerServiceCapability, CreateSnapshotRequest,
    CreateSnapshotResponse, CreateVolumeRequest, CreateVolumeResponse, DeleteSnapshotRequest,
    DeleteSnapshotResponse, DeleteVolumeRequest, DeleteVolumeResponse, ListSnapshotsRequest,
    ListSnapshotsResponse, ListVolumesRequest, ListVolumesResponse, ValidateVolumeCapabilitiesRequest,
    ValidateVolumeCapabilitiesResponse, Volume, controller_get_volume_response,
};
use crate::size::Size;
use crate::source::Source;
use crate::waiting::blocking;
use crate::{health, parameters, snapshots, topology};

/// The most entries in one answer to ListVolumes or ListSnapshots.
const LISTED_MAX: usize = 1_000;

/// The Controller service; it sends each call to the engine as a request.
pub struct Volumes {
    /// The engine of this node, or the provisioner of the operator.
    pub engine: Engine,
}

#[tonic::async_trait]
impl Controller for Volumes {
    async fn create_volume(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        let volume = blocking(move || create(&engine, request));
        Ok(Response::new(CreateVolumeResponse { volume: Some(volume.await?) }))
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Result<Response<DeleteVolumeResponse>, Status> {
        let handle = match Handle::parse(&request.into_inner().volume_id) {
            // A volume whose handle is not ours does not exist: deleting is idempotent.
            Err(refused) if refused.code() == Code::NotFound => {
                return Ok(Response::new(DeleteVolumeResponse {}));
            }
            handle => handle?,
        };
        let engine = self.engine.clone();
        blocking(move || {
            engine.check_cluster(handle)?;
            match engine.ask(&VolumeRequest::Delete { volume: handle.volume }, PATIENCE) {
                Err(refused) if refused.code() != Code::NotFound => Err(refused),
                _ => Ok(()),
            }
        })
        .await?;
        Ok(Response::new(DeleteVolumeResponse {}))
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<ValidateVolumeCapabilitiesRequest>,
    ) -> Result<Response<ValidateVolumeCapabilitiesResponse>, Status> {
        let request = request.into_inner();
        let handle = Handle::parse(&request.volume_id)?;
        if request.volume_capabilities.is_empty() {
            Access::check_all(&[])?;
        }
        let engine = self.engine.clone();
        let volume = blocking(move || engine.find(handle)).await?;
        let is_shared = request.volume_context.get(SHARED).is_some_and(|shared| shared == "true");
        let checked = Access::check_all(&request.volume_capabilities).and_then(|modes| {
            if volume.is_block != asks_for_block(&request.volume_capabilities) {
                return Err(Status::invalid_argument(wrong_mode(&volume)));
            }
            match modes.into_iter().find(|mode| is_of_many_nodes(*mode) && !is_shared) {
                Some(mode) => Err(Status::invalid_argument(format!(
                    "the volume was created for one node at a time and does not support {}",
                    name_of(mode)
                ))),
                None => parameters::of_volume(&request.parameters, &request.mutable_parameters).map(drop),
            }
        });
        let (confirmed, message) = match checked {
            Ok(()) => {
                let confirmed = Confirmed {
                    volume_context: request.volume_context,
                    volume_capabilities: request.volume_capabilities,
                    parameters: request.parameters,
                    mutable_parameters: request.mutable_parameters,
                };
                (Some(confirmed), String::new())
            }
            Err(refused) => (None, refused.message().to_string()),
        };
        Ok(Response::new(ValidateVolumeCapabilitiesResponse { confirmed, message }))
    }

    async fn list_volumes(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Result<Response<ListVolumesResponse>, Status> {
        let ListVolumesRequest { max_entries, starting_token } = request.into_inner();
        let most = page_size(max_entries)?;
        let after = match starting_token.as_str() {
            "" => 0,
            token => token.parse().map_err(|_| {
                Status::aborted(format!(
                    "invalid starting_token {token:?}; restart the listing without a token"
                ))
            })?,
        };
        let engine = self.engine.clone();
        let listed = blocking(move || list(&engine, after, most));
        Ok(Response::new(listed.await?))
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<ControllerGetCapabilitiesRequest>,
    ) -> Result<Response<ControllerGetCapabilitiesResponse>, Status> {
        let types = [
            RpcType::CreateDeleteVolume,
            RpcType::ListVolumes,
            RpcType::ExpandVolume,
            RpcType::GetVolume,
            RpcType::SingleNodeMultiWriter,
            RpcType::CreateDeleteSnapshot,
            RpcType::ListSnapshots,
            RpcType::CloneVolume,
            RpcType::ModifyVolume,
            RpcType::VolumeCondition,
            RpcType::GetVolumeHealth,
        ];
        let capability = |one: RpcType| ControllerServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: one.into() })),
        };
        let capabilities = types.map(capability).to_vec();
        Ok(Response::new(ControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<ControllerExpandVolumeRequest>,
    ) -> Result<Response<ControllerExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let handle = Handle::parse(&request.volume_id)?;
        if request.capacity_range.is_none() {
            return Err(Status::invalid_argument("capacity_range is required"));
        }
        if request.volume_capability.is_some() {
            Access::parse(request.volume_capability.as_ref())?;
        }
        let size = Size::parse(request.capacity_range.as_ref())?;
        let engine = self.engine.clone();
        let (bytes, is_block) = blocking(move || {
            let volume_api::Volume { bytes: now, is_block, .. } = engine.find(handle)?;
            if now > size.most {
                return Err(Status::out_of_range(format!(
                    "cannot shrink volume {handle} from {} to the requested limit of {}",
                    ByteSize(now),
                    ByteSize(size.most)
                )));
            }
            if now >= size.bytes {
                return Ok((now, is_block)); // as for a repeated request
            }
            let grown =
                engine.ask_volume(&VolumeRequest::Grow { volume: handle.volume, bytes: size.bytes })?;
            Ok((grown.bytes, is_block))
        })
        .await?;
        // Not for filesystems: they need none, and a node with release 0.2 could not do it.
        let response = ControllerExpandVolumeResponse {
            capacity_bytes: signed(bytes),
            node_expansion_required: is_block,
        };
        Ok(Response::new(response))
    }

    async fn controller_get_volume(
        &self,
        request: Request<ControllerGetVolumeRequest>,
    ) -> Result<Response<ControllerGetVolumeResponse>, Status> {
        let handle = Handle::parse(&request.into_inner().volume_id)?;
        let engine = self.engine.clone();
        let volume = blocking(move || engine.find(handle)).await?;
        let status = Some(controller_get_volume_response::VolumeStatus {
            volume_condition: Some(health::condition(&volume)),
        });
        let volume = Some(csi_volume(handle.cluster, &volume));
        Ok(Response::new(ControllerGetVolumeResponse { volume, status }))
    }

    async fn controller_get_volume_health(
        &self,
        request: Request<ControllerGetVolumeHealthRequest>,
    ) -> Result<Response<ControllerGetVolumeHealthResponse>, Status> {
        let (handle, engine) = (Handle::parse(&request.into_inner().volume_id)?, self.engine.clone());
        let volume = blocking(move || engine.find(handle)).await?;
        Ok(Response::new(ControllerGetVolumeHealthResponse {
            volume_health: Some(health::report(handle, &volume)),
        }))
    }

    async fn controller_modify_volume(
        &self,
        request: Request<ControllerModifyVolumeRequest>,
    ) -> Result<Response<ControllerModifyVolumeResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        let handle = Handle::parse(&request.volume_id)?;
        let changes = parameters::of_attributes_class(&request.mutable_parameters)?;
        blocking(move || {
            engine.check_cluster(handle)?;
            engine.modify(handle.volume, changes)
        })
        .await?;
        Ok(Response::new(ControllerModifyVolumeResponse {}))
    }

    async fn create_snapshot(
        &self,
        request: Request<CreateSnapshotRequest>,
    ) -> Result<Response<CreateSnapshotResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        let snapshot = blocking(move || snapshots::create(&engine, &request)).await?;
        Ok(Response::new(CreateSnapshotResponse { snapshot: Some(snapshot) }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<DeleteSnapshotRequest>,
    ) -> Result<Response<DeleteSnapshotResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        blocking(move || snapshots::delete(&engine, &request.snapshot_id)).await?;
        Ok(Response::new(DeleteSnapshotResponse {}))
    }

    async fn list_snapshots(
        &self,
        request: Request<ListSnapshotsRequest>,
    ) -> Result<Response<ListSnapshotsResponse>, Status> {
        let (request, engine) = (request.into_inner(), self.engine.clone());
        blocking(move || snapshots::list(&engine, &request)).await.map(Response::new)
    }
}

/// Creates an empty volume or a clone; blocks.
fn create(engine: &Engine, request: CreateVolumeRequest) -> Result<Volume, Status> {
    if request.name.is_empty() {
        return Err(Status::invalid_argument("name is required"));
    }
    let modes = Access::check_all(&request.volume_capabilities)?;
    let (mut options, settings) = parameters::of_volume(&request.parameters, &request.mutable_parameters)?;
    let partition = parameters::partition(&request.parameters)?;
    topology::choose_node(&mut options, &request, &modes)?;
    let is_block = asks_for_block(&request.volume_capabilities);
    if is_block {
        options.set_block();
    }
    let is_strict = options.locality() == VolumeLocality::Strict;
    let size = Size::parse(request.capacity_range.as_ref())?;
    let cluster = engine.cluster()?;
    let source = request.volume_content_source.as_ref().map(|source| Source::find(engine, cluster, source));
    let source = source.transpose()?;
    let has_only_readers = modes.iter().all(|mode| *mode == Mode::MultiNodeReaderOnly);
    let is_read_only = source.is_some() && has_only_readers;
    options.is_read_only = is_read_only;
    let (name, claim) = (volume_name(&request.name), parameters::claim(&request.parameters));
    let access_modes = modes.iter().map(|mode| name_of(*mode).to_owned()).collect();
    let wanted = options.consistency.unwrap_or_default();
    let volume = engine.ask_volume(&match source {
        None => VolumeRequest::Create { name, bytes: size.bytes, options, claim, access_modes, partition },
        Some(source) => {
            source.check_mode(is_block)?;
            let bytes = source.clone_size(request.capacity_range.map(|_| size))?;
            let Source { volume: source, snapshot, .. } = source;
            VolumeRequest::Clone { source, snapshot, name, bytes, options, claim, access_modes }
        }
    })?;
    // It existed before, or an older operator ignored the option.
    if volume.is_block != is_block {
        return Err(Status::already_exists(format!(
            "volume {} already exists with volumeMode {}; finish any upgrade of Holdfast, then delete the claim and \
             create it again",
            volume.name,
            volume_mode(volume.is_block)
        )));
    }
    check_consistency(&volume, wanted)?;
    if is_strict && volume.node.is_none() {
        return Err(Status::already_exists(format!(
            "volume {} already exists without strict locality; delete the claim and create it again",
            volume.name
        )));
    }
    // A read-only clone never changes and skips the trash, so the settings of its class do not apply.
    if settings != Settings::default() && !is_read_only {
        engine.modify(volume.id, settings.changes())?;
    }
    // Kubelet passes these attributes to each node, but only the first of the access modes.
    let attributes =
        [(SHARED, modes.iter().any(|mode| is_of_many_nodes(*mode))), (READ_ONLY, has_only_readers)];
    let set = attributes.into_iter().filter(|(_, is_set)| *is_set);
    let mut volume_context: HashMap<_, _> =
        set.map(|(name, _)| (name.to_owned(), true.to_string())).collect();
    if !is_read_only {
        volume_context.extend(parameters::backup_attributes(&request.parameters)?);
    }
    Ok(Volume {
        volume_context,
        content_source: request.volume_content_source,
        ..csi_volume(cluster, &volume)
    })
}

/// Rejects a volume with another mode. It existed before, or release 0.1 created it and ignored the option.
fn check_consistency(volume: &volume_api::Volume, wanted: Consistency) -> Result<(), Status> {
    match volume.consistency.as_deref().unwrap_or(Consistency::default().as_str()) {
        mode if mode == wanted.as_str() => Ok(()),
        mode => Err(Status::already_exists(format!(
            "volume {} already exists with consistency {mode}, not the requested {wanted}; finish any upgrade of \
             Holdfast, then delete the claim and create it again",
            volume.name
        ))),
    }
}

/// The number of entries in a page of a listing.
pub fn page_size(max_entries: i32) -> Result<usize, Status> {
    match usize::try_from(max_entries) {
        Ok(0) => Ok(LISTED_MAX),
        Ok(most) => Ok(most.min(LISTED_MAX)),
        Err(_) => Err(Status::invalid_argument("max_entries must not be negative")),
    }
}

/// The requested name if it is a valid volume name, else one derived from it.
pub fn volume_name(asked: &str) -> String {
    if is_volume_name(asked.as_bytes()) {
        return asked.to_string();
    }
    format!("v-{}", Uuid::new_v5(&Uuid::NAMESPACE_OID, asked.as_bytes()))
}

fn csi_volume(cluster: Uuid, volume: &volume_api::Volume) -> Volume {
    Volume {
        capacity_bytes: signed(volume.bytes),
        volume_id: Handle { cluster, volume: volume.id }.to_string(),
        volume_context: HashMap::new(),
        content_source: None,
        accessible_topology: volume.node.as_deref().map(topology::of_node).into_iter().collect(),
    }
}

fn list(engine: &Engine, mut after: u32, most: usize) -> Result<ListVolumesResponse, Status> {
    let cluster = engine.cluster()?;
    let mut found: Vec<volume_api::Volume> = Vec::new();
    // One volume more than asked for: it shows whether there is a next page.
    while found.len() <= most {
        let request = VolumeRequest::Volumes { after, most: (most + 1 - found.len()) as u32 };
        let volumes = match engine.ask(&request, PATIENCE)? {
            Answer::Volumes { volumes } => volumes,
            other => return Err(unexpected(&other)),
        };
        let Some(last) = volumes.last() else { break };
        after = last.id;
        found.extend(volumes);
    }
    let is_more = found.len() > most;
    found.truncate(most);
    let next_token = found.last().filter(|_| is_more).map(|last| last.id.to_string()).unwrap_or_default();
    let entry = |volume: &volume_api::Volume| Entry {
        volume: Some(csi_volume(cluster, volume)),
        status: Some(VolumeStatus { volume_condition: Some(health::condition(volume)) }),
    };
    let entries = found.iter().map(entry).collect();
    Ok(ListVolumesResponse { entries, next_token })
}

/// A size as CSI encodes it.
pub fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
#[path = "controller_tests.rs"]
mod tests;
