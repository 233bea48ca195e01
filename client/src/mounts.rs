//! The mounts of an engine. They share the disks and the metadata service, but are added, removed, resumed and fail
//! independently.

mod startup;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt;
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use budget::MemoryPlan;
use clock::Clock;
use codec::MasterKeys;
use daemon::tuning::Tuning;
use extents::{ExtentCache, Placement};
use meta_client::{MetaService, OpenSessionError};
use namespace::{Answer, Query, SessionInfo};
use parking_lot::Mutex;
use placement::Driver;
use tokio::sync::{mpsc, watch};
use types::{Consistency, Feature, SessionId, VolumeId, VolumeOptions};
use uuid::Uuid;
use volumes::sessions::close_left;
use volumes::{Volumes, find_volume, open_volume};

pub use self::startup::{PendingRecoveries, find_left, is_closed, is_over};
use crate::awaited::AwaitedMounts;
use crate::holder_link::{Link, Name};
use crate::mounted::Mounted;
use crate::{
    DiskReservations, FileCache, Keys, Memory, MountOptions, Opened, SessionOptions, StartError,
    read_key_file,
};

/// The capacity of a new arena, which bounds the accepted writes of one mount. All arenas share one budget.
///
/// The maximum bounds a failover, which verifies the whole arena. A successor keeps the capacity that it finds.
pub fn arena_bytes(plan: MemoryPlan) -> u64 {
    plan.scale(64, 512) << 20
}

/// The number of threads that always read a mount's requests from the kernel. Tests can override it.
pub(crate) fn readers(tuning: Tuning) -> usize {
    tuning.readers.map_or(2, |readers| readers as usize)
}

/// How long to wait for a volume that another node has mounted. This is longer than it takes to fence a failed node.
const PATIENCE: Duration = Duration::from_secs(20);

/// How often the key file is read for a new version.
const KEY_FILE_CHECK: Duration = Duration::from_secs(2);

/// The delay before a failed flush is retried.
const RETRY: Duration = Duration::from_secs(1);

/// Another node has a volume, and did not give it up in time.
#[derive(Debug)]
pub struct MountedElsewhere(String);

impl fmt::Display for MountedElsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for MountedElsewhere {}

/// What all mounts have in common.
pub struct Common {
    /// The connection to the holder.
    pub link: Arc<Link>,
    /// Sizes that tests override.
    pub tuning: Tuning,
    /// The metadata service.
    pub service: Arc<dyn MetaService>,
    /// The placement groups.
    pub placement: Arc<dyn Placement>,
    /// The placement driver, if it runs in this process.
    pub driver: Option<Arc<Driver>>,
    /// Disk space that is reserved for accepted writes.
    pub reservations: Arc<DiskReservations>,
    /// The memory budget.
    pub memory: Arc<Memory>,
    /// The options of the volumes that `--mount` creates.
    pub new_volumes: VolumeOptions,
    /// The mode of all shared mounts, or `None` for the option of each volume.
    pub consistency: Option<Consistency>,
    /// The file with the master keys of encrypted volumes.
    pub key_file: Option<std::path::PathBuf>,
    /// The source of the keys that a KMS wraps.
    pub key_client: Option<enroll::KeyClient>,
    /// The copies of files of read-only volumes.
    pub file_cache: Arc<FileCache>,
    /// The read cache, if this node has one.
    pub read_cache: Option<ExtentCache>,
    /// Whether the metadata service and the disks are in this process.
    pub is_alone: bool,
    /// The connection to a cluster's metadata service, which knows the names of nodes.
    pub metadata: Option<Arc<rpc::Link>>,
    /// The cluster's ID.
    pub cluster: Uuid,
    /// The number of this node.
    pub node: u64,
    /// The incarnation of this node.
    pub incarnation: u64,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

/// All mounts that this engine serves.
pub struct Mounts {
    common: Common,
    served: Mutex<BTreeMap<u32, Arc<Mounted>>>,
    /// The previous engine's mounts that are not served yet, with their volumes.
    resuming: watch::Sender<BTreeMap<u32, (VolumeId, String)>>,
    /// Those of them whose requests are being read.
    awaited: Mutex<AwaitedMounts>,
    /// The sessions of the served mounts, and of mounts that are about to be served.
    sessions: Mutex<BTreeMap<u32, (VolumeId, SessionId)>>,
    /// The master keys that a CSI driver has last sent for each volume, until it is detached.
    offered: Mutex<BTreeMap<VolumeId, MasterKeys>>,
    /// The numbers of the mounts that can no longer be used.
    ended: Mutex<BTreeSet<u32>>,
    tell_ended: mpsc::UnboundedSender<u32>,
    hear_ended: tokio::sync::Mutex<mpsc::UnboundedReceiver<u32>>,
    /// Signals that a mount was removed.
    gone: watch::Sender<()>,
}

impl Mounts {
    /// Opens the volume of a held mount, or resumes it after an engine failure.
    async fn open(
        &self,
        number: u32,
        name: &str,
        left: Option<crate::RecoveredArena>,
    ) -> anyhow::Result<(VolumeId, Opened)> {
        let Common { link, service, new_volumes, is_alone, node, .. } = &self.common;
        let volume = match &left {
            Some(left) => left.volume(),
            None if !link.is_driven() => open_volume(service.as_ref(), name, new_volumes, *is_alone).await?,
            None => find_volume(service.as_ref(), name).await?,
        };
        if left.is_none() {
            let mut ours: Vec<_> = self.sessions.lock().values().copied().collect();
            // A mount that resumed after a fence has a different session than at its start.
            ours.extend(self.all().iter().map(|one| (one.volume, one.mount.session().session)));
            close_left(service.as_ref(), volume, *node, &ours).await?;
        }
        let keys = self.keys(number, volume, left.is_some()).await?;
        let mut options = self.options(number, name, left.is_some())?;
        options.session.keys = keys;
        let opened = match left {
            None => {
                let is_shared = options.kept.agreed.is_shared();
                match crate::open(options, |arena| link.keep(number, Name::of_arena(), arena)).await {
                    Err(StartError::Session { source: OpenSessionError::Busy { node }, .. }) => {
                        return Err(self.busy(name, node, is_shared).await.into());
                    }
                    opened => opened?,
                }
            }
            Some(left) => crate::resume(options, left).await?,
        };
        let SessionInfo { volume, session, .. } = opened.session();
        self.sessions.lock().insert(number, (volume, session));
        let link = Arc::clone(link);
        Ok((volume, opened.keeping_arenas(Arc::new(move |arena| link.keep(number, Name::of_arena(), arena)))))
    }

    /// How a mount gets its key, if the volume is encrypted.
    async fn keys(&self, number: u32, volume: VolumeId, was_served: bool) -> anyhow::Result<Option<Keys>> {
        let offered = self.offered.lock().get(&volume).cloned();
        let is_needed = !was_served && {
            let answer = self.service().read(Query::Volume { volume }).await?;
            matches!(answer, Answer::Volume(volume) if volume.options.is_encrypted())
        };
        let key_file = self.common.key_file.as_deref().filter(|_| is_needed && offered.is_none());
        if is_needed || self.common.link.volume_key(number, false).is_ok_and(|kept| kept.is_some()) {
            process::forbid_core_dumps();
        }
        let master = offered.or(key_file.map(read_key_file).transpose()?);
        let memory = self
            .common
            .link
            .volume_key(number, is_needed)
            .context("cannot set up the memory for the volume's key")?;
        Ok(memory.map(|memory| Keys {
            master,
            operator: self.common.key_client.clone(),
            memory: memory.into(),
        }))
    }

    /// The client of the operator, on Kubernetes.
    pub(crate) fn operator(&self) -> Option<enroll::KeyClient> {
        self.common.key_client.clone()
    }

    /// Takes the master keys of a volume from a CSI driver: for its next attach or, if it is mounted, for a rotation.
    pub(crate) fn offer_keys(&self, volume: VolumeId, master: MasterKeys) {
        process::forbid_core_dumps();
        if let Some(one) = self.of(volume) {
            let master = master.clone();
            tokio::spawn(async move { one.rewrap(&master).await });
        }
        self.offered.lock().insert(volume, master);
    }

    /// Forgets the master keys of a volume that the driver has detached.
    pub(crate) fn forget_keys(&self, volume: VolumeId) {
        self.offered.lock().remove(&volume);
    }

    /// Builds the error for a volume that another node has mounted, when at least one of the two mounts is exclusive.
    async fn busy(&self, volume: &str, node: u64, is_shared: bool) -> MountedElsewhere {
        let name = match &self.common.metadata {
            Some(metadata) => remote::node_name(metadata, node).await,
            None => None,
        };
        let node = name.unwrap_or_else(|| format!("node {node:016x}"));
        let what_to_do = match (self.common.link.is_driven(), is_shared) {
            (true, _) => "; it becomes available when the pods that use it on that node have stopped",
            (false, true) => {
                ", which does not share it; stop `holdfast up` there, or restart it with --shared"
            }
            (false, false) => "; stop `holdfast up` there, or start both with --shared",
        };
        MountedElsewhere(format!("volume {volume} is mounted on {node}{what_to_do}"))
    }

    fn options(&self, number: u32, name: &str, was_served: bool) -> anyhow::Result<MountOptions> {
        let Common {
            link,
            tuning,
            service,
            placement,
            reservations,
            memory,
            is_alone,
            node,
            incarnation,
            clock,
            ..
        } = &self.common;
        let kept = link.mount(number, was_served, tuning.slots == Some(1))?;
        let caches_pages = !kept.agreed.is_shared() || kept.agreed.leases_pages();
        let open_files = caches_pages.then(|| link.open_files(number)).transpose();
        let cached_files = kept.agreed.passes_through().then(|| link.cached_files(number)).transpose();
        let cached_files = cached_files.context("cannot set up the table of cached files")?;
        Ok(MountOptions {
            kept,
            file_cache: cached_files.map(|table| (Arc::clone(&self.common.file_cache), table)),
            open_files: open_files.context("cannot set up the table of open files")?,
            lease_term: (!is_alone).then_some(meta_client::EXCLUSIVE_TERM),
            threads: readers(*tuning),
            session: SessionOptions {
                keys: None,
                volume: name.to_string(),
                arena_bytes: tuning.arena_bytes.unwrap_or(arena_bytes(memory.plan)),
                memory: Arc::clone(memory),
                service: service.clone(),
                placement: placement.clone(),
                read_cache: self.common.read_cache.clone(),
                reservations: Arc::clone(reservations),
                node: *node,
                incarnation: *incarnation,
                patience: if *is_alone { Duration::ZERO } else { PATIENCE },
                clock: clock.clone(),
                consistency: self.common.consistency,
            },
        })
    }

    async fn serve(
        self: &Arc<Self>,
        number: u32,
        name: &str,
        volume: VolumeId,
        opened: Opened,
    ) -> anyhow::Result<()> {
        let awaited = self.awaited.lock().remove(&number);
        let mount = Opened { awaited, ..opened }.serve().await?;
        let one =
            Arc::new(Mounted { number, name: name.to_string(), volume, mount, flushing: Arc::default() });
        self.served.lock().insert(number, Arc::clone(&one));
        let tell = self.tell_ended.clone();
        tokio::spawn(async move {
            one.mount.ended().await;
            let _ = tell.send(number); // the receiver is gone when everything stops
        });
        Ok(())
    }

    /// Serves a volume on a mount that a driver has made. When it returns applications can use it.
    #[border::boxed]
    pub async fn attach(
        self: &Arc<Self>,
        volume: VolumeId,
        name: &str,
        begun: fuse_mount::NewMount,
        sync_device: Option<std::os::fd::OwnedFd>,
    ) -> anyhow::Result<()> {
        let link = &self.common.link;
        let number = link
            .add(name, begun.place, begun.agreed, begun.device.as_fd())
            .context("cannot register the mount with the holder")?;
        let served = async {
            if let Some(device) = sync_device {
                link.keep(number, holder::Name::sync_device(), device.as_fd())
                    .context("cannot register the mount with the holder")?;
            }
            let (_, opened) = self.open(number, name, None).await?;
            self.serve(number, name, volume, opened).await
        };
        let served = served.await;
        if served.is_err() {
            self.sessions.lock().remove(&number);
            link.let_go(number);
        }
        served
    }

    /// Whether a driver may make `fuseblk` mounts. It must not while a rollback to release 0.4 is possible, whose driver would take
    /// them for foreign ones.
    pub(crate) fn takes_fuseblk(&self) -> bool {
        const LEVEL_OF_0_5: u32 = 4;
        self.common.placement.metadata_features().level >= LEVEL_OF_0_5
    }

    /// Whether files of read-only volumes may be copied to this node.
    pub(crate) fn has_file_cache(&self) -> bool {
        self.common.file_cache.is_enabled()
    }

    /// The read cache of the mounts, if they have one.
    pub fn read_cache(&self) -> Option<&ExtentCache> {
        self.common.read_cache.as_ref()
    }

    /// The metadata service of the mounts.
    pub fn service(&self) -> &dyn MetaService {
        self.common.service.as_ref()
    }

    /// Whether the metadata service runs in another process.
    pub(crate) fn is_in_cluster(&self) -> bool {
        self.common.metadata.is_some()
    }

    /// The health of a volume's data, as a cluster's leader knows it.
    pub(crate) async fn health(&self, volume: VolumeId) -> volume_api::VolumeHealth {
        let number = match &self.common.metadata {
            Some(link) if self.common.placement.metadata_features().has(Feature::VolumeHealth) => {
                remote::volume_health(link, volume).await
            }
            _ => None,
        };
        number.map(volume_api::VolumeHealth::numbered).unwrap_or_default()
    }

    /// Calls `action` with the volumes as this engine sees them.
    pub(crate) async fn with_volumes<T>(&self, action: impl AsyncFnOnce(Volumes<'_>) -> T) -> T {
        let dir_of = |volume| self.of(volume).map(|one| one.mount.dir().to_path_buf());
        let Common { node, cluster, driver, .. } = &self.common;
        let (service, cluster, driver) = (self.service(), cluster.to_string(), driver.as_deref());
        action(Volumes { service, node: *node, cluster, dir_of: &dir_of, driver }).await
    }

    /// How the mounts' memory is divided.
    pub fn memory(&self) -> MemoryPlan {
        self.common.memory.plan
    }

    /// The mounts that are served.
    pub fn all(&self) -> Vec<Arc<Mounted>> {
        self.served.lock().values().cloned().collect()
    }

    /// The mount of a volume.
    pub fn of(&self, volume: VolumeId) -> Option<Arc<Mounted>> {
        self.served.lock().values().find(|one| one.volume == volume).cloned()
    }

    /// Waits for an unmount, and returns the mount's number and whether it was the last. Each unmount is reported once.
    /// Cancel safe.
    #[border::boxed]
    pub async fn ended(&self) -> (u32, bool) {
        let number = self.hear_ended.lock().await.recv().await;
        let number = number.expect("self owns a sender");
        let mut ended = self.ended.lock();
        ended.insert(number);
        // In this order, because a mount is served before it stops resuming.
        let none_resumes = self.resuming.borrow().keys().all(|number| ended.contains(number));
        let is_last = none_resumes && self.served.lock().keys().all(|number| ended.contains(number));
        (number, is_last)
    }

    /// Waits until a mount is removed and all its accepted writes are stored.
    #[border::boxed]
    pub async fn gone(&self, number: u32) {
        let mut gone = self.gone.subscribe();
        while self.served.lock().contains_key(&number) {
            if gone.changed().await.is_err() {
                return;
            }
        }
    }

    /// Flushes and stops an unusable mount; other mounts continue. The flush is retried unless the session is lost.
    #[border::boxed]
    pub async fn let_go(&self, number: u32) {
        let Some(one) = self.served.lock().get(&number).cloned() else { return };
        while let Err(error) = one.mount.flush().await {
            if one.mount.is_over() || !one.mount.has_buffered_writes() {
                break;
            }
            let error = format!("{:#}", anyhow::Error::new(error));
            tracing::warn!(volume = one.name, error, "cannot flush an unmounted volume; retrying");
            tokio::time::sleep(RETRY).await;
        }
        match one.mount.stop().await {
            Ok(()) => {
                tracing::info!(volume = one.name, "volume unmounted; other mounts are not affected");
                self.common.link.let_go(number);
            }
            // Applications have already seen the error. Keeping the mount would block the volume's next mount on this
            // node.
            Err(_) if one.mount.is_over() => {
                tracing::error!(
                    volume = one.name,
                    "volume unmounted after this node lost its session; unflushed writes are lost"
                );
                self.common.link.let_go(number);
            }
            Err(error) => {
                let error = format!("{:#}", anyhow::Error::new(error));
                tracing::error!(
                    volume = one.name,
                    error,
                    "cannot stop an unmounted volume cleanly; the next engine will flush its buffered writes"
                );
            }
        }
        self.served.lock().remove(&number);
        self.sessions.lock().remove(&number);
        self.ended.lock().remove(&number);
        self.gone.send_replace(());
    }

    /// Flushes all mounts, and leaves them for the next engine.
    #[border::boxed]
    pub async fn flush(&self) {
        for one in self.all() {
            if let Err(error) = one.mount.flush().await {
                let error = format!("{:#}", anyhow::Error::new(error));
                tracing::warn!(
                    volume = one.name,
                    error,
                    "cannot flush a mount; the next engine will flush its buffered writes"
                );
            }
        }
    }
}

/// Wraps the keys of all mounts again when the key file gets a new version.
async fn follow_key_file(mounts: Weak<Mounts>, path: std::path::PathBuf) {
    loop {
        tokio::time::sleep(KEY_FILE_CHECK).await;
        let Some(all) = mounts.upgrade().map(|mounts| mounts.all()) else { return };
        // The file may be in the middle of an edit, or was only there for the start.
        let Ok(master) = read_key_file(&path) else { continue };
        for one in all {
            one.rewrap(&master).await;
        }
    }
}
