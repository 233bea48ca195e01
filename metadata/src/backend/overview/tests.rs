//! Verdicts about three nodes `a`, `b` and `c`, each with one disk and one metadata replica.

use std::time::Instant;

use serde_json::json;
use status::Report;
use status::members::Member;
use status::overview::{Claim, Health};
use types::Redundancy;
use uuid::Uuid;

use super::claims::{Facts, narrowed};
use super::{Copies, health, nodes};

const NODES: [char; 3] = ['a', 'b', 'c'];

fn disk(node: char) -> Uuid {
    Uuid::from_u128(node.into())
}

fn group(copies: u8, nodes: &str) -> Copies {
    Copies {
        redundancy: Redundancy::copies(copies),
        disks: nodes.chars().map(disk).collect(),
        is_pinned: false,
        is_closed: false,
        is_empty: false,
    }
}

/// The processes of the `silent` nodes are not heard.
fn cluster(silent: &str) -> (Report, Vec<Member>) {
    let mut report = json!(Report::of_process(Uuid::nil(), 1, Instant::now()));
    report["disks"] =
        json!(NODES.map(|node| json!({"uuid": disk(node), "node": node, "path": "", "state": "ok",
        "data_bytes": 0, "free_bytes": 0, "withheld_bytes": 0, "fragments": 0, "checkpoints": 0})));
    let state = |node| if silent.contains(node) { "away" } else { "follows" };
    report["metadata"] = json!({"copies": 3, "applied": 0, "synced": 0, "log_used_bytes": 0, "log_bytes": 0, "purges": 0,
        "replicas": NODES.map(|node| json!({"id": node, "address": node, "state": state(node)}))});
    let members =
        json!(NODES.map(|node| json!({"node": node, "role": "metadata", "age_seconds": 0, "level": 1,
        "silent": silent.contains(node), "figures": {"replica": node}})));
    (serde_json::from_value(report).unwrap(), serde_json::from_value(members).unwrap())
}

#[test]
fn a_node_can_be_turned_off_only_if_data_and_quorum_can_spare_it() {
    let spare = |silent: &str, groups: &[Copies]| -> String {
        let (report, members) = cluster(silent);
        let all = nodes::all(&report, &members, groups, &[]);
        assert!(all.iter().all(|node| (node.health == Health::Unknown) == silent.contains(&node.name)));
        all.into_iter().filter(|node| node.can_turn_off).map(|node| node.name).collect()
    };
    assert_eq!(spare("", &[group(3, "abc"), group(2, "ab")]), "abc");
    assert_eq!(spare("", &[group(1, "a")]), "bc");
    assert_eq!(spare("", &[group(3, "ab")]), "c");
    assert_eq!(spare("b", &[]), "b");
    let empty = |nodes| Copies { is_empty: true, ..group(1, nodes) };
    assert_eq!(spare("", &[group(1, "a"), empty("b"), empty("c")]), "bc");
    assert_eq!(spare("", &[empty("a")]), "bc", "nothing could be written");
}

#[test]
fn a_volume_is_affected_only_by_groups_of_its_redundancy() {
    let (report, members) = cluster("");
    let facts = Facts::new(&report, &members, &[group(1, ""), group(1, "a"), group(2, "ab"), group(3, "ab")]);
    let health = [1, 2, 3]
        .map(|copies| facts.data_problem("v", &[Redundancy::copies(copies)]).map(|(health, _)| health));
    assert_eq!(health, [Some(Health::Failed), None, Some(Health::Degraded)]);
}

#[test]
fn a_lost_node_fails_only_the_volumes_that_have_data_on_it() {
    let (report, members) = cluster("");
    let facts = Facts::new(&report, &members, &[group(1, ""), group(1, "a")]);
    for (spread, condition, is_current, expected) in [
        ("narrow", Some("unavailable"), false, Some(Health::Failed)),
        ("narrow", Some("healthy"), false, None),
        ("wide", Some("healthy"), true, None),
        ("wide", Some("healthy"), false, Some(Health::Failed)),
        ("narrow", Some("unknown"), true, Some(Health::Failed)),
        ("narrow", None, true, Some(Health::Failed)),
    ] {
        let policy = json!({"redundancy": "replica:1", "compression": "", "encryption": "", "dedupe": false,
            "options": {"spread": spread}, "stored": {"condition": condition, "is_current": is_current, "away_nodes": ["b"]}});
        let guess = facts.data_problem("v", &[Redundancy::copies(1)]);
        let health = narrowed(guess, &serde_json::from_value(policy).unwrap()).map(|(health, _)| health);
        assert_eq!(health, expected, "{spread} {condition:?} {is_current}");
    }
}

#[test]
fn a_node_with_strict_volumes_can_be_turned_off_once_it_is_drained() {
    for (state, expected) in [("active", false), ("drained", true)] {
        let (mut report, members) = cluster("");
        let node = json!({"name": "a", "zone": "", "state": state, "online": true, "disks": [disk('a')], "has_data": true});
        report.placement.get_or_insert_default().nodes.push(serde_json::from_value(node).unwrap());
        let all = nodes::all(&report, &members, &[Copies { is_pinned: true, ..group(1, "a") }], &[]);
        assert_eq!(all[0].can_turn_off, expected, "{:?}", all[0].turn_off_note);
    }
}

#[test]
fn a_node_names_the_volumes_that_wait_for_it() {
    let claim = |name: &str, health, locality: &str, away: &[&str]| {
        let policy = json!({"redundancy": "", "compression": "", "encryption": "", "dedupe": false,
            "options": {"locality": locality, "node": "a"}, "stored": {"away_nodes": away}});
        let policy = serde_json::from_value(policy).unwrap();
        Claim { health, lacks_copies: !away.is_empty(), policy, ..Claim::unknown(name.into()) }
    };
    let claims = [
        claim("strict", Health::Healthy, "strict", &[]),
        claim("single", Health::Failed, "preferred", &["b"]),
        claim("replicated", Health::Degraded, "preferred", &["b"]),
    ];
    let (report, members) = cluster("b");
    let waiting =
        nodes::all(&report, &members, &[], &claims).into_iter().map(|node| node.waiting_volumes.join(" "));
    assert_eq!(Vec::from_iter(waiting), ["strict", "single", ""]);
}

#[test]
fn a_partition_that_lacks_replicas_counts_although_all_processes_run() {
    let verdicts = |state: &str, replicas| {
        let (mut report, members) = cluster("");
        let partitions = json!({"count": 2, "wanted": 2, "partitions": [
            {"number": 1, "state": state, "volumes": 0, "applied": 0, "replicas": replicas, "problem": "any"}]});
        report.state = status::UpState::Ready;
        report.metadata.as_mut().unwrap().partitions = serde_json::from_value(partitions).unwrap();
        let spare = nodes::all(&report, &members, &[], &[]).into_iter().filter(|node| node.can_turn_off);
        (health(&report), spare.map(|node| node.name).collect::<String>())
    };
    assert_eq!(
        verdicts("serving", cluster("b").0.metadata.unwrap().replicas),
        (Health::Degraded, "b".into())
    );
    assert_eq!(verdicts("unavailable", Vec::new()), (Health::Failed, String::new()));
    assert_eq!(verdicts("starting", Vec::new()), (Health::Healthy, "abc".into()));
}

#[test]
fn a_claim_sums_its_cached_bytes_and_its_waits_in_clients_and_servers() {
    let (report, _) = cluster("");
    let member = |node, role, silent, figures| json!({"node": node, "role": role, "age_seconds": 0, "level": 2, "silent": silent, "figures": figures});
    let mounts = json!({"mounts": [{"volume": "v", "cached_bytes": 5, "traffic": {"queued_microseconds_per_second": 1}}]});
    let queued = json!({"queued": [{"id": 7, "microseconds_per_second": 10}, {"id": 8, "microseconds_per_second": 100}]});
    let members: Vec<Member> = serde_json::from_value(json!([
        member("a", "client", false, &mounts),
        member("b", "client", false, &mounts),
        member("a", "agent", false, &queued),
        member("c", "agent", true, &queued),
    ]))
    .unwrap();
    let details = json!({
        "name": "v", "id": 7, "size_bytes": 1, "limit_bytes": 1, "used_bytes": 0, "inodes": 1, "redundancy": "replica:1",
        "consistency": "strict", "mounted_on": ["a", "b"], "read_only": false, "snapshots": 0, "held_bytes": 0,
        "flattening": false, "rolling_back": false, "snapshot_schedule": "none", "trash_retention_seconds": 0,
    });
    let policy = json!({"redundancy": "replica:1", "compression": "", "encryption": "", "dedupe": false});
    let claim = Facts::new(&report, &members, &[]).claim(
        serde_json::from_value(details).unwrap(),
        serde_json::from_value(policy).unwrap(),
        &[],
    );
    assert_eq!((claim.cached_bytes, claim.traffic.queued_microseconds_per_second), (10, 12));
}
