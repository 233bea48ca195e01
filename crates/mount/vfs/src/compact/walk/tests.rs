use std::sync::atomic::Ordering;
use std::time::Duration;

use clock::Clock;
use types::Ino;

use super::{
    BUSY_WAITS, CHANGED_MAX, Compactor, LOOK, Last, Need, REST, REST_UNHURRIED, Survey, WRITTEN_MAX,
};
use crate::Handle;
use crate::compact::busy::QUIET;
use crate::tests::bench::{Bench, Sizes};

const PAGE: u64 = 4096;

async fn pages(bench: &Bench, ino: Ino, handle: Handle, window: u64, count: u64) {
    for n in 0..count {
        let at = (window << 20) + n * 2 * PAGE;
        bench.write(ino, handle, at, &[n as u8; PAGE as usize]).await.expect("write");
        bench.fsync(ino, handle).await.expect("fsync");
    }
}

async fn whole(bench: &Bench, name: &str, bytes: usize) -> (Ino, Handle) {
    let (ino, handle) = bench.create(name).await;
    bench.write(ino, handle, 0, &vec![1; bytes]).await.expect("write");
    bench.fsync(ino, handle).await.expect("fsync");
    (ino, handle)
}

/// Steps the compactor through one whole walk, calling `between` between steps. Returns how often it paused
/// for other work.
async fn one_walk(bench: &Bench, compactor: &mut Compactor, mut between: impl FnMut()) -> u32 {
    let mut pauses = 0;
    loop {
        let pause = bench.vfs.compaction.step(compactor).await.expect("a step");
        bench.clock.advance(pause);
        pauses += u32::from(!pause.is_zero());
        if compactor.walk.is_none() {
            return pauses;
        }
        between();
    }
}

/// A compactor that has just finished a long walk over files and a page of the survey, so that the next ones are far off.
fn rested(bench: &Bench) -> Compactor {
    let last = Last {
        ended: bench.clock.elapsed(),
        worked: Duration::from_secs(60),
        scanned: Duration::ZERO,
        rewritten: 0,
    };
    let survey = Survey { next: None, last: Some((last.ended, LOOK)) };
    Compactor { last: Some(last), survey, ..Compactor::default() }
}

#[tokio::test]
async fn what_was_written_in_pieces_does_not_wait_for_the_next_walk_over_everything() {
    let bench = Bench::new().await;
    let (ino, handle) = whole(&bench, "file", 4 << 20).await;
    let mut compactor = rested(&bench);
    // The file was written in whole windows, so there is nothing to compact yet.
    assert_eq!(bench.vfs.compaction.step(&mut compactor).await, Ok(REST[1]));

    pages(&bench, ino, handle, 1, 100).await;
    pages(&bench, ino, handle, 3, 100).await;
    assert_eq!(bench.vfs.compaction.written().len(), 2);
    one_walk(&bench, &mut compactor, || ()).await;
    assert_eq!(bench.vfs.stats().compaction.windows, 0, "they may still be written");
    bench.clock.advance(QUIET);
    one_walk(&bench, &mut compactor, || ()).await;
    let stats = bench.vfs.stats().compaction;
    assert_eq!((stats.walks, stats.windows, stats.lost), (0, 2, 0));
    assert!(bench.vfs.compaction.written().is_empty());

    // The compactor pauses before its next walk.
    pages(&bench, ino, handle, 2, 100).await;
    let pause = bench.vfs.compaction.step(&mut compactor).await.expect("a step");
    assert!(pause > Duration::ZERO && pause <= REST[0], "{pause:?}");
    assert!(compactor.walk.is_none());
}

/// Writes 4 MiB of a file in order, in one commit of `step` bytes each second. Returns the bytes that compaction has rewritten.
async fn rewritten_of_a_log(old_bytes: usize, step: usize) -> u64 {
    let bench = Bench::new().await;
    let (ino, handle) = whole(&bench, "log", old_bytes).await;
    let mut compactor = Compactor::default();
    for at in (0..(4 << 20) + 10 * step).step_by(step) {
        if at < 4 << 20 {
            bench.write(ino, handle, at as u64, &vec![2; step]).await.expect("write");
            bench.fsync(ino, handle).await.expect("fsync");
        }
        let next = bench.clock.elapsed() + Duration::from_secs(1);
        while bench.clock.elapsed() < next {
            let pause = bench.vfs.compaction.step(&mut compactor).await.expect("a step");
            bench.clock.advance(pause.min(next.saturating_sub(bench.clock.elapsed())));
        }
    }
    bench.vfs.stats().compaction.bytes
}

#[tokio::test]
async fn a_log_is_rewritten_only_for_its_rows_and_then_once() {
    assert_eq!(rewritten_of_a_log(4 << 20, 128 << 10).await, 0, "it frees the old extents by itself");
    assert_eq!(rewritten_of_a_log(0, 128 << 10).await, 0);
    assert_eq!(rewritten_of_a_log(0, 16 << 10).await, 4 << 20);
}

#[tokio::test]
async fn a_writer_that_waits_for_room_does_not_wait_for_the_compactors_rest() {
    let bench = Bench::new().await;
    let mut compactor = rested(&bench);
    assert_eq!(bench.vfs.compaction.step(&mut compactor).await, Ok(REST[1]));
    let _hurry = bench.vfs.compaction.wait_for_room();
    assert_eq!(bench.vfs.compaction.step(&mut compactor).await, Ok(Duration::ZERO));
    assert!(compactor.walk.is_some());
}

#[tokio::test]
async fn a_burst_is_noted_when_its_rows_are_there() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    for n in 0..100_u64 {
        bench.write(ino, handle, n * 8192, &[9; PAGE as usize]).await.expect("write");
    }
    // Delay the service's replies.
    bench.service.slow.store(true, Ordering::Relaxed);
    bench.vfs.flush_node(&bench.vfs.node(ino)).await.expect("committed");
    assert!(bench.vfs.first_pending_commit().is_some(), "the service has them already");
    assert!(bench.vfs.compaction.written().is_empty());
    bench.vfs.wait_durable().await.expect("durable");
    assert_eq!(bench.vfs.compaction.written().len(), 1);
}

#[tokio::test]
async fn windows_that_begin_with_a_hole_are_not_passed_over() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("sparse").await;
    for window in 0..8_u64 {
        for n in 0..100 {
            let at = (window << 20) + (n * 2 + 1) * PAGE;
            bench.write(ino, handle, at, &[n as u8; PAGE as usize]).await.expect("write");
            bench.fsync(ino, handle).await.expect("fsync");
        }
    }
    bench.clock.advance(QUIET);
    let mut compactor = rested(&bench);
    one_walk(&bench, &mut compactor, || ()).await;
    assert_eq!(bench.vfs.stats().compaction.windows, 8);
}

#[tokio::test]
async fn waiting_for_a_quiet_moment_makes_no_rest_longer() {
    let bench = Bench::new().await;
    let (ino, handle) = whole(&bench, "file", 4 << 20).await;
    for window in 0..4 {
        pages(&bench, ino, handle, window, 64).await;
    }
    bench.clock.advance(QUIET);
    let mut compactor = Compactor::default();
    let busy = || _ = bench.vfs.flusher.flushes.fetch_add(1, Ordering::Relaxed);
    assert_eq!(bench.vfs.compaction.step(&mut compactor).await, Ok(Duration::ZERO), "a walk begins");
    let began = bench.clock.elapsed();
    let pauses = one_walk(&bench, &mut compactor, busy).await;
    assert!(pauses > 4 * BUSY_WAITS, "it went first at once");
    assert_eq!(bench.vfs.stats().compaction.windows, 4, "it never came to its turn");
    let now = bench.clock.elapsed();
    assert!(now - began > Duration::from_secs(4), "there was nothing to wait for");
    let last = compactor.last.as_ref().expect("it was over the file");
    let all = [Need::Little, Need::Some].map(|need| last.rests_until(need) - now);
    assert_eq!((all, compactor.rests_until - now), ([REST_UNHURRIED[0], Duration::ZERO], REST[0]));
}

#[tokio::test]
async fn what_is_remembered_is_bounded_and_an_error_rests() {
    let bench = Bench::new().await;
    let starts: Vec<u64> = (0..2 * WRITTEN_MAX as u64).map(|n| n << 20).collect();
    bench.vfs.compaction.written_in_pieces(Ino(7), 1 << 20, &starts);
    assert_eq!(bench.vfs.compaction.written().len(), WRITTEN_MAX);
    let small = Bench::new().await;
    small.vfs.compaction.written_in_pieces(Ino(7), 128 << 10, &[0]);
    assert!(small.vfs.compaction.written().is_empty(), "it has too few rows");
    let mut compactor = Compactor::default();
    assert_eq!(bench.vfs.compaction.rest_long(&mut compactor), REST[1]);
    assert!(compactor.walk.is_none() && compactor.paused_until == bench.clock.elapsed() + REST[1]);
    (0..2 * CHANGED_MAX as u64).for_each(|ino| bench.vfs.compaction.note_changed_file(Ino(ino)));
    assert_eq!(bench.vfs.compaction.changed.lock().len(), CHANGED_MAX);
}

/// Runs the compactor for some minutes, and returns the most rows that its scans can have read.
async fn rows_scanned(bench: &Bench, compactor: &mut Compactor, minutes: u64) -> u32 {
    let (end, mut rows) = (bench.clock.elapsed() + Duration::from_secs(60 * minutes), 0);
    while bench.clock.elapsed() < end {
        let scanning = compactor.walk.as_ref().filter(|walk| walk.found.is_empty());
        rows += scanning.and_then(|walk| walk.next()).map_or(0, |(_, look)| look);
        bench.clock.advance(bench.vfs.compaction.step(compactor).await.expect("a step"));
    }
    rows
}

#[tokio::test]
async fn idle_rows_cost_nothing_but_the_survey_which_still_reaches_them_all() {
    let mut costs = Vec::new();
    for pages in [2, 6] {
        let mut bench = Bench::new().await;
        let (busy, _) = whole(&bench, "busy", 1 << 20).await;
        let (idle, handle) = bench.create("idle").await;
        for n in 1..=u64::from(pages * LOOK) {
            bench.write(idle, handle, n * 2 * PAGE, &[1; 64]).await.expect("write");
            if n % 128 == 0 {
                bench.fsync(idle, handle).await.expect("fsync");
            }
        }
        // Only the survey can find this, because the next mount does not know of it.
        let (last, _) = whole(&bench, "last", 1 << 20).await;
        bench.truncate(last, 64 << 10).await.expect("truncate");
        bench.vfs.wait_durable().await.expect("durable");
        bench.power_cut().await;

        let mut compactor = Compactor::default();
        let fresh = rows_scanned(&bench, &mut compactor, 2).await;
        bench.truncate(busy, 64 << 10).await.expect("truncate");
        bench.vfs.wait_durable().await.expect("durable");
        costs.push((fresh, rows_scanned(&bench, &mut compactor, 3).await));
        assert_eq!(bench.vfs.stats().compaction.windows, 1, "the changed file is compacted");
        rows_scanned(&bench, &mut compactor, 60).await;
        assert_eq!(bench.vfs.stats().compaction.windows, 2);
    }
    assert!(costs[0] == costs[1] && costs[0].0 == LOOK && costs[0].1 < LOOK, "{costs:?}");
}

#[tokio::test]
async fn idle_waste_is_examined_once_more_when_space_runs_short() {
    let bench = Bench::sized(Sizes { disk: 32 << 20, ..Sizes::default() }).await;
    let (ino, _) = whole(&bench, "wasteful", 1 << 20).await;
    bench.truncate(ino, 800 << 10).await.expect("truncate");
    bench.vfs.wait_durable().await.expect("durable");
    let survey = Survey { next: None, last: Some((bench.clock.elapsed(), 1 << 20)) };
    let mut compactor = Compactor { survey, ..Compactor::default() };
    assert!(rows_scanned(&bench, &mut compactor, 2).await > 0);
    assert_eq!(bench.vfs.stats().compaction.windows, 0, "there is plenty of space");
    for n in 0..26 {
        whole(&bench, &n.to_string(), 1 << 20).await;
    }
    assert_eq!(bench.vfs.compaction.need(), Need::Some);
    rows_scanned(&bench, &mut compactor, 1).await;
    assert_eq!(bench.vfs.stats().compaction.windows, 1);
    assert_eq!(rows_scanned(&bench, &mut compactor, 10).await, 0);
}
