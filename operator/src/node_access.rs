//! Which volumes a node or a gateway may use, by the rule of Kubernetes' Node authorizer: those of the claims that its pods name.
//!
//! [`publish`] keeps the metadata leader's grants current, and [`may_use`] answers for one volume from the API server.
//! docs/design/node-access.md has the design.

mod consumer;
mod publish;
mod rule;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use identity::{Name, Role};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::Api;
use kube::api::ListParams;
use status::node_access::GrantedVolume;
use volume_api::{Answer, Request};

pub use self::consumer::Consumer;
pub use self::publish::publish;
use crate::Operator;
use crate::api::{ApiError, with_timeout};
use crate::cache::list;
use crate::cluster::oldest;
use crate::metadata_client::{MetadataError, VolumeService};

/// What a node may do with a volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Access {
    /// All its pods use the claim read-only.
    ReadOnly,
    /// It may change the volume.
    ReadWrite,
}

/// Why a volume may not be used.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// The certificate is not a client's.
    #[error("the role {0} mounts no claims")]
    NotClient(Role),
    /// The rule does not allow it.
    #[error("no pod on {node} uses volume {volume}")]
    NoPod {
        /// The name of the node or gateway.
        node: String,
        /// The volume's ID.
        volume: u32,
    },
    /// It cannot be decided now.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The name of the volume, by which gateways know it, cannot be read.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// What the holder of a client certificate may do with a volume, whether or not the cluster enforces that. It reads the pods from
/// the API server, so it works on a standby operator too.
pub async fn may_use(
    operator: &Operator,
    service: &impl VolumeService,
    peer: &Name,
    volume: u32,
) -> Result<Access, AccessError> {
    if peer.role != Role::Client {
        return Err(AccessError::NotClient(peer.role));
    }
    let (client, namespace) = (operator.client.clone(), &operator.settings.namespace);
    let (api, params, granted) = if rule::is_gateway(&peer.node) {
        let Answer::Volume(found) = service.request(&Request::Volume { volume }).await? else {
            return Err(MetadataError::unexpected().into());
        };
        (Api::namespaced(client, namespace), ListParams::default(), GrantedVolume::Name(found.name))
    } else {
        let of_node = ListParams::default().fields(&format!("spec.nodeName={}", peer.node));
        (Api::all(client), of_node, GrantedVolume::Id(volume))
    };
    let pods = with_timeout(list::trimmed::<Consumer>(&api, params)).await;
    let pods = pods.map_err(|why| ApiError::new::<Consumer>("list", "objects", why))?;
    // No other PersistentVolume can grant this volume.
    let (cache, suffix) = (&operator.caches.persistent_volumes, volume.to_string());
    let may_be_it = |one: &PersistentVolume| {
        one.spec
            .as_ref()
            .and_then(|spec| spec.csi.as_ref())
            .is_some_and(|csi| csi.volume_handle.ends_with(&suffix))
    };
    let volumes = match cache.matching(may_be_it) {
        Some(volumes) => volumes,
        None => cache.read_all().await?,
    };
    let mut all = rule::grants(&pods, volumes.iter().map(Arc::as_ref), &service.cluster_id(), namespace);
    let own = all.remove(&peer.node).unwrap_or_default();
    if own.write.contains(&granted) {
        return Ok(Access::ReadWrite);
    }
    let clusters = operator.caches.clusters.all().await?;
    let settings = oldest(&clusters).and_then(|cluster| cluster.spec.node_access.as_ref());
    if settings.is_some_and(|settings| settings.exempt_nodes.contains(&peer.node)) {
        Ok(Access::ReadWrite)
    } else if own.read.contains(&granted) {
        Ok(Access::ReadOnly)
    } else {
        Err(AccessError::NoPod { node: peer.node.clone(), volume })
    }
}
