//! What a check costs as a volume grows, and that its windows do not change what it finds.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use types::{Ino, VolumeId, VolumeOptions};

use super::super::{Fault, check, check_in_windows};
use super::{heap, varied_world};
use crate::memory::MemoryRows;
use crate::row::inode::Inode;
use crate::snapshots::catalog;
use crate::tests::World;
use crate::{Command, Cred, PlacementChange, Reply, SnapshotChange, SnapshotId, keys, row};

const VOLUME: VolumeId = VolumeId(1);

fn take_snapshot(world: &mut World, name: &str) {
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    let create = SnapshotChange::Create { name: name.into(), volumes: vec![(VOLUME, true)] };
    assert_eq!(world.service(Command::Snapshot(create)), Reply::Done);
}

/// The peak bytes of a check, and the rows that it has read.
fn cost(rows: &MemoryRows) -> (usize, u64) {
    let mut read = 0;
    let (problems, bytes) = heap::peak(|| check_in_windows(rows, VOLUME, 64, &mut |rows| read = rows));
    assert_eq!(problems, Ok(vec![]));
    (bytes, read)
}

#[test]
fn each_file_adds_a_few_bytes_and_a_few_reads() {
    const FILES: usize = 2_048;
    let costs = [FILES, 3 * FILES].map(|files| {
        let mut world = World::new();
        let inos: Vec<Ino> = (0..files).map(|n| world.file(&format!("{n}"))).collect();
        inos.iter().for_each(|ino| _ = world.write(*ino, &[(0, 8_192)]));
        let plain = cost(&world.rows);
        // Each file gets old versions and index entries, but no further extent.
        take_snapshot(&mut world, "first");
        for n in 0..files {
            let (name, cred) = (format!("{n}").into_bytes(), Cred { uid: 0, gid: 0 });
            world.run(Command::Unlink { parent: Ino::ROOT, name, pinned: false, cred });
        }
        while world.reclaim(1_000) > 0 {}
        [plain, cost(&world.rows)]
    });
    for (small, large) in costs[0].into_iter().zip(costs[1]) {
        let bytes_per_file = (large.0 - small.0) / (2 * FILES);
        assert!((1..=40).contains(&bytes_per_file), "{bytes_per_file} bytes for each file");
        assert!(
            large.1 <= 3 * small.1,
            "{} rows were read, and {} for a third of the files",
            large.1,
            small.1
        );
    }
}

/// A volume with rows of many kinds and two snapshots, and the ID of its clone.
fn with_history() -> (MemoryRows, VolumeId) {
    let mut world = varied_world();
    let ino = world.file("changing");
    for name in ["first", "second"] {
        take_snapshot(&mut world, name);
        world.write(ino, &[(0, 8_192)]);
        world.dir(Ino::ROOT, name);
    }
    let number = catalog::numbers(&world.rows, VOLUME).unwrap()[1];
    let (source, options) = (SnapshotId { volume: VOLUME, number }, VolumeOptions::default());
    let clone = SnapshotChange::Clone { source, name: b"clone".to_vec(), limit: 1 << 40, options };
    let Reply::Volume(clone) = world.service(Command::Snapshot(clone)) else { panic!("no clone") };
    (world.rows, clone)
}

/// Calls `each` with damaged copies of the rows. In each, one row is lost, torn, changed or copied to another key.
fn damage(rows: &MemoryRows, mut each: impl FnMut(&MemoryRows)) {
    let mut kinds = BTreeMap::<&[u8], usize>::new();
    for (key, value) in &rows.0 {
        let of_kind = kinds.entry(&key[..keys::PREFIX]).or_default();
        *of_kind += 1;
        if *of_kind > 4 {
            continue;
        }
        let flipped = |bytes: &[u8], at: usize| [&bytes[..at], &[bytes[at] ^ 4], &bytes[at + 1..]].concat();
        let other_ino = (keys::PREFIX + 7).min(key.len() - 1);
        for (key, value) in [
            (key.clone(), None),
            (key.clone(), Some(value[..value.len() - 1].to_vec())),
            (key.clone(), Some(flipped(value, value.len() / 3))),
            (flipped(key, other_ino), Some(value.clone())),
            (key[..other_ino.max(keys::PREFIX)].to_vec(), Some(value.clone())),
        ] {
            let mut damaged = rows.clone();
            damaged.0.remove(&key);
            damaged.0.extend(value.map(|value| (key, value)));
            each(&damaged);
        }
    }
}

#[test]
fn the_size_of_the_windows_changes_no_finding() {
    let found = |rows: &MemoryRows, volume, window| {
        let problems = check_in_windows(rows, volume, window, &mut |_| {}).ok()?;
        let mut lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
        lines.sort();
        Some(lines)
    };
    let mut faulty = 0;
    let (history, clone) = with_history();
    for (rows, volumes) in [(varied_world().rows, vec![VOLUME]), (history, vec![VOLUME, clone])] {
        assert_eq!(found(&rows, VOLUME, 1), Some(vec![]));
        damage(&rows, |rows| {
            for &volume in &volumes {
                let whole = found(rows, volume, usize::MAX);
                assert_eq!(found(rows, volume, 2), whole);
                faulty += usize::from(volume == VOLUME && whole.is_some_and(|lines| !lines.is_empty()));
            }
        });
    }
    assert!(faulty > 100, "{faulty}");
}

#[test]
fn the_directories_in_and_below_a_cycle_are_unreachable() {
    let mut world = World::new();
    let outer = world.dir(Ino::ROOT, "outer");
    let inner = world.dir(outer, "inner");
    let (below, _) = (world.dir(inner, "below"), world.dir(Ino::ROOT, "other"));
    let key = keys::inode(VOLUME, outer);
    let inode: Inode = row::get(&world.rows, &key).unwrap().unwrap();
    world.rows.0.insert(key, row::value(&Inode { parent: inner, ..inode }));
    let problems = check(&world.rows, VOLUME, &mut |_| {}).unwrap().into_iter();
    let unreachable: Vec<_> =
        problems.filter(|one| one.fault == Fault::Unreachable).map(|one| one.row).collect();
    assert_eq!(unreachable, [outer, inner, below].map(|ino| format!("volume 1 inode {ino}")));
}

#[test]
fn an_index_entry_under_another_number_is_both_stray_and_missing() {
    let (mut rows, _) = with_history();
    let index = keys::prefix(VOLUME, keys::kind::INDEX);
    let mut key = rows.0.keys().find(|key| key.starts_with(&index)).unwrap().clone();
    let value = rows.0.remove(&key).unwrap();
    key[keys::PREFIX + 8] += 7;
    rows.0.insert(key, value);
    let faults: Vec<_> =
        check(&rows, VOLUME, &mut |_| {}).unwrap().into_iter().map(|one| one.fault).collect();
    assert_eq!(faults, [Fault::StrayIndexEntry, Fault::MissingIndexEntry]);
}
