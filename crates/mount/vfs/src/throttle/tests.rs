//! The throttle in paused time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use extents::FillLimit;
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use types::{Ino, VolumeOptions};

use super::{Throttle, Ticket};
use crate::op::{Handle, Op, OpenFlags, Outcome, ReadFlags, WriteFlags};

const MIB: u32 = 1 << 20;

/// Gives the throttle options such as `maxIops=10`, and no others.
fn set(throttle: &Throttle, words: &str) {
    let mut options = VolumeOptions::default();
    for (name, value) in words.split(' ').filter_map(|word| word.split_once('=')) {
        options.set(name, value).expect("a valid option");
    }
    throttle.follow(&options);
}

fn limited(words: &str) -> Arc<Throttle> {
    let throttle = Arc::new(Throttle::default());
    set(&throttle, words);
    throttle
}

fn read(len: u32) -> Op {
    Op::Read { ino: Ino(9), handle: Handle(0), offset: 0, len, flags: ReadFlags::default() }
}

fn write(offset: u64, len: usize, flags: WriteFlags) -> Op {
    Op::Write { ino: Ino(9), handle: Handle(0), offset, data: vec![0; len], flags }
}

fn stat() -> Op {
    Op::GetAttr { ino: Ino(9) }
}

fn ticket(throttle: &Arc<Throttle>, op: &Op) -> Option<Ticket> {
    Ticket::of(throttle.if_limited()?, op)
}

/// Sends all operations at once, and returns how long each has waited, in tenths of a second.
async fn waits(throttle: &Arc<Throttle>, ops: &[Op]) -> Vec<u128> {
    let began = Instant::now();
    let wait = |ticket: Option<Ticket>| async move {
        if let Some(mut ticket) = ticket {
            ticket.pay().await;
        }
        began.elapsed().as_millis() / 100
    };
    join_all(ops.iter().map(|op| wait(ticket(throttle, op)))).await
}

#[tokio::test(start_paused = true)]
async fn requests_pass_in_their_order_and_wait_only_for_their_own_limits() {
    let throttle = limited("maxBytesPerSecond=1Mi maxMetadataOps=10");
    let ops = [read(MIB), read(MIB), read(1), Op::SyncFs, stat(), stat(), Op::GetAttr { ino: Ino::ROOT }];
    assert_eq!(waits(&throttle, &ops).await, [0, 10, 20, 0, 0, 1, 0]);
    let stats = throttle.stats();
    assert_eq!((stats.throttled.map(|time| time.as_millis() / 100), stats.waiting), ([30, 0, 1], 0));
    assert!(limited("").if_limited().is_none());
    assert!(limited("block=true maxMetadataOps=10").if_limited().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_warm_up_has_one_place_in_the_queue_and_pays_nothing_for_cached_data() {
    let (throttle, began) = (limited("maxBytesPerSecond=1Mi maxIops=10"), Instant::now());
    let extent = || Ticket::paid_in_background(Arc::clone(&throttle), MIB.into());
    join_all((0..100).map(|_| async { extent().await.refund() })).await;
    assert_eq!(began.elapsed(), Duration::ZERO);
    let ops = [read(1)];
    assert_eq!(tokio::join!(biased; join_all((0..9).map(|_| extent())), waits(&throttle, &ops)).1, [20]);
}

#[tokio::test(start_paused = true)]
async fn only_the_bytes_that_were_moved_count() {
    let throttle = limited("maxBytesPerSecond=1Mi");
    let mut short = ticket(&throttle, &read(MIB)).expect("a read is not free");
    assert!(short.try_pay());
    let settle = async {
        sleep(Duration::from_millis(100)).await;
        short.settle(&Ok(Outcome::Bytes(vec![0; MIB as usize / 2])));
    };
    let ops = [read(1)];
    assert_eq!(tokio::join!(waits(&throttle, &ops), settle).0, [5]);

    let (ino, handle) = (Ino(9), Handle(0));
    let copy =
        Op::CopyRange { ino, handle, offset: 0, to: ino, to_handle: handle, to_offset: 0, len: u64::MAX };
    for (copied, wait) in [(100 * MIB, 0), (MIB / 4, 2)] {
        let mut paid = ticket(&throttle, &copy).expect("a copy is not free");
        paid.pay().await;
        paid.settle(&Ok(Outcome::Written(copied)));
        assert_eq!(waits(&throttle, std::slice::from_ref(&copy)).await, [wait]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_applies_to_requests_that_are_waiting() {
    for (words, last) in [("", 1), ("maxBytesPerSecond=100Mi", 1), ("maxBytesPerSecond=1Mi", 30)] {
        let (throttle, ops) = (limited("maxBytesPerSecond=1Mi"), vec![read(MIB); 4]);
        let change = async {
            sleep(Duration::from_millis(100)).await;
            set(&throttle, words);
        };
        assert_eq!(tokio::join!(waits(&throttle, &ops), change).0[3], last, "{words}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mount_gets_only_its_share_and_asks_for_more() {
    let throttle = limited("maxIops=100");
    throttle.set_shares([100_000; 3].into());
    assert_eq!(waits(&throttle, &[read(1), read(1), read(1)]).await, [0, 1, 2]);
    let demand = throttle.demand();
    assert_eq!((demand.wanted, demand.held), ([0, 1_000_000, 0].into(), Some([100_000; 3].into())));
    assert_eq!(throttle.stats().share.iops, Some(10));
}

#[tokio::test(start_paused = true)]
async fn canceled_requests_cost_nothing() {
    let (throttle, ops) = (limited("maxBytesPerSecond=1Mi"), vec![read(MIB); 20]);
    assert!(timeout(Duration::from_millis(500), waits(&throttle, &ops)).await.is_err());
    assert_eq!(waits(&throttle, &[read(1)]).await, [5]);
}

#[tokio::test(start_paused = true)]
async fn blocked_work_lets_requests_pass_and_they_leave_a_bounded_debt() {
    let (throttle, ops) = (limited("maxBytesPerSecond=1Mi"), vec![read(MIB); 20]);
    let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
    let fill = |ino| Op::Read { ino: Ino(ino), handle: Handle(0), offset: 0, len: MIB, flags };
    let all = [ops.clone(), vec![fill(8), fill(9)]].concat();
    let passed = throttle.unblock_pages(Ino(9), Duration::from_millis(200), waits(&throttle, &all)).await;
    assert_eq!(passed[19..], [7, 7, 2], "only the requests for the file's pages pass early");
    assert_eq!(waits(&throttle, &[read(1)]).await, [100]);
    throttle.lift();
    assert_eq!(waits(&throttle, &ops).await[19], 0);
}

/// Sends operations one after another under a limit of 10 IOPS, and returns how many have paid.
async fn paid_operations(ops: impl Iterator<Item = Op>) -> u128 {
    let (throttle, began) = (limited("maxIops=10"), Instant::now());
    for op in ops.chain([Op::SyncFs]) {
        waits(&throttle, &[op]).await;
    }
    began.elapsed().as_millis() / 100
}

#[tokio::test(start_paused = true)]
async fn adjacent_buffered_writes_count_as_one_operation_for_each_mebibyte() {
    let (buffered, pages) = (WriteFlags::default(), |count: u64| (0..count).map(|page| page * 4096));
    assert_eq!(paid_operations(pages(700).map(|at| write(at, 4096, buffered))).await, 3);
    assert_eq!(paid_operations(pages(20).map(|at| write(at, 4095, buffered))).await, 20, "with gaps");
    for flags in [WriteFlags { direct: true, ..buffered }, WriteFlags { sync: true, ..buffered }] {
        assert_eq!(paid_operations(pages(20).map(|at| write(at, 4096, flags))).await, 20, "{flags:?}");
    }
    let handle = Handle::new(OpenFlags { write: true, sync: true, ..OpenFlags::default() }, 0, 1);
    let synced = |offset| Op::Write { ino: Ino(9), handle, offset, data: vec![0; 4096], flags: buffered };
    assert_eq!(paid_operations(pages(20).map(synced)).await, 20);
}

#[tokio::test(start_paused = true)]
async fn a_cache_fill_takes_only_what_the_requests_leave() {
    for words in ["maxBytesPerSecond=1Mi", "maxIops=10"] {
        let (throttle, filled) = (limited(words), AtomicU32::new(0));
        let fill = || async {
            loop {
                Arc::clone(&throttle).pay_for_fill(u64::from(MIB / 10)).await;
                filled.fetch_add(1, Ordering::Relaxed);
            }
        };
        let ops = vec![read(MIB / 10); 50];
        let (waited, _) = tokio::join!(waits(&throttle, &ops), timeout(Duration::from_secs(5), fill()));
        assert_eq!((waited[49] / 2, filled.load(Ordering::Relaxed)), (24, 0), "{words}");
        assert!(timeout(Duration::from_secs(10), fill()).await.is_err());
        assert!((90..=100).contains(&filled.load(Ordering::Relaxed)), "{words}: {filled:?}");
        assert_eq!(waits(&throttle, &ops[..4]).await, [0; 4], "{words}");
    }
}

#[tokio::test(start_paused = true)]
async fn wasted_read_ahead_is_paid_once() {
    let throttle = limited("");
    throttle.charge_waste(u64::from(5 * MIB));
    set(&throttle, "maxBytesPerSecond=1Mi");
    (0..2).for_each(|_| throttle.charge_waste(u64::from(7 * MIB)));
    assert_eq!(waits(&throttle, &[read(1)]).await, [20]);
}

/// Sends background requests through the kernel's 64 slots, and counts those that have been answered.
fn send_in_background(throttle: &Arc<Throttle>, slots: &Arc<Semaphore>, ops: Vec<Op>) -> Arc<AtomicU32> {
    let answered = Arc::new(AtomicU32::new(0));
    for op in ops {
        let (throttle, slots, answered) = (Arc::clone(throttle), Arc::clone(slots), Arc::clone(&answered));
        tokio::spawn(async move {
            let _slot = slots.acquire().await;
            waits(&throttle, &[op]).await;
            sleep(Duration::from_millis(50)).await;
            answered.fetch_add(1, Ordering::Relaxed);
        });
    }
    answered
}

#[tokio::test(start_paused = true)]
async fn the_release_of_a_locked_file_does_not_wait_for_throttled_background_requests() {
    let write_back = write(0, 1, WriteFlags { write_back: true, ..WriteFlags::default() });
    let direct = write(0, 1, WriteFlags { direct: true, ..WriteFlags::default() });
    // The kernel queues any amount of write-back. Other callers wait before their requests are queued.
    for (op, count, passes) in [(write_back, 3_000, 2_936..=3_000), (direct, 65, 2..=2)] {
        let (throttle, slots) = (limited("maxIops=10"), Arc::new(Semaphore::new(64)));
        // With this share, the debt of one request lasts for a day.
        throttle.set_shares([1; 3].into());
        let answered = send_in_background(&throttle, &slots, vec![op.clone(); count]);
        sleep(Duration::from_secs(1)).await;
        Arc::clone(&throttle).expect_release(Handle(1));
        let slot = timeout(Duration::from_secs(5), slots.acquire()).await.expect("the release is sent");
        throttle.note_release(Handle(1));
        drop(slot);
        sleep(Duration::from_millis(100)).await;
        let later = send_in_background(&throttle, &slots, vec![op; 64]);
        sleep(Duration::from_secs(20)).await;
        assert!(passes.contains(&answered.load(Ordering::Relaxed)), "{answered:?} of {count}");
        assert_eq!(later.load(Ordering::Relaxed), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_close_that_is_not_the_last_one_lifts_no_limit_for_long() {
    let (throttle, slots) = (limited("maxIops=10"), Arc::new(Semaphore::new(64)));
    throttle.set_shares([1; 3].into());
    let write_back = write(0, 1, WriteFlags { write_back: true, ..WriteFlags::default() });
    let few = send_in_background(&throttle, &slots, vec![write_back.clone(); 20]);
    Arc::clone(&throttle).expect_release(Handle(1));
    sleep(Duration::from_secs(2)).await;
    let many = send_in_background(&throttle, &slots, vec![write_back; 100]);
    sleep(Duration::from_secs(20)).await;
    assert_eq!([few, many].map(|count| count.load(Ordering::Relaxed)), [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn write_back_that_has_passed_for_a_lock_delays_only_the_sync_of_its_file() {
    let write_back = write(0, 1, WriteFlags { write_back: true, sync: true, ..WriteFlags::default() });
    let sync = |ino| Op::Fsync { ino: Ino(ino), handle: Handle(0), data_only: false };
    // The cost of 60 s is paid once, whether or not a sync waits for it.
    for (pause, expected) in [(0, 450..=600), (70, 0..=0)] {
        let (throttle, slots) = (limited("maxIops=100"), Arc::new(Semaphore::new(64)));
        let answered = send_in_background(&throttle, &slots, vec![write_back.clone(); 6_000]);
        while answered.load(Ordering::Relaxed) < 6_000 {
            Arc::clone(&throttle).expect_release(Handle(1));
            sleep(Duration::from_millis(500)).await;
        }
        sleep(Duration::from_secs(pause)).await;
        let waited = waits(&throttle, &[sync(9), sync(8), read(1)]).await;
        assert!(expected.contains(&waited[0]) && waited[1..] == [0, 0], "{waited:?}");
    }
}
