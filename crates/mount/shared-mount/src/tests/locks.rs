//! Locks of processes on several mounts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use namespace::{Lock, LockKind, LockOwner, LockRange};
use tokio::time::{Instant, sleep};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Handle, Op, Outcome};

use super::kernel::FakeKernel;
use super::{Mount, READ_WRITE, World};

const WHOLE: LockRange = LockRange::whole(true);

fn owner(kind: LockKind, id: u64) -> LockOwner {
    LockOwner { kind, id }
}

fn set(ino: Ino, owner: LockOwner, handle: Handle, range: LockRange, waits: bool) -> Op {
    Op::SetLock { ino, lock: Lock { owner, handle: handle.0, pid: 9, range }, waits }
}

impl Mount {
    /// Locks all of a file for a process, or its open file, if it is free.
    async fn lock(&self, ino: Ino, owner: LockOwner, handle: Handle) -> Result<Outcome, Errno> {
        self.run(set(ino, owner, handle, WHOLE, false)).await
    }

    async fn is_locked(&self, ino: Ino, kind: LockKind) -> bool {
        match self.run(Op::GetLock { ino, owner: owner(kind, 999), range: WHOLE }).await {
            Ok(Outcome::Lock(found)) => found.is_some(),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_lock_goes_with_a_close_of_its_process_or_the_last_of_its_open_file() {
    let world = World::new();
    let (one, other) = (world.mount().await, world.mount().await);
    let (ino, first) = one.create("f").await;
    let Ok(Outcome::Opened { handle: second, .. }) = one.run(Op::Open { ino, flags: READ_WRITE }).await
    else {
        panic!("it does not open")
    };
    assert_ne!(first, second);
    for kind in [LockKind::Record, LockKind::Flock] {
        assert_eq!(one.lock(ino, owner(kind, 1), first).await, Ok(Outcome::Done));
        assert_eq!(other.lock(ino, owner(kind, 1), first).await, Err(Errno::EAGAIN), "another owner 1");
        assert!(other.is_locked(ino, kind).await);
    }
    // Another process closes the file, and then the one that has the lock another descriptor of it.
    let close = |owner| Op::Flush { ino, handle: second, owner };
    one.run(close(2)).await.expect("close");
    assert!(other.is_locked(ino, LockKind::Record).await);
    one.run(close(1)).await.expect("close");
    assert!(!other.is_locked(ino, LockKind::Record).await);
    // An open file description's record locks have an owner of their own, which no close names.
    assert_eq!(one.lock(ino, owner(LockKind::Record, 5), first).await, Ok(Outcome::Done));
    one.run(Op::Release { ino, handle: second }).await.expect("release");
    assert!(other.is_locked(ino, LockKind::Record).await && other.is_locked(ino, LockKind::Flock).await);
    one.run(Op::Release { ino, handle: first }).await.expect("release");
    assert!(!other.is_locked(ino, LockKind::Record).await && !other.is_locked(ino, LockKind::Flock).await);
    assert_eq!(one.shared.locks(), (0, 0));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn the_lock_of_an_open_file_is_gone_for_a_call_that_overtakes_its_release() {
    let modes = [Consistency::Strict, Consistency::Cached, Consistency::Uncached];
    for (mode, kind) in modes.into_iter().flat_map(|mode| [(mode, LockKind::Flock), (mode, LockKind::Record)])
    {
        let world = World { level: 3, ..World::new() }.with_leases();
        let (one, other) = (world.mount_as(mode).await, world.mount_as(mode).await);
        let ((ino, kept), kernel) = (one.create("f").await, Arc::new(FakeKernel::default()));
        kernel.serve(one.shared.as_ref());
        for (asker, is_test) in [(&one, true), (&one, false), (&other, false)] {
            let Ok(Outcome::Opened { handle, .. }) = one.run(Op::Open { ino, flags: READ_WRITE }).await
            else {
                panic!("it does not open")
            };
            assert_eq!(one.lock(ino, owner(kind, 5), handle).await, Ok(Outcome::Done));
            let is_free = || async {
                match is_test {
                    true => !asker.is_locked(ino, kind).await,
                    false => asker.lock(ino, owner(kind, 6), kept).await.is_ok(),
                }
            };
            let close = || one.run(Op::Flush { ino, handle, owner: 1 });
            close().await.expect("close");
            let began = Instant::now();
            assert!(!is_free().await, "another descriptor is open");
            assert_eq!(began.elapsed(), Duration::ZERO, "a refusal waits for no timer");

            close().await.expect("the last close");
            let queued = kernel.queue.lock().await;
            let release = async {
                sleep(Duration::from_secs(1)).await;
                one.run(Op::Release { ino, handle }).await.expect("release");
                drop(queued);
            };
            assert!(tokio::join!(is_free(), release).0, "{mode} {kind:?} {is_test}");
            asker
                .run(Op::Unlock { ino, owner: owner(kind, 6), start: 0, last: u64::MAX })
                .await
                .expect("unlock");
        }
    }
}

#[tokio::test]
async fn what_waits_gets_the_lock_of_another_mount_when_that_is_free() {
    let world = World::new();
    let (one, other) = (world.mount().await, world.mount().await);
    let (ino, handle) = one.create("f").await;
    for kind in [LockKind::Record, LockKind::Flock] {
        let holder = owner(kind, 1);
        assert_eq!(one.lock(ino, holder, handle).await, Ok(Outcome::Done));
        let unlock = async {
            while other.shared.locks().1 == 0 {
                tokio::task::yield_now().await;
            }
            one.run(Op::Unlock { ino, owner: holder, start: 0, last: u64::MAX }).await
        };
        let waits = other.run(set(ino, owner(kind, 2), handle, WHOLE, true));
        assert_eq!(tokio::join!(waits, unlock), (Ok(Outcome::Done), Ok(Outcome::Done)));
        assert_eq!(one.lock(ino, holder, handle).await, Err(Errno::EAGAIN));
    }
    world.check();
}

#[tokio::test]
async fn an_interrupted_request_leaves_the_queue() {
    let world = World::new();
    let (one, other) = (world.mount().await, world.mount().await);
    let (ino, handle) = one.create("f").await;
    assert_eq!(one.lock(ino, owner(LockKind::Flock, 1), handle).await, Ok(Outcome::Done));
    let ctx = other.ctx(0);
    let interrupt = async {
        while other.shared.locks().1 == 0 {
            tokio::task::yield_now().await;
        }
        other.shared.interrupt_lock(ctx.unique, false);
    };
    let waits = other.shared.serve(set(ino, owner(LockKind::Flock, 2), handle, WHOLE, true), ctx);
    assert_eq!(tokio::join!(waits, interrupt).0, Err(Errno::EINTR));
    one.run(Op::Release { ino, handle }).await.expect("release");
    assert!(!one.is_locked(ino, LockKind::Flock).await, "it would be the interrupted one's");
    world.check();
}

#[tokio::test]
async fn owners_on_two_mounts_that_would_wait_for_each_other_are_told() {
    let world = World::new();
    let (one, other) = (world.mount().await, world.mount().await);
    let (ino, handle) = one.create("f").await;
    let byte = |at| LockRange { start: at, last: at, exclusive: true };
    let (a, b) = (owner(LockKind::Record, 1), owner(LockKind::Record, 1));
    assert_eq!(one.run(set(ino, a, handle, byte(0), true)).await, Ok(Outcome::Done));
    assert_eq!(other.run(set(ino, b, handle, byte(1), true)).await, Ok(Outcome::Done));
    let circle = async {
        while other.shared.locks().1 == 0 {
            tokio::task::yield_now().await;
        }
        let told = one.run(set(ino, a, handle, byte(1), true)).await;
        one.run(Op::Flush { ino, handle, owner: a.id }).await.expect("close");
        told
    };
    let waits = other.run(set(ino, b, handle, byte(0), true));
    assert_eq!(tokio::join!(waits, circle), (Ok(Outcome::Done), Err(Errno::EDEADLK)));
    world.check();
}

#[tokio::test]
async fn locks_outlive_the_process_that_serves_and_what_waited_waits_again() {
    let world = World::new();
    let (one, other) = (world.mount().await, world.mount().await);
    let (ino, handle) = one.create("f").await;
    for kind in [LockKind::Record, LockKind::Flock] {
        assert_eq!(one.lock(ino, owner(kind, 1), handle).await, Ok(Outcome::Done));
    }
    let one = world.taken_over(one).await;
    for kind in [LockKind::Record, LockKind::Flock] {
        assert!(other.is_locked(ino, kind).await);
    }
    // A request of the other mount waits, and the process that has queued it is gone.
    let (ctx, op) = (other.ctx(0), set(ino, owner(LockKind::Flock, 2), handle, WHOLE, true));
    let waits = other.shared.serve(op.clone(), ctx);
    let until_queued = async {
        while other.shared.locks().1 == 0 {
            tokio::task::yield_now().await;
        }
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        done = waits => panic!("{done:?}"),
        () = until_queued => {}
    }
    let other = world.taken_over(other).await;
    // The next engine knows which locks to release when the file is closed.
    one.run(Op::Flush { ino, handle, owner: 1 }).await.expect("close");
    one.run(Op::Release { ino, handle }).await.expect("release");
    assert!(!other.is_locked(ino, LockKind::Record).await);
    assert!(!other.is_locked(ino, LockKind::Flock).await, "what waited does not count until it comes again");
    let again = other.shared.serve(op, Ctx { resent: true, ..ctx }).await;
    assert_eq!(again, Ok(Outcome::Done));
    assert!(one.is_locked(ino, LockKind::Flock).await);
    // The open files of this process are not taken for those of the one before.
    let Ok(Outcome::Opened { handle: new, .. }) = other.run(Op::Open { ino, flags: READ_WRITE }).await else {
        panic!("it does not open")
    };
    other.run(Op::Release { ino, handle: new }).await.expect("release");
    assert!(one.is_locked(ino, LockKind::Flock).await);
    other.run(Op::Release { ino, handle }).await.expect("release");
    assert!(!one.is_locked(ino, LockKind::Flock).await);
    world.check();
}

/// Uses more waiting requests than a session has command slots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_requests_that_wait_have_their_turns_one_after_the_other() {
    let world = World::new();
    let mounts = [Arc::new(world.mount().await), Arc::new(world.mount().await)];
    let (ino, handle) = mounts[0].create("f").await;
    let inside = Arc::new(AtomicU64::new(0));
    let tasks: Vec<_> = (0..1_000_u64)
        .map(|id| {
            let (mount, inside) = (Arc::clone(&mounts[id as usize % 2]), Arc::clone(&inside));
            tokio::spawn(async move {
                let owner = owner(LockKind::Flock, id);
                assert_eq!(mount.run(set(ino, owner, handle, WHOLE, true)).await, Ok(Outcome::Done));
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "{id} is not alone");
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                let unlock = Op::Unlock { ino, owner, start: 0, last: u64::MAX };
                assert_eq!(mount.run(unlock).await, Ok(Outcome::Done));
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no request failed");
    }
    assert_eq!([mounts[0].shared.locks(), mounts[1].shared.locks()], [(0, 0); 2]);
    world.check();
}
