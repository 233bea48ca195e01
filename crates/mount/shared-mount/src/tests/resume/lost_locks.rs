//! Who can still make changes after a lock was lost.

use std::sync::Arc;

use namespace::{Lock, LockKind, LockOwner, LockRange};
use types::{Consistency, Errno, Ino};
use vfs::{Handle, Op, OpenFlags, Outcome, ReadFlags};

use super::super::READ_WRITE;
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

    /// A failover, across which this process has a file open.
    async fn with_next_engine(mut self, ino: Ino, handle: Handle) -> (Node, Arc<FakeKernel>) {
        let memory = tempfile::tempfile().expect("a file");
        let mut table = OpenFiles::open(memory.try_clone().expect("a descriptor"), std::time::Duration::ZERO)
            .expect("a table");
        table.add(crate::nodeid::NodeId(ino), crate::open_files::Fact::Open(handle)).expect("room");
        *self.world.open_files.lock() = Some(memory);
        *self.world.page_cache.lock() = Some(Arc::new(|_| Box::pin(std::future::ready(Vec::new()))));
        self.mount = self.world.taken_over(self.mount).await;
        self.front = Arc::new(Resumable::new(Arc::clone(&self.mount.shared)));
        let kernel = Arc::new(FakeKernel::default());
        kernel.serve(self.front.as_ref());
        kernel.open.lock().push((std::process::id(), ino));
        (self, kernel)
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
async fn a_file_that_the_owner_of_a_lost_lock_could_map_gets_no_pages() {
    let (mut node, this) = (Node::new(Consistency::Strict).await, std::process::id());
    let [(lock, locked), _] = node.lost_by(this, LockKind::Flock, true).await;
    // A new engine has a page cache, and knows the lock's owner by its open file.
    let (mut node, kernel) = node.with_next_engine(lock, locked).await;
    node.mount = node.world.joined(node.mount).await;
    let (ino, _) = node.other.create("mapped").await;
    assert_eq!(node.other.write(ino, 0, b"data").await, Ok(4));
    let open = async |pid, flags| match node.run_as(pid, Op::Open { ino, flags }).await {
        Ok(Outcome::Opened { handle, direct, .. }) => (handle, direct),
        other => panic!("open: {other:?}"),
    };
    let fill = async |handle| {
        let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
        node.run_as(THREAD, Op::Read { ino, handle, offset: 0, len: 4, flags }).await.map(drop)
    };
    let (reads, writes) =
        (OpenFlags { read: true, ..OpenFlags::default() }, OpenFlags { exclusive: false, ..READ_WRITE });
    let [(reader, _), (unrelated, _)] = [open(THREAD, reads).await, open(THREAD, writes).await];
    assert_eq!([fill(reader).await, fill(unrelated).await], [Ok(()); 2]);
    // An earlier engine has served this open, so the file's users are searched.
    for (user, outcome) in [(THREAD, Ok(())), (this, Err(Errno::EIO))] {
        let opened = node.mount.run(Op::Open { ino, flags: writes }).await;
        let Ok(Outcome::Opened { handle, .. }) = opened else { panic!("{opened:?}") };
        kernel.open.lock().push((user, ino));
        assert_eq!(fill(reader).await, outcome, "{user}");
        kernel.open.lock().pop();
        assert_eq!(node.run(Op::Release { ino, handle }).await, DONE);
    }
    let (owner, _) = open(this, writes).await;
    assert_eq!([fill(reader).await, fill(owner).await], [Err(Errno::EIO); 2]);
    assert!(open(THREAD, reads).await.1, "a new reader bypasses the page cache");
    assert_eq!(node.run(Op::Release { ino: lock, handle: locked }).await, DONE);
    assert_eq!(fill(owner).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_lock_stays_lost_through_a_failover_until_its_file_is_closed() {
    let (mut node, this) = (Node::new(Consistency::Strict).await, std::process::id());
    let [(ino, handle), data] = node.lost_by(THREAD, LockKind::Flock, true).await;
    let (node, _kernel) = node.with_next_engine(ino, handle).await;
    assert_eq!(node.run_as(this, overwrite(data, b"x")).await, EIO);
    assert_eq!(node.run(Op::Release { ino, handle }).await, DONE);
    assert_eq!(node.mount.shared.vfs.files_with_lost_locks(), []);
}
