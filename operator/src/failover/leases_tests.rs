use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use serde_json::json;

use super::{Leases, Nodes};

/// The period of a kubelet, in seconds.
const RENEWS: u64 = 10;

fn lease(node: &str, renewal: u64) -> Lease {
    let at = format!("2026-01-01T00:{:02}:{:02}.000000Z", renewal / 60, renewal % 60);
    serde_json::from_value(
        json!({"metadata": {"name": node}, "spec": {"renewTime": at, "leaseDurationSeconds": 40}}),
    )
    .expect("a Lease")
}

/// A cluster whose nodes renew each 10 s until they die, looked at every 2 s.
struct World {
    began: Instant,
    /// The offset of each node's renewals, and when it dies, in seconds.
    nodes: Vec<(u64, Option<u64>)>,
    leases: Leases,
}

impl World {
    fn new(nodes: &[(u64, Option<u64>)]) -> World {
        World { began: Instant::now(), nodes: nodes.to_vec(), leases: Leases::default() }
    }

    fn at(&self, second: u64) -> Instant {
        self.began + Duration::from_secs(second)
    }

    /// Looks at a second, and tells what is known then.
    fn look(&mut self, second: u64) -> Nodes {
        let renewals = self.nodes.iter().enumerate().map(|(node, (offset, dies))| {
            let lives = dies.map_or(second, |dies| dies.min(second));
            lease(&format!("n{node}"), lives.saturating_sub(*offset) / RENEWS * RENEWS + offset)
        });
        let (renewals, now) = (renewals.collect::<Vec<_>>(), self.at(second));
        self.leases.note(now, now, &renewals);
        self.leases.nodes(now)
    }

    /// Looks until something is lost, and tells when that was.
    fn until_lost(&mut self, from: u64, to: u64) -> Option<(u64, Vec<String>)> {
        (from..to).step_by(2).find_map(|second| {
            let lost: Vec<String> = self.look(second).lost.into_iter().collect();
            (!lost.is_empty()).then_some((second, lost))
        })
    }
}

#[test]
fn a_node_is_lost_20_seconds_after_its_last_renewal_was_seen() {
    let mut world = World::new(&[(1, None), (4, Some(36)), (7, None)]);
    // The last renewal is at 34, and seen then.
    assert_eq!(world.until_lost(0, 100), Some((54, vec!["n1".to_owned()])));
    let nodes = world.look(56);
    assert_eq!((nodes.alive.len(), nodes.too_many), (2, None));
}

#[test]
fn nodes_that_renew_are_never_lost() {
    for offset in 0..RENEWS {
        let mut world = World::new(&[(0, None), (offset, None)]);
        assert_eq!(world.until_lost(0, 600), None);
    }
}

#[test]
fn what_stood_still_before_the_first_look_counts_from_there() {
    let mut world = World::new(&[(0, Some(0)), (0, None)]);
    assert_eq!(world.until_lost(100, 200), Some((120, vec!["n0".to_owned()])));
    assert!(!world.look(122).alive.contains("n0"), "it was never seen to move");
}

#[test]
fn two_of_three_that_die_together_are_the_fault_of_something_else() {
    for offset in 0..RENEWS {
        let mut world = World::new(&[(0, Some(50)), (offset, Some(50)), (3, None)]);
        assert_eq!(world.until_lost(0, 200), None, "offset {offset}");
        assert_eq!(world.look(200).too_many, Some((2, 3)));
    }
}

#[test]
fn a_third_of_many_nodes_may_be_lost_and_no_more() {
    let with = |dead: usize| {
        let nodes: Vec<_> = (0..10).map(|node| (node, (node < dead as u64).then_some(50))).collect();
        World::new(&nodes).until_lost(0, 200).map(|(_, lost)| lost.len())
    };
    assert!(with(3).is_some());
    assert_eq!(with(4), None);
}

#[test]
fn after_a_gap_all_are_watched_anew() {
    let dead = [(0, Some(30)), (5, None)];
    let mut cut_off = World::new(&dead);
    assert_eq!(cut_off.until_lost(0, 46), None);
    assert!(cut_off.leases.forget() && !cut_off.leases.forget());
    assert_eq!(cut_off.until_lost(46, 100).map(|(at, _)| at), Some(66));
    // A process that was frozen did not notice that its calls would have failed.
    let mut frozen = World::new(&dead);
    assert_eq!(frozen.until_lost(0, 46), None);
    assert_eq!(frozen.until_lost(60, 100).map(|(at, _)| at), Some(80));
}

#[test]
fn an_old_answer_tells_nothing() {
    let mut world = World::new(&[(0, Some(0)), (0, None)]);
    assert!(world.until_lost(0, 60).is_some());
    let at = world.at(60);
    assert_eq!(world.leases.nodes(at), Nodes::default());
}

#[test]
fn a_node_that_comes_back_is_alive_with_its_first_renewal() {
    let mut world = World::new(&[(0, Some(30)), (5, None)]);
    assert!(world.until_lost(0, 100).is_some());
    world.nodes[0].1 = None;
    let nodes = world.look(52);
    assert!(nodes.lost.is_empty() && nodes.alive.contains("n0"));
}

#[test]
fn one_whole_data_center_can_be_lost_but_not_both_or_parts_of_both() {
    let lost = |dead: &[usize], is_stretched: bool| {
        let nodes: Vec<_> = (0..7).map(|node| (node as u64, dead.contains(&node).then_some(36))).collect();
        let mut world = World::new(&nodes);
        let zones = [["n0", "n1", "n2"], ["n3", "n4", "n5"]].map(|zone| zone.map(String::from).into());
        world.leases.data_centers = if is_stretched { zones.into() } else { Vec::new() };
        let lost: std::collections::BTreeSet<String> =
            (0..120).step_by(2).flat_map(|second| world.look(second).lost).collect();
        Vec::from_iter(lost).join(" ")
    };
    assert_eq!(lost(&[0, 1, 2], true), "n0 n1 n2");
    assert_eq!(lost(&[0, 1, 2], false), "");
    assert_eq!(lost(&[0, 1, 3], true), "");
    assert_eq!(lost(&[0, 1, 2, 3, 4, 5], true), "");
}
