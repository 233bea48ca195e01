//! Repacking, interrupted at each of its stages.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use extents::CurrentRow;
use meta_client::memory::Fault;
use namespace::{Command, ExtentRow, PlacementChange};
use store::StoreFuture;
use tokio::sync::Barrier;
use types::FEATURE_LEVEL;

use super::{Cluster, LEN, Mount};
use crate::{
    CandidateRead, CandidatesRead, CarrierWrite, Copier, Driver, HeldFrames, Reclaim, Repack, RepackStep,
    Sweep, Written, read_candidates,
};

const FILES: u64 = 16;

const FAULTS: [Fault; 3] = [Fault::LoseCall, Fault::ReadOnly, Fault::StopAfter];

async fn bloated() -> (Cluster, Mount, Arc<Driver>, Vec<ExtentRow>) {
    let cluster = Cluster::new().await;
    cluster.service.run(Command::Placement(PlacementChange::RaiseLevel { level: FEATURE_LEVEL }));
    let (mount, mut rows) = (cluster.mount().await, Vec::new());
    bloat(&mount, &mut rows).await;
    let (driver, _) = cluster.driver(1).await;
    (cluster, mount, driver, rows)
}

/// Adds files that each use only the first bytes of an extent of 256 KiB.
async fn bloat(mount: &Mount, rows: &mut Vec<ExtentRow>) {
    for number in (rows.len() as u64..).take(FILES as usize) {
        let row = mount.extents.seal(&random::content(number, 256 << 10)).await.expect("sealed");
        mount.file(&number.to_string(), &row).await;
        rows.push(row);
    }
}

/// Runs the tasks of a new leader until they are idle.
async fn settle(cluster: &Cluster, driver: &Arc<Driver>) {
    let mut repack = Repack::new(Arc::clone(driver), Arc::default());
    while repack.step().await.expect("a step") != RepackStep::Idle {}
    let reclaim = Reclaim::new(Arc::clone(driver), cluster.service(), Arc::default());
    while reclaim.step().await.expect("a step") > 0 {}
    Sweep::new(Arc::clone(driver), Arc::default()).round().await.expect("a round");
}

/// Reads through the rows from before repacking, as a mount that has cached them does.
async fn assert_readable(mount: &Mount, rows: &[ExtentRow]) {
    for (row, number) in rows.iter().zip(0..) {
        let current = || CurrentRow::ask(row.id, |query| async { mount.session.read(query).await.ok() });
        let bytes = mount.extents.read_following(row, 0..LEN as u32, current).await.expect("a read");
        assert!(bytes == random::content(number, 256 << 10)[..LEN], "file {number} differs");
    }
}

#[tokio::test]
async fn surviving_pages_share_one_carrier_which_goes_with_its_last_member() {
    let (cluster, mount, driver, rows) = bloated().await;
    settle(&cluster, &driver).await;
    assert_eq!(cluster.fragments(), 1);
    assert_readable(&mount, &rows).await;
    let current = || CurrentRow::ask(rows[0].id, |query| async { mount.session.read(query).await.ok() });
    let dropped = mount.extents.read_following(&rows[0], 64 << 10..65 << 10, current).await;
    assert!(matches!(dropped, Err(extents::ReadExtentError::Freed { .. })), "{dropped:?}");
    for number in 0..FILES {
        mount.remove(&cluster, &number.to_string()).await;
    }
    settle(&cluster, &driver).await;
    assert_eq!(cluster.fragments(), 0);
}

#[tokio::test]
async fn a_new_leader_leaves_nothing_of_an_interrupted_step() {
    for (has_begun, fault) in [false, true].into_iter().flat_map(|begun| FAULTS.map(|fault| (begun, fault))) {
        let (cluster, mount, driver, mut rows) = bloated().await;
        let mut repack = Repack::new(Arc::clone(&driver), Arc::default());
        // Once it has a session, its next command is the commit.
        if has_begun {
            while repack.step().await.expect("a step") != RepackStep::Idle {}
            bloat(&mount, &mut rows).await;
        }
        cluster.service.fail_next([fault]);
        assert!(repack.step().await.is_err(), "{fault:?} has not happened");
        cluster.service.start();
        assert_readable(&mount, &rows).await;
        settle(&cluster, &driver).await;
        assert!(cluster.fragments() <= 1 + usize::from(has_begun), "after {fault:?}");
        assert_readable(&mount, &rows).await;
    }
}

/// What goes wrong in another process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trouble {
    NoAnswer,
    NoSources,
    LostReply,
}

/// Another process, which counts the candidates that it is sent. Each read first waits at the barrier.
struct Elsewhere {
    address: String,
    trouble: Option<Trouble>,
    candidates: Arc<AtomicUsize>,
    barrier: Arc<Barrier>,
}

/// Writes the carriers, and reports failures.
struct LostReply(Box<dyn HeldFrames>);

impl HeldFrames for LostReply {
    fn write(self: Box<Self>, carriers: Vec<CarrierWrite>) -> StoreFuture<Vec<Written>> {
        let written = self.0.write(carriers);
        Box::pin(async move { vec![Written::Failed; written.await.len()] })
    }
}

impl Copier for Elsewhere {
    fn address(&self) -> &str {
        &self.address
    }

    fn read(&self, mut reads: Vec<CandidateRead>) -> StoreFuture<Option<CandidatesRead>> {
        self.candidates.fetch_add(reads.len(), Ordering::Relaxed);
        let (trouble, barrier) = (self.trouble, Arc::clone(&self.barrier));
        if trouble == Some(Trouble::NoSources) {
            reads.iter_mut().for_each(|read| read.sources.clear());
        }
        Box::pin(async move {
            barrier.wait().await;
            let mut read = read_candidates(reads).await;
            if trouble == Some(Trouble::LostReply) {
                read.frames = Box::new(LostReply(read.frames));
            }
            (trouble != Some(Trouble::NoAnswer)).then_some(read)
        })
    }
}

/// Gives each volume a copier of its own, whose reads wait until `together` of them have begun. Returns the count of candidates.
fn copy_elsewhere(driver: &Driver, trouble: Option<Trouble>, together: usize) -> Arc<AtomicUsize> {
    let (count, barrier) = (Arc::<AtomicUsize>::default(), Arc::new(Barrier::new(together)));
    let counted = Arc::clone(&count);
    driver.set_copiers(move |volume| {
        let (candidates, barrier) = (Arc::clone(&counted), Arc::clone(&barrier));
        let copier: Arc<dyn Copier> =
            Arc::new(Elsewhere { address: volume.0.to_string(), trouble, candidates, barrier });
        Some(copier)
    });
    count
}

#[tokio::test]
async fn other_processes_copy_all_data_of_their_volumes_at_the_same_time() {
    let (mut cluster, mount, _, rows) = bloated().await;
    cluster.volume = cluster.service.create_volume("other", 1 << 40);
    let (other, mut other_rows) = (cluster.mount().await, Vec::new());
    bloat(&other, &mut other_rows).await;
    let (driver, _) = cluster.driver(1).await;
    let candidates = copy_elsewhere(&driver, None, 2);
    let settled = tokio::time::timeout(Duration::from_secs(60), settle(&cluster, &driver)).await;
    settled.expect("the two copiers work at the same time");
    assert_eq!((candidates.load(Ordering::Relaxed), cluster.fragments()), (2 * FILES as usize, 2));
    assert_readable(&mount, &rows).await;
    assert_readable(&other, &other_rows).await;
}

#[tokio::test]
async fn the_leader_copies_by_itself_after_another_process_has_failed() {
    for trouble in [Trouble::NoAnswer, Trouble::NoSources, Trouble::LostReply] {
        let (cluster, mount, driver, mut rows) = bloated().await;
        let candidates = copy_elsewhere(&driver, Some(trouble), 1);
        let stats = Arc::<crate::PlacementStats>::default();
        let mut repack = Repack::new(Arc::clone(&driver), Arc::clone(&stats));
        while repack.step().await.expect("a step") != RepackStep::Idle {}
        assert_eq!(
            (candidates.load(Ordering::Relaxed), cluster.fragments()),
            (FILES as usize, FILES as usize)
        );
        // A change makes the volume due at once.
        bloat(&mount, &mut rows).await;
        while repack.step().await.expect("a step") != RepackStep::Idle {}
        assert_eq!(candidates.load(Ordering::Relaxed), FILES as usize, "after {trouble:?}");
        assert!(stats.counts().repacked_bytes > 0, "after {trouble:?}");
        assert_readable(&mount, &rows).await;
    }
}
