//! Tests the cost of syncs in round trips, commits and stored bytes. A commit takes two round trips, and a put none.

use std::time::Duration;

use namespace::{Answer, Pace, Query};
use random::Random;
use store::FragmentStore;
use test_support::settings::vary;
use tokio::time::{Instant, sleep};
use types::{BLOCK, Ino};

use super::bench::Bench;
use crate::Handle;

const MIB: u64 = 1 << 20;
const ROUND_TRIP: Duration = Duration::from_millis(10);

/// A stored file, and the bytes that it should have.
struct Rig {
    bench: Bench,
    ino: Ino,
    handle: Handle,
    model: Vec<u8>,
}

#[derive(PartialEq, Eq, Debug)]
struct Cost {
    round_trips: u64,
    commits: u64,
    /// The blocks that the disk has stored, with headers.
    blocks: u64,
}

impl Rig {
    async fn new(bytes: u64) -> Rig {
        let bench = Bench::with_intents().await;
        let ((ino, handle), model) = (bench.create("file").await, random::content(1, bytes as usize));
        bench.write(ino, handle, 0, &model).await.expect("write");
        bench.vfs.flush_everything().await.expect("flushed");
        bench.store.before_reads(|_| Box::pin(sleep(ROUND_TRIP)));
        *bench.service.round_trip.lock() = ROUND_TRIP;
        Rig { bench, ino, handle, model }
    }

    /// Writes `len` bytes at each offset, and measures one sync.
    async fn sync(&mut self, offsets: impl IntoIterator<Item = u64>, len: u64) -> Cost {
        let Rig { bench, ino, handle, model } = self;
        for at in offsets {
            let (data, end) = (random::content(at + len, len as usize), (at + len) as usize);
            bench.write(*ino, *handle, at, &data).await.expect("write");
            model.resize(model.len().max(end), 0);
            model[at as usize..end].copy_from_slice(&data);
        }
        let (began, commits, free) =
            (Instant::now(), bench.service.calls("Commit"), bench.store.space().free);
        bench.fsync(*ino, *handle).await.expect("fsync");
        Cost {
            round_trips: began.elapsed().div_duration_f64(ROUND_TRIP).round() as u64,
            commits: bench.service.calls("Commit") - commits,
            blocks: (free - bench.store.space().free) / BLOCK,
        }
    }

    async fn check_after_power_cut(mut self) {
        self.bench.power_cut().await;
        assert!(self.bench.read(self.ino, self.handle, 0, 64 << 20).await == Ok(self.model));
        self.bench.service.check(self.bench.volume);
    }
}

/// The offsets of `count` pages of a file of `bytes`, of which no two adjoin, in random order.
fn scattered(count: usize, bytes: u64) -> Vec<u64> {
    let (mut pages, mut random): (Vec<u64>, _) =
        ((0..bytes).step_by(2 * BLOCK as usize).collect(), Random::new(vary(7)));
    (0..count).map(|_| pages.swap_remove(random.below(pages.len() as u64) as usize)).collect()
}

#[tokio::test(start_paused = true)]
async fn adjacent_lines_cost_as_much_as_one_write() {
    let mut rig = Rig::new(MIB).await;
    let lines = rig.sync((0..4096).map(|line| line * 100), 100).await;
    assert_eq!(lines, Cost { round_trips: 3, commits: 1, blocks: 101 });
    assert_eq!(lines, rig.sync([0], 409_600).await);
    rig.check_after_power_cut().await;
}

#[tokio::test(start_paused = true)]
async fn the_old_bytes_around_scattered_sectors_are_read_together() {
    let mut rig = Rig::new(8 * MIB).await;
    let cost = rig.sync(scattered(200, 8 * MIB), 512).await;
    assert!(cost.round_trips <= 5 && (cost.commits, cost.blocks) == (1, 201), "{cost:?}");
    rig.check_after_power_cut().await;
}

#[tokio::test(start_paused = true)]
async fn scattered_pages_take_one_query_and_few_commits_unless_those_would_delay_others() {
    let (mut rig, pages) = (Rig::new(32 * MIB).await, scattered(4096, 32 * MIB));
    let cost = |commits| Cost { round_trips: 1 + 2 * commits, commits, blocks: 4096 + 16 };
    assert_eq!(rig.sync(pages.clone(), BLOCK).await, cost(4));

    let Answer::Volume(volume) = rig.bench.service.query(&Query::Volume { volume: rig.bench.volume }) else {
        panic!("no volume")
    };
    let pace = Pace { volume, shares: None, is_contended: true, pauses_intents: false };
    rig.bench.vfs.client().follow(&pace);
    assert_eq!(rig.sync(pages.clone(), BLOCK).await, cost(16), "beside another volume");
    rig.bench.vfs.client().follow(&Pace { is_contended: false, ..pace });

    let (log, handle) = rig.bench.create("log").await;
    rig.bench.write(log, handle, BLOCK, b"small").await.expect("write");
    rig.bench.fsync(log, handle).await.expect("fsync");
    assert_eq!(rig.sync(pages, BLOCK).await, cost(16), "beside small syncs");
    rig.check_after_power_cut().await;
}

#[tokio::test(start_paused = true)]
async fn each_batch_knows_what_the_previous_one_has_done_to_the_inline_data() {
    let mut rig = Rig::new(0).await;
    // The batches create inline data, leave it alone, move it to an extent, and write beside where it was.
    let apart = |from: u64, step: u64| (0..1024).map(move |n| from + n * step);
    let offsets = apart(0, 3).chain(apart(8192, 3)).chain(apart(1, 3)).chain(apart(3500, 3));
    assert!(rig.sync(offsets, 1).await.commits >= 4);
    rig.check_after_power_cut().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_commit_is_written_once_and_a_small_sync_takes_one_commit() {
    const BULK: u64 = 64 << 10;
    let mut rig = Rig::new(MIB).await;
    let logged = Cost { round_trips: 2, commits: 0, blocks: 0 };
    for blocks in [16, 64] {
        let stored = Cost { round_trips: 3, commits: 1, blocks: blocks + 1 };
        assert_eq!(rig.sync([BULK], blocks * BLOCK).await, stored);
    }
    assert_eq!(rig.bench.service.calls("Intent"), 0);
    assert_eq!(rig.sync([BULK + 1], BULK).await, logged, "a flush would have to read");
    assert_eq!(rig.sync([4 * BULK], BULK).await.commits, 1, "an earlier large intent is no reason to log");
    assert_eq!(rig.sync([0], BLOCK).await, logged);
    assert_eq!(rig.sync([8 * BULK], BULK).await, logged, "among small syncs");
    rig.check_after_power_cut().await;
}

#[tokio::test(start_paused = true)]
async fn a_file_of_64_kib_gets_its_name_without_waiting_for_the_disks() {
    let bench = Bench::with_intents().await;
    let (ino, handle) = bench.nameless().await;
    bench.write(ino, handle, 0, &vec![1; 64 << 10]).await.expect("write");
    bench.link(ino, "file").await.expect("link");
    bench.vfs.wait_durable().await.expect("durable");
    assert_eq!((bench.service.calls("Intent"), bench.store.fragments()), (1, 0));
}
