use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use types::FEATURE_LEVEL;
use uuid::Uuid;

use super::{ATTEMPT, HOUR, Placement, Record, SETTLE, Seen, follow, is_settled};
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::replicas::Group;
use crate::cluster::replicas::tests::healthy;
use crate::cluster::report::Report;
use crate::mock_api::MockApi;

fn report(level: u32) -> Report {
    let metadata = json!({"applied": 7, "feature_level": level});
    serde_json::from_value(json!({"version": "1", "state": "ready", "metadata": metadata})).expect("a report")
}

/// Replicas on these nodes, with PVs that are named after them.
fn on(hostnames: &[&str]) -> Placement {
    let mut all = ReplicaVolumes::on_nodes(hostnames).all;
    all.values_mut().for_each(|pv| pv.volume.clone_from(&pv.node));
    all
}

/// A cluster with backups on its nodes, whose replica 0 moves from node `a` to node `d` at time 0.
struct Moved {
    cluster: Cluster,
    nodes: Vec<Node>,
    report: Report,
    before: Placement,
    after: Placement,
}

impl Moved {
    fn new() -> Moved {
        let mut cluster = Cluster::new("hf", k8s_api::ClusterSpec::default());
        cluster.metadata.uid = Some("1".into());
        cluster.spec.metadata =
            serde_json::from_value(json!({"backup": {"hostPath": "/b"}})).expect("a spec");
        let node = json!({
            "metadata": {"name": "a", "labels": {"kubernetes.io/hostname": "a"}},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let nodes = vec![serde_json::from_value(node).expect("a node")];
        Moved {
            cluster,
            nodes,
            report: report(FEATURE_LEVEL),
            before: on(&["a", "b", "c"]),
            after: on(&["d", "b", "c"]),
        }
    }

    /// A reconcile that finds the replicas in sync after the move.
    fn at(&self, now: i64) -> Seen<'_> {
        let Moved { cluster, nodes, report, after, .. } = self;
        Seen { cluster, id: Uuid::nil(), nodes, before: after, after, settled: Some(report), now }
    }

    fn record(&self) -> Record {
        Record::default().next(&Seen { before: &self.before, settled: None, ..self.at(0) }, false)
    }
}

fn erasing(record: &Record) -> Option<&str> {
    record.attempt.map(|_| record.left[0].path.as_str())
}

#[test]
fn the_directory_is_erased_soon_and_the_backups_once_newer_ones_have_replaced_them() {
    let moved = Moved::new();
    assert_eq!(erasing(&moved.record().next(&moved.at(SETTLE - 1), false)), None);
    let record = moved.record().next(&moved.at(SETTLE), false);
    assert_eq!(erasing(&record), Some("/var/lib/holdfast/metadata"));
    let record = record.next(&moved.at(SETTLE + 5), true).next(&moved.at(24 * HOUR), false);
    assert_eq!((erasing(&record), record.left.len()), (None, 1));
    let unscheduled = Seen { cluster: &Cluster::default(), ..moved.at(26 * HOUR) };
    assert_eq!(erasing(&record.next(&unscheduled, false)), None, "they are the last backups");
    let record = record.next(&moved.at(26 * HOUR), false);
    assert_eq!(erasing(&record), Some("/b/replica-0"));
    assert_eq!(record.next(&moved.at(26 * HOUR), true), Record::default());
}

#[test]
fn an_attempt_ends_when_the_metadata_is_in_trouble_or_its_time_is_over() {
    let moved = Moved::new();
    let record = moved.record().next(&moved.at(SETTLE), false);
    assert_eq!(record.next(&moved.at(SETTLE + 1), false), record);
    assert_eq!(record.next(&Seen { settled: None, ..moved.at(SETTLE + 1) }, false), moved.record());
    assert_eq!(record.next(&Seen { nodes: &[], ..moved.at(SETTLE + 1) }, false), moved.record());
    let failed = record.next(&moved.at(SETTLE + ATTEMPT), false);
    assert_eq!(erasing(&failed), None);
    assert_eq!(erasing(&failed.next(&moved.at(2 * HOUR), false)), erasing(&record));
}

#[test]
fn a_restore_or_a_recovery_keeps_all_old_directories() {
    let moved = Moved::new();
    for replicas in [on(&["e"]), on(&["d", "e", "f"])] {
        let seen = Seen { before: &replicas, after: &replicas, ..moved.at(HOUR) };
        assert_eq!(moved.record().next(&seen, false), Record::default());
    }
}

#[test]
fn only_complete_metadata_is_settled() {
    let is = |group: Group, level| is_settled(&group.into(), &report(level));
    assert!(is(healthy(3), FEATURE_LEVEL) && !is(healthy(3), 3));
    let mut behind = healthy(3);
    behind.replicas[2].behind = None;
    for group in [
        behind,
        Group { wanted: 3, ..healthy(1) },
        Group { is_relocating: true, ..healthy(3) },
        Group { has_former_members: true, ..healthy(3) },
        Group { has_leaderless_partition: true, ..healthy(3) },
    ] {
        assert!(!is(group.clone(), FEATURE_LEVEL), "{group:?}");
    }
}

#[tokio::test]
async fn a_pod_with_a_deadline_erases_the_directory_and_the_certificate() {
    let ((api, operator), moved) = (MockApi::start().await, Moved::new());
    let data = json!({"leftovers": json!(moved.record()).to_string()});
    api.list("configmaps", json!([{"metadata": {"name": "hf-leftovers"}, "data": data}]));
    assert!(follow(&moved.at(SETTLE), &operator).await.expect("a step"));
    let set = api.changes().pop().expect("a change");
    assert_eq!(set.what, "PATCH daemonsets/hf-erase-360");
    let pod = &set.body["spec"]["template"]["spec"];
    assert_eq!(pod["nodeSelector"], json!({"kubernetes.io/hostname": "a"}));
    let command = pod["initContainers"][0]["command"].as_array().expect("a command");
    assert_eq!(command[4..], ["--until=360", "--data=/left/metadata", "--certs=/certs/metadata"]);
}
