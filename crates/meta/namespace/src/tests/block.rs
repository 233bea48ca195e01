//! Tests the file of a block volume.

use alloc::vec;
use alloc::vec::Vec;
use types::block::{FILE_NAME, HEADROOM};
use types::{Errno, Ino, VolumeId, VolumeOptions};

use super::{ROOT, World, done};
use crate::row::volume::Volume;
use crate::two_way::TwoWayChange;
use crate::{
    Answer, Attr, Command, FallocateMode, Fault, NewKind, PlacementChange, Query, RenameMode, Reply, SetAttr,
    SnapshotChange, SnapshotId, check, keys, row,
};

const MIB: u64 = 1 << 20;
const DEVICE: VolumeId = VolumeId(2);
const SNAPSHOT: SnapshotId = SnapshotId { volume: DEVICE, number: 1 };

fn block() -> VolumeOptions {
    let mut options = VolumeOptions::default();
    options.set_block();
    options
}

fn create(limit: u64) -> Command {
    let (name, hash_key) = (b"device".to_vec(), [3; 16]);
    Command::CreateWithOptions { options: block(), name, limit, hash_key, mode: 0o755, cred: ROOT }
}

/// A world with a block volume that is not mounted.
fn world(size: u64) -> World {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
    assert_eq!(world.service(create(size)), Reply::Volume(DEVICE));
    world
}

/// As [`world`], but the commands of the mount go to the block volume. Also returns its file.
fn mounted(size: u64) -> (World, Ino) {
    let mut world = world(size);
    let open = Command::OpenSession { volume: DEVICE, node: 7, incarnation: 1 };
    let Reply::Session(session) = world.service(open) else { panic!("the session does not open") };
    (world.session, world.seq) = (session, 0);
    let ino = file(&world, DEVICE).ino;
    (world, ino)
}

/// The file of a volume, which must pass fsck.
fn file(world: &World, volume: VolumeId) -> Attr {
    assert_eq!(faults(world, volume), []);
    match world.ask(Query::Lookup { volume, parent: Ino::ROOT, name: FILE_NAME.into() }) {
        Answer::Attr(attr) => attr,
        other => panic!("{other:?}"),
    }
}

fn faults(world: &World, volume: VolumeId) -> Vec<Fault> {
    check(&world.rows, volume, &mut |_| {}).unwrap().into_iter().map(|problem| problem.fault).collect()
}

fn truncate(ino: Ino, size: u64) -> Command {
    let set = SetAttr { size: Some(size), ..SetAttr::default() };
    Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: ROOT }
}

fn unlink() -> Command {
    Command::Unlink { parent: Ino::ROOT, name: FILE_NAME.into(), pinned: false, cred: ROOT }
}

#[test]
fn the_file_is_created_once_with_the_volume_and_needs_level_2() {
    let mut old = World::new();
    old.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    assert_eq!(old.service(create(MIB)), Reply::Failed(Errno::EOPNOTSUPP));
    assert_eq!(old.service(create(512)), Reply::Failed(Errno::EINVAL));
    let mut world = world(1 << 50);
    let made = file(&world, DEVICE);
    assert_eq!((made.size, made.allocated, made.mode), (1 << 50, 0, 0o600));
    assert_eq!(world.service(create(MIB)), Reply::Volume(DEVICE));
    assert_eq!(file(&world, DEVICE), made);
}

#[test]
fn nothing_removes_or_shortens_the_file_or_adds_another() {
    let (mut world, ino) = mounted(4 * MIB);
    let (parent, name, other) = (Ino::ROOT, || Vec::from(FILE_NAME), || b"other".to_vec());
    let (mode, umask, cred) = (0o600, 0, ROOT);
    for command in [
        unlink(),
        truncate(ino, 0),
        truncate(ino, 4 * MIB - 512),
        Command::Rename {
            parent,
            name: name(),
            new_parent: parent,
            new_name: other(),
            mode: RenameMode::NoReplace,
            pinned: false,
            cred,
        },
        Command::Link { ino, parent, name: other() },
        Command::Create { parent, name: other(), kind: NewKind::File, mode, umask, cred },
        Command::CreateNameless { parent, mode, umask, cred },
        Command::SetQuota { dir: parent, bytes: Some(MIB), inodes: None },
    ] {
        assert_eq!(world.run(command.clone()), Reply::Failed(Errno::EPERM), "{command:?}");
    }
    // A file that has outgrown the device can be cut back.
    for size in [5 * MIB, 4 * MIB] {
        assert_eq!(done(world.run(truncate(ino, size))), Ok(()));
    }
    assert_eq!(world.service(Command::SetLimit { volume: DEVICE, limit: MIB }), Reply::Failed(Errno::EINVAL));
    let two_way = Command::TwoWay(DEVICE, TwoWayChange::Transaction(Vec::new()));
    assert_eq!(world.service(two_way), Reply::Failed(Errno::EPERM));
    assert_eq!(file(&world, DEVICE).size, 4 * MIB);
}

#[test]
fn a_device_that_is_written_sector_by_sector_stays_below_the_space_limit() {
    let (mut world, ino) = mounted(MIB);
    let mut zero = |offset, len| {
        let mode = FallocateMode::ZeroKeepSize;
        done(world.run(Command::Fallocate { ino, mode, offset, len, kill_priv: false }))
    };
    // With the headroom used up beyond the end of the device, the rest of the limit must suffice.
    assert_eq!(zero(MIB, HEADROOM), Ok(()));
    for sector in 0..MIB / 512 {
        assert_eq!(zero(sector * 512, 512), Ok(()), "sector {sector}");
    }
    assert_eq!(zero(MIB + HEADROOM, 4096), Err(Errno::ENOSPC));
    let Answer::Volume(info) = world.ask(Query::Volume { volume: DEVICE }) else { panic!("no volume") };
    assert_eq!((info.limit, info.reported_used()), (MIB, MIB));
}

#[test]
fn a_clone_and_a_rollback_keep_the_mode_and_fill_the_volume() {
    let mut world = world(MIB);
    let take = SnapshotChange::Create { name: b"s".to_vec(), volumes: vec![(DEVICE, true)] };
    assert_eq!(world.service(Command::Snapshot(take)), Reply::Done);
    let clone = |options| {
        Command::Snapshot(SnapshotChange::Clone {
            source: SNAPSHOT,
            name: b"c".to_vec(),
            limit: 3 * MIB,
            options,
        })
    };
    assert_eq!(world.service(clone(VolumeOptions::default())), Reply::Failed(Errno::EINVAL));
    let Reply::Volume(copy) = world.service(clone(block())) else { panic!("no clone") };
    assert_eq!([copy, DEVICE].map(|volume| file(&world, volume).size), [3 * MIB, MIB]);

    assert_eq!(world.service(Command::SetLimit { volume: DEVICE, limit: 2 * MIB }), Reply::Done);
    let rollback = SnapshotChange::Rollback { to: SNAPSHOT, saved_as: b"before".to_vec() };
    assert_eq!(world.service(Command::Snapshot(rollback)), Reply::Done);
    while world.service(Command::Reclaim { volume: DEVICE, steps: 100 }) != Reply::Left(0) {}
    assert_eq!([copy, DEVICE].map(|volume| file(&world, volume).size), [3 * MIB, 2 * MIB]);
}

#[test]
fn fsck_reports_a_missing_file_and_a_mount_can_create_it() {
    let (mut world, _) = mounted(MIB);
    let set_options = |world: &mut World, options| {
        let key = keys::volume(DEVICE);
        let mut volume: Volume = row::get(&world.rows, &key).unwrap().unwrap();
        volume.options.0 = options;
        world.rows.0.insert(key, row::value(&volume));
    };
    set_options(&mut world, None);
    assert_eq!(done(world.run(unlink())), Ok(()));
    world.create_as(Ino::ROOT, FILE_NAME, NewKind::Fifo, 0o600, ROOT).unwrap();
    set_options(&mut world, Some(block()));
    assert_eq!(faults(&world, DEVICE), [Fault::NoBlockFile]);
    assert_eq!(done(world.run(unlink())), Ok(()));
    assert_eq!(faults(&world, DEVICE), [Fault::NoBlockFile]);
    let ino = world.file(FILE_NAME);
    assert_eq!(done(world.run(truncate(ino, MIB))), Ok(()));
    assert_eq!(file(&world, DEVICE).size, MIB);
}
