//! Several partitions: their volume IDs, and their rows as one namespace.

mod points;
mod split;
mod target;

use alloc::vec;
use alloc::vec::Vec;
use types::{Epoch, Errno, Nanos, VolumeId};

use super::{LIMIT, ROOT, World};
use crate::memory::MemoryRows;
use crate::{
    Answer, Combined, Command, Envelope, NAMESPACE_TABLE, PartitionChange, Partitions, PlacementChange,
    Query, Reply, Rows, RowsError, check, decode_envelope, encode_envelope, partitions, query,
};

fn change(change: PartitionChange) -> Command {
    Command::Placement(PlacementChange::Partitions(change))
}

fn create(world: &mut World, name: &str) -> u32 {
    let command =
        Command::CreateVolume { name: name.into(), limit: LIMIT, hash_key: [1; 16], mode: 0o755, cred: ROOT };
    let Reply::Volume(id) = world.service(command) else { panic!("{name} was not created") };
    id.0
}

/// A cluster that has grown to three partitions. Volume 1 was created while it had only one.
fn grown() -> Vec<World> {
    let blank = || World { rows: MemoryRows::default(), ..World::new() };
    let mut worlds = vec![World::new(), blank(), blank()];
    for (own, world) in (0..).zip(&mut worlds) {
        assert_eq!(world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 })), Reply::Done);
        let steps = match own {
            0 => [PartitionChange::Request(3), PartitionChange::Use(3)],
            _ => [PartitionChange::Begin { own, first: VolumeId(2) }; 2],
        };
        steps.into_iter().for_each(|step| assert_eq!(world.service(change(step)), Reply::Done));
    }
    worlds
}

fn keys(rows: &dyn Rows, backward: bool) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut note = |key: &[u8], _: &[u8]| {
        keys.push(key.to_vec());
        true
    };
    rows.scan(&[NAMESPACE_TABLE], &[NAMESPACE_TABLE + 1], backward, &mut note).unwrap();
    keys
}

#[test]
fn each_partition_gives_out_its_own_ids_and_keeps_its_number() {
    let mut worlds = grown();
    let ids: Vec<[u32; 2]> =
        worlds.iter_mut().map(|world| ["a", "b"].map(|name| create(world, name))).collect();
    assert_eq!(ids, [[16, 32], [17, 33], [2, 18]]);
    let row = partitions(&worlds[0].rows).unwrap();
    assert_eq!([1, 2, 17, 19].map(|id| row.of(VolumeId(id))), [0, 2, 1, 0]);

    assert_eq!(worlds[0].service(change(PartitionChange::Request(2))), Reply::Done);
    assert_eq!(partitions(&worlds[0].rows).unwrap(), row, "the number never falls");
    let renumber = change(PartitionChange::Begin { own: 5, first: VolumeId(2) });
    assert_eq!(worlds[1].service(renumber), Reply::Failed(Errno::EEXIST));
    for bad in [PartitionChange::Request(17), PartitionChange::Use(4)] {
        assert_eq!(worlds[0].service(change(bad)), Reply::Failed(Errno::EINVAL));
    }
    let foreign = Command::DeleteVolume { volume: VolumeId(17) };
    assert_eq!(worlds[0].service(foreign), Reply::Failed(Errno::ENOENT), "it must not say that it is gone");
}

#[test]
fn the_combined_rows_are_one_sound_namespace() {
    let mut worlds = grown();
    let ids = [(2, "a"), (0, "b"), (1, "c"), (2, "d")].map(|(at, name)| create(&mut worlds[at], name));
    let open = |order: [usize; 3]| {
        Combined::open(worlds[order[0]].rows.clone(), |at| {
            Ok::<_, RowsError>(worlds[order[usize::from(at)]].rows.clone())
        })
    };
    assert!(open([0, 2, 1]).is_err(), "directories were swapped");
    let combined = open([0, 1, 2]).unwrap();

    let Answer::Volumes(volumes) = query(&combined, &Query::Volumes).unwrap() else { panic!("no list") };
    assert_eq!(volumes.iter().map(|volume| volume.id.0).collect::<Vec<_>>(), [&ids[..], &[1]].concat());
    assert_eq!(partitions(&combined).unwrap(), Partitions::ONE);
    for volume in ids.into_iter().chain([0, 1]) {
        let problems = check(&combined, VolumeId(volume), &mut |_| {}).unwrap();
        assert!(problems.is_empty(), "{}", problems[0]);
    }
    let mut expected: Vec<Vec<u8>> = worlds.iter().flat_map(|world| keys(&world.rows, false)).collect();
    expected.retain(|key| *key != crate::partitions::key());
    expected.sort();
    expected.dedup();
    assert_eq!(keys(&combined, false), expected);
    expected.reverse();
    assert_eq!(keys(&combined, true), expected);
}

#[test]
fn the_commands_have_their_documented_bytes() {
    for (step, tail) in [
        (PartitionChange::Request(4), &[18, 1, 4][..]),
        (PartitionChange::Begin { own: 3, first: VolumeId(0x0102) }, &[18, 2, 3, 2, 1, 0, 0]),
        (PartitionChange::Use(4), &[18, 3, 4]),
        (PartitionChange::Withdraw(2), &[18, 4, 2]),
        (
            PartitionChange::FollowRestore { next: VolumeId(7), generation: Epoch(8), keep_until: Nanos(9) },
            &[18, 5, 7, 0, 0, 0, 8, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0],
        ),
    ] {
        let envelope = Envelope { slot: None, command: change(step) };
        let bytes = encode_envelope(&envelope);
        assert!(bytes.ends_with(tail), "{bytes:?}");
        assert_eq!(decode_envelope(&bytes), Ok(envelope));
    }
}

#[test]
fn only_partitions_that_are_not_in_use_can_be_withdrawn() {
    let main = &mut grown()[0];
    let before = partitions(&main.rows).unwrap();
    for (step, reply) in [
        (PartitionChange::Request(8), Reply::Done),
        (PartitionChange::Withdraw(2), Reply::Failed(Errno::EBUSY)),
        (PartitionChange::Withdraw(3), Reply::Done),
        (PartitionChange::Withdraw(5), Reply::Done),
        (PartitionChange::Use(4), Reply::Failed(Errno::EINVAL)),
    ] {
        assert_eq!(main.service(change(step)), reply, "{step:?}");
    }
    assert_eq!(partitions(&main.rows).unwrap(), before);
}
