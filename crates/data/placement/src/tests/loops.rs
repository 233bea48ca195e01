//! Sweep and reclaim: which fragments are deleted, and which stay.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use checksum::block_crcs;
use clock::SimClock;
use device::IoBuf;
use meta_client::memory::Fault;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Command, Envelope, Query, Reply};
use store::{FragmentStore, Put, PutAck};
use types::{Epoch, ExtentId, Nanos};

use super::{Cluster, LEN, fragment, row};
use crate::{AbsenceTimeouts, DeathBarrier, Driver, PlacementStats, Reclaim, ReclaimError, Sweep};

async fn sweep(cluster: &Cluster) -> (Sweep, Arc<PlacementStats>) {
    let stats = Arc::new(PlacementStats::default());
    (Sweep::new(cluster.driver(1).await.0, Arc::clone(&stats)), stats)
}

async fn reclaim(cluster: &Cluster) -> (Reclaim, Arc<PlacementStats>) {
    let stats = Arc::new(PlacementStats::default());
    (Reclaim::new(cluster.driver(1).await.0, cluster.service(), Arc::clone(&stats)), stats)
}

#[tokio::test]
async fn only_what_is_settled_and_unnamed_goes() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let (mut sweep, stats) = sweep(&cluster).await;
    let kept = mount.seal().await;
    mount.file("kept", &kept).await;
    let abandoned = mount.seal().await;
    let in_flight = mount.seal().await;
    let late = mount.seal().await;
    assert_eq!(cluster.fragments(), 4);

    sweep.round().await.expect("a round");
    assert_eq!(cluster.fragments(), 4, "nothing is settled");
    mount.extents.abandoned(abandoned.id);
    mount.extents.abandoned(late.id);
    sweep.round().await.expect("a round");
    assert_eq!(cluster.fragments(), 4, "the service has not heard of it");
    mount.advance_mark().await;
    sweep.round().await.expect("a round");
    assert_eq!(cluster.fragments(), 3, "below the mark is one without a map row");
    assert!(mount.extents.read(&row(&abandoned), 0..5).await.is_err());
    mount.extents.read(&row(&in_flight), 0..5).await.expect("its commit may still come");
    mount.file("in flight", &in_flight).await;

    mount.session.close().await.expect("closed");
    sweep.round().await.expect("a round");
    assert_eq!(cluster.fragments(), 2, "of a closed session only what is named stays");
    for extent in [&kept, &in_flight] {
        assert_eq!(mount.extents.read(&row(extent), 0..LEN as u32).await.expect("read"), [7; LEN]);
    }
    let counts = stats.counts();
    assert_eq!((counts.sweeps, counts.orphans, counts.orphan_bytes), (4, 2, 2 * LEN as u64));
    assert_eq!(counts.listed, 4 + 4 + 4 + 3);
}

#[tokio::test]
async fn a_sweep_sees_every_fragment_across_its_batches() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let kept = mount.seal().await;
    mount.file("kept", &kept).await;
    for n in 0..1300_u32 {
        let extent = mount.extents.seal(&n.to_le_bytes()).await.expect("sealed");
        mount.extents.abandoned(extent.id);
    }
    mount.advance_mark().await;
    let (mut sweep, stats) = sweep(&cluster).await;
    sweep.round().await.expect("a round");
    assert_eq!((cluster.fragments(), stats.counts().orphans), (1, 1300));
}

#[tokio::test]
async fn what_a_failed_put_left_in_another_group_goes() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let extent = mount.seal().await;
    mount.file("file", &extent).await;
    let other = cluster.groups.iter().position(|group| group.id != extent.group).expect("two groups");
    let stored = [7; LEN];
    let stray = Put {
        id: fragment(cluster.groups[other].id, &extent),
        epoch: Epoch(1),
        stored_len: LEN as u32,
        block_crcs: block_crcs(&stored),
        content_crc: extent.content_crc,
    };
    let ack = cluster.stores[other].put(stray, vec![IoBuf::from_bytes(&stored)]).await;
    assert_eq!((ack, cluster.fragments()), (Ok(PutAck::Stored), 2));
    let (mut sweep, _) = sweep(&cluster).await;
    sweep.round().await.expect("a round");
    assert_eq!((cluster.fragments(), cluster.stores[other].fragments()), (1, 0));
}

#[tokio::test]
async fn a_failed_disk_stops_neither_the_sweep_nor_reclaim_on_other_disks() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let (mut sweep, _) = sweep(&cluster).await;
    let (reclaim, stats) = reclaim(&cluster).await;
    for n in 0..40 {
        let (dead, orphan) = (mount.seal().await, mount.seal().await);
        mount.file(&n.to_string(), &dead).await;
        mount.remove(&cluster, &n.to_string()).await;
        mount.extents.abandoned(orphan.id);
    }
    mount.advance_mark().await;
    assert!(cluster.stores.iter().all(|store| store.fragments() > 0));
    cluster.stores[0].set_broken(true);
    assert_eq!((reclaim.step().await, stats.counts().out_of_reach), (Ok(40), 0));
    sweep.round().await.expect("a round");
    assert_eq!(cluster.stores[1].fragments(), 0);
    cluster.stores[0].set_broken(false);
    sweep.round().await.expect("a round");
    assert_eq!(cluster.fragments(), 0, "what reclaim had to leave are orphans");
}

#[tokio::test]
async fn dead_extents_give_their_space_back_and_their_rows_go() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let (reclaim, stats) = reclaim(&cluster).await;
    let (dead, live) = (mount.seal().await, mount.seal().await);
    mount.file("dead", &dead).await;
    mount.file("live", &live).await;
    assert_eq!(reclaim.step().await, Ok(0));
    mount.remove(&cluster, "dead").await;
    let free = mount.extents.space().free;

    // The service fails at each of the steps; nothing is lost by it.
    cluster.service.fail_next([Fault::LoseCall]);
    assert_eq!(reclaim.step().await, Err(ReclaimError::Ask(CallError::Lost("the call".into()))));
    assert_eq!(cluster.fragments(), 1, "the fragment goes before the row");
    cluster.service.fail_next([Fault::LoseReply]);
    assert_eq!(reclaim.step().await, Err(ReclaimError::Ask(CallError::Lost("the reply".into()))));
    assert_eq!(reclaim.step().await, Ok(0), "the row is gone already");

    assert!(mount.extents.space().free > free);
    let query = Query::DeadExtents { volume: cluster.volume, max: 10 };
    assert_eq!(mount.session.read(query).await, Ok(Answer::Extents(vec![])));
    assert_eq!(mount.extents.read(&row(&live), 0..LEN as u32).await.expect("read"), [7; LEN]);
    mount.remove(&cluster, "live").await;
    assert_eq!(reclaim.step().await, Ok(1));
    assert_eq!((cluster.fragments(), stats.counts().dead_extents), (0, 1));
}

#[tokio::test]
async fn a_dead_extent_stays_until_the_bucket_sync_has_seen_it_die() {
    let cluster = Cluster::new().await;
    let (mount, driver) = (cluster.mount().await, cluster.driver(1).await.0);
    let reclaim = Reclaim::new(Arc::clone(&driver), cluster.service(), Arc::default());
    let (seen, unseen) = (mount.seal().await, mount.seal().await);
    for (name, extent) in [("seen", &seen), ("unseen", &unseen)] {
        mount.file(name, extent).await;
        mount.remove(&cluster, name).await;
    }
    let answer = |answer: Result<BTreeSet<ExtentId>, CallError>| {
        let barrier: DeathBarrier = Arc::new(move |_| Box::pin(std::future::ready(answer.clone())));
        driver.offload().barrier = Some(barrier);
    };
    let unread = CallError::Lost("its partition".into());
    answer(Err(unread.clone()));
    assert_eq!((reclaim.step().await, cluster.fragments()), (Err(ReclaimError::Ask(unread)), 2));
    answer(Ok(BTreeSet::from([seen.id])));
    assert_eq!((reclaim.step().await, cluster.fragments()), (Ok(1), 1));
    answer(Ok(BTreeSet::from([unseen.id])));
    assert_eq!((reclaim.step().await, cluster.fragments()), (Ok(1), 0));
}

#[tokio::test]
async fn a_dead_extent_waits_for_a_disk_that_has_not_reported_yet() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let dead = mount.seal().await;
    mount.file("dead", &dead).await;
    mount.remove(&cluster, "dead").await;
    let (stats, clock) = (Arc::new(PlacementStats::default()), Arc::new(SimClock::new(Nanos(0))));
    let started = Driver::without_disks(cluster.service(), clock, AbsenceTimeouts::default(), 1).await;
    let reclaim = Reclaim::new(started.expect("started").0, cluster.service(), Arc::clone(&stats));
    assert_eq!(reclaim.step().await, Ok(0));
    assert_eq!((cluster.fragments(), stats.counts().out_of_reach), (1, 1));
}

#[tokio::test]
async fn a_sweep_leaves_the_dead_to_reclaim() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    let dead = mount.seal().await;
    mount.file("dead", &dead).await;
    mount.advance_mark().await;
    mount.remove(&cluster, "dead").await;
    let (mut sweep, _) = sweep(&cluster).await;
    sweep.round().await.expect("a round");
    assert_eq!(cluster.fragments(), 1);
}

#[tokio::test]
async fn a_deleted_volume_gives_all_of_its_space_back() {
    let cluster = Cluster::new().await;
    let space = || cluster.stores.each_ref().map(|store| store.space().free);
    let before = space();
    let mount = cluster.mount().await;
    for n in 0..700 {
        let extent = mount.seal().await;
        mount.file(&n.to_string(), &extent).await;
    }
    // No file will ever reference this extent.
    mount.seal().await;
    let delete = Command::DeleteVolume { volume: cluster.volume };
    assert_eq!(cluster.service.run(delete.clone()), Reply::Failed(types::Errno::EBUSY));
    mount.session.close().await.expect("closed");
    assert_eq!(cluster.service.run(delete.clone()), Reply::Done);
    let (reclaim, stats) = reclaim(&cluster).await;
    let (mut sweep, _) = sweep(&cluster).await;
    let steps = Command::Reclaim { volume: cluster.volume, steps: 300 };
    // Fragments go while rows are still looked at.
    let mut freed_early = 0;
    while cluster.service.run(steps.clone()) != Reply::Left(0) {
        freed_early += reclaim.step().await.expect("a step");
    }
    assert!(freed_early > 0);
    while reclaim.step().await.expect("a step") > 0 {}
    assert_eq!(stats.counts().dead_extents, 700);
    assert_eq!(cluster.service.run(delete), Reply::Gone);
    sweep.round().await.expect("a round");
    assert_eq!((cluster.fragments(), space()), (0, before));
}

#[tokio::test]
async fn idle_volumes_cost_no_queries() {
    let mut reads = Vec::new();
    for volumes in [0, 50] {
        let cluster = Cluster::new().await;
        (0..volumes).for_each(|volume| _ = cluster.service.create_volume(&format!("v{volume}"), 1 << 30));
        let driver = cluster.driver(1).await.0;
        driver.raise_level(1).await.expect("raised");
        let reclaim = Reclaim::new(Arc::clone(&driver), cluster.service(), Arc::default());
        let round = async || {
            let before = cluster.service.reads();
            driver.reconcile().await.expect("reconciled");
            assert_eq!(reclaim.step().await, Ok(0));
            cluster.service.reads() - before
        };
        assert!(round().await > volumes, "the first round reads every volume");
        round().await;
        reads.push(round().await);
    }
    assert_eq!(reads[0], reads[1]);
}

#[tokio::test]
async fn extents_that_die_behind_the_cursor_are_reclaimed_too() {
    let cluster = Cluster::new().await;
    let mount = cluster.mount().await;
    for n in 0..700 {
        let extent = mount.seal().await;
        mount.file(&n.to_string(), &extent).await;
    }
    for n in 1..700 {
        mount.remove(&cluster, &n.to_string()).await;
    }
    let (reclaim, _) = reclaim(&cluster).await;
    assert_eq!(reclaim.step().await, Ok(512));
    mount.remove(&cluster, "0").await;
    for freed in [699 - 512, 1, 0] {
        assert_eq!(reclaim.step().await, Ok(freed));
    }
    assert_eq!(cluster.fragments(), 0);
}

/// A service on which each listing of dead extents from their start takes half a minute.
struct Tombstones {
    service: Arc<dyn MetaService>,
    clock: Arc<SimClock>,
    listings: AtomicU32,
}

impl MetaService for Tombstones {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.service.call(envelope)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        if matches!(query, Query::DeadExtents { .. }) {
            self.clock.advance(Duration::from_secs(30));
            self.listings.fetch_add(1, Ordering::Relaxed);
        }
        self.service.read(query)
    }
}

#[tokio::test]
async fn a_slow_listing_is_not_repeated_at_each_change_and_no_change_is_forgotten() {
    let (cluster, clock) = (Cluster::new().await, Arc::new(SimClock::new(Nanos(0))));
    let service = Arc::new(Tombstones {
        service: cluster.service(),
        clock: clock.clone(),
        listings: AtomicU32::new(0),
    });
    let (driver, _) =
        Driver::without_disks(cluster.service(), clock.clone(), AbsenceTimeouts::default(), 1).await.unwrap();
    let reclaim = Reclaim::new(driver, service.clone(), Arc::default());
    for limit in 1..=100 {
        cluster.service.run(Command::SetLimit { volume: cluster.volume, limit: limit << 30 });
        assert_eq!(reclaim.step().await, Ok(0));
        clock.advance(Duration::from_secs(1));
    }
    assert_eq!(service.listings.load(Ordering::Relaxed), 1);
    for _ in 0..2 {
        clock.advance(Duration::from_secs(300));
        assert_eq!(reclaim.step().await, Ok(0));
        assert_eq!(service.listings.load(Ordering::Relaxed), 2);
    }
}
