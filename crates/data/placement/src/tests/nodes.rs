//! The placement driver over many nodes, which fail and return.

mod hangs;
mod moving;
mod rebuild;
mod returning;
mod rot;
mod unfenced;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::{Clock, SimClock};
use extents::memory::MemoryStore;
use extents::{BadCopy, Extents, Group, Placement};
use meta_client::Session;
use namespace::{Command, SlotState};
use store::{DiskId, FragmentStore, StoreFuture};
use tokio::sync::mpsc;
use types::{Nanos, VolumeOptions};

use super::{Cluster, LEN, Mount, row};
use crate::{
    AbsenceTimeouts, Backfill, BackfillError, BackfillStep, Driver, DriverError, PlacementStats,
    StrayFragments,
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A test cluster. A disk's number is ten times its node's number, plus its index on that node.
struct Nodes {
    cluster: Cluster,
    clock: SimClock,
    disks: BTreeMap<u8, Arc<MemoryStore>>,
    driver: Arc<Driver>,
    bad: mpsc::Receiver<BadCopy>,
}

fn id(n: u8) -> DiskId {
    DiskId([n; 16])
}

impl Nodes {
    /// The driver is new to a cluster that has run for a while.
    async fn new(copies: usize, disks: &[u8]) -> Nodes {
        let cluster = Cluster::bare().await;
        let clock = SimClock::new(Nanos(0));
        let disks = disks.iter().map(|n| (*n, Arc::new(MemoryStore::new(64 << 20)))).collect();
        let (driver, bad) = driver(&cluster, &clock, copies).await;
        let nodes = Nodes { cluster, clock, disks, driver, bad };
        nodes.arrive_all().await;
        nodes.clock.advance(MINUTE);
        nodes
    }

    /// Restarts only the driver.
    async fn restart(&mut self, copies: usize) {
        (self.driver, self.bad) = driver(&self.cluster, &self.clock, copies).await;
    }

    async fn arrive(&self, n: u8) {
        let store = Arc::clone(&self.disks[&n]) as Arc<dyn FragmentStore>;
        self.driver.arrived(id(n), &format!("node{}", n / 10), store).await.expect("it is used");
    }

    async fn arrive_all(&self) {
        for n in self.disks.keys() {
            self.arrive(*n).await;
        }
    }

    /// Advances the time, and reconciles once a second as the background tasks do.
    async fn pass(&self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.clock.advance(SECOND);
            self.driver.reconcile().await.expect("reconciled");
        }
    }

    fn groups(&self) -> Vec<Vec<(u8, SlotState)>> {
        let slots = |group: &Group| group.slots.iter().map(|slot| (slot.disk.0[0], slot.state)).collect();
        self.driver.snapshot().iter().map(slots).collect()
    }

    fn state(&self, n: u8) -> Vec<SlotState> {
        self.groups().into_iter().flatten().filter(|(disk, _)| *disk == n).map(|(_, state)| state).collect()
    }

    fn epochs(&self) -> Vec<u32> {
        self.driver.snapshot().iter().map(|group| group.epoch.0).collect()
    }

    async fn mount(&self) -> Mount {
        let service = self.cluster.service();
        let session = Session::open(service, self.cluster.volume, 1, 1).await.expect("a session");
        let placement = Arc::clone(&self.driver) as Arc<dyn Placement>;
        let extents = Extents::new(self.cluster.volume, session.info().session, 1, placement, None);
        Mount { session, extents }
    }

    fn filler(&self) -> Backfill {
        Backfill::new(Arc::clone(&self.driver), self.cluster.service(), Arc::default())
    }

    async fn fill(&self) {
        let mut fill = self.filler();
        while fill.step().await.expect("filled") != BackfillStep::Nothing {}
    }

    fn is_whole(&self) -> bool {
        self.groups().iter().flatten().all(|(_, state)| *state == SlotState::In)
    }
}

async fn driver(
    cluster: &Cluster,
    clock: &SimClock,
    copies: usize,
) -> (Arc<Driver>, mpsc::Receiver<BadCopy>) {
    let clock = Arc::new(clock.clone()) as Arc<dyn Clock>;
    let started = Driver::without_disks(cluster.service(), clock, AbsenceTimeouts::default(), copies).await;
    started.expect("started")
}

use SlotState::{Absent, Filling, In};

#[tokio::test]
async fn copies_have_as_much_room_as_there_are_nodes_and_not_disks() {
    let mut nodes = Nodes::new(1, &[10, 11, 12, 20]).await;
    assert_eq!(nodes.driver.nodes().await, Ok(2));
    nodes.driver.left(id(20));
    assert_eq!(nodes.driver.nodes().await, Ok(2), "it may come back");
    nodes.restart(1).await;
    assert_eq!(nodes.driver.nodes().await, Ok(4), "disks that were not seen yet may be of any node");
}

#[tokio::test]
async fn a_disk_that_is_silent_for_5_s_is_absent_and_gets_its_own_slots_back() {
    let nodes = Nodes::new(2, &[10, 20]).await;
    let mount = nodes.mount().await;
    let early = mount.seal().await;
    mount.file("early", &early).await;
    assert_eq!((nodes.groups(), nodes.epochs()), (vec![vec![(10, In), (20, In)]], vec![1]));

    // A restarted agent returns before the timeout, with all its data.
    nodes.driver.left(id(20));
    assert!(!nodes.driver.snapshot()[0].is_reachable(), "its answer is not waited for");
    nodes.pass(4 * SECOND).await;
    nodes.arrive(20).await;
    nodes.pass(10 * SECOND).await;
    assert_eq!((nodes.state(20), nodes.epochs()), (vec![In], vec![1]));

    // A node that reboots takes longer.
    nodes.driver.left(id(20));
    nodes.pass(4 * SECOND).await;
    assert_eq!(nodes.state(20), [In]);
    nodes.pass(SECOND).await;
    assert_eq!((nodes.state(20), nodes.epochs()), (vec![Absent], vec![2]));
    let late = mount.seal().await;
    mount.file("late", &late).await;
    nodes.arrive(20).await;
    assert_eq!(nodes.state(20), [Filling]);
    nodes.fill().await;
    assert!(nodes.is_whole());
    assert_eq!((nodes.disks[&10].fragments(), nodes.disks[&20].fragments()), (2, 2));
}

#[tokio::test]
async fn slots_that_no_node_is_left_for_are_stuck() {
    let mut nodes = Nodes::new(2, &[10, 20]).await;
    nodes.driver.left(id(20));
    assert_eq!(nodes.driver.stuck_slots(), 0, "it may come back");
    nodes.pass(5 * SECOND).await;
    assert_eq!(nodes.driver.stuck_slots(), 1);
    nodes.disks.insert(11, Arc::new(MemoryStore::new(64 << 20)));
    nodes.arrive(11).await;
    assert_eq!(nodes.driver.stuck_slots(), 1, "copies lie on distinct nodes");
    nodes.disks.insert(30, Arc::new(MemoryStore::new(64 << 20)));
    nodes.arrive(30).await;
    assert_eq!(nodes.driver.stuck_slots(), 0, "it will take over");
}

#[tokio::test]
async fn a_client_alone_makes_no_disk_absent_that_answers_the_driver() {
    let nodes = Nodes::new(2, &[10, 20]).await;
    // The client is cut off from one node, the driver is not.
    nodes.driver.lost(vec![id(20)]).await;
    nodes.pass(MINUTE).await;
    assert_eq!((nodes.state(20), nodes.epochs()), (vec![In], vec![1]));
    nodes.disks[&20].set_broken(true);
    nodes.driver.lost(vec![id(20)]).await;
    assert_eq!(nodes.state(20), [Absent], "it does not answer, and no call waits for 5 s");
    nodes.disks[&20].set_broken(false);
    nodes.pass(SECOND).await;
    assert_eq!(nodes.state(20), [Filling], "it answers again");
    // Now the driver loses the disk too.
    nodes.fill().await;
    nodes.driver.left(id(20));
    nodes.driver.lost(vec![id(20)]).await;
    assert_eq!(nodes.state(20), [Absent]);
}

/// The placement as seen by a client that cannot reach one disk's node, but reaches all others.
struct CutOff(Arc<Driver>, DiskId, Arc<MemoryStore>);

impl Placement for CutOff {
    fn groups(&self) -> Arc<Vec<Group>> {
        let mut groups = self.0.groups().to_vec();
        for slot in groups.iter_mut().flat_map(|group| &mut group.slots).filter(|slot| slot.disk == self.1) {
            slot.store = Some(Arc::clone(&self.2) as Arc<dyn FragmentStore>);
        }
        Arc::new(groups)
    }

    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        self.0.changed(seen)
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        self.0.lost(disks)
    }

    fn bad_copy(&self, copy: BadCopy) {
        self.0.bad_copy(copy);
    }
}

#[tokio::test]
async fn a_client_that_is_cut_off_from_a_node_goes_on_with_the_others() {
    let nodes = Nodes::new(2, &[10, 20, 30]).await;
    let mount = nodes.mount().await;
    let mut made = Vec::new();
    for _ in 0..9 {
        made.push(mount.seal().await);
    }
    let nothing = Arc::new(MemoryStore::new(64 << 20));
    nothing.set_broken(true);
    let cut_off = Arc::new(CutOff(Arc::clone(&nodes.driver), id(30), Arc::clone(&nothing)));
    let session = mount.session.info().session;
    let extents = Extents::new(nodes.cluster.volume, session, 100, cut_off, None);
    let before = nodes.disks[&30].fragments();
    for extent in &made {
        assert_eq!(extents.read(&row(extent), 0..LEN as u32).await, Ok(vec![7; LEN]));
    }
    for _ in 0..9 {
        extents.seal(&[7; LEN]).await.expect("the group of the two others takes it");
    }
    nodes.pass(MINUTE).await;
    assert_eq!((nodes.disks[&30].fragments(), nodes.is_whole()), (before, true));
    assert_eq!(nodes.epochs(), [1, 1, 1], "no other disk has it");

    // Without another whole group it waits until one is written without its absent disk.
    nodes.driver.left(id(10));
    let mut seal = Box::pin(extents.seal(&[7; LEN]));
    for _ in 0..3 {
        assert!(futures_util::future::poll_immediate(&mut seal).await.is_none());
    }
    let before = nodes.disks[&20].fragments();
    nodes.pass(5 * SECOND).await;
    seal.await.expect("sealed");
    assert_eq!((nodes.state(10), nodes.disks[&20].fragments()), (vec![Absent, Absent], before + 1));
}

#[tokio::test]
async fn a_write_waits_until_it_is_clear_whether_a_node_comes_back() {
    let nodes = Nodes::new(2, &[10, 20]).await;
    let mount = nodes.mount().await;
    nodes.driver.left(id(20));
    let mut seal = Box::pin(mount.extents.seal(&[7; LEN]));
    for _ in 0..10 {
        assert!(futures_util::future::poll_immediate(&mut seal).await.is_none());
    }
    assert_eq!(nodes.disks[&10].fragments(), 0);
    nodes.pass(5 * SECOND).await;
    seal.await.expect("sealed");
    assert_eq!((nodes.state(20), nodes.disks[&10].fragments()), (vec![Absent], 1));
}

#[tokio::test]
async fn after_a_power_cut_of_all_nodes_nothing_is_absent_for_a_minute() {
    let mut nodes = Nodes::new(2, &[10, 20, 30]).await;
    let mount = nodes.mount().await;
    let extent = mount.seal().await;
    mount.file("file", &extent).await;
    let before = nodes.epochs();
    nodes.restart(2).await;
    assert!(nodes.driver.snapshot().iter().all(|group| !group.is_reachable()));
    nodes.pass(30 * SECOND).await;
    nodes.arrive(10).await;
    nodes.driver.lost(vec![id(20), id(30)]).await;
    nodes.pass(29 * SECOND).await;
    assert_eq!((nodes.epochs(), nodes.is_whole()), (before.clone(), true));
    nodes.arrive(20).await;
    // The third disk never arrives. The groups continue without it, and nothing else changes.
    nodes.pass(2 * SECOND).await;
    assert_eq!(nodes.state(30), [Absent, Absent]);
    assert_eq!((nodes.state(10), nodes.state(20)), (vec![In, In], vec![In, In]));
    assert_eq!(nodes.groups().len(), before.len());
}

#[tokio::test]
async fn others_take_over_after_10_minutes_and_a_disk_that_comes_back_is_one_more() {
    let nodes = Nodes::new(2, &[10, 20, 30]).await;
    let mount = nodes.mount().await;
    let mut made = Vec::new();
    for n in 0..12 {
        made.push(mount.seal().await);
        mount.file(&format!("f{n}"), &made[n]).await;
    }
    nodes.driver.left(id(30));
    nodes.pass(599 * SECOND).await;
    assert_eq!(nodes.state(30), [Absent, Absent]);
    nodes.pass(SECOND).await;
    assert_eq!(nodes.state(30), [], "each of its groups has the other disk now");
    let had = nodes.disks[&30].fragments();
    assert!(had > 0);

    nodes.arrive(30).await;
    nodes.pass(SECOND).await;
    assert_eq!(nodes.state(30), [In, In], "in groups that have no data yet");
    let stats = Arc::new(PlacementStats::default());
    let mut strays = StrayFragments::new(Arc::clone(&nodes.driver), Arc::clone(&stats));
    strays.round().await.expect("looked");
    assert_eq!(nodes.disks[&30].fragments(), had, "others do not have everything yet");
    nodes.fill().await;
    assert!(nodes.is_whole());
    nodes.clock.advance(MINUTE);
    strays.round().await.expect("cleared");
    assert_eq!((nodes.disks[&30].fragments(), stats.counts().orphans), (0, had as u64));
    for extent in &made {
        let read = mount.extents.read(&row(extent), 0..LEN as u32).await;
        assert_eq!(read.expect("two others have it"), [7; LEN]);
    }
    while nodes.disks[&30].fragments() == 0 {
        mount.seal().await;
    }
    strays.round().await.expect("nothing to clear");
    assert!(nodes.disks[&30].fragments() > 0, "it has a slot for it");
}

#[tokio::test]
async fn a_blank_disk_of_the_same_node_takes_the_place_of_one_that_is_gone_at_once() {
    for copies in [2, 3] {
        let mut nodes = Nodes::new(copies, &[10, 20, 30]).await;
        let mount = nodes.mount().await;
        for n in 0..6 {
            let extent = mount.seal().await;
            mount.file(&format!("f{n}"), &extent).await;
        }
        let had = nodes.disks[&10].fragments();
        assert!(had > 0);
        // Also in the first minute of a driver: the node itself says that it does not have the disk.
        nodes.restart(copies).await;
        nodes.arrive_all().await;
        nodes.driver.gone(id(10));
        nodes.disks.insert(11, Arc::new(MemoryStore::new(64 << 20)));
        nodes.arrive(11).await;
        assert_eq!(nodes.state(10), [], "{copies} copies");
        assert!(nodes.state(11).contains(&Filling));
        nodes.fill().await;
        assert!(nodes.is_whole());
        assert_eq!(nodes.disks[&11].fragments(), had);
    }
}

#[tokio::test]
async fn a_new_leader_finds_the_disk_that_a_blank_one_has_replaced() {
    let mut nodes = Nodes::new(3, &[10, 12, 20, 30]).await;
    nodes.driver.raise_level(1).await.expect("raised");
    nodes.pass(SECOND).await;
    nodes.restart(3).await;
    nodes.arrive(20).await;
    nodes.arrive(30).await;
    assert_eq!(nodes.driver.replaced_on("node1", &[id(12)]), [], "the other disk may be late");
    assert_eq!(nodes.driver.replaced_on("node1", &[id(11), id(12)]), [id(10)]);
    nodes.driver.gone(id(10));
    nodes.disks.insert(11, Arc::new(MemoryStore::new(64 << 20)));
    nodes.arrive(11).await;
    assert_eq!(nodes.state(10), []);
    assert!(nodes.state(11).contains(&Filling));
}

#[tokio::test]
async fn a_disk_that_has_data_waits_before_it_takes_the_place_of_one_that_is_gone() {
    let nodes = Nodes::new(2, &[10, 11, 20]).await;
    nodes.driver.gone(id(10));
    nodes.pass(599 * SECOND).await;
    assert_eq!(nodes.state(10), [Absent]);
    nodes.arrive(10).await;
    assert_eq!(nodes.state(10), [Filling], "it was only left out of the options");
}

#[tokio::test]
async fn the_last_whole_copy_is_never_given_up() {
    let nodes = Nodes::new(2, &[10, 20]).await;
    let mount = nodes.mount().await;
    let extent = mount.seal().await;
    mount.file("file", &extent).await;
    // One leaves, something is written, then the other one leaves too.
    nodes.driver.left(id(20));
    nodes.pass(5 * SECOND).await;
    let late = mount.seal().await;
    mount.file("late", &late).await;
    nodes.driver.left(id(10));
    nodes.pass(20 * MINUTE).await;
    assert_eq!(nodes.groups(), [[(10, In), (20, Absent)]]);
    assert_eq!(nodes.driver.retire(id(10)).await, Err(DriverError::LastCopy(id(10))));
    // There is no source to fill another disk from, so the old disk keeps its slot.
    let (spare, store) = (id(30), Arc::new(MemoryStore::new(64 << 20)));
    nodes.driver.arrived(spare, "node3", store).await.expect("it is used");
    nodes.pass(20 * MINUTE).await;
    assert_eq!(nodes.groups()[0], [(10, In), (20, Absent)]);
    nodes.arrive(20).await;
    nodes.pass(MINUTE).await;
    assert_eq!(nodes.groups()[0], [(10, In), (20, Filling)]);
    assert!(!nodes.driver.snapshot()[0].is_reachable(), "it waits");
    nodes.arrive(10).await;
    nodes.fill().await;
    assert!(nodes.is_whole());
    assert_eq!(nodes.disks[&20].fragments(), 2);
}

#[tokio::test]
async fn of_disks_that_left_at_once_the_first_that_comes_back_has_everything() {
    let nodes = Nodes::new(2, &[10, 20]).await;
    let mount = nodes.mount().await;
    let extent = mount.seal().await;
    mount.file("file", &extent).await;
    nodes.driver.left(id(10));
    nodes.driver.left(id(20));
    nodes.pass(20 * MINUTE).await;
    assert_eq!(nodes.groups(), [[(10, In), (20, In)]], "nothing could be written that one lacks");
    nodes.arrive(20).await;
    nodes.pass(SECOND).await;
    assert_eq!(nodes.groups(), [[(10, Absent), (20, In)]]);
    mount.seal().await;
}

#[tokio::test]
async fn of_many_groups_only_those_with_a_live_disk_go_on() {
    let nodes = Nodes::new(2, &[10, 20, 30]).await;
    nodes.driver.left(id(10));
    nodes.driver.left(id(20));
    nodes.pass(5 * SECOND).await;
    assert_eq!(nodes.groups(), [[(10, In), (20, In)], [(10, Absent), (30, In)], [(20, Absent), (30, In)]]);
}

#[tokio::test]
async fn copies_lie_on_distinct_nodes_in_as_many_as_are_asked_for() {
    let nodes = Nodes::new(2, &[10, 11, 20, 21]).await;
    let pairs = [[10, 20], [10, 21], [11, 20], [11, 21]].map(|pair| pair.map(|disk| (disk, In)).to_vec());
    let mut drawn = nodes.groups();
    drawn.sort_unstable_by_key(|group| (group[0].0, group[1].0));
    assert_eq!(drawn, pairs);
    nodes.driver.provide(types::Redundancy::copies(3)).await.expect("asked for");
    assert_eq!(nodes.groups().len(), 4, "there are two nodes");
    let store = Arc::new(MemoryStore::new(64 << 20));
    nodes.driver.arrived(id(30), "node3", store).await.expect("it is used");
    let widths: Vec<usize> = nodes.groups().iter().map(Vec::len).collect();
    assert_eq!(widths.iter().filter(|width| **width == 3).count(), 4);
    assert_eq!(widths.iter().filter(|width| **width == 2).count(), 8);
}

#[tokio::test]
async fn volumes_with_copies_of_their_own_have_groups_after_a_restart() {
    let mut nodes = Nodes::new(1, &[10, 20]).await;
    let make = Command::CreateWithOptions {
        options: VolumeOptions::with_copies(Some(2)),
        name: b"safe".to_vec(),
        limit: 1 << 30,
        hash_key: [1; 16],
        mode: 0o755,
        cred: super::CRED,
    };
    nodes.cluster.service.run(make);
    assert_eq!(nodes.groups().len(), 2);
    nodes.restart(1).await;
    nodes.arrive_all().await;
    assert_eq!(nodes.groups().into_iter().filter(|group| group.len() == 2).count(), 1);

    // A disk that joins gets no group that no volume would use: that could never be filled again.
    let delete = Command::DeleteVolume { volume: nodes.cluster.volume };
    nodes.cluster.service.run(delete);
    nodes.restart(1).await;
    nodes.disks.insert(30, Arc::new(MemoryStore::new(64 << 20)));
    nodes.arrive_all().await;
    let widths: Vec<usize> = nodes.groups().iter().map(Vec::len).collect();
    assert_eq!(widths, [1, 1, 2, 2, 2]);
}

#[tokio::test]
async fn a_disk_that_was_given_up_stays_out_and_stops_nothing() {
    let nodes = Nodes::new(2, &[10, 20, 30]).await;
    nodes.driver.retire(id(30)).await.expect("retired");
    assert_eq!(nodes.state(30), []);
    nodes.arrive(30).await;
    nodes.pass(MINUTE).await;
    assert_eq!(nodes.state(30), []);
    assert_eq!(nodes.groups().len(), 3);
}

#[tokio::test]
async fn a_slot_lacks_copies_until_the_disk_answers_that_has_them() {
    let nodes = Nodes::new(2, &[10, 20]).await;
    let mount = nodes.mount().await;
    nodes.driver.left(id(20));
    nodes.pass(5 * SECOND).await;
    let extent = mount.seal().await;
    mount.file("f", &extent).await;
    nodes.arrive(20).await;
    nodes.disks[&10].fail_reads(Some(device::IoError::Gone));
    let mut fill = nodes.filler();
    for _ in 0..4 {
        assert_eq!(fill.step().await, Err(BackfillError::Away(id(10))));
    }
    assert_eq!(nodes.state(20), [Filling]);
    nodes.disks[&10].fail_reads(None);
    nodes.fill().await;
    assert_eq!((nodes.state(20), nodes.disks[&20].fragments()), (vec![In], 1));
}

#[tokio::test]
async fn a_slot_that_cannot_be_filled_holds_up_no_other() {
    let nodes = Nodes::new(2, &[10, 20, 30]).await;
    let mount = nodes.mount().await;
    for away in [20, 30] {
        nodes.driver.left(id(away));
    }
    nodes.pass(5 * SECOND).await;
    for n in 0..4 {
        let extent = mount.seal().await;
        mount.file(&format!("f{n}"), &extent).await;
    }
    nodes.disks[&20].set_longest(1);
    nodes.arrive(20).await;
    nodes.arrive(30).await;
    let mut fill = nodes.filler();
    let mut failures = 0;
    for _ in 0..40 {
        failures += u32::from(fill.step().await.is_err());
    }
    assert!(failures > 0, "the disk has no room");
    assert_eq!(nodes.state(30), [In, In]);
}

#[tokio::test]
async fn disks_that_return_together_share_their_plan_and_the_end_of_their_fills() {
    let all: Vec<u8> = (1..=24).map(|node| node * 10).collect();
    let (nodes, away) = (Nodes::new(3, &all).await, &all[..12]);
    nodes.driver.left_all(&away.iter().copied().map(id).collect::<Vec<_>>());
    nodes.pass(6 * SECOND).await;
    let absent = nodes.groups().iter().flatten().filter(|(_, state)| *state == Absent).count() as u64;
    assert!(away.iter().all(|disk| nodes.state(*disk).contains(&Absent)));

    let (busy, reads) = (nodes.driver.lock_changes().await, || nodes.cluster.service.reads());
    let (before, arrivals) =
        (reads(), futures_util::future::join_all(away.iter().map(|disk| nodes.arrive(*disk))));
    tokio::join!(biased; arrivals, async { drop(busy) });
    assert!(reads() - before < away.len() as u64, "{} reads", reads() - before);
    let before = reads();
    nodes.fill().await;
    assert!(nodes.is_whole());
    assert!(reads() - before < absent / 2, "{} reads for {absent} slots", reads() - before);
}
