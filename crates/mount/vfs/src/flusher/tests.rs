//! Tests the flusher while the flush of one file is stuck, or other mounts have taken the memory.

use std::pin::pin;

use arena::Arena;
use budget::Budget;
use futures_util::FutureExt;
use tokio::time::timeout;
use types::Ino;

use super::{AGE_MAX, ROUND, Running};
use crate::tests::bench::Bench;

async fn until_flushed(bench: &Bench, ino: Ino) {
    for _ in 0..100_000 {
        if bench.vfs.arena.summary(ino).is_none() {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("inode {} is not flushed", ino.0);
}

#[tokio::test]
async fn a_file_whose_flush_is_stuck_holds_up_no_later_one() {
    let bench = Bench::new().await;
    let (slow, handle) = bench.create("slow").await;
    bench.write(slow, handle, 0, &[1; 100_000]).await.expect("accepted");
    bench.read(slow, handle, 0, 1).await.expect("read");
    assert!(bench.vfs.flusher.touched().contains(&slow), "its atime must wait for the flush too");
    let node = bench.vfs.node(slow);
    let stuck = node.flush.lock().await;
    let mut flusher = pin!(bench.vfs.run_flusher(std::future::pending()));
    let others = async {
        for n in 0..20 {
            let (ino, handle) = bench.create(&format!("file{n}")).await;
            bench.write(ino, handle, 0, &[n; 100_000]).await.expect("accepted");
            bench.release(ino, handle).await;
            until_flushed(&bench, ino).await;
            let handle = bench.open(ino).await;
            assert_eq!(bench.read(ino, handle, 99_998, 10).await.expect("read"), [n; 2]);
        }
        assert!(bench.vfs.arena.summary(slow).is_some());
        drop(stuck);
        until_flushed(&bench, slow).await;
    };
    tokio::select! {
        biased;
        () = &mut flusher => unreachable!("it is never stopped"),
        () = others => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_behind_more_stuck_ones_than_a_round_examines_is_soon_flushed() {
    let (bench, mut files) = (Bench::new().await, Vec::new());
    for n in 0..ROUND + 50 {
        let (ino, handle) = bench.create(&format!("file{n}")).await;
        bench.write(ino, handle, 0, &[1; 10]).await.expect("accepted");
        files.push(bench.vfs.node(ino));
    }
    let last = files.pop().expect("a file").ino;
    let stuck: Vec<_> = files.iter().map(|node| node.flush.try_lock().expect("no flush")).collect();
    bench.clock.advance(AGE_MAX);
    let mut running = Running::new(&bench.vfs);
    let flushed = async {
        while bench.vfs.arena.summary(last).is_some() {
            bench.vfs.flush_round(&mut running).await;
            let _ = timeout(AGE_MAX, running.next()).await;
        }
    };
    timeout(5 * AGE_MAX, flushed).await.expect("the last file is flushed");
    assert_eq!(bench.arena.record_count(), stuck.len());
    drop(stuck);
    running.finish().await;
    assert_eq!(bench.arena.record_count(), 0);
}

#[tokio::test]
async fn a_write_that_waits_for_a_small_arena_starts_a_flush_at_once() {
    let (bench, data) = (Bench::new().await, vec![1; 1 << 20]);
    bench.arena.share(&Budget::alone(Arena::LEAST));
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &data[..100_000]).await.expect("accepted");
    bench.write(ino, handle, 1 << 20, &data).await.expect("accepted");
    let mut running = Running::new(&bench.vfs);
    bench.vfs.flush_round(&mut running).await;
    assert!(!running.contains(ino), "the file is due by itself");

    let mut write = pin!(bench.write(ino, handle, 2 << 20, &data));
    for _ in 0..10 {
        tokio::task::yield_now().await;
        assert!(write.as_mut().now_or_never().is_none(), "the arena had room");
    }
    bench.vfs.flush_round(&mut running).await;
    assert!(running.contains(ino));
}
