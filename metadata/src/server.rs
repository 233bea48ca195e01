//! The metadata process (`holdfast metadata serve`): one replica. While it leads, it serves clients and places data.

mod admin;
pub mod caches;
mod client_names;
mod directories;
pub(crate) mod further;
mod handlers;
mod issuer;
mod joining;
mod leader;
mod level;
mod lists;
mod peers;
mod replica_nodes;
pub mod standalone;
mod stretch;
mod superseded;

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use anyhow::anyhow;
use clock::{Clock, SystemClock};
use daemon::activity::Activity;
use daemon::certificate::with_certificate;
use daemon::data_dir::{DataDir, admin_socket, socket_path};
use daemon::http::{self, RequestError, Requested, StatusSnapshot, StatusSource};
use daemon::member::{EnrollOptions, credentials};
use daemon::metrics::VolumeUsage;
use daemon::rejections::Refusals;
use daemon::signals::Signals;
use daemon::starting::Starting;
use daemon::startup::{self, bind_metrics, listen, must_have_role, open_data_dir};
use daemon::stdout::notify;
use daemon::stream::Streamed;
use daemon::tuning::Tuning;
use identity::Role;
use remote::{Redirect, node_number};
use rpc::Limits;
use status::access::AccessRequest;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::partitions::PartitionReport;
use status::problem::{CAUSE, Code, Problem};
use status::quota::{Page, QuotaRequest};
use status::snapshot::SnapshotRequest;
use status::volume::VolumeRequest;
use status::volume_backup::{PlanChange, VolumeBackupRequest};
use status::{LockReport, MetadataReport, Report, SessionReport};
use store::DiskId;
use tokio::sync::RwLock;
use volumes::sessions;

pub use self::further::further_generation;
use crate::backend::to_its_end;
use crate::backend::{replicas, report as about};
use crate::partitions::{Base, Host};
use crate::scheduled::{Leader, ScheduledBackups};
use crate::server::handlers::{VolumeHandler, serve_socket};
use crate::server::leader::{Common, History, Leading};
use crate::server::peers::ReplicaAddresses;
use crate::server::superseded::Guard;
use crate::{BackupSchedule, Member, Options, Replica, Service, owner};

/// A client connects to each partition that it uses, so 500 nodes can need more connections than other servers allow.
const CONNECTIONS_MAX: usize = 16_384;

/// The options of the metadata process.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The data directory, which is created if it does not exist.
    pub data: PathBuf,
    /// The address on which agents, clients and other replicas are served.
    pub listen: SocketAddr,
    /// The addresses of the replicas of partition 0, which are set 0. Empty for a single replica.
    pub replicas: Vec<String>,
    /// The addresses of the servers of the other sets. They only tell a server whether it is one of those.
    pub further: Vec<String>,
    /// The address that other replicas connect to, if it differs from `listen`.
    pub advertise: Option<String>,
    /// The index of this replica in `replicas` and then `further`, as an alternative to `advertise`.
    pub replica: Option<u8>,
    /// The directory that contains this process's certificate.
    pub certs: PathBuf,
    /// Its membership, if it was started with `--init` or `--join`. It then has the CA.
    pub membership: Option<enroll::join::Membership>,
    /// Where the certificate comes from, on Kubernetes.
    pub enroll: Option<EnrollOptions>,
    /// The directory in which to create the volume API's socket for a CSI driver.
    pub run: Option<PathBuf>,
    /// The duration of one scrub pass.
    pub scrub_days: u16,
    /// Whether the data disks may have copies of the metadata.
    pub disk_copies: bool,
    /// How long the feature level stays after an upgrade.
    pub rollback_window: std::time::Duration,
    /// Whether the metadata may be in memory.
    pub allow_volatile: bool,
    /// The address of `/metrics`, `/healthz` and `/readyz`.
    pub metrics: Option<SocketAddr>,
    /// Where and when to write backups.
    pub backups: Option<BackupSchedule>,
    /// The bucket for file data and recovery points.
    pub bucket: Option<bucket::Options>,
}

/// Serves until SIGINT or SIGTERM.
pub fn run(options: &ServerOptions) -> anyhow::Result<()> {
    startup::run(serve(options))
}

async fn serve(options: &ServerOptions) -> anyhow::Result<()> {
    let (began, mut signals, tuning) = (Instant::now(), Signals::take()?, Tuning::from_env()?);
    let who = credentials(options.enroll.as_ref(), &options.certs).await?;
    let name = who.name().clone();
    must_have_role(&name, Role::Metadata)?;
    let (listener, at) = listen(options.listen)?;
    let mut places = ReplicaAddresses::new(options, at)?;
    let has_begun = joining::add_known_replicas(&mut places, options)?
        || options.enroll.as_ref().is_some_and(EnrollOptions::has_begun);
    if places.is_further || further::is_listed(options, &places, &who).await {
        let start = further::Start { began, signals, tuning, who, listener, at, places };
        return further::serve(options, start).await;
    }
    further::refuse(&options.data)?;
    let metrics = options.metrics.map(bind_metrics).transpose()?;
    let mut dir = open_data_dir(&options.data, &name, node_number(&name))?;
    superseded::refuse(&dir)?;
    directories::check(options, &dir, has_begun)?;
    let starting = Starting::announce(&dir, "opening the metadata");
    let cluster = dir.identity().cluster;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let replica = peers::open(&mut dir, &places, has_begun, &who, clock.clone(), &tuning);
    let replica = Arc::new(replica.await?);
    owner::mark_replica(dir.path())?;
    let guard = Guard::new(&dir, &places, &who, Arc::clone(&replica));
    let refusals = Arc::new(Refusals::default());
    let tuned = Options::tuned(&tuning, clock.clone())?;
    let host =
        Host::start(Base::Main(replica.clone()), dir.path(), places.own.clone(), tuned, who.clone()).await;
    let asked =
        peers::PeerHandlers { replica: replica.clone(), host: host.clone(), refusals: Arc::clone(&refusals) };
    let redirect = Redirect::new(Arc::new(asked));
    let (enrollment, enrolling) = tokio::sync::mpsc::channel(1);
    let serving = tokio::spawn(rpc::serve_with_enrollment(
        listener,
        Arc::clone(&who),
        Limits { connections: CONNECTIONS_MAX, ..Limits::default() },
        redirect.clone(),
        Some(enrollment),
    ));
    let (volume_handler, told) =
        (Arc::new(VolumeHandler::new(&name)), Arc::new(OnceLock::<Weak<dyn StatusSource>>::new()));
    let common = Common {
        who,
        clock,
        tuning,
        address: places.own.clone(),
        loopback: peers::loopback(at),
        ca_files: options.membership.as_ref().map(|membership| membership.certs().to_owned()),
        scrub_days: options.scrub_days,
        disk_copies: options.disk_copies,
        rollback_window: options.rollback_window,
        bucket: options.bucket.clone(),
        since: began,
        refusals,
        volume_handler: Arc::clone(&volume_handler),
        pages: Arc::clone(&told),
    };
    let leader = Leader { who: Arc::clone(&common.who), pages: Arc::clone(&told) };
    let backups = ScheduledBackups::start(options.backups.clone(), &dir, &replica, leader);
    let (dir, leading) = (RwLock::new(dir), RwLock::new(None));
    let is_kubernetes = options.enroll.is_some() || options.run.is_some();
    let pages = Arc::new(MetadataPages {
        dir,
        leading,
        replica,
        host: host.clone(),
        guard,
        backups,
        common,
        since: began,
        is_kubernetes,
        short_session: Default::default(),
    });
    tokio::spawn(admin::keep_reporting(Arc::downgrade(&pages)));
    tokio::spawn(replica_nodes::keep_recording(Arc::downgrade(&pages)));
    stretch::start(&pages);
    joining::start(options, &places, enrolling, &pages);
    let for_others: Arc<dyn StatusSource> = pages.clone();
    let _ = told.set(Arc::downgrade(&for_others)); // set here only
    let socket = socket_path(admin_socket(&options.data));
    let servers = http::serve_all(&socket, metrics, pages.clone())?;
    drop(starting);
    if let Some(run) = &options.run {
        serve_socket(run, volume_handler)?;
    }
    let mut greeting = Some(format!("ready: metadata of cluster {cluster} on {at}"));
    let mut greet = || {
        if let Some(greeting) = greeting.take() {
            notify(&format!("{greeting} (started in {:.1} s)", began.elapsed().as_secs_f64()));
        }
    };
    if !places.others.is_empty() || pages.replica.replicas().0.nodes.len() > 1 {
        // Do not wait for leadership: an election needs a majority of the replicas to be running.
        greet();
    }
    // Dropping either loses nothing: a signal stays one, and what has stopped stays so.
    let ended = tokio::select! {
        signal = signals.next() => {
            tracing::info!(signal, "stopping");
            Ok(())
        }
        error = pages.lead_again_and_again(&redirect, &mut greet) => Err(error),
    };
    // Transfer leadership, so that the others need not wait for an election timeout.
    pages.replica.hand_over().await;
    redirect.set_server(None);
    servers.iter().for_each(tokio::task::JoinHandle::abort);
    let led = pages.step_aside().await;
    host.close().await;
    let stopped = pages.replica.close().await;
    serving.abort();
    // The socket may not exist.
    let _ = std::fs::remove_file(&socket);
    let closed = if stopped.closed {
        Ok(())
    } else {
        Err(anyhow!("the metadata service failed before shutdown: {stopped}"))
    };
    ended.and(led).and(closed)
}

struct MetadataPages {
    dir: RwLock<DataDir>,
    /// As long as the replica leads.
    leading: RwLock<Option<Leading>>,
    replica: Arc<Replica>,
    host: Arc<Host>,
    guard: Guard,
    backups: ScheduledBackups,
    common: Common,
    since: Instant,
    /// Whether an operator or a CSI driver manages the volumes.
    is_kubernetes: bool,
    /// Held while the leader has a session of its own.
    short_session: tokio::sync::Mutex<()>,
}

impl MetadataPages {
    /// Runs the leader's tasks whenever this replica is the leader. Returns only on a fatal error.
    async fn lead_again_and_again(&self, redirect: &Redirect, greet: &mut dyn FnMut()) -> anyhow::Error {
        let mut history = History::default();
        loop {
            history.has_followed |= self.replica.follows().await;
            let Some(service) = self.replica.leads().await else {
                return anyhow!("the metadata service has stopped: {}", self.replica.stopped().await);
            };
            let service = Arc::new(service);
            tracing::info!("this replica is now the leader");
            if stretch::has_handed_over(&self.replica, &self.common.address, &service).await {
                continue;
            }
            if let Err(error) = self.guard.check_first(history.has_followed).await {
                return error;
            }
            match self.lead(Arc::clone(&service), redirect, history).await {
                Ok(()) => {
                    history.has_led = true;
                    greet();
                    tokio::select! {
                        () = service.deposed() => {}
                        error = self.guard.watch(&self.host) => return error,
                    }
                }
                // An error is fatal unless the leadership has ended or is in doubt.
                Err(error) if service.is_ready() && !service.was_unconfirmed() => return error,
                Err(error) => {
                    tracing::info!(
                        error = format!("{error:#}"),
                        "this replica lost leadership before it could serve"
                    )
                }
            }
            redirect.set_server(None);
            tracing::info!("this replica is no longer the leader");
            if let Err(error) = self.step_aside().await {
                tracing::warn!(error = format!("{error:#}"), "the leader's tasks did not shut down cleanly");
            }
        }
    }

    async fn lead(&self, service: Arc<Service>, redirect: &Redirect, history: History) -> anyhow::Result<()> {
        let replica = Arc::clone(&self.replica);
        let leading =
            Leading::begin(&self.common, &mut *self.dir.write().await, replica, service, history).await?;
        let server = Arc::clone(&leading.server);
        self.host.set_coordinator(&leading.partitions);
        *self.leading.write().await = Some(leading);
        redirect.set_server(Some(server));
        Ok(())
    }

    /// Stops the leader's tasks.
    async fn step_aside(&self) -> anyhow::Result<()> {
        let leading = self.leading.write().await.take();
        match leading {
            Some(leading) => leading.end(&self.common).await,
            None => Ok(()),
        }
    }

    /// Why something cannot be done here.
    fn elsewhere(&self) -> String {
        match self.replica.standing().borrow().leader.as_deref() {
            Some(leader) => {
                format!("this replica is not the leader; run the command on the leader at {leader}")
            }
            None if self.replica.disks().own.report().is_hung() => {
                "the disk of this replica hangs; run the command on another replica".to_string()
            }
            None => replicas::NO_LEADER.to_string(),
        }
    }
}

impl StatusSource for MetadataPages {
    fn gather(&self) -> Pin<Box<dyn Future<Output = Option<StatusSnapshot>> + Send + '_>> {
        Box::pin(async {
            let (dir, leading) = (self.dir.read().await, self.leading.read().await);
            let identity = dir.identity();
            let process = Report::of_process(identity.cluster, identity.starts, self.since);
            let metadata = about::metadata(&dir, &self.replica.unconfirmed(), Some(&self.replica));
            let metadata = self.backups.report(metadata);
            let Some(led @ Leading { backend, nodes, answers, partitions, level, issuer, .. }) = &*leading
            else {
                let (state, standing) = replicas::state_of_follower(&self.replica);
                // With a hung disk it hears no leader, even if there is one.
                let standing = Some(standing).filter(|_| !metadata.disk.iter().any(|disk| disk.is_hung()));
                let (data, warning) = about::seen_by_follower(&self.replica);
                let refused = self.common.refusals.counts();
                let report = Report { state, data, metadata: Some(metadata), refused, ..process }
                    .with_problems(
                        standing.into_iter().chain(warning).chain(daemon::filesystems::problems()),
                    );
                return Some(StatusSnapshot {
                    report: with_certificate(about::with_hung_disks(report), &self.common.who),
                    operations: Vec::new(),
                });
            };
            let agents = nodes.agents();
            let elsewhere = |disk: DiskId| {
                let agent = agents.iter().find(|agent| agent.disks.contains(&disk));
                agent.map_or_else(about::RemoteDisk::default, |agent| about::RemoteDisk {
                    node: Some(agent.name.clone()),
                    free: agent.free.get(&disk).copied(),
                    counters: agent.counters.iter().find(|counters| counters.disk == disk.0).cloned(),
                })
            };
            let mut placed = about::placed(&dir, backend, &[], elsewhere, process).await;
            for disk in &mut placed.disks {
                let id = DiskId(disk.uuid.into_bytes());
                disk.device = disk.node.as_ref().and_then(|node| nodes.device_of(id, node));
            }
            let mut problems = replicas::lacking(&metadata.replicas, &partitions.irreplaceable());
            problems.extend(partitions.server_problems());
            problems.extend(stretch::complete(&mut placed, &self.replica, nodes));
            problems.extend(self.backups.warning().map(|why| Problem::new(Code::BackupAtRisk, why)));
            problems.extend(issuer.notice().map(|notice| Problem::new(Code::CaRotating, notice)));
            let metadata = MetadataReport {
                replicas: replica_nodes::named(metadata.replicas, nodes),
                fenced_sessions: led.fenced(),
                node_access: led.grants.report(|| backend.service.volumes_for_labels()).map(Box::new),
                level_blockers: level.blockers(),
                rollback_seconds: level.window_left().map(|left| left.as_secs()),
                ..metadata
            };
            let metadata = partitions.complete(about::with_volumes(metadata, backend));
            let all_partitions = metadata.partitions.iter().flat_map(|all| &all.partitions);
            problems.extend(all_partitions.filter_map(PartitionReport::to_problem));
            problems.extend(nodes.storage_network_problems());
            problems.extend(directories::of_members(&nodes.members().all()));
            for agent in &agents {
                problems.extend(agent.refused.iter().map(|why| {
                    let message = format!("a disk of {} is not used: {why}", agent.name);
                    Problem::new(Code::DiskRefused, message).about(&agent.name).with(CAUSE, why)
                }));
            }
            let report = Report {
                metadata: Some(metadata),
                refused: answers.refused(),
                replication: Some(answers.sites.report().await).filter(|report| !report.sites.is_empty()),
                ..placed
            }
            .with_problems(problems);
            let report = about::with_survival(report, backend);
            let report = Activity::gather(None, []).add_to(about::with_read_only_partitions(report));
            Some(StatusSnapshot {
                report: with_certificate(about::with_hung_disks(report), &self.common.who),
                operations: Vec::new(),
            })
        })
    }

    fn usage(&self) -> Pin<Box<dyn Future<Output = Vec<VolumeUsage>> + Send + '_>> {
        Box::pin(async {
            self.leading
                .read()
                .await
                .as_ref()
                .map(|leading| about::usage(&leading.backend))
                .unwrap_or_default()
        })
    }

    fn handle_quota(
        &self,
        request: QuotaRequest,
    ) -> Pin<Box<dyn Future<Output = Option<anyhow::Result<Page>>> + Send + '_>> {
        Box::pin(async move { Some(self.quota(request).await) })
    }

    fn metadata_disk(&self) -> Option<status::metadata_disk::MetadataDisk> {
        Some(self.replica.disks().own.report())
    }

    fn manager(&self) -> Option<&dyn daemon::api::Manager> {
        Some(self)
    }

    fn locks(&self, volume: Option<String>) -> Requested<'_, Vec<LockReport>> {
        Box::pin(self.list_locks(volume))
    }

    fn admin(&self, call: AdminCall) -> Pin<Box<dyn Future<Output = AdminAnswer> + Send + '_>> {
        Box::pin(async move {
            if matches!(call.request, AdminRequest::Token(_) | AdminRequest::Ca(_)) {
                return self.ask_issuer(call).await;
            }
            let parts = |leading: &Leading| {
                (leading.admin(self.is_kubernetes), leading.nodes.clone(), leading.partitions.clone())
            };
            let leading = self.leading.read().await.as_ref().map(parts);
            let Some((admin, nodes, partitions)) = leading else {
                return AdminAnswer::later(self.elsewhere());
            };
            match call.request {
                AdminRequest::Access(AccessRequest::Grant(grants)) => self.grant(grants).await,
                AdminRequest::Access(request) => {
                    to_its_end(async move { nodes.handle_access(&call.by, request).await }).await
                }
                AdminRequest::UpdateNodes { .. } => to_its_end(admin::update_nodes(call, admin, nodes)).await,
                AdminRequest::DropCache(request) => self.drop_caches(&request).await,
                AdminRequest::Replication(request) => self.replication(call.by, request).await,
                AdminRequest::Stretch { .. } => {
                    to_its_end(stretch::handle(call, Arc::clone(&self.replica), nodes, partitions.has_sets()))
                        .await
                }
                AdminRequest::Partitions { count } => {
                    to_its_end(async move { partitions.handle(&call.by, count).await }).await
                }
                AdminRequest::Servers { sets, paused, cancel_move } => {
                    let by = call.by;
                    to_its_end(async move { partitions.change_servers(&by, sets, paused, cancel_move).await })
                        .await
                }
                AdminRequest::VolumeBackup(VolumeBackupRequest::Plan {
                    change: PlanChange::Delete, ..
                }) => {
                    to_its_end(async move {
                        let answer = admin.call(call).await;
                        // Agents remember which volumes the replicator may read.
                        nodes.access_changes().note(None);
                        answer
                    })
                    .await
                }
                AdminRequest::Snapshot(SnapshotRequest::List { volume: None })
                | AdminRequest::Volume(VolumeRequest::List) => {
                    lists::explain_refusal(admin.call(call).await, partitions.list_advice())
                }
                AdminRequest::Volume(VolumeRequest::ListDeleted) => {
                    self.explain_trash(admin.call(call).await).await
                }
                _ => admin.call(call).await,
            }
        })
    }

    fn checkpoint(&self) -> Requested<'_, ()> {
        Box::pin(async move { Ok(self.replica.sync().await.map_err(|stopped| anyhow!("{stopped}"))?) })
    }

    fn backup(&self) -> Requested<'_, Streamed> {
        Box::pin(async move {
            let begun = {
                let (dir, leading) = (self.dir.read().await, self.leading.read().await);
                let Some(Leading { backend, .. }) = &*leading else {
                    return Err(RequestError::Elsewhere(self.elsewhere()));
                };
                backend.backup(&dir, backend.take_turn()?)
            };
            Ok(begun.await?)
        })
    }

    fn sessions(&self, volume: Option<String>) -> Requested<'_, Vec<SessionReport>> {
        Box::pin(self.list_sessions(volume))
    }

    fn evict(&self, id: String) -> Requested<'_, ()> {
        Box::pin(async move {
            let leading = self.leading.read().await;
            let Some(Leading { service, evicting, .. }) = &*leading else {
                return Err(RequestError::Elsewhere(self.elsewhere()));
            };
            let (volume, session) = sessions::find(service.as_ref(), &id).await?;
            // The eviction may wait for the mount's lease, and must not delay a change of leadership.
            let evicting = Arc::clone(evicting);
            drop(leading);
            Ok(evicting.evict(volume, session).await.map_err(|error| anyhow!("{error}"))?)
        })
    }

    fn leave(&self, gone: Vec<String>) -> Requested<'_, ()> {
        Box::pin(async move {
            let (_, all) = self.replica.replicas();
            let find = |meant: &String| {
                let is_it = |one: &&Member| replicas::is_meant(one, meant);
                let found = all.iter().find(is_it).map(|one| one.id);
                found.ok_or_else(|| {
                    anyhow!("replica {meant} not found; `holdfast metadata replicas` lists the replicas")
                })
            };
            let ids = gone.iter().map(find).collect::<anyhow::Result<Vec<u64>>>()?;
            let (leaving, staying): (Vec<Member>, Vec<Member>) =
                all.into_iter().partition(|one| ids.contains(&one.id));
            let is_vacated = |address: &String| staying.iter().all(|one| one.address != *address);
            let vacated: Vec<String> =
                leaving.into_iter().map(|one| one.address).filter(is_vacated).collect();
            // Partition 0 comes last, so that the command can be repeated after a failure.
            self.replica.leave_partitions(&vacated).await.map_err(anyhow::Error::msg)?;
            Ok(self.replica.leave(ids).await.map_err(|error| anyhow!("{error}"))?)
        })
    }
}
