//! Links that open at the first call and close when idle, and clients that follow the map by deltas.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use extents::{Extents, Group, Placement};
use identity::{Name, Role};
use namespace::SlotState;
use prost::Message as _;
use rpc::{BoxFuture, CallError, Limits, Message, Refused, RetryPolicy, Serve};
use store::DiskId;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use types::{SessionId, VolumeId};

use super::{Cluster, agent, listener, metadata, until};
use crate::agent_link::AgentLink;
use crate::map::known::{Applied, Known};
use crate::map_delta::{MapVersion, NodeDisks};
use crate::map_log::MapLog;
use crate::messages::{DiskHead, GroupHead, MapCall, MapDone, SlotHead, decode};
use crate::{AgentServer, Map, announce, kind};

const IDLE: Duration = Duration::from_millis(20);

/// Counts its connections, and answers each call once it has a permit.
struct Gated {
    connections: AtomicUsize,
    permits: Arc<Semaphore>,
}

impl Serve for Gated {
    fn begins(&self, _: &Arc<Name>, _: std::collections::BTreeSet<u32>) -> Option<Arc<dyn Serve>> {
        self.connections.fetch_add(1, Ordering::Relaxed);
        None
    }

    fn call(&self, _: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let permits = Arc::clone(&self.permits);
        Box::pin(async move {
            permits.acquire().await.expect("it is never closed").forget();
            Ok(call)
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_open_only_while_it_is_used_or_its_agent_is_silent() {
    let (cluster, (listener, at)) = (Cluster::new(), listener().await);
    let server = Arc::new(Gated { connections: AtomicUsize::new(0), permits: Arc::new(Semaphore::new(0)) });
    let link = AgentLink::closing_after(IDLE, at, cluster.credentials(Role::Client, "c"), Limits::default());
    assert!(!link.is_open() && !link.is_silent());

    // Nothing accepts the connection yet.
    assert_eq!(link.call(Message::default(), false).await.err(), Some(CallError::TimedOut));
    until("silent", || link.is_silent()).await;
    let at_once = tokio::time::timeout(Duration::ZERO, link.call(Message::default(), false)).await;
    assert_eq!(at_once.expect("no second wait").err(), Some(CallError::TimedOut));
    tokio::time::sleep(IDLE * 5).await;
    assert!(link.is_open() && link.is_silent());
    tokio::spawn(rpc::serve(
        listener,
        cluster.credentials(Role::Agent, "a"),
        Limits::default(),
        server.clone(),
    ));
    until("heard, and then closed", || !link.is_open()).await;

    let before = server.connections.load(Ordering::Relaxed);
    let slow = tokio::spawn(link.call(Message::default(), false));
    until("connected again", || server.connections.load(Ordering::Relaxed) > before).await;
    tokio::time::sleep(IDLE * 5).await;
    assert!(link.is_open(), "a call is in flight");
    server.permits.add_permits(1);
    slow.await.expect("no panic").expect("an answer");
    until("closed", || !link.is_open()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_call_after_an_agent_s_return_is_answered() {
    let (cluster, (listener, at)) = (Cluster::new(), listener().await);
    let server = Arc::new(Gated { connections: AtomicUsize::new(0), permits: Arc::new(Semaphore::new(1)) });
    let ((nodes, leader), who) = (metadata(&cluster).await, cluster.credentials(Role::Agent, "other"));
    let start_heartbeats = || {
        let stores = AgentServer::new(Vec::new(), Arc::clone(&who), Limits::default(), |_| ());
        tokio::spawn(announce(cluster.link(leader, Role::Metadata, Role::Agent), at, stores, Vec::new()))
    };
    let first = start_heartbeats();
    until("joined", || !nodes.agents().is_empty()).await;
    first.abort();
    let link = nodes.link_to("other");
    assert_eq!(link.call(Message::default(), false).await.err(), Some(CallError::TimedOut));
    until("silent", || link.is_silent()).await;

    // Nothing accepts connections yet, so only the new heartbeats can end the silence.
    start_heartbeats();
    until("known to be back", || !link.is_silent()).await;
    let answer = link.call(Message::default(), false);
    tokio::spawn(rpc::serve(listener, who, Limits::default(), server));
    answer.await.expect("an answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_connects_only_to_the_agents_that_it_uses_and_old_clients_get_whole_maps() {
    let cluster = Cluster::new();
    let (_nodes, at) = metadata(&cluster).await;
    let link = cluster.link(at, Role::Metadata, Role::Client);
    let map = Map::follow(Arc::clone(&link), cluster.credentials(Role::Client, "other"), Limits::default());
    let map = map.await.expect("a map");
    for node in ["a", "b", "c", "d"] {
        agent(&cluster, node, at).await;
    }
    until("six groups", || map.groups().iter().filter(|group| Group::is_reachable(group)).count() == 6).await;
    assert_eq!(map.open_links(), 0);
    let extents = Extents::new(VolumeId(1), SessionId(1), 1, map.clone(), Some(2));
    extents.seal(&[7; 5_000]).await.expect("stored");
    assert_eq!(map.open_links(), 2);

    let ask = async |known| {
        let head = MapCall { known, ..MapCall::default() }.encode_to_vec();
        let answer =
            link.call(Message { kind: kind::MAP, head, bulk: Vec::new() }, RetryPolicy::UntilAnswered);
        decode::<MapDone>(&answer.await.expect("an answer").head).expect("a map")
    };
    let old = ask(None).await;
    assert_eq!((old.is_delta, old.groups.len(), old.nodes.len(), old.disks.len()), (false, 6, 4, 4));
    let new = ask(Some(MapVersion { life: old.life, number: old.number })).await;
    assert!(new.is_delta && new.groups.is_empty() && new.disks.is_empty(), "{new:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reported_disk_without_heartbeats_is_given_up_without_a_probe() {
    let cluster = Cluster::new();
    let (nodes, at) = metadata(&cluster).await;
    agent(&cluster, "a", at).await;
    let dying = agent(&cluster, "b", at).await;
    until("a group", || nodes.driver().for_writers().iter().any(Group::is_reachable)).await;
    dying.iter().for_each(JoinHandle::abort);
    until("a missed heartbeat", || nodes.agents()[1].silent > Duration::from_millis(2_100)).await;
    nodes.lost(vec![DiskId([b'b'; 16])]).await;
    let states: Vec<_> = nodes.driver().for_writers()[0].slots.iter().map(|slot| slot.state).collect();
    assert!(states.contains(&SlotState::Absent), "{states:?}");
    assert!(!nodes.link_to("b").is_open());
}

#[tokio::test]
async fn a_client_follows_a_restarted_agent_a_gap_in_the_deltas_and_a_new_leader() {
    let mut known = Known::new(Cluster::new().credentials(Role::Client, "c"), Limits::default());
    let publish = |log: &mut MapLog, port: Option<u16>| {
        let slots = vec![SlotHead { disk: vec![1; 16], state: SlotState::In as u32 }];
        let disks = vec![DiskHead { disk: vec![1; 16], ..DiskHead::default() }];
        let node = port.map(|port| NodeDisks {
            name: "a".into(),
            at: format!("127.0.0.1:{port}"),
            storage: String::new(),
            disks,
            zone: String::new(),
        });
        let groups = vec![GroupHead { id: 1, epoch: 1, slots, ..GroupHead::default() }];
        log.update(MapDone::default(), Some(groups), node.into_iter().collect());
    };
    let answer = |log: &mut MapLog, base| decode::<MapDone>(&log.answer(base)).expect("a map");
    let port = |known: &Known| Some(known.stores.get(&DiskId([1; 16]))?.link().address()?.port());

    let mut first = MapLog::new(1);
    for at in [1, 2] {
        publish(&mut first, Some(at));
        let applied = known.apply(answer(&mut first, known.base())).expect("a map");
        assert_eq!((matches!(applied, Applied::Figures), port(&known)), (at == 2, Some(at)));
    }

    publish(&mut first, Some(3));
    let missed = first.version();
    publish(&mut first, Some(4));
    assert!(known.apply(answer(&mut first, Some(missed))).is_err());
    assert_eq!((known.base(), port(&known)), (None, Some(2)));
    known.apply(answer(&mut first, None)).expect("the whole map");
    assert_eq!((known.base(), port(&known)), (Some(first.version()), Some(4)));

    // The new leader has not heard of the agent yet, and the old one answers late.
    let (mut second, base) = (MapLog::new(2), known.base());
    publish(&mut second, None);
    publish(&mut first, Some(5));
    known.apply(answer(&mut second, base)).expect("the whole map");
    assert!(matches!(known.apply(answer(&mut first, base)), Ok(Applied::Unusable)));
    assert_eq!((known.base(), port(&known)), (Some(second.version()), Some(4)));
    for at in [Some(6), None] {
        publish(&mut second, at);
        known.apply(answer(&mut second, known.base())).expect("a delta");
        assert_eq!(port(&known), at);
    }
}
