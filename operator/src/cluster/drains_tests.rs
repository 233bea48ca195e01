use k8s_api::{Cluster, ClusterStatus, DrainStatus};
use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use status::admin::{NodeReport, NodeState};

use super::{Data, Decision, Guard, Host, decide};
use crate::cluster::departure::Departure;
use crate::cluster::nodes;
use crate::cluster::replicas::tests::{healthy, lose};
use crate::cluster::replicas::{Group, MemberState, RELOCATING, Step, must_relocate};
use crate::cluster::report::Report;
use crate::cluster::sets::Sets;
use crate::cluster::storage_nodes::Listing;
use crate::cluster::storage_nodes::tests::report;
use crate::settings::Settings;

const RUNNING: Guard = Guard { is_running: true, is_late: false };

/// Guarded storage nodes `node-0`, `node-1` and so on. The first ones have a metadata replica each.
struct World {
    hosts: Vec<Host>,
    listing: Listing,
    report: Option<Report>,
    group: Group,
    volumes: Vec<std::sync::Arc<k8s_api::Volume>>,
    pvs: Vec<std::sync::Arc<k8s_openapi::api::core::v1::PersistentVolume>>,
}

impl World {
    fn new(nodes: usize, replicas: usize) -> World {
        let host = |number| Host {
            name: format!("node-{number}"),
            hostname: format!("node-{number}"),
            is_storage: true,
            guard: Some(RUNNING),
            ..Host::default()
        };
        let hosts: Vec<Host> = (0..nodes).map(host).collect();
        let listing =
            Listing::Nodes(hosts.iter().map(|host| report(&host.name, NodeState::Active)).collect());
        let group =
            Group { has_spare: nodes > replicas, has_other_node: nodes > replicas, ..healthy(replicas) };
        World { hosts, listing, report: None, group, volumes: Vec::new(), pvs: Vec::new() }
    }

    fn node(&mut self, number: usize) -> &mut NodeReport {
        let Listing::Nodes(nodes) = &mut self.listing else { panic!("no nodes are listed") };
        &mut nodes[number]
    }

    /// Cordons a node, whose data the leader then reports in this state.
    fn cordon(&mut self, number: usize, state: NodeState) {
        self.hosts[number].departure = Departure::Cordoned;
        self.node(number).state = state;
    }

    /// Taints a node as Karpenter does before it terminates it, although the user expects only reboots.
    fn expire(&mut self, number: usize) {
        let (old, settings) =
            (self.hosts[number].clone(), Settings { drain_protection: true, ..Settings::default() });
        let reboot = json!({"holdfast.io/allow-drain": "reboot"});
        let taints = json!([{"key": "karpenter.sh/disrupted", "effect": "NoSchedule"}]);
        let node = serde_json::from_value(
            json!({"metadata": {"name": old.name, "annotations": reboot}, "spec": {"taints": taints}}),
        );
        let host = Host::of(
            &node.expect("a node"),
            old.guard,
            &Cluster::default(),
            &settings,
            Timestamp::UNIX_EPOCH,
        );
        self.hosts[number] = Host { before: old.before, ..host };
    }

    fn add_claim(&mut self, claim: &str, locality: &str, node: &str) {
        let (spec, status) = (
            json!({"capacity": "1Gi", "claim": claim}),
            json!({"locality": locality, "node": node, "volumeHandle": claim}),
        );
        let volume =
            serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec, "status": status}));
        self.volumes.push(std::sync::Arc::new(volume.expect("a volume")));
        let (namespace, name) = claim.split_once('/').expect("a claim");
        let spec = json!({"csi": {"driver": crate::DRIVER, "volumeHandle": claim}, "claimRef": {"namespace": namespace, "name": name}});
        let pv = serde_json::from_value(
            json!({"metadata": {"name": "pv"}, "spec": spec, "status": {"phase": "Bound"}}),
        );
        self.pvs.push(std::sync::Arc::new(pv.expect("a PersistentVolume")));
    }

    /// Observes, decides and updates the guards, as a reconcile does.
    fn reconcile(&mut self) -> Decision {
        for replica in &mut self.group.replicas {
            let host = self.hosts.iter().find(|host| Some(&host.hostname) == replica.node.as_ref());
            replica.departure = host.map(|host| host.departure).unwrap_or_default();
            replica.is_released = host.is_some_and(Host::is_released);
        }
        let data = Data {
            listing: &self.listing,
            report: self.report.as_ref(),
            volumes: &self.volumes,
            pvs: Some(&self.pvs),
        };
        let mut sets = Sets::from(self.group.clone());
        let decision = decide(&self.hosts, data, &mut sets, Timestamp::UNIX_EPOCH);
        self.group = sets.main;
        for host in &mut self.hosts {
            let guard = decision.guards.iter().find(|(node, _)| *node == host.name);
            host.guard = guard.map(|(_, is_late)| Guard { is_running: true, is_late: *is_late });
            host.before = decision.drains.iter().find(|drain| drain.node == host.name).cloned();
        }
        decision
    }

    /// The nodes that have no guard after a reconcile.
    fn unguarded(&mut self) -> Vec<usize> {
        self.reconcile();
        (0..self.hosts.len()).filter(|number| self.hosts[*number].guard.is_none()).collect()
    }

    fn message(&self, number: usize) -> &str {
        self.hosts[number].before.as_ref().and_then(|drain| drain.message.as_deref()).unwrap_or_default()
    }

    /// Begins to replace a replica: its old pod still runs.
    fn begin_move(&mut self, number: usize, node: usize) {
        let replica = &mut self.group.replicas[number];
        (replica.node, replica.has_old_claim) = (Some(format!("node-{node}")), true);
    }

    fn finish_move(&mut self, number: usize) {
        let node = self.group.replicas[number].node.clone();
        let mut fresh = healthy(3);
        self.group.members[number] = fresh.members.remove(number);
        self.group.replicas[number] = fresh.replicas.remove(number);
        self.group.replicas[number].node = node;
    }
}

const NONE: [usize; 0] = [];

#[test]
fn a_reboot_waits_for_the_data_and_moves_no_replica() {
    let mut world = World::new(4, 3);
    let idle = world.reconcile();
    assert_eq!(
        (idle.guards.len(), idle.evictable.len(), idle.keeps_operator, idle.drains.len()),
        (4, 0, true, 0)
    );
    world.cordon(1, NodeState::Draining);
    world.node(1).message = Some("copying".into());
    assert!(world.reconcile().keeps_operator);
    assert_eq!((world.unguarded(), world.message(1)), (vec![], "copying"));
    (world.node(1).state, world.node(1).message) = (NodeState::Drained, None);
    let allowed = world.reconcile();
    assert_eq!((allowed.evictable, allowed.keeps_operator, world.group.next()), (vec![1], false, None));
    lose(&mut world.group, 1, nodes::NodeState::NotReady(90));
    assert_eq!((world.unguarded(), world.group.next()), (vec![1], None));
    world.hosts[1].departure = Departure::Stays;
    assert_eq!((world.unguarded(), world.hosts[1].guard), (vec![], Some(RUNNING)));
}

#[test]
fn the_next_drain_waits_until_the_replica_of_a_deleted_node_is_replaced() {
    let mut world = World::new(4, 3);
    world.hosts[0].hostname = "deleted".into();
    // For a few seconds, Kubernetes and the leader still count the replica as alive.
    world.group.replicas[0].host = nodes::NodeState::Deleted;
    world.cordon(1, NodeState::Drained);
    assert_eq!((world.reconcile().evictable, world.group.next()), (vec![], None));
    assert_eq!(world.message(1), "the metadata would lose its quorum: replica 0 on node-0 is not in sync");
    lose(&mut world.group, 0, nodes::NodeState::Deleted);
    assert_eq!((world.unguarded(), world.group.next()), (vec![], Some(Step::Replace(0))));
    world.finish_move(0);
    (world.group.replicas[0].node, world.group.replicas[0].state) =
        (Some("node-3".into()), MemberState::Learns);
    assert_eq!(world.unguarded(), NONE);
    world.finish_move(0);
    assert_eq!(world.unguarded(), [1]);
}

#[test]
fn nodes_that_are_drained_at_once_are_released_as_their_replicas_move() {
    let mut world = World::new(6, 3);
    world.cordon(0, NodeState::Draining);
    world.cordon(1, NodeState::Drained);
    world.cordon(2, NodeState::Drained);
    // Node 1 may vanish now, so its replica is the only one that can move without risk.
    assert_eq!((world.unguarded(), world.group.next()), (vec![1], Some(Step::Replace(1))));
    assert!(world.message(2).contains("replica 1 on node-1 is drained too"), "{}", world.message(2));
    world.begin_move(1, 3);
    world.node(0).state = NodeState::Drained;
    assert_eq!((world.unguarded(), world.group.next()), (vec![1], Some(Step::Recreate(1))));
    world.finish_move(1);
    assert_eq!((world.unguarded(), world.group.next()), (vec![0, 1], Some(Step::Replace(0))));
    world.begin_move(0, 4);
    assert_eq!(world.unguarded(), [0, 1]);
    world.finish_move(0);
    assert_eq!((world.unguarded(), world.group.next()), (vec![0, 1, 2], None));
}

#[test]
fn without_a_spare_node_only_one_of_two_drains_is_allowed() {
    let mut world = World::new(3, 3);
    world.cordon(0, NodeState::Drained);
    world.cordon(2, NodeState::Drained);
    for _ in 0..2 {
        assert_eq!((world.unguarded(), world.group.next()), (vec![0], None));
    }
    assert!(world.message(2).ends_with("no node is free for another replica"));
    world.hosts[2].is_overridden = true;
    // The quorum now depends on node 0, so its drain waits again if it has not finished.
    assert_eq!(world.unguarded(), [2]);
    assert!(world.message(2).starts_with("holdfast.io/allow-drain overrides"));
}

#[test]
fn a_released_node_is_guarded_again_but_not_relied_on() {
    let mut world = World::new(3, 3);
    world.cordon(0, NodeState::Drained);
    assert_eq!(world.unguarded(), [0]);
    let listing = std::mem::take(&mut world.listing);
    assert_eq!(world.unguarded(), [0], "an election changes nothing");
    world.listing = listing;
    world.group.replicas[1].behind = Some(50_000);
    assert_eq!((world.unguarded(), world.hosts[0].is_released()), (vec![], true));
    world.cordon(1, NodeState::Drained);
    assert_eq!(world.unguarded(), NONE);
}

#[test]
fn a_node_that_will_not_return_gives_up_its_replica() {
    let mut world = World::new(4, 3);
    world.hosts[2].departure = Departure::Removal;
    world.reconcile();
    assert_eq!(world.group.next(), Some(Step::Replace(2)));
    lose(&mut world.group, 1, nodes::NodeState::NotReady(5));
    assert_eq!(world.group.next(), None);
}

#[test]
fn a_single_replica_relocates_before_its_node_is_released() {
    let mut world = World::new(2, 1);
    world.cordon(0, NodeState::Drained);
    assert!(must_relocate(1, 1, nodes::NodeState::Ready, Departure::Cordoned));
    assert!(!must_relocate(1, 1, nodes::NodeState::Deleted, Departure::Stays));
    assert!(!must_relocate(3, 3, nodes::NodeState::Ready, Departure::Cordoned));
    (world.group.is_relocating, world.group.wanted) = (true, RELOCATING);
    assert_eq!((world.unguarded(), world.group.next()), (vec![], Some(Step::Grow)));

    world.group = Group { is_relocating: true, ..healthy(3) };
    let set_state = |group: &mut Group, state| {
        for number in [1, 2] {
            (group.replicas[number].state, group.members[number].state) = (state, state);
            group.replicas[number].node = Some("node-1".into());
        }
    };
    set_state(&mut world.group, MemberState::Learns);
    world.group.replicas[2].pod.as_mut().expect("a pod").needs_binding = true;
    assert_eq!((world.unguarded(), world.group.next()), (vec![], Some(Step::Bind(2))));
    world.group.replicas[2].pod.as_mut().expect("a pod").needs_binding = false;
    assert_eq!((world.unguarded(), world.group.next()), (vec![], None));
    set_state(&mut world.group, MemberState::Follows);
    assert_eq!((world.unguarded(), world.group.next()), (vec![0], Some(Step::Replace(0))));

    world.begin_move(0, 1);
    (world.group.is_relocating, world.group.wanted) = (false, 1);
    world.group.replicas[1].pod.as_mut().expect("a pod").is_ready = false;
    world.reconcile();
    assert_eq!(world.group.next(), None, "the group must not shrink to the member that is being replaced");
    world.finish_move(0);
    assert_eq!(world.group.next(), Some(Step::Leave(vec!["id-1".into(), "id-2".into()])));
    world.group.replicas[0].is_released = true;
    assert_eq!(world.group.next(), None);
}

#[test]
fn the_only_node_is_released_with_a_warning() {
    let mut world = World::new(1, 1);
    world.cordon(0, NodeState::Drained);
    world.node(0).message = Some("only copy".into());
    assert_eq!(world.unguarded(), [0]);
    assert!(world.message(0).starts_with("only copy; the node has the only metadata replica"));
    // Another node exists, but it is cordoned too.
    world.group.has_other_node = true;
    assert_eq!(world.unguarded(), NONE);
}

#[test]
fn a_drain_waits_if_the_leader_cannot_vouch_for_the_data() {
    for (listing, why) in
        [(Listing::Unavailable, "is unavailable"), (Listing::Refused("old".into()), ": old")]
    {
        let mut world = World::new(5, 3);
        (world.hosts[4].is_storage, world.hosts[4].guard) = (false, None);
        world.cordon(3, NodeState::Drained);
        world.cordon(4, NodeState::Drained);
        world.listing = listing;
        assert_eq!(world.unguarded(), [4]);
        assert!(world.message(3).ends_with(why), "{}", world.message(3));
    }
}

#[test]
fn only_nodes_that_have_data_or_can_get_some_are_guarded() {
    let mut world = World::new(3, 1);
    let with = |more: serde_json::Value| {
        let mut report = json!({"version": "1", "state": "ready"});
        report.as_object_mut().expect("an object").extend(more.as_object().cloned().expect("an object"));
        Some(serde_json::from_value(report).expect("a report"))
    };
    (world.node(0).has_data, world.node(1).has_data, world.node(2).name) = (false, false, "other".into());
    world.hosts[2].is_new = true;
    assert_eq!(world.unguarded(), NONE);
    world.hosts[2].is_new = false;
    world.report = with(json!({"placement": {"drained_disks": world.node(1).disks}}));
    assert_eq!(world.unguarded(), [1, 2]);
    let avoided = json!({"name": "node-1", "mark": "spot", "is_avoided": true, "has_data": false});
    world.report = with(json!({"placement": {"marked_nodes": [avoided]}}));
    assert_eq!(world.unguarded(), [1, 2]);
    // A new leader does not know yet where an absent disk is.
    world.report = with(json!({"disks": [{"state": "away"}]}));
    world.hosts[2].departure = Departure::Cordoned;
    assert_eq!(world.unguarded(), NONE);
}

#[test]
fn a_long_cordon_counts_as_a_removal() {
    let node = serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": {"unschedulable": true}}));
    let drain =
        DrainStatus { node: "a".into(), since: "2026-01-01T00:00:00Z".into(), ..DrainStatus::default() };
    let status = Some(ClusterStatus { drains: vec![drain], ..ClusterStatus::default() });
    let (node, cluster) = (node.expect("a node"), Cluster { status, ..Cluster::default() });
    let at = |now: &str, drain_protection| {
        let settings = Settings { drain_protection, ..Settings::default() };
        Host::of(&node, None, &cluster, &settings, now.parse().expect("a time")).departure
    };
    assert_eq!(at("2026-01-01T00:09:59Z", true), Departure::Cordoned);
    assert_eq!(at("2026-01-01T00:10:00Z", true), Departure::Removal);
    assert_eq!(at("2026-01-01T00:10:00Z", false), Departure::Stays);
}

#[test]
fn a_node_with_a_local_claim_is_released_only_if_the_user_says_so() {
    let mut world = World::new(4, 3);
    world.add_claim("apps/other", "strict", "node-0");
    world.add_claim("apps/web", "preferred", "node-3");
    world.add_claim("apps/db", "strict", "node-3");
    world.cordon(3, NodeState::Drained);
    assert_eq!(world.unguarded(), NONE);
    let message = world.message(3);
    assert!(
        message.contains("the only copy of apps/db;") && message.contains("allow-drain=reboot"),
        "{message}"
    );
    (world.hosts[3].will_return, world.node(3).state) = (true, NodeState::Draining);
    assert_eq!(world.unguarded(), NONE, "a reboot still waits for the other volumes");
    world.node(3).state = NodeState::Drained;
    assert_eq!(world.unguarded(), [3]);
    world.expire(3);
    for listing in [Listing::Unavailable, world.listing.clone()] {
        world.listing = listing;
        assert_eq!(world.unguarded(), NONE);
        assert!(world.message(3).contains("the only copy of apps/db;"), "{}", world.message(3));
    }
    world.hosts[3].is_overridden = true;
    assert_eq!(world.unguarded(), [3]);
    world.hosts[3].is_overridden = false;
    world.volumes.pop();
    assert_eq!(world.unguarded(), [3]);
}

#[test]
fn the_only_node_with_data_or_metadata_is_released_only_for_a_reboot() {
    for (mut world, number) in [(World::new(1, 1), 0), (World::new(2, 1), 1)] {
        world.cordon(number, NodeState::Drained);
        world.node(number).has_only_copy = number == 1;
        assert_eq!(world.unguarded(), [number], "there is nothing to lose");
        world.add_claim("apps/web", "none", "");
        assert_eq!(world.unguarded(), NONE);
        world.hosts[number].will_return = true;
        assert_eq!(world.unguarded(), [number]);
        world.expire(number);
        assert_eq!(world.unguarded(), NONE);
    }
}

#[test]
fn a_drain_names_a_claim_only_while_it_is_bound_to_the_local_volume() {
    let mut world = World::new(4, 3);
    world.add_claim("apps/db", "strict", "node-3");
    world.cordon(3, NodeState::Drained);
    world.expire(3);
    world.reconcile();
    assert!(world.message(3).contains("apps/db; move each claim with `kubectl holdfast migrate"));
    std::sync::Arc::make_mut(&mut world.pvs[0]).status.get_or_insert_default().phase =
        Some("Released".into());
    for expected in ["of PersistentVolume pv (Volume v);", "of Volume v;"] {
        assert_eq!(world.unguarded(), NONE);
        let message = world.message(3);
        assert!(
            message.contains(expected) && message.contains("spec.erase") && !message.contains("apps/db"),
            "{message}"
        );
        world.pvs.clear();
    }
}
