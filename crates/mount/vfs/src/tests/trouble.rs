//! Tests with full disks, failing disks, and a service that stops.

use std::time::Duration;

use meta_client::CallError;
use namespace::{Answer, Command, FallocateMode, NewKind, Query, Reply};
use types::{Errno, Ino};

use super::bench::{Bench, READ_WRITE, Sizes};
use crate::{Op, Outcome};

const MIB: u64 = 1 << 20;

#[tokio::test]
async fn a_write_that_does_not_fit_says_so_at_once_and_none_fails_late() {
    let bench = Bench::sized(Sizes { limit: 2 * MIB, ..Sizes::default() }).await;
    let (ino, handle) = bench.create("file").await;
    let mut written = 0;
    let refused = loop {
        match bench.write(ino, handle, written, &vec![1; 100_000]).await {
            Ok(bytes) => written += u64::from(bytes),
            Err(errno) => break errno,
        }
    };
    assert_eq!(refused, Errno::ENOSPC);
    assert!((2 * MIB - 200_000..=2 * MIB).contains(&written), "{written}");
    bench.fsync(ino, handle).await.expect("what was accepted fits");
    assert_eq!(bench.write(ino, handle, 0, &vec![2; 500_000]).await, Ok(500_000), "overwriting adds nothing");
    bench.fsync(ino, handle).await.expect("fsync");
    let allocate = |offset, len| Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset, len };
    assert_eq!(bench.run(allocate(written, MIB)).await, Err(Errno::ENOSPC));
    assert_eq!(bench.run(allocate(0, 500_000)).await, Ok(Outcome::Done));
    let Ok(Outcome::StatFs(space)) = bench.run(Op::StatFs { ino: Ino::ROOT }).await else { panic!("statfs") };
    assert_eq!(space.blocks, 2 * MIB / 4096);
    assert!(space.free < 100, "{space:?}");
    bench.truncate(ino, 0).await.expect("truncate");
    assert_eq!(bench.write(ino, handle, 0, &vec![3; 1_500_000]).await, Ok(1_500_000), "there is room again");
    bench.fsync(ino, handle).await.expect("fsync");
}

#[tokio::test]
async fn statfs_counts_what_was_only_accepted() {
    let bench = Bench::sized(Sizes { limit: 512 * MIB, ..Sizes::default() }).await;
    let free = async || match bench.run(Op::StatFs { ino: Ino::ROOT }).await {
        Ok(Outcome::StatFs(space)) => space.free,
        other => panic!("{other:?}"),
    };
    let before = free().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &vec![1; 409_600]).await.expect("write");
    assert_eq!(before - free().await, 100);
    bench.fsync(ino, handle).await.expect("fsync");
    assert!(before - free().await >= 100);
}

#[tokio::test]
async fn statfs_counts_no_removed_file_although_its_space_is_still_to_be_reclaimed() {
    let bench = Bench::new().await;
    let look = async || match bench.run(Op::StatFs { ino: Ino::ROOT }).await {
        Ok(Outcome::StatFs(space)) => (space.free, space.files - space.files_free),
        other => panic!("{other:?}"),
    };
    let (before, files) = look().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &vec![1; 8 << 20]).await.expect("write");
    bench.fsync(ino, handle).await.expect("fsync");
    bench.release(ino, handle).await;
    let there = look().await;
    assert!(before - there.0 >= 2048 && there.1 == files + 1);
    bench.unlink(Ino::ROOT, "file").await.expect("unlink");
    bench.forget(ino, 1).await;
    let (removed, Answer::Volume(volume)) =
        (look().await, bench.service.query(&Query::Volume { volume: bench.volume }))
    else {
        panic!("no volume")
    };
    assert_eq!(volume.leaving, 8 << 20, "nothing is reclaimed yet, or this test shows nothing");
    assert!(before - removed.0 <= 16, "{before} blocks were free, and {} are", removed.0);
    assert_eq!(removed.1, files, "nor does it count as a file");
}

#[tokio::test]
async fn a_disk_that_is_full_refuses_writes() {
    let bench = Bench::sized(Sizes { disk: 8 * MIB, ..Sizes::default() }).await;
    let (ino, handle) = bench.create("file").await;
    let mut at = 0;
    while bench.write(ino, handle, at, &vec![1; 100_000]).await.is_ok() {
        at += 100_000;
        assert!(at < 8 * MIB);
    }
    assert!(at > 4 * MIB, "{at}");
    bench.fsync(ino, handle).await.expect("what was accepted fits");
}

#[tokio::test]
async fn a_failed_flush_is_told_and_tried_again() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.store.set_broken(true);
    bench.write(ino, handle, 0, &[5; 10_000]).await.expect("it is in the arena");
    assert_eq!(bench.fsync(ino, handle).await, Err(Errno::EIO));
    assert_eq!(bench.run(Op::Flush { ino, handle, owner: 0 }).await, Err(Errno::EIO), "close tells too");
    assert_eq!(bench.read(ino, handle, 0, 3).await.expect("read"), [5; 3]);
    assert_eq!(bench.attr(ino).await.size, 10_000);
    bench.release(ino, handle).await;
    bench.forget(ino, 1).await;
    bench.store.set_broken(false);
    bench.clock.advance(Duration::from_secs(60));
    bench.vfs.run_flusher(std::future::ready(())).await;
    assert_eq!((bench.arena.record_count(), bench.nodes()), (0, 0));
    let handle = bench.open(ino).await;
    assert_eq!(bench.read(ino, handle, 9_999, 3).await.expect("read"), [5; 1]);
    assert_eq!(bench.fsync(ino, handle).await, Ok(()), "nothing was lost");
}

#[tokio::test]
async fn a_failed_flush_is_not_tried_at_every_turn() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.store.set_broken(true);
    bench.write(ino, handle, 0, &[5; 10_000]).await.expect("write");
    bench.clock.advance(Duration::from_secs(2));
    for _ in 0..20 {
        bench.vfs.run_flusher(std::future::ready(())).await;
    }
    assert_eq!(bench.vfs.stats().flush_failures, 1);
    bench.clock.advance(Duration::from_secs(2));
    bench.vfs.run_flusher(std::future::ready(())).await;
    assert_eq!(bench.vfs.stats().flush_failures, 2);
}

#[tokio::test]
async fn lost_data_is_told_once_to_each_that_has_the_file_open() {
    let bench = Bench::new().await;
    let (ino, one) = bench.create("file").await;
    let two = bench.open(ino).await;
    bench.write(ino, one, 0, b"doomed").await.expect("write");
    bench.service.refuse(Some(CallError::Stopped("its log is lost".into())));
    bench.clock.advance(Duration::from_secs(2));
    bench.vfs.run_flusher(std::future::ready(())).await;
    assert_eq!(bench.arena.record_count(), 0, "committed, as far as the mount knows");
    assert_eq!(bench.vfs.wait_durable().await, Err(Errno::EIO));
    bench.vfs.run_flusher(std::future::ready(())).await;
    assert_eq!(bench.vfs.stats().lost, 1);
    assert_eq!(bench.arena.late_error(ino).count, 1);
    assert_eq!(bench.run(Op::Flush { ino, handle: two, owner: 0 }).await, Err(Errno::EIO));
    assert_eq!(bench.fsync(ino, one).await, Err(Errno::EIO));
    assert_eq!(
        bench.run(Op::Flush { ino, handle: one, owner: 0 }).await,
        Ok(Outcome::Done),
        "fsync has told"
    );
    assert_eq!(bench.write(ino, one, 0, b"x").await, Err(Errno::EIO));
    assert_eq!(bench.unlink(Ino::ROOT, "file").await, Err(Errno::EIO));
}

#[tokio::test]
async fn what_the_close_of_a_copy_was_told_is_told_by_fsync() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.arena.raise_late_error(ino, Errno::EIO).expect("raised");
    // Close twice, as happens when a child process inherits a copy of the descriptor.
    for _ in 0..2 {
        assert_eq!(bench.run(Op::Flush { ino, handle, owner: 0 }).await, Err(Errno::EIO));
    }
    assert_eq!(bench.fsync(ino, handle).await, Err(Errno::EIO));
    assert_eq!(bench.fsync(ino, handle).await, Ok(()), "once");
    assert_eq!(bench.run(Op::Flush { ino, handle, owner: 0 }).await, Ok(Outcome::Done));
}

#[tokio::test]
async fn a_client_that_lost_its_volume_tells_each_that_has_unsynced_writes() {
    let bench = Bench::new().await;
    let (ino, one) = bench.create("file").await;
    let (two, three) = (bench.open(ino).await, bench.open(ino).await);
    let (other, quiet) = bench.create("synced").await;
    bench.write(other, quiet, 0, &[1; 10_000]).await.expect("write");
    bench.fsync(other, quiet).await.expect("fsync");
    bench.write(ino, one, 0, &[1; 10_000]).await.expect("write");
    // Close the session, as the metadata service does when another node takes over the volume.
    let session = bench.vfs.volume.session.info().session;
    bench.service.order(Command::CloseSession { volume: bench.volume, session });
    let close = async |ino, handle| bench.run(Op::Flush { ino, handle, owner: 0 }).await.map(|_| ());
    for _ in 0..2 {
        assert_eq!(bench.fsync(ino, one).await, Err(Errno::EIO), "it never says that something is durable");
    }
    assert_eq!(close(ino, one).await, Ok(()), "fsync has told");
    assert_eq!(close(ino, two).await, Err(Errno::EIO));
    assert_eq!(bench.fsync(ino, three).await, Err(Errno::EIO));
    assert_eq!(close(other, quiet).await, Ok(()), "nothing of it is lost");
    assert_eq!(bench.write(other, quiet, 0, b"x").await, Err(Errno::EIO));
    assert_eq!(bench.fsync(other, quiet).await, Err(Errno::EIO));
    let late = bench.open(ino).await;
    assert_eq!(close(ino, late).await, Ok(()), "it was opened after the loss");
}

#[tokio::test]
async fn a_service_that_does_not_answer_is_a_pause() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, b"data").await.expect("write");
    bench.service.refuse(Some(CallError::Lost("there is no connection".into())));
    let comes_back = async {
        while bench.service.refused() < 40 {
            tokio::task::yield_now().await;
        }
        bench.service.refuse(None);
    };
    let list = bench.run(Op::ListXattr { ino: Ino::ROOT });
    let (synced, listed, ()) = tokio::join!(bench.fsync(ino, handle), list, comes_back);
    assert_eq!(synced, Ok(()));
    assert!(listed.is_ok(), "{listed:?}");
    bench.write(ino, handle, 0, b"more").await.expect("the mount goes on");
    assert_eq!(bench.fsync(ino, handle).await, Ok(()));
}

#[tokio::test]
async fn statfs_reports_the_last_known_figures_during_an_outage() {
    let bench = Bench::sized(Sizes { limit: 2 * MIB, ..Sizes::default() }).await;
    bench.vfs.learn_size().await;
    bench.service.refuse(Some(CallError::Lost("there is no connection".into())));
    let statfs = crate::Filesystem::handle(bench.vfs.clone(), Op::StatFs { ino: Ino::ROOT }, bench.ctx(0));
    let answer = tokio::time::timeout(Duration::from_secs(5), statfs).await.expect("statfs hangs");
    let Ok(Outcome::StatFs(space)) = answer else { panic!("{answer:?}") };
    assert_eq!(space.blocks, 2 * MIB / 4096);
}

#[tokio::test]
async fn a_service_that_is_full_is_enospc_until_it_is_not() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, b"data").await.expect("write");
    bench.service.refuse(Some(CallError::ReadOnly("full".into())));
    assert_eq!(bench.fsync(ino, handle).await, Err(Errno::ENOSPC));
    let make = Op::Create {
        parent: Ino::ROOT,
        name: b"x".to_vec(),
        kind: NewKind::Directory,
        mode: 0o700,
        umask: 0,
        open: None,
    };
    assert_eq!(bench.run(make.clone()).await, Err(Errno::ENOSPC));
    bench.service.refuse(None);
    assert_eq!(bench.fsync(ino, handle).await, Ok(()));
    assert!(bench.run(make).await.is_ok());
}

#[tokio::test]
async fn a_write_waits_for_a_full_arena_and_goes_on() {
    let bench = Bench::sized(Sizes { arena: MIB, ..Sizes::default() }).await;
    let (ino, handle) = bench.create("file").await;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let vfs = std::sync::Arc::clone(&bench.vfs);
    let flusher = tokio::spawn(async move {
        vfs.run_flusher(async { drop(stopped.await) }).await;
    });
    bench.service.slow.store(true, std::sync::atomic::Ordering::Relaxed);
    for n in 0..100 {
        assert_eq!(bench.write(ino, handle, n * 100_000, &vec![n as u8; 100_000]).await, Ok(100_000));
    }
    drop(stop);
    flusher.await.expect("the flusher");
    for n in 0..100 {
        assert_eq!(bench.read(ino, handle, n * 100_000, 2).await.expect("read"), [n as u8; 2]);
    }
}

#[tokio::test]
async fn a_write_to_a_full_arena_fails_when_nothing_can_be_flushed() {
    let bench = Bench::sized(Sizes { arena: MIB, ..Sizes::default() }).await;
    let (ino, handle) = bench.create("file").await;
    bench.store.set_broken(true);
    let vfs = std::sync::Arc::clone(&bench.vfs);
    let flusher = tokio::spawn(async move { vfs.run_flusher(std::future::pending()).await });
    bench.service.slow.store(true, std::sync::atomic::Ordering::Relaxed);
    let mut written = 0;
    let refused = loop {
        match bench.write(ino, handle, written, &vec![1; 100_000]).await {
            Ok(bytes) => written += u64::from(bytes),
            Err(errno) => break errno,
        }
    };
    flusher.abort();
    assert_eq!(refused, Errno::EIO);
    assert!(written > 0);
    let reopened = bench.open_as(ino, READ_WRITE).await;
    assert_eq!(bench.read(ino, reopened, 0, 1).await.expect("read"), [1], "what was accepted still shows");
}

#[tokio::test]
async fn after_the_end_of_writes_none_is_accepted_and_those_before_are_stored() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &[5; 10_000]).await.expect("it is in the arena");
    bench.vfs.end_writes();
    assert_eq!(bench.write(ino, handle, 10_000, &[6; 100]).await, Err(Errno::EIO));
    bench.vfs.flush_everything().await.expect("stored");
    assert_eq!((bench.vfs.stats().dirty_bytes, bench.attr(ino).await.size), (0, 10_000));
}

#[tokio::test]
async fn only_of_a_file_that_is_gone_are_refused_writes_thrown_away() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &[1; 100_000]).await.expect("write");
    bench.fsync(ino, handle).await.expect("fsync");
    bench.write(ino, handle, 0, &[2; 100_000]).await.expect("write");
    // Make the service refuse the next extents with `ESTALE`, the same errno as for a deleted file.
    let session = bench.vfs.volume.session.info().session;
    let wait_durable = Command::Settle { volume: bench.volume, session, settled: 1000 };
    assert_eq!(bench.service.order(wait_durable), Reply::Done);
    assert_eq!(bench.fsync(ino, handle).await, Err(Errno::EIO));
    assert_eq!(bench.read(ino, handle, 0, 100_000).await, Ok(vec![2; 100_000]));
}

/// The kernel forgets a removed file shortly after the removal, and only then is its space freed.
#[tokio::test]
async fn a_write_waits_for_the_space_of_a_file_that_was_just_removed() {
    let bench = Bench::sized(Sizes { limit: 2 * MIB, ..Sizes::default() }).await;
    let (old, old_handle) = bench.create("old").await;
    bench.write(old, old_handle, 0, &vec![1; 1_900_000]).await.expect("write");
    bench.fsync(old, old_handle).await.expect("fsync");
    bench.release(old, old_handle).await;
    let (ino, handle) = bench.create("new").await;
    bench.unlink(Ino::ROOT, "old").await.expect("unlink");
    // Delay the service's replies, so that other tasks run while the write waits.
    bench.service.slow.store(true, std::sync::atomic::Ordering::Relaxed);
    let comes_back = async {
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        bench.forget(old, 1).await;
        bench.vfs.volume.session.sync().await.expect("sync");
        let reclaim = Command::Reclaim { volume: bench.volume, steps: 1000 };
        while let Reply::Left(1..) = bench.service.order(reclaim.clone()) {}
    };
    let data = vec![2; 1_500_000];
    let (written, ()) = tokio::join!(bench.write(ino, handle, 0, &data), comes_back);
    assert_eq!(written, Ok(1_500_000));
}
