//! Agents serve a client only the volumes that its node has open, and nobody serves a removed node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use device::{IoBuf, IoError, IoVec};
use identity::{Name, Role};
use rpc::{BoxFuture, CallError, Limits, Link, Message, Refused, RefusedCode, Rejection, RetryPolicy, Serve};
use status::access::AccessRequest;
use status::admin::{AdminAnswer, AdminCall, AdminRequest, NodeIntent, NodeUpdate};
use store::{DiskId, FragmentStore, Put, PutError, ReadError};
use tokio::sync::watch;
use types::{Epoch, Errno, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

use super::{Cluster, Counts, listener, metadata_with, until};
use crate::remote_store::RemoteStore;
use crate::{AgentServer, Metadata, Nodes, announce, kind};

const DISK: DiskId = DiskId([1; 16]);

fn fragment(volume: u32) -> FragmentId {
    let extent = ExtentId { volume: VolumeId(volume), session: SessionId(1), counter: 1 };
    FragmentId { group: GroupId(77), extent, layout: LayoutId(0), index: 0, kind: FragmentKind::Data }
}

async fn put(store: &RemoteStore, volume: u32) -> Result<(), PutError> {
    let data = IoBuf::from_bytes(&[5; 4096]);
    let block_crcs = checksum::block_crcs(&data);
    let content_crc = checksum::content_crc(&block_crcs);
    let put = Put { id: fragment(volume), epoch: Epoch(1), stored_len: 4096, block_crcs, content_crc };
    store.put(put, vec![data]).await.map(drop)
}

async fn read(store: &RemoteStore, volume: u32) -> Result<(), ReadError> {
    store.read(fragment(volume), 0..4096).await.map(drop)
}

async fn refused_read(store: &RemoteStore, volume: u32) -> ReadError {
    for _ in 0..1000 {
        match read(store, volume).await {
            Ok(()) => tokio::time::sleep(Duration::from_millis(20)).await,
            Err(error) => return error,
        }
    }
    panic!("the agent still serves volume {volume}");
}

fn is_denied(error: &ReadError) -> bool {
    matches!(error, ReadError::Io(IoError::Failed { errno: Errno::EACCES, .. }))
}

/// An agent of the leader at `metadata`, and its refusals.
async fn agent(
    cluster: &Cluster,
    metadata: watch::Receiver<Option<SocketAddr>>,
) -> (SocketAddr, Arc<Counts>) {
    let (who, counts) = (cluster.credentials(Role::Agent, "a"), Arc::new(Counts::default()));
    let memory: Arc<dyn FragmentStore> = Arc::new(extents::memory::MemoryStore::new(1 << 20));
    let (counted, limits) = (counts.clone(), Limits::default);
    let server =
        AgentServer::new(vec![(DISK, memory)], who.clone(), limits(), move |why| counted.rejected(why));
    let (listener, at) = listener().await;
    tokio::spawn(rpc::serve(listener, who.clone(), limits(), server.clone()));
    tokio::spawn(announce(Link::new(metadata, Role::Metadata, who, limits()), at, server, Vec::new()));
    (at, counts)
}

/// The agent's disk as a process of the node "other" sees it.
fn disk(cluster: &Cluster, agent: SocketAddr, role: Role) -> Arc<RemoteStore> {
    RemoteStore::new(DISK, cluster.agent_link(agent, role), Default::default())
}

async fn request(nodes: &Nodes, request: AccessRequest) -> Vec<String> {
    match nodes.handle_access("test", request).await {
        AdminAnswer::RefusedNodes { nodes } => nodes.into_iter().map(|node| node.name).collect(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_gets_only_fragments_of_volumes_that_its_node_has_open() {
    let (cluster, sessions) = (Cluster::new(), Arc::new(Counts::default()));
    let (nodes, metadata) = metadata_with(&cluster, sessions.clone()).await;
    let (leader, leads) = watch::channel(Some(metadata));
    let (at, refusals) = agent(&cluster, leads).await;
    let [client, operator] = [Role::Client, Role::Operator].map(|role| disk(&cluster, at, role));
    sessions.close(2);
    for volume in [2, 3] {
        put(&operator, volume).await.expect("an operator needs no session");
    }
    put(&client, 1).await.expect("its own volume");
    assert!(read(&client, 2).await.is_err_and(|error| is_denied(&error)));
    assert_eq!(put(&client, 2).await, Err(PutError::Denied));
    assert_eq!(refusals.take(), [(Rejection::NoSession, 2)]);

    read(&client, 3).await.expect("before fencing");
    sessions.close(3);
    nodes.access_changes().note(Some(VolumeId(3)));
    assert!(is_denied(&refused_read(&client, 3).await));
    assert_eq!(put(&client, 3).await, Err(PutError::Denied));
    assert_eq!(refusals.take(), [(Rejection::NoSession, 2)]);

    // It looks like an unavailable disk, so that the mount keeps its writes.
    put(&operator, 99).await.expect("an operator needs no grant");
    assert_eq!(read(&client, 99).await.err(), Some(ReadError::Io(IoError::Gone)));
    assert_eq!(put(&client, 99).await, Err(IoError::Gone.into()));
    assert_eq!(refusals.take(), [(Rejection::NoSession, 2)]);

    leader.send_replace(None);
    read(&client, 1).await.expect("a grant holds without a leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_is_refused_until_it_returns() {
    let (cluster, counts) = (Cluster::new(), Arc::new(Counts::default()));
    let (nodes, metadata) = metadata_with(&cluster, counts.clone()).await;
    nodes.driver().raise_level(1).await.expect("level 1");
    let (at, refusals) = agent(&cluster, watch::channel(Some(metadata)).1).await;
    let [client, peer, operator] =
        [Role::Client, Role::Agent, Role::Operator].map(|role| disk(&cluster, at, role));
    put(&client, 1).await.expect("a member");
    read(&peer, 1).await.expect("a member");
    let names = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
    assert_eq!(request(&nodes, AccessRequest::Sync { nodes: names(&["a", "other"]) }).await, names(&[]));
    assert_eq!(request(&nodes, AccessRequest::Sync { nodes: names(&["a"]) }).await, ["other"]);

    // The refusal looks like an unavailable disk, so that a mount waits.
    for store in [&client, &peer] {
        assert_eq!(refused_read(store, 1).await, ReadError::Io(IoError::Gone));
    }
    assert_eq!(refusals.take(), [(Rejection::RemovedNode, 2)]);
    read(&operator, 1).await.expect("the operator belongs to no Node");
    let link = cluster.link(metadata, Role::Metadata, Role::Client);
    let call =
        |kind| link.call(Message { kind, head: Vec::new(), bulk: IoVec::new() }, RetryPolicy::UntilAnswered);
    let Err(CallError::Refused(refused)) = call(kind::MAP).await else { panic!("the map was sent") };
    assert!(refused.why.contains("node other was deleted"), "{refused}");
    let mut command = tokio::spawn(call(kind::METADATA));
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut command).await.is_err());
    assert!(matches!(counts.take()[..], [(Rejection::RemovedNode, _)]));
    assert_eq!(nodes.name_of(crate::node_number(&cluster.name(Role::Client, "other"))), None, "it is silent");

    assert_eq!(request(&nodes, AccessRequest::Sync { nodes: names(&["a", "other"]) }).await, names(&[]));
    command.await.expect("no panic").expect("the command has waited");
    read(&client, 1).await.expect("a member again");

    assert_eq!(request(&nodes, AccessRequest::Revoke { nodes: names(&["other"]) }).await, ["other"]);
    assert_eq!(refused_read(&operator, 1).await, ReadError::Io(IoError::Gone));
    let who = cluster.credentials(Role::Metadata, "m");
    let next_leader = Nodes::start(nodes.driver().clone(), who, Limits::default()).expect("nodes");
    assert_eq!(request(&next_leader, AccessRequest::List).await, ["other"]);
    assert_eq!(request(&nodes, AccessRequest::Admit { nodes: names(&["other"]) }).await, names(&[]));
    read(&operator, 1).await.expect("admitted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_agent_is_accepted_only_during_its_drain_and_a_revoked_one_never() {
    let cluster = Cluster::new();
    let (nodes, metadata) = super::metadata(&cluster).await;
    nodes.driver().raise_level(1).await.expect("level 1");
    let (at, _) = agent(&cluster, watch::channel(Some(metadata)).1).await;
    put(&disk(&cluster, at, Role::Operator), 1).await.expect("a fragment");
    super::agent(&cluster, "other", metadata).await;
    until("a group on both nodes", || !nodes.driver().snapshot().is_empty() && nodes.agents().len() == 2)
        .await;
    let intend = async |name: &str, intent| {
        let update = NodeUpdate { name: name.into(), zone: None, intent: Some(intent) };
        let request = AdminRequest::UpdateNodes { nodes: vec![update] };
        nodes.driver().admin(AdminCall { by: "test".into(), request }).await
    };
    // The second drain cannot finish.
    intend("a", NodeIntent::Drain).await;
    let answer = intend("other", NodeIntent::Drain).await;
    assert!(nodes.driver().is_node_draining("other"), "{answer:?}");
    for listed in [vec!["a".into(), "other".into()], vec!["a".into()]] {
        request(&nodes, AccessRequest::Sync { nodes: listed }).await;
    }
    let peer = disk(&cluster, at, Role::Agent);
    read(&peer, 1).await.expect("during its drain");
    // The checks that the deletion has caused are over.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    intend("other", NodeIntent::Stay).await;
    assert_eq!(refused_read(&peer, 1).await, ReadError::Io(IoError::Gone));
    request(&nodes, AccessRequest::Revoke { nodes: vec!["other".into()] }).await;
    intend("other", NodeIntent::Drain).await;
    assert!(nodes.driver().is_node_draining("other"));
    assert_eq!(read(&peer, 1).await, Err(ReadError::Io(IoError::Gone)));
}

/// A leader of release 0.1: it answers heartbeats with nothing, and forbids agents all other calls.
struct OldLeader;

impl Serve for OldLeader {
    fn call(&self, _: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        Box::pin(std::future::ready(match call.kind {
            kind::AGENT_HEARTBEAT => Ok(Message { head: Vec::new(), ..call }),
            _ => Err(Refused { code: RefusedCode::NotAllowed, why: String::new() }),
        }))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_begin_when_the_leader_is_upgraded() {
    let (cluster, sessions) = (Cluster::new(), Arc::new(Counts::default()));
    let (listener, old) = listener().await;
    let (who, server) = (cluster.credentials(Role::Metadata, "m"), Arc::new(OldLeader));
    tokio::spawn(rpc::serve(listener, who, Limits::default(), server));
    let (leader, leads) = watch::channel(Some(old));
    let client = disk(&cluster, agent(&cluster, leads).await.0, Role::Client);
    sessions.close(2);
    for volume in [1, 2] {
        put(&client, volume).await.expect("the old leader cannot be asked");
    }
    let (_nodes, new) = metadata_with(&cluster, sessions).await;
    leader.send_replace(Some(new));
    assert!(is_denied(&refused_read(&client, 2).await));
    read(&client, 1).await.expect("its own volume");
}
