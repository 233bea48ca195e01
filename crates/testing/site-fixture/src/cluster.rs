//! One cluster in memory: its rows, its disks and the leader's background work.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use clock::Clock;
use extents::memory::MemoryStore;
use extents::{Extents, FixedPlacement, Group, MetadataFeatures, Stores, VolumeKey};
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::replication::ReplicationQuery;
use namespace::{
    Answer, Command, Cred, Entry, Envelope, MemoryRows, PlacementChange, Query, Reply, Rows, RowsError,
    SlotRef, SnapshotAnswer, SnapshotChange, SnapshotId, SnapshotQuery, VolumeInfo,
};
use parking_lot::{Mutex, MutexGuard};
use random::Random;
use store::DiskId;
use types::{Ino, Nanos, SessionId, VolumeId, VolumeOptions};

use crate::Faults;

/// The credentials of the superuser.
pub const ROOT: Cred = Cred { uid: 0, gid: 0 };
/// The only node.
pub const NODE: u64 = 7;
/// The size of each volume.
pub const SIZE: u64 = 64 << 20;

/// The state machine of the metadata service.
#[derive(Clone)]
pub struct Metadata {
    /// Its rows.
    pub rows: MemoryRows,
    /// The time of the last command, in nanoseconds.
    pub time: i64,
    /// The volumes that the leader would send `Reclaim` to.
    woken: BTreeSet<VolumeId>,
}

impl Metadata {
    /// Applies a command.
    pub fn send(&mut self, slot: Option<SlotRef>, command: Command) -> Reply {
        match &command {
            Command::Snapshot(change) => self.woken.extend(change.reclaims()),
            Command::CloseSession { volume, .. } | Command::DeleteVolume { volume } => {
                _ = self.woken.insert(*volume)
            }
            _ => self.woken.extend(slot.map(|slot| slot.volume)),
        }
        self.time += 1_000;
        let entry = Entry { time: Nanos(self.time), commands: vec![Envelope { slot, command }] };
        let entry = namespace::decode_entry(&namespace::encode_entry(&entry)).unwrap();
        let (batch, mut replies) =
            namespace::apply(&self.rows, &entry).expect("no command stops the service");
        self.rows.commit(&batch);
        replies.remove(0)
    }

    /// Applies a command about snapshots.
    pub fn change(&mut self, change: SnapshotChange) -> Reply {
        self.send(None, Command::Snapshot(change))
    }

    /// Answers a query.
    pub fn ask(&self, query: Query) -> Answer {
        namespace::query(&self.rows, &query).unwrap()
    }

    /// A volume that exists.
    pub fn volume(&self, volume: VolumeId) -> VolumeInfo {
        let Answer::Volume(info) = self.ask(Query::Volume { volume }) else { panic!("no volume {volume}") };
        info
    }

    /// The snapshots of a volume, with their names.
    pub fn snapshots(&self, volume: VolumeId) -> Vec<(String, SnapshotId)> {
        let answer = self.ask(Query::Snapshots(SnapshotQuery::Catalog(volume)));
        let Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) = answer else { panic!("{answer:?}") };
        let visible = catalog.snapshots.into_iter().filter(|snapshot| !snapshot.is_deleted);
        visible
            .map(|one| (String::from_utf8(one.name).unwrap(), SnapshotId { volume, number: one.number }))
            .collect()
    }

    /// Clones a snapshot.
    pub fn clone_of(&mut self, source: SnapshotId, name: &str) -> VolumeId {
        let (name, mut options) = (name.into(), VolumeOptions::default());
        if matches!(self.ask(Query::Volume { volume: source.volume }), Answer::Volume(of) if of.options.is_block())
        {
            options.set_block();
        }
        let reply = self.change(SnapshotChange::Clone { source, name, limit: SIZE, options });
        let Reply::Volume(clone) = reply else { panic!("{reply:?}") };
        self.woken.insert(clone);
        clone
    }

    fn reclaim(&mut self, steps: u32) {
        for volume in std::mem::take(&mut self.woken) {
            match self.send(None, Command::Reclaim { volume, steps }) {
                Reply::Left(1..) => self.woken.extend([volume]),
                Reply::Volume(other) => self.woken.extend([volume, other]),
                _ => {}
            }
        }
    }

    /// Completes all background work.
    pub fn settle(&mut self) {
        while !self.woken.is_empty() {
            self.reclaim(1_000);
        }
    }

    /// Panics unless all rows are consistent.
    pub fn fsck(&self) {
        let Answer::Volumes(volumes) = self.ask(Query::Volumes) else { panic!("no volumes") };
        for volume in volumes.iter().map(|volume| volume.id).chain([VolumeId(0)]) {
            assert_eq!(namespace::check(&self.rows, volume, &mut |_| {}).unwrap(), []);
        }
    }
}

/// A metadata service, its disks and its clock.
pub struct Cluster {
    metadata: Mutex<Metadata>,
    /// The disk of all other volumes.
    pub disk: Arc<MemoryStore>,
    /// The disks of erasure-coded volumes.
    pub shards: [Arc<MemoryStore>; 3],
    /// How many rows the engine's queries have read.
    pub rows_read: AtomicU64,
    /// The feature level that the replicator sees.
    pub level: AtomicU32,
    slept: Mutex<Duration>,
    key: [u8; 32],
    random: Mutex<Random>,
    faults: Arc<Faults>,
}

impl Cluster {
    /// The clocks of the sites are a year apart.
    pub fn start(site: u8, seed: u64, faults: Arc<Faults>) -> Arc<Cluster> {
        let time = (50 + i64::from(site)) * 365 * 86_400 * 1_000_000_000;
        let mut metadata = Metadata { rows: MemoryRows::default(), time, woken: BTreeSet::new() };
        metadata.send(None, Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
        metadata.send(None, Command::AddDisk { disk: [1; 16], bytes: 1 << 30 });
        metadata.send(None, Command::AddGroup { disks: vec![[1; 16]] });
        metadata.send(None, Command::RegisterNode { node: NODE, incarnation: 1 });
        Arc::new(Cluster {
            metadata: Mutex::new(metadata),
            disk: Arc::new(MemoryStore::new(1 << 30)),
            shards: [(); 3].map(|()| Arc::new(MemoryStore::new(1 << 30))),
            rows_read: AtomicU64::new(0),
            level: AtomicU32::new(2),
            slept: Mutex::default(),
            key: [site; 32],
            random: Mutex::new(Random::new(seed)),
            faults,
        })
    }

    /// Locks the state machine.
    pub fn metadata(&self) -> MutexGuard<'_, Metadata> {
        self.metadata.lock()
    }

    /// Creates a volume of [`SIZE`] bytes.
    pub fn create_volume(&self, name: &str, options: VolumeOptions) -> VolumeId {
        if options.encrypts_attributes {
            let level = options.level();
            self.metadata().send(None, Command::Placement(PlacementChange::RaiseLevel { level }));
        }
        let (name, hash_key) = (name.into(), [self.key[0]; 16]);
        let create = match options.is_default() {
            true => Command::CreateVolume { name, limit: SIZE, hash_key, mode: 0o755, cred: ROOT },
            false => {
                Command::CreateWithOptions { options, name, limit: SIZE, hash_key, mode: 0o755, cred: ROOT }
            }
        };
        let Reply::Volume(volume) = self.metadata().send(None, create) else { panic!("no volume") };
        volume
    }

    /// A second cluster with the same rows and the same disks, such as a restored metadata backup or a copied machine.
    pub fn copy(&self) -> Arc<Cluster> {
        Arc::new(Cluster {
            metadata: Mutex::new(self.metadata().clone()),
            disk: Arc::clone(&self.disk),
            shards: self.shards.clone(),
            rows_read: AtomicU64::new(0),
            level: AtomicU32::new(self.level.load(Relaxed)),
            slept: Mutex::default(),
            key: self.key,
            random: Mutex::new(Random::new(self.random.lock().draw())),
            faults: Arc::clone(&self.faults),
        })
    }

    /// Adds a group for `ec:2+1`, and one for the two copies that small extents get instead.
    pub fn add_coded_groups(&self) {
        let (mut metadata, disks) = (self.metadata(), [[2; 16], [3; 16], [4; 16]]);
        for disk in disks {
            metadata.send(None, Command::AddDisk { disk, bytes: 1 << 30 });
        }
        for width in [2, 3] {
            metadata.send(None, Command::AddGroup { disks: disks[..width].to_vec() });
        }
    }

    /// The placement groups, with their disks.
    pub fn groups(&self) -> Vec<Group> {
        let Answer::Groups(mut groups) = self.metadata().ask(Query::Groups) else { panic!("no groups") };
        let mut stores = Stores::new();
        for (id, disk) in (1..).zip([&self.disk].into_iter().chain(&self.shards)) {
            stores.insert(DiskId([id; 16]), disk.clone());
        }
        groups.iter_mut().filter(|group| group.slots.len() == 3).for_each(|group| group.needed = 2);
        extents::join(groups, &stores)
    }

    /// Access to a volume's extents.
    pub fn open(&self, volume: &VolumeInfo, session: SessionId) -> Extents {
        let features =
            MetadataFeatures { level: self.level.load(Relaxed), intents: true, extended_intents: true };
        let placement = FixedPlacement::with_features(self.groups(), features);
        let extents = Extents::new(volume.id, session, 1, placement, None);
        extents.follow(&volume.options);
        if volume.options.is_encrypted() {
            extents.unlock(VolumeKey::from_bytes(&self.key).unwrap());
        }
        extents
    }

    /// Flips a byte in the extent that starts at an offset of a file. A second call repairs it.
    pub fn flip(&self, volume: VolumeId, ino: Ino, offset: u64) {
        let answer = self.metadata().ask(Query::Map { volume, ino, start: 0, end: 1 << 40, max: 1_000 });
        let Answer::Map { segments, .. } = answer else { panic!("{answer:?}") };
        let (row, _) = segments.into_iter().find(|one| one.start == offset).unwrap().data.unwrap();
        let group = self.groups().into_iter().find(|one| one.id == row.group).unwrap();
        self.disk.rot(group.fragment(row.id, row.layout, 0), 5);
    }

    fn apply(&self, envelope: Envelope) -> Result<Reply, String> {
        self.faults.pass("before a command")?;
        let (mut metadata, mut random) = (self.metadata(), self.random.lock());
        let reply = metadata.send(envelope.slot, envelope.command);
        if random.percent(20) {
            metadata.reclaim(random.pick(&[1, 10, 1_000]));
        }
        self.faults.pass("after a command").map(|()| reply)
    }
}

impl MetaService for Cluster {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        Box::pin(ready(self.apply(envelope).map_err(CallError::Lost)))
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let is_new =
            matches!(query, Query::Snapshots(SnapshotQuery::Replication(ReplicationQuery::ExportGap { .. })));
        if is_new && self.level.load(Relaxed) < 2 {
            return Box::pin(ready(Err(CallError::Lost("an unknown query".into()))));
        }
        let answer = namespace::query(&Counted(&self.metadata().rows, &self.rows_read), &query).unwrap();
        let answer = namespace::decode_answer(&namespace::encode_answer(&answer)).unwrap();
        Box::pin(ready(self.faults.pass("a query").map(|()| answer).map_err(CallError::Lost)))
    }
}

impl Clock for Cluster {
    fn now(&self) -> Nanos {
        Nanos(self.metadata().time)
    }

    fn elapsed(&self) -> Duration {
        *self.slept.lock()
    }

    /// A pause lets the background work run, and a timeout never expires.
    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        if span > Duration::from_secs(1) {
            return Box::pin(pending());
        }
        *self.slept.lock() += span;
        self.metadata().reclaim(100);
        Box::pin(ready(()))
    }
}

struct Counted<'a>(&'a MemoryRows, &'a AtomicU64);

impl Rows for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.1.fetch_add(1, Relaxed);
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.0.scan(from, to, backward, &mut |key, value| {
            self.1.fetch_add(1, Relaxed);
            each(key, value)
        })
    }
}
