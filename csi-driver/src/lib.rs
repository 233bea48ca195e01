//! The CSI driver `csi.holdfast.io`: provisions volumes for the sidecars, and stages and publishes them for kubelet.
//!
//! The driver creates each FUSE mount and passes its device to the node's engine, which serves it, so the driver can exit at
//! any time. [`run`] serves the Container Storage Interface on one socket and registers the driver with kubelet.
//!
//! | module | has |
//! |---|---|
//! | `identity`, `controller`, `group_snapshots`, `node`, `registration` | the gRPC services |
//! | `snapshots`, `source` | the controller's snapshot calls; the source of a clone |
//! | `handle`, `access`, `parameters`, `size`, `place` | validation of requests: handles, capabilities, class parameters, capacity ranges, paths |
//! | `staged`, `published`, `table` | a volume's mount on the node, its bind mounts in pods, and the mount table |
//! | `block` | a block volume's loop devices, and their record |
//! | `topology`, `health`, `usage` | the node of a volume with strict locality; the health and the usage of a volume |
//! | `group` | fsGroup |
//! | `engine`, `waiting` | the client of the engine; blocking calls, serialized per volume |
//! | `keeping` | the standby, which holds copies of the descriptors of all mounts |
//! | `socket`, `authority` | the driver's sockets, and the HTTP/2 header that kubelet sends there |
//! | `proto` | generated messages and services |

mod access;
mod authority;
mod block;
mod controller;
mod engine;
#[cfg(test)]
mod fake;
#[cfg(test)]
mod fake_disk;
mod group;
mod group_snapshots;
mod handle;
mod health;
mod identity;
mod keeping;
mod node;
mod parameters;
mod place;
mod proto;
mod published;
mod registration;
mod size;
mod snapshots;
mod socket;
mod source;
mod staged;
mod table;
mod topology;
mod usage;
mod waiting;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};
use tonic::transport::Server;

use crate::authority::connections;
use crate::controller::Volumes;
use crate::engine::Engine;
use crate::identity::Identities;
use crate::keeping::Standby;
use crate::node::Mounter;
use crate::place::KubeletDir;
use crate::proto::csi::controller_server::ControllerServer;
use crate::proto::csi::group_controller_server::GroupControllerServer;
use crate::proto::csi::identity_server::IdentityServer;
use crate::proto::csi::node_server::NodeServer;
use crate::proto::registration::registration_server::RegistrationServer;
use crate::registration::Registrar;

/// The driver's name. Each PersistentVolume has it, so it never changes.
pub const NAME: &str = "csi.holdfast.io";

/// Directories and sockets of the driver.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of the engine's `--run`.
    pub run: PathBuf,
    /// The node on which it mounts; `None` for the controller, which only provisions volumes.
    pub node: Option<Node>,
    /// The driver's socket, if not the one in kubelet's directory.
    pub endpoint: Option<PathBuf>,
}

/// A node on which the driver mounts.
#[derive(Clone, Debug)]
pub struct Node {
    /// The node's name in Kubernetes.
    pub name: String,
    /// Kubelet's directory, under the name that kubelet has for it.
    pub kubelet: PathBuf,
}

/// Serves until SIGTERM or SIGINT, and then until another process has the mounts.
pub fn run(options: Options) -> anyhow::Result<()> {
    let Options { run, node, endpoint } = options;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.context("start the runtime")?;
    let done = runtime.block_on(async {
        match (node, endpoint) {
            (Some(node), endpoint) => serve(&run, node, endpoint).await,
            (None, Some(endpoint)) => serve_volumes(&run, &endpoint).await,
            (None, None) => {
                bail!("--endpoint is required; set it to the socket that the CSI sidecars connect to")
            }
        }
    });
    // Threads that wait for an engine end with the process.
    runtime.shutdown_background();
    done
}

/// Resolves at SIGTERM or SIGINT.
fn told_to_end() -> anyhow::Result<impl Future<Output = ()>> {
    let mut terminated = signal(SignalKind::terminate()).context("watch for SIGTERM")?;
    let mut interrupted = signal(SignalKind::interrupt()).context("watch for SIGINT")?;
    Ok(async move {
        tokio::select! {
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
    })
}

/// Runs the controller plugin: Identity, Controller and GroupController, without Node.
async fn serve_volumes(run: &Path, endpoint: &Path) -> anyhow::Result<()> {
    let end = told_to_end()?;
    let driver = Server::builder()
        .add_service(IdentityServer::new(Identities))
        .add_service(ControllerServer::new(Volumes { engine: Engine::new(run) }))
        .add_service(GroupControllerServer::new(Volumes { engine: Engine::new(run) }))
        .serve_with_incoming(connections(socket::listen(endpoint)?));
    tracing::info!(endpoint = %endpoint.display(), "serving the controller service");
    tokio::select! {
        ended = driver => ended.context("serve the driver's socket"),
        () = end => Ok(()),
    }
}

/// Runs the node plugin, with all services, and registers it with kubelet.
async fn serve(run: &Path, node: Node, endpoint: Option<PathBuf>) -> anyhow::Result<()> {
    ensure!(!node.name.is_empty(), "--node is empty; set it to the name that `kubectl get nodes` shows");
    let end = told_to_end()?;
    let kubelet = KubeletDir::open(&node.kubelet)?;
    let endpoint = endpoint.unwrap_or_else(|| node.kubelet.join("plugins").join(NAME).join("csi.sock"));
    let registry = node.kubelet.join("plugins_registry");
    for dir in [endpoint.parent().unwrap_or(Path::new("/")), &registry] {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    }
    let mut standby = Standby::start(run)?;
    let engine = Engine::new(run);
    let mounter = Mounter::new(engine.clone(), kubelet, node.name);
    tokio::spawn(mounter.clone().clear_up());
    tokio::spawn(mounter.clone().tidy_block_volumes());
    // Only this container sees the mounts that kubelet makes for a `subPath`.
    fuse_mount::mark_bind_mounts(fuse_mount::Watched::All);
    let driver = Server::builder()
        .add_service(IdentityServer::new(Identities))
        .add_service(ControllerServer::new(Volumes { engine: engine.clone() }))
        .add_service(GroupControllerServer::new(Volumes { engine }))
        .add_service(NodeServer::new(mounter))
        .serve_with_incoming(connections(socket::listen(&endpoint)?));
    // After the driver's own socket: kubelet calls it as soon as it is registered.
    let known = socket::listen(&registry.join(format!("{NAME}-reg.sock")))?;
    tracing::info!(endpoint = %endpoint.display(), "serving");
    let registrar = Server::builder()
        .add_service(RegistrationServer::new(Registrar { endpoint }))
        .serve_with_incoming(connections(known));
    let end = async {
        end.await;
        standby.let_go().await;
    };
    tokio::select! {
        ended = driver => ended.context("serve the driver's socket"),
        ended = registrar => ended.context("serve kubelet's plugin watcher"),
        () = end => Ok(()),
    }
}
