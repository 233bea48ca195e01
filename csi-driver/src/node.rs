//! The CSI Node service: stages volumes on this node, and publishes them in pods.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status};
use volume_api::{Request as VolumeRequest, Volume};

use crate::access::{Access, is_shared};
use crate::block::BlockVolume;
use crate::controller::signed;
use crate::engine::Engine;
use crate::handle::Handle;
use crate::place::{KubeletDir, KubeletPath};
use crate::proto::csi::node_server::Node;
use crate::proto::csi::node_service_capability::rpc::Type as RpcType;
use crate::proto::csi::node_service_capability::{Rpc, Type};
use crate::proto::csi::{
    NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodeGetCapabilitiesRequest,
    NodeGetCapabilitiesResponse, NodeGetInfoRequest, NodeGetInfoResponse, NodeGetVolumeHealthRequest,
    NodeGetVolumeHealthResponse, NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse,
    NodePublishVolumeRequest, NodePublishVolumeResponse, NodeServiceCapability, NodeStageVolumeRequest,
    NodeStageVolumeResponse, NodeUnpublishVolumeRequest, NodeUnpublishVolumeResponse,
    NodeUnstageVolumeRequest, NodeUnstageVolumeResponse,
};
use crate::published::Pending;
use crate::staged::{Staged, Wanted};
use crate::waiting::{Refused, Turns, blocking};
use crate::{block, group, health, published, staged, table, topology, usage};

/// The timeout of volume statistics and health.
const STATS_WITHIN: Duration = Duration::from_secs(4);

/// How often dead mounts are looked for: a failure that they cause makes kubelet's backoff longer.
const CLEAR_EVERY: Duration = Duration::from_secs(2);

/// The Node service: mounts volumes, which the engine serves.
#[derive(Clone)]
pub struct Mounter(Arc<Parts>);

struct Parts {
    engine: Engine,
    kubelet: KubeletDir,
    /// The node's name in Kubernetes.
    node: String,
    /// One stage, first publish or unstage at a time for each volume. These may wait for the metadata service.
    turns: Turns,
    /// Publish calls that an unpublish may cancel.
    pending: Pending,
    /// One query for statistics at a time for each volume.
    asked: Turns,
    /// One write-back at a time for each block volume, so that kubelet's retries do not pile up while no engine runs.
    writing: Turns,
    /// Volumes that other nodes have.
    refused: Refused,
}

impl Parts {
    fn stage(&self, handle: Handle, place: &KubeletPath<'_>, wanted: Wanted) -> Result<Staged, Status> {
        let stage = |tries| staged::stage(&self.engine, handle, place, wanted, tries);
        self.refused.waiting(handle.volume, stage)
    }

    fn block(&self, handle: Handle) -> BlockVolume<'_> {
        BlockVolume::new(&self.kubelet, handle)
    }

    /// Checks that a volume is staged or published on the `volume_path` of a request.
    fn check_is_at(&self, handle: Handle, path: &str) -> Result<(), Status> {
        let is_there = match self.kubelet.place("volume_path", path) {
            Ok(place) => self.block(handle).is_at(&place)? || table::ours(&place.path)?.is_some(),
            Err(_) => false,
        };
        match is_there {
            true => Ok(()),
            false => Err(Status::not_found(format!("volume {handle} is not mounted on {path:?}"))),
        }
    }

    /// Grows a published block volume in the background. Kubelet sends no NodeExpandVolume for a pod that only reads.
    fn catch_up(self: &Arc<Parts>, handle: Handle, bytes: u64) {
        if !self.block(handle).is_smaller_than(bytes).unwrap_or(false) {
            return;
        }
        let parts = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let turn = parts.turns.take_within(handle.volume, Duration::ZERO);
            if let Err(error) = turn.and_then(|_turn| parts.block(handle).grow(bytes)) {
                tracing::debug!(error = error.message(), "cannot grow a block device yet");
            }
        });
    }

    fn tidy_block_volumes(&self) -> Result<(), Status> {
        let handles = block::list(&self.kubelet);
        let mounts = if handles.is_empty() { Vec::new() } else { table::all()? };
        for handle in handles {
            let volume = self.block(handle);
            if volume.is_untidy(&mounts)
                && let Ok(_turn) = self.turns.take_within(handle.volume, Duration::ZERO)
                && let Err(error) = volume.tidy()
            {
                tracing::debug!(error = error.message(), "cannot clean up after a block volume yet");
            }
        }
        Ok(())
    }

    /// Looks a volume up. A single thread for each volume waits for an engine that does not answer.
    fn describe(&self, handle: Handle) -> Result<Volume, Status> {
        let _turn = self.asked.take_within(handle.volume, STATS_WITHIN)?;
        match self.engine.ask_within(&VolumeRequest::Volume { volume: handle.volume }, STATS_WITHIN)? {
            volume_api::Answer::Volume(volume) => Ok(volume),
            other => Err(crate::engine::unexpected(&other)),
        }
    }
}

impl Mounter {
    /// The service for the pods of one kubelet.
    pub fn new(engine: Engine, kubelet: KubeletDir, node: String) -> Mounter {
        let (turns, pending, asked, writing, refused) = Default::default();
        Mounter(Arc::new(Parts { engine, kubelet, node, turns, pending, asked, writing, refused }))
    }

    /// Detaches dead mounts that earlier drivers left because they ended while they mounted. Runs for as long as the process lives,
    /// since the last of them may still be running.
    pub async fn clear_up(self) {
        loop {
            let cleared = self.run(|parts| staged::clear_dead(&parts.kubelet)).await;
            if let Err(error) = cleared {
                tracing::warn!(%error, "cannot detach stale mounts");
            }
            tokio::time::sleep(CLEAR_EVERY).await;
        }
    }

    /// Removes the loop devices that no call of kubelet will. Runs for as long as the process lives, and apart from
    /// [`Mounter::clear_up`], because it may wait for the engine.
    pub async fn tidy_block_volumes(self) {
        loop {
            if let Err(error) = self.run(|parts| parts.tidy_block_volumes()).await {
                tracing::warn!(%error, "cannot look for unused loop devices");
            }
            tokio::time::sleep(CLEAR_EVERY).await;
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Arc<Parts>) -> Result<T, Status> + Send + 'static,
    ) -> Result<Response<T>, Status> {
        let parts = Arc::clone(&self.0);
        blocking(move || call(&parts)).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl Node for Mounter {
    async fn node_stage_volume(
        &self,
        request: Request<NodeStageVolumeRequest>,
    ) -> Result<Response<NodeStageVolumeResponse>, Status> {
        let request = request.into_inner();
        self.run(move |parts| {
            let place = parts.kubelet.place("staging_target_path", &request.staging_target_path)?;
            let access =
                Access::parse(request.volume_capability.as_ref())?.restricted(false, &request.volume_context);
            let is_shared = is_shared(&request.volume_context, request.volume_capability.as_ref())?;
            let handle = Handle::parse(&request.volume_id)?;
            let _turn = parts.turns.take(handle.volume)?;
            staged::offer_keys(&parts.engine, handle, &request.secrets)?;
            let wanted = Wanted { is_shared, is_block: access.is_block };
            let mount = |place: &KubeletPath<'_>| parts.stage(handle, place, wanted);
            if access.is_block {
                parts.block(handle).stage(&place, access.is_read_only(), mount)?;
            } else {
                mount(&place)?;
            }
            Ok(NodeStageVolumeResponse {})
        })
        .await
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Result<Response<NodeUnstageVolumeResponse>, Status> {
        let request = request.into_inner();
        self.run(move |parts| {
            let place = parts.kubelet.place("staging_target_path", &request.staging_target_path)?;
            let handle = Handle::parse(&request.volume_id)?;
            let _turn = parts.turns.take(handle.volume)?;
            // Kubelet makes no event of a failed unstage.
            parts.block(handle).release().inspect_err(|error| tracing::warn!("{}", error.message()))?;
            staged::unstage(&parts.engine, handle, &place)?;
            Ok(NodeUnstageVolumeResponse {})
        })
        .await
    }

    /// Idempotent: kubelet repeats it for each running pod.
    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Result<Response<NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        self.run(move |parts| {
            let staging = parts.kubelet.place("staging_target_path", &request.staging_target_path)?;
            let target = parts.kubelet.place("target_path", &request.target_path)?;
            let access = Access::parse(request.volume_capability.as_ref())?
                .restricted(request.readonly, &request.volume_context);
            let is_shared = is_shared(&request.volume_context, request.volume_capability.as_ref())?;
            let handle = Handle::parse(&request.volume_id)?;
            let block = parts.block(handle);
            let is_published = || match access.is_block {
                true => block.is_published(&target),
                false => published::is_published(&target),
            };
            if !is_published()? {
                let call = parts.pending.begin(&target);
                // A read-only mount skips the fsGroup walk, which a read-only clone would reject.
                let group = match access.group.filter(|_| !access.is_read_only()) {
                    Some(id) => Some((id, group::policy(&parts.engine, &request.volume_context)?)),
                    None => None,
                };
                let _turn = parts.turns.take(handle.volume)?;
                // The call that had the turn may have published it.
                if !is_published()? {
                    // Kubelet considers the volume staged even if that mount is lost, so stage it again if needed.
                    staged::offer_keys(&parts.engine, handle, &request.secrets)?;
                    let wanted = Wanted { is_shared, is_block: access.is_block };
                    let mount = |place: &KubeletPath<'_>| parts.stage(handle, place, wanted);
                    if access.is_block {
                        let device = block.stage(&staging, access.is_read_only(), mount)?;
                        block.publish(device, &call, access.is_alone)?;
                    } else {
                        published::publish(&staging, &mount(&staging)?.row, &call, access, group)?;
                    }
                    return Ok(NodePublishVolumeResponse {});
                }
            }
            // This is how a new master key reaches a running mount, which needs none itself.
            if let Err(error) = staged::offer_keys(&parts.engine, handle, &request.secrets) {
                tracing::debug!(%error, "cannot pass a volume's Secret to the engine");
            }
            if let Some(volume) = published::check_published(&parts.engine, handle)?
                && volume.is_block
            {
                parts.catch_up(handle, volume.bytes);
            }
            Ok(NodePublishVolumeResponse {})
        })
        .await
    }

    /// Waits for the cluster only if the volume has buffered writes.
    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Result<Response<NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        self.run(move |parts| {
            let target = parts.kubelet.place("target_path", &request.target_path)?;
            let handle = Handle::parse(&request.volume_id)?;
            parts.pending.cancel(&target);
            let block = parts.block(handle);
            match block::is_target(&target)? {
                true => block.unpublish(&target)?,
                false => published::unpublish(&target)?,
            }
            if block.exists() {
                let _turn = parts.writing.take(handle.volume)?;
                block.write_back();
            }
            published::flush(&parts.engine, &parts.kubelet, handle)?;
            Ok(NodeUnpublishVolumeResponse {})
        })
        .await
    }

    /// Asks the engine, not the mount: statfs(2) would hang while the engine is away.
    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Result<Response<NodeGetVolumeStatsResponse>, Status> {
        let request = request.into_inner();
        let asked = self.run(move |parts| {
            require_path(&request.volume_path)?;
            let handle = Handle::parse(&request.volume_id)?;
            parts.check_is_at(handle, &request.volume_path)?;
            let volume = parts.describe(handle)?;
            Ok(NodeGetVolumeStatsResponse {
                usage: usage::of(&volume),
                volume_condition: Some(health::condition(&volume)),
            })
        });
        in_time(asked).await
    }

    async fn node_get_volume_health(
        &self,
        request: Request<NodeGetVolumeHealthRequest>,
    ) -> Result<Response<NodeGetVolumeHealthResponse>, Status> {
        let handle = Handle::parse(&request.into_inner().volume_id)?;
        let asked = self.run(move |parts| {
            if parts.engine.cluster_within(STATS_WITHIN)? != handle.cluster {
                return Err(Status::not_found(format!("volume {handle} belongs to another cluster")));
            }
            Ok(NodeGetVolumeHealthResponse {
                volume_health: Some(health::report(handle, &parts.describe(handle)?)),
            })
        });
        in_time(asked).await
    }

    /// Grows the devices of a block volume. A filesystem needs nothing, but kubelet may ask for any ReadWriteMany claim.
    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Result<Response<NodeExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        self.run(move |parts| {
            require_path(&request.volume_path)?;
            let handle = Handle::parse(&request.volume_id)?;
            let required = request.capacity_range.map_or(0, |range| range.required_bytes);
            let block = parts.block(handle);
            // For a block volume, kubelet may name the target of a pod that is gone.
            if !block.exists() {
                parts.check_is_at(handle, &request.volume_path)?;
                return Ok(NodeExpandVolumeResponse { capacity_bytes: required.max(0) });
            }
            let _turn = parts.turns.take(handle.volume)?;
            let bytes = parts.engine.find(handle)?.bytes;
            if signed(bytes) < required {
                return Err(Status::out_of_range(format!(
                    "volume {handle} has {bytes} bytes, not the requested {required}; expand its claim first"
                )));
            }
            block.grow(bytes)?;
            Ok(NodeExpandVolumeResponse { capacity_bytes: signed(bytes) })
        })
        .await
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Result<Response<NodeGetCapabilitiesResponse>, Status> {
        let types = [
            RpcType::StageUnstageVolume,
            RpcType::GetVolumeStats,
            RpcType::ExpandVolume,
            RpcType::SingleNodeMultiWriter,
            RpcType::VolumeMountGroup,
            RpcType::VolumeCondition,
            RpcType::GetVolumeHealth,
        ];
        let capability =
            |one: RpcType| NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: one.into() })) };
        let capabilities = types.map(capability).to_vec();
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities }))
    }

    async fn node_get_info(
        &self,
        _: Request<NodeGetInfoRequest>,
    ) -> Result<Response<NodeGetInfoResponse>, Status> {
        let node = &self.0.node;
        Ok(Response::new(NodeGetInfoResponse {
            node_id: node.clone(),
            accessible_topology: Some(topology::of_node(node)),
        }))
    }
}

async fn in_time<T>(asked: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(STATS_WITHIN, asked).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out waiting for the engine on this node")))
}

fn require_path(volume_path: &str) -> Result<(), Status> {
    match volume_path {
        "" => Err(Status::invalid_argument("volume_path is required")),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;
