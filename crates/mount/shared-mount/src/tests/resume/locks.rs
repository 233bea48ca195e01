//! A mount that resumes gets its locks back where that is safe.

use std::os::fd::AsFd;

use meta_client::find_fence_record;
use namespace::{Lock, LockKind, LockOwner, LockRange};
use types::{Consistency, Errno, Ino};
use vfs::{Handle, Loss, Op, Outcome, WriteFlags};

use super::{DONE, EIO, Node, THREAD, fsync, overwrite, read, write};

const OWNER: LockOwner = LockOwner { kind: LockKind::Flock, id: 5 };

const WRITTEN: Result<Outcome, Errno> = Ok(Outcome::Written(1));

fn lock((_, handle): (Ino, Handle)) -> Lock {
    Lock { owner: OWNER, handle: handle.0, pid: THREAD, range: LockRange::whole(true) }
}

impl Node {
    async fn locked_file(&self, name: &str) -> (Ino, Handle) {
        let file = self.file(name, b"-").await;
        assert_eq!(self.run(Op::SetLock { ino: file.0, lock: lock(file), waits: false }).await, DONE);
        file
    }

    /// Whether the other mount finds a file locked.
    async fn is_locked(&self, (ino, _): (Ino, Handle)) -> bool {
        let found = self.other.run(Op::GetLock { ino, owner: OWNER, range: LockRange::whole(true) }).await;
        found.expect("an answer") != Outcome::Lock(None)
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_nobody_else_took_outlasts_every_fence() {
    for mode in [Consistency::Strict, Consistency::Cached, Consistency::Uncached] {
        let mut node = Node::new(mode).await;
        let (file, data) = (node.locked_file("lock").await, node.file("data", b"-").await);
        for _ in 0..2 {
            let fenced = node.mount.shared.session().info();
            assert_eq!(node.fence_and_resume().await, 0);
            assert!(node.is_locked(file).await, "{mode}");
            assert_eq!(find_fence_record(node.service().as_ref(), fenced).await, None, "{mode}");
            for open in [file, data] {
                assert_eq!(node.run_as(THREAD, overwrite(open, b"x")).await, WRITTEN, "{mode}");
                assert_eq!(node.run(fsync(open)).await, DONE, "{mode}");
            }
            assert!(node.mount.shared.vfs.files_with_lost_locks().is_empty(), "for the next engine");
        }
        node.fence_and_resume().await;
        assert_eq!(node.run(Op::Release { ino: file.0, handle: file.1 }).await, DONE);
        assert!(!node.is_locked(file).await, "{mode}");
        node.world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_lock_that_another_mount_took_stays_lost() {
    let mut node = Node::new(Consistency::Strict).await;
    let (taken, kept) = (node.locked_file("taken").await, node.locked_file("kept").await);
    node.lose_lock(taken.0, lock(taken)).await;
    for _ in 0..2 {
        assert_eq!((node.is_locked(taken).await, node.run(read(taken)).await), (false, EIO));
        assert_eq!((node.is_locked(kept).await, node.run(fsync(kept)).await), (true, DONE));
        node.fence_and_resume().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_stays_lost_if_its_file_has_lost_writes_or_dirty_pages() {
    let mut node = Node::new(Consistency::Cached).await;
    let (written, mapped) = (node.locked_file("written").await, node.locked_file("mapped").await);
    let (clean, unlocked) = (node.locked_file("clean").await, node.file("unlocked", b"-").await);
    for dirty in [written, unlocked] {
        assert_eq!(node.run(overwrite(dirty, b"x")).await, WRITTEN);
    }
    node.end_session(false).await;
    let write_back = WriteFlags { write_back: true, ..WriteFlags::default() };
    assert_eq!(node.run(write(mapped, b"x", write_back)).await, EIO);
    assert_eq!(node.resume().await, 2);
    for file in [written, mapped] {
        assert_eq!((node.is_locked(file).await, node.run(read(file)).await), (false, EIO));
    }
    assert_eq!((node.is_locked(clean).await, node.run(fsync(clean)).await), (true, DONE));
    assert_eq!((node.run(fsync(unlocked)).await, node.run(fsync(unlocked)).await), (EIO, DONE));
}

#[tokio::test(start_paused = true)]
async fn no_lock_is_restored_if_an_engine_died_that_may_have_dropped_dirty_pages() {
    let mut node = Node::new(Consistency::Strict).await;
    let file = node.locked_file("lock").await;
    node.end_session(false).await;
    let record = find_fence_record(node.service().as_ref(), node.mount.shared.session().info()).await;
    let loss = Loss::of_arena(node.mount.arena.as_fd(), record.expect("a record")).expect("its arena");
    assert!(loss.is_intact(file.0));
    node.resume().await;
    assert_eq!((node.is_locked(file).await, node.run(read(file)).await), (false, EIO));
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_was_not_sent_is_restored_unless_another_mount_took_it() {
    for mode in [Consistency::Strict, Consistency::Cached] {
        let (mut node, link) = Node::linked(mode).await;
        let released = node.locked_file("released").await;
        let (kept, taken) = (node.file("kept", b"-").await, node.file("taken", b"-").await);
        for file in [released, kept, taken] {
            assert!(node.mount.lease_locks(file.0).await);
        }
        let held = link.hold_commands(false).await;
        let unlock = |ino| Op::Unlock { ino, owner: OWNER, start: 0, last: u64::MAX };
        let set = |file: (Ino, Handle)| Op::SetLock { ino: file.0, lock: lock(file), waits: false };
        for op in [unlock(released.0), set(kept), set(taken)] {
            assert_eq!(node.run(op).await, DONE);
        }
        node.end_session(false).await;
        drop(held);
        let third = node.world.mount().await;
        assert!(third.lease_locks(kept.0).await);
        assert_eq!((third.run(set(taken)).await, third.run(unlock(taken.0)).await), (DONE, DONE));
        for at in 0..2_000 {
            let (owner, range) = (
                LockOwner { kind: LockKind::Record, id: 6 },
                LockRange { start: 2 * at, last: 2 * at, exclusive: true },
            );
            let unrelated =
                Op::SetLock { ino: kept.0, lock: Lock { owner, range, ..lock(kept) }, waits: false };
            let undo = Op::Unlock { ino: kept.0, owner, start: 0, last: u64::MAX };
            assert_eq!((node.other.run(unrelated).await, node.other.run(undo).await), (DONE, DONE));
        }
        assert_eq!(node.resume().await, 0);

        let locked =
            [node.is_locked(released).await, node.is_locked(kept).await, node.is_locked(taken).await];
        assert_eq!(locked, [false, true, false], "{mode}");
        assert_eq!(node.mount.shared.vfs.files_with_lost_locks(), [taken.0]);
        assert_eq!((node.run(fsync(kept)).await, node.run(read(taken)).await), (DONE, EIO));
        assert_eq!(node.run(Op::Release { ino: kept.0, handle: kept.1 }).await, DONE);
        assert!(!node.is_locked(kept).await);
        node.world.check();
    }
}
