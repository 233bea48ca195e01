//! Tests the cost of reads in bytes, calls and round trips, for the access patterns of common programs.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use random::Random;
use test_support::settings::vary;
use tokio::time::{Instant, sleep};
use types::Ino;

use super::bench::Bench;
use crate::read_ahead::IDLE;
use crate::{Handle, Op, Outcome, ReadFlags};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The size of the kernel's requests.
const REQUEST: u64 = 128 * KIB;

const ROUND_TRIP: Duration = Duration::from_millis(5);

/// A mount whose disk counts its reads, and answers each call after a round trip.
struct Rig {
    bench: Bench,
    counts: Arc<[AtomicU64; 2]>,
}

/// An open file, and the bytes that it should have.
#[derive(Clone)]
struct File {
    ino: Ino,
    handle: Handle,
    bytes: Arc<Vec<u8>>,
}

#[derive(Debug)]
struct Cost {
    calls: u64,
    bytes: u64,
    round_trips: u64,
}

impl Rig {
    async fn new() -> Rig {
        let (bench, counts) = (Bench::new().await, Arc::new([0, 0].map(AtomicU64::new)));
        let counted = Arc::clone(&counts);
        bench.store.before_reads(move |bytes| {
            counted[0].fetch_add(1, Ordering::Relaxed);
            counted[1].fetch_add(bytes, Ordering::Relaxed);
            Box::pin(sleep(ROUND_TRIP))
        });
        Rig { bench, counts }
    }

    /// A new file in which every block is different.
    async fn file(&self, name: &str, len: u64) -> File {
        let (ino, handle) = self.bench.create(name).await;
        let mut bytes = vec![0x5a; len as usize];
        for (number, block) in bytes.chunks_mut(4096).enumerate() {
            block[..8].copy_from_slice(&(ino.0 << 32 | number as u64).to_le_bytes());
        }
        for (number, piece) in bytes.chunks(MIB as usize).enumerate() {
            self.bench.write(ino, handle, number as u64 * MIB, piece).await.expect("write");
            self.bench.fsync(ino, handle).await.expect("fsync");
        }
        File { ino, handle, bytes: Arc::new(bytes) }
    }

    async fn overwrite(&self, file: &mut File, at: u64, data: &[u8]) {
        self.bench.write(file.ino, file.handle, at, data).await.expect("write");
        Arc::make_mut(&mut file.bytes)[at as usize..][..data.len()].copy_from_slice(data);
    }

    async fn reopen(&self, file: &File) -> File {
        File { handle: self.bench.open(file.ino).await, ..file.clone() }
    }

    /// Reads as the FUSE adapter does, and compares the bytes.
    async fn read(&self, file: &File, offset: u64, len: u64) {
        let flags = ReadFlags { vectored: true, ..ReadFlags::default() };
        let op = Op::Read { ino: file.ino, handle: file.handle, offset, len: len as u32, flags };
        let Ok(Outcome::Chunks(chunks)) = self.bench.run(op).await else { panic!("cannot read at {offset}") };
        let expected = &file.bytes[offset as usize..file.bytes.len().min((offset + len) as usize)];
        assert!(chunks.into_vec() == expected, "wrong bytes at {offset}");
        // Other tasks run while the reply and the next request pass through the kernel.
        tokio::task::yield_now().await;
    }

    async fn scan(&self, file: &File, range: Range<u64>, request: u64) {
        for offset in range.clone().step_by(request as usize) {
            self.read(file, offset, request.min(range.end - offset)).await;
        }
    }

    async fn cost<T>(&self, work: impl Future<Output = T>) -> Cost {
        let count = |index: usize| self.counts[index].load(Ordering::Relaxed);
        let (calls, bytes, start) = (count(0), count(1), Instant::now());
        work.await;
        let round_trips = (start.elapsed().as_millis() / ROUND_TRIP.as_millis()) as u64;
        // Wait for read-ahead that is still in flight, so that it is counted too.
        sleep(2 * ROUND_TRIP).await;
        Cost { calls: count(0) - calls, bytes: count(1) - bytes, round_trips }
    }

    fn held(&self) -> u64 {
        self.bench.vfs.stats().read_ahead.held_bytes
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_hides_the_round_trips_and_fetches_each_byte_once() {
    let rig = Rig::new().await;
    let file = rig.file("file", 64 * MIB).await;
    for request in [REQUEST, MIB, 100_000, 16 * KIB] {
        let cost = rig.cost(rig.scan(&file, 0..64 * MIB, request)).await;
        assert!(cost.bytes == 64 * MIB && cost.calls < 85 && cost.round_trips <= 18, "{request}: {cost:?}");
    }
    let stats = rig.bench.vfs.stats().read_ahead;
    assert!(stats.fetched_bytes > 250 * MIB, "{stats:?}");
    assert_eq!((stats.unused_bytes, stats.held_bytes), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn readers_of_many_files_share_the_memory_and_fetch_each_byte_once() {
    let rig = Rig::new().await;
    let mut files = Vec::new();
    for number in 0..32 {
        files.push(rig.file(&format!("file-{number}"), 4 * MIB).await);
    }
    for readers in [4, 32] {
        let scans = join_all(files[..readers].iter().map(|file| rig.scan(file, 0..4 * MIB, REQUEST)));
        let cost = rig.cost(scans).await;
        assert!(cost.bytes == readers as u64 * 4 * MIB && cost.round_trips <= 10, "{readers}: {cost:?}");
    }
    assert_eq!(rig.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn readers_that_divide_a_file_stop_where_the_next_one_started() {
    let rig = &Rig::new().await;
    let file = &rig.file("file", 32 * MIB).await;
    let scan = |part: u64| rig.scan(file, part * 4 * MIB..(part + 1) * 4 * MIB, REQUEST);
    let cost = rig.cost(join_all((0..8).map(scan))).await;
    assert!(cost.bytes == 32 * MIB && cost.round_trips <= 10, "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn reads_that_overtake_each_other_remain_one_stream() {
    let rig = Rig::new().await;
    let file = rig.file("file", 32 * MIB).await;
    for order in [[1, 0, 3, 2, 5, 4, 7, 6], [1, 2, 3, 4, 5, 0, 6, 7], [7, 6, 5, 4, 3, 2, 1, 0]] {
        let scan = async {
            rig.scan(&file, 0..2 * MIB, REQUEST).await;
            for start in (2..32).map(|number| number * MIB) {
                join_all(order.map(|number| rig.read(&file, start + number * REQUEST, REQUEST))).await;
            }
        };
        let cost = rig.cost(scan).await;
        assert!(cost.bytes <= 33 * MIB && cost.calls < 55 && cost.round_trips <= 14, "{order:?}: {cost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_after_random_writes_fetches_what_the_map_names_in_few_calls() {
    let seed = vary(52);
    let (rig, mut rng) = (Rig::new().await, Random::new(seed));
    let mut file = rig.file("file", 32 * MIB).await;
    for number in 1..=3840_u32 {
        rig.overwrite(&mut file, rng.below(8192) * 4096, &number.to_le_bytes().repeat(1024)).await;
        if number % 128 == 0 {
            rig.bench.fsync(file.ino, file.handle).await.expect("fsync");
        }
    }
    let cost = rig.cost(rig.scan(&file, 0..32 * MIB, REQUEST)).await;
    assert!(cost.bytes <= 48 * MIB && cost.calls <= 80 && cost.round_trips <= 14, "seed {seed}: {cost:?}");
    let cost = rig.cost(rig.read(&file, 7 * MIB, MIB)).await;
    assert!(cost.bytes <= 3 * MIB / 2 && cost.calls <= 2, "seed {seed}: a single read: {cost:?}");
}

#[tokio::test(start_paused = true)]
async fn strided_reads_fetch_little_more_than_they_read() {
    let rig = Rig::new().await;
    let file = rig.file("file", 64 * MIB).await;
    let patterns = [(4, 64, 4), (128, 256, 128), (256, 1024, 32), (512, 768, 64), (2048, 6144, 128)];
    for (run, stride, request) in
        patterns.map(|(run, stride, request)| (run * KIB, stride * KIB, request * KIB))
    {
        let reader = rig.reopen(&file).await;
        let starts = (stride..62 * MIB).step_by(stride as usize);
        let read = starts.clone().count() as u64 * run;
        let scan = async {
            for start in starts {
                rig.scan(&reader, start..start + run, request).await;
            }
        };
        let cost = rig.cost(scan).await;
        assert!(cost.bytes <= read + read / 8, "{run} of every {stride} bytes, {read} in all: {cost:?}");
        for _ in 0..=IDLE {
            rig.bench.vfs.trim().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_starts_to_skip_loses_its_window() {
    let rig = Rig::new().await;
    let file = rig.file("file", 96 * MIB).await;
    rig.scan(&file, 0..16 * MIB, REQUEST).await;
    let column = async |range: Range<u64>| {
        for start in range.step_by(2 * MIB as usize) {
            rig.scan(&file, start..start + 512 * KIB, REQUEST).await;
        }
    };
    rig.cost(column(18 * MIB..48 * MIB)).await;
    let cost = rig.cost(column(48 * MIB..96 * MIB)).await;
    assert_eq!(cost.bytes, 12 * MIB, "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn random_and_backward_reads_fetch_only_their_own_bytes() {
    let seed = vary(7);
    let (rig, mut rng) = (Rig::new().await, Random::new(seed));
    let (file, other) = (rig.file("file", 16 * MIB).await, rig.file("other", 13 * MIB).await);
    let reads = async {
        for _ in 0..2000 {
            rig.read(&file, rng.below(4096) * 4096, 4096).await;
        }
        for number in (1..100).rev() {
            rig.read(&other, number * REQUEST, REQUEST).await;
        }
    };
    let cost = rig.cost(reads).await;
    assert_eq!((cost.calls, cost.bytes), (2099, 2000 * 4096 + 99 * REQUEST), "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn a_small_file_costs_one_call_unless_only_headers_are_read() {
    let rig = Rig::new().await;
    let file = rig.file("file", 100 * KIB).await;
    let read = async |len: u64, request: u64| {
        let reader = rig.reopen(&file).await;
        let cost = rig.cost(rig.scan(&reader, 0..len, request)).await;
        rig.bench.release(reader.ino, reader.handle).await;
        assert_eq!(rig.held(), 0);
        (cost.calls, cost.bytes)
    };
    for request in [16 * KIB, 64 * KIB, REQUEST].repeat(100) {
        assert_eq!(read(100 * KIB, request).await, (1, 100 * KIB), "{request}");
    }
    for _ in 0..200 {
        read(16 * KIB, REQUEST).await;
    }
    assert_eq!(read(16 * KIB, REQUEST).await, (1, 16 * KIB));
    read(100 * KIB, 16 * KIB).await;
    assert_eq!(read(100 * KIB, 16 * KIB).await, (1, 100 * KIB));
}

#[tokio::test(start_paused = true)]
async fn an_extent_that_a_file_repeats_is_not_fetched_each_time() {
    let rig = Rig::new().await;
    let source = rig.file("source", 2 * MIB).await;
    let (to, to_handle) = rig.bench.create("copy").await;
    for to_offset in (1..=32).map(|number| number * MIB) {
        let File { ino, handle, .. } = source;
        let op = Op::CopyRange { ino, handle, offset: MIB, to, to_handle, to_offset, len: MIB };
        assert_eq!(rig.bench.run(op).await, Ok(Outcome::Written(MIB as u32)));
    }
    let bytes = [vec![0; MIB as usize], source.bytes[MIB as usize..].repeat(32)].concat();
    let copy = File { ino: to, handle: to_handle, bytes: Arc::new(bytes) };
    let cost = rig.cost(rig.scan(&copy, 0..33 * MIB, REQUEST)).await;
    assert!(cost.bytes <= 4 * MIB, "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn changes_within_the_window_are_read_and_not_what_was_fetched_before() {
    let rig = Rig::new().await;
    let mut file = rig.file("file", 16 * MIB).await;
    rig.cost(rig.scan(&file, 0..8 * MIB, REQUEST)).await;
    assert!(rig.held() >= 3 * MIB, "nothing was read ahead");
    // Change the file in three ways: a flushed write, a copy within the same extent, and a buffered write.
    rig.overwrite(&mut file, 8 * MIB + 5000, &[1; 10_000]).await;
    rig.bench.fsync(file.ino, file.handle).await.expect("fsync");
    let (File { ino, handle, .. }, from, to) = (file.clone(), 9 * MIB + 2 * REQUEST, 9 * MIB);
    let op =
        Op::CopyRange { ino, handle, offset: from, to: ino, to_handle: handle, to_offset: to, len: REQUEST };
    assert_eq!(rig.bench.run(op).await, Ok(Outcome::Written(REQUEST as u32)));
    Arc::make_mut(&mut file.bytes).copy_within(from as usize..(from + REQUEST) as usize, to as usize);
    rig.overwrite(&mut file, 10 * MIB + 1, &[2; 100]).await;
    rig.scan(&file, 8 * MIB..16 * MIB, REQUEST).await;
}

#[tokio::test(start_paused = true)]
async fn a_read_retries_what_read_ahead_could_not_fetch() {
    let rig = Rig::new().await;
    let file = rig.file("file", 16 * MIB).await;
    rig.cost(rig.scan(&file, 0..4 * MIB, REQUEST)).await;
    let fetched = rig.bench.vfs.stats().read_ahead.fetched_bytes;
    rig.bench.store.fail_reads(Some(device::IoError::Gone));
    let cost = rig.cost(rig.scan(&file, 4 * MIB..6 * MIB, REQUEST)).await;
    assert!(cost.calls > 0 && rig.bench.vfs.stats().read_ahead.fetched_bytes == fetched, "{cost:?}");
    rig.bench.store.fail_reads(None);
    rig.scan(&file, 6 * MIB..16 * MIB, REQUEST).await;
}

#[tokio::test(start_paused = true)]
async fn memory_returns_when_a_reader_closes_or_idles_and_counts_as_unused() {
    let rig = Rig::new().await;
    let file = rig.file("file", 16 * MIB).await;
    let mut unused = 0;
    for closes in [false, true] {
        let reader = rig.reopen(&file).await;
        let cost = rig.cost(rig.scan(&reader, 0..4 * MIB, REQUEST)).await;
        unused += cost.bytes - 4 * MIB;
        assert!(rig.held() >= MIB && cost.bytes <= 8 * MIB, "{cost:?}");
        if closes {
            rig.bench.release(reader.ino, reader.handle).await;
        } else {
            for _ in 0..=IDLE {
                assert!(rig.held() >= MIB);
                rig.bench.vfs.trim().await;
            }
        }
        assert_eq!((rig.held(), rig.bench.vfs.stats().read_ahead.unused_bytes), (0, unused));
    }
}
