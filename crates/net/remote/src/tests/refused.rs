//! Calls that a role may not make, on both ports: refused and counted.

use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use extents::memory::MemoryStore;
use identity::Role;
use prost::Message as _;
use rpc::{CallError, Limits, Link, Message, RefusedCode, Rejection, RetryPolicy};
use store::{DiskId, METADATA_COPY};
use types::FragmentId;

use super::{Cluster, Counts, listener, metadata_with};
use crate::messages::reads::ReadCall;
use crate::{AgentServer, Metadata, kind};

/// How a call with this head ends.
async fn ask(link: &Link, kind: u16, head: &[u8]) -> Option<RefusedCode> {
    let call = Message { kind, head: head.to_vec(), bulk: IoVec::new() };
    match link.call(call, RetryPolicy::Within(Duration::from_secs(20))).await {
        Ok(_) => None,
        Err(CallError::Refused(refused)) => Some(refused.code),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_ask_for_the_health_of_a_bounded_number_of_volumes() {
    let cluster = Cluster::new();
    let (_nodes, at) = metadata_with(&cluster, Arc::new(Counts::default())).await;
    let [agent, client] = [Role::Agent, Role::Client].map(|role| cluster.link(at, Role::Metadata, role));
    let longest = [0; 4 * kind::HEALTH_VOLUMES_MAX];
    assert_eq!(ask(&client, kind::VOLUME_HEALTH, &longest).await, None);
    assert_eq!(ask(&agent, kind::VOLUME_HEALTH, &[0; 4]).await, Some(RefusedCode::NotAllowed));
    for head in [vec![0; 3], vec![0; longest.len() + 4]] {
        assert_eq!(ask(&client, kind::VOLUME_HEALTH, &head).await, Some(RefusedCode::Malformed));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_service_counts_what_it_refuses() {
    let (cluster, counts) = (Cluster::new(), Arc::new(Counts::default()));
    let (_nodes, at) = metadata_with(&cluster, counts.clone()).await;
    let [agent, client] = [Role::Agent, Role::Client].map(|role| cluster.link(at, Role::Metadata, role));
    assert_eq!(ask(&client, kind::METADATA, b"a query").await, None);
    assert_eq!(counts.take(), [], "what is answered is not counted");
    for kind in [kind::METADATA, kind::MAP, kind::LOST, kind::BAD_COPY, kind::DISCARD] {
        assert_eq!(ask(&agent, kind, &[]).await, Some(RefusedCode::NotAllowed), "{kind}");
    }
    assert_eq!(ask(&client, kind::AGENT_HEARTBEAT, &[]).await, Some(RefusedCode::NotAllowed));
    assert_eq!(ask(&client, kind::MAP, &[0xff; 9]).await, Some(RefusedCode::Malformed));
    assert_eq!(counts.take(), [(Rejection::NotAllowed, 6), (Rejection::Malformed, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_operators_and_replicas_may_send_admin_calls() {
    let cluster = Cluster::new();
    let (_nodes, at) = metadata_with(&cluster, Arc::new(Counts::default())).await;
    for role in [Role::Agent, Role::Client] {
        let link = cluster.link(at, Role::Metadata, role);
        assert_eq!(ask(&link, kind::ADMIN, b"{}").await, Some(RefusedCode::NotAllowed), "{role:?}");
    }
    // A follower forwards requests about tokens and the CA.
    for role in [Role::Operator, Role::Metadata] {
        assert_eq!(ask(&cluster.link(at, Role::Metadata, role), kind::ADMIN, b"{}").await, None);
    }
    for role in [Role::Agent, Role::Client, Role::Metadata] {
        let link = cluster.link(at, Role::Metadata, role);
        assert_eq!(ask(&link, kind::FORWARD, b"{}").await, Some(RefusedCode::NotAllowed), "{role:?}");
        assert_eq!(ask(&link, kind::BACKUP_WORKER, b"{}").await, Some(RefusedCode::NotAllowed), "{role:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_node_reads_the_copy_of_the_metadata() {
    let (cluster, disk) = (Cluster::new(), DiskId([1; 16]));
    let who = cluster.credentials(Role::Agent, "a");
    let disks = vec![(disk, Arc::new(MemoryStore::new(1 << 20)) as _)];
    let stores = AgentServer::new(disks, Arc::clone(&who), Limits::default(), |_| {});
    let (listener, at) = listener().await;
    tokio::spawn(rpc::serve(listener, who, Limits::default(), stores));
    let data = FragmentId::from_bytes(&[0; 32]).expect("an ID");
    let (copy, data) = ((FragmentId { group: METADATA_COPY, ..data }, 0..1), (data, 0..1));
    for role in [Role::Agent, Role::Client] {
        let link = cluster.link(at, Role::Agent, role);
        for call in [ReadCall::new(disk, &copy, &[]), ReadCall::new(disk, &data, std::slice::from_ref(&copy))]
        {
            assert_eq!(ask(&link, kind::READ, &call.encode_to_vec()).await, Some(RefusedCode::NotAllowed));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_counts_what_it_refuses() {
    let (cluster, counts) = (Cluster::new(), Arc::new(Counts::default()));
    let (who, counted) = (cluster.credentials(Role::Agent, "a"), counts.clone());
    let stores =
        AgentServer::new(Vec::new(), Arc::clone(&who), Limits::default(), move |why| counted.rejected(why));
    let (listener, at) = listener().await;
    tokio::spawn(rpc::serve(listener, who, Limits::default(), stores));
    let [client, metadata] = [Role::Client, Role::Metadata].map(|role| cluster.link(at, Role::Agent, role));
    for kind in [kind::DELETE, kind::FENCE, kind::REPLACE, kind::LIST, kind::FETCH, kind::USAGE] {
        assert_eq!(ask(&client, kind, &[]).await, Some(RefusedCode::NotAllowed), "{kind}");
    }
    assert_eq!(ask(&metadata, 999, &[]).await, Some(RefusedCode::UnknownKind));
    assert_eq!(ask(&metadata, kind::READ, &[0xff; 9]).await, Some(RefusedCode::Malformed));
    let told = [(Rejection::NotAllowed, 6), (Rejection::UnknownKind, 1), (Rejection::Malformed, 1)];
    assert_eq!(counts.take(), told);
}
