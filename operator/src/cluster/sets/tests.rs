//! The sets as a reconcile observes them, from a leader's report, nodes and pods.

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use status::admin::AdminRequest;
use uuid::Uuid;

use super::Sets;
use super::request::{self, Present};
use crate::cluster::build::Plan;
use crate::cluster::departure::Departure;
use crate::cluster::drains::{self, Data, Guard, Host};
use crate::cluster::metadata::Topology;
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes::{self, NodeState};
use crate::cluster::replicas::{MemberState, Replica, Step};
use crate::cluster::report::Report;
use crate::cluster::storage_nodes::Listing;
use crate::mock_api::MockApi;

/// Two sets, each server on a node of its own.
const APART: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Two sets on three nodes.
const SHARED: [&str; 6] = ["a", "b", "c", "a", "b", "c"];

fn addresses() -> Vec<String> {
    (0..9).map(|ordinal| format!("s{ordinal}")).collect()
}

fn members(ordinals: [usize; 3]) -> Value {
    let member = |ordinal: usize| {
        let state = if ordinal == ordinals[0] { "leads" } else { "follows" };
        json!({"id": format!("id{ordinal}"), "address": format!("s{ordinal}"), "state": state, "behind": 0})
    };
    json!(ordinals.map(member))
}

/// The leader's report about so many sets and three partitions. Partition 1 is on the last set.
fn report(sets: usize) -> Value {
    let of_set = |set: usize| [0, 1, 2].map(|number| 3 * set + number);
    let partition = |(number, set): (usize, usize)| json!({"number": number, "state": "serving", "volumes": 1, "applied": 9, "set": set, "replicas": members(of_set(set))});
    let set = |number: usize| {
        let servers = of_set(number).map(|ordinal| json!({"address": format!("s{ordinal}"), "up": true}));
        json!({"number": number, "servers": servers})
    };
    let servers = (sets > 1).then(|| json!({"sets": (0..sets).map(set).collect::<Vec<_>>()}));
    let all = [(0, 0), (1, sets - 1), (2, 0)].map(partition);
    let partitions = json!({"count": 3, "wanted": 3, "partitions": all, "servers": servers});
    json!({"version": "1", "state": "ready", "metadata": {"feature_level": 3, "replicas": members(of_set(0)), "partitions": partitions}})
}

fn listed(report: &mut Value) -> &mut Value {
    &mut report["metadata"]["partitions"]
}

/// Two sets, while partition 2 moves from set 0 to set 1 and has swapped one voter.
fn moving(is_paused: bool) -> Value {
    let mut report = report(2);
    let all = listed(&mut report);
    all["partitions"][2]["target"] = json!(1);
    all["partitions"][2]["replicas"] = members([0, 1, 3]);
    all["servers"]["paused"] = json!(is_paused);
    all["servers"]["moves_left"] = json!(1);
    report
}

fn node(name: &str) -> Node {
    let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
    let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    serde_json::from_value(json!({"metadata": metadata, "status": status})).expect("a node")
}

fn volumes(hostnames: &[&str]) -> ReplicaVolumes {
    let mut pvs = ReplicaVolumes::on_nodes(hostnames);
    pvs.set_size = Some(3);
    pvs.all.values_mut().for_each(|pv| pv.is_bound = true);
    pvs.settle_sets(hostnames.len());
    pvs
}

fn hosts() -> Vec<Host> {
    let guard = Some(Guard { is_running: true, is_late: false });
    APART.map(|name| Host { name: name.into(), hostname: name.into(), guard, ..Host::default() }).into()
}

/// Observes ready pods on these nodes, for a spec that asks for `wanted` further sets. The node `spare` is free.
async fn observe(hostnames: &[&str], report: &Value, wanted: usize) -> Sets {
    observe_with(hostnames, report, wanted, &[]).await
}

/// The same, while the pods with the `pending` ordinals have no node.
async fn observe_with(hostnames: &[&str], report: &Value, wanted: usize, pending: &[usize]) -> Sets {
    let (api, operator) = MockApi::start().await;
    let pod = |(ordinal, node): (usize, &&str)| {
        let metadata = json!({"name": format!("hf-metadata-{ordinal}")});
        let container = json!({"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}}});
        let status =
            json!({"conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [container]});
        match pending.contains(&ordinal) {
            true => json!({"metadata": metadata, "spec": {"containers": []}}),
            false => {
                json!({"metadata": metadata, "spec": {"containers": [], "nodeName": node}, "status": status})
            }
        }
    };
    api.list("pods", hostnames.iter().enumerate().map(pod).collect());
    let nodes: Vec<Node> = APART.into_iter().chain(["spare"]).map(node).collect();
    let (cluster, mut pvs) = (Cluster::new("hf", Default::default()), volumes(hostnames));
    let candidates = nodes::candidates(&cluster, &nodes, &operator.settings);
    let plan = Plan {
        cluster: &cluster,
        settings: &operator.settings,
        id: Uuid::nil(),
        identity: String::new(),
        authority: "",
        initialized: true,
        replicas: &addresses(),
        pods: hostnames.len(),
        set_size: pvs.set_size,
        is_confined: false,
    };
    let report: Report = serde_json::from_value(report.clone()).expect("a report");
    let topology = Topology { nodes: &nodes, hosts: &hosts(), candidates: &candidates, pvs: &mut pvs };
    let sets = topology.observe(&plan, 3, Some(&report), &operator).await.expect("observed");
    Sets { wanted: Some(wanted), may_extend: true, ..sets }
}

fn server(sets: &mut Sets, ordinal: usize) -> &mut Replica {
    let group = if ordinal < 3 { &mut sets.main } else { &mut sets.further[ordinal / 3 - 1] };
    &mut group.replicas[ordinal % 3]
}

/// The first address of each set that the operator would send, and whether it would pause the moves.
fn sent(sets: &Sets) -> Option<(Option<Vec<String>>, bool)> {
    let AdminRequest::Servers { sets, paused, .. } = request::to_request(sets, &addresses())? else {
        panic!("another request")
    };
    Some((sets.map(|sets| sets.iter().map(|set| set[0].clone()).collect()), paused == Some(true)))
}

/// Cordons nodes. Returns the pods that may be evicted, and why any drain waits.
fn drain(sets: &mut Sets, names: &[&str]) -> (Vec<usize>, String) {
    let mut hosts = hosts();
    for host in hosts.iter_mut().filter(|host| names.contains(&host.name.as_str())) {
        host.departure = Departure::Cordoned;
        sets.on_node(&host.name).into_iter().for_each(|at| server(sets, at).departure = Departure::Cordoned);
    }
    let data = Data { listing: &Listing::Nodes(Vec::new()), report: None, volumes: &[], pvs: None };
    let decision = drains::decide(&hosts, data, sets, Timestamp::UNIX_EPOCH);
    (decision.evictable, decision.drains.into_iter().filter_map(|drain| drain.message).collect())
}

#[test]
fn a_setting_that_cannot_work_is_refused_with_its_reason() {
    let check = |metadata: Value, set_size: Option<usize>, main: usize| {
        let cluster =
            Cluster::new("hf", serde_json::from_value(json!({"metadata": metadata})).expect("a spec"));
        request::further_sets(&cluster, Present { set_size, main }).map_err(|blocked| blocked.message)
    };
    for (metadata, set_size, main, expected) in [
        (json!({}), Some(3), 3, Ok(0)),
        (json!({"servers": 3}), None, 1, Ok(0)),
        (json!({"servers": 48}), None, 3, Ok(15)),
        (json!({"servers": 10, "replicas": 5}), Some(5), 5, Ok(1)),
        // The way to another size leads through one set.
        (json!({"servers": 5, "replicas": 5}), Some(3), 3, Ok(0)),
        (json!({"servers": 10, "replicas": 5}), Some(3), 3, Err("cannot change")),
        (json!({"servers": 6}), None, 1, Err("3 eligible nodes")),
        (json!({"servers": 7}), None, 3, Err("multiple")),
        (json!({"servers": 51}), None, 3, Err("multiple")),
        (json!({"servers": 0}), None, 3, Err("multiple")),
        (json!({"servers": 4, "replicas": 1}), None, 1, Err("multiple")),
    ] {
        match (check(metadata.clone(), set_size, main), expected) {
            (Err(message), Err(part)) => assert!(message.contains(part), "{metadata}: {message}"),
            (found, expected) => assert_eq!(found.ok(), expected.ok(), "{metadata}"),
        }
    }
    let stretched =
        json!({"metadata": {"servers": 10}, "stretch": {"zones": ["a", "b"], "witnessZone": "c"}});
    let cluster = Cluster::new("hf", serde_json::from_value(stretched).expect("a spec"));
    let refused = request::further_sets(&cluster, Present { set_size: None, main: 5 }).expect_err("refused");
    assert!(refused.message.contains("stretch"), "{refused:?}");
}

#[test]
fn sets_share_a_node_only_if_none_is_free() {
    for (names, expected) in [(&APART[..], "d e f"), (&APART[..4], "d a b"), (&APART[..3], "a b c")] {
        let (nodes, mut hostnames) =
            (names.iter().copied().map(node).collect::<Vec<_>>(), vec!["a", "b", "c"]);
        let candidates: Vec<&Node> = nodes.iter().collect();
        for ordinal in 3..6 {
            let mut pvs = ReplicaVolumes::on_nodes(&hostnames);
            pvs.set_size = Some(3);
            let open = pvs.candidates_for(&Cluster::default(), ordinal, &candidates);
            let chosen = nodes::choose(&open, &pvs.nodes_of_set(ordinal)).expect("a node");
            hostnames.extend(names.iter().filter(|name| **name == chosen));
        }
        assert_eq!(hostnames[3..].join(" "), expected);
        assert!(!volumes(&hostnames).has_temporary(), "that is no relocation");
    }
    assert_eq!([[0, 3], [3, 5]].map(|lost| volumes(&APART).is_majority_of_a_set(&lost)), [false, true]);
}

#[tokio::test]
async fn pods_that_share_a_node_are_bound_at_once() {
    assert_eq!(observe_with(&SHARED, &report(2), 1, &[0, 3]).await.next(), [Step::Bind(0), Step::Bind(3)]);
    assert_eq!(observe_with(&APART, &report(2), 1, &[0, 3]).await.next(), []);
}

#[tokio::test]
async fn new_sets_are_started_first_and_then_sent_to_the_leader() {
    let one = observe(&APART[..3], &report(1), 0).await;
    assert_eq!((one.next(), sent(&one)), (vec![], None));
    let asked = Sets { wanted: Some(2), ..one };
    assert_eq!((asked.next(), sent(&asked)), (vec![Step::Extend(9)], None));
    assert_eq!(Sets { wanted: Some(3), ..asked.clone() }.next(), [], "there are only three partitions");
    assert_eq!(Sets { may_extend: false, ..asked }.next(), []);
    let mut old = report(1);
    old["metadata"]["feature_level"] = json!(2);
    assert_eq!(observe(&APART[..3], &old, 1).await.next(), []);

    assert_eq!(sent(&observe_with(&APART, &report(1), 1, &[5]).await), None);
    // This is also the state after a restore or a recovery, which empty the table.
    let started = observe(&APART, &report(1), 1).await;
    assert_eq!((started.next(), sent(&started)), (vec![], Some((Some(vec!["s3".into()]), false))));
    assert!(request::progress(&started).is_some());
    let done = observe(&APART, &report(2), 1).await;
    assert_eq!((done.next(), sent(&done), request::progress(&done).is_some()), (vec![], None, false));
}

#[tokio::test]
async fn a_set_is_emptied_before_its_pods_stop() {
    let full = observe(&APART, &report(2), 0).await;
    assert_eq!((full.next(), sent(&full)), (vec![], Some((Some(vec![]), false))));
    let refused = Sets { wanted: None, ..full };
    assert_eq!((refused.next(), sent(&refused)), (vec![], None));

    let mut leaving = report(2);
    listed(&mut leaving)["servers"]["sets"][1]["leaving"] = json!(true);
    let emptying = observe(&APART, &leaving, 0).await;
    assert_eq!((emptying.next(), sent(&emptying)), (vec![], None));
    let reversed = observe_with(&APART, &leaving, 1, &[4]).await;
    assert_eq!(sent(&reversed), Some((Some(vec!["s3".into()]), false)));

    let mut unlisted = report(1);
    listed(&mut unlisted)["partitions"][1]["replicas"] = members([0, 1, 5]);
    assert_eq!(observe(&APART, &unlisted, 0).await.next(), [], "a partition still has a voter there");
    assert_eq!(observe_with(&APART, &report(1), 0, &[3, 4, 5]).await.next(), [Step::Retire(3)]);
    assert_eq!(Sets { table: None, ..observe(&APART, &report(1), 0).await }.next(), []);
}

#[tokio::test]
async fn a_lost_server_is_replaced_only_while_its_own_set_has_a_quorum() {
    let next = async |report: &Value, lost: &[usize]| {
        let mut sets = observe(&APART, report, 1).await;
        lost.iter().for_each(|ordinal| server(&mut sets, *ordinal).host = NodeState::Deleted);
        sets.next()
    };
    let mut away = report(2);
    listed(&mut away)["partitions"][1]["replicas"][1]["state"] = json!("away");
    assert_eq!(next(&away, &[4]).await, [Step::Replace(4)]);
    listed(&mut away)["partitions"][2]["state"] = json!("unavailable");
    assert_eq!(next(&away, &[4]).await, [Step::Replace(4)], "that partition is on set 0");
    listed(&mut away)["partitions"][1]["state"] = json!("unavailable");
    assert_eq!(next(&away, &[4, 5]).await, []);
    assert_eq!(observe(&APART[..3], &report(2), 1).await.next(), [], "empty pods cannot replace a lost set");
    assert_eq!(
        next(&report(1), &[4, 5]).await,
        [Step::Replace(4)],
        "a set without partitions needs no quorum"
    );
}

#[tokio::test]
async fn a_server_is_as_its_worst_partition_sees_it() {
    let mut report = report(2);
    let all = &mut listed(&mut report)["partitions"];
    (all[2]["set"], all[2]["replicas"]) = (json!(1), members([3, 4, 5]));
    all[1]["replicas"][1]["behind"] = json!(5_000);
    all[2]["replicas"][2]["state"] = json!("learns");
    let mut sets = observe(&APART, &report, 1).await;
    let seen: Vec<_> = sets.further[0].replicas.iter().map(|one| (one.state, one.behind)).collect();
    assert_eq!(
        seen,
        [(MemberState::Leads, Some(0)), (MemberState::Follows, Some(5_000)), (MemberState::Learns, Some(0))]
    );
    let (evictable, why) = drain(&mut sets, &["d"]);
    assert!(evictable.is_empty() && why.contains("replica 4 on e is not in sync"), "{why}");
}

#[tokio::test]
async fn a_drain_asks_each_set_of_its_node() {
    for (hostnames, cordoned, expected) in [
        (APART, &["a", "d"][..], &[0, 3][..]),
        (APART, &["d", "e"], &[3]),
        (SHARED, &["b"], &[1, 4]),
        (SHARED, &["a", "b"], &[0, 3]),
    ] {
        let mut sets = observe(&hostnames, &report(2), 1).await;
        assert_eq!(drain(&mut sets, cordoned).0, expected, "{cordoned:?} of {hostnames:?}");
        assert_eq!(sent(&sets), Some((None, true)));
    }
    let mut paused = report(2);
    listed(&mut paused)["servers"]["paused"] = json!(true);
    assert_eq!(sent(&observe(&APART, &paused, 1).await), Some((None, false)));
}

#[tokio::test]
async fn the_two_sets_of_a_moving_partition_count_as_one() {
    let mut lagging = moving(true);
    listed(&mut lagging)["partitions"][2]["replicas"][2]["behind"] = json!(5_000);
    for (hostnames, report, cordoned, expected, reason) in [
        (APART, moving(false), &["a"][..], &[][..], "not paused yet"),
        (APART, moving(true), &["a"], &[0], ""),
        (APART, moving(true), &["a", "f"], &[0], "partition 2 is moving"),
        (APART, lagging, &["a"], &[], "partition 2 is moving"),
        (SHARED, moving(true), &["c"], &[], "partition 2 is moving"),
    ] {
        let (evictable, why) = drain(&mut observe(&hostnames, &report, 1).await, cordoned);
        assert!(evictable == expected && why.contains(reason), "{cordoned:?}: {evictable:?}, {why}");
    }
    let mut sets = observe(&APART, &moving(true), 1).await;
    server(&mut sets, 4).is_volume_deleted = true;
    assert_eq!(sets.next(), [Step::Replace(4)]);
    server(&mut sets, 1).host = NodeState::NotReady(5);
    assert_eq!(sets.next(), []);
}

#[tokio::test]
async fn an_update_pauses_the_moves_and_takes_one_pod_at_a_time_with_set_0_last() {
    let outdated = async |report: &Value| {
        let mut sets = observe(&APART, report, 1).await;
        (0..6).for_each(|ordinal| server(&mut sets, ordinal).pod.as_mut().expect("a pod").is_updated = false);
        sets
    };
    let unpaused = outdated(&moving(false)).await;
    assert_eq!((unpaused.next(), sent(&unpaused)), (vec![], Some((None, true))));
    assert!(unpaused.update_waiting().is_some_and(|waiting| waiting.why.contains("not paused")));

    let (mut sets, mut order) = (outdated(&report(2)).await, Vec::new());
    while let [Step::Recreate(ordinal)] = sets.next()[..] {
        order.push(ordinal);
        let pod = server(&mut sets, ordinal).pod.as_mut().expect("a pod");
        (pod.is_updated, pod.is_ready) = (true, false);
        assert_eq!(sets.next(), [], "pod {ordinal} is starting");
        server(&mut sets, ordinal).pod.as_mut().expect("a pod").is_ready = true;
    }
    assert_eq!(order, [4, 5, 3, 1, 2, 0]);
}
