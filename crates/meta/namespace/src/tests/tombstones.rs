//! A step of freeing does not pass the rows that earlier steps have deleted, which the store keeps as tombstones.

use alloc::vec;
use alloc::vec::Vec;
use core::cell::Cell;
use types::{Feature, Ino, VolumeId};

use super::{ROOT, World};
use crate::memory::MemoryRows;
use crate::{
    Answer, Command, Entry, Envelope, PlacementChange, Reply, Rows, RowsError, apply, dead_extents, query,
};

const VOLUME: VolumeId = VolumeId(1);
const ROWS: usize = 400;

/// Counts the rows of `earlier` that scans of `now` pass, and that are gone.
struct Tombstones<'a> {
    now: &'a MemoryRows,
    earlier: &'a MemoryRows,
    passed: &'a Cell<usize>,
}

impl Rows for Tombstones<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.now.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.earlier.scan(from, to, backward, &mut |key, _| {
            let is_gone = !self.now.0.contains_key(key);
            self.passed.set(self.passed.get() + usize::from(is_gone));
            is_gone
        })?;
        self.now.scan(from, to, backward, each)
    }
}

fn with_unlinked_file(level: u32) -> World {
    let mut world = World::new();
    assert_eq!(world.service(Command::Placement(PlacementChange::RaiseLevel { level })), Reply::Done);
    let ino = world.file("file");
    for page in 1..=ROWS as u64 {
        assert!(matches!(world.write(ino, &[(page * 8192, 4096)]), Reply::Attr(_)));
    }
    let unlink = Command::Unlink { parent: Ino::ROOT, name: "file".into(), pinned: false, cred: ROOT };
    assert!(matches!(world.run(unlink), Reply::Removed(_)));
    world
}

#[test]
fn a_file_is_freed_from_a_cursor_once_all_replicas_keep_one() {
    for (level, has_cursor) in [(Feature::ReclaimCursors.level(), true), (2, false)] {
        let (mut world, passed) = (with_unlinked_file(level), Cell::new(0));
        let earlier = MemoryRows(world.rows.0.clone());
        loop {
            let command = Command::Reclaim { volume: VOLUME, steps: 10 };
            let entry = Entry { time: world.time, commands: vec![Envelope { slot: None, command }] };
            apply(&Tombstones { now: &world.rows, earlier: &earlier, passed: &passed }, &entry).unwrap();
            let left = world.reclaim(10);
            world.assert_sound();
            if left == 0 {
                break;
            }
        }
        assert_eq!((world.dead().len(), passed.get() < ROWS), (ROWS, has_cursor), "{passed:?}");
    }
}

#[test]
fn dead_extents_are_listed_from_a_cursor() {
    let (mut world, passed) = (with_unlinked_file(1), Cell::new(0));
    while world.reclaim(1_000) > 0 {}
    let (earlier, expected, mut found) = (MemoryRows(world.rows.0.clone()), world.dead(), Vec::new());
    while found.len() < ROWS {
        let rows = Tombstones { now: &world.rows, earlier: &earlier, passed: &passed };
        let list = dead_extents::list(VOLUME, found.last().copied(), 10);
        let Ok(Answer::Rows(listed)) = query(&rows, &list) else { panic!("no list") };
        let Answer::Rows(stored) = world.ask(dead_extents::rows_of(&dead_extents::listed(&listed))) else {
            panic!("no rows")
        };
        let ids: Vec<_> = dead_extents::decode(&stored).unwrap().iter().map(|row| row.id).collect();
        assert_eq!(ids.len(), 10);
        found.extend(&ids);
        assert_eq!(world.service(Command::DropExtents { ids }), Reply::Done);
    }
    assert_eq!((found, passed.get()), (expected, 0));
}
