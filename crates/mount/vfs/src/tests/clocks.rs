//! Tests a metadata service and a mount whose clocks differ, and are changed while they run.

use random::Random;
use std::time::Duration;
use test_support::settings::histories;

use clock::{Clock, SimClock};
use types::Ino;

use super::bench::{BEGIN, Bench, Sizes};
use super::takeover::{Counts, die_again_and_again};

/// How far one clock is ahead of the other.
const APART: Duration = Duration::from_secs(5);

/// Which clock is ahead, or was set back.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Ahead {
    Service,
    Mount,
}

const BOTH: [Ahead; 2] = [Ahead::Service, Ahead::Mount];

async fn apart(ahead: Ahead) -> Bench {
    let (of_service, of_mount) = (SimClock::new(BEGIN), SimClock::new(BEGIN));
    match ahead {
        Ahead::Service => of_service.set_ahead(APART),
        Ahead::Mount => of_mount.set_ahead(APART),
    }
    Bench::with_clocks(Sizes::default(), of_service, of_mount).await
}

/// The service's clock or the mount's clock.
fn clock(bench: &Bench, of: Ahead) -> &SimClock {
    match of {
        Ahead::Service => &bench.service.clock,
        Ahead::Mount => &bench.clock,
    }
}

#[tokio::test]
async fn whatever_clocks_show_nothing_answered_is_lost() {
    let (mut counts, mut jumps) = (Counts::default(), 0);
    for seed in histories(0..40) {
        let mut random = Random::new(seed ^ 0xc10c);
        let bench = apart(BOTH[seed as usize % 2]).await;
        let jump = |bench: &Bench| {
            if random.below(5) > 0 {
                return;
            }
            jumps += 1;
            let of = clock(bench, BOTH[random.below(2) as usize]);
            let span = Duration::from_millis(random.below(10_000));
            if random.below(2) == 0 { of.set_ahead(span) } else { of.set_back(span) }
        };
        die_again_and_again(seed, bench, jump, &mut counts).await;
    }
    assert!(counts.deaths > 150 && jumps > 200, "{counts:?}, {jumps} jumps");
}

/// Only the kernel knows whether the file is open, so no timestamp may cause its deletion.
#[tokio::test]
async fn a_file_that_is_open_and_unlinked_is_kept_whatever_clocks_show() {
    for ahead in BOTH {
        for is_set_back in [None, Some(Ahead::Service), Some(Ahead::Mount)] {
            for dies_first in [true, false] {
                let mut bench = apart(ahead).await;
                let (ino, handle) = bench.create("file").await;
                bench.write(ino, handle, 0, b"kept").await.expect("write");
                bench.fsync(ino, handle).await.expect("fsync");
                if let Some(of) = is_set_back {
                    clock(&bench, of).set_back(Duration::from_secs(3600));
                }
                if dies_first {
                    bench = bench.taken_over().await.0;
                }
                bench.unlink(Ino::ROOT, "file").await.expect("unlink");
                if !dies_first {
                    bench = bench.taken_over().await.0;
                }
                let case = format!("{ahead:?} is ahead, {is_set_back:?} set back, dies first: {dies_first}");
                assert_eq!(bench.service.calls("Unpin"), 0, "{case}");
                assert_eq!(bench.read(ino, handle, 0, 9).await.expect("read"), b"kept", "{case}");
                bench.release(ino, handle).await;
                bench.forget(ino, 1).await;
                bench.vfs.volume.session.sync().await.expect("sync");
                assert_eq!(bench.service.calls("Unpin"), 1, "{case}: it is not open any more");
            }
        }
    }
}

/// Programs find changes by their timestamps, so a later change on one mount must have a later timestamp.
#[tokio::test]
async fn times_of_a_mount_grow_although_its_clock_is_set_back() {
    for ahead in BOTH {
        let bench = apart(ahead).await;
        let mut last = BEGIN;
        for n in 0..20 {
            bench.clock.set_back(Duration::from_secs(1));
            let (ino, handle) = bench.create(&format!("file-{n}")).await;
            bench.release(ino, handle).await;
            let made = bench.attr(ino).await.btime;
            assert!(made > last || n == 0, "{ahead:?} is ahead: file {n} is older than the one before");
            last = made;
        }
    }
}

#[tokio::test]
async fn times_of_a_mount_recover_from_a_clock_that_was_far_ahead() {
    const JUMP: Duration = Duration::from_secs(20 * 86_400);
    for ahead in BOTH {
        let mut bench = apart(ahead).await;
        clock(&bench, ahead).set_ahead(JUMP);
        let (old, handle) = bench.create("old").await;
        bench.fsync(old, handle).await.expect("fsync");
        clock(&bench, ahead).set_back(JUMP);
        // The next engine starts from the service's time.
        bench = bench.taken_over().await.0;
        bench.write(old, handle, 0, b"data").await.expect("write");
        let (new, _) = bench.create("new").await;
        for attr in [bench.attr(old).await, bench.attr(new).await] {
            let error = attr.mtime.max(attr.ctime).0 - bench.clock.now().0;
            assert!(error.abs() < 10_000_000_000, "{ahead:?} was ahead: {attr:?}");
        }
    }
}

/// Buffered data is flushed on time even if the clock says that it was written in the future.
#[tokio::test]
async fn written_data_is_stored_in_time_by_a_clock_that_is_set_back() {
    let bench = apart(Ahead::Mount).await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &[1; 20_000]).await.expect("write");
    bench.clock.set_back(Duration::from_secs(3600));
    let before = bench.clock.elapsed();
    let enough = async {
        while bench.arena.record_count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    bench.vfs.run_flusher(enough).await;
    let took = bench.clock.elapsed() - before;
    assert!(took < Duration::from_secs(60), "it was stored after {took:?}");
    bench.vfs.volume.session.sync().await.expect("sync");
    assert_eq!(bench.service.calls("Commit"), 1);
    bench.release(ino, handle).await;
}
