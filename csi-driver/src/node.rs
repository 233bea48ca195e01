//! The CSI Node service: stages volumes on this node, and publishes them in pods.

use std::sync::Arc;
use std::time::Duration;

use fuse_mount::Row;
use rustix::mount::MountAttrFlags;
use tonic::{Request, Response, Status};
use volume_api::{Request as VolumeRequest, Volume};

use crate::access::{Access, is_shared};
use crate::engine::Engine;
use crate::handle::Handle;
use crate::place::{KubeletDir, KubeletPath};
use crate::proto::csi::node_server::Node;
use crate::proto::csi::node_service_capability::rpc::Type as RpcType;
use crate::proto::csi::node_service_capability::{Rpc, Type};
use crate::proto::csi::volume_usage::Unit;
use crate::proto::csi::{
    NodeGetCapabilitiesRequest, NodeGetCapabilitiesResponse, NodeGetInfoRequest, NodeGetInfoResponse,
    NodeGetVolumeHealthRequest, NodeGetVolumeHealthResponse, NodeGetVolumeStatsRequest,
    NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodePublishVolumeResponse, NodeServiceCapability,
    NodeStageVolumeRequest, NodeStageVolumeResponse, NodeUnpublishVolumeRequest, NodeUnpublishVolumeResponse,
    NodeUnstageVolumeRequest, NodeUnstageVolumeResponse, VolumeUsage,
};
use crate::published::Pending;
use crate::waiting::{Refused, Turns, blocking};
use crate::{health, published, staged, table, topology};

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
    /// Volumes that other nodes have.
    refused: Refused,
}

impl Parts {
    fn stage(&self, handle: Handle, place: &KubeletPath<'_>, is_shared: bool) -> Result<Row, Status> {
        let stage = |tries| staged::stage(&self.engine, handle, place, is_shared, tries);
        self.refused.waiting(handle.volume, stage)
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
        let (turns, pending, asked, refused) = Default::default();
        Mounter(Arc::new(Parts { engine, kubelet, node, turns, pending, asked, refused }))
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

    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Parts) -> Result<T, Status> + Send + 'static,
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
            Access::parse(request.volume_capability.as_ref())?;
            let is_shared = is_shared(&request.volume_context, request.volume_capability.as_ref())?;
            let handle = Handle::parse(&request.volume_id)?;
            let _turn = parts.turns.take(handle.volume)?;
            staged::offer_keys(&parts.engine, handle, &request.secrets)?;
            parts.stage(handle, &place, is_shared)?;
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
            let mut access = Access::parse(request.volume_capability.as_ref())?;
            // A read-only mount also skips the fsGroup walk, which a read-only clone would reject.
            let is_read_only =
                request.volume_context.get(volume_api::READ_ONLY).is_some_and(|is| is == "true");
            if request.readonly || is_read_only {
                access.attributes |= MountAttrFlags::MOUNT_ATTR_RDONLY;
            }
            let is_shared = is_shared(&request.volume_context, request.volume_capability.as_ref())?;
            let handle = Handle::parse(&request.volume_id)?;
            if !published::is_published(&target)? {
                let call = parts.pending.begin(&target);
                let _turn = parts.turns.take(handle.volume)?;
                // The call that had the turn may have published it.
                if !published::is_published(&target)? {
                    // Kubelet considers the volume staged even if that mount is lost, so stage it again if needed.
                    staged::offer_keys(&parts.engine, handle, &request.secrets)?;
                    let row = parts.stage(handle, &staging, is_shared)?;
                    published::publish(&staging, &row, &call, access)?;
                    return Ok(NodePublishVolumeResponse {});
                }
            }
            // This is how a new master key reaches a running mount, which needs none itself.
            if let Err(error) = staged::offer_keys(&parts.engine, handle, &request.secrets) {
                tracing::debug!(%error, "cannot pass a volume's Secret to the engine");
            }
            published::check_published(&parts.engine, handle)?;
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
            published::unpublish(&parts.pending, &target)?;
            published::flush(&parts.engine, handle)?;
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
            let place = match parts.kubelet.place("volume_path", &request.volume_path) {
                Err(refused) if request.volume_path.is_empty() => return Err(refused),
                place => place.ok(),
            };
            let handle = Handle::parse(&request.volume_id)?;
            let is_there = match place {
                Some(place) => table::ours(&place.path)?.is_some(),
                None => false,
            };
            if !is_there {
                let path = &request.volume_path;
                return Err(Status::not_found(format!("volume {handle} is not mounted on {path:?}")));
            }
            let volume = parts.describe(handle)?;
            Ok(NodeGetVolumeStatsResponse {
                usage: usage(&volume),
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

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Result<Response<NodeGetCapabilitiesResponse>, Status> {
        let types = [
            RpcType::StageUnstageVolume,
            RpcType::GetVolumeStats,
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

/// Used and free bytes and inodes, as df(1) shows them in the pod.
fn usage(volume: &Volume) -> Vec<VolumeUsage> {
    let row = |unit: Unit, used: u64, available: u64| {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        VolumeUsage {
            unit: unit.into(),
            used: signed(used),
            available: signed(available),
            total: signed(used.saturating_add(available)),
        }
    };
    // Without a limit, the number of inodes is bounded by the free space.
    let inodes_free = match volume.inodes_max {
        Some(most) => most.saturating_sub(volume.inodes),
        None => volume.free / types::BLOCK,
    };
    vec![row(Unit::Bytes, volume.used, volume.free), row(Unit::Inodes, volume.inodes, inodes_free)]
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;
