//! Clients learn which disks are near, and read from those.

use std::sync::Arc;

use extents::Locality::{Node, Remote, Zone};
use extents::memory::MemoryStore;
use extents::{Extents, Locality, Placement};
use identity::Role;
use rpc::{Limits, Link};
use status::access::AccessRequest;
use status::admin::{AdminAnswer, AdminCall, AdminRequest, NodeUpdate};
use store::{DiskId, FragmentStore};
use tokio::sync::watch;
use types::{SessionId, VolumeId};

use super::{Cluster, listener, metadata, until};
use crate::{AgentServer, Map, Nodes, announce};

async fn set_zone(nodes: &Nodes, node: &str, zone: &str) {
    let update = NodeUpdate { name: node.into(), zone: Some(zone.into()), intent: None };
    let request = AdminRequest::UpdateNodes { nodes: vec![update] };
    let answer = nodes.driver().admin(AdminCall { by: "test".into(), request }).await;
    assert!(matches!(answer, AdminAnswer::Nodes { .. }), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_reads_on_its_node_or_else_in_its_zone() {
    let cluster = Cluster::new();
    let (nodes, leader) = metadata(&cluster).await;
    nodes.driver().raise_level(1).await.expect("raised");
    let link = |role, node| {
        let who = cluster.credentials(role, node);
        (Link::new(watch::channel(Some(leader)).1, Role::Metadata, Arc::clone(&who), Limits::default()), who)
    };
    let mut agents = Vec::new();
    for node in ["a", "b"] {
        let (store, (link, who)): (Arc<dyn FragmentStore>, _) =
            (Arc::new(MemoryStore::new(64 << 20)), link(Role::Agent, node));
        let disks = vec![(DiskId([node.as_bytes()[0]; 16]), store)];
        let agent = AgentServer::new(disks, Arc::clone(&who), Limits::default(), |_| ());
        let (listener, at) = listener().await;
        tokio::spawn(rpc::serve(listener, who, Limits::default(), agent.clone()));
        tokio::spawn(announce(link, at, Arc::clone(&agent), Vec::new()));
        agents.push(agent);
    }
    let mut maps = Vec::new();
    for node in ["a", "c"] {
        let (link, who) = link(Role::Client, node);
        maps.push(Map::follow(link, who, Limits::default()).await.expect("a map"));
    }
    let sees = async |client: usize, expected: [Locality; 2]| {
        let has_group = || maps[client].groups().iter().any(|group| group.held() == 2);
        until(&format!("{expected:?}"), || maps[client].localities() == expected && has_group()).await;
    };
    sees(0, [Node, Remote]).await;
    sees(1, [Remote, Remote]).await;

    set_zone(&nodes, "c", "west").await;
    assert_eq!(nodes.driver().zone_of("c"), "", "feature level 1 has no zones of clients");
    nodes.driver().raise_level(2).await.expect("raised");
    for (node, zone) in [("a", "east"), ("b", "west"), ("c", "west")] {
        set_zone(&nodes, node, zone).await;
    }
    sees(1, [Remote, Zone]).await;

    // Client 0 is on the node of agent 0, and client 1 in the zone of agent 1. Only the first read of a client is certain to go
    // there: on a busy machine, later ones may rightly avoid a disk that has paused.
    for (near, map) in maps.iter().enumerate() {
        let extents = Extents::new(VolumeId(1), SessionId(1 + near as u64), 1, map.clone(), Some(2));
        let row = extents.seal(&[7; 100]).await.expect("stored on both");
        let before = agents[near].served();
        assert_eq!(extents.read(&row, 0..100).await, Ok(vec![7; 100]));
        until("a read from the near agent", || agents[near].served() > before).await;
    }

    set_zone(&nodes, "a", "west").await;
    sees(0, [Node, Zone]).await;
    for listed in [&["a", "b", "c"][..], &["a", "b"]] {
        let listed = listed.iter().map(ToString::to_string).collect();
        nodes.handle_access("operator", AccessRequest::Sync { nodes: listed }).await;
    }
    assert_eq!(nodes.driver().zone_of("c"), "", "the zone of a deleted node is forgotten");
}
