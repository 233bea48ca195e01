//! The advice about sets of metadata servers.

use serde_json::{Value, json};
use status::ReplicaState;
use status::overview::Platform;

use super::{World, parsed};

fn set(number: u8, partitions: &[u8], up: &[bool]) -> Value {
    json!({"number": number, "partitions": partitions, "servers": Vec::from_iter(up.iter().map(|up| json!({"up": up})))})
}

fn world(servers: &Value, partitions: &[Value]) -> World {
    let mut world = World::healthy();
    world.metadata().partitions =
        parsed(json!({"count": 2, "wanted": 2, "partitions": partitions, "servers": servers}));
    world
}

fn advice(world: &World) -> String {
    world.elsewhere(Platform::Cluster).into_iter().map(|finding| finding.advice).collect()
}

#[test]
fn no_server_is_to_be_replaced_while_its_partition_has_no_majority() {
    let down = |set: u8| json!({"number": 1, "state": "unavailable", "volumes": 1, "applied": 0, "replicas": [], "set": set});
    for (stored, up, partitions, words) in [
        (vec![1], [true, true, false], vec![], "to replace it"),
        (vec![1], [true, false, false], vec![], "do not empty them"),
        (vec![1], [true, true, false], vec![down(1)], "do not empty them"),
        (vec![], [false; 3], vec![], "to give up the set"),
    ] {
        let advice = advice(&world(&json!({"sets": [set(1, &stored, &up)]}), &partitions));
        assert!(advice.contains(words), "{up:?}: {advice}");
    }
    let mut one_set = world(&Value::Null, &[down(0)]);
    one_set.metadata().replicas[2].state = ReplicaState::Away;
    assert!(advice(&one_set).starts_with("start the replicas that are down"), "{}", advice(&one_set));
}

#[test]
fn a_forgotten_pause_and_an_enlarged_set_0_are_found() {
    let paused = world(&json!({"paused": true, "moves_left": 1}), &[]);
    assert!(advice(&paused).starts_with("resume the moves") && paused.on_kubernetes().is_empty());
    for (voters, is_found) in [(3, false), (5, true)] {
        let sets = json!({"sets": [set(0, &[0], &[true; 5][..voters]), set(1, &[1], &[true; 3])]});
        assert_eq!(advice(&world(&sets, &[])).contains("metadata remove"), is_found);
    }
}
