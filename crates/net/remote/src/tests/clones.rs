//! The counters in heartbeats, and agents whose disks are copies of another node's or belong to other metadata.

use std::sync::Arc;

use extents::memory::MemoryStore;
use identity::Role;
use rpc::Limits;
use store::{DiskId, FragmentStore};

use super::{Cluster, agent, listener, metadata, until};
use crate::{AgentServer, DiskCounters, announce};

#[tokio::test(flavor = "multi_thread")]
async fn a_cloned_agent_and_the_leader_both_know_that_its_disk_is_unused() {
    let cluster = Cluster::new();
    let (nodes, at) = metadata(&cluster).await;
    let _original = agent(&cluster, "a", at).await;
    until("the original", || nodes.driver().has_disks()).await;
    let copy: Arc<dyn FragmentStore> = Arc::new(MemoryStore::new(64 << 20));
    let who = cluster.credentials(Role::Agent, "other");
    let clone = AgentServer::new(vec![(DiskId([b'a'; 16]), copy)], who, Limits::default(), |_| ());
    clone.status().count_with(|| vec![DiskCounters { fragments: 7, ..DiskCounters::default() }]);
    let link = cluster.link(at, Role::Metadata, Role::Agent);
    let _announcing = tokio::spawn(announce(link, listener().await.1, Arc::clone(&clone), Vec::new()));
    until("an answer", || clone.status().unused().is_some()).await;
    let (unused, agents) = (clone.status().unused().expect("an answer"), nodes.agents());
    assert!(unused[0].contains("a copy of a disk that a serves"), "{unused:?}");
    assert_eq!((&agents[1].refused, agents[1].counters[0].fragments), (&unused, 7));
    assert!(agents[0].refused.is_empty() && agents[1].disks.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_with_only_a_copy_of_other_metadata_is_unused() {
    let (cluster, disk) = (Cluster::new(), DiskId([1; 16]));
    let (nodes, at) = metadata(&cluster).await;
    let store: Arc<dyn FragmentStore> = Arc::new(MemoryStore::new(64 << 20));
    let who = cluster.credentials(Role::Agent, "other");
    let agent = AgentServer::new(vec![(disk, store)], who, Limits::default(), |_| ());
    let counters = DiskCounters { disk: disk.0.to_vec(), has_metadata_copy: true, ..DiskCounters::default() };
    agent.status().count_with(move || vec![counters.clone()]);
    let link = cluster.link(at, Role::Metadata, Role::Agent);
    let _announcing = tokio::spawn(announce(link, listener().await.1, Arc::clone(&agent), Vec::new()));
    until("an answer", || agent.status().unused().is_some()).await;
    assert_eq!(agent.status().unused(), Some(vec![placement::DriverError::Foreign(disk).to_string()]));
    assert!(nodes.is_in_doubt() && !nodes.driver().has_disks());
}
