//! Tests commits of many segments over an existing map.

use alloc::vec::Vec;
use core::cell::Cell;
use proptest::prelude::{ProptestConfig, Strategy, prop, proptest};
use types::{BLOCK, Ino, VolumeId};

use super::{World, done};
use crate::rows::{Rows, RowsError};
use crate::{Answer, Command, FallocateMode, PlacementChange, Query, apply};

const MIB: u64 = 1 << 20;

fn fallocate(world: &mut World, ino: Ino, mode: FallocateMode, offset: u64, len: u64) {
    done(world.run(Command::Fallocate { ino, mode, offset, len, kill_priv: false })).unwrap();
}

/// Ascending ranges, with gaps and lengths from bytes to megabytes.
fn ranges() -> impl Strategy<Value = Vec<(u64, u32)>> {
    prop::collection::vec((0u64..4, 0u32..20, 1u32..4, 0u32..19), 1..12).prop_map(|steps| {
        let mut end = 0;
        let ranges = steps.into_iter().map(|(gap, gap_shift, len, len_shift)| {
            let (start, len) = (end + (gap << gap_shift), len << len_shift);
            end = start + u64::from(len);
            (start, len)
        });
        ranges.collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_commit_equals_one_into_punched_holes(
        preallocated in 0..8 * MIB,
        dense_at in 0..MIB,
        commits in prop::collection::vec(ranges(), 1..4),
    ) {
        let [plain, punched] = [false, true].map(|punches| {
            let mut world = World::new();
            let ino = world.file("f");
            fallocate(&mut world, ino, FallocateMode::Allocate, 0, preallocated + 1);
            let dense: Vec<_> = (0..120).map(|row| (dense_at + row * 64, 32)).collect();
            for ranges in [&dense].into_iter().chain(&commits) {
                for (start, len) in ranges.iter().filter(|_| punches) {
                    fallocate(&mut world, ino, FallocateMode::PunchHole, *start, u64::from(*len));
                }
                done(world.write(ino, ranges)).unwrap();
            }
            world.assert_sound();
            let map = Query::Map { volume: VolumeId(1), ino, start: 0, end: u64::MAX, max: 1 << 20 };
            let Answer::Map { segments, .. } = world.ask(map) else { panic!("no map") };
            (segments, world.used(), world.dead())
        });
        assert_eq!(plain, punched);
    }
}

/// A row store that counts its scans, and the rows that they return.
struct Scans<'a>(&'a dyn Rows, Cell<(u64, u64)>);

impl Rows for Scans<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.1.update(|(scans, rows)| (scans + 1, rows));
        self.0.scan(from, to, backward, &mut |key, value| {
            self.1.update(|(scans, rows)| (scans, rows + 1));
            each(key, value)
        })
    }
}

/// The scans and rows of a commit of `new` to a file with `old`.
fn cost(old: &[(u64, u32)], new: &[(u64, u32)]) -> (u64, u64) {
    let mut world = World::new();
    let ino = world.file("f");
    done(world.write(ino, old)).unwrap();
    let before = world.rows.clone();
    done(world.write(ino, new)).unwrap();
    let rows = Scans(&before, Cell::new((0, 0)));
    apply(&rows, world.log.last().unwrap()).unwrap();
    rows.1.get()
}

#[test]
fn nearby_segments_share_a_scan_unless_many_rows_lie_between_them() {
    let scattered: Vec<_> = (0..200).map(|write| (write * 5 * BLOCK, BLOCK as u32)).collect();
    let (scans, _) = cost(&[0, 1, 2, 3].map(|at| (at * MIB, MIB as u32)), &scattered);
    assert!(scans < 10, "{scans} scans");

    let tiny: Vec<_> = (0..1_000).map(|row| (row * 8, 8)).collect();
    let (_, rows) = cost(&tiny, &[(0, 8), (7_992, 8)]);
    assert!(rows < 100, "{rows} rows");
}

/// A row store that counts its reads of single rows.
struct Reads<'a>(&'a dyn Rows, Cell<u64>);

impl Rows for Reads<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.1.update(|reads| reads + 1);
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.0.scan(from, to, backward, each)
    }
}

#[test]
fn counting_the_pages_of_an_overwrite_adds_one_read_for_each_old_extent() {
    let reads = |level, pages: u64| {
        let mut world = World::new();
        world.service(Command::Placement(PlacementChange::RaiseLevel { level }));
        let ino = world.file("f");
        let apart: Vec<_> = (0..pages).map(|page| (page * 4 * MIB, BLOCK as u32)).collect();
        done(world.write(ino, &apart)).unwrap();
        let before = world.rows.clone();
        done(world.write(ino, &apart)).unwrap();
        let rows = Reads(&before, Cell::new(0));
        apply(&rows, world.log.last().unwrap()).unwrap();
        rows.1.get()
    };
    let [without, with] = [2, 3].map(|level| reads(level, 20) - reads(level, 10));
    assert_eq!(with - without, 10, "{with} reads instead of {without}");
}
