//! Tests that the extents of a protected backup survive compaction, and that no other extents are held.

use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, ExtentId, Ino, VolumeId, VolumeOptions};

use super::{ROOT, World, done};
use crate::backups::rows::{self, class};
use crate::{
    Answer, BackupChange, BackupHolds, Command, Envelope, Fault, PlacementAnswer, PlacementChange,
    PlacementQuery, Query, Reply, Segment, SnapshotChange, SnapshotId, check, encode_envelope,
    forget_backups, lookup_backup_holds,
};

const VOLUME: VolumeId = VolumeId(1);

/// The bytes that are charged for a hold on an extent of one block.
const HELD: u64 = 8_192;

impl World {
    fn protecting() -> World {
        let mut world = World::new();
        world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        assert_eq!(world.backups(BackupChange::Open(1)), Reply::Failed(Errno::EOPNOTSUPP));
        world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
        assert_eq!(world.backups(BackupChange::SetLimit(u64::MAX)), Reply::Done);
        world
    }

    fn backups(&mut self, change: BackupChange) -> Reply {
        self.service(Command::Placement(PlacementChange::Backups(change)))
    }

    fn back_up(&mut self, number: u64) {
        assert_eq!(self.backups(BackupChange::Open(number)), Reply::Done);
        assert_eq!(self.backups(BackupChange::Close(number)), Reply::Done);
    }

    fn release_backup(&mut self, number: u64) {
        while self.backups(BackupChange::Release(number)) == Reply::Left(1) {
            self.assert_sound();
        }
        self.assert_sound();
    }

    fn backup_holds(&self) -> BackupHolds {
        let (query, parse) = lookup_backup_holds();
        let Answer::Rows(found) = self.ask(query) else { panic!("no rows") };
        parse(&found).unwrap()
    }

    /// Creates a file with one extent per block. Returns the file and its extents.
    fn in_pieces(&mut self, name: &str, blocks: u64) -> (Ino, Vec<ExtentId>) {
        let ino = self.file(name);
        for first in (0..blocks).step_by(200) {
            let ranges: Vec<_> = (first..blocks.min(first + 200)).map(|at| (at * 4_096, 4_096)).collect();
            done(self.write(ino, &ranges)).unwrap();
        }
        (ino, self.rows_of(ino).iter().map(|row| row.extent).collect())
    }

    fn compact(&mut self, ino: Ino) -> Result<(), Errno> {
        for from in self.rows_of(ino).chunks(256) {
            let extent = self.new_extent(from.iter().map(|row| row.len).sum());
            let to =
                vec![Segment { start: from[0].start, len: extent.plain_len, extent: extent.id, offset: 0 }];
            done(self.run(Command::Rewrite { ino, from: from.to_vec(), extents: vec![extent], to }))?;
        }
        Ok(())
    }

    /// The files that the query offers for compaction, each with the bytes that compacting it would free immediately.
    fn offered(&self) -> Vec<(Ino, u64)> {
        let query = Query::Scattered { volume: VOLUME, ino: Ino(0), start: 0, look: 1_000 };
        let Answer::Scattered { windows, .. } = self.ask(query) else { panic!("no windows") };
        windows.iter().map(|window| (window.ino, window.frees)).collect()
    }

    fn remove_and_reclaim(&mut self, name: &str) {
        done(self.run(Command::Unlink { parent: Ino::ROOT, name: name.into(), pinned: false, cred: ROOT }))
            .unwrap();
        while self.reclaim(1_000) > 0 {}
    }
}

#[test]
fn compaction_frees_nothing_that_a_backup_names_until_it_is_released() {
    let mut world = World::protecting();
    // Create more holds than one release step can process.
    let (ino, old) = world.in_pieces("f", 1_100);
    world.back_up(1);
    world.compact(ino).unwrap();
    assert_eq!((world.dead(), world.backup_holds().bytes), (vec![], 1_100 * HELD));
    let Answer::Extents(alive) = world.ask(Query::ExtentRows { ids: old.clone() }) else { panic!("no rows") };
    assert_eq!(alive.len(), old.len(), "moves and repairs must see them");
    world.assert_sound();
    world.release_backup(1);
    let holds = world.backup_holds();
    assert_eq!((world.dead(), holds.bytes, holds.backups.len()), (old, 0, 0));
    assert_eq!(world.backups(BackupChange::Open(1)), Reply::Failed(Errno::ESTALE));
}

#[test]
fn an_extent_that_deduplication_leaves_outlasts_the_other_files_that_use_it() {
    let mut world = World::protecting();
    let ((ino, old), (_, twin), copy) =
        (world.in_pieces("f", 1), world.in_pieces("twin", 1), world.file("copy"));
    let share = Command::CopyRange {
        from: ino,
        from_offset: 0,
        to: copy,
        to_offset: 0,
        len: 4_096,
        kill_priv: false,
    };
    done(world.run(share)).unwrap();
    assert_eq!(world.rows_of(copy), world.rows_of(ino));
    world.back_up(1);
    let from = world.rows_of(ino);
    let to = vec![Segment { extent: twin[0], ..from[0] }];
    done(world.run(Command::Rewrite { ino, from, extents: vec![], to })).unwrap();
    world.remove_and_reclaim("copy");
    assert_eq!(world.dead(), []);
    world.release_backup(1);
    assert_eq!(world.dead(), old);
}

#[test]
fn later_writes_and_overwritten_data_are_not_held() {
    let mut world = World::protecting();
    let (overwritten, mut garbage) = world.in_pieces("old", 2);
    world.back_up(1);
    done(world.write(overwritten, &[(0, 8_192)])).unwrap();
    for (incarnation, name) in [(1, "same session"), (2, "next session")] {
        if incarnation == 2 {
            world.service(Command::RegisterNode { node: 7, incarnation });
            world.open(incarnation);
        }
        let (ino, new) = world.in_pieces(name, 3);
        world.compact(ino).unwrap();
        garbage.extend(new);
    }
    assert_eq!((world.dead(), world.backup_holds().bytes), (garbage, 0));
}

#[test]
fn what_is_committed_while_any_backup_is_open_is_held() {
    let mut world = World::protecting();
    world.backups(BackupChange::Open(1));
    world.back_up(2);
    let (ino, old) = world.in_pieces("f", 2);
    world.backups(BackupChange::Close(1));
    world.compact(ino).unwrap();
    world.release_backup(2);
    assert_eq!(world.dead(), []);
    world.release_backup(1);
    assert_eq!(world.dead(), old);
}

#[test]
fn a_commit_out_of_order_does_not_hide_an_older_extent() {
    let mut world = World::protecting();
    world.counter = 10;
    let (ino, _) = world.in_pieces("f", 2);
    world.back_up(1);
    world.counter = 0;
    world.in_pieces("late", 1);
    world.compact(ino).unwrap();
    assert_eq!(world.dead(), []);
}

#[test]
fn each_extent_lasts_as_long_as_the_backups_that_name_it_in_any_order_of_releases() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut world = World::protecting();
        // File N is created before backup N, so backup N and all later ones refer to it.
        let files = [(1, "a"), (2, "b"), (3, "c")].map(|(number, name)| {
            let file = world.in_pieces(name, 2);
            world.back_up(number);
            (number, file)
        });
        files.iter().for_each(|(_, (ino, _))| world.compact(*ino).unwrap());
        for (at, number) in order.iter().enumerate() {
            world.release_backup(*number);
            let newest = order[at + 1..].iter().copied().max().unwrap_or(0);
            let unnamed = files.iter().filter(|(first, _)| *first > newest);
            let unnamed: Vec<ExtentId> = unnamed.flat_map(|(_, (_, extents))| extents.clone()).collect();
            assert_eq!(world.dead(), unnamed, "{order:?} up to {number}");
        }
        assert!(!world.rows.0.keys().any(|key| key.starts_with(&rows::prefix(class::MARK))), "{order:?}");
    }
}

#[test]
fn a_held_extent_is_traced_to_the_backups_that_name_it() {
    let mut world = World::protecting();
    let [(a, first), (b, second), (_, unheld)] = [(1, "a"), (2, "b"), (3, "c")].map(|(number, name)| {
        let file = world.in_pieces(name, 2);
        world.back_up(number);
        file
    });
    world.compact(a).unwrap();
    world.compact(b).unwrap();
    world.back_up(4);
    let holding = |world: &World, extents: &[ExtentId]| {
        let query = PlacementQuery::Backups { volume: VOLUME, extents: extents.to_vec() };
        let Answer::Placement(PlacementAnswer::Backups(numbers)) = world.ask(Query::Placement(query)) else {
            panic!("no backups")
        };
        numbers
    };
    assert_eq!(holding(&world, &first[1..]), [3, 2, 1]);
    assert_eq!(holding(&world, &second), [3, 2]);
    assert_eq!(holding(&world, &[first[0], second[1], unheld[0]]), [3, 2, 1]);
    assert_eq!(holding(&world, &unheld), [0; 0]);
    world.release_backup(3);
    assert_eq!(holding(&world, &second), [2]);
}

#[test]
fn at_the_limit_only_data_that_no_backup_names_is_rewritten() {
    let mut world = World::protecting();
    let ((first, _), (second, _)) = (world.in_pieces("a", 2), world.in_pieces("b", 2));
    world.back_up(1);
    let (new, _) = world.in_pieces("new", 2);
    world.backups(BackupChange::SetLimit(1));
    assert_eq!(world.offered(), [(first, 0), (second, 0), (new, 2 * HELD)]);
    world.compact(first).unwrap();
    assert!(!world.offered().iter().any(|(ino, _)| *ino == second));
    assert_eq!(world.compact(second), Err(Errno::EAGAIN));
    world.compact(new).unwrap();
    world.release_backup(1);
    world.compact(second).unwrap();
    world.assert_sound();
}

#[test]
fn a_hold_outlasts_snapshots_and_the_deletion_of_a_source_of_clones() {
    let mut world = World::protecting();
    let (ino, old) = world.in_pieces("f", 2);
    world.back_up(1);
    let snapshot = |world: &mut World, change| done(world.service(Command::Snapshot(change))).unwrap();
    snapshot(&mut world, SnapshotChange::Create { name: "s".into(), volumes: vec![(VOLUME, true)] });
    let (source, options) = (SnapshotId { volume: VOLUME, number: 1 }, VolumeOptions::default());
    snapshot(
        &mut world,
        SnapshotChange::Clone { source, name: "clone".into(), limit: super::LIMIT, options },
    );
    world.compact(ino).unwrap();
    world.assert_sound();
    done(world.service(Command::CloseSession { volume: VOLUME, session: world.session.session })).unwrap();
    snapshot(&mut world, SnapshotChange::Delete(source));
    for volume in [VolumeId(2), VOLUME] {
        done(world.service(Command::DeleteVolume { volume })).unwrap();
        (0..20).for_each(|_| drop(world.service(Command::Reclaim { volume, steps: 1_000 })));
    }
    assert_eq!(world.dead().len(), 1, "only the compacted extent");
    world.assert_sound();
    world.release_backup(1);
    assert!(world.dead().starts_with(&old));
}

#[test]
fn the_holds_of_a_purged_volume_end_without_harm() {
    let mut world = World::protecting();
    let (ino, _) = world.in_pieces("f", 2);
    world.back_up(1);
    world.compact(ino).unwrap();
    done(world.service(Command::CloseSession { volume: VOLUME, session: world.session.session })).unwrap();
    done(world.service(Command::DeleteVolume { volume: VOLUME })).unwrap();
    while world.reclaim(1) > 0 {
        world.assert_sound();
    }
    assert_eq!(world.backup_holds().bytes, 0, "they must not pause the compaction of other volumes");
    let ids = world.dead()[..1].to_vec();
    done(world.service(Command::DropExtents { ids })).unwrap();
    world.assert_sound();
    world.release_backup(1);
    assert_eq!((world.dead().len(), world.backup_holds().bytes), (2, 0));
}

#[test]
fn restored_rows_have_no_holds_and_do_not_reclaim_what_was_held() {
    let mut world = World::protecting();
    let (ino, old) = world.in_pieces("f", 2);
    world.back_up(1);
    world.compact(ino).unwrap();
    let record = PlacementChange::PutRecord { key: b"backup/1".to_vec(), value: Some(vec![]) };
    done(world.service(Command::Placement(record))).unwrap();
    forget_backups(&mut world.rows).unwrap();
    world.assert_sound();
    assert_eq!((world.backup_holds(), world.dead()), (BackupHolds::default(), vec![]));
    assert_eq!(world.ask(Query::ExtentRows { ids: old }), Answer::Extents(vec![]));
    assert_eq!(world.ask(crate::lookup_backup_records().0), Answer::Rows(vec![]));
}

#[test]
fn fsck_finds_a_lost_hold_and_a_hold_without_a_backup() {
    let mut world = World::protecting();
    let (ino, old) = world.in_pieces("f", 2);
    world.back_up(1);
    world.compact(ino).unwrap();
    let faults = |key: Vec<u8>, volume| {
        let mut rows = world.rows.clone();
        assert!(rows.0.remove(&key).is_some());
        check(&rows, volume, &mut |_| {})
            .unwrap()
            .into_iter()
            .map(|problem| problem.fault)
            .collect::<Vec<_>>()
    };
    let miscounted = |field, stored, counted| [Fault::Miscounted { field, stored, counted }];
    assert_eq!(faults(rows::hold_key(1, old[0]), VOLUME), miscounted("references", 1, 0));
    assert_eq!(faults(rows::hold_key(1, old[0]), VolumeId(0)), miscounted("held bytes", 2 * HELD, HELD));
    assert!(faults(rows::backup_key(1), VolumeId(0)).contains(&Fault::NoBackup));
}

#[test]
fn the_totals_of_partitions_add_up() {
    let totals = |bytes| crate::row::value(&rows::Totals { bytes, ..rows::Totals::default() });
    assert_eq!(crate::combine_row(&rows::totals_key(), Some(totals(3)), 1, totals(4)), Ok(Some(totals(7))));
}

#[test]
fn commands_and_rows_as_they_were_written() {
    for (tag, change) in
        (1..).zip([BackupChange::Open, BackupChange::Close, BackupChange::Release, BackupChange::SetLimit])
    {
        let envelope =
            Envelope { slot: None, command: Command::Placement(PlacementChange::Backups(change(5))) };
        assert_eq!(
            hex::encode(encode_envelope(&envelope)),
            alloc::format!("07001820{tag:02x}0500000000000000")
        );
    }
    let mut world = World::protecting();
    let (ino, _) = world.in_pieces("f", 1);
    world.back_up(5);
    world.compact(ino).unwrap();
    let own = world.rows.0.iter().filter(|(key, _)| key.starts_with(b"\x01\0\0\0\0a"));
    let own: Vec<_> = own
        .map(|(key, value)| alloc::format!("{} {}", hex::encode(&key[6..]), hex::encode(&value[9..])))
        .collect();
    assert_eq!(
        own,
        [
            "00 05000000000000000500000000000000000000000020000000000000ffffffffffffffff",
            "010000000000000005 02",
            "02000000000000000500000001000000000001 0200000000000000",
            "03000000000000000500000001000000000001000000000001 0020000000000000",
        ]
    );
}
