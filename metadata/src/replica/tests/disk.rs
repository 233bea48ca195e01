//! Replicas whose disks hang or slow down.

use std::sync::Arc;
use std::time::Duration;

use meta_client::MetaService;
use namespace::Query;
use parking_lot::Mutex;
use status::metadata_disk::{MetadataDisk, MetadataDiskState};

use super::space::Three;
use super::{Replica, Wire, make, names, small, until, volume};

const STEP: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
enum Kind {
    /// A write blocks its thread, as a short one does on a hung disk.
    Blocks,
    /// A write does not end, while its thread goes on.
    Waits,
    Slow,
}

/// What happens to the writes of a disk.
#[derive(Default)]
pub(crate) struct Fault(Mutex<Option<Kind>>);

impl Fault {
    /// Blocks a thread that has no runtime while the disk hangs.
    pub(crate) fn block(&self) {
        while matches!(*self.0.lock(), Some(Kind::Blocks | Kind::Waits)) {
            std::thread::sleep(STEP);
        }
    }

    pub(crate) async fn strike(&self) {
        loop {
            let kind = *self.0.lock();
            match kind {
                None => return,
                Some(Kind::Blocks) => std::thread::sleep(STEP),
                Some(Kind::Waits) => meta_raft::sleep(STEP).await,
                Some(Kind::Slow) => return meta_raft::sleep(40 * STEP).await,
            }
        }
    }
}

/// A fault that ends when this is dropped, so that a failed test can stop its replicas.
struct Sick(Arc<Replica>);

impl Sick {
    fn make(replica: &Arc<Replica>, kind: Kind) -> Sick {
        *replica.disks().own.fault.0.lock() = Some(kind);
        Sick(Arc::clone(replica))
    }

    /// Its disk, as another replica that leads reports it.
    fn seen_by_successor(&self, three: &Three) -> Option<MetadataDisk> {
        let leader = &three.replicas[three.leader()?.0];
        leader.known_disks().remove(&self.0.id()).filter(|_| leader.id() != self.0.id())
    }
}

impl Drop for Sick {
    fn drop(&mut self) {
        *self.0.disks().own.fault.0.lock() = None;
    }
}

async fn sicken_leader(three: &Three, kind: Kind) -> (Sick, crate::Service) {
    let leads = three.replicas.iter().map(|replica| Box::pin(replica.leads()));
    let (service, at, _) = futures_util::future::select_all(leads).await;
    (Sick::make(&three.replicas[at], kind), service.unwrap())
}

async fn hung_leader_gives_way(kind: Kind) {
    let three = Three::start().await;
    let (sick, service) = sicken_leader(&three, kind).await;
    let _waiting = service.call(volume("in doubt"));
    until("sent its callers away", || *sick.0.stalled().borrow()).await;
    assert!(!service.is_ready() && service.read(Query::Volumes).await.is_err());
    make(&three.all(), "second").await;
    until("reported", || sick.seen_by_successor(&three).is_some_and(|disk| disk.is_hung())).await;
    let (replica, applied) = (Arc::clone(&sick.0), three.all().map(Replica::applied).into_iter().max());
    drop(sick);
    until("caught up", || Some(replica.applied()) >= applied && !*replica.stalled().borrow()).await;
    assert!(names(&three.all()).await.contains(&"second".to_owned()));
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_gives_way_and_is_reported() {
    tokio::join!(hung_leader_gives_way(Kind::Blocks), hung_leader_gives_way(Kind::Waits));
}

#[tokio::test]
async fn a_leader_with_a_slow_disk_hands_over_and_is_reported() {
    let three = Three::start().await;
    let (sick, _) = sicken_leader(&three, Kind::Slow).await;
    let load = async {
        loop {
            make(&three.all(), "again").await;
            tokio::time::sleep(10 * STEP).await;
        }
    };
    let is_slow = || sick.seen_by_successor(&three).is_some_and(|disk| disk.state == MetadataDiskState::Slow);
    tokio::select! {
        () = load => {}
        () = until("handed over", is_slow) => {}
    }
}

#[tokio::test]
async fn the_only_replica_reports_its_hung_disk_and_keeps_its_callers() {
    let (folder, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    Replica::create(folder.path(), &small()).unwrap();
    wire.start(folder.path(), "a", &[]);
    let replica = wire.stop("a");
    let service = replica.leads().await.unwrap();
    let sick = Sick::make(&replica, Kind::Blocks);
    let waiting = service.call(volume("late"));
    until("reported", || service.disk().is_hung()).await;
    assert!(!*replica.stalled().borrow() && service.read(Query::Volumes).await.is_ok());
    drop(sick);
    assert!(waiting.await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_writes_no_log_is_seen_to_hang_while_it_is_probed() {
    let folder = tempfile::tempdir().unwrap();
    let disk = Arc::new(crate::disk::Disk::of(folder.path()));
    *disk.fault.0.lock() = Some(Kind::Blocks);
    let _probing = disk.probing();
    until("hung", || disk.report().is_hung()).await;
    *disk.fault.0.lock() = None;
    until("responding", || !disk.report().is_hung()).await;
}
