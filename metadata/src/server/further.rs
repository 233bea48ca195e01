//! A metadata server outside set 0. It runs the replicas of its set's partitions, and never has partition 0.

use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use clock::SystemClock;
use daemon::activity::{Activity, ActivityMeter};
use daemon::api::{Claims, Managed, Manager};
use daemon::certificate::with_certificate;
use daemon::data_dir::{SetupState, admin_socket, socket_path};
use daemon::http::{self, RequestError, Requested, StatusSnapshot, StatusSource};
use daemon::rejections::Refusals;
use daemon::signals::Signals;
use daemon::starting::Starting;
use daemon::startup::{bind_metrics, open_data_dir};
use daemon::stats;
use daemon::stdout::notify;
use daemon::stream::Streamed;
use daemon::tuning::Tuning;
use identity::{Credentials, Name};
use remote::{PartitionCall, Redirect, Replicas, node_number};
use rpc::{BoxFuture, Limits, Refused, Rejection};
use status::admin::{AdminAnswer, AdminCall};
use status::api::{BackupFile, Lookup};
use status::members::MemberStats;
use status::metadata_disk::MetadataDisk;
use status::overview::{Overview, Platform};
use status::problem::{Code, Problem};
use status::quota::{Page, QuotaRequest};
use status::{LockReport, MetadataReport, Report, SessionReport, UpState};
use tokio::net::TcpListener;
use tokio::sync::watch;
use uuid::Uuid;

use super::peers::ReplicaAddresses;
use super::{CONNECTIONS_MAX, ServerOptions, directories, superseded};
use crate::backend::report::with_hung_disks;
use crate::partitions::{Base, Host, Stored, belongs_outside, local};
use crate::{Options, Service, owner};

/// How long the first check-in waits for the main leader to accept this server, which may need a new certificate for that.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(10);

type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Whether this is the data directory of a server outside set 0.
pub(crate) fn is_further(data: &Path) -> bool {
    Stored::path(data).exists()
}

/// The generation of the partitions that a server outside set 0 has in `data`. `None` for any other directory, and for one
/// without partitions, which may join any generation.
pub fn further_generation(data: &Path) -> Option<u32> {
    let stored = Stored::read(data).ok()?;
    local::stored(data).is_ok_and(|partitions| !partitions.is_empty()).then_some(stored.generation)
}

/// Whether a server that has joined by token, and has no `--replicas`, is outside set 0. An empty one asks the main leader.
pub(super) async fn is_listed(
    options: &ServerOptions,
    places: &ReplicaAddresses,
    who: &Arc<Credentials>,
) -> bool {
    if options.membership.is_none() || !options.replicas.is_empty() || places.others.is_empty() {
        return false;
    }
    if is_further(&options.data) {
        return true;
    }
    !Service::exists(&options.data) && belongs_outside(who, &places.others, &places.own).await
}

/// Refuses such a directory for a server of set 0, which would add itself to partition 0.
pub(super) fn refuse(data: &Path) -> anyhow::Result<()> {
    ensure!(
        !is_further(data),
        "{} is the data directory of a metadata server outside set 0; list the sets in --replicas, separated by slashes, with \
         this server in its own set",
        data.display()
    );
    Ok(())
}

/// What both kinds of server prepare before they open the data directory.
pub(super) struct Start {
    pub(super) began: Instant,
    pub(super) signals: Signals,
    pub(super) tuning: Tuning,
    pub(super) who: Arc<Credentials>,
    pub(super) listener: TcpListener,
    pub(super) at: SocketAddr,
    pub(super) places: ReplicaAddresses,
}

/// Serves until SIGINT or SIGTERM, or until it learns of a restore.
pub(super) async fn serve(options: &ServerOptions, start: Start) -> anyhow::Result<()> {
    let Start { began, mut signals, tuning, who, listener, at, places } = start;
    let (name, metrics) = (who.name().clone(), options.metrics.map(bind_metrics).transpose()?);
    let mut dir = open_data_dir(&options.data, &name, node_number(&name))?;
    if dir.identity().state == SetupState::Creating {
        Stored { address: places.own.clone(), ..Stored::default() }.write(dir.path())?;
        dir.update(|identity| identity.state = SetupState::Ready)?;
    }
    ensure!(
        is_further(dir.path()),
        "{} is not the data directory of a metadata server outside set 0, but --replicas lists {} in such a set; correct \
         --replicas, or choose an empty --data directory",
        dir.path().display(),
        places.own
    );
    superseded::refuse(&dir)?;
    directories::check(options, &dir, true)?;
    owner::mark_replica(dir.path())?;
    let starting = Starting::announce(&dir, "opening the metadata");
    let base = Base::Further { seeds: places.others.clone(), stored: Stored::read(dir.path())? };
    let tuned = Options::tuned(&tuning, Arc::new(SystemClock::new()))?;
    let host = Host::start(base, dir.path(), places.own.clone(), tuned, Arc::clone(&who)).await;
    let server = Arc::new(Further {
        host: Arc::clone(&host),
        who: Arc::clone(&who),
        address: places.own,
        refusals: Refusals::default(),
        cluster: dir.identity().cluster,
        starts: dir.identity().starts,
        since: began,
    });
    let limits = Limits { connections: CONNECTIONS_MAX, ..Limits::default() };
    let entry = Redirect::new(server.clone());
    let serving = tokio::spawn(rpc::serve_with_enrollment(listener, Arc::clone(&who), limits, entry, None));
    if let Some(membership) = options.membership.clone() {
        let (host, seeds) = (Arc::clone(&host), places.others);
        tokio::spawn(async move {
            // A check-in takes the node's name, which the empty successor of a server from before a restore needs.
            while host.leaderless().is_none() && began.elapsed() < CONFIRMATION_WAIT {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            drop(host);
            membership.keep(who, seeds, watch::Sender::default()).await;
        });
    }
    tokio::spawn(keep_reporting(Arc::downgrade(&server)));
    let socket = socket_path(admin_socket(&options.data));
    let servers = http::serve_all(&socket, metrics, server.clone())?;
    drop(starting);
    let seconds = began.elapsed().as_secs_f64();
    notify(&format!("ready: metadata of cluster {} on {at} (started in {seconds:.1} s)", server.cluster));
    // Dropping either loses nothing: a signal stays one, and so does the news of a restore.
    let ended = tokio::select! {
        signal = signals.next() => {
            tracing::info!(signal, "stopping");
            Ok(())
        }
        newer = host.newer_history() => Err(superseded::mark(dir.path(), &newer)),
    };
    servers.iter().for_each(tokio::task::JoinHandle::abort);
    host.close().await;
    serving.abort();
    // The socket may not exist.
    let _ = std::fs::remove_file(&socket);
    ended
}

/// Reports this server's figures and its certificate to the main leader, until the process stops.
async fn keep_reporting(server: Weak<Further>) {
    let (mut link, mut meter) = (None::<(String, Replicas)>, ActivityMeter::default());
    while let Some(server) = server.upgrade() {
        let own = MemberStats {
            address: Some(server.address.clone()),
            ..meter.measure(Activity::gather(None, []), stats::of_process(Some(&server.who)))
        };
        let leader = server.host.main_leader();
        link.take_if(|(address, _)| Some(&*address) != leader.as_ref());
        if let Some(leader) = leader {
            let connect = || (leader, Replicas::new(Arc::clone(&server.who), Limits::default()));
            let (address, peers) = link.get_or_insert_with(connect);
            peers.report(address, own).await;
        }
        drop(server);
        tokio::time::sleep(stats::INTERVAL).await;
    }
}

struct Further {
    host: Arc<Host>,
    who: Arc<Credentials>,
    address: String,
    refusals: Refusals,
    cluster: Uuid,
    starts: u64,
    since: Instant,
}

impl Further {
    /// Why a command cannot be run here.
    fn elsewhere(&self) -> String {
        let at = self.host.main_leader().map(|leader| format!(" at {leader}")).unwrap_or_default();
        format!("this metadata server is not in set 0; run the command on the leader of set 0{at}")
    }

    fn fail<T: Send + 'static>(&self) -> Managed<'_, T> {
        Box::pin(std::future::ready(Err(anyhow!(self.elsewhere()))))
    }

    fn state(&self) -> (UpState, Problem) {
        let Some(leaderless) = self.host.leaderless() else {
            let why = "this server has not reached the leader of set 0 yet; check --replicas, and that a majority of set 0 is \
                 running";
            return (UpState::Failed, Problem::new(Code::NoLeader, why));
        };
        if let Some(partition) = leaderless.first() {
            let why = format!(
                "this server knows no leader of metadata partition {partition}; a majority of its set must be running, and an \
                 empty server must first receive the rows"
            );
            return (UpState::Failed, Problem::new(Code::NoLeader, why).about(*partition));
        }
        let place = match self.host.set() {
            Some(set) => format!("this server is in set {set}"),
            None => "this server is in no set; `holdfast metadata servers --sets` adds it".to_owned(),
        };
        let problem = match self.host.main_leader() {
            Some(at) => {
                Problem::new(Code::Follower, format!("{place}; the leader of set 0 is at {at}")).about(at)
            }
            None => Problem::new(Code::NoLeader, format!("{place}; it cannot reach a leader of set 0")),
        };
        (UpState::Ready, problem)
    }

    /// The figures of the logs are sums over its partitions.
    fn metadata(&self) -> MetadataReport {
        let mut report = MetadataReport {
            disk: Some(self.host.disk()),
            supported_level: namespace::FEATURE_LEVEL,
            ..MetadataReport::default()
        };
        for (partition, replica) in self.host.replicas() {
            let stats = replica.stats().partition;
            report.copies = report.copies.max(replica.voter_addresses().len() as u64);
            report.applied += stats.applied.map_or(0, |position| position.index);
            report.synced += stats.synced.map_or(0, |position| position.index);
            report.log_used_bytes += stats.log_used;
            report.log_bytes += stats.log_capacity;
            report.purges += stats.purges;
            report.backlog_bytes += stats.backlog_bytes;
            report.rows_read += stats.rows_read;
            report.feature_level = report.feature_level.max(stats.feature_level);
            report.counters.push(replica.running().counters(partition));
        }
        // It cannot know the cluster's level without a replica, and sets need the level of their release.
        report.feature_level = report.feature_level.max(types::Feature::MetadataServers.level());
        report
    }
}

impl remote::Replica for Further {
    fn answer(&self, _: Vec<u8>) -> BoxFuture<Option<Vec<u8>>> {
        Box::pin(std::future::ready(None))
    }

    fn partition(
        &self,
        peer: &Arc<Name>,
        connected: Instant,
        call: PartitionCall,
    ) -> BoxFuture<Result<Vec<u8>, Refused>> {
        self.host.answer(peer, connected, call)
    }

    fn leader(&self) -> Option<String> {
        self.host.main_leader()
    }

    fn stalled(&self) -> watch::Receiver<bool> {
        watch::channel(false).1
    }

    fn is_stretched(&self) -> bool {
        false
    }

    fn rejected(&self, why: Rejection) {
        self.refusals.count(why);
    }
}

impl Manager for Further {
    fn platform(&self) -> Platform {
        Platform::Cluster
    }

    fn overview(&self, _: Claims) -> Managed<'_, Overview> {
        self.fail()
    }

    fn lookup(&self, _: Lookup) -> Managed<'_, u64> {
        self.fail()
    }

    fn backups(&self) -> Managed<'_, Vec<BackupFile>> {
        self.fail()
    }
}

impl StatusSource for Further {
    fn gather(&self) -> Pending<'_, Option<StatusSnapshot>> {
        Box::pin(async {
            let (state, problem) = self.state();
            let process = Report::of_process(self.cluster, self.starts, self.since);
            let report =
                Report { state, metadata: Some(self.metadata()), refused: self.refusals.counts(), ..process }
                    .with_problems([problem].into_iter().chain(daemon::filesystems::problems()));
            let report = with_certificate(with_hung_disks(report), &self.who);
            Some(StatusSnapshot { report, operations: Vec::new() })
        })
    }

    fn metadata_disk(&self) -> Option<MetadataDisk> {
        Some(self.host.disk())
    }

    fn manager(&self) -> Option<&dyn Manager> {
        Some(self)
    }

    fn handle_quota(&self, _: QuotaRequest) -> Pending<'_, Option<anyhow::Result<Page>>> {
        Box::pin(std::future::ready(Some(Err(anyhow!(self.elsewhere())))))
    }

    fn admin(&self, _: AdminCall) -> Pending<'_, AdminAnswer> {
        Box::pin(std::future::ready(AdminAnswer::refused(self.elsewhere())))
    }

    fn checkpoint(&self) -> Requested<'_, ()> {
        Box::pin(async {
            for (_, replica) in self.host.replicas() {
                replica.sync().await.map_err(|stopped| anyhow!("{stopped}"))?;
            }
            Ok(())
        })
    }

    fn backup(&self) -> Requested<'_, Streamed> {
        RequestError::elsewhere(&self.elsewhere())
    }

    fn locks(&self, _: Option<String>) -> Requested<'_, Vec<LockReport>> {
        RequestError::elsewhere(&self.elsewhere())
    }

    fn sessions(&self, _: Option<String>) -> Requested<'_, Vec<SessionReport>> {
        RequestError::elsewhere(&self.elsewhere())
    }

    fn evict(&self, _: String) -> Requested<'_, ()> {
        RequestError::elsewhere(&self.elsewhere())
    }

    fn leave(&self, _: Vec<String>) -> Requested<'_, ()> {
        RequestError::elsewhere(&self.elsewhere())
    }
}
