//! Tests the file of a block volume.

use alloc::vec;
use alloc::vec::Vec;
use core::cell::Cell;
use types::block::{FILE_NAME, HEADROOM};
use types::{BLOCK, Errno, Ino, Tier, VolumeId, VolumeOptions};

use super::uses::Counted;
use super::{ROOT, World, done};
use crate::row::data::Extent;
use crate::row::volume::Volume;
use crate::two_way::TwoWayChange;
use crate::{
    Answer, Attr, Command, Content, Entry, Envelope, ExtentRow, FallocateMode, Fault, NewKind,
    PlacementAnswer, PlacementChange, PlacementQuery, Query, RenameMode, Reply, Segment, SetAttr,
    SnapshotChange, SnapshotId, apply, check, keys, row,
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
    let ino = mount(&mut world, DEVICE);
    (world, ino)
}

fn mount(world: &mut World, volume: VolumeId) -> Ino {
    let open = Command::OpenSession { volume, node: 7, incarnation: 1 };
    let Reply::Session(session) = world.service(open) else { panic!("the session does not open") };
    (world.session, world.seq) = (session, 0);
    world.grants.clear();
    file(world, volume).ino
}

/// Writes `len` bytes at each offset, from the start of a new extent of `extent_len` bytes. Returns the extents.
fn write(
    world: &mut World,
    ino: Ino,
    offsets: impl IntoIterator<Item = u64>,
    len: u64,
    extent_len: u64,
) -> Result<Vec<ExtentRow>, Errno> {
    let mut size = file(world, world.session.volume).size;
    let (mut extents, mut segments) = (Vec::new(), Vec::new());
    for start in offsets {
        let extent = world.new_extent(extent_len as u32);
        segments.push(Segment { start, len: len as u32, extent: extent.id, offset: 0 });
        extents.push(extent);
        size = size.max(start + len);
    }
    done(world.commit(ino, Content::Segments { extents: extents.clone(), segments }, size)).map(|()| extents)
}

fn fallocate(ino: Ino, mode: FallocateMode, offset: u64, len: u64) -> Command {
    Command::Fallocate { ino, mode, offset, len, kill_priv: false }
}

fn take_snapshot(world: &mut World) {
    let take = SnapshotChange::Create { name: b"s".to_vec(), volumes: vec![(DEVICE, true)] };
    assert_eq!(world.service(Command::Snapshot(take)), Reply::Done);
}

fn clone(limit: u64, options: VolumeOptions) -> Command {
    Command::Snapshot(SnapshotChange::Clone { source: SNAPSHOT, name: b"c".to_vec(), limit, options })
}

fn set_options(world: &mut World, options: Option<VolumeOptions>) {
    let key = keys::volume(DEVICE);
    let mut volume: Volume = row::get(&world.rows, &key).unwrap().unwrap();
    volume.options.0 = options;
    world.rows.0.insert(key, row::value(&volume));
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
    // With the headroom used up beyond the end of the device, the rest of the limit must suffice.
    write(&mut world, ino, (MIB..MIB + HEADROOM).step_by(MIB as usize), MIB, MIB).unwrap();
    for half in [0..MIB / 2, MIB / 2..MIB] {
        write(&mut world, ino, half.step_by(512), 512, 512).unwrap();
    }
    let Answer::Volume(info) = world.ask(Query::Volume { volume: DEVICE }) else { panic!("no volume") };
    assert_eq!(info.used, info.options.space_limit(MIB));
    assert_eq!((info.limit, info.reported_used()), (MIB, MIB));
}

#[test]
fn a_clone_and_a_rollback_keep_the_mode_and_fill_the_volume() {
    let mut world = world(MIB);
    take_snapshot(&mut world);
    assert_eq!(world.service(clone(3 * MIB, VolumeOptions::default())), Reply::Failed(Errno::EINVAL));
    let Reply::Volume(copy) = world.service(clone(3 * MIB, block())) else { panic!("no clone") };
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
    let lacks_file = |world: &World| {
        let answer = world.ask(Query::Placement(PlacementQuery::LacksBlockFile { volume: DEVICE }));
        answer == Answer::Placement(PlacementAnswer::LacksBlockFile(true))
    };
    assert!(!lacks_file(&world));
    set_options(&mut world, None);
    assert_eq!(done(world.run(unlink())), Ok(()));
    world.create_as(Ino::ROOT, FILE_NAME, NewKind::Fifo, 0o600, ROOT).unwrap();
    set_options(&mut world, Some(block()));
    assert_eq!(faults(&world, DEVICE), [Fault::NoBlockFile]);
    assert_eq!(done(world.run(unlink())), Ok(()));
    assert_eq!(faults(&world, DEVICE), [Fault::NoBlockFile]);
    assert!(lacks_file(&world));
    let ino = world.file(FILE_NAME);
    assert_eq!(done(world.run(truncate(ino, MIB))), Ok(()));
    assert_eq!(file(&world, DEVICE).size, MIB);
}

#[test]
fn a_clone_is_as_large_as_its_file() {
    let (mut world, ino) = mounted(MIB);
    assert_eq!(done(world.run(truncate(ino, 2 * MIB))), Ok(()));
    take_snapshot(&mut world);
    let Reply::Volume(copy) = world.service(clone(MIB, block())) else { panic!("no clone") };
    mount(&mut world, copy);
    assert_eq!(world.run(truncate(ino, MIB)), Reply::Failed(Errno::EPERM));
}

#[test]
fn preallocated_and_zeroed_ranges_stay_holes() {
    let (mut world, ino) = mounted(4 * MIB);
    write(&mut world, ino, [0, MIB], BLOCK, BLOCK).unwrap();
    for (mode, offset) in [(FallocateMode::ZeroKeepSize, MIB), (FallocateMode::Allocate, 0)] {
        assert_eq!(done(world.run(fallocate(ino, mode, offset, 8 * MIB))), Ok(()));
    }
    let attr = file(&world, DEVICE);
    assert_eq!((attr.size, attr.allocated), (8 * MIB, BLOCK));
}

#[test]
fn a_change_in_a_clone_does_not_read_the_discarded_rows_below_it() {
    const ROWS: u64 = 500;
    let (mut world, ino) = mounted(2 * ROWS * MIB);
    write(&mut world, ino, (0..ROWS).map(|row| row * MIB), MIB, MIB).unwrap();
    take_snapshot(&mut world);
    let Reply::Volume(copy) = world.service(clone(2 * ROWS * MIB, block())) else { panic!("no clone") };
    mount(&mut world, copy);
    assert_eq!(done(world.run(fallocate(ino, FallocateMode::PunchHole, MIB, ROWS * MIB))), Ok(()));

    let command = fallocate(ino, FallocateMode::PunchHole, ROWS * MIB, BLOCK);
    let commands = vec![Envelope { slot: Some(world.slot(0, world.seq + 1)), command }];
    let rows = Counted(&world.rows, Cell::new(0));
    let (_, mut replies) = apply(&rows, &Entry { time: world.time, commands }).unwrap();
    assert_eq!(done(replies.remove(0)), Ok(()));
    assert!(rows.1.get() < ROWS / 5, "{} rows were read", rows.1.get());
    // The longest row is still found from its last byte.
    assert_eq!(done(world.run(fallocate(ino, FallocateMode::PunchHole, MIB - 1, 1))), Ok(()));
    let last = world.ask(Query::Map { volume: copy, ino, start: MIB - 2, end: MIB, max: 9 });
    assert!(matches!(&last, Answer::Map { segments, .. } if segments[0].len == MIB - 1), "{last:?}");
}

#[test]
fn dead_bytes_in_the_bucket_are_waste_for_s3_only_if_they_are_worth_the_download() {
    let is_wasteful = |tier: Tier, len: u64, neighbors: u64| {
        let (mut world, ino) = mounted(MIB);
        set_options(&mut world, Some(VolumeOptions { tier, ..block() }));
        let key = keys::extent(write(&mut world, ino, [0], len, MIB).unwrap()[0].id);
        let extent: Extent = row::get(&world.rows, &key).unwrap().unwrap();
        // Other windows use `neighbors` bytes of the extent.
        let offloaded = Extent { group: ExtentRow::NO_GROUP, live: len + neighbors, ..extent };
        world.rows.0.insert(key, row::value(&offloaded));
        let answer = world.ask(Query::Scattered { volume: DEVICE, ino, start: 0, look: 9 });
        let Answer::Scattered { windows, .. } = answer else { panic!("{answer:?}") };
        assert_eq!(windows[0].frees, 0, "no disk space is freed");
        windows[0].waste > 0
    };
    assert!(is_wasteful(Tier::S3Only, MIB / 2, 0));
    assert!(is_wasteful(Tier::S3Only, BLOCK, 15 * BLOCK));
    assert!(!is_wasteful(Tier::S3Only, MIB / 2 + BLOCK, 0), "less than half is dead");
    assert!(!is_wasteful(Tier::S3Only, BLOCK, 63 * BLOCK), "1 MiB would be read to free 12 KiB");
    assert!(!is_wasteful(Tier::Tier, MIB / 2, 0), "cold data would return to the disks");
}
