use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde_json::{Value, json};
use status::stretch::StretchChange;

use super::{Surroundings, change, check, zones_by_hostname};
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes;
use crate::cluster::replicas::Step;
use crate::cluster::replicas::tests::{healthy, lose};
use crate::cluster::report::Report;
use crate::settings::Settings;

fn cluster(more: Value) -> Cluster {
    let mut spec = json!({"stretch": {"zones": ["a", "b"], "witnessZone": "c"}});
    more.as_object().into_iter().flatten().for_each(|(field, value)| spec[field] = value.clone());
    Cluster::new("hf", serde_json::from_value(spec).expect("a spec"))
}

/// Ready nodes, each in the zone that its name begins with.
fn ready(names: &str) -> Vec<Node> {
    let node = |name: &str| {
        let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": &name[..1]});
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}, "status": status}))
            .expect("a node")
    };
    names.split(' ').map(node).collect()
}

fn replicas(hosts: &[&str], nodes: &[Node]) -> ReplicaVolumes {
    let mut pvs = ReplicaVolumes::on_nodes(hosts);
    pvs.zones = zones_by_hostname(nodes);
    pvs
}

fn report(placement: &Value) -> Report {
    serde_json::from_value(json!({"version": "1", "state": "ready", "placement": placement}))
        .expect("a report")
}

fn in_force() -> Report {
    report(&json!({"stretch": {"zones": [{"name": "a"}, {"name": "b"}], "witness": {"name": "c"}}}))
}

#[test]
fn replicas_are_placed_two_two_and_one_and_replaced_within_their_zone() {
    let (cluster, all) = (cluster(json!({})), ready("a1 a2 a3 b1 b2 b3 c1 c2 d1"));
    let candidates: Vec<&Node> = all.iter().collect();
    let mut hosts: Vec<String> = Vec::new();
    for number in 0..5 {
        let pvs = replicas(&hosts.iter().map(String::as_str).collect::<Vec<_>>(), &all);
        hosts.extend(nodes::choose(&pvs.candidates_for(&cluster, number, &candidates), &pvs.nodes()));
    }
    assert_eq!(hosts, ["a1", "b1", "c1", "a2", "b2"]);
    // Both Nodes of the replicas in zone a are deleted.
    let pvs = replicas(&["a1", "b1", "c1", "a2", "b2"], &all[2..]);
    let open = pvs.candidates_for(&cluster, 0, &candidates[2..]);
    assert_eq!(open.iter().map(|node| node.name_any()).collect::<Vec<_>>(), ["a3"]);
    assert!(pvs.candidates_for(&cluster, 0, &candidates[3..]).is_empty());
    assert_eq!(pvs.candidates_for(&Cluster::default(), 0, &candidates).len(), all.len());

    let pvs = replicas(&["a1", "a2", "a3", "d1", "c1"], &all);
    assert_eq!(
        [0, 1, 2, 3, 4].map(|number| pvs.is_misplaced(&cluster, number)),
        [false, false, true, true, false]
    );
}

#[test]
fn a_misplaced_replica_moves_when_all_are_healthy_and_a_lost_zone_keeps_its_replicas() {
    let mut group = healthy(5);
    group.replicas[2].is_misplaced = true;
    assert_eq!(group.next(), Some(Step::Replace(2)));
    lose(&mut group, 3, nodes::NodeState::Deleted);
    group.replicas[3].lacks_spare_in_zone = true;
    assert_eq!(group.next(), None);
    group.replicas[3].lacks_spare_in_zone = false;
    assert_eq!(group.next(), Some(Step::Replace(3)));
}

#[test]
fn zones_are_checked_until_they_are_in_force() {
    let refusal = |more: Value, names: &str, hosts: &[&str], report: Option<&Report>| {
        let all = ready(names);
        let (candidates, pvs): (Vec<&Node>, _) = (all.iter().collect(), replicas(hosts, &all));
        let around =
            Surroundings { nodes: &all, candidates: &candidates, pvs: &pvs, settings: &Settings::default() };
        check(&cluster(more), around, report).map(|blocked| blocked.message).unwrap_or_default()
    };
    let five = "a1 a2 b1 b2 c1";
    assert_eq!(refusal(json!({}), five, &[], None), "");
    assert!(
        refusal(json!({}), "a1 a2 b1 b2", &[], None).contains("zone=c to run metadata replicas, but 0 can")
    );
    assert!(refusal(json!({"storage": {"nodeSelector": {"x": "y"}}}), five, &[], None).contains("agents"));
    assert!(
        refusal(json!({"metadata": {"replicas": 3}}), five, &[], None).contains("five metadata replicas")
    );
    let twice = json!({"stretch": {"zones": ["a", "b"], "witnessZone": "b"}});
    assert!(refusal(twice, five, &[], None).contains("three different zones"));

    let node =
        json!({"name": "c1", "zone": "c", "state": "active", "online": true, "disks": [], "has_data": true});
    assert!(
        refusal(json!({}), five, &["a1"], Some(&report(&json!({"nodes": [node]}))))
            .contains("store data (c1)")
    );
    assert_eq!(refusal(json!({}), "a1 a2 c1", &["a1"], Some(&in_force())), "", "zone b is lost");
    assert_eq!(refusal(json!({}), "a1 a2 c1", &["a1"], None), "");
}

#[test]
fn the_leader_is_told_only_of_differences() {
    let (on, off) = (in_force(), report(&json!({})));
    assert!(matches!(change(&cluster(json!({})), &off), Some(StretchChange::On(_))));
    assert_eq!(change(&cluster(json!({})), &on), None);
    assert_eq!(change(&Cluster::default(), &on), Some(StretchChange::Off));
    assert_eq!(change(&Cluster::default(), &off), None);
}
