//! What a new leader knows of the leases that its predecessor granted, and what it costs to record that.

use meta_client::MetaService;
use namespace::{
    Answer, Command, Envelope, Expected, Lease, Lock, LockKind, LockOwner, LockRange, NewKind, Reply,
    lock_lease,
};
use tokio::time::{Instant, sleep};
use types::Ino;

use super::{FILE, Health, NEIGHBOR, OTHER, ROOT, SICK, World, seconds};

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_for_an_absent_mount_only_at_its_files() {
    for health in [Health::Away, Health::Stuck] {
        let world = World::at_level(2);
        let [holder, waiter] = world.mounts().await;
        holder.lease(FILE, Lease::Read).await;
        holder.lease(OTHER, Lease::Write).await;
        holder.set(health);
        world.change_leader().await;
        assert!(waiter.change(NEIGHBOR).await.is_zero());
        let waited = waiter.change(FILE).await;
        assert!(waited <= seconds(10.5) && !holder.relies_on_leases(), "{waited:?}");
        assert!(holder.is_open(), "nobody needs the file that it writes");
        holder.set(Health::Away);
        assert!(waiter.change(OTHER).await <= seconds(if health == Health::Away { 1.0 } else { 11.0 }));
        assert!(!holder.is_open());
    }
}

#[tokio::test(start_paused = true)]
async fn without_scopes_an_absent_mount_holds_the_whole_volume_for_a_term() {
    let world = World::at_level(1);
    let [holder, waiter] = world.mounts().await;
    holder.lease(FILE, Lease::Write).await;
    sleep(seconds(5.0)).await;
    let scopes = || world.replicas.ask(&namespace::rows_of_lease_scopes(world.volume));
    assert_eq!(scopes(), Answer::Rows(Vec::new()), "a replica of release 0.2 could not read them");
    holder.set(Health::Away);
    world.change_leader().await;
    let waited = waiter.change(NEIGHBOR).await;
    assert!(seconds(9.0) <= waited && waited <= seconds(11.0), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn leases_from_before_the_level_was_raised_get_a_scope() {
    let world = World::at_level(1);
    let [holder, waiter] = world.mounts().await;
    holder.lease(FILE, Lease::Read).await;
    world.replicas.order(Command::Placement(namespace::PlacementChange::RaiseLevel { level: 2 }));
    sleep(seconds(3.0)).await;
    holder.set(Health::Away);
    world.change_leader().await;
    assert!(waiter.change(NEIGHBOR).await.is_zero());
    assert!(waiter.change(FILE).await >= seconds(9.0));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_leader_does_not_restart_the_wait() {
    for (health, lease) in SICK {
        for at in (0..24).map(|half_seconds| f64::from(half_seconds) / 2.0) {
            let world = World::at_level(2);
            let [holder, waiter] = world.mounts().await;
            holder.lease(FILE, lease).await;
            holder.set(health);
            let election = async {
                sleep(seconds(at)).await;
                world.change_leader().await;
            };
            let waiting = async { (waiter.change(FILE).await, holder.relies_on_leases()) };
            let ((waited, is_stale), ()) = tokio::join!(waiting, election);
            assert!(waited <= seconds(15.0) && !is_stale, "{health:?}, {lease:?}, at {at} s: {waited:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_a_journal_creates_are_in_the_scope() {
    let world = World::at_level(2);
    let [holder, waiter] = world.mounts().await;
    holder.lease(Ino::ROOT, Lease::Write).await;
    let Reply::Reserved { first, count } = holder.call(Command::ReserveInodes).await else {
        panic!("no numbers")
    };
    let before = world.leader().stats().scope_writes;
    for number in first.0..first.0 + 100 {
        let (name, kind) = (number.to_string().into_bytes(), NewKind::File);
        let create = Command::Create { parent: Ino::ROOT, name, kind, mode: 0o644, umask: 0, cred: ROOT };
        holder.journal(Expected::Ino(Ino(number)), create).await;
    }
    assert_eq!(world.leader().stats().scope_writes - before, 1, "one for each reservation");
    sleep(seconds(3.0)).await;
    holder.set(Health::Away);
    world.change_leader().await;
    assert!(waiter.change(Ino(first.0 + count)).await.is_zero());
    assert!(waiter.change(Ino(first.0 + 99)).await >= seconds(9.0));
}

#[tokio::test(start_paused = true)]
async fn a_walk_over_many_files_costs_few_commits_and_its_scope_shrinks_afterwards() {
    let world = World::at_level(2);
    let [walker, other] = world.mounts().await;
    let scope = || {
        let Answer::Rows(rows) = world.replicas.ask(&namespace::rows_of_lease_scopes(world.volume)) else {
            panic!("no rows")
        };
        namespace::lease_scopes(&rows).expect("scopes").pop().map(|(_, scope)| scope)
    };
    // 3,000 scattered files in 12 s.
    let walked = || (1..=3_000_u64).map(|step| Ino(2 + step * 7_919 % 1_000_003));
    for ino in walked() {
        walker.lease(ino, Lease::Read).await;
        assert_eq!(scope().expect("a scope").lease(ino), Lease::Read);
        sleep(seconds(0.004)).await;
    }
    let commits = world.leader().stats().scope_writes;
    assert!(commits < 100, "{commits}");
    sleep(seconds(3.0)).await;
    let narrowed = scope().expect("a scope");
    assert!(walked().all(|ino| narrowed.lease(ino) == Lease::Read));
    assert_eq!(narrowed.lease(Ino(1_000_010)), Lease::None);

    let commits = world.leader().stats().scope_writes;
    sleep(seconds(60.0)).await;
    assert_eq!(world.leader().stats().scope_writes, commits, "an idle mount costs nothing");
    other.call(Command::RemoveQuota { dir: Ino::ROOT }).await;
    sleep(seconds(3.0)).await;
    assert_eq!(scope(), Some(namespace::LeaseScope::default()), "all leases were recalled");

    world.replicas.order(Command::CloseSession { volume: world.volume, session: walker.info.session });
    assert_eq!(scope(), None);
    assert_eq!(namespace::check(&*world.replicas.rows.lock(), world.volume, &mut |_| {}), Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_for_the_lock_leases_of_an_evicted_mount() {
    for is_evicted_first in [true, false] {
        let world = World::at_level(types::FEATURE_LEVEL);
        let [holder, waiter] = world.mounts().await;
        holder.lease(lock_lease(FILE), Lease::Write).await;
        holder.set(Health::Away);
        let lock = async |ino| {
            let (owner, began) = (LockOwner { kind: LockKind::Flock, id: 1 }, Instant::now());
            let lock = Lock { owner, handle: 1, pid: 1, range: LockRange::whole(true) };
            waiter.call(Command::Lock { ino, lock, request: 0, waits: false }).await;
            began.elapsed()
        };
        if !is_evicted_first {
            world.change_leader().await;
            lock(OTHER).await;
        }
        let command = Command::CloseSession { volume: world.volume, session: holder.info.session };
        assert_eq!(world.leader().call(Envelope { slot: None, command }).await, Ok(Reply::Done));
        if is_evicted_first {
            world.change_leader().await;
        }
        assert!(lock(OTHER).await.is_zero() && holder.relies_on_leases());
        let waited = lock(FILE).await;
        assert!(waited <= seconds(11.0) && !holder.relies_on_leases(), "{waited:?}");
        sleep(seconds(1.0)).await;
        let scopes = world.replicas.ask(&namespace::rows_of_lease_scopes(world.volume));
        assert_eq!(scopes, Answer::Rows(Vec::new()));
    }
}
