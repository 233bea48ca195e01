//! The devices of disks outlast their agent and the leader.

use std::sync::Arc;

use extents::memory::MemoryStore;
use identity::Role;
use meta_client::memory::MemoryService;
use placement::AbsenceTimeouts;
use rpc::Limits;
use store::{DiskId, FragmentStore};

use super::{Cluster, Counts, leader, listener, until};
use crate::{AgentServer, DiskCounters, Nodes, announce};

const DISK: DiskId = DiskId([b'a'; 16]);

fn recorded(nodes: &Nodes) -> Vec<String> {
    let records = nodes.driver().records_under::<serde_json::Value>("device/");
    records.values().filter_map(|record| Some(record["path"].as_str()?.to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_knows_the_device_of_a_dead_agent() {
    let (cluster, rows) = (Cluster::new(), Arc::new(MemoryService::new()));
    let lead =
        || leader(&cluster, Arc::new(Counts::default()), Arc::clone(&rows), AbsenceTimeouts::default());
    let (first, at) = lead().await;
    first.driver().raise_level(2).await.expect("raised");
    let store: Arc<dyn FragmentStore> = Arc::new(MemoryStore::new(64 << 20));
    let who = cluster.credentials(Role::Agent, "other");
    let agent = AgentServer::new(vec![(DISK, store)], who, Limits::default(), |_| ());
    agent.status().count_with(|| {
        let counters = |disk: [u8; 16], path: &str| DiskCounters {
            disk: disk.to_vec(),
            path: path.into(),
            ..DiskCounters::default()
        };
        vec![counters([b'b'; 16], "/dev/not-announced"), counters(DISK.0, "/dev/sdb")]
    });
    let link = cluster.link(at, Role::Metadata, Role::Agent);
    let announcing = tokio::spawn(announce(link, listener().await.1, agent, Vec::new()));
    until("the record and the disk", || {
        recorded(&first) == ["/dev/sdb"]
            && first.driver().report().nodes.iter().any(|node| !node.disks.is_empty())
    })
    .await;
    announcing.abort();

    let (second, _) = lead().await;
    second.forget_devices().await;
    assert_eq!(second.device_of(DISK, "other").as_deref(), Some("/dev/sdb"));
    assert_eq!(second.device_of(DISK, "another-node"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_device_of_a_disk_that_is_no_longer_used_is_forgotten() {
    let (cluster, rows) = (Cluster::new(), Arc::new(MemoryService::new()));
    let lead =
        || leader(&cluster, Arc::new(Counts::default()), Arc::clone(&rows), AbsenceTimeouts::default());
    let (first, _) = lead().await;
    first.driver().raise_level(2).await.expect("raised");
    let key = format!("device/{}", uuid::Uuid::from_bytes(DISK.0));
    first.driver().put_record(&key, &serde_json::json!({"node": "a", "path": "/d"})).await.expect("written");

    let (second, _) = lead().await;
    assert!(second.device_of(DISK, "a").is_some());
    second.forget_devices().await;
    until("the record is deleted", || recorded(&second).is_empty()).await;
}
