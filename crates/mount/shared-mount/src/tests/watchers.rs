//! A log that one mount writes while others watch it.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use types::{Consistency, Ino};
use vfs::Op;

use super::{Mount, World};

const LINE: &[u8] = &[b'x'; 100];

#[derive(Clone, Copy, Debug)]
struct Counts {
    lines: u64,
    polls: u64,
    flushes: u64,
    /// A flush of adjacent writes stores one, or two at a boundary. A write that is written through counts only here.
    extents: u64,
}

/// `tail -f`, or `ls -l` without `reads`. Returns the number of polls.
async fn watch(
    mount: &Mount,
    ino: Ino,
    (pause, reads): (u64, bool),
    written: &Cell<u64>,
    until: Instant,
) -> u64 {
    let (mut polls, mut offset) = (0, 0);
    while Instant::now() < until {
        let before = written.get();
        assert!(mount.run(Op::Lookup { parent: Ino::ROOT, name: "log".into() }).await.is_ok());
        sleep(Duration::from_millis(1)).await;
        assert!(mount.run(Op::GetAttr { ino }).await.is_ok());
        let mut len = usize::from(reads);
        while len > 0 {
            sleep(Duration::from_millis(1)).await;
            len = mount.read(ino, offset, 1 << 20).await.expect("the new bytes").len();
            offset += len as u64;
        }
        assert!(!reads || offset >= before, "a reader sees every line that was written before its poll");
        polls += 1;
        sleep(Duration::from_millis(pause)).await;
    }
    polls
}

/// Appends a line each millisecond for ten seconds.
async fn run(watchers: usize, poll: (u64, bool)) -> Counts {
    let world = World::new().with_leases();
    let writer = world.mount_as(Consistency::Cached).await;
    let mut mounts = Vec::new();
    for _ in 0..watchers {
        mounts.push(world.mount_as(Consistency::Cached).await);
    }
    let ((ino, _), written) = (writer.create("log").await, Cell::new(0));
    let until = Instant::now() + Duration::from_secs(10);
    let write = async {
        while Instant::now() < until {
            assert_eq!(writer.append(ino, LINE).await, Ok(LINE.len() as u32));
            written.set(written.get() + LINE.len() as u64);
            sleep(Duration::from_millis(1)).await;
        }
    };
    let written = &written;
    let polls = join_all(mounts.iter().zip(1..).map(|(mount, number)| async move {
        sleep(Duration::from_millis(73 * number)).await;
        watch(mount, ino, poll, written, until).await
    }));
    let ((), polls) = tokio::join!(write, polls);
    let (lines, flushes) = (written.get() / LINE.len() as u64, writer.shared.vfs.stats().flushes);
    Counts { lines, polls: polls.iter().sum(), flushes, extents: world.store.fragments() as u64 }
}

#[tokio::test(start_paused = true)]
async fn a_poll_costs_the_writer_one_flush() {
    for (watchers, poll) in [(1, (500, false)), (1, (1_000, true)), (4, (500, true))] {
        let counts @ Counts { lines, polls, flushes, extents } = run(watchers, poll).await;
        println!("{watchers} watchers {poll:?}: {counts:?}");
        // The first poll of each watcher has no turn yet.
        assert!((polls / 2..=polls + 4 * watchers as u64).contains(&flushes));
        assert!(lines > 8_000 && extents <= flushes + lines / 256);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_in_a_loop_leaves_the_writer_its_turns() {
    let counts @ Counts { lines, polls, extents, .. } = run(1, (0, false)).await;
    assert!(lines > 4_000 && polls > 100 && extents < lines / 10, "{counts:?}");
}
