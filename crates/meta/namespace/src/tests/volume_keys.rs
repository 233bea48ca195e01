//! The earlier keys of encrypted volumes.

use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Feature, KmsWrapped, SessionId, VolumeId, VolumeOptions};

use super::{LIMIT, ROOT, World};
use crate::{
    Answer, Command, KeyChange, PlacementChange, PolicyChange, Query, Reply, Rows, SnapshotChange,
    SnapshotId, lookup_keys,
};

const VOLUME: VolumeId = VolumeId(2);
const SESSION: SessionId = SessionId(1);

fn encrypted() -> VolumeOptions {
    let mut options = VolumeOptions::default();
    options.set("encryption", "aes-256-gcm").unwrap();
    options
}

/// A mounted volume whose key was rotated from `old` to `good`.
fn rotated(level: u32) -> World {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level }));
    let (options, name) = (encrypted(), b"secret".to_vec());
    world.service(Command::CreateWithOptions {
        options,
        name,
        limit: LIMIT,
        hash_key: [1; 16],
        mode: 0o755,
        cred: ROOT,
    });
    world.service(Command::OpenSession { volume: VOLUME, node: 7, incarnation: 1 });
    for key in ["old", "good", "good"] {
        assert_eq!(overwrite(&mut world, key.into()), Reply::Done);
    }
    world
}

/// The current key, and the numbers of the earlier ones.
fn keys(world: &World, volume: VolumeId) -> (Vec<u8>, Vec<u32>) {
    let (query, parse) = lookup_keys(volume);
    let Answer::Rows(rows) = world.ask(query) else { panic!("no rows") };
    let (current, earlier) = parse(&rows).unwrap();
    (current, earlier.iter().map(|key| key.number).collect())
}

fn overwrite(world: &mut World, new: Vec<u8>) -> Reply {
    let old = keys(world, VOLUME).0;
    world.service(Command::Policy(VOLUME, SESSION, PolicyChange::SetKey { old, new }))
}

fn change(world: &mut World, volume: VolumeId, change: KeyChange) -> Reply {
    world.service(Command::Placement(PlacementChange::Keys { volume, change }))
}

#[test]
fn no_number_of_overwrites_destroys_a_key() {
    let mut world = rotated(Feature::EarlierKeys.level());
    let replies: Vec<_> = (0..100).map(|byte| overwrite(&mut world, vec![byte; 1_024])).collect();
    assert_eq!((&replies[0], &replies[99]), (&Reply::Done, &Reply::Failed(Errno::EDQUOT)));
    let count = keys(&world, VOLUME).1.len() as u32 + 1;
    for _ in 0..2 {
        assert_eq!(change(&mut world, VOLUME, KeyChange::Restore(2)), Reply::Done);
        assert_eq!(keys(&world, VOLUME), (b"good".to_vec(), (1..=count).collect()));
    }
    world.assert_sound();

    assert_eq!(change(&mut world, VOLUME, KeyChange::Delete((1..=count).collect())), Reply::Done);
    assert_eq!(change(&mut world, VOLUME, KeyChange::Restore(1)), Reply::Failed(Errno::ENOENT));
    assert_eq!(overwrite(&mut world, b"next".to_vec()), Reply::Done);
    assert_eq!(keys(&world, VOLUME).1, [count + 1]);
}

/// Lets days pass, and has the mount confirm a key. Returns the reply, and how many earlier keys are left.
fn confirm_after(world: &mut World, days: i64, key: &str) -> (Reply, usize) {
    world.time.0 += days * 86_400 * 1_000_000_000;
    let reply = world.service(Command::Policy(VOLUME, SESSION, PolicyChange::ConfirmKey(key.into())));
    world.assert_sound();
    (reply, keys(world, VOLUME).1.len())
}

#[test]
fn earlier_keys_expire_a_week_after_a_mount_has_opened_the_current_one() {
    let mut world = rotated(Feature::KeyExpiry.level());
    assert_eq!(confirm_after(&mut world, 30, "good"), (Reply::Done, 1));
    assert_eq!(confirm_after(&mut world, 6, "good"), (Reply::Done, 1));
    assert_eq!(confirm_after(&mut world, 1, "old"), (Reply::Failed(Errno::EAGAIN), 1));
    assert_eq!(confirm_after(&mut world, 0, "good"), (Reply::Done, 0));

    let mut world = rotated(Feature::EarlierKeys.level());
    assert_eq!(confirm_after(&mut world, 0, "good"), (Reply::Failed(Errno::EOPNOTSUPP), 1));
}

#[test]
fn each_change_of_the_current_key_begins_the_week_again() {
    let mut world = rotated(Feature::KeyExpiry.level());
    assert_eq!(confirm_after(&mut world, 0, "good"), (Reply::Done, 1));
    assert_eq!(overwrite(&mut world, b"mistyped".to_vec()), Reply::Done);
    assert_eq!(confirm_after(&mut world, 8, "mistyped"), (Reply::Done, 2));
    assert_eq!(change(&mut world, VOLUME, KeyChange::Restore(2)), Reply::Done);
    assert_eq!(confirm_after(&mut world, 8, "good"), (Reply::Done, 3));
    assert_eq!(confirm_after(&mut world, 7, "good"), (Reply::Done, 0));
}

#[test]
fn earlier_keys_last_as_long_as_a_snapshot_and_reach_its_clones() {
    let mut world = rotated(Feature::EarlierKeys.level());
    let reclaim = |world: &mut World| {
        for volume in [VOLUME, VolumeId(3)].repeat(20) {
            world.service(Command::Reclaim { volume, steps: 1_000 });
        }
        world.assert_sound();
    };
    world.service(Command::Snapshot(SnapshotChange::Create {
        name: "s".into(),
        volumes: vec![(VOLUME, true)],
    }));
    overwrite(&mut world, b"garbage".to_vec());
    world.service(Command::CloseSession { volume: VOLUME, session: SESSION });
    assert_eq!(world.service(Command::DeleteVolume { volume: VOLUME }), Reply::Done);
    reclaim(&mut world);

    let source = SnapshotId { volume: VOLUME, number: 1 };
    let clone = SnapshotChange::Clone { source, name: "c".into(), limit: LIMIT, options: encrypted() };
    let Reply::Volume(clone) = world.service(Command::Snapshot(clone)) else { panic!("no clone") };
    assert_eq!(change(&mut world, clone, KeyChange::Restore(2)), Reply::Done);
    assert_eq!([keys(&world, clone).0, keys(&world, VOLUME).0], [&b"good"[..], b"garbage"]);

    world.service(Command::Snapshot(SnapshotChange::Delete(source)));
    world.service(Command::DeleteVolume { volume: clone });
    reclaim(&mut world);
    for volume in [VOLUME, clone] {
        assert_eq!(keys(&world, volume), (vec![], vec![]));
    }
}

#[test]
fn the_row_as_it_was_written_and_not_below_its_level() {
    let row = |level| rotated(level).rows.get(b"\x01\0\0\0\x02K\x01").unwrap().map(hex::encode);
    assert_eq!(row(2), None);
    let written = row(3).unwrap();
    // The row's header precedes the two parts, and the time is between them.
    assert_eq!(
        [&written[18..42], &written[58..]],
        ["010000000100000001000000", "010700000000000000030000006f6c64"]
    );
}

fn in_kms(volume: VolumeId, version: u32) -> Vec<u8> {
    let version = alloc::format!("{version}");
    KmsWrapped { volume, key: "k".into(), version, ciphertext: vec![7; 200] }.to_bytes().unwrap()
}

fn store(world: &mut World, volume: VolumeId, new: Vec<u8>) -> Reply {
    let old = keys(world, volume).0;
    change(world, volume, KeyChange::Store { old, new })
}

fn set_kms_key(world: &mut World, name: &str) {
    let changes = vec![(VolumeOptions::KMS_KEY.into(), name.into())];
    let change = PlacementChange::SetOptions { volume: VOLUME, changes };
    assert_eq!(world.service(Command::Placement(change)), Reply::Done);
}

#[test]
fn a_mount_neither_stores_nor_replaces_a_key_of_a_kms() {
    let (mut world, refused) = (rotated(Feature::KmsKeys.level()), Reply::Failed(Errno::EPERM));
    assert_eq!(overwrite(&mut world, in_kms(VOLUME, 1)), refused);
    set_kms_key(&mut world, "k");
    assert_eq!(overwrite(&mut world, b"mine".to_vec()), refused);
    assert_eq!(store(&mut world, VOLUME, in_kms(VOLUME, 1)), Reply::Done);
    set_kms_key(&mut world, "none");
    assert_eq!(overwrite(&mut world, b"mine".to_vec()), refused);
    let stale = PolicyChange::SetKey { old: b"good".to_vec(), new: b"mine".to_vec() };
    assert_eq!(world.service(Command::Policy(VOLUME, SESSION, stale)), Reply::Failed(Errno::EAGAIN));
    assert_eq!(store(&mut world, VOLUME, b"back".to_vec()), Reply::Done);
    assert_eq!(overwrite(&mut world, b"mine".to_vec()), Reply::Done);
    world.assert_sound();
}

#[test]
fn only_a_clone_gets_the_key_of_another_volume() {
    let mut world = rotated(Feature::KmsKeys.level());
    let volumes = vec![(VOLUME, true)];
    world.service(Command::Snapshot(SnapshotChange::Create { name: "s".into(), volumes }));
    set_kms_key(&mut world, "k");
    assert_eq!(store(&mut world, VOLUME, in_kms(VolumeId(9), 1)), Reply::Failed(Errno::EINVAL));
    assert_eq!(store(&mut world, VOLUME, in_kms(VOLUME, 1)), Reply::Done);

    let source = SnapshotId { volume: VOLUME, number: 1 };
    let clone = SnapshotChange::Clone { source, name: "c".into(), limit: LIMIT, options: encrypted() };
    let Reply::Volume(clone) = world.service(Command::Snapshot(clone)) else { panic!("no clone") };
    let Answer::Volume(info) = world.ask(Query::Volume { volume: clone }) else { panic!("no volume") };
    assert_eq!((info.options.kms_key(), keys(&world, clone).0), (Some("k"), in_kms(VOLUME, 1)));
    assert_eq!(store(&mut world, clone, in_kms(VOLUME, 2)), Reply::Failed(Errno::EINVAL));
    assert_eq!(store(&mut world, clone, in_kms(clone, 2)), Reply::Done);
    world.assert_sound();
}

#[test]
fn rotations_in_a_kms_keep_one_earlier_key() {
    let mut world = rotated(Feature::KmsKeys.level());
    for version in 1..=300 {
        assert_eq!(store(&mut world, VOLUME, in_kms(VOLUME, version)), Reply::Done);
    }
    assert_eq!(keys(&world, VOLUME).1, [1, 2, 301]);
}
