//! Tests of changes whose callers are interrupted or killed.

use std::sync::Arc;
use std::time::Duration;

use meta_client::CallError;
use namespace::{Command, FallocateMode, NewKind, SetAttr};
use tokio::task::JoinHandle;
use types::{Errno, Ino};

use super::bench::{Bench, Sizes};
use crate::{Op, Outcome, ReadFlags, WriteFlags};

const MIB: u64 = 1 << 20;

/// An operation that still waits after this many yields is considered blocked.
const TURNS: usize = 2000;

type Running = JoinHandle<Result<Outcome, Errno>>;

fn truncate(ino: Ino, size: u64) -> Op {
    let set = SetAttr { size: Some(size), ..SetAttr::default() };
    Op::SetAttr { ino, set, kill_priv: false }
}

impl Bench {
    /// Spawns an operation as a task, and also returns its request ID.
    fn start(&self, op: Op) -> (u64, Running) {
        let (ctx, vfs) = (self.ctx(0), Arc::clone(&self.vfs));
        (ctx.unique, tokio::spawn(async move { vfs.handle(op, ctx).await }))
    }

    /// Spawns an operation, and lets it run until it is blocked.
    pub(super) async fn start_and_wait(&self, op: Op) -> (u64, Running) {
        let (unique, running) = self.start(op);
        for _ in 0..TURNS {
            tokio::task::yield_now().await;
        }
        assert!(!running.is_finished(), "it does not wait");
        (unique, running)
    }

    /// A file whose data is in extents, so that only the service can truncate it.
    async fn large_file(&self) -> (Ino, crate::Handle) {
        let (ino, handle) = self.create("file").await;
        self.write(ino, handle, 0, &vec![1; 100_000]).await.expect("write");
        self.fsync(ino, handle).await.expect("fsync");
        (ino, handle)
    }
}

async fn end(running: Running) -> Result<Outcome, Errno> {
    running.await.expect("no panic")
}

#[tokio::test]
async fn a_change_that_has_not_begun_is_left_undone() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.large_file().await;
    bench.service.silent.send_replace(true);
    let (_, first) = bench.start_and_wait(truncate(ino, 50_000)).await;
    let write = Op::Write { ino, handle, offset: 200_000, data: vec![2; 10], flags: WriteFlags::default() };
    let allocate = Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset: 0, len: MIB };
    let mut others = Vec::new();
    for op in [truncate(ino, 10), write, allocate] {
        let (unique, running) = bench.start_and_wait(op.clone()).await;
        assert_eq!(bench.vfs.interrupt(unique, false), Some(Err(Errno::EINTR)), "{op:?}");
        others.push((unique, running, op));
    }
    bench.service.silent.send_replace(false);
    end(first).await.expect("the first goes on");
    for (unique, running, op) in others {
        assert_eq!(end(running).await, Err(Errno::EINTR), "{op:?}");
        assert_eq!(bench.vfs.interrupt(unique, true), None, "it is over");
    }
    assert_eq!(bench.attr(ino).await.size, 50_000);
    assert_eq!(bench.vfs.stats().dirty_bytes, 0);
}

#[tokio::test]
async fn a_write_that_waits_for_room_ends_when_its_caller_is_gone() {
    let bench = Bench::sized(Sizes { arena: MIB, ..Sizes::default() }).await;
    let (ino, handle) = bench.create("file").await;
    let mut accepted = 0;
    // The flusher does not run.
    let unique = loop {
        let op = Op::Write {
            ino,
            handle,
            offset: accepted << 16,
            data: vec![1; 1 << 16],
            flags: WriteFlags::default(),
        };
        let (unique, write) = bench.start(op);
        for _ in 0..TURNS {
            tokio::task::yield_now().await;
        }
        if write.is_finished() {
            assert_eq!(end(write).await, Ok(Outcome::Written(1 << 16)));
            accepted += 1;
            continue;
        }
        assert_eq!(bench.vfs.changes.has_begun(unique), Some(false));
        assert_eq!(bench.vfs.interrupt(unique, false), Some(Err(Errno::EINTR)));
        assert_eq!(end(write).await, Err(Errno::EINTR));
        break unique;
    };
    assert!(accepted > 0 && bench.arena.find_unique(unique).is_none());
    assert_eq!(bench.vfs.changes.has_begun(unique), None);
    assert_eq!(bench.vfs.stats().dirty_bytes, accepted << 16);
    bench.vfs.flush_everything().await.expect("stored");
    assert_eq!(bench.attr(ino).await.size, accepted << 16);
}

#[tokio::test]
async fn the_killed_caller_of_a_truncate_is_answered_early_and_others_wait_for_it() {
    for size in [0, 50_000] {
        let bench = Bench::new().await;
        let (ino, handle) = bench.large_file().await;
        if size == 0 {
            // The truncation also discards writes that are only buffered.
            bench.write(ino, handle, 200_000, &[2; 100]).await.expect("write");
        }
        bench.service.silent.send_replace(true);
        let (unique, running) = bench.start_and_wait(truncate(ino, size)).await;
        assert_eq!(bench.vfs.interrupt(unique, false), None, "it is not killed, and has begun");
        match bench.vfs.interrupt(unique, true) {
            Some(Ok(Outcome::Attr { attr, ttl: Duration::ZERO })) => assert_eq!(attr.size, size),
            other => panic!("{other:?}"),
        }
        let (_, look) = bench.start_and_wait(Op::GetAttr { ino }).await;
        let (_, read) = bench
            .start_and_wait(Op::Read { ino, handle, offset: 0, len: 300_000, flags: ReadFlags::default() })
            .await;
        bench.service.silent.send_replace(false);
        match end(look).await {
            Ok(Outcome::Attr { attr, .. }) => assert_eq!(attr.size, size),
            other => panic!("{other:?}"),
        }
        assert_eq!(end(read).await, Ok(Outcome::Bytes(vec![1; size as usize])));
        assert!(matches!(end(running).await, Ok(Outcome::Attr { attr, .. }) if attr.size == size));
        assert_eq!(bench.write(ino, handle, size, &[3; 10]).await, Ok(10));
        assert_eq!(bench.attr(ino).await.size, size + 10);
        assert_eq!(bench.read(ino, handle, size, 100).await, Ok(vec![3; 10]));
        bench.vfs.flush_everything().await.expect("stored");
        bench.service.check(bench.volume);
    }
}

#[tokio::test]
async fn a_service_that_refuses_changes_keeps_those_that_were_answered() {
    for is_told in [false, true] {
        let bench = Bench::new().await;
        let (ino, _) = bench.large_file().await;
        bench.service.silent.send_replace(true);
        bench.make(Ino::ROOT, "before", NewKind::Fifo).await;
        let (_, sync) = bench
            .start_and_wait(Op::FsyncDir { ino: Ino::ROOT, handle: crate::Handle(0), data_only: false })
            .await;
        let (unique, running) = bench.start_and_wait(truncate(ino, 0)).await;
        assert!(!is_told || matches!(bench.vfs.interrupt(unique, true), Some(Ok(_))));
        bench.service.refuse(Some(CallError::ReadOnly("no space".into())));
        bench.service.silent.send_replace(false);
        end(sync).await.expect("what was sent before is taken");
        if is_told {
            for _ in 0..TURNS {
                tokio::task::yield_now().await;
            }
            assert!(!running.is_finished(), "it was taken back");
            bench.service.refuse(None);
            end(running).await.expect("it is done at last");
        } else {
            assert_eq!(end(running).await, Err(Errno::ENOSPC));
            bench.service.refuse(None);
        }
        assert_eq!(bench.attr(ino).await.size, if is_told { 0 } else { 100_000 });
    }
}

#[tokio::test]
async fn what_a_killed_caller_was_told_is_true_for_the_next_engine() {
    for size in [0, 50_000] {
        let bench = Bench::new().await;
        let (ino, handle) = bench.large_file().await;
        bench.write(ino, handle, 200_000, &[2; 100]).await.expect("write");
        if size > 0 {
            bench.fsync(ino, handle).await.expect("fsync");
        }
        bench.service.silent.send_replace(true);
        let (unique, running) = bench.start_and_wait(truncate(ino, size)).await;
        assert!(matches!(bench.vfs.interrupt(unique, true), Some(Ok(_))));
        running.abort();
        assert!(running.await.expect_err("it is ended").is_cancelled());
        bench.service.silent.send_replace(false);
        let (bench, _) = bench.taken_over().await;
        assert_eq!(bench.attr(ino).await.size, size);
    }
}

#[tokio::test]
async fn a_file_is_as_long_as_a_killed_caller_was_told_though_its_space_is_refused() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.large_file().await;
    // Lower the limit without the mount knowing.
    bench.service.order(Command::SetLimit { volume: bench.volume, limit: 200_000 });
    bench.service.silent.send_replace(true);
    let allocate = Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset: 0, len: MIB };
    let (unique, running) = bench.start_and_wait(allocate).await;
    assert_eq!(bench.vfs.interrupt(unique, true), Some(Ok(Outcome::Done)));
    bench.service.silent.send_replace(false);
    assert_eq!(end(running).await, Err(Errno::ENOSPC));
    // The kernel appends where it believes the end to be.
    assert_eq!(bench.attr(ino).await.size, MIB);
}
