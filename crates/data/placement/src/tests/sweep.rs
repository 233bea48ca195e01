//! The sweep examines what an event can have left, however many other fragments there are.

use std::sync::Arc;
use std::time::Duration;

use clock::{Clock, SimClock};
use namespace::Command;
use store::{DiskId, FragmentStore};
use types::{Epoch, Nanos};

use super::{Cluster, Mount, fragment, put};
use crate::sweep::round::UNPACED;
use crate::{AbsenceTimeouts, Driver, Pace, PlacementStats, Reclaim, Sweep};

/// A large cluster whose sweep has ended the fast part of its round. The round's pauses outlast a test.
struct Bench {
    cluster: Cluster,
    clock: SimClock,
    driver: Arc<Driver>,
    sweep: Sweep,
    stats: Arc<PlacementStats>,
    idle: usize,
}

impl Bench {
    async fn new() -> (Bench, Mount) {
        let (cluster, clock, idle) = (Cluster::new().await, SimClock::new(Nanos(0)), 4 * UNPACED);
        let mount = cluster.mount().await;
        for n in 0..idle {
            // Small fragments fit the disks. Only their rows matter.
            let extent = mount.extents.seal(&[7; 10]).await.expect("sealed");
            mount.file(&n.to_string(), &extent).await;
        }
        mount.advance_mark().await;
        let (driver, stats) = (lead(&cluster, &clock).await, Arc::<PlacementStats>::default());
        let sweep = Sweep::new(Arc::clone(&driver), Arc::clone(&stats));
        let mut bench = Bench { cluster, clock, driver, sweep, stats, idle };
        assert!((UNPACED..2 * UNPACED).contains(&bench.run(30).await));
        (bench, mount)
    }

    /// Sweeps for some seconds, and returns the number of fragments that were examined.
    async fn run(&mut self, seconds: u64) -> usize {
        let (end, before) = (self.clock.elapsed() + Duration::from_secs(seconds), self.stats.counts().listed);
        let pace = Pace { sweep_every: Duration::from_secs(86_400), ..Pace::default() };
        while self.clock.elapsed() < end {
            self.clock.advance(self.sweep.advance(&pace).await.expect("a step"));
        }
        (self.stats.counts().listed - before) as usize
    }

    /// The fragments besides those of the idle files.
    fn others(&self) -> isize {
        self.cluster.fragments() as isize - self.idle as isize
    }
}

async fn lead(cluster: &Cluster, clock: &SimClock) -> Arc<Driver> {
    let started =
        Driver::without_disks(cluster.service(), Arc::new(clock.clone()), AbsenceTimeouts::default(), 1);
    let (driver, _) = started.await.expect("a driver");
    driver.raise_level(1).await.expect("raised");
    for disk in 0..2 {
        arrive(&driver, cluster, disk).await;
    }
    driver
}

async fn arrive(driver: &Driver, cluster: &Cluster, disk: u8) {
    let store = Arc::clone(&cluster.stores[usize::from(disk)]);
    driver.arrived(DiskId([disk + 1; 16]), &format!("node{disk}"), store).await.expect("it is used");
}

#[tokio::test]
async fn each_event_costs_only_its_own_fragments() {
    let (mut bench, mount) = Bench::new().await;
    assert_eq!(bench.run(600).await, 0, "nothing has changed");

    // A put fails, and the extent is stored in the other group.
    let extent = mount.seal().await;
    mount.file("retried", &extent).await;
    let other = bench.cluster.groups.iter().position(|group| group.id != extent.group).expect("two groups");
    let group = bench.driver.group(bench.cluster.groups[other].id).expect("the group");
    let (stray, bytes) = put(fragment(group.id, &extent), group.epoch, &[7; super::LEN]);
    bench.cluster.stores[other].put(stray, bytes).await.expect("stored");
    mount.advance_mark().await;
    assert_eq!((bench.run(70).await, bench.others()), (2, 1));

    // The mount dies with an extent in flight, and so does one that the sweep never sees open.
    mount.seal().await;
    mount.session.close().await.expect("closed");
    let brief = bench.cluster.mount().await;
    brief.seal().await;
    brief.session.close().await.expect("closed");
    assert_eq!((bench.run(5).await, bench.others()), (2, 1));
    assert_eq!(bench.run(600).await, 0);
}

#[tokio::test]
async fn a_disk_that_returns_is_visited_for_what_it_has_missed() {
    let (mut bench, mount) = Bench::new().await;
    for _ in 0..20 {
        mount.seal().await;
    }
    bench.driver.left(DiskId([1; 16]));
    bench.clock.advance(Duration::from_secs(60));
    for n in 0..40 {
        mount.remove(&bench.cluster, &n.to_string()).await;
    }
    let reclaim = Reclaim::new(Arc::clone(&bench.driver), bench.cluster.service(), Arc::default());
    assert_eq!(reclaim.step().await, Ok(40));
    mount.session.close().await.expect("closed");
    bench.run(70).await;
    let missed = (bench.others() + 40) as usize;
    assert!(missed > 20, "the disk has missed only {missed} deletions");
    arrive(&bench.driver, &bench.cluster, 0).await;
    assert_eq!((bench.run(5).await, bench.others()), (missed, -40));
}

#[tokio::test]
async fn a_disk_whose_index_was_rebuilt_is_fenced_and_swept() {
    let (mut bench, mount) = Bench::new().await;
    let extent = mount.seal().await;
    mount.session.close().await.expect("closed");
    bench.run(70).await;
    let at = bench.cluster.groups.iter().position(|group| group.id == extent.group).expect("its group");
    let (disk, store) = (DiskId([at as u8 + 1; 16]), Arc::clone(&bench.cluster.stores[at]));
    let put_again = async |epoch| {
        let (deleted, bytes) = put(fragment(extent.group, &extent), epoch, &[7; super::LEN]);
        store.put(deleted, bytes).await
    };
    put_again(Epoch(0)).await.expect("there is no fence");
    bench.driver.restarted(disk);
    assert_eq!((bench.run(70).await, bench.others()), (0, 1), "a restart alone costs no visit");

    store.rebuild_index();
    bench.driver.restarted(disk);
    bench.run(70).await;
    assert_eq!(bench.others(), 0);
    assert!(matches!(put_again(Epoch(0)).await, Err(store::PutError::StaleEpoch { .. })));
    assert_eq!(bench.run(600).await, 0, "once is enough");
}

#[tokio::test]
async fn a_new_leader_continues_the_round_and_the_visits() {
    let (mut bench, mount) = Bench::new().await;
    mount.seal().await;
    // The session ends while there is no leader.
    let info = mount.session.info();
    bench.cluster.service.run(Command::CloseSession { volume: info.volume, session: info.session });
    bench.driver = lead(&bench.cluster, &bench.clock).await;
    bench.sweep = Sweep::new(Arc::clone(&bench.driver), Arc::clone(&bench.stats));
    assert!(bench.run(30).await < 2 * UNPACED);
    assert_eq!((bench.others(), bench.stats.counts().sweeps), (0, 0));
    bench.sweep.round().await.expect("a round");
    assert_eq!(bench.stats.counts().listed as usize, bench.idle + 1, "the round has repeated nothing");
}

#[tokio::test]
async fn all_disks_are_visited_once_when_a_restore_keeps_nothing_any_more() {
    let (mut bench, _mount) = Bench::new().await;
    bench.cluster.service.run(Command::Restored {
        epoch: Epoch(1),
        sessions: Vec::new(),
        keep_until: Nanos(0),
    });
    // Each wait is followed by a new leader, and by the round's first steps.
    for (wait, visits) in [(0, false), (86_000, false), (500, true), (0, false)] {
        bench.clock.advance(Duration::from_secs(wait));
        bench.driver = lead(&bench.cluster, &bench.clock).await;
        bench.sweep = Sweep::new(Arc::clone(&bench.driver), Arc::clone(&bench.stats));
        let examined = bench.run(60).await;
        assert_eq!(examined >= bench.idle, visits, "{examined} fragments after {wait} s");
    }
}
