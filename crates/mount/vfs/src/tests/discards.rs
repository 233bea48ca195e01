//! Tests fallocate(2) over more map rows than one command should take.

use std::sync::atomic::Ordering;

use namespace::{Answer, FallocateMode, Query};
use test_support::settings::by_tier;
use types::{BLOCK, Ino};

use super::bench::Bench;
use crate::{Ctx, Handle, Op, Outcome};

/// The map rows of the tests' file. The full tier has more than the service takes in one command.
fn row_count() -> u64 {
    by_tier(8_400, 70_000)
}

/// A file in which every other block is a hole, and its size.
async fn fragmented(bench: &Bench) -> (Ino, Handle, u64) {
    let (ino, handle) = bench.create("file").await;
    for row in (0..row_count()).rev() {
        bench.write(ino, handle, 2 * row * BLOCK, &[7; BLOCK as usize]).await.expect("write");
        if row % 256 == 0 {
            bench.fsync(ino, handle).await.expect("fsync");
        }
    }
    (ino, handle, (2 * row_count() - 1) * BLOCK)
}

pub(super) fn rows(bench: &Bench, ino: Ino) -> u64 {
    let query = Query::Map { volume: bench.volume, ino, start: 0, end: u64::MAX, max: u32::MAX };
    let Answer::Map { segments, .. } = bench.service.query(&query) else { panic!("no map") };
    segments.len() as u64
}

#[tokio::test]
async fn a_hole_over_many_rows_is_finished_by_the_next_engine_and_punched_once() {
    let bench = Bench::new().await;
    let (ino, handle, size) = fragmented(&bench).await;
    let punch = Op::Fallocate { ino, handle, mode: FallocateMode::PunchHole, offset: 512, len: size - 1024 };
    let ctx = bench.ctx(0);
    bench.service.slow.store(true, Ordering::Relaxed);
    let first_step = async {
        while bench.service.calls("Fallocate") == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = first_step => {}
        done = bench.vfs.handle(punch.clone(), ctx) => panic!("it took one step: {done:?}"),
    }
    bench.vfs.wait_durable().await.expect("a service that answers");
    let (bench, _) = bench.taken_over().await;
    assert!((100..row_count() - 100).contains(&rows(&bench, ino)), "the engine died between two steps");
    let resent = Ctx { resent: true, ..ctx };
    assert_eq!(bench.vfs.handle(punch.clone(), resent).await, Ok(Outcome::Done));
    assert_eq!((rows(&bench, ino), bench.attr(ino).await.allocated), (2, 2 * BLOCK));
    assert_eq!(bench.read(ino, handle, 511, 2).await, Ok(vec![7, 0]));
    assert_eq!(bench.read(ino, handle, size - 513, 2).await, Ok(vec![0, 7]));

    let (bench, _) = bench.taken_over().await;
    bench.write(ino, handle, BLOCK, b"later").await.expect("write");
    assert_eq!(bench.vfs.handle(punch, resent).await, Ok(Outcome::Done));
    assert_eq!(bench.read(ino, handle, BLOCK, 5).await, Ok(b"later".to_vec()));
    bench.service.check(bench.volume);
}

#[tokio::test]
async fn a_zeroed_range_over_many_rows_is_allocated_once_and_extends_the_file() {
    let bench = Bench::new().await;
    let (ino, handle, size) = fragmented(&bench).await;
    let zero = Op::Fallocate { ino, handle, mode: FallocateMode::Zero, offset: 0, len: size + BLOCK };
    assert_eq!(bench.run(zero).await, Ok(Outcome::Done));
    let (attr, steps) = (bench.attr(ino).await, bench.service.calls("Fallocate"));
    assert_eq!((attr.size, attr.allocated), (size + BLOCK, size + BLOCK));
    assert_eq!((steps, rows(&bench, ino)), (row_count().div_ceil(8_192), steps));
    assert_eq!(bench.read(ino, handle, size - 2, 4).await, Ok(vec![0; 4]));
}
