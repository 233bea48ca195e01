//! The rows of several partitions in a recovery point.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use types::{Epoch, Errno, Nanos, ObjectId, VolumeId};

use super::{World, create, grown, keys};
use crate::memory::MemoryRows;
use crate::{
    Answer, Batch, BucketChange, BucketCounters, Command, KeyHome, Partitions, PlacementChange, Query, Reply,
    RowChange, Rows, Write, bucket_counters, check, key_in_point, leave_disks, partitions, query,
};

fn at_level_2() -> Vec<World> {
    let mut worlds = grown();
    for world in &mut worlds {
        assert_eq!(world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 })), Reply::Done);
    }
    worlds
}

fn bucket(world: &mut World, change: BucketChange) -> Reply {
    world.service(Command::Placement(PlacementChange::Bucket(change)))
}

fn follow(generation: u32, next: u32) -> BucketChange {
    BucketChange::Follow { counters: BucketCounters { generation, next, cuts: 1 } }
}

/// The rows of a cluster that is rebuilt from these partitions.
fn rebuilt(worlds: &[World]) -> MemoryRows {
    let mut rows = MemoryRows::default();
    for (partition, world) in (0..).zip(worlds) {
        for key in keys(&world.rows, false) {
            let write = Write::Put(world.rows.get(&key).unwrap().unwrap());
            let renamed = key_in_point(partition, &key);
            if let Some(renamed) = &renamed {
                assert_eq!(KeyHome::of(&key), KeyHome::Main);
                assert_eq!(RowChange::of(renamed, &write), RowChange::of(&key, &write));
            }
            let key = renamed.unwrap_or(key);
            assert_eq!(rows.get(&key), Ok(None), "two partitions have {key:?}");
            rows.commit(&Batch::from([(key, write)]));
        }
    }
    leave_disks(&mut rows, &BTreeMap::new()).unwrap();
    rows
}

#[test]
fn a_name_that_changes_hands_between_two_partitions_loses_no_volume() {
    let mut worlds = at_level_2();
    let ids = [(2, "a"), (1, "a"), (0, "a-2"), (1, "b")].map(|(at, name)| create(&mut worlds[at], name));
    assert_eq!(ids, [2, 17, 16, 33]);
    let rows = rebuilt(&worlds);
    let Answer::Volumes(volumes) = query(&rows, &Query::Volumes).unwrap() else { panic!("no list") };
    let found: Vec<_> = volumes.iter().map(|one| (String::from_utf8_lossy(&one.name), one.id.0)).collect();
    let expected = [("a", 17), ("a-2", 16), ("a-3", 2), ("b", 33), ("home", 1)];
    assert_eq!(found, expected.map(|(name, id)| (name.into(), id)));
    for volume in ids.into_iter().chain([0, 1]) {
        let problems = check(&rows, VolumeId(volume), &mut |_| {}).unwrap();
        assert!(problems.is_empty(), "{}", problems[0]);
    }
    assert_eq!(partitions(&rows), Ok(Partitions::ONE));
}

#[test]
fn a_recovery_point_of_partition_0_alone_says_that_others_are_missing() {
    assert_eq!(partitions(&rebuilt(&grown()[..1])).unwrap().count, 3);
}

#[test]
fn a_restored_cluster_examines_objects_from_the_lowest_floor_on() {
    assert_eq!(bucket(&mut grown()[1], follow(0, 1)), Reply::Failed(Errno::EOPNOTSUPP));
    for (lagging, expected) in [(follow(5, 7), 7), (follow(4, 99), 0), (follow(5, 30), 10)] {
        let mut worlds = at_level_2();
        for (at, change) in [(0, follow(5, 10)), (1, follow(5, 20)), (1, follow(5, 3)), (2, lagging)] {
            assert_eq!(bucket(&mut worlds[at], change), Reply::Done);
        }
        let begin = BucketChange::Begin { object: ObjectId::new(5, 40), volume: VolumeId(17) };
        assert_eq!(bucket(&mut worlds[1], begin), Reply::Done);
        let (question, parse) = bucket_counters();
        let Ok(Answer::Rows(found)) = query(&rebuilt(&worlds), &question) else { panic!("no rows") };
        assert_eq!(parse(&found), Ok(BucketCounters { generation: 5, next: expected, cuts: 1 }));
    }
}

#[test]
fn an_upload_above_the_lowest_floor_is_no_fault_after_a_restore() {
    let mut worlds = at_level_2();
    for world in &mut worlds {
        assert_eq!(bucket(world, follow(5, 7)), Reply::Done);
    }
    let begin = BucketChange::Begin { object: ObjectId::new(5, 40), volume: VolumeId(17) };
    assert_eq!(bucket(&mut worlds[1], begin), Reply::Done);
    let mut world = World { rows: rebuilt(&worlds), ..World::new() };
    let restored = Command::Restored { epoch: Epoch(5), sessions: Vec::new(), keep_until: Nanos(0) };
    assert_eq!(world.service(restored), Reply::Done);
    let problems = check(&world.rows, VolumeId(0), &mut |_| {}).unwrap();
    assert!(problems.is_empty(), "{}", problems[0]);
}
