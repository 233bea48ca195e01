//! Tests that deleting a volume leaves no rows behind.

use alloc::vec;
use alloc::vec::Vec;
use proptest::prelude::{ProptestConfig, any, prop, proptest};
use types::{Errno, ExtentId, Ino, Nanos, SessionId, VolumeId};

use super::model::{Pair, Seed};
use super::{ROOT, World, done};
use crate::keys::KeyReader;
use crate::{Answer, Command, Content, Query, Reply, VolumeInfo, check, extents};

const VOLUME: VolumeId = VolumeId(1);
const DELETE: Command = Command::DeleteVolume { volume: VOLUME };

fn create(name: &[u8]) -> Command {
    let name = name.to_vec();
    Command::CreateVolume { name, limit: 1 << 30, hash_key: [1; 16], mode: 0o755, cred: ROOT }
}

fn volumes(world: &World) -> Vec<VolumeInfo> {
    match world.ask(Query::Volumes) {
        Answer::Volumes(volumes) => volumes,
        other => panic!("{other:?}"),
    }
}

/// The number of rows that a volume has.
fn rows_of(world: &World, volume: VolumeId) -> usize {
    let is_of = |key: &&Vec<u8>| KeyReader::open(key).is_some_and(|(of, _, _)| of == volume);
    world.rows.0.keys().filter(is_of).count()
}

fn close(world: &mut World) {
    let session = world.session.session;
    assert_eq!(world.service(Command::CloseSession { volume: VOLUME, session }), Reply::Done);
}

/// Drops up to `max` dead extents, as an agent does after deleting their fragments.
fn free(world: &mut World, max: usize) -> usize {
    let ids: Vec<ExtentId> = world.dead().into_iter().take(max).collect();
    let count = ids.len();
    assert_eq!(world.service(Command::DropExtents { ids }), Reply::Done);
    count
}

#[test]
fn an_open_volume_stays_and_a_deleted_one_is_gone_at_once() {
    let mut world = World::new();
    let ino = world.file("f");
    done(world.write(ino, &[(0, 8192)])).unwrap();
    assert_eq!(world.service(DELETE), Reply::Failed(Errno::EBUSY));
    assert!(world.lookup(Ino::ROOT, "f").is_ok(), "nothing has changed");
    close(&mut world);

    assert_eq!(world.service(DELETE), Reply::Done);
    world.assert_sound();
    let missing = Answer::Failed(Errno::ENOENT);
    assert_eq!(world.ask(Query::VolumeByName { name: b"home".to_vec() }), missing);
    let left = volumes(&world);
    assert!(left.len() == 1 && left[0].id == VOLUME && left[0].is_deleted() && left[0].used == 8192);
    let refused = Reply::Failed(Errno::ENOENT);
    assert_eq!(world.service(Command::OpenSession { volume: VOLUME, node: 7, incarnation: 1 }), refused);
    assert_eq!(world.service(Command::SetLimit { volume: VOLUME, limit: 1 }), refused);
    assert_eq!(world.service(DELETE), Reply::Done, "as long as something is left");

    // Create a second volume with the same name, and delete it too before the first is gone.
    assert_eq!(world.service(create(b"home")), Reply::Volume(VolumeId(2)));
    assert_eq!(volumes(&world).iter().filter(|volume| !volume.is_deleted()).count(), 1);
    let second = Command::DeleteVolume { volume: VolumeId(2) };
    assert_eq!(world.service(second.clone()), Reply::Done);
    assert_eq!(volumes(&world).len(), 2);
    while world.service(Command::Reclaim { volume: VolumeId(2), steps: 1 }) != Reply::Left(0) {}
    assert_eq!((rows_of(&world, VolumeId(2)), volumes(&world).len()), (0, 1));
    assert_eq!(world.service(second), Reply::Gone);
    for never in [0, 3, u32::MAX] {
        let delete = Command::DeleteVolume { volume: VolumeId(never) };
        assert_eq!(world.service(delete), refused, "there never was volume {never}");
    }
}

#[test]
fn nothing_of_a_deleted_volume_is_in_use_and_its_fragments_are_freed() {
    let mut world = World::new();
    let ino = world.file("f");
    done(world.write(ino, &[(0, 4096), (1 << 20, 4096)])).unwrap();
    let session = world.session.session;
    let ids: Vec<ExtentId> = (1..=3).map(|counter| ExtentId { volume: VOLUME, session, counter }).collect();
    let garbage = |world: &World| match world.ask(Query::Garbage { ids: ids.clone() }) {
        Answer::Garbage(ids) => ids,
        other => panic!("{other:?}"),
    };
    close(&mut world);
    assert_eq!(garbage(&world), ids[2..], "put, and never committed");
    assert_eq!(world.service(DELETE), Reply::Done);
    assert_eq!(world.ask(Query::ExtentRows { ids: ids.clone() }), Answer::Extents(vec![]));
    let mut alive = 0;
    extents(&world.rows, VOLUME, &mut |_, is_alive| {
        alive += usize::from(is_alive);
        true
    })
    .unwrap();
    assert_eq!(alive, 0);
    while world.reclaim(1) > 0 {
        world.assert_sound();
    }
    assert_eq!(world.dead(), ids[..2]);
    assert_eq!(garbage(&world), ids[2..], "the others have rows, by which they are found");
    assert_eq!(world.service(DELETE), Reply::Done, "not all of its space is free");
    assert_eq!(free(&mut world, 1), 1);
    world.assert_sound();
    assert_eq!(free(&mut world, 1), 1);
    assert_eq!((rows_of(&world, VOLUME), world.service(DELETE)), (0, Reply::Gone));
    // Fragments of the deleted volume that reach a disk late are garbage. Those of a volume ID that was never allocated
    // are kept.
    assert_eq!(garbage(&world), ids);
    let strange = ExtentId { volume: VolumeId(2), ..ids[0] };
    assert_eq!(world.ask(Query::Garbage { ids: vec![strange] }), Answer::Garbage(vec![]));
}

#[test]
fn one_command_looks_at_no_more_rows_than_it_may() {
    let mut world = World::new();
    for n in 0..700 {
        let ino = world.file(&alloc::format!("{n}"));
        world.commit(ino, Content::Inline(vec![1; 9]), 9);
    }
    close(&mut world);
    assert_eq!(world.service(DELETE), Reply::Done);
    let mut before = rows_of(&world, VOLUME);
    let mut commands = 0;
    while world.reclaim(u32::MAX) > 0 {
        let after = rows_of(&world, VOLUME);
        assert!(after < before && before - after <= 1_000, "{before} to {after}");
        (before, commands) = (after, commands + 1);
    }
    assert!(commands >= 2, "{commands}");
    assert_eq!(rows_of(&world, VOLUME), 0);
}

#[test]
fn a_damaged_row_does_not_keep_the_others() {
    let mut world = World::new();
    let ino = world.file("f");
    done(world.write(ino, &[(0, 4096), (1 << 20, 4096)])).unwrap();
    close(&mut world);
    assert_eq!(world.service(DELETE), Reply::Done);
    let own = [crate::keys::kind::VOLUME, crate::keys::kind::RECLAIM];
    let is_other =
        |key: &[u8]| KeyReader::open(key).is_some_and(|(of, kind, _)| of == VOLUME && !own.contains(&kind));
    for (_, value) in world.rows.0.iter_mut().filter(|(key, _)| is_other(key)) {
        value.truncate(10);
    }
    while world.reclaim(3) > 0 {}
    assert_eq!((rows_of(&world, VOLUME), world.service(DELETE)), (0, Reply::Gone));
    let lost = ExtentId { volume: VOLUME, session: SessionId(1), counter: 1 };
    assert_eq!(world.ask(Query::Garbage { ids: vec![lost] }), Answer::Garbage(vec![lost]));
}

#[test]
fn a_restore_of_a_half_deleted_volume_goes_on_with_it() {
    let mut world = World::new();
    let ino = world.file("f");
    done(world.write(ino, &[(0, 4096), (1 << 20, 4096)])).unwrap();
    close(&mut world);
    assert_eq!(world.service(DELETE), Reply::Done);
    world.reclaim(1);
    let backup = world.rows.clone();
    while world.reclaim(9) > 0 {}
    while free(&mut world, 9) > 0 {}
    assert_eq!(rows_of(&world, VOLUME), 0);
    world.rows = backup;
    let sessions = vec![(VOLUME, SessionId(1))];
    let restored = Command::Restored { epoch: types::Epoch(3), sessions, keep_until: Nanos(0) };
    assert_eq!(world.service(restored), Reply::Done);
    world.assert_sound();
    while world.reclaim(1) > 0 {
        world.assert_sound();
    }
    while free(&mut world, 1) > 0 {}
    assert_eq!((rows_of(&world, VOLUME), volumes(&world).len()), (0, 0));
    assert_eq!(check(&world.rows, VolumeId(0), &mut |_| {}).unwrap(), []);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn whatever_was_done_to_a_volume_nothing_is_left_of_it(
        seeds in prop::collection::vec(any::<Seed>(), 1..80),
        steps in prop::collection::vec((1_u32..40, 0_usize..5), 1..20),
    ) {
        let mut pair = Pair::new(55);
        for seed in seeds {
            pair.step(seed);
        }
        let mut world = pair.world;
        close(&mut world);
        assert_eq!(world.service(DELETE), Reply::Done);
        world.assert_sound();
        for (reclaimed, freed) in steps.iter().cycle() {
            let left = world.reclaim(*reclaimed);
            if rows_of(&world, VOLUME) == 0 {
                break;
            }
            world.assert_sound();
            let freed = free(&mut world, if left == 0 { 5 } else { *freed });
            assert!(left > 0 || freed > 0, "it does not come to an end");
            if rows_of(&world, VOLUME) == 0 {
                break;
            }
            world.assert_sound();
        }
        assert_eq!((volumes(&world).len(), world.service(DELETE)), (0, Reply::Gone));
        assert_eq!(check(&world.rows, VolumeId(0), &mut |_| {}).unwrap(), []);
        assert!(matches!(world.service(create(b"home")), Reply::Volume(new) if new > VOLUME));
    }
}
