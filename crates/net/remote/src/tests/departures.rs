//! The leader forgets the processes of nodes that will not return.

use std::collections::BTreeSet;
use std::time::Duration;

use identity::Role;
use rpc::Limits;
use status::access::AccessRequest;
use status::members::MemberStats;

use super::{Cluster, metadata};
use crate::{Nodes, node_number};

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| name.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_silent_processes_of_deleted_and_removed_nodes_are_forgotten() {
    let cluster = Cluster::new();
    let (nodes, _) = metadata(&cluster).await;
    for level in [1, 2] {
        nodes.driver().raise_level(level).await.expect("a level");
    }
    let report = |role, node| nodes.members().note(&cluster.name(role, node), 2, &[]);
    let listed = || Vec::from_iter(nodes.members().all().into_iter().map(|member| member.node));
    let numbers = |names: &[&str]| {
        BTreeSet::from_iter(names.iter().map(|node| node_number(&cluster.name(Role::Client, node))))
    };
    for node in ["deleted", "off", "removed", "revoked"] {
        report(Role::Client, node);
    }
    report(Role::Agent, "retired");
    for request in [
        AccessRequest::Sync { nodes: names(&["deleted", "off"]) },
        AccessRequest::Sync { nodes: names(&["off"]) },
        AccessRequest::Revoke { nodes: names(&["revoked"]) },
    ] {
        nodes.handle_access("test", request).await;
    }
    nodes.note_removed(&names(&["removed", "Not a name"])).await.expect("recorded");
    nodes.forget_departed_after(Duration::ZERO).await;
    assert_eq!(listed(), ["off", "revoked"]);

    let who = cluster.credentials(Role::Metadata, "m");
    let next_leader = Nodes::start(nodes.driver().clone(), who, Limits::default()).expect("nodes");
    let later = nodes.driver().wall() + 3600;
    next_leader.withdraw_removals(later).await.expect("looked for");
    assert_eq!(next_leader.standings().departed, numbers(&["deleted", "removed"]));

    report(Role::Client, "removed");
    nodes.withdraw_removals(later).await.expect("looked for");
    assert_eq!(nodes.departed(), numbers(&["deleted"]), "it has returned");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_knows_a_cache_until_it_is_turned_off_or_its_node_is_removed() {
    let cluster = Cluster::new();
    let (nodes, _) = metadata(&cluster).await;
    for level in [1, 2] {
        nodes.driver().raise_level(level).await.expect("a level");
    }
    let cache = serde_json::json!({
        "dir": "", "state": "full", "size_bytes": 1, "used_bytes": 1, "entries": 1, "rejected_entries": 0, "timeouts": 0,
        "dropped_fills": 0,
    });
    let cached =
        MemberStats { read_cache: serde_json::from_value(cache).expect("a cache"), ..Default::default() };
    let report = |node, stats| nodes.members().note_own(&cluster.name(Role::Client, node), stats);
    for node in ["off", "removed", "turned-off"] {
        report(node, cached.clone());
    }
    report("without", MemberStats::default());
    nodes.record_caches().await.expect("recorded");
    report("turned-off", MemberStats::default());
    nodes.record_caches().await.expect("recorded");

    let who = cluster.credentials(Role::Metadata, "m");
    let next_leader = Nodes::start(nodes.driver().clone(), who, Limits::default()).expect("nodes");
    let owners = async || {
        Vec::from_iter(next_leader.cache_owners().await.expect("known").into_iter().map(|(node, _)| node))
    };
    assert_eq!(owners().await, ["off", "removed"]);
    next_leader.note_removed(&names(&["removed"])).await.expect("recorded");
    assert_eq!(owners().await, ["off"]);
    nodes.forget_departed_after(Duration::ZERO).await;
    next_leader.record_caches().await.expect("recorded");
    next_leader.withdraw_removals(u64::MAX).await.expect("looked for");
    assert_eq!(owners().await, ["off"], "the record has ended before the removal");
}
