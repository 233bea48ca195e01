//! Peers of different feature levels, and agents that are gone for good.

use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use extents::{Extents, Placement};
use identity::Role;
use meta_client::MetaService;
use meta_client::memory::MemoryService;
use namespace::{Command, Cred, Envelope, FEATURE_LEVEL, Reply};
use placement::{AbsenceTimeouts, Driver, GroupProvisioner};
use prost::Message as _;
use rpc::{Limits, Link, Message, RetryPolicy};
use store::{DiskId, FragmentStore};
use tokio::task::JoinHandle;
use types::{Consistency, Errno, SessionId, VolumeId, VolumeOptions};

use super::{Cluster, agent, listener, metadata, until};
use crate::messages::{HereCall, MapCall, MapDone, decode};
use crate::remote_store::{RemoteStore, Said};
use crate::{AgentServer, Map, kind};

async fn send(link: &Link, kind: u16, head: Vec<u8>) {
    let call = Message { kind, head, bulk: IoVec::new() };
    link.call(call, RetryPolicy::Within(Duration::from_secs(20))).await.expect("an answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_learns_the_levels_of_agents_and_clients_and_the_usage_of_disks() {
    let cluster = Cluster::new();
    let (nodes, at) = metadata(&cluster).await;
    let old = HereCall { at: "127.0.0.1:1".into(), ..HereCall::default() };
    send(&cluster.link(at, Role::Metadata, Role::Agent), kind::AGENT_HEARTBEAT, old.encode_to_vec()).await;
    let _agents = [agent(&cluster, "a", at).await, agent(&cluster, "b", at).await];
    until("three agents", || nodes.agents().len() == 3).await;
    let levels: Vec<u32> = nodes.agents().iter().map(|agent| agent.level).collect();
    assert_eq!(levels, [FEATURE_LEVEL, FEATURE_LEVEL, 0]);

    let link = cluster.link(at, Role::Metadata, Role::Client);
    send(&link, kind::METADATA, Vec::new()).await;
    assert_eq!(nodes.old_clients(), [""; 0], "its level is not known yet");
    send(&link, kind::MAP, MapCall::default().encode_to_vec()).await;
    assert_eq!(nodes.old_clients(), ["other"]);
    send(&link, kind::MAP, MapCall { level: 1, ..MapCall::default() }.encode_to_vec()).await;
    assert_eq!(nodes.old_clients(), [""; 0], "a client of release 0.2 holds back no feature of level 1");
    assert_eq!(nodes.clients_below(2), ["other"]);
    let map = Map::follow(link, cluster.credentials(Role::Client, "other"), Limits::default()).await;
    let map = map.expect("a map");
    assert_eq!(nodes.old_clients(), [""; 0], "it was upgraded");

    until("a group", || map.groups().iter().any(extents::Group::is_reachable)).await;
    let extents = Extents::new(VolumeId(1), SessionId(1), 1, map, Some(2));
    let sealed = extents.seal(&[7; 5_000]).await.expect("stored");
    let groups = nodes.driver().snapshot();
    let store = groups[0].slots[0].store.as_ref().expect("a disk");
    let usage = store.usage().await.expect("its usage");
    assert_eq!(usage.iter().map(|one| (one.group, one.fragments)).collect::<Vec<_>>(), [(sealed.group, 1)]);
    assert!(usage[0].bytes >= 5_000, "{usage:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_map_offers_intents_while_the_service_admits_them_and_no_old_client_is_alive() {
    let cluster = Cluster::new();
    let (nodes, at) = metadata(&cluster).await;
    let link = cluster.link(at, Role::Metadata, Role::Client);
    let map = Map::follow(link, cluster.credentials(Role::Client, "other"), Limits::default()).await;
    let (map, driver) = (map.expect("a map"), nodes.driver());
    driver.raise_level(FEATURE_LEVEL).await.expect("raised");
    until("the level", || map.metadata_features().level == FEATURE_LEVEL).await;
    assert!(!map.metadata_features().intents);
    driver.admit_intents(true);
    until("intents", || map.metadata_features().intents).await;
    // The leader's own list replaces this one only on its next beat, so ask the driver at once.
    until("an old client", || {
        driver.set_clients_below(1, vec!["old".into()]);
        !driver.metadata_features().intents
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consistency_is_not_logged_below_level_1_or_while_an_old_client_is_alive() {
    let (service, clock) = (Arc::new(MemoryService::new()), Arc::new(clock::SystemClock::new()));
    let driver = Driver::without_disks(service.clone(), clock, AbsenceTimeouts::default(), 2).await;
    let (driver, _bad) = driver.expect("a driver");
    let providing = GroupProvisioner::start(service.clone(), Arc::clone(&driver), &[]).await;
    let create = async |name: &[u8], mode| {
        let options = VolumeOptions { consistency: Some(mode), ..VolumeOptions::with_copies(Some(2)) };
        let (name, hash_key, cred) = (name.to_vec(), [1; 16], Cred { uid: 0, gid: 0 });
        let command = Command::CreateWithOptions { options, name, limit: 9, hash_key, mode: 0o755, cred };
        providing.call(Envelope { slot: None, command }).await.expect("a reply")
    };
    let refused = Reply::Failed(Errno::EOPNOTSUPP);
    // A command that reached the service now would fail with an error instead of a reply.
    service.refuse(Some("the command was logged".into()));
    assert_eq!(create(b"a", Consistency::Cached).await, refused);
    service.refuse(None);
    assert!(matches!(create(b"b", Consistency::Strict).await, Reply::Volume(_)));
    driver.raise_level(FEATURE_LEVEL).await.expect("raised");
    driver.set_clients_below(1, vec!["old".into()]);
    assert_eq!(create(b"a", Consistency::Cached).await, refused);
    driver.set_clients_below(1, Vec::new());
    assert!(matches!(create(b"a", Consistency::Cached).await, Reply::Volume(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_agent_is_not_asked_for_its_usage_and_usage_is_no_foreground_io() {
    let (cluster, disk) = (Cluster::new(), DiskId([1; 16]));
    let memory: Arc<dyn FragmentStore> = Arc::new(extents::memory::MemoryStore::new(1 << 20));
    let who = cluster.credentials(Role::Agent, "a");
    let stores = AgentServer::new(vec![(disk, memory)], Arc::clone(&who), Limits::default(), |_| ());
    let (listener, at) = listener().await;
    tokio::spawn(rpc::serve(listener, who, Limits::default(), stores.clone()));
    // As under a leader that checks no callers.
    stores.grants().note(&Default::default());
    let store = RemoteStore::new(disk, cluster.agent_link(at, Role::Operator), Said::default());
    assert!(store.usage().await.is_err(), "this agent would have answered");
    assert!(!store.has_failed());
    store.says(Said { level: 1, ..Said::default() });
    assert_eq!(store.usage().await, Ok(Vec::new()));
    assert_eq!(stores.served(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_agent_does_not_use_the_bucket_once_blobs_are_encrypted() {
    let (cluster, (_listener, at)) = (Cluster::new(), listener().await);
    let store = RemoteStore::new(DiskId([1; 16]), cluster.agent_link(at, Role::Metadata), Said::default());
    for (of_agent, of_cluster, is_used) in [(0, 3, true), (3, 3, true), (3, 4, false), (4, 4, true)] {
        store.says(Said { level: of_agent, ..Said::default() });
        assert_eq!(Arc::clone(&store).mover(of_cluster).is_some(), is_used);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_agent_is_forgotten_only_without_disks_in_use() {
    let cluster = Cluster::new();
    let (nodes, at) = metadata(&cluster).await;
    let names = || nodes.agents().into_iter().map(|agent| agent.name).collect::<Vec<_>>();
    let tasks = agent(&cluster, "a", at).await;
    let diskless = HereCall { at: "127.0.0.1:1".into(), ..HereCall::default() };
    send(&cluster.link(at, Role::Metadata, Role::Agent), kind::AGENT_HEARTBEAT, diskless.encode_to_vec())
        .await;
    let has_joined = async {
        while nodes.driver().disk_nodes().await.expect("the disks").is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), has_joined).await.expect("the disk joins");
    nodes.forget_agents(Duration::ZERO).await;
    assert_eq!(names(), ["a", "other"], "both are alive");
    tasks.iter().for_each(JoinHandle::abort);
    until("the disk gone", || nodes.agents()[0].free.is_empty()).await;
    let both_silent = async {
        while !decode::<MapDone>(&nodes.map_for(None).await).expect("a map").nodes.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), both_silent).await.expect("both leave the map");
    nodes.forget_agents(Duration::from_secs(600)).await;
    assert_eq!(names(), ["a", "other"], "they have not been silent for long");
    nodes.forget_agents(Duration::ZERO).await;
    assert_eq!(names(), ["a"]);
}
