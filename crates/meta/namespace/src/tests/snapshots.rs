//! Tests the formats of snapshots, and how compaction and fsck treat them. The crate `snapshot-model` tests their
//! content.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Ino, Nanos, SessionId, VolumeId, VolumeOptions};

use super::World;
use crate::row::snapshot::{Inheritance, Lineage, Rollback};
use crate::snapshots::keys;
use crate::{
    Answer, Command, Envelope, Fault, PlacementChange, Query, Reply, Retention, SnapshotChange, SnapshotId,
    Trashed, check, decode_envelope, encode_envelope, row,
};

const VOLUME: VolumeId = VolumeId(1);
const MIB: u32 = 1 << 20;

fn take(name: &str) -> Command {
    Command::Snapshot(SnapshotChange::Create { name: name.into(), volumes: vec![(VOLUME, true)] })
}

/// A volume with a file of 1 MiB, and a snapshot of it.
fn world() -> (World, Ino) {
    let mut world = World::new();
    assert_eq!(world.service(take("s")), Reply::Failed(Errno::EOPNOTSUPP));
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    let ino = world.file("f");
    world.write(ino, &[(0, MIB)]);
    assert_eq!(world.service(take("s")), Reply::Done);
    (world, ino)
}

#[test]
fn version_10_as_it_was_written() {
    use SnapshotChange as Change;
    let (volume, name, id) = (VolumeId(2), || b"n".to_vec(), SnapshotId { volume: VolumeId(2), number: 3 });
    let retention = Retention { schedule: vec![(60, 4)], held_limit: Some(5), trash_seconds: None };
    let options = VolumeOptions::with_copies(Some(3));
    for (change, bytes) in [
        (
            Change::Create { name: name(), volumes: vec![(volume, true)] },
            "01 010000006e 01000000 02000000 01",
        ),
        (Change::Delete(id), "02 02000000 0300000000000000"),
        (
            Change::Clone { source: id, name: name(), limit: 4, options },
            "03 02000000 0300000000000000 010000006e 0400000000000000 03",
        ),
        (Change::Flatten(volume), "04 02000000"),
        (Change::Rollback { to: id, saved_as: name() }, "05 02000000 0300000000000000 010000006e"),
        (
            Change::SetRetention { volume, retention },
            "06 02000000 01000000 3c000000 04000000 01 0500000000000000 00",
        ),
        (Change::Trash { volume, seconds: 6 }, "07 02000000 0600000000000000"),
        (Change::AgeTrash { volume, seconds_left: 6 }, "08 02000000 0600000000000000"),
        (Change::Untrash { volume, name: name() }, "09 02000000 010000006e"),
        (Change::Purge(volume), "0a 02000000"),
    ] {
        let envelope = Envelope { slot: None, command: Command::Snapshot(change) };
        assert_eq!(hex::encode(encode_envelope(&envelope)), format!("0a001b{}", bytes.replace(' ', "")));
        assert_eq!(decode_envelope(&encode_envelope(&envelope)), Ok(envelope));
    }
}

#[test]
fn rows_as_they_were_written() {
    let same = |bytes: &[u8], expected: &str| assert_eq!(hex::encode(bytes), expected.replace(' ', ""));
    let lineage = Lineage {
        next: 4,
        oldest: 2,
        newest: 3,
        source: Some(SnapshotId { volume: VolumeId(5), number: 6 }),
        inheritance: Inheritance::Copying(b"c".into()),
        ancestors: vec![VolumeId(5)],
        rollback: Some(Rollback::new(2, 3)),
    };
    same(
        row::without_header(&row::value(&lineage)),
        "0400000000000000 0200000000000000 0300000000000000 01 05000000 0600000000000000 02 0100000063 01000000 05000000 \
         01 0200000000000000 0300000000000000 00000000",
    );
    same(
        row::without_header(&row::value(&Rollback::new(2, 3).at_quota(b"c".into()))),
        "0200000000000000 0300000000000000 00000000 0100000063",
    );
    same(
        row::without_header(&row::value(&Trashed { since: Nanos(1), seconds_left: 2 })),
        "0100000000000000 0200000000000000",
    );
    let (mut world, ino) = world();
    let snapshot = keys::snapshot(SnapshotId { volume: VOLUME, number: 1 });
    same(&snapshot, "01 00000001 43 02 0000000000000001");
    let (time, volume) = (
        hex::encode(world.time.0.to_le_bytes()),
        hex::encode(row::without_header(&world.rows.0[&crate::keys::volume(VOLUME)])),
    );
    assert_eq!(world.session.session, SessionId(1));
    let expected =
        format!("0100000073 {time} 01 00 00000000 01000000 0100000000000000 0000000000000000 {volume}");
    same(row::without_header(&world.rows.0[&snapshot]), &expected);

    let map = crate::keys::map(VOLUME, ino, 0);
    let old = world.rows.0[&map].clone();
    world.write(ino, &[(0, MIB)]);
    let (version, entry) =
        (keys::version(VOLUME, keys::local(&map), 2), keys::indexed(VOLUME, keys::local(&map), 2));
    same(&version, "01 00000001 48 4d 0000000000000002 0000000000000000 00 0000000000000002");
    same(&entry, "01 00000001 4a 4d 0000000000000002 0000000000000002 0000000000000000");
    assert_eq!((&world.rows.0[&version], row::born(&world.rows.0[&map])), (&old, 2));
}

#[test]
fn compaction_counts_what_a_snapshot_keeps_as_a_cost() {
    let (mut world, ino) = world();
    let gain =
        |world: &World| match world.ask(Query::Scattered { volume: VOLUME, ino, start: 0, look: 1_000 }) {
            Answer::Scattered { windows, .. } => (windows[0].needless_rows > 0, windows[0].waste > 0),
            other => panic!("{other:?}"),
        };
    world.write(ino, &[(8_192, 4_096), (65_536, 4_096)]);
    assert_eq!(gain(&world), (false, false), "most of the window would be stored twice");
    // Each write but the last is overwritten by the next, which leaves only 4 KiB alive in an extent of 512 KiB.
    for block in 0..8 {
        world.write(ino, &[(block * 4_096, MIB / 2)]);
    }
    assert_eq!(gain(&world), (true, true));
}

#[test]
fn fsck_finds_damage_in_the_history() {
    let (mut world, ino) = world();
    world.write(ino, &[(0, MIB)]);
    world.assert_sound();
    let (map, inode) = (crate::keys::map(VOLUME, ino, 0), crate::keys::inode(VOLUME, ino));
    let faults_without = |key: Vec<u8>| {
        let mut rows = world.rows.clone();
        assert!(rows.0.remove(&key).is_some());
        check(&rows, VOLUME, &mut |_| {}).unwrap()
    };
    let lost_map = faults_without(keys::version(VOLUME, keys::local(&map), 2));
    assert!(
        lost_map
            .iter()
            .any(|problem| problem.fault == Fault::Miscounted { field: "references", stored: 1, counted: 0 })
    );
    let lost_inode = faults_without(keys::version(VOLUME, keys::local(&inode), 2));
    assert!(
        lost_inode
            .iter()
            .any(|problem| problem.fault == Fault::NoInode && problem.row.ends_with("in snapshot s"))
    );
    assert_eq!(
        faults_without(keys::indexed(VOLUME, keys::local(&map), 2))[0].fault,
        Fault::MissingIndexEntry
    );
    let lost_snapshot = faults_without(keys::snapshot(SnapshotId { volume: VOLUME, number: 1 }));
    assert!(lost_snapshot.iter().any(|problem| problem.fault == Fault::UnseenVersion));
}
