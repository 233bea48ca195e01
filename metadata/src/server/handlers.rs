//! The server of the metadata process: commands of clients, volume requests of CSI drivers and operators.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};

use admin_api::HttpError;
use admin_api::forward::Forwarded;
use anyhow::Context;
use daemon::data_dir::socket_path;
use daemon::http::StatusSource;
use daemon::rejections::Refusals;
use identity::Name;
use meta_client::MetaService;
use parking_lot::Mutex;
use placement::Driver;
use placement::check::Monitor;
use remote::{Metadata, node_number};
use rpc::{BoxFuture, Rejection};
use status::damage::Condition;
use tokio::runtime::Handle;
use types::{ExtentId, VolumeId};
use volume_api::{Answer, ErrorCode, Handler, Refusal, Request, VolumeHealth};
use volumes::{Busy, SOCKET, Volumes, failed};

use crate::{Caller, FenceError, Fencing, MetaRpcService, Role};

/// Makes volumes for the driver that finds the socket in `run`, for as long as the process lives.
pub fn serve_socket(run: &Path, volume_handler: Arc<VolumeHandler>) -> anyhow::Result<()> {
    let socket = socket_path(run.join(SOCKET));
    let listener =
        volume_api::bind(&socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    volume_api::serve(listener, volume_handler).context("cannot start a thread")
}

/// What the leading replica has.
#[derive(Clone)]
pub struct LeaderServices {
    /// The metadata.
    pub service: Arc<dyn MetaService>,
    /// The placement of data.
    pub driver: Arc<Driver>,
    /// What closes the sessions of nodes that are gone.
    pub fencing: Arc<Fencing>,
}

/// Handles the volume requests of a local CSI driver or a remote operator.
pub struct VolumeHandler {
    /// While its replica leads.
    leading: Mutex<Option<LeaderServices>>,
    name: Name,
    runtime: Handle,
    busy: Busy,
}

impl VolumeHandler {
    /// As the process of this name. In a tokio runtime.
    pub fn new(name: &Name) -> VolumeHandler {
        let (name, runtime) = (name.clone(), Handle::current());
        VolumeHandler { leading: Mutex::default(), name, runtime, busy: Busy::default() }
    }

    /// From now on they are for these; without them they have to wait.
    pub fn serve(&self, leading: Option<LeaderServices>) {
        *self.leading.lock() = leading;
    }

    fn fence(&self, volume: u32, node: &str, fencing: &Fencing) -> Result<Answer, Refusal> {
        let number = node_number(&Name { node: node.to_owned(), ..self.name.clone() });
        match self.runtime.block_on(fencing.fence(VolumeId(volume), number)) {
            Ok(()) => Ok(Answer::Done),
            Err(error @ FenceError::Heard(_)) => {
                Err(Refusal::new(ErrorCode::InUse, format!("cannot fence {node}: {error}")))
            }
            Err(error) => Err(failed(error)),
        }
    }
}

impl Handler for VolumeHandler {
    fn handle(&self, request: Request, _: Vec<OwnedFd>) -> Result<Answer, Refusal> {
        let _turn = self.busy.take(&request)?;
        let leading = self.leading.lock().clone();
        let LeaderServices { service, driver, fencing } = leading
            .ok_or_else(|| Refusal::new(ErrorCode::Later, "this metadata replica is not the leader"))?;
        if let Request::Fence { volume, node } = &request {
            return self.fence(*volume, node, &fencing);
        }
        let (service, driver) = (service.as_ref(), Some(driver.as_ref()));
        let (node, cluster) = (node_number(&self.name), self.name.cluster.to_string());
        let volumes = Volumes { service, node, cluster, dir_of: &|_| None, driver };
        let done = self.runtime.block_on(volumes.handle(&request))?;
        done.ok_or_else(|| {
            Refusal::new(
                ErrorCode::Invalid,
                "the metadata server does not mount volumes; send the request to `holdfast up` on the node",
            )
        })
    }
}

/// What other nodes ask, with their identities.
pub struct RpcHandlers {
    /// Answers clients.
    pub served: MetaRpcService,
    /// Answers replicators, and requests about replication.
    pub sites: Arc<sites::Registry>,
    /// Answers the worker of volume backups; `None` on one machine, where that is a part of this process.
    pub volume_backups: Option<Arc<backup_plans::Registry>>,
    /// The replies to operators' calls that are still being fetched.
    pub forwarded: Arc<Forwarded>,
    /// Answers operators.
    pub volume_handler: Arc<VolumeHandler>,
    /// Knows the health of the volumes.
    pub monitor: Arc<Monitor>,
    /// Tells operators how the cluster does, once it is there.
    pub pages: Arc<OnceLock<Weak<dyn StatusSource>>>,
    /// Counts peers that are turned away.
    pub refusals: Arc<Refusals>,
}

impl RpcHandlers {
    /// Connections, calls and requests that were refused, by reason.
    pub fn refused(&self) -> BTreeMap<String, u64> {
        self.refusals.counts_with(self.served.refused().map(|(why, count)| (why.name(), count)))
    }
}

impl Metadata for RpcHandlers {
    fn answer(&self, peer: &Arc<Name>, request: Vec<u8>) -> BoxFuture<Vec<u8>> {
        Box::pin(self.served.answer(&Caller { role: Role::of(peer.role), node: node_number(peer) }, &request))
    }

    fn volume_request(&self, document: Vec<u8>) -> BoxFuture<Vec<u8>> {
        let volume_handler = Arc::clone(&self.volume_handler);
        // It waits for the metadata service on a thread that may block.
        let done = tokio::task::spawn_blocking(move || match serde_json::from_slice(&document) {
            Ok(request) => volume_handler.handle(request, Vec::new()).unwrap_or_else(Answer::Refused),
            Err(error) => {
                Answer::Refused(Refusal::new(ErrorCode::Invalid, format!("invalid request: {error}")))
            }
        });
        Box::pin(async move {
            let answer =
                done.await.unwrap_or_else(|error| Answer::Refused(Refusal::new(ErrorCode::Later, error)));
            serde_json::to_vec(&answer).expect("a response serializes to JSON")
        })
    }

    fn volume_health(&self, volumes: Vec<VolumeId>) -> BoxFuture<Vec<u8>> {
        let monitor = Arc::clone(&self.monitor);
        let health = move |volume| match monitor.stored(volume).and_then(|stored| stored.condition) {
            Some(Condition::Healthy) => VolumeHealth::Healthy,
            Some(Condition::Degraded) => VolumeHealth::Degraded,
            Some(Condition::Unavailable) => VolumeHealth::Unavailable,
            Some(Condition::Lost) => VolumeHealth::Lost,
            Some(Condition::Unknown) | None => VolumeHealth::Unknown,
        };
        // Each volume is compared with the state of its disks, which adds up for a full list.
        let all = tokio::task::spawn_blocking(move || {
            volumes.into_iter().map(|volume| health(volume) as u8).collect::<Vec<u8>>()
        });
        Box::pin(async move { all.await.unwrap_or_default() })
    }

    fn admin(&self, document: Vec<u8>) -> BoxFuture<Vec<u8>> {
        let pages = self.pages.get().and_then(Weak::upgrade);
        Box::pin(async move { daemon::admin::answer(pages.as_deref(), &document).await.into_bytes() })
    }

    fn forward(&self, message: Vec<u8>) -> BoxFuture<Vec<u8>> {
        let (pages, forwarded) = (self.pages.get().and_then(Weak::upgrade), Arc::clone(&self.forwarded));
        let serve = |call| async move {
            match pages {
                Some(pages) => daemon::http::answer(call, pages.as_ref(), true).await,
                None => HttpError::unavailable("the metadata leader is starting or stopping; try again")
                    .into_reply(),
            }
        };
        Box::pin(async move { forwarded.answer(&message, serve).await })
    }

    fn replicator(&self, peer: &Name, document: &[u8]) -> Result<Vec<u8>, String> {
        let report =
            serde_json::from_slice(document).map_err(|error| format!("invalid check-in: {error}"))?;
        Ok(serde_json::to_vec(&self.sites.check_in(&peer.node, report))
            .expect("an assignment serializes to JSON"))
    }

    fn backup_worker(&self, peer: &Name, document: &[u8]) -> serde_json::Result<BoxFuture<Vec<u8>>> {
        let (report, node, registry) =
            (serde_json::from_slice(document)?, peer.node.clone(), self.volume_backups.clone());
        Ok(Box::pin(async move {
            let assignment = match registry {
                Some(registry) => registry.check_in(&node, report).await,
                None => backup_plans::protocol::Assignment::default(),
            };
            serde_json::to_vec(&assignment).expect("an assignment serializes to JSON")
        }))
    }

    fn report(&self) -> BoxFuture<Vec<u8>> {
        let pages = self.pages.get().and_then(Weak::upgrade);
        Box::pin(async move {
            let live = match &pages {
                Some(pages) => pages.gather().await,
                None => None,
            };
            let report = live.map(|live| daemon::sizing::with_sizing(live.report));
            serde_json::to_vec(&report).expect("a report serializes to JSON")
        })
    }

    fn leave(&self, replicas: Vec<String>) -> BoxFuture<Result<(), String>> {
        let pages = self.pages.get().and_then(Weak::upgrade);
        Box::pin(async move {
            match &pages {
                Some(pages) => pages.leave(replicas).await.map_err(|error| error.to_string()),
                None => Err("the service is starting or stopping".to_owned()),
            }
        })
    }

    fn garbage(&self, ids: Vec<ExtentId>) -> BoxFuture<Vec<ExtentId>> {
        let leading = self.volume_handler.leading.lock().clone();
        Box::pin(async move {
            let Some(LeaderServices { service, .. }) = leading else { return Vec::new() };
            match service.read(namespace::Query::Garbage { ids }).await {
                Ok(namespace::Answer::Garbage(garbage)) => garbage,
                _ => Vec::new(),
            }
        })
    }

    fn verdicts(&self, nodes: Vec<(VolumeId, u64, remote::Use)>) -> BoxFuture<Option<Vec<remote::Verdict>>> {
        Box::pin(self.served.verdicts(nodes))
    }

    fn rejected(&self, why: Rejection) {
        self.refusals.count(why);
    }
}
