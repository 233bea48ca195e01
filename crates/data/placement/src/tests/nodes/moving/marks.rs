//! Data avoids spot and tainted nodes while the others suffice.

use status::admin::{AdminAnswer, AdminRequest, NodeIntent, NodeState};
use status::marks::NodeMark::{self, Spot, Tainted};

use super::super::{MINUTE, Nodes, SECOND, id};
use super::full::{COPY, DISK};
use super::groups::{add, cluster, options_of, used};
use super::placed::Volume;

pub(super) async fn mark(nodes: &Nodes, marks: &[(u8, NodeMark)]) {
    let marks = marks.iter().map(|(node, mark)| (format!("node{node}"), *mark)).collect();
    assert_eq!(nodes.ask(AdminRequest::MarkNodes { marks }).await, AdminAnswer::Done);
    nodes.pass(2 * SECOND).await;
}

fn avoided(nodes: &Nodes) -> Vec<u8> {
    let report = nodes.driver.report();
    (1..10).filter(|node| report.avoids(&format!("node{node}"))).collect()
}

#[tokio::test]
async fn a_node_that_is_marked_later_gets_no_new_data_and_gives_up_what_it_has() {
    for kind in [Spot, Tainted] {
        let mut nodes = cluster(&[10, 20, 30, 40]).await;
        let mut volume = Volume::new(&nodes, "a", "redundancy=replica:3 spread=wide", 40).await;
        let before = nodes.disks[&40].fragments();
        mark(&nodes, &[(4, kind)]).await;
        nodes.restart(1).await;
        nodes.arrive_all().await;
        nodes.pass(SECOND).await;
        volume.move_to(&nodes, 4).await;
        volume.write(40..80).await;
        assert!(before > 0 && nodes.disks[&40].fragments() == before);
        nodes.driver.measure().await;
        assert!(nodes.driver.report().marked_nodes[0].has_data);
        nodes.run(30 * SECOND).await;
        assert_eq!((used(&nodes), nodes.state(40)), (vec![10, 20, 30], vec![]));
        assert!(!nodes.driver.report().marked_nodes[0].has_data);
        nodes.assert_intact(&volume.mount, &volume.rows, 3).await;
        mark(&nodes, &[]).await;
        assert!(!nodes.state(40).is_empty(), "it is used again");
    }
}

#[tokio::test]
async fn a_node_that_is_marked_before_it_joins_never_gets_a_slot() {
    let mut nodes = cluster(&[10, 20, 30]).await;
    Volume::new(&nodes, "a", "redundancy=replica:3", 1).await;
    mark(&nodes, &[(4, Spot)]).await;
    add(&mut nodes, 40, DISK).await;
    nodes.pass(SECOND).await;
    assert_eq!(nodes.state(40), []);
    assert!(!nodes.driver.disks_for_metadata(3, &|disk| disk == id(40)).contains(&id(40)));
}

#[tokio::test]
async fn missing_nodes_are_made_up_by_all_tainted_nodes_or_else_the_fewest_spot_nodes() {
    let nodes = cluster(&[10, 20, 30, 40, 50]).await;
    Volume::new(&nodes, "a", "redundancy=replica:3", 1).await;
    for (marks, expected) in [
        (&[(3, Spot), (4, Spot), (5, Spot)][..], &[4, 5][..]),
        (&[(3, Spot), (4, Tainted), (5, Tainted)], &[3]),
        (&[(1, Spot), (2, Spot), (3, Spot), (4, Spot), (5, Spot)], &[]),
        (&[(4, Tainted), (5, Tainted)], &[4, 5]),
    ] {
        mark(&nodes, marks).await;
        assert_eq!(avoided(&nodes), expected, "{marks:?}");
    }
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c")] {
        nodes.update(node, None, Some(zone)).await;
    }
    nodes.pass(SECOND).await;
    assert_eq!(avoided(&nodes), [4], "only node 5 is in the third zone");
}

#[tokio::test]
async fn a_marked_node_is_used_while_the_others_are_nearly_full() {
    let mut nodes = cluster(&[]).await;
    for disk in [10, 20] {
        add(&mut nodes, disk, DISK).await;
    }
    mark(&nodes, &[(2, Spot)]).await;
    for (name, percent, expected) in [("a", 60, &[2][..]), ("b", 15, &[2]), ("c", 10, &[])] {
        let files = (DISK / COPY * percent / 100) as usize;
        Volume::new(&nodes, name, "redundancy=replica:1 spread=wide", files).await;
        nodes.run(2 * SECOND).await;
        assert_eq!(avoided(&nodes), expected, "with volume {name}");
    }
    // Node 1 would be 74% full, and then 67%.
    for (disk, expected) in [(11, &[][..]), (12, &[2])] {
        add(&mut nodes, disk, DISK / 8).await;
        nodes.run(2 * SECOND).await;
        assert_eq!(avoided(&nodes), expected, "with disk {disk}");
    }
}

#[tokio::test]
async fn an_avoided_node_takes_the_copies_of_a_lost_node_but_not_of_one_that_reboots() {
    let nodes = cluster(&[10, 20, 30, 40]).await;
    mark(&nodes, &[(4, Spot)]).await;
    let volume = Volume::new(&nodes, "a", "redundancy=replica:3", 10).await;
    nodes.run(SECOND).await;
    assert_eq!(nodes.drain(1).await, NodeState::Drained);
    nodes.driver.left(id(10));
    nodes.pass(5 * MINUTE).await;
    assert_eq!((avoided(&nodes), nodes.state(40)), (vec![4], vec![]));
    nodes.destroy(10);
    nodes.update(1, Some(NodeIntent::Remove), None).await;
    nodes.run(5 * SECOND).await;
    assert!(avoided(&nodes).is_empty());
    nodes.assert_intact(&volume.mount, &volume.rows, 3).await;
}

#[tokio::test]
async fn volumes_that_ask_for_a_marked_node_or_its_class_get_it() {
    let nodes = cluster(&[10, 20, 30, 41]).await;
    mark(&nodes, &[(2, Tainted), (3, Tainted), (4, Spot)]).await;
    let strict = Volume::new(&nodes, "a", "redundancy=replica:1 locality=strict node=node3", 5).await;
    let mut preferred =
        Volume::new(&nodes, "b", "redundancy=replica:1 locality=preferred node=node2", 0).await;
    // The node gets its groups in the round after the decision.
    nodes.pass(SECOND).await;
    preferred.move_to(&nodes, 2).await;
    preferred.write(0..5).await;
    let slow = Volume::new(&nodes, "c", "redundancy=replica:1 deviceClass=hdd", 5).await;
    nodes.run(30 * SECOND).await;
    assert_eq!(avoided(&nodes), [3]);
    for (volume, node) in [(strict, "node3"), (preferred, "node2"), (slow, "node4")] {
        assert!(volume.is_on(&nodes, node).await, "{node}");
    }
}

#[tokio::test]
async fn a_narrow_volume_with_one_copy_gets_another_home() {
    let nodes = cluster(&[10, 20]).await;
    let volume = Volume::new(&nodes, "a", "redundancy=replica:1 spread=narrow node=node2", 10).await;
    assert_eq!(used(&nodes), [20]);
    mark(&nodes, &[(2, Spot)]).await;
    nodes.run(30 * SECOND).await;
    assert_eq!((used(&nodes), options_of(&nodes, volume.id).await.node()), (vec![10], Some("node1")));
}
