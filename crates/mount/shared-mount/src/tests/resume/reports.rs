//! Which syncs report a loss that no open descriptor has seen.

use std::process::{Command, Stdio};
use std::time::Duration;

use types::{Consistency, Ino};
use vfs::{Op, Outcome};

use super::{DONE, EIO, Node, fsync, overwrite};

/// A resumed mount, and two closed files whose writes it has lost.
async fn after_a_loss() -> (Node, [Ino; 2]) {
    let mut node = Node::new(Consistency::Cached).await;
    let files = [node.file("one", b"old").await, node.file("other", b"old").await];
    for file in files {
        assert_eq!(node.run(overwrite(file, b"lost")).await, Ok(Outcome::Written(4)));
        assert_eq!(node.run(Op::Release { ino: file.0, handle: file.1 }).await, DONE);
    }
    assert_eq!(node.fence_and_resume().await, 2);
    (node, files.map(|(ino, _)| ino))
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_reported_once_by_each_kind_of_sync_also_after_a_failover() {
    let (mut node, [reported, unreported]) = after_a_loss().await;
    assert_eq!(node.run(fsync((reported, node.open(reported).await))).await, EIO);
    for expected in [EIO, DONE] {
        let Node { world, mount, other, .. } = node;
        let mount = world.taken_over(mount).await;
        node = Node::of(world, mount, other);
        assert_eq!(node.run(fsync((reported, node.open(reported).await))).await, DONE);
        for sync in [Op::SyncAccepted, Op::SyncFs, fsync((unreported, node.open(unreported).await))] {
            assert_eq!(node.run(sync).await, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn syncfs_reports_a_loss_to_each_process_that_was_running() {
    // Each ends with its input.
    let start = || Command::new("cat").stdin(Stdio::piped()).spawn().expect("a process");
    let earlier = start();
    let (node, _) = after_a_loss().await;
    // Start times are counted in hundredths of a second.
    std::thread::sleep(Duration::from_millis(20));
    let (first, later) = (start(), start());
    for (mut process, expected) in [(first, EIO), (later, DONE), (earlier, EIO)] {
        assert_eq!(node.run_as(process.id(), Op::SyncAccepted).await, expected);
        assert_eq!(node.run_as(process.id(), Op::SyncAccepted).await, DONE);
        process.wait().expect("it ends");
    }
}
