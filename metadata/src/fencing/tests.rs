//! Tests of fencing: which sessions are closed, and when.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meta_client::memory::MemoryService;
use meta_client::{MetaService, OpenSessionError, Session, SessionError, SharedSession};
use namespace::{
    Answer, Command, Cred, Envelope, GATEWAY_INCARNATION, Lease, Lock, LockKind, LockOwner, LockRange,
    NewKind, PlacementChange, Query, Reply, SessionKind,
};
use types::{Errno, Ino, VolumeId};

use super::expiry::EXPIRED;
use super::{FAILOVER, FenceError, Fencing, LOST, SILENT, TICK};

async fn call(service: &dyn MetaService, command: Command) -> Reply {
    service.call(Envelope { slot: None, command }).await.expect("a reply")
}

/// A volume that two nodes may open, and the silence of each.
async fn fencing(limit: u64) -> (Arc<Fencing>, Arc<[AtomicU64; 3]>) {
    let memory: Arc<dyn MetaService> = Arc::new(MemoryService::new());
    for node in [1, 2] {
        call(memory.as_ref(), Command::RegisterNode { node, incarnation: 1 }).await;
    }
    let (cred, hash_key) = (Cred { uid: 0, gid: 0 }, [7; 16]);
    let create = Command::CreateVolume { name: b"v".to_vec(), limit, hash_key, mode: 0o755, cred };
    assert_eq!(call(memory.as_ref(), create).await, Reply::Volume(VolumeId(1)));
    let silence = Arc::new([const { AtomicU64::new(0) }; 3]);
    let told = Arc::clone(&silence);
    let silent = move |node: u64| Duration::from_secs(told[node as usize].load(Ordering::Relaxed));
    (Fencing::new(memory, silent), silence)
}

#[tokio::test]
async fn a_volume_leaves_a_silent_node_and_no_other() {
    let (fencing, silence) = fencing(1 << 30).await;
    let open = |node| Session::open(fencing.clone(), VolumeId(1), node, 1);
    silence[1].store(SILENT.as_secs() - 1, Ordering::Relaxed);
    let first = open(1).await.expect("the volume is free");
    assert_eq!(open(2).await.err(), Some(OpenSessionError::Busy { node: 1 }));
    assert_eq!(first.settle(1).await, Ok(()), "it was only asked for");
    silence[1].store(SILENT.as_secs(), Ordering::Relaxed);
    let second = open(2).await.expect("its node is gone");
    assert_eq!(first.settle(2).await, Err(SessionError::Fenced));
    assert_eq!((second.settle(1).await, fencing.fenced()), (Ok(()), 1));
}

#[tokio::test]
async fn a_node_is_fenced_on_demand_if_it_is_silent() {
    let (fencing, silence) = fencing(1 << 30).await;
    let first = Session::open(fencing.clone(), VolumeId(1), 1, 1).await.expect("the volume is free");
    assert_eq!(fencing.fence(VolumeId(1), 1).await, Err(FenceError::Heard(Duration::ZERO)));
    assert_eq!(first.settle(1).await, Ok(()));
    silence[1].store(SILENT.as_secs(), Ordering::Relaxed);
    silence[2].store(SILENT.as_secs(), Ordering::Relaxed);
    assert_eq!(fencing.fence(VolumeId(1), 2).await, Ok(()), "it has no session");
    assert_eq!(first.settle(2).await, Ok(()), "another one was fenced");
    assert_eq!(fencing.fence(VolumeId(1), 1).await, Ok(()));
    assert_eq!(first.settle(3).await, Err(SessionError::Fenced));
    assert_eq!(fencing.fence(VolumeId(1), 1).await, Ok(()), "a second time");
}

#[tokio::test]
async fn a_pod_failover_keeps_a_mount_from_resuming_that_was_fenced_before() {
    let (fencing, silence) = fencing(1 << 30).await;
    let (volume, mut fenced) = (VolumeId(1), Vec::new());
    for node in [1, 2] {
        let open = SharedSession::open(fencing.clone(), volume, node, 1).await.expect("a session");
        let info = open.session().info();
        assert_eq!(
            call(fencing.as_ref(), Command::FenceSession { volume, session: info.session }).await,
            Reply::Done
        );
        assert!(meta_client::find_fence_record(fencing.as_ref(), info).await.is_some());
        fenced.push(info);
    }
    silence[1].store(SILENT.as_secs(), Ordering::Relaxed);
    assert_eq!(fencing.fence(volume, 1).await, Ok(()));
    assert_eq!(meta_client::find_fence_record(fencing.as_ref(), fenced[0]).await, None);
    assert!(meta_client::find_fence_record(fencing.as_ref(), fenced[1]).await.is_some(), "another node");
}

/// Writes a file of one block, or says why not.
async fn write(session: &SharedSession, name: &str) -> Reply {
    let (parent, name, cred) = (Ino::ROOT, name.as_bytes().to_vec(), Cred { uid: 0, gid: 0 });
    let create = Command::Create { parent, name, kind: NewKind::File, mode: 0o644, umask: 0, cred };
    let Reply::Attr(file) = session.session().call(create).await.expect("a reply") else { panic!("no file") };
    let (len, head) = (4096, vec![1; 4096]);
    let write = Command::Write { ino: file.ino, at: Some(0), len, head, extent: None, kill_priv: false };
    session.session().call(write).await.expect("a reply")
}

#[tokio::test]
async fn a_silent_node_keeps_removed_files_until_their_space_is_needed() {
    // Of one block.
    let (fencing, silence) = fencing(4096).await;
    let open = |node| SharedSession::open(fencing.clone(), VolumeId(1), node, 1);
    let (gone, here) = (open(1).await.expect("a session"), open(2).await.expect("another one"));
    assert!(matches!(write(&here, "a").await, Reply::Written { .. }));
    silence[1].store(SILENT.as_secs(), Ordering::Relaxed);
    let (parent, name, cred) = (Ino::ROOT, b"a".to_vec(), Cred { uid: 0, gid: 0 });
    let unlink = Command::Unlink { parent, name, pinned: true, cred };
    let Ok(Reply::Removed(_)) = here.session().call(unlink).await else { panic!("not removed") };
    let pinned =
        Query::Pinned { volume: VolumeId(1), session: here.session().info().session, after: Ino(0), max: 9 };
    let Ok(Answer::Inodes(inos)) = here.session().read(pinned).await else { panic!("no answer") };
    here.session().call(Command::UnpinAll { inos }).await.expect("given up here");
    assert_eq!((gone.session().settle(1).await, fencing.fenced()), (Ok(()), 0), "no call has needed it");
    assert_eq!(write(&here, "b").await, Reply::Failed(Errno::ENOSPC));
    assert_eq!(gone.session().settle(2).await, Err(SessionError::Fenced));
    assert!(matches!(write(&here, "c").await, Reply::Written { .. }), "the space is free by then");
    assert_eq!(here.session().settle(1).await, Ok(()));
}

#[tokio::test]
async fn nodes_that_are_lost_keep_neither_files_nor_volumes() {
    let (fencing, silence) = fencing(1 << 30).await;
    let open = |node| SharedSession::open(fencing.clone(), VolumeId(1), node, 1);
    let (gone, here) = (open(1).await.expect("a session"), open(2).await.expect("another one"));
    silence[1].store(LOST.as_secs(), Ordering::Relaxed);
    fencing.0.end_lost(&BTreeSet::new()).await.expect("looked for");
    assert_eq!(gone.session().settle(1).await, Ok(()), "it keeps nothing");
    write(&here, "a").await;
    let (parent, name, cred) = (Ino::ROOT, b"a".to_vec(), Cred { uid: 0, gid: 0 });
    here.session().call(Command::Unlink { parent, name, pinned: true, cred }).await.expect("a reply");
    fencing.0.end_lost(&BTreeSet::new()).await.expect("looked for");
    assert_eq!(gone.session().settle(2).await, Err(SessionError::Fenced));
    let delete = Command::DeleteVolume { volume: VolumeId(1) };
    assert_eq!(call(&*fencing, delete.clone()).await, Reply::Failed(Errno::EBUSY));
    silence[2].store(SILENT.as_secs(), Ordering::Relaxed);
    assert_eq!(call(&*fencing, delete).await, Reply::Done);
    assert_eq!(fencing.fenced(), 2);
}

#[tokio::test]
async fn a_lock_of_a_silent_node_is_free_when_another_one_asks_for_it() {
    let (fencing, silence) = fencing(1 << 30).await;
    let (volume, ino) = (VolumeId(1), Ino::ROOT);
    silence[1].store(SILENT.as_secs() - 1, Ordering::Relaxed);
    let open = |node| SharedSession::open(fencing.clone(), volume, node, 1);
    let (first, second) = (open(1).await.expect("a session"), open(2).await.expect("another one"));
    let owner = LockOwner { kind: LockKind::Flock, id: 5 };
    let lock = Lock { owner, handle: 6, pid: 7, range: LockRange::whole(true) };
    let command = Command::Lock { ino, lock, request: 0, waits: false };
    let test = || {
        let (session, range) = (second.session().info().session, lock.range);
        second.session().read(Query::TestLock { volume, ino, session, owner, range })
    };
    assert_eq!(first.session().call(command.clone()).await, Ok(Reply::Done));
    assert_eq!(second.session().call(command.clone()).await, Ok(Reply::Blocked));
    let Ok(Answer::Locks(found)) = test().await else { panic!("no answer") };
    assert_eq!(found.iter().map(|lock| lock.node).collect::<Vec<_>>(), [1]);
    assert_eq!((first.session().settle(1).await, fencing.fenced()), (Ok(()), 0), "it was only asked for");
    silence[1].store(SILENT.as_secs(), Ordering::Relaxed);
    assert_eq!(second.session().call(command.clone()).await, Ok(Reply::Blocked), "as it was then");
    assert_eq!(second.session().call(command).await, Ok(Reply::Done));
    assert_eq!((first.session().settle(2).await, fencing.fenced()), (Err(SessionError::Fenced), 1));
    assert_eq!(test().await, Ok(Answer::Locks(vec![])), "its own lock is not in the way");
}

#[tokio::test]
async fn a_silent_node_does_not_keep_a_volume_out_of_the_trash() {
    let (fencing, silence) = fencing(1 << 30).await;
    let raise = Command::Placement(namespace::PlacementChange::RaiseLevel { level: 1 });
    assert_eq!(call(&*fencing, raise).await, Reply::Done);
    let _gone = SharedSession::open(fencing.clone(), VolumeId(1), 1, 1).await.expect("a session");
    let trash = Command::Snapshot(namespace::SnapshotChange::Trash { volume: VolumeId(1), seconds: 60 });
    assert_eq!(call(&*fencing, trash.clone()).await, Reply::Failed(Errno::EBUSY));
    silence[1].store(SILENT.as_secs(), Ordering::Relaxed);
    assert_eq!(call(&*fencing, trash).await, Reply::Done);
    assert_eq!(fencing.fenced(), 1);
}

#[tokio::test]
async fn a_silent_gateway_keeps_its_locks_for_a_failover_and_loses_its_other_sessions_first() {
    let (fencing, _silence) = fencing(1 << 30).await;
    let volume = VolumeId(1);
    call(fencing.as_ref(), Command::Placement(PlacementChange::RaiseLevel { level: 1 })).await;
    let open = async |node, incarnation| {
        Arc::clone(
            SharedSession::open(fencing.clone(), volume, node, incarnation)
                .await
                .expect("a session")
                .session(),
        )
    };
    let (pod, locks) = (open(2, 1).await, open(1, GATEWAY_INCARNATION).await);
    let (dead, alive) = (open(1, GATEWAY_INCARNATION).await, open(1, GATEWAY_INCARNATION).await);
    let mark = Command::SetSessionKind(SessionKind::Locks);
    assert_eq!(pod.call(mark.clone()).await, Ok(Reply::Failed(Errno::EINVAL)));
    assert_eq!(locks.call(mark).await, Ok(Reply::Done));
    let owner = LockOwner { kind: LockKind::Record, id: 1 };
    let lock = Lock { owner, handle: 0, pid: 0, range: LockRange::whole(true) };
    let lock = || Command::Lock { ino: Ino::ROOT, lock, request: 0, waits: false };
    assert_eq!(locks.call(lock()).await, Ok(Reply::Done));
    fencing.0.end_lost(&BTreeSet::new()).await.expect("a first look");

    fencing.0.gateways.advance(FAILOVER - TICK);
    fencing.0.gateways.hear(volume, alive.info().session);
    assert_eq!([pod.call(lock()).await, pod.call(lock()).await], [Ok(Reply::Blocked), Ok(Reply::Blocked)]);
    fencing.0.gateways.advance(TICK);
    assert_eq!([pod.call(lock()).await, pod.call(lock()).await], [Ok(Reply::Blocked), Ok(Reply::Done)]);
    assert_eq!((dead.settle(1).await, alive.settle(1).await), (Err(SessionError::Fenced), Ok(())));

    fencing.0.gateways.advance(FAILOVER);
    fencing.0.end_lost(&BTreeSet::new()).await.expect("another look");
    assert_eq!((alive.settle(2).await, pod.settle(1).await), (Err(SessionError::Fenced), Ok(())));
}

#[tokio::test]
async fn the_search_for_lost_nodes_reads_no_idle_volume() {
    let memory = Arc::new(MemoryService::new());
    memory.run(Command::RegisterNode { node: 1, incarnation: 1 });
    for number in 0..20 {
        let volume = memory.create_volume(&format!("v{number}"), 1 << 30);
        if number % 2 == 0 {
            memory.run(Command::OpenSession { volume, node: 1, incarnation: 1 });
        }
    }
    let fencing = Fencing::new(memory.clone(), |_| Duration::ZERO);
    fencing.0.end_lost(&BTreeSet::new()).await.expect("a first look");
    let before = memory.reads();
    fencing.0.end_lost(&BTreeSet::new()).await.expect("another look");
    assert_eq!(memory.reads() - before, 1);
}

/// The same at the feature level at which a fenced mount can resume.
async fn resumable() -> (Arc<Fencing>, Arc<[AtomicU64; 3]>) {
    let (fencing, silence) = fencing(1 << 30).await;
    for level in [1, 2] {
        let raise = Command::Placement(PlacementChange::RaiseLevel { level });
        assert_eq!(call(&*fencing, raise).await, Reply::Done);
    }
    (fencing, silence)
}

#[tokio::test]
async fn a_reader_expires_soon_after_its_nodes_removal_or_else_after_an_hour_and_may_resume() {
    let (fencing, silence) = resumable().await;
    let open = |node| SharedSession::open(fencing.clone(), VolumeId(1), node, 1);
    let sessions = [open(1).await.expect("a session"), open(2).await.expect("another one")];
    let short = Duration::from_secs(1);
    for (silent, left) in
        [(SILENT - short, vec![1, 2]), (SILENT, vec![2]), (EXPIRED - short, vec![2]), (EXPIRED, vec![])]
    {
        silence.iter().for_each(|node| node.store(silent.as_secs(), Ordering::Relaxed));
        fencing.0.end_lost(&BTreeSet::from([1])).await.expect("looked for");
        let open = fencing.0.sessions(VolumeId(1)).await.expect("the sessions");
        assert_eq!(Vec::from_iter(open.iter().map(|open| open.info.node)), left, "{silent:?}");
    }
    for session in sessions {
        assert!(meta_client::find_fence_record(fencing.as_ref(), session.session().info()).await.is_some());
    }
    assert_eq!(fencing.fenced(), 0, "nothing is lost, so no alert fires");
}

#[tokio::test]
async fn the_removal_of_a_fenced_node_ends_its_watch() {
    let ((fencing, silence), volume) = (resumable().await, VolumeId(1));
    let raise = Command::Placement(PlacementChange::RaiseLevel { level: types::FEATURE_LEVEL });
    assert_eq!(call(&*fencing, raise).await, Reply::Done);
    let open = |node| SharedSession::open(fencing.clone(), volume, node, 1);
    let (dead, _other) = (open(1).await.expect("a session"), open(2).await.expect("another one"));
    let session = dead.session().info().session;
    let record = Command::RecordLeases { volume, session, highest: Lease::Write };
    for command in [record, Command::FenceSession { volume, session }] {
        assert_eq!(call(&*fencing, command).await, Reply::Done);
    }
    silence[1].store(SILENT.as_secs(), Ordering::Relaxed);
    for (departed, watched) in [(BTreeSet::new(), vec![session]), (BTreeSet::from([1]), vec![])] {
        fencing.0.end_lost(&departed).await.expect("looked for");
        let (query, parse) = namespace::lookup_watched(volume);
        let Ok(Answer::Rows(rows)) = fencing.read(query).await else { panic!("no rows") };
        assert_eq!(parse(&rows).expect("a row"), watched);
    }
}

#[tokio::test]
async fn a_session_that_could_lose_data_never_expires() {
    let volume = VolumeId(1);
    let survives = async |fencing: &Fencing, silence: &[AtomicU64; 3], silent: Duration| {
        silence[1].store(silent.as_secs(), Ordering::Relaxed);
        fencing.0.end_lost(&BTreeSet::from([1])).await.expect("looked for");
        fencing.0.sessions(volume).await.expect("the sessions").iter().any(|open| open.info.node == 1)
    };
    let (service, silence) = resumable().await;
    let _exclusive = Session::open(service.clone(), volume, 1, 1).await.expect("a session");
    assert!(survives(&service, &silence, EXPIRED).await, "an exclusive mount");

    let (service, silence) = resumable().await;
    let writer = SharedSession::open(service.clone(), volume, 1, 1).await.expect("a session");
    assert!(survives(&service, &silence, Duration::ZERO).await);
    let record =
        Command::RecordLeases { volume, session: writer.session().info().session, highest: Lease::Write };
    assert_eq!(call(&*service, record).await, Reply::Done);
    assert!(survives(&service, &silence, EXPIRED).await, "a write lease");

    let (service, silence) = resumable().await;
    let keeper = SharedSession::open(service.clone(), volume, 1, 1).await.expect("a session");
    write(&keeper, "a").await;
    let (parent, name, cred) = (Ino::ROOT, b"a".to_vec(), Cred { uid: 0, gid: 0 });
    keeper.session().call(Command::Unlink { parent, name, pinned: true, cred }).await.expect("a reply");
    assert!(survives(&service, &silence, SILENT).await, "an open file without a name");

    let (service, silence) = fencing(1 << 30).await;
    let _reader = SharedSession::open(service.clone(), volume, 1, 1).await.expect("a session");
    assert!(survives(&service, &silence, EXPIRED).await, "a mount that could not resume");
}
