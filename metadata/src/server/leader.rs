//! What runs on the leading replica only: the placement of data, the nodes of the cluster, and the way in for them.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use anyhow::Context;
use clock::Clock;
use daemon::data_dir::DataDir;
use daemon::http::StatusSource;
use daemon::registration::register;
use daemon::rejections::Refusals;
use daemon::tuning::Tuning;
use identity::{Credentials, Name};
use meta_client::MetaService;
use meta_client::protocol::{Request, Response};
use placement::Driver;
use remote::{MetadataServer, Nodes, node_number};
use rpc::Limits;
use tokio::task::JoinHandle;
use volumes::InstallationInfo;

use crate::backend::{Admin, Backend};
use crate::node_access::Keeper;
use crate::partitions::{Access, Coordinator, Surroundings};
use crate::server::client_names::ClientNames;
use crate::server::handlers::{LeaderServices, RpcHandlers, VolumeHandler};
use crate::server::issuer::Issuer;
use crate::server::level::LevelRaiser;
use crate::session_ends::SessionEnds;
use crate::{Fencing, MetaRpcService, Replica, Service};

/// The components that run while this replica is the leader.
pub struct Leading {
    /// The metadata service, and what looks after the disks.
    pub backend: Backend,
    /// Which replicas are there.
    pub nodes: Arc<Nodes>,
    /// What other processes are answered.
    pub answers: Arc<RpcHandlers>,
    /// Their way in.
    pub server: Arc<MetadataServer>,
    /// All partitions, with fencing.
    pub service: Arc<dyn MetaService>,
    /// The partitions other than 0.
    pub partitions: Arc<Coordinator>,
    /// Ends the sessions of nodes that are gone, in partition 0.
    fencing: Arc<Fencing>,
    /// Ends sessions on request, in any partition.
    pub evicting: Arc<Fencing>,
    /// Limits nodes to their volumes.
    pub(super) grants: Arc<Keeper>,
    /// Raises the feature level.
    pub level: LevelRaiser,
    /// Admits members and rotates the CA.
    pub issuer: Arc<Issuer>,
    /// The names of clients that this leader may never have heard from.
    client_names: Arc<ClientNames>,
    rotating: JoinHandle<()>,
    watching: JoinHandle<()>,
}

/// What does not change from one leadership to the next.
pub struct Common {
    /// This process.
    pub who: Arc<Credentials>,
    /// Where other processes reach it.
    pub address: String,
    /// Where it reaches itself.
    pub loopback: SocketAddr,
    /// The directory of the CA's files, if this replica has them.
    pub ca_files: Option<std::path::PathBuf>,
    /// Its clock.
    pub clock: Arc<dyn Clock>,
    /// Its tuning.
    pub tuning: Tuning,
    /// How long a pass of the scrub takes.
    pub scrub_days: u16,
    /// Whether the data disks may have copies of the metadata.
    pub disk_copies: bool,
    /// How long the feature level stays after an upgrade.
    pub rollback_window: Duration,
    /// The bucket, if there is one.
    pub bucket: Option<bucket::Options>,
    /// When this process started.
    pub since: Instant,
    /// Counts the callers that are turned away.
    pub refusals: Arc<Refusals>,
    /// Handles volume requests.
    pub volume_handler: Arc<VolumeHandler>,
    /// Tells operators how the cluster does, once it is there.
    pub pages: Arc<OnceLock<Weak<dyn StatusSource>>>,
}

/// What this process has done since it started.
#[derive(Clone, Copy, Default)]
pub struct History {
    /// It has followed another leader, so its own leadership is a failover.
    pub has_followed: bool,
    /// It has served as the leader.
    pub has_led: bool,
}

impl Leading {
    /// Begins all of it.
    pub async fn begin(
        common: &Common,
        dir: &mut DataDir,
        replica: Arc<Replica>,
        service: Arc<Service>,
        history: History,
    ) -> anyhow::Result<Leading> {
        let Common { who, clock, tuning, scrub_days, bucket, since, refusals, volume_handler, pages, .. } =
            common;
        end_one_machine(dir, service.as_ref(), who.name()).await?;
        let copies = usize::from(dir.identity().copies);
        let mut patience = tuning.patience();
        // The grace period is for a power cut of all nodes, after which this process has just started too. Where only the former
        // leader is gone, its disks may be gone with it, and writers wait until they are given up. A leader that returns after a
        // stall no longer knows which disks it has seen, so it too waits for none.
        let was_serving = history.has_followed || history.has_led;
        patience.cold =
            if was_serving { Duration::ZERO } else { patience.cold.saturating_sub(since.elapsed()) };
        let routes = Coordinator::prepare(&replica, &service, who, common.loopback).await;
        let routes = routes.context("cannot read the partitions")?;
        let driver =
            Driver::without_disks(routes.for_driver(service.clone()), clock.clone(), patience, copies).await;
        let driver = driver.context("cannot read the placement groups")?;
        let nodes = Nodes::start(driver.0.clone(), Arc::clone(who), Limits::default());
        let nodes = nodes.context("cannot generate a random number")?;
        nodes.expect_agents();
        let is_empty = has_no_volumes(&replica, service.as_ref()).await.context("cannot read the volumes")?;
        let grants = Keeper::load(Arc::clone(&nodes), who.name().clone(), is_empty);
        let issuer = Issuer::new(common, replica.clone(), service.clone(), nodes.clone(), grants.clone());
        let partitions = routes.start(Surroundings {
            replica: replica.clone(),
            service: service.clone(),
            nodes: nodes.clone(),
            gate: grants.gate(),
        });
        let level =
            LevelRaiser::start(replica, Arc::clone(&partitions), Arc::clone(&nodes), common.rollback_window)
                .await;
        // Only a successor with a bucket needs the record, so its failure must not keep the cluster from serving.
        if bucket.is_none()
            && let Err(error) = bucket::require_probe(&driver.0).await
        {
            tracing::warn!(
                %error,
                "cannot record that this cluster runs without its bucket; stop all metadata replicas before you add the bucket's flags"
            );
        }
        let store = Arc::clone(&service);
        let backend = Backend::start(dir, service, driver, clock, *scrub_days, common.disk_copies, tuning)
            .with_partitions(Arc::clone(&partitions))
            .with_bucket(bucket.as_ref(), false, history.has_followed, dir, clock, tuning);
        let backend = backend.with_protection(dir.path(), clock).await;
        let asked = match backend.service_for_mounts().await {
            Ok(asked) => asked,
            Err(error) => {
                partitions.stop().await;
                return Err(error);
            }
        };
        let changes = Arc::clone(nodes.access_changes());
        let asked = SessionEnds::new(asked, move |volume| changes.note(volume));
        let asked = backend.lease_to_mounts(asked);
        let backend = backend.with_volume_backups(Arc::clone(&asked), None, clock);
        let names = ClientNames::new(who.name().clone());
        let (heard, recorded) = (Arc::downgrade(&nodes), Arc::clone(&names));
        let name_of = move |node| heard.upgrade()?.name_of(node).or_else(|| recorded.name_of(node));
        backend.name_nodes(name_of.clone());
        // A replicator has an exclusive session during a transfer or a restore, but no volume should follow it.
        let clients = Arc::clone(&names);
        backend
            .driver
            .set_node_names(move |node| name_of(node).filter(|name| clients.number_of(name) == node));
        let fence = |service| {
            let nodes = Arc::clone(&nodes);
            Fencing::new(service, move |node| nodes.silent(node))
        };
        let (fencing, evicting) = (fence(asked.clone()), fence(partitions.route(asked, Access::Background)));
        let (watched, clock) = (Arc::clone(&fencing), clock.clone());
        let (rows, driver, heard) = (Arc::clone(&store), backend.driver.clone(), Arc::clone(&nodes));
        let client_names = Arc::clone(&names);
        let (service, routes) = (partitions.route(fencing.clone(), Access::Fenced), Arc::clone(&partitions));
        let (keeper, granted, evicted) = (Arc::clone(&grants), service.clone(), Arc::clone(&evicting));
        let watching = tokio::spawn(async move {
            tokio::join!(
                keeper.run(granted.as_ref(), &evicted),
                watched.watch(clock.clone(), || heard.departed()),
                names.keep(rows.as_ref(), &driver, &heard, clock.as_ref())
            );
        });
        let redirect = move |request: &Request| routes.elsewhere(request.volume()?).map(Response::Elsewhere);
        let served = MetaRpcService::of_partition(
            service.clone(),
            move || store.out_of_room(),
            redirect,
            grants.gate(),
        );
        let (driver, led) = (backend.driver.clone(), service.clone());
        volume_handler.serve(Some(LeaderServices { service: led, driver, fencing: evicting.clone() }));
        let (volume_handler, pages, refusals) =
            (Arc::clone(volume_handler), Arc::clone(pages), Arc::clone(refusals));
        let sites = sites::Registry::new(
            service.clone(),
            backend.driver.clone(),
            Arc::clone(who),
            common.clock.clone(),
        );
        let answers = Arc::new(RpcHandlers {
            served,
            monitor: backend.monitor(),
            sites,
            volume_backups: backend.volume_backups(),
            forwarded: Arc::default(),
            volume_handler,
            pages,
            refusals,
        });
        let server = MetadataServer::new(answers.clone(), Arc::clone(&nodes));
        let rotating = tokio::spawn(Arc::clone(&issuer).run());
        Ok(Leading {
            client_names,
            backend,
            nodes,
            answers,
            server,
            service,
            partitions,
            fencing,
            evicting,
            grants,
            level,
            issuer,
            rotating,
            watching,
        })
    }

    /// How many sessions this process has fenced or evicted.
    pub fn fenced(&self) -> u64 {
        self.fencing.fenced() + self.evicting.fenced()
    }

    /// The handler of administrative requests.
    pub fn admin(&self, is_kubernetes: bool) -> Admin {
        let (nodes, recorded) = (Arc::clone(&self.nodes), Arc::clone(&self.client_names));
        let node_name = Box::new(move |node| nodes.name_of(node).or_else(|| recorded.name_of(node)));
        let mut admin = self.backend.admin(InstallationInfo {
            fixed_sizes: None,
            is_kubernetes,
            lacks_master_key: false,
            node_name,
        });
        admin.grants = self.grants.gate().table();
        admin
    }

    /// Ends all of it. No connection comes in any more.
    pub async fn end(self, common: &Common) -> anyhow::Result<()> {
        common.volume_handler.serve(None);
        self.watching.abort();
        self.rotating.abort();
        drop(self.level);
        self.partitions.stop().await;
        self.backend.stop().await
    }
}

/// Whether the cluster has no volumes, not even in the trash. One with several partitions is not new.
async fn has_no_volumes(replica: &Replica, service: &dyn MetaService) -> anyhow::Result<bool> {
    let first = service.read(namespace::Query::VolumesAfter { after: types::VolumeId(0), max: 1 }).await?;
    let is_single = replica.partitions().is_none_or(|row| row.count == 1);
    Ok(is_single && first == namespace::Answer::Volumes(Vec::new()))
}

/// A directory that `up` has served becomes a cluster's. Only this process serves it, so whatever has its volumes open
/// there is gone, and no client waits until that node has been silent for long enough.
async fn end_one_machine(dir: &mut DataDir, service: &dyn MetaService, name: &Name) -> anyhow::Result<()> {
    let node = node_number(name);
    if dir.identity().node == node {
        return Ok(());
    }
    register(dir, service).await?;
    // Only now: a start that is cut off before does it again.
    dir.update(|identity| identity.node = node)
}
