//! The limits on a volume's inodes and attribute bytes.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Ino, Nanos, VolumeId};

use super::{ROOT, World, done};
use crate::row::volume::{AttributeBytes, Volume};
use crate::{
    Answer, Command, Expected, Journaled, NewKind, PlacementChange, RenameMode, Reply, Write, XattrMode,
    attribute_bytes, attribute_bytes_of, check, footprint, keys, predict, row,
};

const VOLUME: VolumeId = VolumeId(1);
const INODES: u64 = 131_072;
const ATTRIBUTES: u64 = 32 << 20;
const FULL: Reply = Reply::Failed(Errno::ENOSPC);

impl World {
    /// A volume of 16 MiB at feature level 0.
    fn small() -> World {
        let mut world = World::new();
        world.resize(16 << 20);
        world
    }

    fn resize(&mut self, limit: u64) {
        assert_eq!(self.service(Command::SetLimit { volume: VOLUME, limit }), Reply::Done);
    }

    fn enable_limits(&mut self) {
        assert_eq!(self.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 })), Reply::Done);
    }

    fn attribute_bytes(&self) -> u64 {
        let Answer::Rows(rows) = self.ask(attribute_bytes_of(VOLUME)) else { panic!("no rows") };
        attribute_bytes(&rows).unwrap()
    }

    fn pretend_inodes(&mut self, inodes: u64) {
        let volume: Volume = row::get(&self.rows, &keys::volume(VOLUME)).unwrap().unwrap();
        self.rows.commit(&vec![(keys::volume(VOLUME), Write::Put(row::value(&Volume { inodes, ..volume })))]);
    }

    fn pretend_attribute_bytes(&mut self, bytes: u64) {
        self.rows.commit(&vec![(footprint::key(VOLUME), Write::Put(row::value(&AttributeBytes { bytes })))]);
    }

    fn predicted(&self, command: &Command) -> Reply {
        predict(&self.rows, self.slot(0, 0), self.time, command).unwrap().1
    }
}

fn create(name: &str, kind: NewKind) -> Command {
    Command::Create { parent: Ino::ROOT, name: name.into(), kind, mode: 0o644, umask: 0, cred: ROOT }
}

fn set(ino: Ino, name: &str, len: usize) -> Command {
    Command::SetXattr { ino, name: name.into(), value: vec![1; len], mode: XattrMode::Set, cred: ROOT }
}

fn link(ino: Ino, name: &str) -> Command {
    Command::Link { ino, parent: Ino::ROOT, name: name.into() }
}

fn unlink(name: &str) -> Command {
    Command::Unlink { parent: Ino::ROOT, name: name.into(), pinned: false, cred: ROOT }
}

fn rename(name: &str, new_name: &str) -> Command {
    let (parent, new_parent, mode) = (Ino::ROOT, Ino::ROOT, RenameMode::Replace);
    let (name, new_name) = (name.into(), new_name.into());
    Command::Rename { parent, name, new_parent, new_name, mode, pinned: false, cred: ROOT }
}

#[test]
fn empty_files_with_attributes_stop_at_the_limit_until_some_are_removed() {
    let mut world = World::small();
    world.enable_limits();
    let files: Vec<Ino> = (0..40).map(|n| world.file(&format!("{n}"))).collect();
    let mut all = files.iter().flat_map(|ino| (10..25).map(|n| set(*ino, &format!("user.{n}"), 65_536)));
    let refused = all.find(|command| world.run(command.clone()) == FULL).expect("37 MiB were accepted");
    assert_eq!(world.attribute_bytes(), 511 * (32 + 7 + 65_536));
    assert_eq!(world.predicted(&refused), FULL);
    done(world.run(unlink("0"))).unwrap();
    while world.reclaim(1_000) > 0 {}
    assert_eq!(world.run(refused), Reply::Done);
    assert_eq!(check(&world.rows, VOLUME, &mut |_| ()).unwrap(), []);
}

#[test]
fn links_targets_and_inherited_acls_count_and_are_given_back() {
    let mut world = World::small();
    world.enable_limits();
    let ino = world.file("f");
    done(world.run(link(ino, "g"))).unwrap();
    done(world.run(link(ino, "h"))).unwrap();
    done(world.run(create("s", NewKind::Symlink(vec![b'x'; 1000])))).unwrap();
    assert_eq!(world.attribute_bytes(), 2 * 256 + 1032);
    // The owner, user 5, the group, the mask and others.
    let entries = [(1u16, u32::MAX), (2, 5), (4, u32::MAX), (0x10, u32::MAX), (0x20, u32::MAX)];
    let entries =
        entries.iter().flat_map(|(tag, id)| [&tag.to_le_bytes()[..], &[7, 0], &id.to_le_bytes()].concat());
    let value: Vec<u8> = [2, 0, 0, 0].into_iter().chain(entries).collect();
    let name = b"system.posix_acl_default".to_vec();
    let (mode, cred) = (XattrMode::Set, ROOT);
    done(world.run(Command::SetXattr { ino: Ino::ROOT, name: name.clone(), value, mode, cred })).unwrap();
    let before = world.attribute_bytes();
    world.file("inherits");
    assert_eq!(world.attribute_bytes() - before, 32 + 23 + 44);
    world.assert_sound();
    done(world.run(Command::RemoveXattr { ino: Ino::ROOT, name, cred })).unwrap();
    for command in [rename("s", "h"), unlink("g"), unlink("f"), unlink("inherits")] {
        done(world.run(command)).unwrap();
    }
    while world.reclaim(1_000) > 0 {}
    assert_eq!(world.attribute_bytes(), 1032);
    done(world.run(unlink("h"))).unwrap();
    while world.reclaim(1_000) > 0 {}
    assert_eq!(world.attribute_bytes(), 0);
}

#[test]
fn a_volume_above_its_limits_stays_usable_and_can_grow() {
    let mut world = World::small();
    world.enable_limits();
    let ino = world.file("f");
    world.file("other");
    done(world.run(set(ino, "user.a", 100))).unwrap();
    world.pretend_inodes(INODES + 10);
    world.pretend_attribute_bytes(ATTRIBUTES + 1000);
    let growing = [create("new", NewKind::File), link(ino, "link"), set(ino, "user.a", 101)];
    for command in &growing {
        assert_eq!((world.predicted(command), world.run(command.clone())), (FULL, FULL), "{command:?}");
    }
    let long = "x".repeat(255);
    for command in [set(ino, "user.a", 100), set(ino, "user.a", 50), rename("f", &long), unlink("other")] {
        done(world.run(command)).unwrap();
    }
    world.resize(128 << 20);
    for command in growing {
        done(world.run(command)).unwrap();
    }
}

#[test]
fn at_level_0_only_predictions_and_explicit_quotas_refuse() {
    let mut world = World::small();
    world.pretend_inodes(INODES - 1);
    assert!(matches!(world.predicted(&create("a", NewKind::File)), Reply::Attr(_)));
    let ino = world.file("a");
    assert_eq!(world.predicted(&create("b", NewKind::File)), FULL);
    world.file("b");
    done(world.run(set(ino, "user.a", 100))).unwrap();
    assert_eq!(
        world.ask(attribute_bytes_of(VOLUME)),
        Answer::Rows(Vec::new()),
        "release 0.1 has no such row"
    );
    done(world.run(Command::SetQuota { dir: Ino::ROOT, bytes: None, inodes: Some(INODES + 2) })).unwrap();
    assert!(matches!(world.predicted(&create("c", NewKind::File)), Reply::Attr(_)));
    world.file("c");
    assert_eq!(world.run(create("d", NewKind::File)), FULL);
}

#[test]
fn what_a_mount_has_answered_is_counted_and_never_refused() {
    let mut world = World::small();
    world.enable_limits();
    let ino = world.file("f");
    world.pretend_inodes(INODES);
    world.pretend_attribute_bytes(ATTRIBUTES);
    let answered =
        [(create("g", NewKind::File), Expected::Ino(Ino(ino.0 + 1))), (link(ino, "h"), Expected::Success)];
    let time = Nanos(world.time.0 + 1);
    let commands = answered.map(|(command, expected)| Journaled { time, expected, command }).into();
    assert_eq!(
        world.run(Command::Journal { commands }),
        Reply::Journaled { replies: Vec::new(), differs: None }
    );
    assert_eq!(world.attribute_bytes(), ATTRIBUTES + 256);
}

#[test]
fn attributes_from_before_level_1_never_make_the_count_wrong() {
    let mut world = World::small();
    let (old, new) = (world.file("old"), world.file("new"));
    done(world.run(set(old, "user.a", 5000))).unwrap();
    world.enable_limits();
    done(world.run(set(new, "user.a", 100))).unwrap();
    world.assert_sound();
    done(world.run(unlink("old"))).unwrap();
    while world.reclaim(1_000) > 0 {}
    assert_eq!(world.attribute_bytes(), 0);
    world.assert_sound();
    world.pretend_attribute_bytes(32 + 6 + 100 + 1);
    assert_eq!(check(&world.rows, VOLUME, &mut |_| ()).unwrap().len(), 1, "the count is too high");
}
