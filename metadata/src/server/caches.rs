//! Empties the read caches of clients and gateways, and the bucket caches of agents, for an administrator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use identity::{GATEWAY_SUFFIX, Role};
use meta_client::MetaService;
use remote::Nodes;
use status::admin::AdminAnswer;
use status::cache::{DropRequest, Dropped, Relayed};
use status::members::{Member, MemberRole};
use types::{Feature, VolumeId};
use volumes::{sessions, unmounted};

use super::admin::OWN_NODE;

/// How long a process may take to delete its cached data.
const DROPPED_WITHIN: Duration = Duration::from_secs(20);

const UNREACHABLE: &str =
    "is not reachable; repeat the command when it is back, or remove the node if it is gone";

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
        nodes.forget_departed().await;
        let owners = match nodes.cache_owners().await {
            Ok(owners) => owners,
            Err(error) => return AdminAnswer::later(error.to_string()),
        };
        let mut members = nodes.members().all();
        let mut outcomes = absent(owners, &members);
        outcomes.retain(|outcome| request.includes(&outcome.node));
        members.retain(|member| may_have_cache(member) && request.includes(&member.node));
        let asked: Vec<_> = members.iter().map(|member| ask(nodes, member, volume)).collect();
        outcomes.extend(join_all(asked).await.into_iter().flatten());
        outcomes.sort_by(|a, b| a.node.cmp(&b.node));
        dropped.extend(outcomes);
    }
    match &request.node {
        Some(node) if dropped.is_empty() => AdminAnswer::refused(format!(
            "this server knows no node or gateway {node} that has a read cache; check the name, or omit --node"
        )),
        _ => AdminAnswer::CacheDropped { nodes: by_node(dropped) },
    }
}

/// A failure for each process that has a cache, and that this leader has never heard or has forgotten.
fn absent(mut owners: BTreeSet<(String, Role)>, members: &[Member]) -> Vec<Dropped> {
    for member in members {
        match member.role {
            MemberRole::Agent => owners.remove(&(member.node.clone(), Role::Agent)),
            MemberRole::Client | MemberRole::Gateway => owners.remove(&(member.node.clone(), Role::Client)),
            _ => continue,
        };
    }
    let failure = |(node, role): (String, Role)| {
        let why = match node.ends_with(GATEWAY_SUFFIX) {
            true => format!("the gateway {UNREACHABLE}; on one machine, start it once with `--read-cache 0`"),
            false => format!("the {role} {UNREACHABLE}"),
        };
        Dropped::of(node, Err(why))
    };
    owners.into_iter().map(failure).collect()
}

/// A failure for each node of a cluster that has a volume mounted, but is neither among the members nor removed. The leader's
/// list of members is in memory only, so it lacks a client that has been silent since the leader changed.
pub(super) async fn unheard_nodes(service: &dyn MetaService, nodes: &Nodes) -> anyhow::Result<Vec<Dropped>> {
    nodes.driver().until_clients_are_known().await;
    let mut mounts = BTreeMap::new();
    for volume in sessions::volumes(service).await? {
        for node in unmounted::mounting_nodes(service, volume.id).await? {
            mounts.entry(node).or_insert_with(|| String::from_utf8_lossy(&volume.name).into_owned());
        }
    }
    let departed = nodes.departed();
    mounts.retain(|node, _| *node != OWN_NODE && !departed.contains(node));
    let mut members = nodes.members().all();
    members.retain(|member| !matches!(member.role, MemberRole::Agent | MemberRole::Metadata));
    let heard: BTreeSet<String> = members.into_iter().map(|member| member.node).collect();
    let failure = |(node, volume): (u64, String)| {
        let name = nodes.name_of(node).unwrap_or_else(|| format!("{node:016x}"));
        let why = format!(
            "it has volume {volume} mounted, but is not reachable; repeat the command when it is back, or remove the \
             node or evict its sessions if it is gone"
        );
        (!heard.contains(&name)).then(|| Dropped::of(name, Err(why)))
    };
    Ok(mounts.into_iter().filter_map(failure).collect())
}

/// Adds up the outcomes of a node's client and agent.
fn by_node(outcomes: Vec<Dropped>) -> Vec<Dropped> {
    let mut nodes: Vec<Dropped> = Vec::new();
    for outcome in outcomes {
        match nodes.last_mut().filter(|last| last.node == outcome.node) {
            Some(sum) => {
                sum.bytes += outcome.bytes;
                sum.error = sum.error.take().or(outcome.error);
            }
            None => nodes.push(outcome),
        }
    }
    nodes
}

/// A process that has not reported yet may have one, unless its release is too old.
fn may_have_cache(member: &Member) -> bool {
    matches!(member.role, MemberRole::Client | MemberRole::Gateway | MemberRole::Agent)
        && Feature::ReadCache.is_in(member.level)
        && member.stats.as_ref().is_none_or(|stats| stats.read_cache.is_some())
}

async fn ask(nodes: &Nodes, member: &Member, volume: Option<VolumeId>) -> Option<Dropped> {
    let members = nodes.members();
    let relay = if member.role == MemberRole::Agent { members.agent_relay() } else { members.relay() };
    let failed = |why: &str| Some(Dropped::of(&member.node, Err(format!("the {} {why}", member.role))));
    if member.silent {
        return failed(UNREACHABLE);
    }
    let request = Relayed::DropCache { volume: volume.map(|volume| volume.0) };
    let body = serde_json::to_vec(&request).expect("a request serializes to JSON");
    let Some(reply) = relay.ask(&member.node, body, DROPPED_WITHIN).await else {
        // It may have been stopped for good just before the request.
        nodes.forget_departed().await;
        let is_member = members.all().iter().any(|now| now.node == member.node && now.role == member.role);
        return failed("has not answered in time, but may still delete the data; repeat the command")
            .filter(|_| is_member);
    };
    match serde_json::from_slice::<Option<Dropped>>(&reply) {
        Ok(dropped) => dropped.map(|dropped| Dropped { node: member.node.clone(), ..dropped }),
        Err(_) => failed("gave an unexpected answer; check that it runs the same release"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Member, Role, absent};

    #[test]
    fn a_cache_whose_process_is_no_member_is_a_failure() {
        let member =
            serde_json::json!({"node": "a", "role": "client", "age_seconds": 0, "silent": false, "level": 2});
        let members: [Member; 1] = [serde_json::from_value(member).expect("a member")];
        let owners = [("a", Role::Agent), ("a", Role::Client), ("b", Role::Client)];
        let failures = absent(owners.map(|(node, role)| (node.to_owned(), role)).into(), &members);
        let failures =
            failures.into_iter().map(|one| format!("{}: {}", one.node, one.error.expect("an error")));
        let starts = Vec::from_iter(failures.filter_map(|text| Some(text.split_once(';')?.0.to_owned())));
        assert_eq!(starts, ["a: the agent is not reachable", "b: the client is not reachable"]);
    }
}
