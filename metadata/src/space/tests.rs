use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arena::{Arena, Owner};
use clock::SystemClock;
use meta_client::{CallError, MetaService, Session, SessionError, WriteBackClient, WriteBackOptions};
use namespace::{
    Command, Cred, Envelope, LeafCommand, NewKind, PlacementChange, Query, Reply, SessionInfo, SetAttr,
    SnapshotChange, SnapshotId, SnapshotQuery, XattrMode,
};
use types::{Ino, VolumeId};

use super::FreeSpace;
use crate::{Options, Service};

const MIB: u64 = 1 << 20;
const CRED: Cred = Cred { uid: 0, gid: 0 };

/// A filesystem of this size that holds only the metadata.
struct Capacity(AtomicU64);

impl FreeSpace for Capacity {
    fn free(&self, path: &Path) -> io::Result<u64> {
        Ok(self.0.load(Ordering::Relaxed).saturating_sub(used(path)))
    }
}

fn used(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| used(&entry.path())).sum(),
        // A table may be deleted meanwhile.
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

struct Bench {
    service: Arc<Service>,
    capacity: Arc<Capacity>,
    volume: VolumeId,
    folder: tempfile::TempDir,
}

impl Bench {
    async fn new() -> Bench {
        let (folder, capacity) = (tempfile::tempdir().unwrap(), Arc::new(Capacity(AtomicU64::new(u64::MAX))));
        let options = Options {
            log_bytes: 16 * MIB,
            segment_bytes: 1 << 20,
            reserve_bytes: 2 * MIB,
            read_only_below: 2 * MIB,
            free: capacity.clone(),
            ..Options::default()
        };
        Service::create(folder.path(), &options).unwrap();
        let service = Arc::new(Service::open(folder.path(), options).unwrap());
        let name = b"v".to_vec();
        let command =
            Command::CreateVolume { name, limit: 1 << 30, hash_key: [1; 16], mode: 0o755, cred: CRED };
        let Ok(Reply::Volume(volume)) = service.call(Envelope { slot: None, command }).await else {
            panic!("no volume")
        };
        Bench { service, capacity, volume, folder }
    }

    async fn run(&self, command: Command) -> Reply {
        self.service.call(Envelope { slot: None, command }).await.unwrap()
    }

    async fn session(&self, incarnation: u64) -> Session {
        assert_eq!(self.run(Command::RegisterNode { node: 1, incarnation }).await, Reply::Done);
        Session::open(self.service.clone(), self.volume, 1, incarnation).await.unwrap()
    }

    /// Leaves too little space, and waits until the service has noticed.
    async fn fill(&self) {
        self.service.sync().await.unwrap();
        self.capacity.0.store(used(&self.folder.path().join("meta")) + MIB, Ordering::Relaxed);
        self.service.sync().await.unwrap();
        assert!(self.service.read_only().is_some());
    }
}

fn create(name: &str) -> Command {
    let (name, kind) = (name.into(), NewKind::File);
    Command::Create { parent: Ino::ROOT, name, kind, mode: 0o644, umask: 0, cred: CRED }
}

fn unlink(name: &str) -> Command {
    Command::Unlink { parent: Ino::ROOT, name: name.into(), pinned: false, cred: CRED }
}

fn set_xattr(ino: Ino, number: u32) -> Command {
    let name = format!("user.{number}").into();
    Command::SetXattr { ino, name, value: vec![7; 1 << 16], mode: XattrMode::Set, cred: CRED }
}

fn is_refused<T>(result: &Result<T, SessionError>) -> bool {
    matches!(result, Err(SessionError::Call(CallError::ReadOnly(_))))
}

#[tokio::test]
async fn an_exclusive_mount_deletes_its_way_out_of_read_only() {
    let bench = Bench::new().await;
    let session = Arc::new(bench.session(1).await);
    let SessionInfo { volume, session: id, epoch, .. } = session.info();
    let sizes = arena::Options { capacity: 64 << 10, chunk_bytes: 16 << 10 };
    let arena = Arena::create(Owner { volume, session: id, epoch }, sizes).unwrap();
    let (clock, journal) = (Arc::new(SystemClock::new()), Arc::clone(arena.journal()));
    let mount = WriteBackClient::new(session, clock, WriteBackOptions::default(), journal).await.unwrap();
    for file in 0..6 {
        let Ok(Reply::Attr(attr)) = mount.call(create(&file.to_string())).await else { panic!("no file") };
        for number in 0..15 {
            assert_eq!(mount.call(set_xattr(attr.ino, number)).await, Ok(Reply::Done));
        }
    }
    mount.sync().await.unwrap();
    bench.fill().await;
    // The mount does not know yet, so this command blocks its queue.
    assert!(matches!(mount.call(create("answered")).await, Ok(Reply::Attr(_))));
    assert!(is_refused(&mount.sync().await));
    assert!(matches!(mount.call(unlink("answered")).await, Ok(Reply::Removed(_))));
    mount.sync().await.unwrap();
    assert!(is_refused(&mount.call(create("new")).await), "a deletion does not let other changes through");
    for file in 0..6 {
        assert!(matches!(mount.call(unlink(&file.to_string())).await, Ok(Reply::Removed(_))));
    }
    mount.sync().await.unwrap();
    for _ in 0..3_000 {
        if bench.service.read_only().is_none() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(matches!(mount.call(create("new")).await, Ok(Reply::Attr(_))));
    mount.sync().await.unwrap();
    assert!(bench.folder.path().join("meta/reserve").exists());
}

#[tokio::test]
async fn a_read_only_service_takes_sessions_deletions_and_placement_changes() {
    let bench = Bench::new().await;
    let session = bench.session(1).await;
    let Ok(Reply::Attr(file)) = session.call(create("f")).await else { panic!("no file") };
    assert_eq!(session.call(set_xattr(file.ino, 0)).await, Ok(Reply::Done));
    bench.fill().await;
    let (session, ino) = (bench.session(2).await, file.ino);
    let of_request = |command| Command::ForRequest { request: 2, command: LeafCommand(Box::new(command)) };
    for command in [create("g"), of_request(create("g")), set_xattr(ino, 1)] {
        assert!(is_refused(&session.call(command).await));
    }
    let set = SetAttr { size: Some(0), ..SetAttr::default() };
    for command in [
        Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: CRED },
        Command::RemoveXattr { ino, name: b"user.0".to_vec(), cred: CRED },
        of_request(unlink("f")),
    ] {
        let reply = session.call(command).await;
        assert!(matches!(reply, Ok(Reply::Attr(_) | Reply::Done | Reply::Removed(_))), "{reply:?}");
    }
    session.close().await.unwrap();
    for command in [
        Command::AddDisk { disk: [1; 16], bytes: 1 << 30 },
        Command::Placement(PlacementChange::RaiseLevel { level: 1 }),
        Command::DeleteVolume { volume: bench.volume },
    ] {
        assert_eq!(bench.run(command).await, Reply::Done);
    }
    assert!(bench.service.read_only().is_some());
}

#[tokio::test]
async fn flattening_waits_for_spare_space_while_cleanup_goes_on() {
    let bench = Bench::new().await;
    assert_eq!(bench.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 })).await, Reply::Done);
    let session = bench.session(1).await;
    // More rows than one step copies.
    for file in 0..700 {
        assert!(matches!(session.call(create(&file.to_string())).await, Ok(Reply::Attr(_))));
    }
    session.close().await.unwrap();
    let catalog = async |volume: VolumeId| {
        let query = Query::Snapshots(SnapshotQuery::Catalog(volume));
        bench.service.read(query).await.unwrap().into_catalog().unwrap()
    };
    let take = SnapshotChange::Create { name: b"s".to_vec(), volumes: vec![(bench.volume, true)] };
    assert_eq!(bench.run(Command::Snapshot(take)).await, Reply::Done);
    let source = SnapshotId { volume: bench.volume, number: catalog(bench.volume).await.snapshots[0].number };
    let options = types::VolumeOptions::default();
    let change = SnapshotChange::Clone { source, name: b"c".to_vec(), limit: 1 << 30, options };
    let Reply::Volume(clone) = bench.run(Command::Snapshot(change)).await else { panic!("no clone") };

    // The service stays writable, but has nothing to spare.
    bench.service.sync().await.unwrap();
    bench.capacity.0.store(used(&bench.folder.path().join("meta")) + 5 * MIB, Ordering::Relaxed);
    assert_eq!(bench.run(Command::Snapshot(SnapshotChange::Flatten(clone))).await, Reply::Done);
    Session::open(bench.service.clone(), clone, 1, 1).await.unwrap().close().await.unwrap();
    let pending = || namespace::pending_copy(&bench.service.running().partition.view(), clone).unwrap();
    let pause = async |millis: u64| tokio::time::sleep(Duration::from_millis(millis)).await;
    while pending().expect("rows to copy").has_cleanup {
        pause(10).await;
    }
    pause(1_000).await;
    assert!(pending().is_some() && bench.service.read_only().is_none());

    bench.capacity.0.store(u64::MAX, Ordering::Relaxed);
    while catalog(clone).await.is_flattening {
        pause(10).await;
    }
    assert_eq!(catalog(clone).await.depth, 0);
}
