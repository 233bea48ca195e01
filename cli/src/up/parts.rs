//! Startup and shutdown of the components of `up`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use client::FileCache;
use client::awaited::{self, AwaitedMounts};
use client::holder_link::{Link, NO_MOUNT, Name};
use client::mounts::{self, Common, Mounts, PendingRecoveries};
use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, SetupState};
use daemon::local_access::LocalAccess;
use daemon::member::Member;
use daemon::registration::{register, skip_used_incarnations};
use daemon::starting::Starting;
use daemon::tuning::Tuning;
use extents::{ExtentCache, Placement};
use meta_client::MetaService;
use metadata::OnFailure;
use metadata::backend::{Admin, Backend, Survey, make_service, open_service};
use metadata::server::standalone::GatewayServers;
use node_agent::plan::DiskPlan;
use node_agent::{NodeAgent, disks};
use placement::Driver;
use store::DiskId;
use types::{ByteSize, Redundancy, VolumeOption, VolumeOptions};
use volumes::{FixedSizes, InstallationInfo, capacity_for, disk_rows, volume_named};

use crate::args::{CacheArgs, UpArgs};
use crate::read_cache;
use crate::serve::cluster_options;
use crate::text::count;
use crate::up::backups::BackupWorker;
use crate::up::validate::{self, Disks};

/// The default of `--scrub-days`.
const SCRUB_DAYS: u16 = 7;

/// Everything that runs.
pub struct Parts {
    /// The data directory, locked.
    pub dir: DataDir,
    /// The metadata service, wherever it is.
    pub service: Arc<dyn MetaService>,
    /// The placement groups.
    pub placement: Arc<dyn Placement>,
    /// The local metadata service and data placement; `None` on a client of a cluster.
    pub backend: Option<Backend>,
    /// The disks of this process. A client of a cluster has none.
    pub agent: NodeAgent,
    /// The mounts.
    pub mounts: Arc<Mounts>,
    /// Whether a CSI driver requests the mounts.
    pub is_kubernetes: bool,
    /// Whether `--key-file` was given.
    has_key_file: bool,
    /// The certificate of a cluster's client.
    pub credentials: Option<Arc<identity::Credentials>>,
    /// What a cluster's client exchanges with the metadata leader for administrators.
    pub uplink: Option<Arc<remote::Uplink>>,
    /// What gateways connect to, on a standalone machine with `--shared`.
    pub gateways: Option<GatewayServers>,
    /// The worker of volume backups, on a standalone machine.
    backup_worker: Option<BackupWorker>,
    /// The cache of `--bucket-cache`, on a standalone machine.
    bucket_cache: Option<ExtentCache>,
}

/// The inputs of startup.
struct Start<'a> {
    args: &'a UpArgs,
    tuning: Tuning,
    link: &'a Arc<Link>,
    clock: Arc<dyn Clock>,
    dir: DataDir,
    left: PendingRecoveries,
    awaited: AwaitedMounts,
    /// The connection to a cluster's metadata service.
    metadata: Option<Arc<rpc::Link>>,
    /// The source of the keys that a KMS wraps.
    key_client: Option<enroll::KeyClient>,
    began: Instant,
    starting: Starting,
}

impl Parts {
    /// Creates missing state, starts all components, and serves the holder's mounts. The mounts are usable on return.
    pub async fn start(args: &UpArgs, tuning: Tuning, link: &Arc<Link>) -> anyhow::Result<Parts> {
        let began = Instant::now();
        let lock = link
            .item(NO_MOUNT, Name::of_lock())
            .context("the holder does not have the lock of the data directory")?;
        let dir = DataDir::held(&args.data, lock)?;
        restrict_directories(args);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let step = match &args.cluster {
            None if !args.is_client() => "opening the disks and the metadata".to_string(),
            Some(cluster) if cluster.enroll.enroll.is_some() => {
                "waiting for a certificate from the operator".to_string()
            }
            _ => "loading the certificate".to_string(),
        };
        let starting = Starting::announce(&dir, &step);
        // First, because even the certificate may have to come from the cluster.
        let awaited =
            if args.is_client() { awaited::take_over(link, tuning).await? } else { AwaitedMounts::new() };
        let start = Start {
            args,
            tuning,
            link,
            clock,
            dir,
            left: PendingRecoveries::new(),
            awaited,
            metadata: None,
            key_client: None,
            began,
            starting,
        };
        match &args.cluster {
            None if args.is_client() => {
                let membership = enroll::join::Membership::of(&args.data);
                let addresses = membership.addresses()?.join(",");
                let member = Member::load(&daemon::member::ClusterOptions::Joined(membership)).await?;
                start.starting.set(format!("waiting for the metadata service at {addresses}"));
                start.in_cluster(member).await
            }
            None => start.alone().await,
            Some(cluster) => {
                let member = Member::load(&cluster_options(cluster)).await?;
                start.starting.set(format!("waiting for the metadata service at {}", cluster.metadata));
                start.in_cluster(member).await
            }
        }
    }

    /// The handler of administrative requests; `None` on a client of a cluster.
    pub fn admin(&self) -> Option<Admin> {
        let gateway_name = self.gateway_names();
        Some(self.backend.as_ref()?.admin(InstallationInfo {
            fixed_sizes: Some(FixedSizes::of(self.dir.path())),
            is_kubernetes: self.is_kubernetes,
            // Gateways and CSI drivers bring their own keys.
            lacks_master_key: !self.has_key_file && !self.is_kubernetes && self.gateways.is_none(),
            node_name: Box::new(move |node| {
                gateway_name(node).or_else(|| Some(Survey::THIS_MACHINE.to_string()))
            }),
        }))
    }

    /// The one cache of this process: that of its mounts, or else that of its bucket.
    pub fn read_cache(&self) -> Option<&ExtentCache> {
        self.mounts.read_cache().or(self.bucket_cache.as_ref())
    }

    /// Looks up the names of the gateways beside a standalone process by their node numbers.
    pub fn gateway_names(&self) -> impl Fn(u64) -> Option<String> + Send + Sync + use<> {
        let nodes = self.gateways.as_ref().map(|gateways| Arc::clone(&gateways.nodes));
        move |node| nodes.as_ref()?.name_of(node)
    }

    /// The `ready:` line.
    pub async fn greeting(&self, took: Duration) -> anyhow::Result<String> {
        let mut each = Vec::new();
        for one in self.mounts.all() {
            let volume = one.volume(self.service.as_ref()).await?;
            let (dir, used, limit) =
                (one.mount.dir().display(), ByteSize(volume.used), ByteSize(volume.limit));
            each.push(format!("volume {} on {dir}, {used} of {limit} used", one.name));
        }
        if each.is_empty() {
            each.push("waiting for mount requests from the CSI driver".to_string());
        }
        Ok(format!("ready: {} (started in {:.1} s)", each.join("; "), took.as_secs_f64()))
    }

    /// Resolves with the reason when a part has failed that the mount cannot do without.
    pub async fn failed(&self) -> String {
        match &self.backend {
            Some(backend) => format!("the metadata service has stopped: {}", backend.service.stopped().await),
            // A client waits for failed nodes to return.
            None => std::future::pending().await,
        }
    }

    /// Flushes buffered writes, calls `has_stored` if that succeeds, and shuts down. The mounts must already be
    /// unmounted or detached.
    pub async fn stop(self, has_stored: impl FnOnce()) -> anyhow::Result<()> {
        if let Some(worker) = self.backup_worker {
            worker.stop().await;
        }
        let mut flushed = Ok(());
        for one in self.mounts.all() {
            let stopped = one.mount.stop().await;
            let stopped = stopped.with_context(|| format!("cannot flush volume {}", one.name));
            flushed = flushed.and(stopped);
        }
        if flushed.is_ok() {
            has_stored();
        }
        drop(self.gateways);
        match self.backend {
            Some(backend) => {
                backend.make_last_point().await;
                let driver = Arc::clone(&backend.driver);
                let stopped = backend.stop().await;
                let closed = close_disks(&driver, self.agent).await;
                flushed.and(stopped).and(closed)
            }
            None => flushed,
        }
    }
}

impl Start<'_> {
    /// With metadata and disks of its own.
    async fn alone(mut self) -> anyhow::Result<Parts> {
        let Start { args, tuning, link, began, .. } = self;
        let (clock, dir) = (Arc::clone(&self.clock), &mut self.dir);
        let Disks { copies, plans, named } = validate::disks(args, Some(dir))?;
        // A read cache takes the place of the bucket's cache.
        let cache =
            if args.reads.bytes() > 0 { &CacheArgs { bucket_cache: ByteSize(0) } } else { &args.cache };
        let bucket = crate::bucket_access::options(&args.store, Some(&args.recovery), Some(cache))?;
        let is_new = dir.identity().state == SetupState::Creating;
        if is_new {
            dir.clear_unfinished()?;
        }
        metadata::owner::unmark_replica(dir.path())?;
        let on_failure: OnFailure = {
            let link = Arc::clone(link);
            Arc::new(move |why| link.cannot_write(why))
        };
        // Open the metadata and the disks concurrently.
        let opening = (!is_new)
            .then(|| open_service(dir.path(), clock.clone(), &tuning, on_failure.clone(), true))
            .transpose()?;
        self.left = mounts::find_left(link);
        let goes_on = !self.left.is_empty();
        let plans = match goes_on {
            false => plans,
            // The first engine has made the disks as large as was asked for.
            true => plans.into_iter().map(DiskPlan::unchanged).collect(),
        };
        let agent = disks::open(dir, copies, &plans, 0, &clock, &tuning).await;
        let disks_open = began.elapsed();
        let service = match opening {
            Some(opening) => {
                opening.await.context("cannot open the metadata service")?.map_err(|error| match copies {
                    1 => error,
                    _ => anyhow::anyhow!(
                        "{error:#}; if the metadata is damaged, see docs/operate/metadata-copies.md"
                    ),
                })?
            }
            None => make_service(dir, clock.clone(), &tuning, on_failure).await?,
        };
        let (mut agent, service) = (agent?, Arc::new(service));
        if !crate::args::platform::allows_volatile(args.allow_volatile)? {
            let disk_paths = agent.disks().iter().map(node_agent::Disk::path);
            daemon::filesystems::warn_if_volatile(disk_paths.chain([dir.path()]));
        }
        let metadata_open = began.elapsed();
        if !goes_on {
            recovery::refuse_outdated(dir.path(), service.as_ref(), &agent).await?;
        }
        let retired = retired_disks(service.as_ref()).await?;
        disks::forget(dir, &mut agent, &retired, &named).await?;
        if !goes_on {
            register(dir, service.as_ref()).await?;
        }
        if !goes_on && !args.shared {
            volumes::sessions::close_gateways(service.as_ref()).await?;
        }
        let started = match args.allow_missing_disks {
            true => Driver::start_incomplete(service.clone(), agent.stores(), usize::from(copies)).await,
            false => Driver::start(service.clone(), agent.stores(), usize::from(copies)).await,
        };
        let driver = started.context("cannot start data placement on the disks")?;
        for disk in agent.disks() {
            if let Some(class) = node_agent::detect_class(disk.path()) {
                driver.0.note_class(disk.store().disk(), class, false);
            }
        }
        if is_new {
            // There is no earlier release to roll back to.
            driver.0.raise_level(namespace::FEATURE_LEVEL).await.context("cannot set the feature level")?;
        }
        let placement = driver.0.clone();
        let backend = Backend::start(
            dir,
            service.clone(),
            driver,
            &clock,
            args.scrub_days.unwrap_or(SCRUB_DAYS),
            true,
            &tuning,
        )
        .with_rollback_window(&clock, &tuning)
        .with_bucket(bucket.as_ref(), true, false, dir, &clock, &tuning);
        let backend = backend.with_protection(dir.path(), &clock).await;
        let service = backend.lease_to_mounts(backend.service_for_mounts().await?);
        let backend =
            backend.with_volume_backups(Arc::clone(&service), Some(FixedSizes::of(dir.path())), &clock);
        for mount in args.mounts.iter().filter(|_| !goes_on) {
            FixedSizes::of(dir.path()).follow_disks(service.as_ref(), &mount.volume, copies).await?;
        }
        tracing::info!(?disks_open, ?metadata_open, all_open = ?began.elapsed(), "opened");
        let gateways = args
            .shared
            .then(|| GatewayServers::start(dir, &backend, Arc::clone(&service), agent.stores(), clock));
        // The mounts must start even if the data directory's filesystem is full.
        let gateways = gateways.transpose().unwrap_or_else(|error| {
            tracing::error!(error = format!("{error:#}"), "cannot serve gateways until the next start");
            None
        });
        if gateways.is_none() {
            LocalAccess::of(dir.path()).withdraw();
        }
        let service = gateways.as_ref().map_or(service, |gateways| Arc::clone(&gateways.service));
        let new_volumes = args.new_volumes(Some(copies), None)?;
        // After the mounts, which take over the sessions of an engine that has died.
        let parts = self.serve(service, placement, Some(backend), agent, new_volumes).await?;
        let bucket_cache = bucket.and_then(|bucket| bucket.cache.opened().cloned());
        let backup_worker = BackupWorker::start(&parts, args.key_file.clone());
        Ok(Parts { gateways, backup_worker, bucket_cache, ..parts })
    }

    /// With the metadata and disks of a cluster.
    async fn in_cluster(mut self, member: Member) -> anyhow::Result<Parts> {
        self.left = mounts::find_left(self.link);
        // Sessions belong to a name, so mounts cannot take another one.
        let is_renamed = self.left.is_empty() && member.is_renamed(&self.dir);
        if self.dir.identity().state == SetupState::Creating || is_renamed {
            let (cluster, node) = (member.name().cluster, member.node());
            self.dir.update(|identity| {
                (identity.cluster, identity.node, identity.state) = (cluster, node, SetupState::Ready);
            })?;
        }
        member.must_be_of(&self.dir)?;
        let service = member.service();
        if self.left.is_empty() {
            member.meet().await?;
            skip_used_incarnations(&mut self.dir, service.as_ref()).await?;
            register(&mut self.dir, service.as_ref()).await?;
        }
        let placement = member.placement().await?;
        let uplink = Some(placement.uplink());
        let new_volumes = self.args.new_volumes(self.args.redundancy, Some(&member.name().node))?;
        self.starting.set("opening the volumes; if another node has one mounted, waiting for its release");
        if self.left.is_empty() {
            self.check_against_cluster(service.as_ref()).await?;
        }
        self.metadata = Some(Arc::clone(member.metadata()));
        self.key_client = member.key_client();
        let parts = self.serve(service, placement, None, NodeAgent::default(), new_volumes).await?;
        Ok(Parts { credentials: Some(Arc::clone(member.credentials())), uplink, ..parts })
    }

    /// Warns about flags that have no effect in this cluster, and notes if a new volume has to wait for disks. These flags are
    /// not errors, because units written for release 0.1 must still start.
    async fn check_against_cluster(&self, service: &dyn MetaService) -> anyhow::Result<()> {
        if self.args.scrub_days.is_some() {
            tracing::warn!(
                "--scrub-days has no effect with --metadata; use `holdfast scrub set --period` on the metadata leader"
            );
        }
        let asked = self.args.redundancy;
        for name in self.args.mounts.iter().map(|mount| &mount.volume) {
            let existing = volume_named(service, name).await?;
            for (option, value) in &self.args.placement.values {
                let has = existing
                    .as_ref()
                    .zip(VolumeOption::named(option))
                    .map(|(volume, option)| volume.options.value(option));
                if let Some(has) = has.filter(|has| has != value) {
                    tracing::warn!(
                        volume = name,
                        "this existing volume keeps {option} {has}; to change it, run `holdfast policy set` on the metadata leader"
                    );
                }
            }
            match existing {
                Some(volume) if asked.is_some() && volume.options.copies() != asked => {
                    let has = volume.options.get(VolumeOptions::REDUNDANCY);
                    tracing::warn!(
                        volume = name,
                        "--redundancy has no effect on this existing volume, which has {}; to convert it, run `holdfast \
                         policy set` on the metadata leader",
                        has.as_deref().unwrap_or("the cluster's default redundancy")
                    );
                }
                None if capacity_for(service, Redundancy::copies(asked.unwrap_or(1))).await? == 0 => {
                    self.starting.set(format!(
                        "waiting for disks to create volume {name}; start `holdfast agent` on {}",
                        count(asked.unwrap_or(1).into(), "node")
                    ))
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn serve(
        self,
        service: Arc<dyn MetaService>,
        placement: Arc<dyn Placement>,
        backend: Option<Backend>,
        agent: NodeAgent,
        new_volumes: VolumeOptions,
    ) -> anyhow::Result<Parts> {
        // Only the first engine checks, so that no upgrade or failover ends a running mount.
        if self.args.key_file.is_some() && !self.args.unencrypted.is_allowed() && !self.link.has_served() {
            for mount in &self.args.mounts {
                client::require_encrypted(service.as_ref(), &mount.volume).await?;
            }
        }
        let identity = self.dir.identity();
        let setup = read_cache::Setup {
            args: &self.args.reads,
            data: Some(self.dir.path()),
            name: read_cache::NAME,
            cluster: identity.cluster,
            is_bucket_only: backend.is_some(),
        };
        let (read_cache, memory) = setup.open();
        let common = Common {
            link: Arc::clone(self.link),
            tuning: self.tuning,
            service: Arc::clone(&service),
            placement: Arc::clone(&placement),
            driver: backend.as_ref().map(|backend| Arc::clone(&backend.driver)),
            reservations: Arc::default(),
            memory: Arc::new(memory),
            new_volumes,
            consistency: self.args.consistency,
            key_file: self.args.key_file.clone(),
            key_client: self.key_client,
            file_cache: FileCache::new(
                self.dir.path().to_path_buf(),
                self.args.file_cache_bytes(),
                read_cache.is_some(),
            ),
            read_cache,
            is_alone: backend.is_some(),
            metadata: self.metadata,
            cluster: identity.cluster,
            node: identity.node,
            incarnation: identity.starts,
            clock: self.clock,
        };
        let mounts = Mounts::start(common, self.left, self.awaited).await?;
        // Applications wait for this long when an engine has died.
        tracing::info!(served = ?self.began.elapsed(), "started");
        Ok(Parts {
            dir: self.dir,
            service,
            placement,
            backend,
            agent,
            mounts,
            is_kubernetes: self.args.run.is_some(),
            has_key_file: self.args.key_file.is_some(),
            credentials: None,
            uplink: None,
            gateways: None,
            backup_worker: None,
            bucket_cache: None,
        })
    }
}

/// Keeps other users out of the data directory. On Kubernetes, clients run on all nodes, so they also restrict the directories
/// that metadata replicas of older releases have left beside theirs.
fn restrict_directories(args: &UpArgs) {
    daemon::private::restrict_data_dir(&args.data);
    let is_pod = args.cluster.as_ref().is_some_and(|cluster| cluster.enroll.enroll.is_some());
    if let Some(of_node) = args.data.parent().filter(|_| is_pod) {
        daemon::private::restrict_entries(of_node, &["metadata"]);
    }
}

async fn retired_disks(service: &dyn MetaService) -> anyhow::Result<Vec<DiskId>> {
    let rows = disk_rows(service).await?.into_iter();
    Ok(rows.filter(|row| row.retired).map(|row| DiskId(row.disk)).collect())
}

/// Closes the disks. A failed disk was logged when it failed, and is not an error here if other disks have all its
/// data.
async fn close_disks(driver: &Driver, mut agent: NodeAgent) -> anyhow::Result<()> {
    if driver.snapshot().iter().all(|group| group.copies_held() > 0) {
        let failed = agent.disks().iter().filter(|disk| disk.has_failed());
        let failed: Vec<DiskId> = failed.map(|disk| disk.store().disk()).collect();
        if let Err(error) = agent.close_some(&failed).await {
            let error = format!("{:#}", anyhow::Error::new(error));
            tracing::warn!(%error, "cannot close a failed disk; other disks have copies of its data");
        }
    }
    agent.close().await.context("cannot close the disks")
}
