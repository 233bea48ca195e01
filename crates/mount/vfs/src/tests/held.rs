//! Requests that wait because the mount cannot store earlier changes, or has no lease. Time is paused.

use std::sync::Arc;
use std::time::Duration;

use extents::memory::MemoryStore;
use meta_client::{CallError, SessionError};
use namespace::{Command, NewKind};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use types::{Errno, Ino};

use super::bench::Bench;
use crate::flusher::files_at_once;
use crate::{Filesystem, Handle, HoldReason, Op, Outcome, ReadFlags, WriteFlags, since_boot};

type Call = JoinHandle<Result<Outcome, Errno>>;

const MOMENT: Duration = Duration::from_millis(100);

/// Longer than any stall takes to be noticed.
const STALLED: Duration = Duration::from_millis(4_500);

fn watch(bench: &Bench) {
    let vfs = Arc::clone(&bench.vfs);
    tokio::spawn(async move { vfs.watch_stalls().await });
}

/// Sends a request as the kernel does, and gives it a moment. Also returns its ID.
async fn send_numbered(bench: &Bench, op: Op) -> (Call, u64) {
    let ctx = bench.ctx(0);
    let call = tokio::spawn(Filesystem::handle(Arc::clone(&bench.vfs), op, ctx));
    sleep(MOMENT).await;
    (call, ctx.unique)
}

async fn send(bench: &Bench, op: Op) -> Call {
    send_numbered(bench, op).await.0
}

async fn passes(bench: &Bench, op: Op) -> bool {
    let call = send(bench, op).await;
    call.is_finished() && call.await.is_ok_and(|outcome| outcome.is_ok())
}

async fn outcome(call: Call) -> Result<Outcome, Errno> {
    tokio::time::timeout(Duration::from_secs(1), call).await.expect("it still waits").expect("no panic")
}

fn write((ino, handle): (Ino, Handle), write_back: bool) -> Op {
    let flags = WriteFlags { write_back, ..WriteFlags::default() };
    Op::Write { ino, handle, offset: 0, data: vec![1; 8192], flags }
}

fn read((ino, handle): (Ino, Handle)) -> Op {
    Op::Read { ino, handle, offset: 0, len: 10, flags: ReadFlags::default() }
}

fn mkdir(name: &str) -> Op {
    let (parent, kind) = (Ino::ROOT, NewKind::Directory);
    Op::Create { parent, name: name.into(), kind, mode: 0o700, umask: 0, open: None }
}

fn flush(bench: &Bench) {
    let vfs = Arc::clone(&bench.vfs);
    tokio::spawn(async move { vfs.flush_accepted().await });
}

#[tokio::test(start_paused = true)]
async fn changes_wait_while_the_metadata_service_stores_nothing_and_their_callers_can_be_killed() {
    let bench = Bench::new().await;
    let file = bench.create("file").await;
    assert!(passes(&bench, write(file, false)).await);
    watch(&bench);
    bench.service.silent.send_replace(true);
    assert!(passes(&bench, mkdir("first")).await);
    sleep(Duration::from_millis(1_500)).await;
    assert!(passes(&bench, mkdir("second")).await, "a short pause is not noticed");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(bench.vfs.stats().held, Some(HoldReason::Metadata));
    let held = [send(&bench, mkdir("held")).await, send(&bench, write(file, false)).await];
    let (killed, unique) = send_numbered(&bench, mkdir("killed")).await;
    assert_eq!(bench.vfs.interrupt(unique, true), Some(Err(Errno::EINTR)));
    assert_eq!(outcome(killed).await, Err(Errno::EINTR));
    for op in [read(file), write(file, true), Op::Flush { ino: file.0, handle: file.1, owner: 0 }] {
        assert!(passes(&bench, op).await);
    }
    sleep(Duration::from_secs(600)).await;
    assert!(!held.iter().any(Call::is_finished));

    flush(&bench);
    bench.service.silent.send_replace(false);
    for call in held {
        outcome(call).await.expect("no error");
    }
    assert!(bench.lookup(Ino::ROOT, "killed").await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_held_write_fails_if_the_journal_finds_the_session_closed() {
    let bench = Bench::new().await;
    let file = bench.create("file").await;
    assert!(passes(&bench, write(file, false)).await);
    watch(&bench);
    sleep(STALLED).await;
    let held = send(&bench, write(file, false)).await;
    assert!(!held.is_finished());
    let session = bench.vfs.volume.session.info().session;
    bench.service.order(Command::CloseSession { volume: bench.volume, session });
    send(&bench, mkdir("refused")).await;
    assert_eq!(outcome(held).await, Err(Errno::EIO));
}

#[tokio::test(start_paused = true)]
async fn only_writes_wait_while_the_disks_store_nothing() {
    let bench = Bench::new().await;
    let (file, other) = (bench.create("file").await, bench.create("other").await);
    let is_away = tokio::sync::watch::Sender::new(true);
    let away = is_away.subscribe();
    bench.store.before_puts(move |_| {
        let mut away = away.clone();
        Box::pin(async move { drop(away.wait_for(|away| !away).await) })
    });
    watch(&bench);
    assert!(passes(&bench, write(file, false)).await);
    flush(&bench);
    sleep(STALLED).await;
    assert_eq!(bench.vfs.stats().held, Some(HoldReason::Disks));
    let held = send(&bench, write(other, false)).await;
    assert!(passes(&bench, mkdir("stored")).await && passes(&bench, read(file)).await);
    assert!(!held.is_finished());
    is_away.send_replace(false);
    assert_eq!(outcome(held).await, Ok(Outcome::Written(8192)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_flush_holds_nothing_back_as_long_as_it_makes_progress() {
    let bench = Bench::new().await;
    let one_at_a_time = Arc::new(tokio::sync::Mutex::new(()));
    bench.store.before_puts(move |_| {
        let disk = Arc::clone(&one_at_a_time);
        Box::pin(async move {
            let _turn = disk.lock().await;
            sleep(Duration::from_millis(1_500)).await;
        })
    });
    for name in 0..12 {
        let file = bench.create(&name.to_string()).await;
        assert!(passes(&bench, write(file, false)).await);
    }
    watch(&bench);
    flush(&bench);
    for _ in 0..150 {
        sleep(MOMENT).await;
        assert_eq!(bench.vfs.stats().held, None);
    }
    assert!((1..6).contains(&bench.arena.record_count()), "the flush is not as slow as intended");
}

#[tokio::test(start_paused = true)]
async fn a_file_whose_flush_waits_holds_only_its_own_writes_back() {
    let bench = Bench::new().await;
    let (file, other) = (bench.create("file").await, bench.create("other").await);
    watch(&bench);
    assert!(passes(&bench, write(file, false)).await);
    sleep(STALLED).await;
    let held = send(&bench, write(file, false)).await;
    assert!(passes(&bench, write(other, false)).await && !held.is_finished());
    flush(&bench);
    assert_eq!(outcome(held).await, Ok(Outcome::Written(8192)));
}

#[tokio::test(start_paused = true)]
async fn the_disks_of_a_path_policy_hold_only_their_files_back() {
    for is_busy in [false, true] {
        let hard_disk = MemoryStore::new(4 << 20);
        hard_disk.before_puts(|_| Box::pin(std::future::pending()));
        let (bench, archive) = super::classes::mixed_with(hard_disk).await;
        let archived = async |name: usize| {
            let ino = bench.make(archive, &name.to_string(), NewKind::File).await;
            (ino, bench.open(ino).await)
        };
        for name in 0..3 * files_at_once() {
            assert!(passes(&bench, write(archived(name).await, false)).await);
        }
        let other = bench.create("other").await;
        watch(&bench);
        flush(&bench);
        for _ in 0..25 {
            sleep(MOMENT).await;
            if is_busy {
                assert!(passes(&bench, write(other, false)).await);
                bench.fsync(other.0, other.1).await.expect("stored");
            } else {
                sleep(MOMENT).await;
            }
        }
        assert_eq!(bench.vfs.stats().held, Some(HoldReason::Files), "busy: {is_busy}");
        let new = archived(usize::MAX).await;
        assert!(!passes(&bench, write(new, false)).await && passes(&bench, write(other, false)).await);
        bench.fsync(other.0, other.1).await.expect("stored");
    }
}

#[tokio::test(start_paused = true)]
async fn all_writes_wait_while_stuck_flushes_have_all_the_memory() {
    let bench = Bench::new().await;
    let (file, other) = (bench.create("file").await, bench.create("other").await);
    let all_memory = bench.vfs.seals.begin(1 << 40).await;
    watch(&bench);
    assert!(passes(&bench, write(file, false)).await);
    flush(&bench);
    sleep(STALLED).await;
    let held = send(&bench, write(other, false)).await;
    assert!(!held.is_finished());
    drop(all_memory);
    assert_eq!(outcome(held).await, Ok(Outcome::Written(8192)));
}

#[tokio::test(start_paused = true)]
async fn logged_writes_and_reported_failures_hold_nothing_back() {
    let bench = Bench::with_intents().await;
    let (logged, failing) = (bench.create("logged").await, bench.create("failing").await);
    watch(&bench);
    assert!(passes(&bench, write(logged, false)).await);
    bench.fsync(logged.0, logged.1).await.expect("logged");
    sleep(STALLED).await;
    assert_eq!((bench.arena.record_count(), bench.vfs.stats().held), (1, None));

    bench.store.set_broken(true);
    assert!(passes(&bench, write(failing, false)).await);
    bench.vfs.flush_accepted().await.expect_err("the disk is broken");
    sleep(STALLED).await;
    assert_eq!(bench.vfs.stats().held, None);

    bench.service.refuse(Some(CallError::ReadOnly("full".into())));
    // The journal is retried without a pause from here on, so time does not advance by itself.
    bench.run(mkdir("unsent")).await.expect("it is journaled");
    bench.vfs.wait_durable().await.expect_err("the service is full");
    assert!(bench.vfs.client().has_pending_changes());
    for _ in 0..100 {
        tokio::time::advance(MOMENT).await;
    }
    assert_eq!(bench.vfs.stats().held, None);
}

#[tokio::test(start_paused = true)]
async fn without_a_lease_requests_wait_until_it_is_renewed_or_the_session_ends() {
    for is_renewed in [true, false] {
        let bench = Bench::new().await;
        let file @ (ino, handle) = bench.create("file").await;
        assert!(passes(&bench, write(file, false)).await);
        // This request is admitted under the lease, and ends after it.
        bench.service.thinks.send_replace(true);
        let mut held = vec![send(&bench, Op::GetAttr { ino: Ino(99) }).await];
        bench.vfs.set_lease(since_boot());
        bench.service.thinks.send_replace(false);
        for op in [read(file), Op::GetAttr { ino: Ino::ROOT }, write(file, false), mkdir("held")] {
            held.push(send(&bench, op).await);
        }
        assert!(passes(&bench, write(file, true)).await);
        assert!(passes(&bench, Op::Flush { ino, handle, owner: 0 }).await);
        assert!(passes(&bench, Op::StatFs { ino }).await);
        assert!(passes(&bench, Op::Fsync { ino, handle, data_only: false }).await);
        assert_eq!(bench.vfs.stats().held, Some(HoldReason::Lease));
        assert!(!held.iter().any(Call::is_finished));
        match is_renewed {
            true => bench.vfs.set_lease(since_boot() + Duration::from_secs(3600)),
            false => _ = bench.vfs.session_failed(&SessionError::Fenced),
        }
        for (at, call) in held.into_iter().enumerate() {
            let expected = if is_renewed { (at == 0).then_some(Errno::ESTALE) } else { Some(Errno::EIO) };
            assert_eq!(outcome(call).await.err(), expected, "request {at}");
        }
    }
}
