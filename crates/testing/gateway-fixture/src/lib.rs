//! Gateways over a cluster in memory, for tests. The state machine, the leases and the mounts are the real ones.
//!
//! This crate also has the tests of the crate `gateway` that need a volume.
//!
//! | module | has |
//! |---|---|
//! | `hung` | a mount that hangs while it holds leases |

mod hung;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arena::{Arena, Owner};
use clock::{Clock, SystemClock};
use extents::memory::MemoryStore;
use extents::{Extents, FixedPlacement, Group, MetadataFeatures, Placement, VolumeKey};
use gateway::{Gateway, Options};
use lease_server::LeaseServer;
use meta_client::{MetaFuture, MetaService, SharedSession, WriteBackClient, WriteBackOptions};
pub use namespace::Lease;
use namespace::{
    Answer, Command, Cred, Entry, Envelope, GATEWAY_INCARNATION, MemoryRows, PlacementChange, Query, Reply,
};
use parking_lot::Mutex;
use shared_mount::SharedMount;
use types::{Consistency, Ino, PathPolicy, VolumeId};
use vfs::Vfs;

/// The size of each volume.
const VOLUME_BYTES: u64 = 1 << 30;

const DISK_BYTES: u64 = 16 * VOLUME_BYTES;

/// The node of the gateway that fails over.
const NODE: u64 = 1;

/// A gateway that fails over, and its cluster. Needs a tokio runtime with a timer.
pub struct Fixture {
    cluster: Cluster,
    gateway: Arc<Gateway>,
    others: AtomicU64,
}

impl Fixture {
    /// Creates and exports these volumes. Their roots belong to root and have the mode 0777.
    pub async fn new(volumes: &[&str]) -> Fixture {
        let cluster = Cluster::new(volumes);
        Fixture { gateway: cluster.gateway(NODE, false).await, cluster, others: AtomicU64::new(NODE + 1) }
    }

    /// Another user of the volumes, which has this volume key.
    pub async fn other_with_key(&mut self, key: [u8; VolumeKey::LEN]) -> Arc<Gateway> {
        self.cluster.key = VolumeKey::from_bytes(&key);
        let gateway = self.other().await;
        self.cluster.key = None;
        gateway
    }

    /// The gateway.
    pub fn gateway(&self) -> Arc<Gateway> {
        Arc::clone(&self.gateway)
    }

    /// Another user of the volumes, with sessions of its own: a pod, an S3 replica or a data server.
    pub async fn other(&self) -> Arc<Gateway> {
        self.cluster.gateway(self.others.fetch_add(1, Ordering::Relaxed), false).await
    }

    /// The same with read-only exports.
    pub async fn read_only(&self) -> Arc<Gateway> {
        self.cluster.gateway(self.others.fetch_add(1, Ordering::Relaxed), true).await
    }

    /// Sets a quota on a directory of the first volume.
    pub async fn set_quota(&self, dir: Ino, bytes: u64) {
        let node = self.others.fetch_add(1, Ordering::Relaxed);
        let mount = Box::pin(self.cluster.mount(self.cluster.volumes[0].1, node)).await;
        mount.vfs().call(Command::SetQuota { dir, bytes: Some(bytes), inodes: None }).await.expect("a quota");
    }

    /// Another user of the first volume, which obeys the limits in these options.
    pub async fn limited(&self, options: &types::VolumeOptions) -> Gateway {
        let ((name, volume), node) = (&self.cluster.volumes[0], self.others.fetch_add(1, Ordering::Relaxed));
        let mount = Box::pin(self.cluster.mount(*volume, node)).await;
        mount.vfs().throttle().follow(options);
        let mut gateway = self.cluster.empty_gateway(node, false);
        gateway.export(name, mount).await.expect("an export");
        gateway
    }

    /// Makes `ino` the only inode of the first volume that has a storage policy.
    pub async fn set_policy(&self, ino: Ino) {
        let policies = vec![(ino, PathPolicy { dedupe: Some(true), ..PathPolicy::INHERIT })];
        let change = PlacementChange::SetPathPolicies { volume: self.cluster.volumes[0].1, policies };
        let envelope = Envelope { slot: None, command: Command::Placement(change) };
        self.cluster.service.call(envelope).await.expect("a reply");
    }

    /// The directory entries that the metadata service has returned for [`gateway::Volume::scan`].
    pub fn entries_read(&self) -> u64 {
        self.cluster.scans.entries.load(Ordering::Relaxed)
    }

    /// The most of those calls that were in flight together.
    pub fn most_scans_at_once(&self) -> u64 {
        self.cluster.scans.most_at_once.load(Ordering::Relaxed)
    }

    /// Starts a successor, which fences the gateway. Locks stay, and unstable writes may be lost.
    pub async fn restart(&mut self) -> Arc<Gateway> {
        self.gateway = self.cluster.gateway(NODE, false).await;
        self.gateway()
    }
}

/// Counts the queries that list a directory.
#[derive(Default)]
struct Scans {
    entries: AtomicU64,
    in_flight: AtomicU64,
    most_at_once: AtomicU64,
}

struct Cluster {
    scans: Arc<Scans>,
    service: Arc<dyn MetaService>,
    placement: Arc<dyn Placement>,
    volumes: Vec<(String, VolumeId)>,
    /// The volume key that the next mount gets.
    key: Option<VolumeKey>,
}

impl Cluster {
    fn new(names: &[&str]) -> Cluster {
        let service = Service::default();
        let run = |command| service.apply(Envelope { slot: None, command });
        run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        run(Command::AddDisk { disk: [0; 16], bytes: DISK_BYTES });
        let Reply::Group(group) = run(Command::AddGroup { disks: vec![[0; 16]] }) else { panic!("no group") };
        let create = |name: &&str| {
            let (limit, cred) = (VOLUME_BYTES, Cred { uid: 0, gid: 0 });
            match run(Command::CreateVolume {
                name: (*name).into(),
                limit,
                hash_key: [3; 16],
                mode: 0o777,
                cred,
            }) {
                Reply::Volume(id) => (name.to_string(), id),
                other => panic!("cannot create volume {name}: {other:?}"),
            }
        };
        let volumes = names.iter().map(create).collect();
        let groups = vec![Group::numbered(group, vec![Arc::new(MemoryStore::new(DISK_BYTES))])];
        let placement = FixedPlacement::with_features(
            groups,
            MetadataFeatures { level: 1, ..MetadataFeatures::default() },
        );
        Cluster {
            scans: Arc::clone(&service.1),
            service: LeaseServer::start(Arc::new(service)),
            placement,
            volumes,
            key: None,
        }
    }

    fn empty_gateway(&self, node: u64, is_read_only: bool) -> Gateway {
        let (name, service) = (format!("test-{node}"), Arc::clone(&self.service));
        Gateway::new(Options { name, cluster: [7; 16], service, fails_over: node == NODE, is_read_only })
    }

    async fn gateway(&self, node: u64, is_read_only: bool) -> Arc<Gateway> {
        let mut gateway = self.empty_gateway(node, is_read_only);
        for (name, id) in &self.volumes {
            gateway.export(name, Box::pin(self.mount(*id, node)).await).await.expect("an export");
        }
        Arc::new(gateway)
    }

    async fn mount(&self, volume: VolumeId, node: u64) -> Arc<SharedMount> {
        let session = SharedSession::open(Arc::clone(&self.service), volume, node, GATEWAY_INCARNATION)
            .await
            .expect("a session");
        let (info, clock) = (session.session().info(), Arc::new(SystemClock::new()));
        let owner = Owner { volume, session: info.session, epoch: info.epoch };
        let arena = Arc::new(Arena::create(owner, arena::Options::default()).expect("an arena"));
        let (options, journal) = (WriteBackOptions::default(), Arc::clone(arena.journal()));
        let client =
            WriteBackClient::new_shared(session, Consistency::Cached, clock.clone(), options, journal).await;
        let extents = Arc::new(Extents::new(volume, info.session, 1, Arc::clone(&self.placement), None));
        if let Some(key) = &self.key {
            extents.unlock(key.clone());
        }
        let parts = vfs::Parts {
            session: Arc::new(client.expect("a client")),
            arena,
            extents,
            clock: clock.clone(),
            reservations: Arc::default(),
            memory: Arc::default(),
        };
        let vfs = Arc::new(Vfs::start(parts).await.expect("a filesystem"));
        let mount = Arc::new(SharedMount::without_kernel(Arc::clone(&vfs), clock));
        tokio::spawn(Arc::clone(&mount).run_leases());
        tokio::spawn(async move { vfs.run_flusher(std::future::pending()).await });
        let (tidied, service) = (Arc::clone(&mount), Arc::clone(&self.service));
        tokio::spawn(async move {
            while !tidied.is_over() {
                tokio::time::sleep(Duration::from_secs(1)).await;
                tidied.tidy().await;
                let command = Command::Reclaim { volume, steps: 1_000 };
                service.call(Envelope { slot: None, command }).await.expect("a reply");
            }
        });
        mount
    }
}

/// A metadata service with the real time. It yields before each reply, so that concurrent requests interleave.
#[derive(Default)]
struct Service(Mutex<MemoryRows>, Arc<Scans>);

impl Service {
    fn apply(&self, envelope: Envelope) -> Reply {
        let mut rows = self.0.lock();
        let entry = Entry { time: SystemClock::new().now(), commands: vec![envelope] };
        let (batch, mut replies) = namespace::apply(&*rows, &entry).expect("sound rows");
        rows.commit(&batch);
        replies.remove(0)
    }
}

impl MetaService for Service {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        after_yield(self.apply(envelope))
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let rows = self.0.lock();
        let answer = namespace::query(&*rows, &query).expect("sound rows");
        let (Query::ReadDir { attrs: false, .. }, Answer::Entries(entries)) = (&query, &answer) else {
            return after_yield(answer);
        };
        let scans = Arc::clone(&self.1);
        scans.entries.fetch_add(entries.len() as u64, Ordering::Relaxed);
        scans.most_at_once.fetch_max(scans.in_flight.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        Box::pin(async move {
            tokio::task::yield_now().await;
            scans.in_flight.fetch_sub(1, Ordering::Relaxed);
            Ok(answer)
        })
    }
}

fn after_yield<T: Send + 'static>(value: T) -> MetaFuture<T> {
    Box::pin(async move {
        tokio::task::yield_now().await;
        Ok(value)
    })
}
