use k8s_api::{Cluster, ClusterPhase, ClusterStatus, DrainStatus, Metadata};
use kube::api::ObjectMeta;
use status::{DiskState, UpState};
use uuid::Uuid;

use super::{Blocked, Observed, of};
use crate::cluster::nodes::NodeState;
use crate::cluster::observe::{PodProblem, Rollout, Waiting};
use crate::cluster::replicas::{Group, Member, MemberState, Replica};
use crate::cluster::report::{Data, Disk, Placement, Report};

fn cluster() -> Cluster {
    let metadata =
        ObjectMeta { name: Some("hf".into()), namespace: Some("storage".into()), ..ObjectMeta::default() };
    Cluster { metadata, ..Cluster::default() }
}

fn set(name: &str, wanted: i32, ready: i32) -> Rollout {
    let (there, updated) = (wanted, wanted);
    Rollout {
        name: name.into(),
        exists: true,
        is_foreign: false,
        wanted,
        there,
        updated,
        ready,
        is_observed: true,
        ..Rollout::default()
    }
}

/// Replicas of the metadata on these nodes; the first one leads.
fn group(nodes: &[&str]) -> Group {
    let state = |number| if number == 0 { MemberState::Leads } else { MemberState::Follows };
    let replica = |(number, node): (usize, &&str)| Replica {
        number,
        node: Some((*node).to_owned()),
        state: state(number),
        behind: Some(0),
        ..Replica::default()
    };
    let member = |number| Member { number: Some(number), state: state(number), ..Member::default() };
    Group {
        replicas: nodes.iter().enumerate().map(replica).collect(),
        members: (0..nodes.len()).map(member).collect(),
        wanted: nodes.len(),
        is_initialized: true,
        ..Group::default()
    }
}

/// Three nodes that serve.
fn serving() -> Observed {
    let disk = |node: &str| Disk {
        node: Some(node.into()),
        class: None,
        state: Some(DiskState::Ok),
        data_bytes: 10 << 30,
        free_bytes: 9 << 30,
        ..Disk::default()
    };
    let report = Report {
        version: "1.2.3".into(),
        state: UpState::Ready,
        disks: ["a", "b", "c"].map(disk).into(),
        why: None,
        problems: Vec::new(),
        data: Data::default(),
        metadata: None,
        placement: Placement::default(),
        bucket: None,
        sizing: None,
    };
    Observed {
        id: Some(Uuid::from_u128(7)),
        sets: group(&["a"]).into(),
        is_initialized: true,
        report: Some(report),
        rollouts: vec![set("hf-metadata", 1, 1), set("hf-agent", 3, 3), set("hf-client", 3, 3)],
        ..Observed::default()
    }
}

fn says(observed: &Observed) -> (ClusterPhase, String, Option<String>) {
    let status = of(&cluster(), observed);
    assert!(status.conditions[1..].iter().all(|one| ["Reconciling", "Stalled"].contains(&&*one.r#type)));
    assert_eq!(Some(&status.conditions[0].message), status.message.as_ref());
    (status.phase, status.message.expect("it always says something"), status.next_action)
}

#[test]
fn a_cluster_that_serves_says_what_it_has_and_what_it_lacks() {
    let status = of(&cluster(), &serving());
    assert_eq!(status.phase, ClusterPhase::Ready);
    assert_eq!((status.nodes.as_deref(), status.redundancy.as_deref()), (Some("3/3"), Some("replica:3")));
    assert_eq!((status.capacity.as_deref(), status.used.as_deref()), (Some("30.0 GiB"), Some("3.0 GiB")));
    assert!(status.message.expect("a message").contains("only on a,"));
    assert_eq!((status.conditions[0].status.as_str(), status.next_action), ("True", None));
}

#[test]
fn a_cluster_is_degraded_while_enforcement_cannot_begin_by_itself() {
    for (wait, expected) in [
        (None, ClusterPhase::Ready),
        (Some("level"), ClusterPhase::Ready),
        (Some("audit"), ClusterPhase::Ready),
        (Some("refusals"), ClusterPhase::Degraded),
    ] {
        let mut observed = serving();
        let metadata = serde_json::json!({"node_access": {"mode": "audit", "enforcement_waits_for": wait}});
        observed.report.as_mut().expect("a report").metadata =
            serde_json::from_value(metadata).expect("metadata");
        assert_eq!(of(&cluster(), &observed).phase, expected, "{wait:?}");
    }
}

#[test]
fn the_status_shows_the_partitions_in_use() {
    let mut cluster = cluster();
    let with = |cluster: &Cluster, count, wanted| {
        let mut observed = serving();
        let metadata = crate::cluster::partitions::tests::report(count, wanted, &[]).metadata;
        observed.report.as_mut().expect("a report").metadata = metadata;
        let status = of(cluster, &observed);
        (status.phase, status.conditions[0].reason.clone(), status.metadata_partitions)
    };
    assert_eq!(with(&cluster, 1, 1), (ClusterPhase::Ready, "Serving".to_owned(), Some(1)));
    assert_eq!(with(&cluster, 1, 2), (ClusterPhase::Updating, "AddingPartitions".to_owned(), Some(1)));
    assert_eq!(with(&cluster, 2, 2), (ClusterPhase::Degraded, "PartitionAway".to_owned(), Some(2)));
    cluster.spec.metadata = Some(Metadata { partitions: Some(4), ..Metadata::default() });
    assert_eq!(with(&cluster, 1, 1), (ClusterPhase::Updating, "AddingPartitions".to_owned(), Some(1)));
}

#[test]
fn a_not_ready_node_degrades_the_cluster_only_if_it_holds_data() {
    let with = |node: &str, ready: i32| {
        let mut observed = serving();
        observed.rollouts[1] = Rollout { away: [node.to_owned()].into(), ..set("hf-agent", ready, ready) };
        observed
    };
    let summary = |observed: &Observed| {
        let status = of(&cluster(), observed);
        (status.phase, status.nodes.expect("nodes"))
    };
    assert_eq!(summary(&with("without-a-disk", 3)), (ClusterPhase::Ready, "3/3".into()));
    let mut observed = with("c", 2);
    assert_eq!(summary(&observed), (ClusterPhase::Degraded, "2/3".into()));
    assert!(says(&observed).1.contains("storage node c is NotReady"));
    observed.rollouts[1].waiting = Some(Waiting { why: "of the data".into(), next: None });
    assert!(says(&observed).1.contains("; the update is waiting, because of the data; see docs/"));
    (observed.rollouts[1].waiting, observed.maintenance.empty_nodes) = (None, vec!["c".into()]);
    assert_eq!(summary(&observed), (ClusterPhase::Ready, "2/2".into()));
}

#[test]
fn a_waiting_update_appends_nothing_to_a_command() {
    let mut observed = serving();
    observed.problems = vec![PodProblem {
        of: "hf-agent".into(),
        node: None,
        reason: "FailedCreate".into(),
        message: "pods \"x\" is forbidden: violates PodSecurity \"restricted:latest\"".into(),
    }];
    let mut agents = set("hf-agent", 3, 2);
    agents.waiting = Some(Waiting { why: "of the data".into(), next: Some("wait".into()) });
    observed.rollouts[1] = agents;
    let (_, message, next) = says(&observed);
    assert!(next.as_deref().is_some_and(|next| next.ends_with("/enforce=privileged")), "{next:?}");
    assert!(message.ends_with("of the data; see docs/operate/upgrade.md#what-an-update-waits-for"));
}

#[test]
fn unmanaged_volumes_stay_in_the_status_while_they_cannot_be_listed() {
    let mut cluster = cluster();
    cluster.status = Some(of(&cluster, &Observed { unmanaged: Some(vec!["a".into()]), ..serving() }));
    assert_eq!(of(&cluster, &serving()).unmanaged_volumes, ["a"]);
}

#[test]
fn what_is_wrong_comes_with_what_helps() {
    let problem = |reason: &str, message: &str| PodProblem {
        of: "hf-agent-x".into(),
        node: Some("b".into()),
        reason: reason.into(),
        message: message.into(),
    };
    let with = |problem: PodProblem| Observed {
        report: None,
        is_initialized: false,
        problems: vec![problem],
        ..serving()
    };
    for (observed, phase, message, next) in [
        (
            with(problem("ErrImagePull", "no such image")),
            ClusterPhase::Creating,
            "no such image",
            "your registry",
        ),
        (
            with(problem(
                "FailedCreate",
                "pods \"x\" is forbidden: violates PodSecurity \"restricted:latest\"",
            )),
            ClusterPhase::Creating,
            "forbidden",
            "kubectl label --overwrite namespace storage pod-security.kubernetes.io/enforce=privileged",
        ),
        (
            with(problem("CrashLoopBackOff", "no room")),
            ClusterPhase::Creating,
            "on b: CrashLoopBackOff: no room",
            "logs hf-agent-x",
        ),
        (
            Observed {
                blocked: Some(Blocked { reason: "NoNode", message: "no place".into(), next: "label".into() }),
                ..Observed::default()
            },
            ClusterPhase::Pending,
            "no place",
            "label",
        ),
    ] {
        let (is, says, helps) = says(&observed);
        assert_eq!(is, phase, "{says}");
        assert!(says.contains(message), "{says}");
        assert!(helps.expect("something to do").contains(next));
    }
}

#[test]
fn less_than_everything_is_told_and_still_serves() {
    let with = |change: fn(&mut Report)| {
        let mut observed = serving();
        change(observed.report.as_mut().expect("a report"));
        observed
    };
    let away = with(|report| report.disks[2].state = Some(DiskState::Away));
    assert_eq!(says(&away).1, "2 of 3 storage nodes are available");
    let copying = with(|report| report.data = Data { at_risk: true, ..Data::default() });
    assert!(says(&copying).1.contains("being rebuilt"));
    let updating = Observed { rollouts: vec![set("hf-agent", 3, 2)], ..serving() };
    assert_eq!(says(&updating).0, ClusterPhase::Updating);
    for observed in [away, copying, updating] {
        assert_eq!(of(&cluster(), &observed).conditions[0].status, "True");
    }
    let lost = Observed { report: None, ..serving() };
    let status = of(&cluster(), &lost);
    assert_eq!((status.phase, status.conditions[0].status.as_str()), (ClusterPhase::Degraded, "False"));
}

#[test]
fn a_spec_that_cannot_be_had_is_told_and_what_serves_goes_on() {
    let blocked = || Some(Blocked { reason: "NoNode", message: "no place".into(), next: "label".into() });
    for (observed, phase, is_ready) in [
        (Observed { blocked: blocked(), ..Observed::default() }, ClusterPhase::Pending, "False"),
        (Observed { blocked: blocked(), ..serving() }, ClusterPhase::Degraded, "True"),
    ] {
        let status = of(&cluster(), &observed);
        assert_eq!((status.phase, status.conditions[0].status.as_str()), (phase, is_ready));
        assert_eq!(
            (status.message.as_deref(), status.next_action.as_deref()),
            (Some("no place"), Some("label"))
        );
    }
}

#[test]
fn deployment_tools_learn_whether_the_spec_is_reached() {
    let blocked = Some(Blocked { reason: "NoNode", message: "no place".into(), next: "label".into() });
    let without_a_disk = |mut observed: Observed| {
        observed.report.as_mut().expect("a report").disks[2].state = Some(DiskState::Away);
        observed.report.as_mut().expect("a report").state = UpState::ReadOnly;
        observed
    };
    let updating = || Observed { rollouts: vec![set("hf-agent", 3, 2)], ..serving() };
    let mut cluster = cluster();
    for (observed, wanted) in [
        (Observed::default(), "Ready=False Reconciling=True"),
        (serving(), "Ready=True"),
        (updating(), "Ready=True Reconciling=True"),
        (without_a_disk(updating()), "Ready=True Reconciling=True"),
        (Observed { blocked, ..updating() }, "Ready=True Stalled=True"),
        (without_a_disk(serving()), "Ready=True"),
    ] {
        let status = of(&cluster, &observed);
        let states: Vec<String> =
            status.conditions.iter().map(|one| format!("{}={}", one.r#type, one.status)).collect();
        assert_eq!(states.join(" "), wanted);
        cluster.status = Some(status);
    }
}

#[test]
fn more_copies_than_nodes_are_told_with_both_numbers() {
    let mut cluster = cluster();
    cluster.spec.redundancy = Some("replica:4".into());
    for (has_volumes, phase) in [(false, ClusterPhase::Pending), (true, ClusterPhase::Degraded)] {
        let status = of(&cluster, &Observed { has_volumes, ..serving() });
        assert_eq!(status.phase, phase);
        let text = status.message.expect("a message");
        assert!(text.contains("4 copies") && text.contains("there are 3 storage nodes"), "{text}");
        assert!(status.next_action.expect("something to do").contains("replica:3 or lower"));
    }
    cluster.spec.redundancy = Some("replica:3".into());
    assert_eq!(of(&cluster, &serving()).phase, ClusterPhase::Ready);
}

#[test]
fn a_device_that_holds_something_is_named_whether_or_not_others_serve() {
    let why = "a disk of b is not taken: /dev/sdx: it holds something else";
    for (disks, phase) in [(3, ClusterPhase::Degraded), (0, ClusterPhase::Creating)] {
        let mut observed = serving();
        let report = observed.report.as_mut().expect("a report");
        report.why = Some(why.into());
        report.disks.truncate(disks);
        let (is, message, next) = says(&observed);
        assert_eq!((is, message.as_str()), (phase, why));
        assert!(next.expect("something to do").contains("rollout restart daemonset hf-agent"));
    }
}

#[test]
fn a_refused_disk_is_recognized_by_its_code() {
    use ::status::problem::{Code, Problem};
    for (code, has_advice) in [(Code::DiskRefused, true), (Code::DataAtRisk, false)] {
        let mut observed = serving();
        let report = observed.report.as_mut().expect("a report");
        (report.why, report.problems) = (Some("any words".into()), vec![Problem::new(code, "any words")]);
        assert_eq!(says(&observed).2.is_some(), has_advice, "{code:?}");
    }
}

#[test]
fn disks_that_fill_up_are_told_before_writes_fail() {
    let with = |free: u64| {
        let mut observed = serving();
        observed
            .report
            .iter_mut()
            .flat_map(|report| &mut report.disks)
            .for_each(|disk| disk.free_bytes = free);
        says(&observed)
    };
    assert_eq!(with(2 << 30).0, ClusterPhase::Ready);
    let (phase, message, next) = with(1 << 30);
    assert!(phase == ClusterPhase::Ready && message.contains("10%") && next.is_some(), "{message}");
    assert_eq!(with(1 << 28).0, ClusterPhase::Degraded);
}

#[test]
fn a_cluster_that_lacks_the_kms_of_its_volumes_is_degraded() {
    let missing = Blocked { reason: "NoKms", message: "no KMS".into(), next: "set it".into() };
    let said = says(&Observed { missing_kms: Some(missing), ..serving() });
    assert_eq!(said, (ClusterPhase::Degraded, "no KMS".to_owned(), Some("set it".to_owned())));
}

#[test]
fn old_definitions_are_told_with_what_they_lack() {
    let observed = Observed { unknown_fields: vec!["Cluster.spec.new".into()], ..serving() };
    let (phase, message, next) = says(&observed);
    assert_eq!(phase, ClusterPhase::Degraded);
    assert!(message.contains("Cluster.spec.new") && next.expect("a command").contains("crds.yaml"));
}

#[test]
fn copies_follow_the_nodes_also_after_the_first_volume() {
    let mut cluster = cluster();
    cluster.status = Some(ClusterStatus { redundancy: Some("replica:1".into()), ..ClusterStatus::default() });
    let redundancy =
        |cluster: &Cluster, has_volumes| of(cluster, &Observed { has_volumes, ..serving() }).redundancy;
    assert_eq!(redundancy(&cluster, false).as_deref(), Some("replica:3"));
    assert_eq!(redundancy(&cluster, true).as_deref(), Some("replica:3"));
    cluster.spec.redundancy = Some("replica:2".into());
    assert_eq!(redundancy(&cluster, true).as_deref(), Some("replica:2"));
}

#[test]
fn a_ready_cluster_says_that_its_metadata_is_weaker_than_its_data() {
    let mut observed = serving();
    let survival = serde_json::json!({"data_copies": 2, "metadata_copies": 1, "crowded_zone": {"name": "a", "voters": 1}});
    observed.report.as_mut().expect("a report").placement.survival =
        serde_json::from_value(survival).expect("valid");
    let message = of(&cluster(), &observed).message.unwrap_or_default();
    assert!(message.contains("the metadata has only one copy; zone a has the only"), "{message}");
}

#[test]
fn replicas_are_told_with_who_leads_and_who_is_away() {
    let three = || Observed { sets: group(&["a", "b", "c"]).into(), ..serving() };
    let status = of(&cluster(), &three());
    assert_eq!((status.phase, status.metadata.as_deref()), (ClusterPhase::Ready, Some("3/3")));
    assert_eq!(
        status.message.as_deref(),
        Some("serving; metadata is on a, b and c and tolerates one node failure")
    );
    let text: Vec<_> =
        status.metadata_replicas.iter().map(|one| format!("{} {}", one.pod, one.state)).collect();
    assert_eq!(text, ["hf-metadata-0 leads", "hf-metadata-1 follows", "hf-metadata-2 follows"]);

    let lose = |observed: &mut Observed, number: usize| {
        let replica = &mut observed.sets.main.replicas[number];
        (replica.state, replica.host) = (MemberState::Away, NodeState::NotReady(9));
        observed.sets.main.members[number].state = MemberState::Away;
    };
    let mut one = three();
    lose(&mut one, 1);
    let status = of(&cluster(), &one);
    assert_eq!((status.phase, status.metadata.as_deref()), (ClusterPhase::Degraded, Some("2/3")));
    assert_eq!(status.conditions[0].status, "True");
    assert!(
        status
            .message
            .expect("a message")
            .contains("on b is unavailable; another failure will block file operations")
    );
    assert!(status.next_action.expect("something to do").contains("kubectl delete node b"));

    let mut two = Observed { report: None, ..three() };
    lose(&mut two, 1);
    lose(&mut two, 2);
    two.sets.main.members.clear();
    let (phase, message, next) = says(&two);
    assert_eq!(phase, ClusterPhase::Degraded);
    assert!(message.contains("2 of 3 replicas") && message.contains("(b and c)"), "{message}");
    assert!(next.expect("a way out").contains("docs/troubleshooting.md#lost-metadata-quorum"));
}

#[test]
fn replicas_that_come_or_cannot_be_had_are_told() {
    let mut observed = serving();
    observed.sets.main.wanted = 3;
    let (phase, message, _) = says(&observed);
    assert_eq!(phase, ClusterPhase::Updating);
    assert!(message.contains("from 1 to 3 voting replicas"), "{message}");
    let mut cluster = cluster();
    cluster.spec.metadata = Some(Metadata { replicas: Some(3), ..Metadata::default() });
    let status = of(&cluster, &serving());
    assert_eq!((status.phase, status.conditions[0].status.as_str()), (ClusterPhase::Degraded, "True"));
    assert!(status.message.expect("a message").contains("spec.metadata.replicas is 3"));
    assert!(status.next_action.expect("something to do").contains("replicas to 1"));
}

#[test]
fn a_cluster_with_unavailable_data_is_not_ready() {
    let with = |state| {
        let mut observed = serving();
        observed.report.as_mut().expect("a report").state = state;
        let ready = of(&cluster(), &observed).conditions.remove(0);
        format!("{} {}", ready.status, ready.reason)
    };
    assert_eq!(with(UpState::Failed), "False DataUnavailable");
    assert_eq!(with(UpState::ReadOnly), "True NotReady");
}

#[test]
fn an_unavailable_volume_with_one_copy_leaves_the_cluster_ready_unless_that_is_the_default() {
    let with = |copies, default: Option<&str>| {
        let (mut cluster, mut observed) = (cluster(), serving());
        cluster.spec.redundancy = default.map(str::to_owned);
        let report = observed.report.as_mut().expect("a report");
        (report.state, report.data.copies) = (UpState::Failed, copies);
        let status = of(&cluster, &observed);
        assert_eq!(
            (status.phase, status.conditions[0].reason.as_str()),
            (ClusterPhase::Degraded, "DataUnavailable")
        );
        status.conditions[0].status.clone()
    };
    assert_eq!([with(1, None), with(3, None), with(1, Some("replica:1"))], ["True", "False", "False"]);
}

#[test]
fn the_default_follows_the_nodes_again_after_stretch_mode() {
    let after_stretch = |nodes| {
        let (mut cluster, mut observed) = (cluster(), serving());
        cluster.status =
            Some(ClusterStatus { redundancy: Some("replica:4".into()), ..ClusterStatus::default() });
        (observed.has_volumes, observed.rollouts[1]) = (true, set("hf-agent", nodes, nodes));
        of(&cluster, &observed).redundancy.expect("a default")
    };
    assert_eq!([0, 2, 4].map(after_stretch), ["replica:4", "replica:2", "replica:3"]);
}

#[test]
fn drains_and_jobs_are_shown() {
    let (mut cluster, mut observed) = (cluster(), serving());
    let drain = DrainStatus { node: "b".into(), message: Some("why".into()), ..DrainStatus::default() };
    observed.maintenance.drains = Some(vec![drain.clone()]);
    observed.report.as_mut().expect("a report").placement.jobs.push(crate::progress::tests::job());
    let states = |status: &ClusterStatus| -> Vec<String> {
        status.conditions.iter().map(|one| format!("{} {}", one.r#type, one.status)).collect()
    };
    let status = of(&cluster, &observed);
    assert_eq!(status.message.as_deref(), Some("the drain of b is waiting: why"));
    assert_eq!(states(&status), ["Ready True", "DrainWaiting True"]);
    assert!(status.next_action.as_ref().expect("a way out").ends_with("node b holdfast.io/allow-drain=true"));
    assert_eq!((status.jobs[0].kind.as_str(), status.jobs[0].target.as_deref()), ("redundancy", Some("a")));
    cluster.status = Some(status);
    observed.maintenance.drains = Some(vec![DrainStatus { allowed: true, ..drain }]);
    let status = of(&cluster, &observed);
    assert_eq!(status.message.as_deref(), Some("the drain of b is allowed with a warning: why"));
    assert_eq!(states(&status), ["Ready True", "DrainWaiting False"]);
}

#[test]
fn data_in_memory_keeps_only_a_new_cluster_from_being_ready() {
    use status::problem::{Code, Problem};
    for (has_volumes, phase, ready) in
        [(false, ClusterPhase::Pending, "False"), (true, ClusterPhase::Degraded, "True")]
    {
        let mut observed = Observed { has_volumes, ..serving() };
        let report = observed.report.as_mut().expect("a report");
        (report.why, report.problems) =
            (Some("in memory".into()), vec![Problem::new(Code::VolatileStorage, "in memory")]);
        let status = of(&cluster(), &observed);
        assert_eq!((status.phase, status.conditions[0].status.as_str()), (phase, ready));
    }
}

#[test]
fn an_upgraded_cluster_in_memory_stays_ready_without_volumes() {
    use status::problem::{Code, Problem};
    let (mut cluster, newest) = (cluster(), types::FEATURE_LEVEL);
    for (level, left) in [(newest - 1, Some(3600)), (newest, None)] {
        let mut observed = Observed { has_volumes: false, ..serving() };
        let report = observed.report.as_mut().expect("a report");
        let levels =
            serde_json::json!({"feature_level": level, "supported_level": newest, "rollback_seconds": left});
        report.metadata = serde_json::from_value(levels).expect("the levels");
        (report.why, report.problems) =
            (Some("in memory".into()), vec![Problem::new(Code::VolatileStorage, "in memory")]);
        let status = of(&cluster, &observed);
        assert_eq!((status.phase, status.conditions[0].status.as_str()), (ClusterPhase::Degraded, "True"));
        cluster.status = Some(status);
    }
}

#[test]
fn an_update_names_the_replica_that_it_waits_for() {
    let mut observed = Observed { sets: crate::cluster::replicas::tests::healthy(3).into(), ..serving() };
    observed.sets.main.replicas[0].pod.as_mut().expect("a pod").is_updated = false;
    observed.sets.main.replicas[2].lag =
        Some(status::lag::ReplicaLag { state: status::lag::LagState::Receiving, seconds: 600, transfers: 1 });
    let (_, message, next) = says(&observed);
    assert!(
        message.ends_with("because metadata replica 2 is receiving all rows (behind for 10 min)"),
        "{message}"
    );
    assert_eq!(next, None);
}

#[test]
fn disk_files_that_can_be_enlarged_come_with_the_value_to_raise() {
    for (full, free_bytes, phase) in
        [(1, 1 << 30, ClusterPhase::Ready), (3, 1 << 30, ClusterPhase::Ready), (3, 0, ClusterPhase::Degraded)]
    {
        let mut observed = serving();
        let (report, problem) =
            (observed.report.as_mut().expect("a report"), status::disk_file::problem("it", 16));
        (report.why, report.problems) = (Some(problem.message.clone()), vec![problem]);
        report.disks[..full].iter_mut().for_each(|disk| disk.free_bytes = free_bytes);
        let (actual, _, next) = says(&observed);
        assert_eq!(actual, phase);
        assert!(next.expect("advice").contains("cluster.storage.directory.size to 16Gi"));
    }
}
