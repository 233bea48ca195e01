//! Nodes that find each other over real connections.

mod access;
mod clones;
mod departures;
mod devices;
mod digests;
mod fetch;
mod late_disks;
mod levels;
mod locality;
mod on_demand;
mod refused;
mod repacking;
mod request_ids;
mod space;
mod storage_network;
mod transfers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clock::{Clock, SystemClock};
use device::IoBuf;
use extents::{Extents, Placement};
use identity::{Authority, Credentials, Name, Role};
use meta_client::memory::MemoryService;
use parking_lot::Mutex;
use placement::{AbsenceTimeouts, Driver};
use rpc::{BoxFuture, Limits, Link, Rejection};
use store::{DeleteError, FragmentStore, Put, PutAck};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use types::{Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

use crate::agent_link::AgentLink;
use crate::remote_store::RemoteStore;
use crate::{AgentServer, Map, Metadata, MetadataServer, Nodes, announce};

struct Cluster(Authority);

impl Cluster {
    fn new() -> Cluster {
        Cluster(Authority::new(uuid::Uuid::new_v4()).expect("an authority"))
    }

    fn name(&self, role: Role, node: &str) -> Name {
        Name { cluster: self.0.cluster(), role, node: node.into() }
    }

    fn credentials(&self, role: Role, node: &str) -> Arc<Credentials> {
        let dir = tempfile::tempdir().expect("a folder");
        let issued = self.0.issue(&self.name(role, node), Duration::from_secs(3600)).expect("a certificate");
        issued.save(dir.path()).expect("saved");
        Credentials::load(dir.path()).expect("loaded")
    }

    fn link(&self, to: SocketAddr, of: Role, as_role: Role) -> Arc<Link> {
        let (_, to) = watch::channel(Some(to));
        Link::new(to, of, self.credentials(as_role, "other"), Limits::default())
    }

    fn agent_link(&self, to: SocketAddr, as_role: Role) -> Arc<AgentLink> {
        AgentLink::new(to, self.credentials(as_role, "other"), Limits::default())
    }
}

/// A service that echoes what it is asked, and counts peers that are turned away. Every node has a session on every volume that
/// is not closed.
#[derive(Default)]
struct Counts {
    rejected: Mutex<BTreeMap<Rejection, u64>>,
    closed: Mutex<Vec<VolumeId>>,
}

impl Counts {
    fn close(&self, volume: u32) {
        self.closed.lock().push(VolumeId(volume));
    }

    fn take(&self) -> Vec<(Rejection, u64)> {
        std::mem::take(&mut *self.rejected.lock()).into_iter().collect()
    }
}

impl Metadata for Counts {
    fn answer(&self, _: &Arc<Name>, request: Vec<u8>) -> BoxFuture<Vec<u8>> {
        Box::pin(std::future::ready(request))
    }

    fn forward(&self, message: Vec<u8>) -> BoxFuture<Vec<u8>> {
        Box::pin(std::future::ready(message))
    }

    fn volume_request(&self, document: Vec<u8>) -> BoxFuture<Vec<u8>> {
        Box::pin(std::future::ready(document))
    }

    fn volume_health(&self, volumes: Vec<types::VolumeId>) -> BoxFuture<Vec<u8>> {
        Box::pin(std::future::ready(volumes.iter().map(|volume| volume.0 as u8).collect()))
    }

    fn admin(&self, document: Vec<u8>) -> BoxFuture<Vec<u8>> {
        Box::pin(std::future::ready(document))
    }

    fn report(&self) -> BoxFuture<Vec<u8>> {
        Box::pin(std::future::ready(b"null".to_vec()))
    }

    fn replicator(&self, _: &Name, document: &[u8]) -> Result<Vec<u8>, String> {
        Ok(document.to_vec())
    }

    fn backup_worker(&self, _: &Name, document: &[u8]) -> serde_json::Result<BoxFuture<Vec<u8>>> {
        Ok(Box::pin(std::future::ready(document.to_vec())))
    }

    fn leave(&self, _: Vec<String>) -> BoxFuture<Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Reports the extents with an even counter as garbage.
    fn garbage(&self, mut extents: Vec<ExtentId>) -> BoxFuture<Vec<ExtentId>> {
        extents.retain(|extent| extent.counter.is_multiple_of(2));
        Box::pin(std::future::ready(extents))
    }

    /// The sessions on volume 99 are suspended.
    fn verdicts(&self, nodes: Vec<(VolumeId, u64, crate::Use)>) -> BoxFuture<Option<Vec<crate::Verdict>>> {
        let closed = self.closed.lock();
        let verdict = |volume: &VolumeId| match volume.0 {
            99 => crate::Verdict::Suspended,
            _ if closed.contains(volume) => crate::Verdict::NoSession,
            _ => crate::Verdict::Allowed,
        };
        Box::pin(std::future::ready(Some(nodes.iter().map(|(volume, ..)| verdict(volume)).collect())))
    }

    fn rejected(&self, why: Rejection) {
        *self.rejected.lock().entry(why).or_default() += 1;
    }
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("its number");
    (listener, address)
}

/// An agent with one disk in memory. Aborting its tasks kills it.
async fn agent(cluster: &Cluster, node: &str, metadata: SocketAddr) -> Vec<JoinHandle<()>> {
    agent_of(cluster, node, watch::channel(Some(metadata)).1).await
}

async fn agent_of(
    cluster: &Cluster,
    node: &str,
    metadata: watch::Receiver<Option<SocketAddr>>,
) -> Vec<JoinHandle<()>> {
    let disk = store::DiskId([node.as_bytes()[0]; 16]);
    let memory: Arc<dyn FragmentStore> = Arc::new(extents::memory::MemoryStore::new(64 << 20));
    let who = cluster.credentials(Role::Agent, node);
    let stores = AgentServer::new(vec![(disk, memory)], Arc::clone(&who), Limits::default(), |_| ());
    let (listener, at) = listener().await;
    let link = Link::new(metadata, Role::Metadata, Arc::clone(&who), Limits::default());
    let serving = tokio::spawn(rpc::serve(listener, who, Limits::default(), stores.clone()));
    vec![serving, tokio::spawn(announce(link, at, stores, Vec::new()))]
}

async fn until(what: &str, mut is: impl FnMut() -> bool) {
    let waits = async {
        while !is() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waits).await.unwrap_or_else(|_| panic!("never {what}"));
}

/// The process with the metadata, for volumes of two copies.
async fn metadata(cluster: &Cluster) -> (Arc<Nodes>, SocketAddr) {
    metadata_with(cluster, Arc::new(Counts::default())).await
}

async fn metadata_with(cluster: &Cluster, answers: Arc<dyn Metadata>) -> (Arc<Nodes>, SocketAddr) {
    leader(cluster, answers, Arc::new(MemoryService::new()), AbsenceTimeouts::default()).await
}

async fn leader(
    cluster: &Cluster,
    answers: Arc<dyn Metadata>,
    service: Arc<MemoryService>,
    patience: AbsenceTimeouts,
) -> (Arc<Nodes>, SocketAddr) {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let (driver, _bad) = Driver::without_disks(service, clock, patience, 2).await.expect("a driver");
    driver.provide(types::Redundancy::copies(2)).await.expect("no disk is there yet");
    let who = cluster.credentials(Role::Metadata, "m");
    let nodes = Nodes::start(driver, Arc::clone(&who), Limits::default()).expect("nodes");
    let (listener, metadata) = listener().await;
    let server = MetadataServer::new(answers, Arc::clone(&nodes));
    tokio::spawn(rpc::serve(listener, who, Limits::default(), server));
    (nodes, metadata)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_writes_to_disks_of_other_nodes_and_goes_on_when_one_is_gone() {
    let cluster = Cluster::new();
    let (_nodes, metadata) = metadata(&cluster).await;
    let mut agents = Vec::new();
    for node in ["a", "b", "c"] {
        agents.push(agent(&cluster, node, metadata).await);
    }
    let link = cluster.link(metadata, Role::Metadata, Role::Client);
    let map = Map::follow(link, cluster.credentials(Role::Client, "other"), Limits::default()).await;
    let map = map.expect("a map");
    until("three groups", || map.groups().iter().filter(|group| group.is_reachable()).count() == 3).await;
    let extents = Extents::new(VolumeId(1), SessionId(1), 1, map.clone(), Some(2));
    let sealed = extents.seal(&[7; 300_000]).await.expect("stored on two nodes");
    agents.remove(1).iter().for_each(JoinHandle::abort);
    for _ in 0..4 {
        extents.seal(&[8; 5_000]).await.expect("the other nodes take it");
    }
    let row = namespace::ExtentRow {
        id: sealed.id,
        group: sealed.group,
        layout: sealed.layout,
        codec: sealed.codec,
        plain_len: sealed.plain_len,
        stored_len: sealed.stored_len,
        content_crc: sealed.content_crc,
        blob: None,
        packed: None,
    };
    let read = extents.read(&row, 100_000..300_000).await.expect("one of two nodes has it");
    assert_eq!(read, vec![7; 200_000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_dies_with_the_leader_is_given_up_as_soon_as_a_client_misses_it() {
    let (cluster, service) = (Cluster::new(), Arc::new(MemoryService::new()));
    let (answers, patience) = (Arc::new(Counts::default()), AbsenceTimeouts::default());
    let (_first, at) = leader(&cluster, answers.clone(), service.clone(), patience).await;
    let (to, leads) = watch::channel(Some(at));
    let mut agents =
        [agent_of(&cluster, "a", leads.clone()).await, agent_of(&cluster, "b", leads.clone()).await];
    let link = Link::new(leads, Role::Metadata, cluster.credentials(Role::Client, "c"), Limits::default());
    let map =
        Map::follow(link, cluster.credentials(Role::Client, "c"), Limits::default()).await.expect("a map");
    until("a group", || map.groups().iter().any(extents::Group::is_reachable)).await;
    let extents = Extents::new(VolumeId(1), SessionId(1), 1, map, Some(2));
    extents.seal(&[7; 5_000]).await.expect("stored on both");

    agents[1].drain(..).for_each(|task| task.abort());
    // By itself the next leader would wait for longer than this test does.
    let patience = AbsenceTimeouts { silent: Duration::from_secs(600), cold: Duration::ZERO, ..patience };
    let (_second, at) = leader(&cluster, answers, service, patience).await;
    to.send_replace(Some(at));
    let sealed = tokio::time::timeout(Duration::from_secs(30), extents.seal(&[8; 5_000])).await;
    sealed.expect("in time").expect("the other node takes it");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_write_and_read_and_delete_nothing() {
    let cluster = Cluster::new();
    let disk = store::DiskId([1; 16]);
    let memory = Arc::new(extents::memory::MemoryStore::new(64 << 20));
    let (who, disks) =
        (cluster.credentials(Role::Agent, "a"), vec![(disk, memory.clone() as Arc<dyn FragmentStore>)]);
    let (counts, limits) = (Arc::new(Counts::default()), Limits::default());
    let counted = counts.clone();
    let stores = AgentServer::new(disks, Arc::clone(&who), limits, move |why| counted.rejected(why));
    let (listener, at) = listener().await;
    let (_nodes, leader) = metadata(&cluster).await;
    tokio::spawn(announce(cluster.link(leader, Role::Metadata, Role::Agent), at, stores.clone(), Vec::new()));
    tokio::spawn(rpc::serve(listener, who, Limits::default(), stores.clone()));
    let remote = |role| RemoteStore::new(disk, cluster.agent_link(at, role), Default::default());
    let (client, metadata) = (remote(Role::Client), remote(Role::Metadata));
    let data = IoBuf::from_bytes(&[5; 4096]);
    let block_crcs = checksum::block_crcs(&data);
    let extent = ExtentId { volume: VolumeId(1), session: SessionId(1), counter: 1 };
    let id =
        FragmentId { group: GroupId(1), extent, layout: LayoutId(0), index: 0, kind: FragmentKind::Data };
    let content_crc = checksum::content_crc(&block_crcs);
    let put = Put { id, epoch: Epoch(1), stored_len: 4096, block_crcs, content_crc };
    assert_eq!(client.put(put.clone(), vec![data]).await, Ok(PutAck::Stored));
    assert_eq!(client.put(put, vec![IoBuf::from_bytes(&[5; 4096])]).await, Ok(PutAck::AlreadyHave));
    assert!(client.delete(vec![id]).await.is_err() && client.fence(GroupId(1), Epoch(9)).await.is_err());
    assert_eq!(counts.take(), [(Rejection::NotAllowed, 2)]);
    let of_client = RemoteStore::for_client(disk, Arc::clone(client.link()), Default::default());
    assert!(of_client.delete(vec![id]).await.is_err());
    assert_eq!(counts.take(), [], "a client does not ask for what it may not do");
    let read = client.read(id, 10..20).await.expect("it is there");
    assert_eq!(read.range.len(), 10);
    assert_eq!(metadata.list(GroupId(1), None, 10).await.expect("listed").len(), 1);
    // The group was given a slot there again, by another driver than the one that deletes.
    metadata.fence(GroupId(1), Epoch(5)).await.expect("fenced");
    let late = metadata.delete_strays(GroupId(1), Epoch(4), vec![id]).await;
    assert_eq!(late, Err(DeleteError::StaleEpoch { sent: Epoch(4), current: Epoch(5) }));
    assert_eq!(metadata.have(vec![id]).await, Ok(vec![true]));
    metadata.delete_strays(GroupId(1), Epoch(5), vec![id]).await.expect("the metadata process may");
    assert_eq!(metadata.have(vec![id]).await, Ok(vec![false]));
    assert_eq!(stores.writes(), 4, "two puts and two deletes, but no read and no refused call");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_learn_the_names_of_nodes_that_were_heard() {
    let cluster = Cluster::new();
    let (_nodes, metadata) = metadata(&cluster).await;
    let link = cluster.link(metadata, Role::Metadata, Role::Client);
    let of = |node: &str| Name { cluster: cluster.0.cluster(), role: Role::Client, node: node.into() };
    let known = crate::node_name(&link, crate::node_number(&of("other"))).await;
    assert_eq!(known.as_deref(), Some("other"));
    assert_eq!(crate::node_name(&link, crate::node_number(&of("never"))).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_is_not_taken_from_a_node_that_serves_it() {
    let cluster = Cluster::new();
    let (nodes, metadata) = metadata(&cluster).await;
    let disks = |name: &str| {
        let agents = nodes.agents();
        agents.iter().find(|agent| agent.name == name).map(|agent| agent.disks.len())
    };
    let owner = agent(&cluster, "a", metadata).await;
    until("a disk", || disks("a") == Some(1)).await;
    // The second agent's disk has the same ID.
    let _other = agent(&cluster, "a2", metadata).await;
    until("the other one heard", || disks("a2").is_some()).await;
    assert_eq!((disks("a"), disks("a2")), (Some(1), Some(0)));
    owner.iter().for_each(JoinHandle::abort);
    until("the disk on the other node", || disks("a2") == Some(1)).await;
}
