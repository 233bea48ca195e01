//! A fenced mount resumes in a new session.

mod in_flight;
mod locks;
mod lost_locks;
mod reports;

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meta_client::{MetaService, SharedSession, find_fence_record};
use namespace::{Command, Envelope, Lease, Lock, LockKind, LockOwner, LockRange, Reply, SetAttr};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use types::{Consistency, Errno, FILE_SIZE_MAX, Ino};
use vfs::{Ctx, Filesystem, Handle, Loss, Notice, Op, OpenFlags, Outcome, ReadFlags, WriteFlags};

use super::{APPEND, Mount, READ_WRITE, THREAD, World, create, pattern};
use crate::nodeid::NodeId;
use crate::open_files::Fact;
use crate::{Notify, OpenFiles, Resumable};

/// Virtual time, far beyond every timeout of the protocol.
const LONG: Duration = Duration::from_secs(30);

const DONE: Result<Outcome, Errno> = Ok(Outcome::Done);
const EIO: Result<Outcome, Errno> = Err(Errno::EIO);

/// A mount as the kernel sees it, and another one of its volume.
pub(super) struct Node {
    world: World,
    front: Arc<Resumable>,
    pub(super) mount: Mount,
    pub(super) other: Mount,
}

impl Node {
    async fn new(consistency: Consistency) -> Node {
        let world = World { level: 2, ..World::new() }.with_leases();
        let (other, mount) = (world.mount_as(Consistency::Uncached).await, world.mount_as(consistency).await);
        Node::of(world, mount, other)
    }

    pub(super) fn of(world: World, mount: Mount, other: Mount) -> Node {
        Node { front: Arc::new(Resumable::new(Arc::clone(&mount.shared))), world, mount, other }
    }

    async fn run_as(&self, pid: u32, op: Op) -> Result<Outcome, Errno> {
        let ctx = Ctx { pid, ..self.mount.ctx(0) };
        let outcome = self.front.serve(op, ctx).await;
        self.front.answered(ctx.unique);
        outcome
    }

    async fn run(&self, op: Op) -> Result<Outcome, Errno> {
        self.run_as(0, op).await
    }

    /// An open file that the service knows, with this content.
    async fn file(&self, name: &str, data: &[u8]) -> (Ino, Handle) {
        let (ino, _) = self.other.create(name).await;
        assert_eq!(self.other.write(ino, 0, data).await, Ok(data.len() as u32));
        (ino, self.open(ino).await)
    }

    async fn open(&self, ino: Ino) -> Handle {
        match self.run(Op::Open { ino, flags: OpenFlags { exclusive: false, ..READ_WRITE } }).await {
            Ok(Outcome::Opened { handle, .. }) => handle,
            other => panic!("open: {other:?}"),
        }
    }

    async fn end_session(&self, is_evicted: bool) {
        let (volume, session) = (self.world.volume, self.mount.shared.session().info().session);
        let command = match is_evicted {
            true => Command::CloseSession { volume, session },
            false => Command::FenceSession { volume, session },
        };
        assert_eq!(self.service().call(Envelope { slot: None, command }).await, Ok(Reply::Done));
        timeout(LONG, self.front.until_over()).await.expect("the mount notices");
    }

    fn service(&self) -> Arc<dyn MetaService> {
        self.world.leases.clone().expect("a lease server")
    }

    /// The steps of the mount's owner. Returns how many files have lost changes.
    async fn resume(&mut self) -> usize {
        let old = Arc::clone(&self.mount.shared);
        let mut record =
            find_fence_record(self.service().as_ref(), old.session().info()).await.expect("a record");
        self.front.drain().await;
        // The task of its leases ends by itself.
        sleep(Duration::from_secs(3)).await;
        old.retain_known_locks(&mut record.locks);
        let mut loss = Loss::of_mount(&old.vfs, record).expect("its arena");
        let session = SharedSession::open(self.service(), self.world.volume, 7, 1).await.expect("a session");
        session.inherit_replies(loss.replies());
        let arena = loss.next_arena(session.session().info()).expect("an arena");
        let arena = arena.as_fd().try_clone_to_owned().expect("a descriptor");
        let next = self.world.over(session, old.leases().consistency(), Some(arena)).await;
        next.unique.store(self.mount.unique.load(Ordering::Relaxed), Ordering::Relaxed);
        self.front.restore_locks(&next.shared, &mut loss).await;
        tokio::spawn(Arc::clone(&next.shared).run_leases());
        let files = loss.files();
        self.front.resume(Arc::clone(&next.shared), loss);
        self.mount = next;
        files
    }

    pub(super) async fn fence_and_resume(&mut self) -> usize {
        self.end_session(false).await;
        self.resume().await
    }

    /// The same, and the other mount locks and unlocks the file in between.
    async fn lose_lock(&mut self, ino: Ino, lock: Lock) {
        self.end_session(false).await;
        assert_eq!(self.other.run(Op::SetLock { ino, lock, waits: false }).await, DONE);
        assert_eq!(
            self.other.run(Op::Unlock { ino, owner: lock.owner, start: 0, last: u64::MAX }).await,
            DONE
        );
        assert_eq!(self.resume().await, 0);
    }
}

fn write((ino, handle): (Ino, Handle), data: &[u8], flags: WriteFlags) -> Op {
    Op::Write { ino, handle, offset: 0, data: data.to_vec(), flags }
}

fn overwrite(file: (Ino, Handle), data: &[u8]) -> Op {
    write(file, data, WriteFlags::default())
}

fn read((ino, handle): (Ino, Handle)) -> Op {
    Op::Read { ino, handle, offset: 0, len: 1 << 20, flags: ReadFlags::default() }
}

fn fsync((ino, handle): (Ino, Handle)) -> Op {
    Op::Fsync { ino, handle, data_only: false }
}

fn bytes(data: &[u8]) -> Result<Outcome, Errno> {
    Ok(Outcome::Bytes(data.to_vec()))
}

#[tokio::test(start_paused = true)]
async fn a_mount_with_nothing_unsynced_only_pauses() {
    for mode in [Consistency::Strict, Consistency::Cached, Consistency::CloseToOpen, Consistency::Uncached] {
        let mut node = Node::new(mode).await;
        let (file, logged) = (node.file("file", b"old").await, node.file("logged", b"-").await);
        let synced = pattern(9_000, 1);
        for round in 0..2 {
            assert!(node.run(read(file)).await.is_ok());
            assert_eq!(node.run(overwrite(logged, &synced)).await, Ok(Outcome::Written(9_000)));
            assert_eq!(node.run(fsync(logged)).await, DONE);
            node.end_session(false).await;
            assert_eq!(node.other.write(file.0, 0, &[round; 3]).await, Ok(3));
            let (front, ctx) = (Arc::clone(&node.front), node.mount.ctx(0));
            let mut paused = tokio::spawn(async move { front.serve(read(file), ctx).await });
            assert!(timeout(LONG, &mut paused).await.is_err(), "{mode:?}: it waits instead of failing");
            assert_eq!(node.resume().await, 0, "{mode:?}");
            assert_eq!(paused.await.expect("no panic"), bytes(&[round; 3]), "{mode:?}");
            assert_eq!(node.run(read(logged)).await, bytes(&synced), "{mode:?}");
            assert_eq!((node.run(fsync(logged)).await, node.run(Op::SyncFs).await), (DONE, DONE), "{mode:?}");
        }
        node.world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn lost_writes_are_reported_and_never_stored() {
    let mut node = Node::new(Consistency::Cached).await;
    let (file, closed) = (node.file("file", b"old").await, node.file("closed", b"old").await);
    let (clean, second) = (node.file("clean", b"old").await, (file.0, node.open(file.0).await));
    for dirty in [file, closed] {
        assert_eq!(node.run(overwrite(dirty, b"lost")).await, Ok(Outcome::Written(4)));
    }
    assert_eq!(node.run(Op::Release { ino: closed.0, handle: closed.1 }).await, DONE);
    node.end_session(false).await;
    assert_eq!(node.other.write(file.0, 0, b"new").await, Ok(3));
    assert_eq!(node.resume().await, 2);

    for open in [file, second] {
        assert_eq!(node.run(Op::Flush { ino: open.0, handle: open.1, owner: 1 }).await, EIO);
        assert_eq!((node.run(fsync(open)).await, node.run(fsync(open)).await), (EIO, DONE));
    }
    assert_eq!(node.run(fsync(clean)).await, DONE);
    assert_eq!(node.run(fsync((file.0, node.open(file.0).await))).await, DONE, "the loss was reported");
    let reopened = (closed.0, node.open(closed.0).await);
    assert_eq!((node.run(fsync(reopened)).await, node.run(fsync(reopened)).await), (EIO, DONE));
    assert_eq!((node.run(Op::SyncFs).await, node.run(Op::SyncFs).await), (EIO, DONE));
    assert_eq!((node.run(read(file)).await, node.run(read(reopened)).await), (bytes(b"new"), bytes(b"old")));
    assert_eq!(node.run(overwrite(file, b"next")).await, Ok(Outcome::Written(4)));
    assert_eq!(node.other.read(file.0, 0, 9).await, Ok(b"next".to_vec()));
    node.world.check();
}

#[tokio::test(start_paused = true)]
async fn a_fill_that_waits_through_a_loss_does_not_end_in_the_lost_data() {
    for loses in [false, true] {
        let mut node = Node::new(Consistency::Cached).await;
        let file = node.file("file", b"old").await;
        if loses {
            assert_eq!(node.run(overwrite(file, b"lost tail")).await, Ok(Outcome::Written(9)));
        }
        node.end_session(false).await;
        let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
        let fill = move || Op::Read { ino: file.0, handle: file.1, offset: 0, len: 4_096, flags };
        let (front, ctx) = (Arc::clone(&node.front), node.mount.ctx(0));
        let waiting = tokio::spawn(async move { front.serve(fill(), ctx).await });
        assert_eq!(node.resume().await, usize::from(loses));
        assert_eq!(waiting.await.expect("no panic"), if loses { EIO } else { bytes(b"old") });
        assert_eq!(node.run(fill()).await, bytes(b"old"), "the kernel's second attempt");
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_fence_does_not_count_an_earlier_loss_again() {
    let mut node = Node::new(Consistency::Cached).await;
    let file = node.file("file", b"old").await;
    assert_eq!(node.run(overwrite(file, b"lost")).await, Ok(Outcome::Written(4)));
    assert_eq!(node.run(Op::Release { ino: file.0, handle: file.1 }).await, DONE);
    assert_eq!(node.fence_and_resume().await, 1);
    assert_eq!(node.run(Op::SyncFs).await, EIO);
    assert_eq!((node.fence_and_resume().await, node.run(Op::SyncFs).await), (0, DONE));
    assert_eq!(node.run(fsync((file.0, node.open(file.0).await))).await, EIO, "the file still reports it");
}

#[tokio::test(start_paused = true)]
async fn a_lost_name_is_reported_by_a_sync_of_its_directory() {
    let mut node = Node::new(Consistency::Cached).await;
    for name in ["a", "b", "c"] {
        assert!(node.run(create(name)).await.is_ok());
    }
    assert_eq!(node.run(Op::SyncFs).await, DONE);
    // The mount has not heard of the fence yet, and still has the directory's write lease.
    let (volume, session) = (node.world.volume, node.mount.shared.session().info().session);
    assert_eq!(node.world.service.order(Command::FenceSession { volume, session }), Reply::Done);
    assert!(node.run(create("lost")).await.is_ok());
    timeout(LONG, node.front.until_over()).await.expect("the mount notices");
    assert_eq!(node.resume().await, 2, "the file and its directory");
    let Ok(Outcome::Opened { handle, .. }) = node.run(Op::OpenDir { ino: Ino::ROOT }).await else { panic!() };
    let sync = || node.run(Op::FsyncDir { ino: Ino::ROOT, handle, data_only: false });
    assert_eq!((sync().await, sync().await), (EIO, DONE));
    assert_eq!(node.other.lookup(Ino::ROOT, "lost").await, Err(Errno::ENOENT));
}

#[tokio::test(start_paused = true)]
async fn a_request_in_flight_takes_effect_once() {
    let mut node = Node::new(Consistency::Strict).await;
    let file = node.file("file", b"-").await;
    let (applied, stuck) = (node.mount.ctx(0), node.mount.ctx(0));
    // Its reply is lost.
    assert_eq!(node.front.serve(write(file, b"a", APPEND), applied).await, Ok(Outcome::Written(1)));
    // The next one is sent before the mount has heard of the fence.
    let (volume, session) = (node.world.volume, node.mount.shared.session().info().session);
    assert_eq!(node.world.service.order(Command::FenceSession { volume, session }), Reply::Done);
    let (front, data) = (Arc::clone(&node.front), pattern(50_000, 1));
    let op = write(file, &data, APPEND);
    let waiting = tokio::spawn(async move { front.serve(op, stuck).await });
    timeout(LONG, node.front.until_over()).await.expect("the mount notices");
    assert_eq!(node.resume().await, 0);
    let again = node.front.serve(write(file, b"a", APPEND), Ctx { resent: true, ..applied }).await;
    assert_eq!(
        (again, waiting.await.expect("no panic")),
        (Ok(Outcome::Written(1)), Ok(Outcome::Written(50_000)))
    );
    assert!(node.other.read(file.0, 0, 1 << 20).await == Ok([&b"-a"[..], &data].concat()));
}

#[tokio::test(start_paused = true)]
async fn a_second_fault_before_its_reply_does_not_run_a_request_again() {
    for is_failover in [false, true] {
        let mut node = Node::new(Consistency::Strict).await;
        let (file, applied) = (node.file("file", b"-").await, node.mount.ctx(0));
        assert_eq!(node.front.serve(write(file, b"a", APPEND), applied).await, Ok(Outcome::Written(1)));
        node.fence_and_resume().await;
        if is_failover {
            node.mount = node.world.taken_over(node.mount).await;
            node.front = Arc::new(Resumable::new(Arc::clone(&node.mount.shared)));
        } else {
            node.fence_and_resume().await;
        }
        let again = node.front.serve(write(file, b"a", APPEND), Ctx { resent: true, ..applied }).await;
        assert_eq!(again, Ok(Outcome::Written(1)));
        assert_eq!(node.other.read(file.0, 0, 9).await, Ok(b"-a".to_vec()), "failover: {is_failover}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_fenced_session_had_accepted_fails_also_after_a_failover() {
    let mut node = Node::new(Consistency::Cached).await;
    let (file, accepted) = (node.file("file", b"-").await, node.mount.ctx(0));
    assert_eq!(node.front.serve(write(file, b"a", APPEND), accepted).await, Ok(Outcome::Written(1)));
    assert_eq!(node.fence_and_resume().await, 1);
    let next = node.world.taken_over(node.mount).await;
    assert_eq!(next.shared.serve(write(file, b"a", APPEND), Ctx { resent: true, ..accepted }).await, EIO);
}

#[tokio::test(start_paused = true)]
async fn a_failed_attempt_does_not_hide_that_its_request_was_run() {
    let node = Node::new(Consistency::Strict).await;
    node.end_session(false).await;
    let replies = vec![(8, Reply::Done), (8, Reply::Failed(Errno::ENOSPC))];
    let record = namespace::FenceRecord { replies, ..namespace::FenceRecord::default() };
    let loss = Loss::of_mount(&node.mount.shared.vfs, record).expect("its arena");
    assert_eq!(loss.replies(), [(8, Reply::Done)]);
}

#[tokio::test(start_paused = true)]
async fn the_owner_of_a_lost_lock_gets_errors_until_it_unlocks() {
    let mut node = Node::new(Consistency::Strict).await;
    let (file, data) = (node.file("lock", b"-").await, node.file("data", b"-").await);
    let owner = LockOwner { kind: LockKind::Record, id: 5 };
    let lock = Lock {
        owner,
        handle: file.1.0,
        pid: THREAD,
        range: LockRange { start: 2, last: 5, exclusive: true },
    };
    let set_lock = || Op::SetLock { ino: file.0, lock, waits: false };
    assert_eq!(node.run(set_lock()).await, DONE);
    node.lose_lock(file.0, lock).await;
    assert_eq!(node.mount.shared.vfs.files_with_lost_locks(), [file.0], "for the next engine");

    let unlock = |start, last| Op::Unlock { ino: file.0, owner, start, last };
    assert_eq!(node.run(unlock(2, 3)).await, DONE);
    for op in [read(file), overwrite(file, b"x"), fsync(file), set_lock()] {
        assert_eq!(node.run(op.clone()).await, EIO, "{op:?}");
    }
    assert_eq!(node.run_as(THREAD, overwrite(data, b"x")).await, EIO, "the lock may guard other files");
    assert_eq!(node.run_as(THREAD + 1, overwrite(data, b"y")).await, Ok(Outcome::Written(1)));
    let later = (file.0, node.open(file.0).await);
    assert_eq!(node.run(read(later)).await, bytes(b"-"));

    assert_eq!(node.run(unlock(4, 5)).await, DONE);
    assert_eq!((node.run(read(file)).await, node.run(set_lock()).await), (bytes(b"-"), DONE));
    assert_eq!(node.run_as(THREAD, overwrite(data, b"z")).await, Ok(Outcome::Written(1)));
    assert_eq!((node.run(fsync(file)).await, node.run(fsync(file)).await), (EIO, DONE));
    assert_eq!((node.run(fsync(later)).await, node.mount.shared.vfs.files_with_lost_locks()), (DONE, vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_was_granted_a_lock_during_the_outage_waits_again() {
    let mut node = Node::new(Consistency::Strict).await;
    let (ino, handle) = node.file("lock", b"-").await;
    let owner = LockOwner { kind: LockKind::Flock, id: 5 };
    let lock = Lock { owner, handle: handle.0, pid: THREAD, range: LockRange::whole(true) };
    let set_lock = Op::SetLock { ino, lock, waits: true };
    assert_eq!(node.other.run(set_lock.clone()).await, DONE);
    // It is queued, and then stopped: the mount does not hear that it is granted.
    let (front, ctx) = (Arc::clone(&node.front), node.mount.ctx(0));
    let until_queued = async {
        while node.mount.shared.locks().1 == 0 {
            tokio::task::yield_now().await;
        }
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        done = front.serve(set_lock.clone(), ctx) => panic!("{done:?}"),
        () = until_queued => {}
    }
    assert_eq!(node.other.run(Op::Unlock { ino, owner, start: 0, last: u64::MAX }).await, DONE);
    node.end_session(false).await;
    let record = find_fence_record(node.service().as_ref(), node.mount.shared.session().info()).await;
    assert_eq!(record.map(|record| record.locks.len()), Some(1));
    node.resume().await;
    assert_eq!(front.serve(set_lock, Ctx { resent: true, ..ctx }).await, DONE);
    assert_eq!(node.run(fsync((ino, handle))).await, DONE);
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_lost_with_the_session() {
    let mut node = Node::new(Consistency::Strict).await;
    let nameless = Op::CreateNameless { parent: Ino::ROOT, mode: 0o600, umask: 0, open: READ_WRITE };
    let Ok(Outcome::Created { attr, handle, .. }) = node.run(nameless).await else { panic!("no file") };
    let file = (attr.ino, handle);
    assert_eq!(node.run(overwrite(file, b"data")).await, Ok(Outcome::Written(4)));
    node.fence_and_resume().await;
    node.other.shared.tidy().await;
    node.world.check();
    for op in [read(file), overwrite(file, b"late")] {
        assert_eq!(node.run(op).await, Err(Errno::ESTALE));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_was_removed_between_two_sessions_fails_without_harm_to_the_mount() {
    let mut node = Node::new(Consistency::Cached).await;
    let (file, kept) = (node.file("file", b"old").await, node.file("kept", b"old").await);
    let unlink = |name: &str| Op::Unlink { parent: Ino::ROOT, name: name.into() };
    node.end_session(false).await;
    assert_eq!(node.other.run(unlink("file")).await, DONE);
    node.resume().await;
    assert_eq!(node.run(unlink("kept")).await, DONE);
    // The mount joins the lease protocol meanwhile.
    sleep(Duration::from_secs(2)).await;
    let vfs = Arc::clone(&node.mount.shared.vfs);
    for (open, is_buffered) in [(file, false), (kept, true)] {
        assert_eq!(node.run(overwrite(open, b"new")).await, Ok(Outcome::Written(3)));
        assert!(node.mount.shared.leases().holds(open.0, Lease::Write));
        assert_eq!(
            vfs.is_dirty(open.0),
            is_buffered,
            "only a file that is kept for this session is buffered"
        );
    }
    assert_eq!(node.run(read(file)).await, bytes(b"new"));
    assert!(node.run(Op::GetAttr { ino: file.0 }).await.is_ok());

    let (volume, session) = (node.world.volume, node.other.shared.session().info().session);
    assert_eq!(node.world.service.order(Command::CloseSession { volume, session }), Reply::Done);
    while node.world.service.order(Command::Reclaim { volume, steps: 1_000 }) != Reply::Left(0) {}
    let set = SetAttr { mode: Some(0o400), ..SetAttr::default() };
    for op in [Op::SetAttr { ino: file.0, set, kill_priv: false }, overwrite(file, b"late")] {
        assert_eq!(node.run(op.clone()).await, Err(Errno::ESTALE), "{op:?}");
    }
    assert_eq!((node.run(fsync(kept)).await, node.run(Op::SyncFs).await), (DONE, DONE));
    assert!(!vfs.is_over());
    node.world.check();
}

#[tokio::test(start_paused = true)]
async fn an_evicted_mount_does_not_resume() {
    let node = Node::new(Consistency::Cached).await;
    let file = node.file("file", b"old").await;
    node.end_session(true).await;
    assert_eq!(find_fence_record(node.service().as_ref(), node.mount.shared.session().info()).await, None);
    assert!(!node.front.has_failed());
    let (paused, ()) = tokio::join!(node.run(read(file)), async { node.front.stop_resuming() });
    assert_eq!((paused, node.front.has_failed()), (EIO, true));
}

#[tokio::test(start_paused = true)]
async fn pages_are_dropped_around_waiting_fills_and_dirty_ones_are_refused() {
    let (front, ino, handle) =
        (Arc::new(Resumable::without_session()), Ino(9), Handle::new(READ_WRITE, 0, 1));
    let memory = tempfile::tempfile().expect("a file");
    let open =
        || OpenFiles::open(memory.try_clone().expect("a descriptor"), Duration::ZERO).expect("a table");
    let mut table = open();
    for fact in [Fact::Open(handle), Fact::Pages(Lease::Write)] {
        table.add(NodeId(ino), fact).expect("room");
    }
    // The second page is locked by a fill, which the engine reads only after the invalidation has begun.
    let dropped = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&dropped);
    let notify: Notify = Arc::new(move |notices| {
        let seen = Arc::clone(&seen);
        Box::pin(async move {
            if notices
                .iter()
                .any(|notice| matches!(notice, Notice::Pages(_, range) if range.contains(&4_096)))
            {
                std::future::pending::<()>().await;
            }
            seen.lock().extend(notices);
            Vec::new()
        })
    });
    let ctx = |unique| Ctx { cred: super::ROOT, pid: 0, unique, resent: false };
    let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
    let filling = Arc::clone(&front);
    tokio::spawn(async move {
        sleep(Duration::from_secs(1)).await;
        filling.serve(Op::Read { ino, handle, offset: 4_096, len: 4_096, flags }, ctx(2)).await
    });
    timeout(LONG, front.drop_pages(&mut open(), &notify)).await.expect("no deadlock");
    assert_eq!(*dropped.lock(), [Notice::Pages(ino, 0..4_096), Notice::Pages(ino, 8_192..FILE_SIZE_MAX)]);
    let facts: Vec<Fact> = open().take_found().into_iter().map(|(.., fact)| fact).collect();
    assert_eq!(facts, [Fact::Open(handle)]);
    let write_back = write((ino, handle), b"stale", WriteFlags { write_back: true, ..WriteFlags::default() });
    assert_eq!(front.serve(write_back, ctx(4)).await, EIO);
}

#[tokio::test(start_paused = true)]
async fn a_truncation_that_holds_dirty_pages_back_fails_instead_of_blocking_the_resume() {
    let (front, ino) = (Arc::new(Resumable::without_session()), Ino(9));
    let memory = tempfile::tempfile().expect("a file");
    let open =
        || OpenFiles::open(memory.try_clone().expect("a descriptor"), Duration::ZERO).expect("a table");
    open().add(NodeId(ino), Fact::Pages(Lease::Write)).expect("room");
    // As in the kernel, the pages go only after the truncation has its reply.
    let replied = Arc::new(tokio::sync::Notify::new());
    let awaited = Arc::clone(&replied);
    let notify: Notify = Arc::new(move |_| {
        let awaited = Arc::clone(&awaited);
        Box::pin(async move {
            awaited.notified().await;
            Vec::new()
        })
    });
    let truncate = |ino, unique| {
        let set = namespace::SetAttr { size: Some(0), ..namespace::SetAttr::default() };
        let op = Op::SetAttr { ino, set, kill_priv: false };
        let (front, ctx) = (Arc::clone(&front), Ctx { cred: super::ROOT, pid: 0, unique, resent: false });
        tokio::spawn(async move { front.serve(op, ctx).await })
    };
    let (in_the_way, other) = (truncate(ino, 2), truncate(Ino(10), 4));
    let kernel = tokio::spawn(async move {
        let outcome = in_the_way.await.expect("no panic");
        replied.notify_one();
        outcome
    });
    timeout(LONG, front.drop_pages(&mut open(), &notify)).await.expect("no deadlock");
    assert_eq!(kernel.await.expect("no panic"), EIO);
    assert!(!other.is_finished(), "that of another file keeps waiting");
}
