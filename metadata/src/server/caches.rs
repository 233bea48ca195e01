//! Empties the read caches of clients and gateways for an administrator.

use std::time::Duration;

use futures_util::future::join_all;
use meta_client::MetaService;
use remote::Nodes;
use status::admin::AdminAnswer;
use status::cache::{DropRequest, Dropped, Relayed};
use status::members::{Member, MemberRole};
use types::VolumeId;
use volumes::unmounted;

/// How long a process may take to delete its cached data.
const DROPPED_WITHIN: Duration = Duration::from_secs(20);

/// Handles a request on the processes that `nodes` knows, and on this one: `drop_own` returns `None` if it has no cache.
pub async fn drop_caches<F: Future<Output = Option<Dropped>>>(
    request: &DropRequest,
    service: &dyn MetaService,
    nodes: Option<&Nodes>,
    drop_own: impl FnOnce(Option<VolumeId>) -> F,
) -> AdminAnswer {
    let volume = match &request.volume {
        None => None,
        Some(name) => match unmounted::id_of(service, name).await {
            Ok(volume) => Some(volume),
            Err(error) => return AdminAnswer::refused(format!("{error:#}")),
        },
    };
    let mut dropped = Vec::from_iter(drop_own(volume).await);
    if let Some(nodes) = nodes {
        nodes.driver().until_clients_are_known().await;
        let mut members = nodes.members().all();
        members.retain(|member| may_have_cache(member) && request.includes(&member.node));
        let asked: Vec<_> = members.iter().map(|member| ask(nodes, member, volume)).collect();
        dropped.extend(join_all(asked).await.into_iter().flatten());
    }
    match &request.node {
        Some(node) if dropped.is_empty() => AdminAnswer::refused(format!(
            "this server knows no node or gateway {node} that has a read cache; check the name, or omit --node"
        )),
        _ => AdminAnswer::CacheDropped { nodes: dropped },
    }
}

/// Encodes the reply of a client or a gateway to the leader. `None` says that it has no cache.
pub fn reply(dropped: Option<&Dropped>) -> Vec<u8> {
    serde_json::to_vec(&dropped).expect("a reply serializes to JSON")
}

/// A process that has not reported yet may have one, unless its release is too old.
fn may_have_cache(member: &Member) -> bool {
    matches!(member.role, MemberRole::Client | MemberRole::Gateway)
        && member.level >= 2
        && member.stats.as_ref().is_none_or(|stats| stats.read_cache.is_some())
}

async fn ask(nodes: &Nodes, member: &Member, volume: Option<VolumeId>) -> Option<Dropped> {
    let failed = |why: &str| Some(Dropped::of(&member.node, Err(why)));
    if member.silent {
        return failed("it is not reachable; repeat the command when it is back");
    }
    let request = Relayed::DropCache { volume: volume.map(|volume| volume.0) };
    let body = serde_json::to_vec(&request).expect("a request serializes to JSON");
    let Some(reply) = nodes.members().relay().ask(&member.node, body, DROPPED_WITHIN).await else {
        return failed("it has not answered in time, but may still delete the data; repeat the command");
    };
    match serde_json::from_slice::<Option<Dropped>>(&reply) {
        Ok(dropped) => dropped.map(|dropped| Dropped { node: member.node.clone(), ..dropped }),
        Err(_) => failed("its answer is unexpected; check that it runs the same release"),
    }
}
