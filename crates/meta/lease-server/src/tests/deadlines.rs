//! How long others wait for an unhealthy lease holder, and which holders are not fenced.

use namespace::Lease;
use tokio::time::{Instant, sleep};

use super::{FILE, Health, NEIGHBOR, OTHER, SICK, World, seconds};
use crate::{Lateness, Outcome};

#[tokio::test(start_paused = true)]
async fn a_sick_holder_delays_others_for_12_s_and_only_for_its_files() {
    for level in [1, 2] {
        for (health, lease) in SICK {
            let (world, case) = (World::at_level(level), format!("level {level}, {health:?}, {lease:?}"));
            let [holder, waiter, bystander] = world.mounts().await;
            holder.lease(FILE, lease).await;
            holder.set(health);
            let beside = async {
                sleep(seconds(5.0)).await;
                bystander.change(NEIGHBOR).await
            };
            let waiting = async { (waiter.change(FILE).await, holder.relies_on_leases()) };
            let ((waited, is_stale), unrelated) = tokio::join!(waiting, beside);
            assert!(waited <= seconds(12.0) && unrelated.is_zero(), "{case}: {waited:?}, {unrelated:?}");
            assert!(!is_stale, "{case}: the holder still uses its caches");
            assert_eq!(holder.is_open(), lease == Lease::Read, "{case}: only a writer is fenced");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_holder_is_named_while_others_wait_and_for_ten_minutes_afterwards() {
    let world = World::at_level(2);
    let [waiter, holder] = world.mounts().await;
    holder.lease(FILE, Lease::Write).await;
    holder.set(Health::Away);
    let named = async |after| {
        sleep(seconds(after)).await;
        let late = world.leader().late_holders().into_iter();
        Vec::from_iter(
            late.map(|one| (one.node, one.late.ino, one.late.cause, one.ended.map(|(outcome, _)| outcome))),
        )
    };
    let (_, early, during) = tokio::join!(waiter.change(FILE), named(1.0), named(5.0));
    assert_eq!((early, during), (vec![], vec![(2, FILE, Lateness::Silent, None)]));
    assert_eq!(named(590.0).await, [(2, FILE, Lateness::Silent, Some(Outcome::Fenced))]);
    assert_eq!(named(20.0).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_returns_its_lease_late_is_renewed_again() {
    let world = World::at_level(2);
    let [holder, waiter] = world.mounts().await;
    holder.lease(FILE, Lease::Write).await;
    holder.lease(OTHER, Lease::Write).await;
    holder.set(Health::Stuck);
    let recovers = async {
        sleep(seconds(7.0)).await;
        holder.set(Health::Well);
    };
    assert!(tokio::join!(waiter.change(FILE), recovers).0 < seconds(8.5));
    sleep(seconds(30.0)).await;
    assert!(holder.is_open() && holder.relies_on_leases());
    assert_eq!(holder.state().generation, 1, "it has kept its other leases");

    holder.set(Health::Away);
    world.change_leader().await;
    assert!(waiter.change(OTHER).await >= seconds(9.0), "its countdown was cleared");
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_polls_is_never_fenced() {
    for (level, makes_progress) in [(1, false), (2, false), (2, true)] {
        let world = World::at_level(level);
        let [holder, waiter] = world.mounts().await;
        holder.lease(FILE, Lease::Write).await;
        holder.set(Health::Stuck);
        let flush = async {
            for round in 0..60 {
                sleep(seconds(8.0)).await;
                if makes_progress {
                    holder.commit_data().await;
                }
                if round == 3 {
                    world.change_leader().await;
                }
            }
            holder.set(Health::Well);
        };
        let (waited, ()) = tokio::join!(waiter.change(FILE), flush);
        assert!(holder.is_open() && waited >= seconds(480.0), "after {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_mount_to_return_from_an_outage_does_not_fence_the_others() {
    for (outage, changes_leader) in [(14.0, false), (14.0, true), (300.0, false), (300.0, true)] {
        let world = World::at_level(2);
        let [holder, first] = world.mounts().await;
        holder.lease(FILE, Lease::Write).await;
        holder.set(Health::Away);
        let network = async {
            // The recall is already pending.
            sleep(seconds(0.5)).await;
            first.set(Health::Away);
            sleep(seconds(3.0)).await;
            if changes_leader {
                world.change_leader().await;
            }
            sleep(seconds(outage)).await;
            first.set(Health::Well);
            sleep(seconds(8.0)).await;
            holder.set(Health::Well);
        };
        tokio::join!(first.change(FILE), network);
        assert!(holder.is_open(), "{outage} s, new leader: {changes_leader}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_waits_for_several_dead_writers_do_not_add_up() {
    let world = World::at_level(2);
    let [one, other, waiter] = world.mounts().await;
    for (holder, ino) in [(&one, FILE), (&other, OTHER)] {
        holder.lease(ino, Lease::Write).await;
        holder.set(Health::Away);
    }
    sleep(seconds(60.0)).await;
    assert!(one.is_open() && other.is_open(), "they are in nobody's way");
    assert!(waiter.change(FILE).await + waiter.change(OTHER).await <= seconds(11.0));
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_polls_every_few_seconds_keeps_only_its_write_leases() {
    for lease in [Lease::Read, Lease::Write] {
        let world = World::at_level(2);
        let [holder, waiter] = world.mounts().await;
        holder.lease(FILE, lease).await;
        holder.set(Health::Away);
        let starved = async {
            for _ in 0..12 {
                sleep(seconds(4.0)).await;
                holder.set(Health::Stuck);
                sleep(seconds(1.0)).await;
                holder.set(Health::Away);
            }
        };
        let waiting = async { (waiter.change(FILE).await, holder.relies_on_leases()) };
        let ((waited, is_stale), ()) = tokio::join!(waiting, starved);
        let expected = if lease == Lease::Write { 60.0..=71.0 } else { 0.0..=22.0 };
        assert!(expected.contains(&waited.as_secs_f64()) && !is_stale, "{lease:?}: {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_is_not_fenced_while_the_service_stalls_its_flush() {
    for level in [1, 2] {
        let world = World::at_level(level);
        let [holder, waiter] = world.mounts().await;
        holder.lease(FILE, Lease::Write).await;
        holder.set(Health::Stuck);
        *world.replicas.stalled_until.lock() = Some(Instant::now() + seconds(30.0));
        let flush = async {
            holder.commit_data().await;
            holder.set(Health::Well);
        };
        tokio::join!(waiter.change(FILE), flush);
        assert!(holder.is_open(), "level {level}");
    }
}
