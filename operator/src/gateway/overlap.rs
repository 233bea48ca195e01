//! Keeps an NFS gateway from admitting the cluster's own pods by accident.
//!
//! NFS believes the user IDs that a client sends. A pod connects from its own address or from that of its node.

use ipnet::IpNet;
use k8s_api::Protocol;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;

use super::{Context, network, pods, server};
use crate::Operator;
use crate::api::{ApiError, get};
use crate::workload::{Obstacle, SyncError};

/// Fails if the spec would newly admit nodes or pods. If the running gateway admits them already, its clients may depend on
/// that, so the problem is only returned.
pub(super) async fn check(context: Context<'_>) -> Result<Option<Obstacle>, SyncError> {
    let Context { gateway, operator, .. } = context;
    let is_wanted = gateway.spec.nfs.as_ref().is_some_and(|nfs| nfs.allow_cluster_networks);
    if gateway.spec.protocol != Protocol::Nfs || is_wanted {
        return Ok(None);
    }
    let inside = cluster_networks(operator).await?;
    let running = get::<StatefulSet>(&operator.api(), &server(gateway).name()).await?;
    let admitted = running.as_ref().map(pods::allowed_networks).unwrap_or_default();
    let mut found = None;
    for network in network::networks(gateway).iter().filter_map(|text| text.parse::<IpNet>().ok()) {
        let overlap = inside.iter().find(|(own, _)| network.contains(own) || own.contains(&network));
        let Some((_, what)) = overlap else { continue };
        let message = format!(
            "network {network} overlaps {what}, which lets any pod act as any user; list only the clients in networks, \
             or set nfs.allowClusterNetworks"
        );
        let obstacle = Obstacle::new("NetworksIncludeCluster", message);
        if !admitted.iter().any(|old| old.contains(&network)) {
            return Err(SyncError::Blocked(obstacle));
        }
        found = found.or(Some(obstacle));
    }
    Ok(found)
}

/// The known addresses of nodes and pods, each with a description.
async fn cluster_networks(operator: &Operator) -> Result<Vec<(IpNet, String)>, ApiError> {
    let host = |text: &str| text.parse::<std::net::IpAddr>().ok().map(IpNet::from);
    let mut all = Vec::new();
    for node in operator.caches.nodes.all().await? {
        let name = node.name_any();
        for one in node.status.iter().flat_map(|status| status.addresses.iter().flatten()) {
            all.extend(host(&one.address).map(|own| (own, format!("the address of node {name}"))));
        }
        for range in node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten()) {
            all.extend(range.parse::<IpNet>().ok().map(|own| (own, format!("the pod range of node {name}"))));
        }
    }
    // Many network plugins ignore the ranges of the nodes. Holdfast's own pods show which addresses they use.
    for pod in operator.caches.pods.all().await? {
        for one in pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten()) {
            all.extend(host(&one.ip).map(|own| (own, format!("the address of pod {}", pod.name_any()))));
        }
    }
    Ok(all)
}
