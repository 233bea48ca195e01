//! The metadata service together with the placement driver and its background tasks: repair, reclaim and scrub.

mod admin;
mod admission;
mod backups;
mod bucket;
mod estimate;
mod keys;
mod leases;
mod level;
mod overview;
pub(crate) mod replicas;
pub mod report;
mod safety;
mod survival;
mod volume_backups;
mod wrapped_keys;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, anyhow};
use clock::Clock;
use daemon::data_dir::{DataDir, SetupState};
use daemon::tuning::Tuning;
use lease_server::LeaseServer;
use meta_client::MetaService;
use placement::check::Monitoring;
use placement::{Background, Driver, GroupProvisioner, Scrubbing};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use volumes::{InstallationInfo, Keeper, Meter};

use crate::disk_copies::{self, DiskCopies};
use crate::partitions::{Access, Coordinator};
use crate::{OnFailure, Options, Service};

pub use admin::Admin;
pub(crate) use admin::to_its_end;
pub(crate) use leases::{HeldLeases, PartitionLeases, lease_report};
pub use overview::Survey;

/// The metadata service, and what looks after the disks.
pub struct Backend {
    /// The metadata service.
    pub service: Arc<Service>,
    /// The groups over all disks.
    pub driver: Arc<Driver>,
    /// The background tasks for repair and reclaim.
    pub background: Background,
    /// The periodic scrub.
    pub scrub: Scrubbing,
    /// The background check of what can be read.
    readability: Monitoring,
    /// Scheduled snapshots and the trash.
    snapshots: Keeper,
    meter: Arc<Meter>,
    /// The bucket sync, if there is one.
    bucket: Option<bucket::RunningSync>,
    /// Keeps the copies of the metadata on the disks up to date.
    disk_copies: DiskCopies,
    /// The leases of shared mounts, once mounts are served.
    leases: OnceLock<Arc<LeaseServer>>,
    /// One backup at a time: each keeps tables of its moment on the disk.
    backups: Arc<Semaphore>,
    /// Keeps backups restorable, once it is started.
    protection: Option<backups::Protection>,
    /// The leader's part of volume backups, once it is started.
    volume_backups: Option<volume_backups::VolumeBackups>,
    /// The other partitions, on a cluster's leader.
    partitions: Option<Arc<Coordinator>>,
    /// The time until the feature level is raised, on one machine.
    rollback_window: Option<level::RollbackWindow>,
}

impl Backend {
    /// Starts the loops over the disks of a driver that has started. `may_copy`: whether the disks may have copies of the metadata.
    pub fn start(
        dir: &DataDir,
        service: Arc<Service>,
        (driver, bad_copies): (Arc<Driver>, mpsc::Receiver<extents::BadCopy>),
        clock: &Arc<dyn Clock>,
        scrub_days: u16,
        may_copy: bool,
        tuning: &Tuning,
    ) -> Backend {
        let disk_copies = DiskCopies::start(disk_copies::Setup {
            service: service.clone(),
            driver: driver.clone(),
            clock: clock.clone(),
            cluster: *dir.identity().cluster.as_bytes(),
            machine_copies: service.term().is_none().then_some(dir.identity().copies),
            is_allowed: may_copy,
        });
        let routed = driver.shared_service();
        let background =
            Background::start(driver.clone(), bad_copies, routed.clone(), clock.clone(), tuning.pace());
        let path = dir.path().join("scrub.json");
        let scrub = Scrubbing::start(driver.clone(), routed, clock.clone(), path, scrub_days);
        let rate = tuning.intent_rate.unwrap_or_else(lease_server::intent_rate);
        tokio::spawn(admission::watch(Arc::downgrade(&service), Arc::downgrade(&driver), rate));
        Backend {
            readability: Monitoring::start(driver.clone()),
            service,
            driver,
            background,
            scrub,
            snapshots: Keeper::default(),
            meter: Arc::default(),
            bucket: None,
            disk_copies,
            leases: OnceLock::new(),
            backups: Arc::new(Semaphore::new(1)),
            protection: None,
            volume_backups: None,
            partitions: None,
            rollback_window: None,
        }
    }

    /// Extends its tasks and answers to the volumes of all partitions.
    pub(crate) fn with_partitions(self, partitions: Arc<Coordinator>) -> Backend {
        Backend { partitions: Some(partitions), ..self }
    }

    /// `main`, which answers for partition 0, together with any other partitions.
    fn route(&self, main: Arc<dyn MetaService>, access: Access) -> Arc<dyn MetaService> {
        match &self.partitions {
            Some(partitions) => partitions.route(main, access),
            None => main,
        }
    }

    /// The service for listings, which takes no part in leases.
    pub(crate) fn inspected(&self) -> Arc<dyn MetaService> {
        self.route(self.service.clone(), Access::Inspection)
    }

    /// The metadata service as mounts and drivers ask it: a volume that wants copies of its own gets groups for them.
    #[border::boxed]
    pub async fn service_for_mounts(&self) -> anyhow::Result<Arc<dyn MetaService>> {
        let (volumes, listed) = self.service.known_volumes().context("cannot list the volumes")?;
        // A new leader must not wait for another partition. Its volumes got their groups when they were created.
        listed.accept_gaps();
        let (service, driver) = (self.service.clone(), self.driver.clone());
        Ok(GroupProvisioner::start(service, driver, &volumes).await)
    }

    /// Stops everything in order. All that was accepted is stored before.
    #[border::boxed]
    pub async fn stop(self) -> anyhow::Result<()> {
        drop(self.bucket);
        drop(self.protection);
        drop(self.volume_backups);
        self.snapshots.stop();
        self.meter.stop();
        self.readability.stop().await;
        self.background.stop().await;
        self.scrub.stop().await;
        self.disk_copies.stop().await;
        let stopped = self.service.close().await;
        if stopped.closed {
            Ok(())
        } else {
            Err(anyhow!("the metadata service failed before shutdown: {stopped}"))
        }
    }

    /// The results of the background check.
    pub(crate) fn monitor(&self) -> Arc<placement::check::Monitor> {
        Arc::clone(&self.readability.monitor)
    }

    /// The handler of administrative requests.
    pub fn admin(&self, installation: InstallationInfo) -> Admin {
        let (service, driver) = (self.service.clone(), self.driver.clone());
        Admin {
            service,
            driver,
            leases: self.leases.get().map(|leases| self.route(leases.clone(), Access::Inspection)),
            lease_server: self.leases.get().cloned(),
            scrub: self.scrub.control(),
            meter: self.meter.clone(),
            measurements: self.snapshots.measurements(),
            trash_owners: self.snapshots.trash_owners(),
            readability: self.readability.monitor.clone(),
            protector: self.protector(),
            volume_backups: self.volume_backups(),
            installation,
            grants: Arc::default(),
        }
    }

    /// Takes the permit for a backup. Further backups are rejected until it is dropped.
    pub fn take_turn(&self) -> anyhow::Result<OwnedSemaphorePermit> {
        let busy = "another backup is in progress; wait for it to finish";
        Arc::clone(&self.backups).try_acquire_owned().ok().context(busy)
    }
}

/// Creates the metadata service of a new data directory, and marks the directory as initialized.
#[border::boxed]
pub async fn make_service(
    dir: &mut DataDir,
    clock: Arc<dyn Clock>,
    tuning: &Tuning,
    on_failure: OnFailure,
) -> anyhow::Result<Service> {
    let (path, options) = (dir.path().to_path_buf(), Options::tuned(tuning, clock.clone())?);
    let making = tokio::task::spawn_blocking(move || Service::create(&path, &options));
    making
        .await
        .context("cannot create the metadata service")?
        .context("cannot create the metadata service")?;
    let opening = open_service(dir.path(), clock, tuning, on_failure, false)?;
    let service = opening.await.context("cannot open the metadata service")??;
    dir.update(|identity| identity.state = SetupState::Ready)?;
    Ok(service)
}

/// A service that is being opened.
pub type Opening = JoinHandle<anyhow::Result<Service>>;

/// `used`: it has held something.
pub fn open_service(
    path: &Path,
    clock: Arc<dyn Clock>,
    tuning: &Tuning,
    on_failure: OnFailure,
    used: bool,
) -> anyhow::Result<Opening> {
    let path = path.to_path_buf();
    let options = Options { used, on_failure, ..Options::tuned(tuning, clock)? };
    // It reads and writes files by plain system calls.
    Ok(tokio::task::spawn_blocking(move || {
        Service::open(&path, options).context("cannot open the metadata service")
    }))
}
