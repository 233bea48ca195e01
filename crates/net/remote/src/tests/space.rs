//! What a client knows of free space and of the current map, and how it gets rid of its garbage.

use std::sync::Arc;

use extents::{Extents, Group, Placement, margin_of};
use identity::Role;
use rpc::Limits;
use types::{SessionId, VolumeId};

use super::{Cluster, agent, metadata, until};
use crate::{Map, Nodes};

/// A client of a new cluster with one group on two nodes.
async fn client(cluster: &Cluster) -> (Arc<Nodes>, Extents) {
    let (nodes, metadata) = metadata(cluster).await;
    for node in ["a", "b"] {
        agent(cluster, node, metadata).await;
    }
    let link = cluster.link(metadata, Role::Metadata, Role::Client);
    let map = Map::follow(link, cluster.credentials(Role::Client, "other"), Limits::default()).await;
    let map = map.expect("a map");
    until("a group", || map.groups().iter().any(Group::is_reachable)).await;
    map.refresh().await;
    assert_eq!(map.groups().len(), nodes.driver().snapshot().len());
    (nodes, Extents::new(VolumeId(1), SessionId(1), 1, map, Some(2)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_sees_the_space_of_its_own_puts_at_once() {
    let (_nodes, extents) = client(&Cluster::new()).await;
    let free = extents.space().free;
    for puts in 1..=5 {
        extents.seal(&[7; 4096]).await.expect("stored");
        assert_eq!([extents.space().free, extents.grown_space().free], [free - puts * 8192; 2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_clients_take_no_free_space_and_writers_take_their_margin() {
    let cluster = Cluster::new();
    let (nodes, extents) = client(&cluster).await;
    let alone = extents.grown_space();
    let peers = ["c", "d", "e"].map(|node| cluster.credentials(Role::Client, node).name().clone());
    peers.iter().for_each(|peer| nodes.hears(peer));
    until("four clients", || extents.share_of(1 << 40) < (1 << 40) / 3).await;
    assert_eq!(extents.grown_space(), alone);
    assert_eq!(nodes.driver().usable_space().writers, 0);
    nodes.note_idle(&peers[0], false);
    assert_eq!(nodes.driver().usable_space().writers, 1);
    until("a writer", || extents.grown_space().free == alone.free - margin_of(alone.total)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_deletes_what_a_client_discards_if_it_is_garbage() {
    let (nodes, extents) = client(&Cluster::new()).await;
    let mut rows = Vec::new();
    for _ in 0..2 {
        rows.push(extents.seal(b"hold fast").await.expect("stored"));
    }
    for row in &rows {
        extents.discard(row).await;
    }
    extents.report_discarded(extents.settled());
    let group = nodes.driver().snapshot()[0].clone();
    for slot in &group.slots {
        let store = slot.store.as_ref().expect("a disk");
        let deleted = async {
            loop {
                let listed = store.list(group.id, None, 10).await.expect("listed");
                if listed.len() < 2 {
                    break listed.iter().map(|fragment| fragment.id.extent).collect::<Vec<_>>();
                }
            }
        };
        let left = tokio::time::timeout(std::time::Duration::from_secs(20), deleted).await;
        assert_eq!(left.expect("in time"), [rows[0].id], "the service has confirmed only the second one");
    }
}
