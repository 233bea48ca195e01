//! Locks that a mount grants itself. `sim --component leases` mixes them with failovers, fences and leader changes.

use std::time::Duration;

use meta_client::MetaService;
use namespace::{
    Command, Envelope, Flushed, Lease, LeaseAction, LeaseRequest, LeaseResponse, Lock, LockKind, LockOwner,
    LockRange, lock_lease,
};
use tokio::time::{Instant, sleep, timeout};
use types::{Consistency, Errno, Ino, SessionId};
use vfs::{Filesystem, Handle, Op, Outcome};

use super::{Mount, READ_WRITE, THREAD, World};

const DONE: Result<Outcome, Errno> = Ok(Outcome::Done);

const fn record(id: u64) -> LockOwner {
    LockOwner { kind: LockKind::Record, id }
}

const fn byte(at: u64) -> LockRange {
    LockRange { start: at, last: at, exclusive: true }
}

fn request(ino: Ino, owner: LockOwner, range: LockRange, waits: bool) -> Op {
    let handle = Handle::new(READ_WRITE, 0, 0).0;
    Op::SetLock { ino, lock: Lock { owner, handle, pid: THREAD, range }, waits }
}

fn unlock(ino: Ino, owner: LockOwner) -> Op {
    Op::Unlock { ino, owner, start: 0, last: LockRange::LAST }
}

impl Mount {
    /// Locks and unlocks a file until a mount would have its lock lease. Returns whether this one has.
    pub(super) async fn lease_locks(&self, ino: Ino) -> bool {
        for _ in 0..3 {
            assert_eq!(self.run(request(ino, record(99), byte(99), false)).await, DONE);
            assert_eq!(self.run(unlock(ino, record(99))).await, DONE);
        }
        self.shared.leases().holds(lock_lease(ino), Lease::Write)
    }

    async fn try_lock(&self, ino: Ino, id: u64, at: u64) -> Result<Outcome, Errno> {
        self.run(request(ino, record(id), byte(at), false)).await
    }

    async fn holder_of(&self, ino: Ino, at: u64) -> Option<(LockRange, u32)> {
        match self.run(Op::GetLock { ino, owner: record(98), range: byte(at) }).await {
            Ok(Outcome::Lock(found)) => found,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_uncontended_lock_waits_for_no_round_trip() {
    for mode in [Consistency::Strict, Consistency::Cached] {
        let world = World::at_newest_level();
        let (other, (mount, link)) = (world.mount().await, world.linked_mount(mode).await);
        let (ino, handle) = other.create("file").await;
        assert!(mount.lease_locks(ino).await);
        assert_eq!(mount.run(Op::Fsync { ino, handle, data_only: true }).await, DONE);
        sleep(Duration::from_millis(200)).await;
        let held = link.hold_commands(false).await;
        link.take_counts();
        let calls = async {
            for _ in 0..100 {
                let whole = LockOwner { kind: LockKind::Flock, id: 1 };
                assert_eq!(mount.run(request(ino, whole, LockRange::whole(true), true)).await, DONE);
                assert_eq!(
                    (mount.try_lock(ino, 1, 5).await, mount.try_lock(ino, 2, 5).await),
                    (DONE, Err(Errno::EAGAIN))
                );
                assert_eq!(mount.holder_of(ino, 5).await, Some((byte(5), THREAD)));
                assert_eq!(
                    (mount.run(unlock(ino, record(1))).await, mount.run(unlock(ino, whole)).await),
                    (DONE, DONE)
                );
            }
            assert_eq!(mount.shared.vfs.client().sync().await, Ok(()));
        };
        timeout(Duration::from_millis(1), calls).await.expect("no call waits for the service");
        drop(held);
        sleep(Duration::from_millis(200)).await;
        // The sender may have taken the first of them as a batch of their own.
        let (commits, queries) = link.take_counts();
        assert!((1..=2).contains(&commits) && queries == 0, "{mode}: {commits} commits, {queries} queries");
        assert_eq!((mount.shared.locks(), other.holder_of(ino, 5).await), ((0, 0), None));
        world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_lease_costs_two_round_trips_and_its_refusal_one() {
    let world = World::at_newest_level();
    let (other, (mount, link)) = (world.mount().await, world.linked_mount(Consistency::Strict).await);
    let ((free, _), (used, _)) = (other.create("free").await, other.create("used").await);
    assert_eq!(other.try_lock(used, 1, 5).await, DONE);
    link.take_counts();
    assert_eq!((mount.lease_locks(used).await, link.take_counts()), (false, (6, 1)));
    assert_eq!((mount.lease_locks(free).await, link.take_counts().1), (true, 2));
}

#[tokio::test(start_paused = true)]
async fn every_request_of_another_mount_first_gets_the_unsent_locks() {
    for (is_test, other_mode) in [(false, Consistency::Cached), (true, Consistency::Uncached)] {
        let world = World::at_newest_level();
        let (other, (mount, link)) =
            (world.mount_as(other_mode).await, world.linked_mount(Consistency::Strict).await);
        let (ino, _) = mount.create("file").await;
        assert!(mount.lease_locks(ino).await);
        assert_eq!(other.write(ino, 0, b"data").await, Ok(4));
        assert!(
            mount.shared.leases().holds(lock_lease(ino), Lease::Write),
            "the use of the data recalls no lock"
        );
        let held = link.hold_commands(false).await;
        assert_eq!(mount.try_lock(ino, 1, 5).await, DONE);
        let mut is_refused = Box::pin(async {
            match is_test {
                true => other.holder_of(ino, 5).await.is_some(),
                false => other.try_lock(ino, 1, 5).await == Err(Errno::EAGAIN),
            }
        });
        assert!(timeout(Duration::from_millis(500), &mut is_refused).await.is_err());
        drop(held);
        assert!(is_refused.await);

        assert_eq!(other.try_lock(ino, 1, 6).await, DONE);
        sleep(Duration::from_secs(3)).await;
        assert!(!mount.lease_locks(ino).await, "another mount has a lock");
        assert_eq!(mount.try_lock(ino, 1, 6).await, Err(Errno::EAGAIN));
        world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_must_wait_joins_the_queue_of_the_service() {
    let world = World::at_newest_level();
    let mount = world.mount().await;
    let (ino, _) = mount.create("file").await;
    assert!(mount.lease_locks(ino).await);
    assert_eq!((mount.try_lock(ino, 1, 5).await, mount.try_lock(ino, 2, 6).await), (DONE, DONE));
    let release = async {
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
        assert_eq!(mount.run(request(ino, record(1), byte(6), true)).await, Err(Errno::EDEADLK));
        mount.run(unlock(ino, record(1))).await
    };
    assert_eq!(tokio::join!(mount.run(request(ino, record(2), byte(5), true)), release), (DONE, DONE));
    assert_eq!(mount.try_lock(ino, 1, 5).await, Err(Errno::EAGAIN));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_dead_holder_delays_locks_for_12_s_and_a_signal_ends_the_wait() {
    let world = World::at_newest_level();
    let (mount, other) = (world.mount().await, world.mount().await);
    let ((ino, _), (unrelated, _)) = (other.create("file").await, other.create("unrelated").await);
    assert!(mount.lease_locks(ino).await);
    mount.fall_silent();
    let (began, ctx) = (Instant::now(), other.ctx(0));
    let mut waiting = Box::pin(other.shared.serve(request(ino, record(1), byte(5), true), ctx));
    assert!(timeout(Duration::from_secs(1), &mut waiting).await.is_err());
    assert_eq!(other.try_lock(unrelated, 1, 5).await, DONE);
    assert_eq!(Filesystem::interrupt(&*other.shared, ctx.unique, false), None);
    assert_eq!((waiting.await, began.elapsed().as_secs()), (Err(Errno::EINTR), 1));
    assert_eq!(other.try_lock(ino, 2, 5).await, DONE);
    assert!(began.elapsed() <= Duration::from_secs(12));
}

#[tokio::test(start_paused = true)]
async fn after_a_fence_only_new_ranges_and_those_of_the_dead_node_cost_a_commit() {
    let world = World::at_newest_level();
    let (dead, (mount, link)) = (world.mount().await, world.linked_mount(Consistency::Strict).await);
    let (ino, _) = mount.create("file").await;
    let shared = LockRange { exclusive: false, ..byte(5) };
    assert_eq!(dead.run(request(ino, record(1), shared, false)).await, DONE);
    assert!(dead.lease_locks(ino).await);
    dead.fall_silent();
    assert_eq!(mount.run(request(ino, record(2), shared, false)).await, DONE);
    // This also reclaims the rows of the closed session.
    world.check();
    assert!(mount.lease_locks(ino).await);
    let is_local = async |range| {
        let _held = link.hold_commands(false).await;
        timeout(Duration::from_millis(1), mount.run(request(ino, record(2), range, false))).await == Ok(DONE)
    };
    assert!(is_local(byte(99)).await && is_local(shared).await);
    assert!(!is_local(byte(5)).await, "the dead node loses its lock by this one");
}

#[tokio::test(start_paused = true)]
async fn an_idle_lock_lease_is_returned_and_its_locks_stay() {
    let world = World::at_newest_level();
    let (mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = other.create("file").await;
    assert!(mount.lease_locks(ino).await);
    assert_eq!(mount.try_lock(ino, 1, 5).await, DONE);
    sleep(Duration::from_secs(7)).await;
    mount.fall_silent();
    let began = Instant::now();
    assert_eq!((other.try_lock(ino, 1, 5).await, began.elapsed()), (Err(Errno::EAGAIN), Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn each_lock_is_a_commit_below_level_3_and_in_the_other_modes() {
    let newest = types::FEATURE_LEVEL;
    for (level, mode) in
        [(2, Consistency::Cached), (newest, Consistency::Uncached), (newest, Consistency::CloseToOpen)]
    {
        let world = World { level, ..World::new() }.with_leases();
        let (ino, _) = world.mount().await.create("file").await;
        let (mount, link) = world.linked_mount(mode).await;
        link.take_counts();
        assert!(!mount.lease_locks(ino).await);
        assert_eq!(link.take_counts(), (6, 0), "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_gets_a_lock_that_an_evicted_mount_may_still_grant() {
    let world = World::at_newest_level();
    let (mount, other) = (world.mount().await, world.mount().await);
    let ((ino, _), (unrelated, _)) = (other.create("file").await, other.create("unrelated").await);
    assert!(mount.lease_locks(ino).await);
    mount.fall_silent();
    let command =
        Command::CloseSession { volume: world.volume, session: mount.shared.session().info().session };
    let (service, began) = (world.leases.clone().expect("a lease server"), Instant::now());
    service.call(Envelope { slot: None, command }).await.expect("an eviction");
    assert_eq!((other.try_lock(unrelated, 1, 5).await, began.elapsed()), (DONE, Duration::ZERO));
    assert_eq!(other.try_lock(ino, 1, 5).await, DONE);
    assert!((9..=12).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_unmount_delays_no_lock() {
    let world = World::at_newest_level();
    let (mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = other.create("file").await;
    assert!(mount.lease_locks(ino).await);
    assert_eq!(mount.shared.vfs.client().close().await, Ok(()));
    let began = Instant::now();
    assert_eq!((other.try_lock(ino, 1, 5).await, began.elapsed()), (DONE, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn only_a_kill_ends_a_try_that_waits_for_a_dead_holder() {
    let world = World::at_newest_level();
    let (mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = other.create("file").await;
    assert!(mount.lease_locks(ino).await);
    mount.fall_silent();
    let ctx = other.ctx(0);
    let mut trying = Box::pin(other.shared.serve(request(ino, record(1), byte(5), false), ctx));
    for is_killed in [false, true] {
        assert!(timeout(Duration::from_secs(2), &mut trying).await.is_err());
        assert_eq!(Filesystem::interrupt(&*other.shared, ctx.unique, is_killed), None);
    }
    assert_eq!(timeout(Duration::from_secs(1), trying).await, Ok(Err(Errno::EINTR)));
}

#[tokio::test(start_paused = true)]
async fn a_grant_does_not_wait_for_the_requests_that_wait_for_its_caller() {
    let world = World::at_newest_level();
    let mount = world.mount().await;
    let (ino, _) = mount.create("file").await;
    assert!(mount.lease_locks(ino).await);
    assert_eq!(mount.try_lock(ino, 1, 5).await, DONE);
    // Another attempt at the lease is due.
    sleep(Duration::from_secs(3)).await;
    // The time stands still while a request polls.
    let turns = async |count| {
        for _ in 0..count {
            tokio::task::yield_now().await;
        }
    };
    let holder = async {
        turns(200).await;
        tokio::select! {
            _ = mount.lease_locks(ino) => {}
            () = turns(20_000) => panic!("a lock that is free waits"),
        }
        mount.run(unlock(ino, record(1))).await
    };
    assert_eq!(tokio::join!(mount.run(request(ino, record(2), byte(5), true)), holder), (DONE, DONE));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_does_not_wait_for_a_mount_that_only_takes_locks() {
    let world = World::at_newest_level();
    let (mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = other.create("file").await;
    assert!(mount.lease_locks(ino).await);
    mount.fall_silent();
    let (volume, action) = (world.volume, LeaseAction::FlushMounts);
    let flush = LeaseRequest { volume, session: SessionId(0), generation: 0, action };
    let flushed =
        timeout(Duration::from_secs(1), world.leases.as_ref().expect("a lease server").lease(flush));
    assert_eq!(flushed.await, Ok(Ok(LeaseResponse::Flushed(Flushed::All))));
}
