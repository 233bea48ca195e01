//! Repacking, interrupted at each of its stages.

use std::sync::Arc;

use extents::CurrentRow;
use meta_client::memory::Fault;
use namespace::{Command, ExtentRow, PlacementChange};
use types::FEATURE_LEVEL;

use super::{Cluster, LEN, Mount};
use crate::{Driver, Reclaim, Repack, RepackStep, Sweep};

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
