//! Tests opening, serving, closing and reopening real disk files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::{Clock, SystemClock};
use extents::{Extents, FixedPlacement, Group};
use namespace::{ExtentRow, GroupRow, GroupSlot, SlotState};
use placement::verify;
use store::{ClusterId, DiskId, FormatOptions};
use types::{Epoch, GroupId, SessionId, VolumeId};

use crate::keep_free::Shrinker;
use crate::opening::OnHang;
use crate::{Disk, NodeAgent, OpenError, Options, format};

const LEN: usize = 9000;
const CLUSTER: ClusterId = ClusterId([7; 16]);
const DISK_BYTES: u64 = 48 << 20;

fn clock() -> Arc<dyn Clock> {
    Arc::new(SystemClock::new())
}

fn options() -> Options {
    Options { cluster: CLUSTER, read_only: false, device: device::OpenOptions::default() }
}

async fn new_disk(folder: &Path, n: u8) -> PathBuf {
    new_disk_of(folder, n, DISK_BYTES).await
}

async fn new_disk_of(folder: &Path, n: u8, bytes: u64) -> PathBuf {
    let path = folder.join(format!("disk{n}"));
    device::create_disk_file(&path, bytes).expect("a file");
    let small = FormatOptions {
        journal_bytes: Some(4 << 20),
        intent_bytes: Some(1 << 20),
        checkpoint_bytes: Some(4 << 20),
        segment_bytes: 1 << 20,
        ..FormatOptions::new(CLUSTER, DiskId([n; 16]))
    };
    format(&path, &small, device::OpenOptions::default()).await.expect("formatted");
    path
}

/// Returns one single-disk placement group for each of the disks 11 and 12.
fn groups(agent: &NodeAgent) -> Vec<Group> {
    let row = |n: u8| GroupRow {
        needed: 1,
        id: GroupId(n.into()),
        epoch: Epoch(1),
        slots: vec![GroupSlot { disk: [n; 16], state: SlotState::In }],
    };
    agent.groups([11, 12, 13].map(row).into()).into_iter().filter(Group::is_reachable).collect()
}

/// The extents of a session over the agent's disks.
fn extents(agent: &NodeAgent, session: u64) -> Extents {
    Extents::new(VolumeId(1), SessionId(session), 1, FixedPlacement::of(groups(agent)), None)
}

fn row(extent: &ExtentRow) -> ExtentRow {
    *extent
}

#[tokio::test]
async fn disks_serve_and_are_found_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let paths = [new_disk(folder.path(), 11).await, new_disk(folder.path(), 12).await];
    let agent = NodeAgent::open(&paths, &clock(), options()).await.expect("opened");
    let writer = extents(&agent, 1);
    let kept = writer.seal(&[7; LEN]).await.expect("sealed");
    let dead = writer.seal(&[7; LEN]).await.expect("sealed");
    let fragments = |agent: &NodeAgent| agent.disks().iter().map(|disk| disk.status().fragments).sum::<u64>();
    assert_eq!(fragments(&agent), 2);

    // Stop the agent as a crash would, reopen it, and then close it cleanly.
    drop((agent, writer));
    let agent = reopen(&paths).await;
    assert!(agent.disks().iter().all(|disk| !disk.recovery().was_closed && disk.status().incarnation == 2));
    assert_eq!(fragments(&agent), 2);
    agent.close().await.expect("closed");
    let agent = reopen(&paths).await;
    assert!(agent.disks().iter().all(|disk| disk.recovery().was_closed));

    assert_eq!(groups(&agent).len(), 2, "one for each disk");
    let group = groups(&agent).into_iter().find(|group| group.id == dead.group).expect("its group");
    let store = group.slots[0].store.as_ref().expect("its disk is here");
    store.delete(vec![group.fragment(dead.id, dead.layout, 0)]).await.expect("deleted");
    drop(group);
    let reader = extents(&agent, 99);
    assert_eq!(reader.read(&row(&kept), 0..LEN as u32).await.expect("read"), [7; LEN]);
    drop(reader);
    agent.close().await.expect("closed");

    // What was deleted stays deleted, and fsck agrees.
    let agent =
        NodeAgent::open(&paths, &clock(), Options { read_only: true, ..options() }).await.expect("opened");
    assert_eq!(fragments(&agent), 1);
    let groups = groups(&agent);
    assert_eq!(verify::extent(&groups, &row(&kept)).await, []);
    assert_eq!(verify::extent(&groups, &row(&dead)).await.len(), 1);
    agent.close().await.expect("closed");
}

/// Reopens disks whose previous agent was just dropped, retrying until its tasks have released
/// them.
async fn reopen(paths: &[PathBuf]) -> NodeAgent {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        assert!(Instant::now() < deadline, "the disks are still held");
        match NodeAgent::open(paths, &clock(), options()).await {
            Ok(agent) => return agent,
            Err(OpenError::Device(device::OpenError::Held { .. })) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test]
async fn a_disk_that_cannot_be_used_leaves_none_open() {
    let folder = tempfile::tempdir().expect("a folder");
    let good = new_disk(folder.path(), 11).await;
    let blank = folder.path().join("blank");
    device::create_disk_file(&blank, DISK_BYTES).expect("a file");
    let paths = [good.clone(), blank];
    match NodeAgent::open(&paths, &clock(), options()).await.expect_err("one is blank") {
        OpenError::Store { path, source: store::OpenError::Blank } => assert_eq!(path, paths[1]),
        other => panic!("{other}"),
    }
    let other = Options { cluster: ClusterId([8; 16]), ..options() };
    match NodeAgent::open(&paths[..1], &clock(), other).await.expect_err("another cluster's") {
        OpenError::Store { source: store::OpenError::OtherCluster { .. }, .. } => {}
        other => panic!("{other}"),
    }
    let gone = [good.clone(), folder.path().join("gone")];
    match NodeAgent::open(&gone, &clock(), options()).await.expect_err("one is missing") {
        OpenError::Device(device::OpenError::Missing { path }) => assert_eq!(path, gone[1]),
        other => panic!("{other}"),
    }
    let agent =
        NodeAgent::open(std::slice::from_ref(&good), &clock(), options()).await.expect("it is free again");
    assert!(agent.disks()[0].recovery().was_closed);
    match NodeAgent::open(&[good], &clock(), options()).await.expect_err("held") {
        OpenError::Device(device::OpenError::Held { .. }) => {}
        other => panic!("{other}"),
    }
    agent.close().await.expect("closed");
}

#[tokio::test]
async fn the_space_that_a_disk_file_has_returned_is_still_owed_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = new_disk_of(folder.path(), 11, 128 << 20).await;
    let start = async || {
        // No filesystem has that much free.
        let disk = Disk::open(path.clone(), &clock(), options(), 1, 100, OnHang::Fail).await.expect("opened");
        let (mut agent, shrinker) = (NodeAgent::default(), Shrinker::start(100));
        shrinker.add(disk.path(), disk.store());
        agent.push(disk);
        (agent, shrinker.task)
    };
    let ((agent, task), began) = (start().await, Instant::now());
    // The report follows the shrinking.
    let name = path.display().to_string();
    while !daemon::filesystems::problems().iter().any(|problem| problem.message.starts_with(&name)) {
        assert!(began.elapsed() < Duration::from_secs(60), "the file has not shrunk");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let owed = agent.disks()[0].store().owed();
    assert!(owed > 32 << 20, "{owed} bytes");
    task.abort();
    task.await.expect_err("aborted");
    agent.close().await.expect("closed");
    let (agent, _task) = start().await;
    assert_eq!(agent.disks()[0].store().owed(), owed);
}
