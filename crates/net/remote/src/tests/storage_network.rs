//! Links that prefer an agent's address on the storage network, and fall back to its primary address.

use std::net::SocketAddr;
use std::sync::Arc;

use extents::Placement;
use identity::{Name, Role};
use prost::Message as _;
use rpc::{BoxFuture, Limits, Message, Refused, Serve};
use store::{DiskId, Fetch, FragmentStore, StorageAddress, StoreAddress};
use tokio::task::JoinHandle;
use types::{Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

use super::{Cluster, listener, metadata, until};
use crate::agent_link::AgentLink;
use crate::messages::{FetchCall, decode};
use crate::storage_link::{from_wire, to_wire};
use crate::{AgentServer, Map, StorageNetwork, announce, kind, unreachable_storage_addresses};

/// Answers every call with its own label. Without one it only pings, as behind a switch that drops large packets.
struct Labeled(Option<u8>);

impl Serve for Labeled {
    fn call(&self, _: &Arc<Name>, _: Message) -> BoxFuture<Result<Message, Refused>> {
        match self.0 {
            Some(label) => {
                Box::pin(std::future::ready(Ok(Message { head: vec![label], ..Message::default() })))
            }
            None => Box::pin(std::future::pending()),
        }
    }
}

const PRIMARY: u8 = 1;
const STORAGE: u8 = 2;

async fn serve(cluster: &Cluster, node: &str, label: Option<u8>) -> (SocketAddr, JoinHandle<()>) {
    let ((listener, at), who) = (listener().await, cluster.credentials(Role::Agent, node));
    (at, tokio::spawn(rpc::serve(listener, who, Limits::default(), Arc::new(Labeled(label)))))
}

/// A link to the agent `a`, whose storage address is `at` in the loopback network.
async fn link(cluster: &Cluster, at: SocketAddr) -> Arc<AgentLink> {
    let link = cluster.agent_link(serve(cluster, "a", Some(PRIMARY)).await.0, Role::Client);
    link.set_storage(Some(StorageAddress { at, prefix: 8 }));
    link
}

async fn route(link: &AgentLink) -> u8 {
    link.call(Message { kind: kind::HAVE, ..Message::default() }, false).await.expect("an answer").head[0]
}

fn is_reported(at: SocketAddr) -> bool {
    unreachable_storage_addresses().contains(&at.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_follow_the_storage_address_and_survive_its_loss() {
    let cluster = Cluster::new();
    let (at, serving) = serve(&cluster, "a", Some(STORAGE)).await;
    let link = link(&cluster, at).await;
    assert_eq!(route(&link).await, STORAGE);
    link.set_storage(None);
    assert_eq!(route(&link).await, PRIMARY);
    // The source address would be 127.0.0.1.
    link.set_storage(Some(StorageAddress { at: ([127, 0, 0, 2], at.port()).into(), prefix: 32 }));
    assert!(!link.has_storage_link(), "this process is not attached");
    link.set_storage(Some(StorageAddress { at, prefix: 8 }));
    assert_eq!(route(&link).await, STORAGE);
    serving.abort();
    assert!(serving.await.is_err());
    while route(&link).await != PRIMARY {}
    assert!(!link.is_silent());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_network_that_passes_only_pings_is_bypassed_and_reported() {
    let cluster = Cluster::new();
    let (at, _serving) = serve(&cluster, "a", None).await;
    let link = link(&cluster, at).await;
    assert_eq!(route(&link).await, PRIMARY);
    until("reported", || is_reported(at)).await;
    link.set_storage(None);
    until("forgotten", || !is_reported(at)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_agent_at_the_storage_address_is_bypassed() {
    let cluster = Cluster::new();
    let (at, _serving) = serve(&cluster, "b", Some(STORAGE)).await;
    let link = cluster.agent_link(serve(&cluster, "a", Some(PRIMARY)).await.0, Role::Client);
    assert_eq!(route(&link).await, PRIMARY);
    link.set_storage(Some(StorageAddress { at, prefix: 8 }));
    until("reported", || is_reported(at)).await;
    assert_eq!(route(&link).await, PRIMARY);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_storage_address_reaches_clients_and_fetching_agents() {
    let cluster = Cluster::new();
    let ((nodes, leader), mut agents) = (metadata(&cluster).await, Vec::new());
    for node in ["a", "b"] {
        let memory: Arc<dyn FragmentStore> = Arc::new(extents::memory::MemoryStore::new(64 << 20));
        let (who, disk) = (cluster.credentials(Role::Agent, node), DiskId([node.as_bytes()[0]; 16]));
        let agent = AgentServer::new(vec![(disk, memory)], Arc::clone(&who), Limits::default(), |_| ());
        let (listener, at) = listener().await;
        let link = rpc::Link::new(
            tokio::sync::watch::channel(Some(leader)).1,
            Role::Metadata,
            Arc::clone(&who),
            Limits::default(),
        );
        tokio::spawn(rpc::serve(listener, who, Limits::default(), agent.clone()));
        tokio::spawn(announce(link, at, Arc::clone(&agent), Vec::new()));
        agents.push((agent, StorageAddress { at, prefix: 8 }));
    }
    let link = cluster.link(leader, Role::Metadata, Role::Client);
    let map = Map::follow(link, cluster.credentials(Role::Client, "other"), Limits::default()).await;
    let map = map.expect("a map");
    let place = || -> Option<StoreAddress> {
        let groups = map.groups();
        groups.first()?.slots.iter().find(|slot| slot.disk.0[0] == b'a')?.store.as_ref()?.place()
    };
    let (agent, address) = &agents[0];
    agent.status().set_storage_network(StorageNetwork::Attached(*address));
    until("in the map", || place().is_some_and(|place| place.storage == Some(*address))).await;
    assert_eq!(nodes.storage_network_problems(), []);

    let extent = ExtentId { volume: VolumeId(1), session: SessionId(1), counter: 1 };
    let id =
        FragmentId { group: GroupId(1), extent, layout: LayoutId(0), kind: FragmentKind::Data, index: 0 };
    let fetch = Fetch { id, epoch: Epoch(1), from: id, stored_len: 1, content_crc: None, replaces: false };
    let from = place().expect("a place");
    let call = decode::<FetchCall>(&FetchCall::new(DiskId([0; 16]), fetch, from).encode_to_vec());
    assert_eq!(call.and_then(|call| call.read()).map(|(_, from)| from), Ok(from));

    agent.status().set_storage_network(StorageNetwork::Missing("192.0.2.0/24".into()));
    until("out of the map", || place().is_some_and(|place| place.storage.is_none())).await;
    let subjects: Vec<_> =
        nodes.storage_network_problems().into_iter().map(|problem| problem.subject).collect();
    assert_eq!(subjects, [Some("a".to_owned())]);
}

#[test]
fn an_address_has_its_prefix_on_the_wire() {
    for text in ["192.0.2.1:7401/24", "[2001:db8::1]:7401/64", ""] {
        assert_eq!(to_wire(from_wire(text)), text);
    }
    assert_eq!(from_wire("192.0.2.1:7401"), None);
}
