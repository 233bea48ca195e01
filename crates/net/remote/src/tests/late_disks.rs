//! A disk that its agent adds later, and what the leader and the agent tell each other about it.

use std::sync::Arc;

use extents::memory::MemoryStore;
use identity::Role;
use rpc::Limits;
use store::{DiskId, FragmentStore};

use super::{Cluster, listener, metadata, until};
use crate::{AgentServer, announce};

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_learns_of_a_rebuilt_index_and_ends_the_quarantine_of_a_needed_disk() {
    let cluster = Cluster::new();
    let (nodes, at) = metadata(&cluster).await;
    nodes.driver().provide(types::Redundancy::copies(1)).await.expect("provided");
    let who = cluster.credentials(Role::Agent, "other");
    let agent = AgentServer::new(Vec::new(), who, Limits::default(), |_| ());
    let link = cluster.link(at, Role::Metadata, Role::Agent);
    let _announcing = tokio::spawn(announce(link, listener().await.1, Arc::clone(&agent), Vec::new()));
    until("the agent", || nodes.agents().len() == 1).await;

    let disk = Arc::new(MemoryStore::new(64 << 20));
    disk.rebuild_index();
    disk.set_unread_headers(true);
    agent.add_disk(DiskId([1; 16]), disk.clone());
    let seen = || nodes.driver().snapshot().first().and_then(|group| group.slots[0].store.clone());
    until("the disk", || seen().is_some_and(|store| store.has_rebuilt_index())).await;
    assert!(seen().is_some_and(|store| store.has_unread_headers()));

    disk.quarantine();
    until("the quarantine", || seen().is_some_and(|store| store.may_recover())).await;
    nodes.driver().reconcile().await.expect("reconciled");
    until("its end", || !disk.has_failed()).await;
}
