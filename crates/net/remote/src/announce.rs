//! The heartbeat of an agent: once a second it tells the metadata service its address and its disks.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use namespace::FEATURE_LEVEL;
use prost::Message as _;
use rpc::{Link, Message, RetryPolicy};

use crate::agent_server::AgentServer;
use crate::agent_status::StorageNetwork;
use crate::messages::{HereCall, HereDone, decode};
use crate::uplink::UplinkCall;
use crate::{kind, storage_link};

/// The interval of heartbeats.
const BEAT: Duration = Duration::from_secs(1);

/// Sends heartbeats to the metadata service behind `metadata`, for ever: these disks are served at `at`. `refused` has a sentence for
/// each disk that the agent does not use. It also asks about the rights of callers, so the server refuses them until this runs.
pub async fn announce(metadata: Arc<Link>, at: SocketAddr, stores: Arc<AgentServer>, refused: Vec<String>) {
    tokio::join!(send_heartbeats(&metadata, at, &stores, refused), stores.grants().keep_current(&metadata));
}

async fn send_heartbeats(metadata: &Link, at: SocketAddr, stores: &AgentServer, refused: Vec<String>) {
    let (mut was_heard, mut connected) = (true, metadata.connected());
    // The hasher's keys are random. 0 would mean that the agent sends no number.
    let life = RandomState::new().hash_one(at) | 1;
    let (uplink, mut reply) = (&stores.status().uplink, None);
    loop {
        let UplinkCall { stats, received, reply: new_reply } = uplink.take_call();
        reply = new_reply.or(reply);
        let (at, disks, served) = (at.to_string(), stores.disk_heads(), stores.served());
        let (storage, missing_network) = match stores.status().storage_network() {
            StorageNetwork::None => (None, String::new()),
            StorageNetwork::Attached(address) => (Some(address), String::new()),
            StorageNetwork::Missing(network) => (None, network),
        };
        let here = HereCall {
            at,
            storage: storage_link::to_wire(storage),
            missing_network,
            classes: stores.status().classes(),
            disks,
            served,
            writes: Some(stores.writes()),
            counters: stores.status().counters(stores.disks().keys()),
            stats,
            uplink: Some(UplinkCall { stats: Vec::new(), received, reply: reply.clone() }),
            refused: refused.clone(),
            level: FEATURE_LEVEL,
            life,
            position: stores.grants().position(),
        };
        let call = Message { kind: kind::AGENT_HEARTBEAT, head: here.encode_to_vec(), bulk: IoVec::new() };
        let heard = metadata.call(call, RetryPolicy::Within(BEAT)).await;
        match &heard {
            Ok(_) if !was_heard => tracing::info!("heartbeats are reaching the metadata service again"),
            Err(error) if was_heard => {
                tracing::warn!(%error, "cannot send heartbeats to the metadata service")
            }
            _ => {}
        }
        if let Ok(answer) = &heard {
            reply = None;
            uplink.note(&answer.head);
        }
        let done = heard.as_ref().ok().and_then(|answer| decode::<HereDone>(&answer.head).ok());
        if let Some(done) = &done {
            stores.grants().note(done);
            let needed = done.needed.iter().filter_map(|disk| stores.disk(disk).ok());
            needed.for_each(|store| store.end_quarantine());
        }
        stores.status().note(done.map(|done| done.unused));
        was_heard = heard.is_ok();
        // After a reconnect the heartbeat is sent at once: a new leader knows none of these disks. Both waits are cancel safe.
        connected.borrow_and_update();
        tokio::select! {
            () = tokio::time::sleep(BEAT) => {}
            _ = connected.changed() => {}
        }
    }
}
