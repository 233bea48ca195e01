//! Runs the policy against a model of a device that counts map rows and rewritten bytes.

use random::Random;
use types::{BLOCK, EXTENT_MAX};

use super::{COUNTERS, DUE, Examined, Heat, QUEUE_MAX, has_too_many_rows};

const BLOCKS: usize = (EXTENT_MAX / BLOCK) as usize;
const WINDOWS: u64 = 64;

/// For each block, the write or rewrite that stored it, or 0 for a hole. Neighbors with the same number share a row.
struct Device {
    windows: Vec<[u32; BLOCKS]>,
    heat: Heat,
    stamp: u32,
    written: u64,
    rewritten: u64,
    examined: u64,
}

impl Device {
    fn new(is_full: bool) -> Device {
        let windows = vec![[u32::from(is_full); BLOCKS]; WINDOWS as usize];
        Device { windows, heat: Heat::default(), stamp: 1, written: 0, rewritten: 0, examined: 0 }
    }

    fn write(&mut self, block: u64) {
        self.stamp += 1;
        self.written += BLOCK;
        self.windows[block as usize / BLOCKS][block as usize % BLOCKS] = self.stamp;
        self.heat.note_write(&(block * BLOCK..(block + 1) * BLOCK));
    }

    /// A window's rows, and how many of them directly follow another.
    fn rows(&self, window: u64) -> (u32, u32) {
        let blocks = &self.windows[window as usize];
        let rows = blocks.chunk_by(|one, next| one == next).filter(|row| row[0] != 0).count();
        let runs = blocks.split(|stamp| *stamp == 0).filter(|run| !run.is_empty()).count();
        (rows as u32, (rows - runs) as u32)
    }

    fn compact_one(&mut self) {
        if let Some(window) = self.heat.take() {
            self.compact(window);
        }
    }

    fn compact(&mut self, window: u64) {
        let ((rows, needless), mut rewritten) = (self.rows(window), 0);
        if has_too_many_rows(rows, needless) {
            self.stamp += 1;
            for block in self.windows[window as usize].iter_mut().filter(|stamp| **stamp != 0) {
                *block = self.stamp;
                rewritten += BLOCK;
            }
        }
        self.rewritten += rewritten;
        self.examined += 1;
        self.heat.finish(window, Examined { rows, rewritten });
    }

    /// Writes, and examines one window for every `pace` writes. Returns the highest mean of rows, and the most rows in a window.
    fn run(&mut self, pace: u64, mut next_block: impl FnMut() -> u64) -> (u32, u32) {
        let (mut mean, mut most) = (0, 0);
        for count in 1..=800 * WINDOWS {
            self.write(next_block());
            if count % pace == 0 {
                self.compact_one();
            }
            if count % 1_000 == 0 {
                let rows: Vec<u32> = (0..WINDOWS).map(|window| self.rows(window).0).collect();
                mean = mean.max(rows.iter().sum::<u32>() / WINDOWS as u32);
                most = rows.into_iter().fold(most, u32::max);
            }
        }
        (mean, most)
    }
}

fn seeded() -> Random {
    let seed = test_support::settings::seed();
    println!("seed {seed}");
    Random::new(seed)
}

#[test]
fn random_writes_leave_few_rows_and_cost_three_bytes_for_each() {
    let mut random = seeded();
    for is_full in [true, false] {
        let mut device = Device::new(is_full);
        let (mean, most) = device.run(1, || random.below(WINDOWS * BLOCKS as u64));
        assert!(mean <= 128 && most <= 160, "{mean} rows on average, at most {most}");
        assert!((device.written..3 * device.written).contains(&device.rewritten), "{}", device.rewritten);
        assert!(device.examined < device.written / BLOCK / 50, "{} examinations", device.examined);
    }
}

#[test]
fn a_compactor_that_falls_behind_takes_the_worst_windows() {
    let (mut random, mut device) = (seeded(), Device::new(true));
    let (mean, most) = device.run(200, || random.below(WINDOWS * BLOCKS as u64));
    assert!(mean <= 160 && most < 240, "{mean} rows on average, at most {most}");
}

#[test]
fn writers_wait_for_a_compactor_that_would_never_catch_up() {
    let (mut random, mut device) = (seeded(), Device::new(true));
    let mut running = None;
    for count in 1..=800 * WINDOWS {
        device.write(random.below(WINDOWS * BLOCKS as u64));
        running = running.or_else(|| device.heat.take());
        // A rewrite ends only while the writers wait.
        while let Some(window) = running.filter(|_| device.heat.writes_allowed() == Some(0)) {
            device.compact(window);
            running = device.heat.take();
        }
        if count % 1_000 == 0 {
            let mean = (0..WINDOWS).map(|window| device.rows(window).0).sum::<u32>() / WINDOWS as u32;
            assert!(mean <= 160, "{mean} rows on average after {count} writes");
        }
    }
    assert!(device.rewritten < 3 * device.written / 2, "writers waited more than they had to");
}

#[test]
fn blocks_that_are_overwritten_again_and_again_cause_no_rewrite() {
    let (mut random, mut device) = (seeded(), Device::new(true));
    device.run(1, || random.below(20) * 50);
    assert_eq!(device.rewritten, 0);
    assert!((1..device.written / BLOCK / 50).contains(&device.examined), "{} examinations", device.examined);
}

#[test]
fn rewrites_that_never_succeed_stop_at_four_bytes_for_each_written() {
    let (mut heat, mut rewritten) = (Heat::default(), 0);
    for _ in 0..1_000 {
        heat.note_write(&(0..2 * BLOCK));
        heat.warm(0, DUE);
        while let Some(window) = heat.take() {
            rewritten += EXTENT_MAX;
            heat.finish(window, Examined { rows: 200, rewritten: EXTENT_MAX });
        }
    }
    assert_eq!(rewritten, 4 * 1_000 * 2 * BLOCK / EXTENT_MAX * EXTENT_MAX);
}

#[test]
fn a_stream_makes_no_window_due_and_a_discard_only_its_edges() {
    let mut heat = Heat::default();
    for third in 0..30 {
        heat.note_write(&(third * EXTENT_MAX / 3..(third + 1) * EXTENT_MAX / 3));
    }
    assert_eq!(heat.take(), None);
    heat.note_hole(&(20 * EXTENT_MAX + BLOCK..30 * EXTENT_MAX + 200 * BLOCK));
    heat.note_hole(&(40 * EXTENT_MAX..50 * EXTENT_MAX));
    assert_eq!([heat.take(), heat.take(), heat.take()], [Some(20), Some(30), None]);
}

#[test]
fn memory_is_bounded_on_the_largest_device() {
    let (mut random, mut heat) = (seeded(), Heat::default());
    for _ in 0..2 * QUEUE_MAX {
        let start = random.below(types::block::SIZE_MAX / EXTENT_MAX) * EXTENT_MAX;
        heat.note_hole(&(start..start + EXTENT_MAX / 2));
    }
    assert_eq!((heat.queued.len(), heat.by_heat.len()), (QUEUE_MAX, QUEUE_MAX));
    assert!(heat.counters.len() as u64 <= COUNTERS);
}
