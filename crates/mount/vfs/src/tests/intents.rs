//! The intent log. `sim --component intents` mixes these cases at random.

use std::sync::Arc;

use meta_client::CallError;
use namespace::{Answer, SetAttr, SetTime};
use types::{Dseq, Errno, Ino, Nanos};

use super::bench::{Bench, READ_WRITE};
use crate::{Handle, Op, OpenFlags, Outcome};

const PAGE: usize = 4096;

/// A file whose first pages were written and synced one by one. Page N is filled with the byte N.
async fn logged_file(bench: &Bench, name: &str, pages: u8) -> (Ino, Handle) {
    let (ino, handle) = bench.create(name).await;
    for page in (1..=pages).rev() {
        bench.write(ino, handle, u64::from(page) * PAGE as u64, &[page; PAGE]).await.expect("write");
        bench.fsync(ino, handle).await.expect("fsync");
    }
    (ino, handle)
}

async fn assert_pages(bench: &Bench, ino: Ino, pages: u8) {
    let expected: Vec<u8> = (0..=pages).flat_map(|page| [page; PAGE]).collect();
    let read = bench.read(ino, bench.open(ino).await, 0, 2 << 20).await.expect("read");
    assert!(read == expected, "{} bytes that are not the {pages} synced pages", read.len());
    bench.service.check(bench.volume);
}

#[tokio::test]
async fn a_small_sync_is_one_command_and_survives_power_cuts_without_the_disks() {
    let mut bench = Bench::with_intents().await;
    let (ino, _) = logged_file(&bench, "file", 3).await;
    let calls = ["GrantWrite", "Intent", "Commit"].map(|kind| bench.service.calls(kind));
    assert_eq!((calls, bench.store.fragments()), ([0, 3, 0], 0));
    bench.store.set_broken(true);
    for _ in 0..3 {
        bench.power_cut().await;
        assert_pages(&bench, ino, 3).await;
    }
    bench.store.set_broken(false);
    bench.vfs.flush_everything().await.expect("flushed");
    assert_eq!(bench.vfs.stats().intent_bytes, 0);
    bench.power_cut().await;
    assert_eq!(bench.arena.record_count(), 0, "the commit has deleted the intents");
    assert_pages(&bench, ino, 3).await;
}

#[tokio::test]
async fn an_encrypted_volume_logs_only_ciphertext_and_replays_it() {
    let bench = Bench::encrypted(true).await;
    let (ino, _) = logged_file(&bench, "file", 3).await;
    assert_eq!(
        (bench.service.calls("Intent"), bench.service.calls("Commit"), bench.store.fragments()),
        (3, 0, 0)
    );
    let Answer::Rows(rows) = bench.service.query(&namespace::rows_of_intents(bench.volume, ino, Dseq(0)))
    else {
        panic!("no rows")
    };
    let has_plaintext = |row: &[u8]| (1..=3).any(|page| row.windows(16).any(|bytes| bytes == [page; 16]));
    assert!(rows.len() == 3 && !rows.iter().any(|(_, row)| has_plaintext(row)));
    let (mut bench, _) = bench.taken_over().await;
    assert_pages(&bench, ino, 3).await;
    bench.power_cut().await;
    assert_pages(&bench, ino, 3).await;
    bench.vfs.flush_everything().await.expect("flushed");
    bench.power_cut().await;
    assert_eq!(bench.arena.record_count(), 0);
    assert_pages(&bench, ino, 3).await;
}

#[tokio::test]
async fn a_corrupt_intent_costs_only_its_file_which_can_be_deleted() {
    let undecodable: fn(&mut Vec<u8>) = |value| value.truncate(20);
    let unauthentic: fn(&mut Vec<u8>) = |value| *value.last_mut().expect("a byte") ^= 1;
    let benches = [Bench::with_intents().await, Bench::encrypted(true).await];
    for (mut bench, change) in benches.into_iter().zip([undecodable, unauthentic]) {
        let (bad, good) = (logged_file(&bench, "bad", 2).await.0, logged_file(&bench, "good", 2).await.0);
        let intents = namespace::rows_of_intents(bench.volume, bad, Dseq(0));
        let Answer::Rows(rows) = bench.service.query(&intents) else { panic!("no rows") };
        bench.service.corrupt(&rows[1].0, change);
        bench.power_cut().await;
        let (mut bench, _) = bench.taken_over().await;

        assert_eq!(bench.run(Op::Open { ino: bad, flags: READ_WRITE }).await, Err(Errno::EIO));
        assert_eq!(bench.truncate(bad, 0).await, Err(Errno::EIO));
        bench.unlink(Ino::ROOT, "bad").await.expect("unlink");
        bench.fsync(good, bench.open(good).await).await.expect("fsync");
        bench.vfs.flush_everything().await.expect("flushed");
        bench.power_cut().await;
        assert_eq!(bench.service.query(&intents), Answer::Rows(Vec::new()));
        assert_pages(&bench, good, 2).await;
    }
}

#[tokio::test]
async fn an_encrypted_volume_logs_nothing_while_an_older_client_runs() {
    let bench = Bench::encrypted(false).await;
    logged_file(&bench, "file", 2).await;
    assert_eq!((bench.service.calls("Intent"), bench.service.calls("Commit")), (0, 2));
}

#[tokio::test]
async fn a_synchronous_write_is_logged_and_a_large_or_inline_one_is_flushed() {
    let bench = Bench::with_intents().await;
    let (ino, _) = bench.create("file").await;
    let handle = bench.open_as(ino, OpenFlags { sync: true, ..READ_WRITE }).await;
    let mut calls = Vec::new();
    for len in [PAGE, 32 << 10, 128 << 10] {
        bench.write(ino, handle, 0, &vec![1; len]).await.expect("write");
        calls.push((bench.service.calls("Intent"), bench.service.calls("Commit")));
    }
    assert_eq!(calls, [(0, 1), (1, 1), (1, 2)]);
}

#[tokio::test]
async fn a_sync_does_not_wait_for_a_flush_that_has_sealed_but_not_committed() {
    let mut bench = Bench::with_intents().await;
    let (ino, handle) = logged_file(&bench, "file", 1).await;
    bench.vfs.flush_everything().await.expect("flushed");
    bench.write(ino, handle, 2 * PAGE as u64, &[2; PAGE]).await.expect("write");
    bench.service.thinks.send_replace(true);
    let vfs = Arc::clone(&bench.vfs);
    let flush = tokio::spawn(async move { vfs.flush_everything().await });
    while bench.store.fragments() < 2 {
        tokio::task::yield_now().await;
    }
    bench.fsync(ino, handle).await.expect("fsync");
    assert_eq!((bench.service.calls("Commit"), flush.is_finished()), (1, false));
    flush.abort();
    bench.service.thinks.send_replace(false);
    bench.power_cut().await;
    assert_pages(&bench, ino, 2).await;
}

#[tokio::test]
async fn a_replay_keeps_an_mtime_that_was_set_after_the_sync() {
    let mut bench = Bench::with_intents().await;
    let (ino, _) = logged_file(&bench, "file", 1).await;
    bench.set(ino, SetAttr { mtime: Some(SetTime::To(Nanos(5))), ..SetAttr::default() }).await.expect("set");
    bench.vfs.wait_durable().await.expect("durable");
    bench.power_cut().await;
    assert_eq!(bench.attr(ino).await.mtime, Nanos(5));
    assert_pages(&bench, ino, 1).await;
}

#[tokio::test]
async fn a_full_log_falls_back_to_flushes_and_fits_the_smallest_arena() {
    let mut bench = Bench::with_intents().await;
    let (first, _) = logged_file(&bench, "first", 251).await;
    assert_eq!((bench.service.calls("Commit"), bench.vfs.intents.due()), (0, vec![first]));
    let (second, _) = logged_file(&bench, "second", 186).await;
    assert_eq!(bench.service.calls("Commit"), 0);
    let (third, _) = logged_file(&bench, "third", 1).await;
    assert_eq!(bench.service.calls("Commit"), 1, "the log is full");
    bench.sizes.arena = 2 << 20;
    bench.power_cut().await;
    assert_eq!(bench.service.calls("Commit"), 1, "the replay needs no flush");
    for (ino, pages) in [(first, 251), (second, 186), (third, 1)] {
        assert_pages(&bench, ino, pages).await;
    }
}

#[tokio::test]
async fn a_replay_that_exceeds_the_arena_flushes_on_its_way() {
    let mut bench = Bench::with_intents().await;
    let (ino, _) = logged_file(&bench, "file", 50).await;
    bench.sizes.arena = 128 << 10;
    bench.power_cut().await;
    assert!(bench.service.calls("Commit") > 0);
    assert_pages(&bench, ino, 50).await;
}

#[tokio::test]
async fn a_volume_that_has_become_too_small_still_replays() {
    let mut bench = Bench::with_intents().await;
    let (ino, handle) = logged_file(&bench, "file", 8).await;
    bench.service.order(namespace::Command::SetLimit { volume: bench.volume, limit: PAGE as u64 });
    bench.power_cut().await;
    assert_eq!(bench.write(ino, handle, 1 << 20, &[1]).await, Err(Errno::ENOSPC));
    bench.power_cut().await;
    assert_pages(&bench, ino, 8).await;
}

#[tokio::test]
async fn the_next_engine_replays_nothing_twice_and_logs_again_after_a_flush() {
    let bench = Bench::with_intents().await;
    let (ino, handle) = logged_file(&bench, "file", 2).await;
    let (mut bench, _) = bench.taken_over().await;
    assert_eq!(bench.arena.record_count(), 2);
    for page in [3, 4] {
        bench.write(ino, handle, u64::from(page) * PAGE as u64, &[page; PAGE]).await.expect("write");
        bench.fsync(ino, handle).await.expect("fsync");
    }
    assert_eq!((bench.service.calls("Commit"), bench.service.calls("Intent")), (1, 3));
    bench.power_cut().await;
    assert_pages(&bench, ino, 4).await;
}

#[tokio::test]
async fn only_a_file_that_this_mount_created_at_level_1_needs_no_grant() {
    for (mut bench, grants) in [(Bench::new().await, 1), (Bench::with_intents().await, 0)] {
        let (ino, handle) = logged_file(&bench, "file", 1).await;
        bench.vfs.flush_everything().await.expect("flushed");
        assert_eq!(bench.service.calls("GrantWrite"), grants);
        // The next session numbers its writes from 1 again, so it must not use the same grant.
        bench.power_cut().await;
        bench.write(ino, handle, 2 * PAGE as u64, &[2; PAGE]).await.expect("write");
        bench.vfs.flush_everything().await.expect("flushed");
        assert_eq!(bench.service.calls("GrantWrite"), grants + 1);
        assert_pages(&bench, ino, 2).await;
    }
}

#[tokio::test]
async fn logged_writes_are_not_reported_as_lost_with_the_session() {
    let mut bench = Bench::with_intents().await;
    let (committed, _) = logged_file(&bench, "committed", 2).await;
    let (logged, _) = logged_file(&bench, "logged", 2).await;
    let (doomed, handle) = logged_file(&bench, "doomed", 2).await;
    assert!(!bench.vfs.has_unlogged_writes());
    bench.write(doomed, handle, 0, &[9; PAGE]).await.expect("write");
    assert!(bench.vfs.has_unlogged_writes());

    bench.service.refuse(Some(CallError::Stopped("its log is lost".into())));
    bench.vfs.flush_node(&bench.vfs.node(committed)).await.expect("committed, as far as the mount knows");
    assert_eq!(bench.vfs.wait_durable().await, Err(Errno::EIO));
    bench.vfs.run_flusher(std::future::ready(())).await;
    let errors = [committed, logged, doomed].map(|ino| bench.arena.late_error(ino).count);
    assert_eq!((errors, bench.vfs.stats().lost), ([0, 0, 1], 1));

    bench.service.refuse(None);
    bench.power_cut().await;
    assert!(!bench.vfs.has_unlogged_writes(), "replayed writes are still in the log");
    for ino in [committed, logged, doomed] {
        assert_pages(&bench, ino, 2).await;
    }
}

#[tokio::test]
async fn close_reports_a_failed_flush_only_if_a_write_is_not_logged() {
    let bench = Bench::with_intents().await;
    let (ino, handle) = logged_file(&bench, "file", 2).await;
    bench.store.set_broken(true);
    let failed = bench.vfs.flush_everything().await.expect_err("the disk is broken");
    assert_eq!(bench.run(Op::Flush { ino, handle, owner: 0 }).await, Ok(Outcome::Done));
    bench.write(ino, handle, 0, &[9; PAGE]).await.expect("write");
    assert_eq!(bench.run(Op::Flush { ino, handle, owner: 0 }).await, Err(failed.errno));
}
