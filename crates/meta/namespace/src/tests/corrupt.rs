//! Rows that decode but contain impossible values. They must cause errors, not panics or endless loops.

use alloc::vec;
use alloc::vec::Vec;
use types::{Dseq, Epoch, Errno, FILE_SIZE_MAX, Grant, Ino, Nanos, VolumeId};

use super::{ROOT, World, done};
use crate::row::cluster::Group;
use crate::row::data::{Map, MapData, units};
use crate::row::inode::Inode;
use crate::row::volume::Volume;
use crate::wire::{Last, Reader, Wire};
use crate::{
    Answer, Command, GroupRow, GroupSlot, Intent, LoggedWrite, NewKind, Query, RenameMode, Reply, SlotState,
    intents, keys, query, row,
};

const VOLUME: VolumeId = VolumeId(1);

impl World {
    fn corrupt<T: Wire>(&mut self, key: Vec<u8>, change: impl FnOnce(&mut T)) {
        let mut stored: T = row::get(&self.rows, &key).unwrap().unwrap();
        change(&mut stored);
        self.rows.0.insert(key, row::value(&stored));
    }
}

#[test]
fn a_cycle_of_parents_fails_a_rename_and_a_path() {
    let mut world = World::new();
    let outer = world.dir(Ino::ROOT, "outer");
    let inner = world.dir(outer, "inner");
    let (below, other) = (world.dir(inner, "below"), world.dir(inner, "other"));
    world.dir(Ino::ROOT, "moved");
    let cookie = row::get::<Inode>(&world.rows, &keys::inode(VOLUME, other)).unwrap().unwrap().cookie;
    world.corrupt(keys::inode(VOLUME, outer), |inode: &mut Inode| {
        (inode.parent, inode.cookie) = (inner, cookie)
    });

    assert_eq!(world.ask(Query::Path { volume: VOLUME, ino: below }), Answer::Failed(Errno::EIO));
    let renamed = world.run(Command::Rename {
        parent: Ino::ROOT,
        name: "moved".into(),
        new_parent: below,
        new_name: "moved".into(),
        mode: RenameMode::NoReplace,
        pinned: false,
        cred: ROOT,
    });
    assert_eq!(done(renamed), Err(Errno::EIO));
    assert!(world.lookup(Ino::ROOT, "moved").is_ok());
}

#[test]
fn a_map_row_whose_end_cannot_be_computed_is_an_error() {
    let mut world = World::new();
    let (ino, id) = (world.file("file"), world.new_extent(1).id);
    // The map of a file without allocated bytes is not read.
    world.corrupt(keys::inode(VOLUME, ino), |inode: &mut Inode| inode.allocated = types::BLOCK);
    let mut is_read = |start: u64, len: u64, data: MapData| {
        let key = keys::map(VOLUME, ino, start);
        world.rows.0.insert(key.clone(), row::value(&Map { len, generation: 0, data }));
        let inode: Inode = row::get(&world.rows, &keys::inode(VOLUME, ino)).unwrap().unwrap();
        let segments = crate::answer::segments(&world.rows, VOLUME, ino, &inode, 0..u64::MAX, 10);
        let decodes = row::get::<Map>(&world.rows, &key).is_ok();
        world.rows.0.remove(&key);
        (decodes, segments.is_ok())
    };
    assert_eq!(is_read(0, FILE_SIZE_MAX, MapData::Unwritten), (true, true));
    assert_eq!(is_read(1, FILE_SIZE_MAX, MapData::Unwritten), (true, false));
    assert_eq!(is_read(u64::MAX - 1, 5, MapData::Unwritten), (true, false));
    assert_eq!(is_read(1, u64::MAX, MapData::Unwritten), (false, false));
    assert_eq!(is_read(0, 0, MapData::Unwritten), (false, false));
    assert_eq!(is_read(0, 2, MapData::Extent { id, offset: u32::MAX - 1 }), (false, false));
    assert_eq!((units(4095, 2), units(u64::MAX - 1, 5), units(0, u64::MAX)), (8192, 4096, u64::MAX));
}

#[test]
fn counters_at_their_end_wrap_or_refuse_the_command() {
    let mut world = World::new();
    let ino = world.file("file");
    world.corrupt(keys::inode(VOLUME, Ino::ROOT), |inode: &mut Inode| inode.change = u64::MAX);
    world.file("another");
    assert_eq!(world.attr(Ino::ROOT).unwrap().change, 0);

    world.corrupt(keys::volume(VOLUME), |volume: &mut Volume| {
        (volume.next_ino, volume.next_grant) = (Ino(u64::MAX), Grant(u64::MAX));
    });
    assert_eq!(world.create_as(Ino::ROOT, "last", NewKind::File, 0o666, ROOT).err(), Some(Errno::ENOSPC));
    assert_eq!(world.run(Command::GrantWrite { ino }), Reply::Failed(Errno::EOVERFLOW));
}

#[test]
fn a_group_needs_between_one_and_all_of_its_slots() {
    let slots = vec![GroupSlot { disk: [1; 16], state: SlotState::In }; 3];
    let mut world = World::new();
    for (data_shards, is_valid) in [(None, true), (Some(2), true), (Some(0), false), (Some(4), false)] {
        let group = Group { epoch: Epoch(1), slots: slots.clone(), data_shards: Last(data_shards) };
        world.rows.0.insert(keys::group(types::GroupId(1)), row::value(&group));
        assert_eq!(query(&world.rows, &Query::Groups).is_ok(), is_valid, "{data_shards:?}");
    }
    let mut bytes = Vec::new();
    GroupRow { id: types::GroupId(1), epoch: Epoch(1), slots, needed: 4 }.write(&mut bytes);
    assert!(Reader::new(&bytes).whole::<GroupRow>().is_err());
}

#[test]
fn an_intent_that_a_replay_could_not_use_is_an_error() {
    let is_read = |key: u64, offset: u64| {
        let write = LoggedWrite { dseq: Dseq(1), offset, time: Nanos(3), kill_priv: false, data: vec![7] };
        let intent = Intent { ino: Ino(2), grant: Grant(0), writes: vec![write], cipher: None };
        intents(&[(keys::intent(VOLUME, Ino(2), Dseq(key)), row::value(&intent))]).is_ok()
    };
    assert_eq!([is_read(1, 0), is_read(2, 0), is_read(1, u64::MAX)], [true, false, false]);
}
