//! The agent process (`holdfast agent`): serves the disks of this node to a cluster.

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use clock::{Clock, SystemClock};
use daemon::activity::Activity;
use daemon::certificate::with_certificate;
use daemon::data_dir::{DataDir, SetupState, admin_socket, socket_path};
use daemon::filesystems;
use daemon::http::{self, QUOTAS_ELSEWHERE, RequestError, Requested, StatusSnapshot, StatusSource};
use daemon::member::{ClusterOptions, EnrollOptions, Member};
use daemon::rejections::Refusals;
use daemon::signals::Signals;
use daemon::starting::Starting;
use daemon::startup::{self, bind_metrics, listen, must_have_role, open_data_dir};
use daemon::stdout::notify;
use daemon::stream::Streamed;
use daemon::tuning::Tuning;
use extents::ExtentCache;
use identity::{Credentials, Role};
use ipnet::IpNet;
use remote::{AgentServer, DiskCounters, announce};
use rpc::Limits;
use status::devices::DeviceSet;
use status::problem::{Code, Problem};
use status::quota::{Page, QuotaRequest};
use status::{DiskReport, DiskState, Report, UpState};
use tokio::sync::{RwLock, watch};
use types::{ByteSize, DeviceClass};
use uuid::Uuid;

use crate::devices::{self, Device, DeviceOptions};
use crate::disks::Opened;
use crate::keep_free::Shrinker;
use crate::opening::{OnHang, Opening};
use crate::plan::{self, DiskOptions, DiskPlan};
use crate::{Disk, NodeAgent, disks, keep_free, storage_network};

/// A replica count above 1, which makes the agent skip disks that cannot be opened. The placement driver
/// restores their data's redundancy.
const OTHERS_HAVE_COPIES: u8 = 2;

/// How long startup waits to detect a rejected certificate.
const MET_WITHIN: Duration = Duration::from_secs(2);

/// How often an agent without disks checks whether its device sets have changed.
const SETS_INTERVAL: Duration = Duration::from_secs(5);

/// The options of the agent process.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The data directory, which is created if it does not exist.
    pub data: PathBuf,
    /// Block devices and files to store data on.
    pub disks: Vec<PathBuf>,
    /// Block devices to use only if they exist on this node and are blank, and the classes of all disks.
    pub devices: DeviceOptions,
    /// The size of each disk file.
    pub capacity: Option<ByteSize>,
    /// The share of their filesystems that disk files without a `capacity` leave free.
    pub keep_free_percent: Option<u8>,
    /// Whether the disks may be in memory.
    pub allow_volatile: bool,
    /// The cluster to join.
    pub cluster: ClusterOptions,
    /// The address on which the disks are served.
    pub listen: SocketAddr,
    /// The address that other nodes connect to, if it differs from `listen`.
    pub advertise: Option<SocketAddr>,
    /// The network in which the disks are served too, for the callers that are on it.
    pub storage_network: Option<IpNet>,
    /// The address of `/metrics`, `/healthz` and `/readyz`.
    pub metrics: Option<SocketAddr>,
    /// The bucket that this agent uploads to and reads from, if any.
    pub bucket: Option<bucket::Options>,
}

impl ServerOptions {
    /// A file that `--disk` has put elsewhere probably has its filesystem to itself.
    fn kept_free(&self, dir: &DataDir) -> u8 {
        let is_default =
            self.disks.is_empty() && dir.identity().disks.iter().all(|disk| disk.path.is_relative());
        let percent = self.keep_free_percent.or(is_default.then_some(keep_free::DEFAULT_PERCENT));
        percent.filter(|_| self.capacity.is_none()).unwrap_or(0)
    }

    fn refuse_volatile(&self) -> anyhow::Result<()> {
        let enroll = match &self.cluster {
            ClusterOptions::Given { enroll, .. } => enroll.as_ref(),
            ClusterOptions::Joined(_) => None,
        };
        if enroll.is_some_and(EnrollOptions::has_begun) {
            return Ok(());
        }
        let default = (self.disks.is_empty() && !self.devices.has_sets()).then_some(&self.data);
        filesystems::refuse_volatile(self.disks.iter().chain(default).map(PathBuf::as_path), enroll.is_some())
    }
}

/// Serves until SIGINT or SIGTERM.
pub fn run(options: &ServerOptions) -> anyhow::Result<()> {
    startup::run(serve(options))
}

async fn serve(options: &ServerOptions) -> anyhow::Result<()> {
    let (began, mut signals, tuning) = (Instant::now(), Signals::take()?, Tuning::from_env()?);
    let member = Member::load(&options.cluster).await?;
    must_have_role(member.name(), Role::Agent)?;
    // Ignore a timeout, because the metadata service may start later.
    if let Ok(met) = tokio::time::timeout(MET_WITHIN, member.meet()).await {
        met?;
    }
    let (listener, at) = listen(options.listen)?;
    if options.advertise.unwrap_or(at).ip().is_unspecified() {
        tracing::warn!(
            "other nodes cannot reach this agent at a wildcard address; set --advertise to its own address"
        );
    }
    let metrics = options.metrics.map(bind_metrics).transpose()?;
    let mut dir = open_data_dir(&options.data, member.name(), member.node())?;
    let starting = Starting::announce(&dir, "opening the disks");
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let sets = options.devices.sets()?;
    if !options.allow_volatile && dir.identity().state == SetupState::Creating {
        options.refuse_volatile()?;
    }
    let (plans, devices) = plans(options, &sets, &mut dir, &tuning).await?;
    let percent = options.kept_free(&dir);
    let (agent, mut late) =
        disks::open_with(&mut dir, OTHERS_HAVE_COPIES, &plans, percent, &clock, &tuning, OnHang::Wait)
            .await?;
    if !options.allow_volatile {
        filesystems::warn_if_volatile(agent.disks().iter().map(Disk::path));
    }
    if dir.identity().state == SetupState::Creating {
        dir.update(|identity| identity.state = SetupState::Ready)?;
    }
    let has_disks = !agent.disks().is_empty();
    let refused =
        if options.devices.has_sets() { devices::warnings(&devices, has_disks) } else { Vec::new() };
    let refusals = Arc::new(Refusals::default());
    let counted = Arc::clone(&refusals);
    let who = Arc::clone(member.credentials());
    let stores =
        AgentServer::new(Vec::new(), Arc::clone(&who), Limits::default(), move |why| counted.count(why));
    if let Some(bucket) = &options.bucket {
        stores.set_mover(bucket.mover(dir.identity().cluster, dir.path(), Arc::clone(&clock)));
    }
    let shown = watch::Sender::new(ShownDisks { classes: Vec::new(), late: late.pending() });
    let shrinker = (percent > 0).then(|| Shrinker::start(percent));
    let service = DiskService { options, devices, stores: Arc::clone(&stores), shown, shrinker };
    agent.disks().iter().for_each(|disk| service.add(disk));
    let attaching = options.storage_network.map(|network| {
        tokio::spawn(storage_network::serve(network, at, Arc::clone(&stores), Arc::clone(&who)))
    });
    let identity = dir.identity();
    let (cluster, starts, count) = (identity.cluster, identity.starts, agent.disks().len());
    let agent = Arc::new(RwLock::new(Some(agent)));
    let counted_disks = Arc::clone(&agent);
    stores.status().count_with(move || counters(&counted_disks));
    let serving = tokio::spawn(rpc::serve(listener, who, Limits::default().for_disks(), stores.clone()));
    let announcing = tokio::spawn(announce(
        Arc::clone(member.metadata()),
        options.advertise.unwrap_or(at),
        Arc::clone(&stores),
        refused.clone(),
    ));
    let (reported, who) = (Arc::clone(&stores), Arc::clone(member.credentials()));
    let cache = options.bucket.as_ref().and_then(|bucket| bucket.cache.opened()).cloned();
    let reported_cache = cache.clone();
    let reporting = tokio::spawn(async move {
        let (uplink, cache) = (&reported.status().uplink, &reported_cache);
        let relayed = |request: Vec<u8>| async move {
            daemon::cache::relayed(cache.clone(), &request).await.unwrap_or_default()
        };
        tokio::join!(daemon::stats::keep_reporting_with(uplink, &who, cache.as_ref()), uplink.serve(relayed));
    });
    let pages = Arc::new(AgentPages {
        agent,
        stores,
        cache,
        shown: service.shown.subscribe(),
        skipped: refused,
        refusals,
        who: Arc::clone(member.credentials()),
        cluster,
        starts,
        since: began,
    });
    let socket = socket_path(admin_socket(&options.data));
    let servers = http::serve_all(&socket, metrics, pages.clone())?;
    drop(starting);
    let (node, took) = (member.name().node.clone(), began.elapsed().as_secs_f64());
    notify(&format!("ready: {count} disks of {node} on {at} (started in {took:.1} s)"));
    // All waits are cancel safe. Only Kubernetes changes the sets, and it restarts the agent.
    tokio::select! {
        signal = signals.next() => tracing::info!(signal, "stopping"),
        () = service.add_late(&mut late, &pages.agent) => {}
        () = sets_change(&options.devices, &sets), if !has_disks => {
            tracing::info!("the device sets of this node have changed; stopping, so that the next start uses them");
        }
    }
    drop(late);
    let shrinking = service.shrinker.map(|shrinker| shrinker.task);
    for task in servers.iter().chain([&announcing, &reporting, &serving]).chain(&attaching).chain(&shrinking)
    {
        task.abort();
    }
    let closed = match pages.agent.write().await.take() {
        Some(agent) => agent.close().await.context("cannot close the disks"),
        None => Ok(()),
    };
    // The socket may not exist.
    let _ = std::fs::remove_file(&socket);
    closed
}

/// What the status page shows besides the reports of the open disks.
struct ShownDisks {
    /// The class of each open disk, in the order of the disks.
    classes: Vec<Option<DeviceClass>>,
    /// The disks that are still being opened.
    late: Vec<PathBuf>,
}

/// Puts open disks into service.
struct DiskService<'a> {
    options: &'a ServerOptions,
    devices: Vec<Device>,
    stores: Arc<AgentServer>,
    shown: watch::Sender<ShownDisks>,
    shrinker: Option<Shrinker>,
}

impl DiskService<'_> {
    fn add(&self, disk: &Disk) {
        let class = self.options.devices.class_of(disk.path(), &self.devices);
        if let Some((class, is_stated)) = class {
            self.stores.status().add_class(disk.store().disk(), class, is_stated);
        }
        self.shown.send_modify(|shown| shown.classes.push(class.map(|(class, _)| class)));
        if let Some(shrinker) = &self.shrinker {
            shrinker.add(disk.path(), disk.store());
        }
        self.stores.add_disk(disk.store().disk(), disk.store_in_cluster());
    }

    /// Adds the disks that open after the start. It never returns.
    async fn add_late(&self, late: &mut Opening<Opened>, agent: &RwLock<Option<NodeAgent>>) {
        while let Some((_, opened)) = late.next().await {
            self.shown.send_modify(|shown| shown.late = late.pending());
            if let Ok(Some(disk)) = opened.inspect_err(disks::warn_without)
                && let Some(agent) = agent.write().await.as_mut()
            {
                tracing::info!(path = %disk.path().display(), "a disk has opened late; serving it");
                self.add(&disk);
                agent.push(disk);
            }
        }
        std::future::pending().await
    }
}

/// Formats the blank devices of `sets`. Returns the plans for the disks to open, and what became of each device.
async fn plans(
    options: &ServerOptions,
    sets: &[DeviceSet],
    dir: &mut DataDir,
    tuning: &Tuning,
) -> anyhow::Result<(Vec<DiskPlan>, Vec<Device>)> {
    let plan = |disks: Vec<PathBuf>, dir: &DataDir| {
        // An empty list would stand for the default disk file, or for all recorded disks.
        if disks.is_empty() && options.devices.has_sets() {
            return Ok(Vec::new());
        }
        let (data, capacity) = (options.data.clone(), options.capacity);
        plan::agent_disks(&DiskOptions { allow_missing: false, data, disks, capacity, redundancy: None }, dir)
    };
    if !options.devices.has_sets() {
        return Ok((plan(options.disks.clone(), dir)?, Vec::new()));
    }
    let mut devices = devices::choose(sets, &options.disks, dir);
    // Invalid flags must fail before anything is formatted.
    plan(devices::paths(&devices, &options.disks, dir), dir)?;
    devices::prepare(&mut devices, dir, tuning).await?;
    Ok((plan(devices::paths(&devices, &options.disks, dir), dir)?, devices))
}

/// Returns when this node's sets differ from `sets`, as when a new node gets its labels after its agent has started.
async fn sets_change(options: &DeviceOptions, sets: &[DeviceSet]) {
    while !options.sets().is_ok_and(|now| now != sets) {
        tokio::time::sleep(SETS_INTERVAL).await;
    }
}

/// Returns the disk counters to send in a heartbeat. The list is empty while the agent is stopping.
fn counters(agent: &RwLock<Option<NodeAgent>>) -> Vec<DiskCounters> {
    let Ok(agent) = agent.try_read() else { return Vec::new() };
    let of = |(disk, open): (DiskReport, &Disk)| DiskCounters {
        has_metadata_copy: open.store().has_metadata_copy(),
        disk: disk.uuid.as_bytes().to_vec(),
        fragments: disk.fragments,
        withheld: disk.withheld_bytes,
        checkpoints: disk.checkpoints,
        path: std::path::absolute(&disk.path).as_ref().unwrap_or(&disk.path).to_string_lossy().into_owned(),
    };
    agent.iter().flat_map(|agent| agent.disk_reports().into_iter().zip(agent.disks())).map(of).collect()
}

struct AgentPages {
    agent: Arc<RwLock<Option<NodeAgent>>>,
    stores: Arc<AgentServer>,
    /// The cache of the bucket.
    cache: Option<ExtentCache>,
    shown: watch::Receiver<ShownDisks>,
    /// The reason for each skipped device.
    skipped: Vec<String>,
    refusals: Arc<Refusals>,
    who: Arc<Credentials>,
    cluster: Uuid,
    starts: u64,
    since: Instant,
}

type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The error for requests that only the metadata server can handle.
const ELSEWHERE: &str =
    "this process only serves disks; use the --data directory of `holdfast metadata serve`";

impl StatusSource for AgentPages {
    fn gather(&self) -> Later<'_, Option<StatusSnapshot>> {
        Box::pin(async {
            let agent = self.agent.read().await;
            let mut disks = agent.as_ref()?.disk_reports();
            for (disk, class) in disks.iter_mut().zip(&self.shown.borrow().classes) {
                disk.class = class.map(|class| class.to_string());
            }
            let failed = disks.iter().filter(|disk| disk.state != DiskState::Ok);
            let failed = failed.map(|disk| {
                let (code, what) =
                    if disk.hung { (Code::DiskAway, "hangs") } else { (Code::DiskFailed, "failed") };
                Problem::new(code, format!("disk {} {what}", disk.path.display())).about(disk.uuid)
            });
            let mut problems: Vec<Problem> = failed.collect();
            let unused = self.stores.status().unused();
            problems.extend(unused.iter().flatten().map(|why| Problem::new(Code::DiskUnused, why)));
            let state = if problems.is_empty() { UpState::Ready } else { UpState::Failed };
            // These are warnings: the disks that are open can still be used.
            if unused.is_none() {
                let message = "the metadata service is not answering this agent's heartbeats";
                problems.push(Problem::new(Code::MetadataUnreachable, message));
            }
            problems.extend(self.shown.borrow().late.iter().map(|path| {
                let why = "it hangs, or its index is being rebuilt";
                Problem::new(Code::DiskAway, format!("disk {} is not open yet: {why}", path.display()))
            }));
            let skipped = self.skipped.iter().map(|why| format!("a device is not used: {why}"));
            problems.extend(skipped.map(|message| Problem::new(Code::DiskUnused, message)));
            problems.extend(filesystems::problems());
            let report = Report {
                state,
                disks,
                refused: self.refusals.counts(),
                ..Report::of_process(self.cluster, self.starts, self.since)
            }
            .with_problems(problems);
            let report = Activity::gather(self.cache.as_ref(), []).add_to(report);
            Some(StatusSnapshot { report: with_certificate(report, &self.who), operations: Vec::new() })
        })
    }

    fn handle_quota(&self, _: QuotaRequest) -> Later<'_, Option<anyhow::Result<Page>>> {
        Box::pin(std::future::ready(Some(Err(anyhow!(QUOTAS_ELSEWHERE)))))
    }

    fn checkpoint(&self) -> Requested<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn backup(&self) -> Requested<'_, Streamed> {
        RequestError::elsewhere(ELSEWHERE)
    }
}
