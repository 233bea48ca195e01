//! The throttle in paused time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use types::{Ino, VolumeOptions};

use super::{Throttle, Ticket};
use crate::op::{Handle, Op, Outcome, ReadFlags};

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
