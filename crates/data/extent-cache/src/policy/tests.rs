//! Replays of workloads against the rules.

use std::ops::Range;

use random::Random;
use test_support::settings::histories;
use types::{BLOCK, ExtentId, SessionId, VolumeId};

use super::{Admission, ENTRY_BYTES, EXPIRY, Millis, Policy};
use crate::format::{Key, Record, SegmentName};
use crate::{Config, Counting};

const MIB: u32 = 1 << 20;
const SIZE: u64 = 512 << 20;
const A: VolumeId = VolumeId(1);
const B: VolumeId = VolumeId(2);

/// The reads of one file.
type File = Vec<(Key, Range<u32>)>;

/// A cache without a disk, used as `extents` uses it.
struct Replay {
    policy: Policy,
    now: Millis,
    open: [Option<(SegmentName, u64)>; 9],
    evictions: u32,
    random: Random,
}

fn config() -> Config {
    Config::new("unused".into(), SIZE, [0; 16])
}

fn key(volume: VolumeId, counter: u64, len: u32) -> Key {
    Key { id: ExtentId { volume, session: SessionId(1), counter }, len, content_crc: 7 }
}

/// Files that are each an extent, which is read in one piece.
fn whole(volume: VolumeId, counters: Range<u64>, len: u32) -> Vec<File> {
    counters.map(|counter| vec![(key(volume, counter, len), 0..len)]).collect()
}

/// Files of `len` bytes that share extents of about 1 MiB.
fn packed(counters: Range<u64>, len: u32) -> Vec<File> {
    let file = move |counter, at| vec![(key(A, counter, MIB / len * len), at * len..(at + 1) * len)];
    counters.flat_map(|counter| (0..MIB / len).map(move |at| file(counter, at))).collect()
}

/// Files of 8 MiB. Read-ahead splits each extent, and fetches some bytes twice.
fn streamed(counters: Range<u64>) -> Vec<File> {
    let pieces = |counter| [0..MIB / 8, 0..MIB / 2, MIB / 2..MIB].map(|range| (key(A, counter, MIB), range));
    counters.step_by(8).map(|first| (first..first + 8).flat_map(pieces).collect()).collect()
}

/// Each kind of dataset, with so many MiB.
fn datasets(first: u64, mib: u64) -> [(&'static str, Vec<File>); 5] {
    [
        ("whole extents", whole(A, first..first + mib, MIB)),
        ("small extents", whole(A, first..first + mib * 1024 / 100, 100 << 10)),
        ("packed files", packed(first..first + mib * 1024 / 1000, 100 << 10)),
        ("partial reads", packed(first..first + mib, 64 << 10)),
        ("read-ahead", streamed(first..first + mib)),
    ]
}

impl Replay {
    fn new(config: &Config, seed: u64) -> Replay {
        println!("seed {seed}");
        let mut policy = Policy::new(config);
        policy.mount(A);
        Replay { policy, now: 1 << 40, open: [None; 9], evictions: 0, random: Random::new(seed) }
    }

    fn store(&mut self, key: &Key, warming_since: Option<Millis>) -> bool {
        let volume = key.id.volume;
        loop {
            match self.policy.admission(volume, key, warming_since) {
                Admission::Fits => break,
                Admission::Evict(name) => self.evictions += u32::from(self.policy.remove(name) > 0),
                Admission::Refused => return false,
            }
        }
        self.now += 1;
        let open = self.open[volume.0 as usize].filter(|(name, _)| self.policy.can_append(*name, key));
        let (name, len) = open.unwrap_or((SegmentName { number: self.now, volume }, 0));
        let record = Record { key: *key, block: (len / BLOCK) as u16 };
        assert!(self.policy.extend(name, len + key.cost(), &[record], self.now));
        if warming_since.is_some() {
            self.policy.mark_warmed(name, self.now);
        }
        self.open[volume.0 as usize] = Some((name, len + key.cost()));
        assert!(self.policy.bytes <= self.policy.capacity && self.policy.listed <= self.policy.entries_max());
        true
    }

    /// Reads all files once, and returns the percentage of the bytes that hit.
    fn epoch(&mut self, files: &[File]) -> u64 {
        let (mut hit, mut all) = (0, 0);
        for (key, range) in files.iter().flatten() {
            self.now += 10;
            all += range.len() as u64;
            if self.policy.find(key).is_some() {
                self.policy.note_hit(key, self.now);
                hit += range.len() as u64;
            } else if self.policy.note_miss(key, range, self.now) || *range == (0..key.len) {
                self.store(key, None);
            }
        }
        self.now += 1_000;
        hit * 100 / all
    }

    fn shuffled_epoch(&mut self, files: &mut [File]) -> u64 {
        for last in (1..files.len()).rev() {
            files.swap(last, self.random.below(last as u64 + 1) as usize);
        }
        self.epoch(files)
    }

    /// Warms extents of 1 MiB until one is refused, and returns how many were stored.
    fn warm(&mut self, volume: VolumeId, counters: Range<u64>, since: Millis) -> u64 {
        counters.take_while(|counter| self.store(&key(volume, *counter, MIB), Some(since))).count() as u64
    }

    fn mib_of(&self, volume: VolumeId) -> u64 {
        self.policy.bytes_of(volume).unwrap_or(0) >> 20
    }
}

#[test]
fn epochs_of_twice_the_cache_hit_half_and_evict_nothing() {
    for seed in histories(0..3) {
        for (name, mut files) in datasets(0, 1024) {
            let mut replay = Replay::new(&config(), seed);
            let epoch = |_| if seed == 0 { replay.epoch(&files) } else { replay.shuffled_epoch(&mut files) };
            let hits: Vec<_> = (0..5).map(epoch).collect();
            assert!(hits[1..].iter().all(|hits| *hits >= 47), "{name}: {hits:?}");
            assert_eq!(replay.evictions, 0, "{name}");
        }
    }
}

#[test]
fn a_new_working_set_enters_on_its_third_pass() {
    for seed in histories(0..2) {
        for (name, mut files) in datasets(1 << 20, 400) {
            let mut replay = Replay::new(&config(), seed);
            replay.epoch(&whole(A, 0..600, MIB));
            let mut epoch = |replay: &mut Replay| match seed {
                0 => replay.epoch(&files),
                _ => replay.shuffled_epoch(&mut files),
            };
            let early = [epoch(&mut replay), epoch(&mut replay)];
            assert!(early.iter().all(|hits| *hits <= 1) && replay.evictions == 0, "{name}: {early:?}");
            epoch(&mut replay);
            let hits = epoch(&mut replay);
            assert!(hits >= 95, "{name}: {hits}");
        }
    }
}

#[test]
fn a_working_set_larger_than_the_table_of_misses_enters_too() {
    let mut replay = Replay::new(&config(), 0);
    replay.epoch(&whole(A, 0..600, MIB));
    let files = whole(A, 1_000..21_000, 100 << 10);
    let hits: Vec<_> = (0..6).map(|_| replay.epoch(&files)).collect();
    assert!(hits[5] >= 23, "{hits:?}");
}

#[test]
fn one_hot_extent_does_not_keep_its_segment() {
    let mut replay = Replay::new(&config(), 0);
    replay.epoch(&whole(A, 0..600, MIB));
    let with_hot = |file| [file, whole(A, 0..1, MIB).remove(0)];
    let files: Vec<_> = whole(A, 1_000..1_100, MIB).into_iter().flat_map(with_hot).collect();
    (0..3).for_each(|_| _ = replay.epoch(&files));
    assert!(replay.policy.find(&key(A, 1, MIB)).is_none());
    assert_eq!(replay.epoch(&files), 100);
}

#[test]
fn volumes_that_are_not_mounted_make_way_and_mounted_ones_share() {
    let (mut replay, files) = (Replay::new(&config(), 0), [A, B].map(|volume| whole(volume, 0..1024, MIB)));
    replay.epoch(&files[0]);
    replay.policy.mount(B);
    let both: Vec<_> = files[0].iter().zip(&files[1]).flat_map(|(a, b)| [a.clone(), b.clone()]).collect();
    (0..2).for_each(|_| _ = replay.epoch(&both));
    assert!(replay.mib_of(A) >= 256 && replay.mib_of(B) >= 256 - 20, "{}", replay.mib_of(B));
    let evictions = replay.evictions;
    assert!(replay.epoch(&both) >= 24);
    assert_eq!(replay.evictions, evictions);
    replay.policy.unmount(A);
    replay.epoch(&files[1]);
    assert_eq!(replay.policy.bytes_of(A), None);
}

#[test]
fn small_entries_stay_within_the_index_and_leave_others_their_share() {
    let mut replay = Replay::new(&Config { index_bytes: 1_024 * ENTRY_BYTES, ..config() }, 0);
    replay.epoch(&whole(A, 0..5_000, 100));
    assert_eq!(replay.policy.entries(), 1_024);
    replay.policy.mount(B);
    let files = whole(B, 0..200, MIB);
    assert_eq!([replay.epoch(&files), replay.epoch(&files)], [0, 100]);
    for counter in 0..200 {
        replay.policy.keep_table(&key(B, counter, MIB), vec![0; 256].into());
    }
    assert!(replay.policy.table_bytes + replay.policy.listed * ENTRY_BYTES <= 1_024 * ENTRY_BYTES);
}

#[test]
fn a_warm_up_evicts_only_what_is_older_than_itself() {
    let mut replay = Replay::new(&config(), 0);
    replay.epoch(&whole(A, 0..600, MIB));
    let stored = replay.warm(A, 1_000..1_600, replay.now);
    assert!(stored >= 495, "{stored}");
    assert_eq!(replay.epoch(&whole(A, 1_000..1_000 + stored, MIB)), 100);
}

#[test]
fn a_warm_up_of_two_volumes_keeps_the_first_but_takes_its_share_from_a_reader() {
    for is_warmed in [true, false] {
        let mut replay = Replay::new(&config(), 0);
        replay.policy.mount(B);
        let since = replay.now;
        let first =
            if is_warmed { replay.warm(A, 0..450, since) } else { replay.epoch(&whole(A, 0..450, MIB)) };
        let second = replay.warm(B, 0..200, since);
        assert_eq!((second < 200, replay.evictions == 0), (is_warmed, is_warmed), "{first} and {second}");
    }
}

#[test]
fn volumes_with_little_data_do_not_shrink_the_shares_of_the_others() {
    let mut replay = Replay::new(&config(), 0);
    for small in (3..9).map(VolumeId) {
        replay.policy.mount(small);
        replay.epoch(&whole(small, 0..1, 100 << 10));
    }
    replay.epoch(&whole(A, 0..600, MIB));
    replay.policy.mount(B);
    let stored = replay.warm(B, 0..600, replay.now);
    assert!((236..=256).contains(&stored), "{stored}");
}

#[test]
fn requests_count_even_within_a_second_and_passes_do_not() {
    for (counting, is_admitted) in [(Counting::Passes, false), (Counting::Requests, true)] {
        let mut replay = Replay::new(&Config { counting, ..config() }, 0);
        replay.epoch(&whole(A, 0..600, MIB));
        replay.epoch(&vec![whole(A, 999..1_000, MIB).remove(0); 3]);
        assert_eq!(replay.policy.find(&key(A, 999, MIB)).is_some(), is_admitted);
    }
}

#[test]
fn a_segment_expires_after_a_week_without_use() {
    let mut replay = Replay::new(&config(), 0);
    let files = whole(A, 0..4, MIB);
    replay.epoch(&files);
    replay.now += EXPIRY - 60_000;
    assert_eq!(replay.policy.surplus(SIZE, replay.now), None);
    assert!(replay.policy.surplus(SIZE, replay.now + 60_000).is_some());
    replay.epoch(&files);
    assert_eq!(replay.policy.surplus(SIZE, replay.now + 60_000), None);
}
