//! The advice about sets of metadata servers.

use serde_json::{Value, json};
use status::finding::Severity;
use status::overview::Platform;
use status::{ReplicaState, UpState};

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
fn the_advised_number_of_servers_parts_the_busy_partitions() {
    for (homes, running, words) in [
        ([0, 0, 0, 0], [2, 2, 45, 45], "servers to 6"),
        ([0, 0, 0, 0], [2, 45, 2, 45], "servers to 12"),
        ([0, 1, 0, 1], [45, 2, 45, 2], "servers to 9"),
        ([0, 1, 0, 1], [2, 45, 2, 45], "servers to 12"),
        ([0, 1, 1, 1], [2, 45, 45, 2], "until the planned moves have ended"),
        ([0, 1, 0, 1], [0, 5, 0, 5], "more processor time"),
    ] {
        let (mut partitions, mut loads) = (Vec::new(), Vec::new());
        for (number, (set, running)) in homes.into_iter().zip(running).enumerate() {
            let waiting = if running > 2 { 90 - running } else { 0 };
            loads.push(json!({"partition": number, "running_percent": running, "waiting_percent": waiting}));
            partitions.push(
                json!({"number": number, "state": "serving", "volumes": 1, "applied": 0, "replicas": [], "set": set}),
            );
        }
        let sets = Vec::from_iter((0..=homes[3]).map(|number| set(number, &[], &[true; 3])));
        let mut world = World::healthy();
        world.metadata().partitions =
            parsed(json!({"count": 4, "wanted": 4, "partitions": partitions, "servers": {"sets": sets}}));
        world.metadata().loads = parsed(json!(loads));
        assert_eq!(advice(&world).matches(words).count(), 2, "{homes:?} {running:?}: {}", advice(&world));
    }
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

#[test]
fn a_full_set_is_a_failure_of_its_own_claims() {
    let full = json!({"number": 1, "state": "serving", "volumes": 1, "applied": 0, "replicas": [], "set": 1, "read_only": "full"});
    let mut world = world(&json!({"sets": [set(1, &[1], &[true; 3])]}), &[full]);
    world.volume().partition = 1;
    (world.report().state, world.report().why) = (UpState::ReadOnly, Some("full".into()));
    assert!(world.report().is_serving(), "the leader of set 0 stays ready");
    let found = world.elsewhere(Platform::Cluster);
    assert!(found[0].summary.starts_with("metadata partition 1 is read-only"), "{found:?}");
    assert_eq!((found[0].severity, found[0].claims.len()), (Severity::Failure, 1));
}

#[test]
fn a_server_with_a_hung_disk_is_not_to_be_restarted() {
    let mut set = set(1, &[1], &[true, true, false]);
    set["servers"][2]["disk"] = json!({"state": "hung"});
    let mut world = world(&json!({"sets": [set]}), &[]);
    world.volume().partition = 1;
    assert!(advice(&world).contains("repair") && !advice(&world).contains("restart the server"));
    assert!(world.elsewhere(Platform::Cluster).iter().all(|finding| finding.claims.len() == 1));
}

#[test]
fn a_move_that_waits_is_found() {
    let waiting = world(&json!({"moves_left": 1, "waiting": "no space"}), &[]);
    assert!(waiting.elsewhere(Platform::Cluster).iter().any(|finding| finding.cause == "no space"));
}
