//! Tests of the background tasks, with the real state machine and in-memory stores.

mod background;
mod comparison;
mod gated;
mod loops;
mod nodes;
mod repack;
mod replicas;
mod scrub;
mod sweep;
mod verify;

use std::sync::Arc;

use device::{IoBuf, IoVec};
use extents::memory::MemoryStore;
use extents::{BadCopy, Extents, FixedPlacement, Group, Placement, Slot};
use meta_client::memory::MemoryService;
use meta_client::{MetaService, Session};
use namespace::{Command, Commit, Content, Cred, ExtentRow, NewKind, Reply, Segment};
use store::{DiskId, Put};
use tokio::sync::mpsc;
use types::{Dseq, Epoch, FragmentId, FragmentKind, GroupId, Ino, Nanos, VolumeId};

use crate::Driver;

const CRED: Cred = Cred { uid: 0, gid: 0 };
const LEN: usize = 9000;

/// A cluster of one volume and two groups of one store each.
struct Cluster {
    service: Arc<MemoryService>,
    volume: VolumeId,
    stores: [Arc<MemoryStore>; 2],
    groups: Vec<Group>,
}

/// A mount of the test cluster's volume.
struct Mount {
    session: Session,
    extents: Extents,
}

impl Cluster {
    /// Two groups, each of a disk of its own.
    async fn new() -> Cluster {
        let mut cluster = Cluster::bare().await;
        for (disk, store) in cluster.stores.iter().enumerate() {
            let disk = DiskId([disk as u8 + 1; 16]);
            let add = Command::AddDisk { disk: disk.0, bytes: 64 << 20 };
            assert_eq!(cluster.service.run(add), Reply::Done);
            let add = Command::AddGroup { disks: vec![disk.0] };
            let Reply::Group(id) = cluster.service.run(add) else { panic!("no group") };
            let slots = vec![Slot::held(disk, Arc::clone(store) as _)];
            cluster.groups.push(Group { id, epoch: Epoch(1), slots, needed: 1, place: Default::default() });
        }
        cluster
    }

    /// No disk has joined.
    async fn bare() -> Cluster {
        let service = Arc::new(MemoryService::new());
        let stores = [Arc::new(MemoryStore::new(64 << 20)), Arc::new(MemoryStore::new(16 << 20))];
        service.run(Command::RegisterNode { node: 1, incarnation: 1 });
        let volume = service.create_volume("v", 1 << 40);
        Cluster { service, volume, stores, groups: Vec::new() }
    }

    fn service(&self) -> Arc<dyn MetaService> {
        Arc::clone(&self.service) as Arc<dyn MetaService>
    }

    async fn mount(&self) -> Mount {
        let session = Session::open(self.service(), self.volume, 1, 1).await.expect("a session");
        let extents = Extents::new(self.volume, session.info().session, 1, self.placement(), None);
        Mount { session, extents }
    }

    fn placement(&self) -> Arc<dyn Placement> {
        FixedPlacement::of(self.groups.clone())
    }

    /// A driver of the two disks.
    async fn driver(&self, copies: usize) -> (Arc<Driver>, mpsc::Receiver<BadCopy>) {
        let id = |(n, store): (usize, &Arc<MemoryStore>)| (DiskId([n as u8 + 1; 16]), Arc::clone(store) as _);
        let disks = self.stores.iter().enumerate().map(id).collect();
        Driver::start(self.service(), disks, copies).await.expect("the disks are used")
    }

    fn fragments(&self) -> usize {
        self.stores.iter().map(|store| store.fragments()).sum()
    }
}

impl Mount {
    async fn seal(&self) -> ExtentRow {
        self.extents.seal(&[7; LEN]).await.expect("sealed")
    }

    /// Makes a file of one extent.
    async fn file(&self, name: &str, extent: &ExtentRow) {
        let reply = self.session.call(self.prepare_commit(name, extent).await).await;
        assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
        self.extents.committed(extent.id);
    }

    /// Creates an empty file, and returns the command that gives it this extent.
    async fn prepare_commit(&self, name: &str, extent: &ExtentRow) -> Command {
        let create = Command::Create {
            parent: Ino::ROOT,
            name: name.into(),
            kind: NewKind::File,
            mode: 0o644,
            umask: 0,
            cred: CRED,
        };
        let Ok(Reply::Attr(attr)) = self.session.call(create).await else { panic!("no file") };
        let grant = Command::GrantWrite { ino: attr.ino };
        let Ok(Reply::Granted(grant)) = self.session.call(grant).await else { panic!("no grant") };
        let segment =
            Segment { start: 0, len: extent.plain_len.min(LEN as u32), extent: extent.id, offset: 0 };
        Command::Commit(Commit {
            ino: attr.ino,
            grant,
            applied: Dseq(1),
            content: Content::Segments { extents: vec![*extent], segments: vec![segment] },
            size: LEN as u64,
            mtime: Some(Nanos(0)),
            kill_priv: false,
        })
    }

    async fn advance_mark(&self) {
        self.session.settle(self.extents.settled()).await.expect("settled");
    }

    /// Removes a file; its extent is dead then.
    async fn remove(&self, cluster: &Cluster, name: &str) {
        remove(&self.session, cluster, name).await;
    }
}

async fn remove(session: &Session, cluster: &Cluster, name: &str) {
    let unlink = Command::Unlink { parent: Ino::ROOT, name: name.into(), pinned: false, cred: CRED };
    let reply = session.call(unlink).await;
    assert!(matches!(reply, Ok(Reply::Removed(_))), "{reply:?}");
    let reclaim = Command::Reclaim { volume: cluster.volume, steps: 1000 };
    while cluster.service.run(reclaim.clone()) != Reply::Left(0) {}
}

fn row(extent: &ExtentRow) -> ExtentRow {
    *extent
}

/// What a writer hands to a store.
fn put(id: FragmentId, epoch: Epoch, bytes: &[u8]) -> (Put, IoVec) {
    let block_crcs = checksum::block_crcs(bytes);
    let content_crc = checksum::content_crc(&block_crcs);
    let put = Put { id, epoch, stored_len: bytes.len() as u32, block_crcs, content_crc };
    (put, vec![IoBuf::from_bytes(bytes)])
}

fn fragment(group: GroupId, extent: &ExtentRow) -> FragmentId {
    FragmentId { group, extent: extent.id, layout: extent.layout, index: 0, kind: FragmentKind::Data }
}
