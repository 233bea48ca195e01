//! The rows of a restored cluster, divided among partitions again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use alloc::{format, vec};
use test_support::settings::histories;
use types::{Epoch, ExtentId, Ino, Nanos, ObjectId, SessionId, VolumeId, VolumeOptions};

use super::{LIMIT, ROOT, World, change, create, grown, keys};
use crate::backup_plans::{self, PlanChange, PlanId};
use crate::keys::{CLUSTER, KeyReader, kind};
use crate::memory::MemoryRows;
use crate::replication::{self, ReplicationChange, Role};
use crate::{
    Answer, BucketChange, BucketCounters, Combined, Command, FEATURE_LEVEL, NewKind, PartitionChange,
    PlacementChange, Query, Reply, Rows, RowsError, SnapshotChange, SnapshotId, check, extract_partition,
    lookup_restore, partitions,
};

/// [`Partitions::first`](crate::Partitions::first) of [`grown`].
const FIRST: VolumeId = VolumeId(2);

fn place(world: &mut World, change: PlacementChange) {
    assert_eq!(world.service(Command::Placement(change)), Reply::Done);
}

fn open(world: &mut World, volume: VolumeId) -> bool {
    let Reply::Session(session) = world.service(Command::OpenSession { volume, node: 7, incarnation: 1 })
    else {
        return false;
    };
    (world.session, world.seq, world.counter) = (session, 0, 0);
    world.grants.clear();
    true
}

/// Three partitions after random changes of their volumes. A change may be refused.
fn history(seed: u64) -> Vec<World> {
    let mut worlds = grown();
    for world in &mut worlds {
        place(world, PlacementChange::RaiseLevel { level: FEATURE_LEVEL });
        assert_eq!(world.service(Command::RegisterNode { node: 7, incarnation: 1 }), Reply::Done);
        let counters = BucketCounters { generation: 0, next: 1, cuts: 1 };
        place(world, PlacementChange::Bucket(BucketChange::Follow { counters }));
    }
    place(&mut worlds[0], PlacementChange::PutRecord { key: b"key".to_vec(), value: Some(vec![1]) });
    let (mut volumes, mut state) = ([vec![VolumeId(1)], Vec::new(), Vec::new()], seed);
    let mut below = |end: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % end
    };
    for step in 1..150 {
        let (at, name) = (below(3), format!("n{step}"));
        let (world, own) = (&mut worlds[at], &mut volumes[at]);
        if own.is_empty() || below(6) == 0 {
            let volume = VolumeId(create(world, &name));
            own.push(volume);
            assert!(open(world, volume));
            let ino = world.create_as(Ino::ROOT, "file", NewKind::File, 0o644, ROOT).unwrap().ino;
            let extent = world.new_extent(8_192);
            let segments = vec![crate::Segment { start: 0, len: 8_192, extent: extent.id, offset: 0 }];
            world.commit(ino, crate::Content::Segments { extents: vec![extent], segments }, 8_192);
            world.service(Command::RegisterNode { node: 8, incarnation: step });
            let session = world.session.session;
            world.service(Command::CloseSession { volume, session });
            continue;
        }
        let (volume, name) = (own[below(own.len())], name.into_bytes());
        let command = match below(8) {
            0 => Command::Snapshot(SnapshotChange::Create { name, volumes: vec![(volume, true)] }),
            1 => Command::Snapshot(SnapshotChange::Clone {
                source: SnapshotId { volume, number: 1 },
                name,
                limit: LIMIT,
                options: VolumeOptions::default(),
            }),
            2 => Command::Snapshot(SnapshotChange::Trash { volume, seconds: 60 }),
            3 => Command::DeleteVolume { volume },
            4 => {
                let action = replication::Action::Create(Role::Primary);
                ReplicationChange { name, volumes: vec![volume], action }.into()
            }
            5 => {
                let action = backup_plans::Action::Set(vec![volume]);
                PlanChange { plan: PlanId { home: volume, name }, action }.into()
            }
            6 => {
                let begin = BucketChange::Begin { object: ObjectId::new(0, step as u32), volume };
                Command::Placement(PlacementChange::Bucket(begin))
            }
            _ => Command::Reclaim { volume, steps: 3 },
        };
        if let Reply::Volume(clone) = world.service(command) {
            own.push(clone);
        }
    }
    worlds
}

fn combined(parts: &[MemoryRows]) -> MemoryRows {
    let open = |own: u8| Ok::<_, RowsError>(parts[usize::from(own)].clone());
    let all = Combined::open(parts[0].clone(), open).unwrap();
    let row = |key: Vec<u8>| (key.clone(), all.get(&key).unwrap().unwrap());
    MemoryRows(keys(&all, false).into_iter().map(row).collect())
}

fn rows_of(worlds: &[World]) -> Vec<MemoryRows> {
    worlds.iter().map(|world| world.rows.clone()).collect()
}

fn split(rows: &MemoryRows, count: u8) -> Result<Vec<MemoryRows>, RowsError> {
    let extract = |own| {
        let mut part = MemoryRows::default();
        extract_partition(rows, FIRST, count, own, &mut part).map(|()| part)
    };
    (0..count).map(extract).collect()
}

fn restored(worlds: &[World]) -> World {
    let mut world = World { rows: combined(&rows_of(worlds)), ..World::new() };
    let command = Command::Restored { epoch: Epoch(5), sessions: Vec::new(), keep_until: Nanos(i64::MAX) };
    assert_eq!(world.service(command), Reply::Done);
    world
}

#[test]
fn each_row_returns_to_its_partition_and_the_combined_rows_are_unchanged() {
    // Each partition has its own version of these.
    let copied = [kind::CLOCK, kind::COUNTERS, kind::NODE, kind::BUCKET, kind::FLOOR];
    let others = |rows: &MemoryRows| -> BTreeMap<Vec<u8>, Vec<u8>> {
        let is_copied = |key: &[u8]| {
            KeyReader::open(key).is_some_and(|(volume, kind, _)| volume == CLUSTER && copied.contains(&kind))
        };
        rows.0.clone().into_iter().filter(|(key, _)| !is_copied(key)).collect()
    };
    let mut kinds = BTreeSet::new();
    for seed in histories(0..20) {
        let before = rows_of(&history(seed));
        let whole = combined(&before);
        let after = split(&whole, 3).unwrap();
        assert!(combined(&after) == whole, "seed {seed}");
        for (own, (before, after)) in before.iter().zip(&after).enumerate() {
            assert!(others(before) == others(after), "partition {own} with seed {seed}");
            assert!(before.0.keys().all(|key| after.0.contains_key(key)), "partition {own} with seed {seed}");
        }
        let of_cluster = |key: &Vec<u8>| {
            KeyReader::open(key).filter(|(volume, ..)| *volume == CLUSTER).map(|(_, kind, _)| kind)
        };
        kinds.extend(after[2].0.keys().filter_map(of_cluster));
    }
    for kind in [kind::NAME, kind::OBJECT, kind::RECLAIMABLE, kind::REPLICATION, kind::BACKUP_PLAN] {
        assert!(kinds.contains(&kind), "no history has a row of kind {}", kind as char);
    }
}

#[test]
fn a_restored_partition_has_the_generation_and_uses_no_volume_id_again() {
    let worlds = history(1);
    let whole = restored(&worlds);
    let parts = split(&whole.rows, 3).unwrap();
    let mut worlds_after: Vec<World> = parts.into_iter().map(|rows| World { rows, ..World::new() }).collect();
    for (own, (mut lost, world)) in worlds.into_iter().zip(&mut worlds_after).enumerate() {
        assert_eq!(crate::generation(&world.rows), crate::generation(&whole.rows));
        let id = create(world, &format!("new-{own}"));
        assert!(id as usize % 16 == own && id > create(&mut lost, "lost"), "volume {id} in partition {own}");
    }
    let problems = check(&combined(&rows_of(&worlds_after)), CLUSTER, &mut |_| {}).unwrap();
    assert!(problems.is_empty(), "{}", problems[0]);
    assert_eq!(partitions(&worlds_after[0].rows), partitions(&grown()[0].rows));
}

#[test]
fn rows_that_fit_no_partition_are_refused() {
    let whole = combined(&rows_of(&history(1)));
    assert!(split(&whole, 2).unwrap_err().0.contains("is in partition 2, but there are only 2"));
    for letter in [b'?', kind::BACKUP, kind::OF_PARTITION] {
        let mut rows = whole.clone();
        rows.0.insert(crate::keys::prefix(CLUSTER, letter), Vec::new());
        assert!(split(&rows, 3).unwrap_err().0.contains("belongs to no partition"));
    }
}

#[test]
fn a_partition_that_is_added_after_a_restore_spares_the_volumes_of_its_predecessor() {
    let (question, parse) = lookup_restore();
    let look_up = |main: &World| match main.ask(question.clone()) {
        Answer::Rows(rows) => parse(&rows).unwrap(),
        other => panic!("{other:?}"),
    };
    assert_eq!(look_up(&grown()[0]), None);
    let main = restored(&grown());
    let mut added = World { rows: MemoryRows::default(), ..World::new() };
    place(&mut added, PlacementChange::RaiseLevel { level: FEATURE_LEVEL });
    let (begin, follow) = (PartitionChange::Begin { own: 3, first: FIRST }, look_up(&main).unwrap());
    for step in [begin, follow, begin, follow] {
        assert_eq!(added.service(change(step)), Reply::Done);
    }
    // The first volume that a partition 3 of the lost history has created.
    let lost = ExtentId { volume: VolumeId(3), session: SessionId(1), counter: 1 };
    assert!(create(&mut added, "new") > 256);
    assert_eq!(added.ask(Query::Garbage { ids: vec![lost] }), Answer::Garbage(Vec::new()));
    assert_eq!(crate::generation(&added.rows), crate::generation(&main.rows));
}
