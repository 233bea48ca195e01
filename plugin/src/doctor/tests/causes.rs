//! One event is one finding, and independent events stay apart.

use ::doctor::kubernetes::PodProblem;
use serde_json::json;
use status::damage::Condition;
use status::finding::{Finding, Listing};
use status::members::{Member, MemberRole};
use status::overview::{Health, Platform};
use status::problem::{Code, Problem};
use status::volume_backup::PlanState;
use status::{DiskState, ReplicaState, UpState};

use super::{NODES, World, faults, for_people, parsed};

/// The starts of all summaries on Kubernetes, and the event.
type Event = (&'static [&'static str], fn(&mut World));

const EVENTS: &[Event] = &[
    (&["node n1 is down (no answer for 40 s)"], |w| turn_off(w, 1)),
    (&["node n1 is down"], |w| {
        turn_off(w, 1);
        strand(w, "n1");
        (w.kubernetes.nodes[1].is_ready, w.scrub().skipped_disks) = (false, 1);
    }),
    // It had the leader, whose successor has never heard from it.
    (&["node n1 is down"], |w| {
        turn_off(w, 1);
        w.overview.nodes[1].members.clear();
    }),
    (&["node n1 is down"], |w| {
        turn_off(w, 1);
        let client = w.overview.nodes[1].members[0].clone();
        w.overview.nodes[1].members.push(Member { role: MemberRole::Replicator, ..client });
        let backups = faults::backups(w);
        (backups.worker, backups.plans[0].overdue) = (None, true);
    }),
    (&["the agent on node n2 is down"], |w| {
        stop_agent(w, 2);
        strand(w, "n2");
        w.mount().oldest_request_seconds = 30;
    }),
    (&["the metadata replica on node n2 is down"], |w| {
        w.metadata().replicas[2].state = ReplicaState::Away;
        let next_action = "kubectl logs".into();
        w.pod("metadata-2").problem = Some(PodProblem { next_action, ..Default::default() });
    }),
    (&["disk 00000000-0000-0000-0000-000000000002 on n2 has failed"], |w| {
        lose_disk(w, 2, DiskState::Failed);
        strand(w, "n2");
    }),
    (&["disk 00000000-0000-0000-0000-000000000002 on n2 hangs"], |w| {
        lose_disk(w, 2, DiskState::Away);
        w.report().disks[2].hung = true;
    }),
    (&["the metadata disk on n1"], |w| {
        let replica = &mut w.metadata().replicas[1];
        (replica.state, replica.disk) = (ReplicaState::Away, parsed(json!({"node": "n1", "state": "hung"})));
    }),
    (&["zone west is down"], turn_off_west),
    (&["zone west does not respond"], |w| {
        turn_off_west(w);
        let east =
            json!({"name": "east", "nodes": 2, "nodes_online": 2, "replicas": 2, "replicas_online": 2});
        let west = json!({"name": "west", "nodes": 2, "replicas": 2});
        let witness = json!({"name": "c", "replicas": 1, "replicas_online": 1});
        w.report().placement.get_or_insert_default().stretch =
            parsed(json!({"zones": [east, west], "witness": witness}));
    }),
    (&["only 4% of the disk space"], |w| {
        fill_disks(w);
        faults::place(w, json!({"deviceClass": "ssd"}), json!({"wrong_class_bytes": 1}));
        w.metadata().backup_protection.get_or_insert_default().rewrites_paused = true;
    }),
    (&["the bucket is not kept up to date"], |w| {
        faults::bucket(w, "behind", 0);
        w.report().bucket.iter_mut().for_each(|bucket| bucket.error = Some("timed out".into()));
        w.overview.claims[0].policy.iter_mut().for_each(|policy| policy.tier = "s3-only".into());
        w.mount().oldest_request_seconds = 30;
    }),
    (&["backup target vault"], |w| {
        let backups = faults::backups(w);
        (backups.targets[0].message, backups.plans[0].state) = (Some("timed out".into()), PlanState::Failing);
    }),
    // Independent causes.
    (&["disk 00000000-0000-0000-0000-000000000000 on n0 has failed", "node n1 is down"], |w| {
        turn_off(w, 1);
        lose_disk(w, 0, DiskState::Failed);
    }),
    (&["the metadata replica on node n0 is down", "the agent on node n2 is down"], |w| {
        stop_agent(w, 2);
        w.metadata().replicas[0].state = ReplicaState::Away;
    }),
    (&["only 4% of the disk space", "node n1 is down", "the scrub is not"], |w| {
        turn_off(w, 1);
        fill_disks(w);
        w.scrub().paused = true;
    }),
    (&["data of 1 snapshot (s) of volume db is lost", "the agent on node n2 is down"], |w| {
        stop_agent(w, 2);
        faults::damage(w, "lost");
    }),
    // The volume has other copies, so the node is no reason to wait.
    (&["a request to the mount of apps/db", "the agent on node n2 is down"], |w| {
        stop_agent(w, 2);
        w.mount().oldest_request_seconds = 30;
    }),
];

/// The healthy world, with an agent and a metadata process on each node.
fn cluster() -> World {
    let mut world = World::healthy();
    for node in &mut world.overview.nodes {
        // The clocks are only just close enough, with all three in the median.
        node.members[0].clock_offset_ms = Some(0);
        let others = [MemberRole::Agent, MemberRole::Metadata];
        let others = others.map(|role| Member { role, stats: None, ..node.members[0].clone() });
        node.members.extend(others);
    }
    world
}

fn silence(world: &mut World, node: usize, is_meant: fn(MemberRole) -> bool) {
    for member in world.overview.nodes[node].members.iter_mut().filter(|member| is_meant(member.role)) {
        (member.silent, member.age_seconds) = (true, 40);
    }
}

fn lose_disk(world: &mut World, node: usize, state: DiskState) {
    (world.report().disks[node].state, world.report().data.at_risk) = (state, true);
    world.overview.claims.iter_mut().for_each(|claim| claim.lacks_copies = true);
}

fn stop_agent(world: &mut World, node: usize) {
    silence(world, node, |role| role == MemberRole::Agent);
    lose_disk(world, node, DiskState::Away);
}

fn turn_off(world: &mut World, node: usize) {
    silence(world, node, |_| true);
    lose_disk(world, node, DiskState::Away);
    world.metadata().replicas[node].state = ReplicaState::Away;
}

fn turn_off_west(world: &mut World) {
    for (name, zone) in NODES.into_iter().zip(["east", "west", "west"]) {
        let node = json!({"name": name, "zone": zone, "state": "active", "online": true, "disks": [], "has_data": true});
        world.report().placement.get_or_insert_default().nodes.push(parsed(node));
    }
    turn_off(world, 1);
    turn_off(world, 2);
}

/// Only this node has the data of `apps/db`.
fn strand(world: &mut World, node: &str) {
    (world.report().state, world.report().data.copies_now) = (UpState::Failed, 0);
    faults::damage(world, "unavailable");
    let db = &mut world.overview.claims[0];
    (db.health, db.problems) = (Health::Failed, vec![Problem::new(Code::DataUnavailable, "")]);
    db.policy = parsed(json!({
        "redundancy": "replica:1", "compression": "", "encryption": "", "dedupe": false, "tier": "local",
        "stored": {"away_nodes": [node]},
    }));
}

fn fill_disks(world: &mut World) {
    for disk in &mut world.report().disks {
        (disk.class, disk.free_bytes) = (Some("ssd".into()), 4);
    }
}

fn after(event: fn(&mut World)) -> World {
    let mut world = cluster();
    event(&mut world);
    world
}

#[test]
fn each_event_is_one_finding_that_begins_with_its_cause() {
    assert_eq!(cluster().listed_on_kubernetes(Listing::ByCause), []);
    let mut wrong = Vec::new();
    for (expected, event) in EVENTS {
        let world = after(*event);
        let causes = world.listed_on_kubernetes(Listing::ByCause);
        assert!(world.on_kubernetes().len() > expected.len(), "nothing to group for {expected:?}");
        let is_right = causes.len() == expected.len()
            && causes.iter().zip(*expected).all(|(found, start)| found.summary.starts_with(start));
        if !is_right {
            wrong.push(format!("expected {expected:?}, got:\n{}", for_people(&[], &causes)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn grouping_loses_no_kind_of_finding_and_keeps_the_exit_code() {
    let events = EVENTS.iter().map(|(_, event)| after(*event));
    let faults = faults::ALL.iter().map(|(_, _, plant)| {
        let mut world = World::healthy();
        plant(&mut world);
        world
    });
    for world in events.chain(faults) {
        let (findings, causes) = (world.on_kubernetes(), world.listed_on_kubernetes(Listing::ByCause));
        let worst = |all: &[Finding]| all.iter().map(|found| found.severity).max();
        assert_eq!(worst(&causes), worst(&findings), "{causes:#?}");
        for found in &findings {
            let mut symptoms = causes.iter().flat_map(|one| &one.symptoms);
            let is_replaced = symptoms.any(|one| one.check == found.check && one.code == found.code);
            assert!(is_replaced || causes.contains(found), "{found:#?} is not in {causes:#?}");
        }
    }
}

#[test]
fn a_node_that_is_off_is_told_from_the_cause_to_the_safest_step() {
    let world = after(|w| {
        turn_off(w, 1);
        strand(w, "n1");
    });
    let expected = "\
FAILURE nodes: node n1 is down (no answer for 40 s)
  cause:  its metadata replica, agent and client do not answer: the node is off or cut off, or those processes have stopped
  effect: db cannot reach some of its data, so its applications wait
  effect: web keeps working with fewer copies
  effect: db is mounted there
  effect: 2 of 3 metadata replicas are serving; one more failure stops all file operations
  claims: db, web
  fix:    bring the node back, and it catches up by itself; only if it is gone for good, see \
docs/operate/nodes-and-disks.md#replace-or-remove-a-node
  run:    ssh n1 systemctl start holdfast-metadata holdfast-agent holdfast-client

0 checks found 1 failure and 0 warnings
";
    assert_eq!(for_people(&[], &world.listed_elsewhere(Platform::Cluster, Listing::ByCause)), expected);
}

#[test]
fn no_step_gives_up_data_while_a_node_is_away() {
    let world = after(|w| {
        turn_off(w, 1);
        strand(w, "n1");
        fill_disks(w);
        w.kubernetes.nodes[1].is_ready = false;
    });
    for causes in [
        world.listed_on_kubernetes(Listing::ByCause),
        world.listed_elsewhere(Platform::Cluster, Listing::ByCause),
    ] {
        let text = for_people(&[], &causes);
        assert!(
            causes.len() == 2 && ["delete", "purge", "disk fail"].iter().all(|word| !text.contains(word)),
            "{text}"
        );
    }
}

/// The causes outside Kubernetes, as text.
fn told(world: &World) -> String {
    for_people(&[], &world.listed_elsewhere(Platform::Cluster, Listing::ByCause))
}

#[track_caller]
fn assert_tells(world: &World, present: &[&str], absent: &[&str]) {
    let text = told(world);
    let is_right =
        present.iter().all(|words| text.contains(words)) && !absent.iter().any(|words| text.contains(words));
    assert!(is_right, "expected {present:?} without {absent:?} in:\n{text}");
}

fn set_state(world: &mut World, name: &str, state: &str) {
    let nodes = &mut world.report().placement.get_or_insert_default().nodes;
    let zone = nodes.iter().find(|node| node.name == name).map(|node| node.zone.clone()).unwrap_or_default();
    nodes.retain(|node| node.name != name);
    nodes.push(parsed(
        json!({"name": name, "zone": zone, "state": state, "online": false, "disks": [], "has_data": true}),
    ));
}

#[test]
fn writes_wait_without_a_majority_of_the_copies() {
    let mut world = after(|w| [0, 2].into_iter().for_each(|node| stop_agent(w, node)));
    for (redundancy, effect) in [
        ("replica:3", "db, web can be read, but their writes wait"),
        ("ec:4+2", "db, web can be read, but their writes wait"),
        ("replica:2", "db keeps working with fewer copies"),
    ] {
        world.volume().redundancy = redundancy.into();
        assert_tells(&world, &[effect, "2 failures and 0 warnings"], &["web keep"]);
    }
}

#[test]
fn a_volume_with_unreadable_files_is_not_said_to_keep_working() {
    let mut world = after(|w| stop_agent(w, 1));
    assert_tells(&world, &["db, web keep working"], &[]);
    let damage =
        json!({"volume": "db", "fault": "missing", "files": 12, "snapshots": [], "snapshot_count": 0});
    world.overview.claims[0].policy = parsed(json!({
        "redundancy": "replica:3", "compression": "", "encryption": "", "dedupe": false, "tier": "local",
        "stored": {"damage": damage},
    }));
    assert_tells(&world, &["db has unreadable files, and fewer copies", "web keeps working"], &[]);
}

#[test]
fn a_removed_node_is_not_waited_for() {
    let mut world = after(|w| {
        stop_agent(w, 1);
        strand(w, "n1");
        set_state(w, "n1", "removed");
        w.report().data.slots_stuck = 1;
    });
    let policy = world.overview.claims[0].policy.as_mut().expect("a policy");
    policy.stored.as_mut().expect("a check").condition = Some(Condition::Lost);
    let (always, never) =
        (["node n1 was removed", "add a node", "1 failure and 0 warnings"], ["bring", "wait"]);
    assert_tells(&world, &always, &never);
    assert_tells(&world, &["db has lost some of its data", "give up the lost files of db"], &["purge"]);
    world.overview.claims[0].policy.as_mut().expect("a policy").options =
        parsed(json!({"locality": "strict"}));
    assert_tells(&world, &always, &never);
    assert_tells(&world, &["db is lost", "evict the sessions of db, then delete and purge db"], &[]);
    world.overview.claims.remove(0);
    assert_tells(&world, &["purge the deleted volumes", "volume list --deleted"], &["bring"]);
}

#[test]
fn a_drained_zone_that_is_off_is_a_warning_about_the_claims_that_lack_copies() {
    let mut world = after(|w| {
        turn_off_west(w);
        w.metadata().replicas[2].state = ReplicaState::Follows;
        (w.report().data.groups_on_last_copy, w.overview.claims[1].lacks_copies) = (1, false);
        w.overview
            .claims
            .iter_mut()
            .flat_map(|claim| &mut claim.details)
            .for_each(|volume| volume.redundancy = "replica:2".into());
    });
    set_state(&mut world, "n1", "drained");
    assert_tells(&world, &["FAILURE nodes: zone west is down (no"], &[]);
    set_state(&mut world, "n2", "drained");
    assert_tells(
        &world,
        &["zone west is down for maintenance", "node undrain", "claims: db\n"],
        &["FAILURE"],
    );
}

#[test]
fn a_dead_client_without_disks_is_sent_to_its_own_procedure() {
    let world = after(|w| {
        w.report().disks.remove(1);
        silence(w, 1, |_| true);
    });
    assert_tells(&world, &["node n1 is down", "#remove-a-node-without-disks"], &[]);
}

#[test]
fn a_class_that_lacks_a_node_or_space_is_one_finding() {
    let mut world = after(|w| {
        faults::place(w, json!({"deviceClass": "ssd"}), json!({"wrong_class_bytes": 1}));
        w.overview.claims[1].policy = w.overview.claims[0].policy.clone();
        w.report().disks.iter_mut().for_each(|disk| (disk.class, disk.free_bytes) = (Some("ssd".into()), 90));
    });
    let mut failed = World { overview: world.overview.clone(), kubernetes: world.kubernetes.clone() };
    lose_disk(&mut failed, 2, DiskState::Failed);
    assert_tells(&failed, &["on n2 has failed", "1 failure and 0 warnings"], &[]);
    world.report().disks[2].class = Some("hdd".into());
    assert_tells(
        &world,
        &["ssd is on 2 of the 3 nodes needed; n2 has none", "claims: db, web", " 1 warning"],
        &[],
    );
    world.report().disks.iter_mut().for_each(|disk| disk.class = Some("hdd".into()));
    assert_tells(&world, &["there is no disk of class ssd", " 1 warning"], &[]);
}

#[test]
fn a_disk_of_another_node_is_no_help_for_a_full_strict_node() {
    let world = after(|w| {
        stop_agent(w, 2);
        (w.report().disks[0].free_bytes, w.report().disks[1].free_bytes) = (4, 90);
        faults::place(w, json!({"locality": "strict", "node": "n0"}), json!({}));
    });
    assert_tells(&world, &["add such a disk to that node"], &["bring back the disks"]);
}
