//! What the store reads, writes and keeps when it is large or old.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use lsm_tree::AbstractTree;
use namespace::{Batch, Rows, Write};
use parking_lot::Mutex;
use random::Random;
use test_support::settings::histories;

use super::{LOG, new_rows};
use crate::lsm_rows::merges::{self, Load};
use crate::lsm_rows::{LsmRows, Room};
use crate::record::Position;
use crate::rows::{Applied, RowStore};

fn key(number: u32) -> Vec<u8> {
    [&[1][..], &number.to_be_bytes()].concat()
}

fn commit(rows: &LsmRows, batch: Batch) {
    let index = rows.applied().position.map_or(1, |last| last.index + 1);
    rows.commit(batch, Applied { position: Some(Position { term: 1, index }), ..Applied::default() })
        .unwrap();
}

/// Commits the same write to each row, and syncs.
fn write(rows: &LsmRows, numbers: Range<u32>, write: &Write) {
    commit(rows, numbers.map(|number| (key(number), write.clone())).collect());
    rows.sync().unwrap();
}

/// Adds rows of `bytes` each from number 1,000 on, in enough syncs to merge them.
fn fill(rows: &LsmRows, count: u32, bytes: usize) {
    for part in 0..8 {
        write(rows, 1_000 + part * count / 8..1_000 + (part + 1) * count / 8, &Write::Put(vec![7; bytes]));
    }
}

/// How much `work` raises a counter of this thread's I/O.
fn io_of(counter: &str, work: impl FnOnce()) -> u64 {
    let read = || {
        let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        text.lines().find_map(|line| line.strip_prefix(counter)?.trim().parse::<u64>().ok()).unwrap()
    };
    let before = read();
    work();
    read() - before
}

#[test]
fn small_syncs_write_no_more_beside_ten_times_the_rows() {
    let [small, large] = [1_000, 10_000].map(|count| {
        let (_folder, path) = new_rows();
        let rows = LsmRows::open(&path, LOG).unwrap();
        fill(&rows, count, 3_000);
        let trickle =
            |from| (from..from + 40).for_each(|n| write(&rows, n..n + 1, &Write::Put(vec![1; 200])));
        trickle(1 << 20);
        io_of("wchar:", || trickle(1 << 21))
    });
    assert!(large <= 2 * small && large < 1 << 20, "{small} and {large} bytes");
}

#[test]
fn what_a_burst_leaves_is_merged_when_the_load_is_light() {
    let (_folder, path) = new_rows();
    let rows = LsmRows::open(&path, LOG).unwrap();
    let is_due = |load| merges::next(&rows.now().tree, load, u64::MAX).is_some();
    write(&rows, 0..10, &Write::Put(vec![7; 3_000]));
    assert!(!is_due(Load::Light));
    write(&rows, 0..1_000, &Write::Put(vec![7; 3_000]));
    assert_eq!((is_due(Load::Busy), is_due(Load::Light)), (false, true));
}

#[test]
fn a_cold_lookup_reads_a_few_blocks() {
    const COUNT: u32 = 120_000;
    let (_folder, path) = new_rows();
    fill(&LsmRows::open(&path, LOG).unwrap(), COUNT, 20);
    let view = LsmRows::open(&path, LOG).unwrap().view();
    let bytes = io_of("rchar:", || assert!(view.get(&key(COUNT / 2)).unwrap().is_some()));
    assert!((4_000..32_000).contains(&bytes), "{bytes} bytes");
    // This passes the borders of all parts of the filters and indexes.
    assert!((1_000..1_000 + COUNT).all(|number| view.get(&key(number)).unwrap().is_some()));
}

#[test]
fn a_queue_beside_many_rows_leaves_no_tombstones() {
    let (_folder, path) = new_rows();
    let rows = LsmRows::open(&path, LOG).unwrap();
    fill(&rows, 10_000, 3_000);
    for from in (0..40).map(|round| (1 << 20) + round * 100) {
        write(&rows, from..from + 100, &Write::Put(vec![1]));
        write(&rows, from..from + 100, &Write::Delete);
    }
    let left = rows.now().tree.tombstone_count();
    // Those of two rounds may not be merged yet, and the first rows may have sunk with the idle ones.
    assert!(left <= 400, "{left} of 4,000");
}

/// Few rows are written and deleted often, so that their versions spread over all levels.
#[test]
fn deleted_rows_never_return() {
    let (mut weak, mut strong, mut buffered) = (0, 0, 0);
    for seed in histories(0..3) {
        let (mut random, (_folder, path)) = (Random::new(seed), new_rows());
        let room = Arc::new(Mutex::new(Room::Plenty));
        let open = || {
            let (rows, room) = (LsmRows::open(&path, LOG).unwrap(), Arc::clone(&room));
            rows.before_sync(Box::new(move || *room.lock()));
            rows
        };
        let mut rows = open();
        fill(&rows, 400, 3_000);
        let (mut model, mut old_view) = (BTreeMap::new(), None);
        for step in 0..400_u32 {
            let mut batch = BTreeMap::new();
            for _ in 0..6 {
                let row = key(random.below(150) as u32);
                let value = step.to_le_bytes().repeat(1 + random.below(400) as usize);
                let is_put = !model.contains_key(&row) || random.below(4) == 0;
                let _ = if is_put { model.insert(row.clone(), value.clone()) } else { model.remove(&row) };
                batch.insert(row, if is_put { Write::Put(value) } else { Write::Delete });
            }
            commit(&rows, batch.into_iter().collect());
            if random.below(3) > 0 {
                continue;
            }
            // Merges run in the background, within the sync, or only where they are small.
            let free = [1 << 40, 1 << 40, 100 << 20, 400 << 10][random.below(4) as usize];
            *room.lock() = Room::Measured { free, keep: 0, shrink: random.below(40) == 0 };
            rows.sync().unwrap();
            match random.below(20) {
                0 if !rows.is_deferred() => {
                    drop((old_view.take(), rows));
                    rows = open();
                }
                1..5 => old_view = Some((rows.view(), model.clone())),
                _ => {}
            }
            let (view, mut found) = (rows.view(), BTreeMap::new());
            let mut add = |key: &[u8], value: &[u8]| found.insert(key.to_vec(), value.to_vec()).is_none();
            view.scan(&key(0), &key(150), false, &mut add).unwrap();
            assert!(found == model, "with seed {seed}, after step {step}");
            assert!((0..150).map(key).all(|row| view.get(&row).unwrap().as_ref() == model.get(&row)));
            if let Some((view, model)) = &old_view {
                assert!((0..150).map(key).all(|row| view.get(&row).unwrap().as_ref() == model.get(&row)));
            }
            let tree = &rows.now().tree;
            weak += tree.weak_tombstone_count();
            strong += tree.tombstone_count().saturating_sub(tree.weak_tombstone_count());
            buffered += (1..3).filter_map(|level| tree.level_table_count(level)).min().unwrap_or(0);
        }
    }
    assert!(weak > 100 && strong > 100 && buffered > 10, "{weak}, {strong}, {buffered}");
}
