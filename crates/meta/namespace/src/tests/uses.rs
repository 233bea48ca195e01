//! The uses of extents, compared with reading every snapshot on its own.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cell::Cell;
use proptest::prelude::*;
use types::{ExtentId, Ino, VolumeId, VolumeOptions};

use super::{LIMIT, ROOT, World};
use crate::snapshots::catalog;
use crate::snapshots::layered::{Layered, PRESENT};
use crate::tx::live_inode;
use crate::{
    Answer, Command, ExtentUse, Intent, LoggedWrite, MapPosition, PlacementAnswer, PlacementChange,
    PlacementQuery, Query, Reply, Rows, RowsError, SetAttr, SnapshotChange, SnapshotId, answer, query,
    query_present,
};

const VOLUME: VolumeId = VolumeId(1);
const BLOCK: u64 = 4_096;

/// The bytes that each file reads from each extent, in each snapshot and in [`PRESENT`].
type Needs = BTreeMap<(u64, Ino, ExtentId), u64>;

fn world() -> World {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    world
}

fn take_snapshot(world: &mut World, volume: VolumeId, name: usize) {
    let change = SnapshotChange::Create { name: format!("s{name}").into(), volumes: vec![(volume, true)] };
    assert_eq!(world.service(Command::Snapshot(change)), Reply::Done);
}

fn snapshots(rows: &dyn Rows, volume: VolumeId) -> Vec<u64> {
    let all = catalog::snapshots(rows, volume).unwrap().into_iter();
    all.filter(|(_, snapshot)| !snapshot.is_deleted).map(|(number, _)| number).collect()
}

fn uses(rows: &dyn Rows, volume: VolumeId, look: u32) -> Vec<ExtentUse> {
    let (mut all, mut position) = (Vec::new(), Some(MapPosition::START));
    while let Some(from) = position {
        let answer = query(rows, &Query::Placement(PlacementQuery::Uses { volume, from, look })).unwrap();
        assert_eq!(crate::decode_answer(&crate::encode_answer(&answer)).as_ref(), Ok(&answer));
        let Answer::Placement(PlacementAnswer::Uses { uses, next }) = answer else { panic!("{answer:?}") };
        all.extend(uses);
        position = next;
    }
    all
}

fn reported(rows: &dyn Rows, volume: VolumeId, look: u32) -> Needs {
    let (numbers, mut needs) = (snapshots(rows, volume), Needs::new());
    for used in uses(rows, volume, look) {
        let (first, last) = used.snapshots.unwrap_or((PRESENT, PRESENT));
        for number in numbers.iter().chain([&PRESENT]).filter(|number| (first..=last).contains(*number)) {
            *needs.entry((*number, used.ino, used.extent.id)).or_default() += used.len;
        }
    }
    needs
}

/// Reads the map and the intents of every file in every snapshot, as a mount would. Only [`VOLUME`] has a session, so no unlinked
/// file can be read in a snapshot or a clone, although they contain its pin until reclaim.
fn expected(rows: &dyn Rows, volume: VolumeId, files: &[Ino]) -> Needs {
    let lineage = catalog::lineage(rows, volume).unwrap().unwrap_or_else(crate::row::snapshot::Lineage::new);
    let mut needs = Needs::new();
    for number in snapshots(rows, volume).into_iter().chain([PRESENT]) {
        let rows = Layered::at(rows, volume, &lineage, number).unwrap();
        for ino in files {
            let inode = live_inode(&rows, volume, *ino).unwrap();
            let may_be_open = (volume, number) == (VOLUME, PRESENT);
            let Some(inode) = inode.filter(|inode| may_be_open || inode.nlink > 0) else { continue };
            let Ok(Answer::Rows(found)) =
                query_present(&rows, &crate::rows_of_intents(volume, *ino, inode.applied))
            else {
                panic!("no intents")
            };
            let writes = crate::intents(&found).unwrap().into_iter().flat_map(|intent| intent.writes);
            let logged: BTreeSet<u64> = writes.map(|write| write.offset / BLOCK).collect();
            let Ok(segments) = answer::segments(&rows, volume, *ino, &inode, 0..1 << 40, 10_000) else {
                panic!()
            };
            for segment in segments {
                let Some((extent, _)) = segment.data else { continue };
                let blocks = segment.start / BLOCK..(segment.start + segment.len) / BLOCK;
                for _ in blocks.filter(|block| !logged.contains(block)) {
                    *needs.entry((number, *ino, extent.id)).or_default() += BLOCK;
                }
            }
        }
    }
    needs
}

/// Applies a random operation to one of three files, or to the snapshots.
fn step(world: &mut World, files: &mut Vec<Ino>, index: usize, (kind, file, block): (u8, u8, u64)) {
    let name = format!("f{file}");
    let ino = world.lookup(Ino::ROOT, &name).map(|attr| attr.ino).unwrap_or_else(|_| {
        files.push(world.file(&name));
        files[files.len() - 1]
    });
    match kind {
        0..=2 => _ = world.write(ino, &[(block * BLOCK, u32::from(kind + 1) * BLOCK as u32)]),
        // Write so many map rows that a truncate leaves them to reclaim.
        3 => _ = world.write(ino, &Vec::from_iter((8..300).map(|block| (block * BLOCK, BLOCK as u32)))),
        4 => {
            let (set, applied) =
                (SetAttr { size: Some(block * BLOCK), ..SetAttr::default() }, Some(world.grant(ino)));
            world.run(Command::SetAttr { ino, set, kill_priv: false, applied, cred: ROOT });
        }
        5 => {
            let ((grant, dseq), data) = (world.grant(ino), vec![1; BLOCK as usize]);
            let write = LoggedWrite { dseq, offset: block * BLOCK, time: world.time, kill_priv: false, data };
            let command = Command::Intent(Intent { ino, grant, writes: vec![write], cipher: None });
            let commands =
                vec![crate::Journaled { time: world.time, expected: crate::Expected::Reply, command }];
            let reply = world.run(Command::Journal { commands });
            assert!(
                matches!(&reply, Reply::Journaled { replies, .. } if *replies[0].0 == Reply::Done),
                "{reply:?}"
            );
        }
        6 => {
            _ = world.run(Command::Unlink {
                parent: Ino::ROOT,
                name: name.into(),
                pinned: block < 3,
                cred: ROOT,
            })
        }
        7 => _ = world.reclaim(block as u32 * 20),
        8 => {
            let number = snapshots(&world.rows, VOLUME).get(usize::from(file)).copied().unwrap_or(0);
            world.service(Command::Snapshot(SnapshotChange::Delete(SnapshotId { volume: VOLUME, number })));
        }
        _ => take_snapshot(world, VOLUME, index),
    }
}

/// Takes the steps, clones the oldest snapshot, and compares the uses of both volumes with what they read.
fn play(steps: &[(u8, u8, u64)], look: u32) -> (World, Vec<VolumeId>) {
    let (mut world, mut files) = (world(), Vec::new());
    steps.iter().enumerate().for_each(|(index, one)| step(&mut world, &mut files, index, *one));
    let mut volumes = vec![VOLUME];
    if let Some(number) = snapshots(&world.rows, VOLUME).first().copied() {
        let (source, options) = (SnapshotId { volume: VOLUME, number }, VolumeOptions::default());
        let clone = SnapshotChange::Clone { source, name: "clone".into(), limit: LIMIT, options };
        let Reply::Volume(clone) = world.service(Command::Snapshot(clone)) else { panic!("no clone") };
        take_snapshot(&mut world, clone, 0);
        world.service(Command::Reclaim { volume: clone, steps: 50 });
        volumes.push(clone);
    }
    for volume in &volumes {
        assert_eq!(reported(&world.rows, *volume, look), expected(&world.rows, *volume, &files), "{volume}");
    }
    (world, volumes)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_snapshot_and_clone_uses_what_it_reads(
        steps in prop::collection::vec((0u8..12, 0u8..3, 1u64..6), 20..40),
        look in prop::sample::select(vec![7u32, 100, 4_096]),
    ) {
        play(&steps, look);
    }
}

#[test]
fn a_clone_does_not_use_a_file_that_was_open_and_unlinked_in_its_source() {
    // The clone's reclaim is still busy with the truncated rows, so the file's pin remains.
    let (truncated, unlinked) = ([(3, 0, 1), (0, 0, 1), (4, 0, 1), (0, 0, 1)], [(6, 0, 1), (0, 0, 1)]);
    let steps = [&truncated[..], &unlinked, &[(11, 1, 3), (7, 1, 1), (4, 2, 3)]].concat();
    let (mut world, volumes) = play(&steps, 4_096);
    let (clone, unlinked) = (volumes[1], uses(&world.rows, VOLUME, 4_096)[0].ino);
    let is_pinned = |world: &World| {
        live_inode(&Layered::present(&world.rows, clone).unwrap(), clone, unlinked).unwrap().is_some()
    };
    // A session of the clone must not be mistaken for the one that left the pin.
    let open = Command::OpenSession { volume: clone, node: 7, incarnation: 1 };
    assert!(matches!(world.service(open), Reply::Session(_)));
    assert!(is_pinned(&world));
    assert!(uses(&world.rows, clone, 4_096).iter().all(|used| used.ino != unlinked));
    while world.service(Command::Reclaim { volume: clone, steps: 1_000 }) != Reply::Left(0) {}
    assert!(!is_pinned(&world));
}

#[test]
fn an_unlinked_file_uses_its_extents_until_its_session_ends() {
    let mut world = world();
    let ino = world.file("f");
    world.write(ino, &[(0, 2 * BLOCK as u32)]);
    world.run(Command::Unlink { parent: Ino::ROOT, name: "f".into(), pinned: true, cred: ROOT });
    assert_eq!(uses(&world.rows, VOLUME, 100).len(), 1);
    world.service(Command::CloseSession { volume: VOLUME, session: world.session.session });
    assert!(uses(&world.rows, VOLUME, 100).is_empty());
}

/// A row store that counts the rows that are read.
pub(super) struct Counted<'a>(pub(super) &'a dyn Rows, pub(super) Cell<u64>);

impl Rows for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.1.set(self.1.get() + 1);
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.0.scan(from, to, backward, &mut |key, value| {
            self.1.set(self.1.get() + 1);
            each(key, value)
        })
    }
}

#[test]
fn a_snapshot_of_unchanged_files_costs_one_row() {
    let mut world = world();
    for name in 0..50 {
        let ino = world.file(&format!("f{name}"));
        world.write(ino, &[(0, 2 * BLOCK as u32)]);
    }
    let cost = |world: &World| {
        let rows = Counted(&world.rows, Cell::new(0));
        (uses(&rows, VOLUME, 4_096).len(), rows.1.get())
    };
    take_snapshot(&mut world, VOLUME, 0);
    let (found, read) = cost(&world);
    (1..=100).for_each(|name| take_snapshot(&mut world, VOLUME, name));
    assert_eq!(cost(&world), (found, read + 2 * 100), "each of the two pages reads the catalog");
}
