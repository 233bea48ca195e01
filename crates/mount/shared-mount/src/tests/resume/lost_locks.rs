//! Who can still make changes after a lock was lost.

use std::sync::Arc;

use namespace::{Lock, LockKind, LockOwner, LockRange};
use types::{Consistency, Errno, Ino};
use vfs::{Handle, Op, Outcome};

use super::super::kernel::FakeKernel;
use super::{DONE, EIO, Node, THREAD, overwrite};
use crate::{OpenFiles, Resumable};

const WRITTEN: Result<Outcome, Errno> = Ok(Outcome::Written(1));

impl Node {
    /// Returns the open file whose lock this process has taken and lost, and another one.
    async fn lost_by(&mut self, pid: u32, kind: LockKind, exclusive: bool) -> [(Ino, Handle); 2] {
        let ((ino, handle), data) = (self.file("lock", b"-").await, self.file("data", b"-").await);
        let lock = Lock {
            owner: LockOwner { kind, id: 5 },
            handle: handle.0,
            pid,
            range: LockRange::whole(exclusive),
        };
        assert_eq!(self.run(Op::SetLock { ino, lock, waits: false }).await, DONE);
        self.lose_lock(ino, Lock { range: LockRange::whole(true), ..lock }).await;
        [(ino, handle), data]
    }
}

#[tokio::test(start_paused = true)]
async fn whoever_has_inherited_a_lost_lock_changes_nothing_until_it_is_closed() {
    let (parent, this) = (std::os::unix::process::parent_id(), std::process::id());
    // Who took the lock, who has its file open, who writes, and the result. `THREAD` has exited, and 0 is not visible.
    for (locker, opener, writer, outcome) in [
        (parent, THREAD, this, EIO),
        (THREAD, this, this, EIO),
        (THREAD, parent, this, EIO),
        (0, THREAD, 0, EIO),
        (THREAD, THREAD, this, WRITTEN),
        (this, this, 0, WRITTEN),
    ] {
        for (kind, exclusive) in [(LockKind::Flock, true), (LockKind::Record, true), (LockKind::Flock, false)]
        {
            let (mut node, kernel) = (Node::new(Consistency::Strict).await, Arc::new(FakeKernel::default()));
            kernel.serve(node.front.as_ref());
            let [(ino, handle), data] = node.lost_by(locker, kind, exclusive).await;
            kernel.open.lock().push((opener, ino));
            let expected = if exclusive { &outcome } else { &WRITTEN };
            assert_eq!(
                &node.run_as(writer, overwrite(data, b"x")).await,
                expected,
                "{locker} {opener} {writer}"
            );
            assert_eq!(node.run(Op::Release { ino, handle }).await, DONE);
            assert_eq!(node.run_as(writer, overwrite(data, b"y")).await, WRITTEN);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_stays_lost_through_a_failover_until_its_file_is_closed() {
    let (mut node, this) = (Node::new(Consistency::Strict).await, std::process::id());
    let [(ino, handle), data] = node.lost_by(THREAD, LockKind::Flock, true).await;
    let memory = tempfile::tempfile().expect("a file");
    let mut table = OpenFiles::open(memory.try_clone().expect("a descriptor"), std::time::Duration::ZERO)
        .expect("a table");
    table.add(crate::nodeid::NodeId(ino), crate::open_files::Fact::Open(handle)).expect("room");
    *node.world.open_files.lock() = Some(memory);
    *node.world.page_cache.lock() = Some(Arc::new(|_| Box::pin(std::future::ready(Vec::new()))));
    node.mount = node.world.taken_over(node.mount).await;
    node.front = Arc::new(Resumable::new(Arc::clone(&node.mount.shared)));
    let kernel = Arc::new(FakeKernel::default());
    kernel.serve(node.front.as_ref());
    kernel.open.lock().push((this, ino));
    assert_eq!(node.run_as(this, overwrite(data, b"x")).await, EIO);
    assert_eq!(node.run(Op::Release { ino, handle }).await, DONE);
    assert_eq!(node.mount.shared.vfs.files_with_lost_locks(), []);
}
