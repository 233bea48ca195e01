//! The Kubernetes operator: controllers that reconcile the custom resources `Cluster` and `Volume`.
//!
//! [`run`] starts both controllers, and the certificate authority of the pods that they make. Helm hooks and users run the
//! commands of [`definitions`], [`uninstall_check`] and [`static_pv`] once.
//!
//! | module | has |
//! |---|---|
//! | `cluster` | the controller of `Cluster`: validation, pods, rollouts, status, erasure |
//! | `volume` | the controller of `Volume`: creation, expansion, deletion |
//! | `provisioner`, `static_pv` | dynamic provisioning for the CSI driver, as Volume resources; static provisioning |
//! | `certificates` | the CA that signs the certificates of pods |
//! | `metadata_client` | the RPC client for the metadata service |
//! | `definitions` | CRDs: printed, applied before an upgrade, compared with those of the API server |
//! | `failover` | pods with volumes are moved away from lost nodes |
//! | `leader`, `standby` | of several operators one is elected, and does all this; the others only sign certificates |
//! | `uninstall_check` | the check before an uninstallation |
//! | `api` | server-side apply, owner references, status conditions |
//! | `http`, `settings` | /metrics, /healthz and /readyz; environment variables |

mod api;
mod certificates;
mod cluster;
pub mod definitions;
mod failover;
#[cfg(test)]
mod golden;
mod http;
mod leader;
mod metadata_client;
pub mod provisioner;
mod settings;
mod standby;
pub mod static_pv;
pub mod uninstall_check;
mod volume;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use kube::Client;

use crate::certificates::Issuer;
use crate::http::Metrics;
use crate::leader::Candidate;

pub use crate::settings::Settings;

/// The CSI driver's name, as PersistentVolumes have it.
const DRIVER: &str = "csi.holdfast.io";

/// The state that all controllers share.
struct Operator {
    client: Client,
    settings: Settings,
    /// The certificate authority, and the client of the metadata service.
    issuer: Issuer,
    metrics: Metrics,
    /// Whether the API server is known to have the CRDs of this release.
    has_definitions: AtomicBool,
    /// The Leases of all nodes.
    nodes: failover::NodeLeases,
}

impl Operator {
    /// Fields that the CRDs of the API server lack: Helm and `kubectl apply` may leave those of an earlier release in place.
    async fn unknown_fields(&self) -> Vec<String> {
        if self.has_definitions.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let unknown = definitions::unknown_fields(&self.client).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "the CRDs cannot be compared");
            Vec::new()
        });
        self.has_definitions.store(unknown.is_empty(), Ordering::Relaxed);
        unknown
    }
}

/// Runs until `end`.
pub async fn run(settings: Settings, end: impl Future) -> anyhow::Result<()> {
    let client = connect().await?;
    let issuer = Issuer::new(client.clone(), settings.namespace.clone());
    let operator = Arc::new(Operator {
        client,
        settings,
        issuer,
        metrics: Metrics::default(),
        has_definitions: AtomicBool::default(),
        nodes: failover::NodeLeases::default(),
    });
    http::serve(Arc::clone(&operator)).await?;
    let Settings { namespace, pod, .. } = &operator.settings;
    tracing::info!(namespace, "the operator has started");
    let candidate = Candidate::new(operator.client.clone(), namespace, pod.clone());
    // Reconciling is idempotent: the next operator repeats what is cut off here.
    tokio::select! {
        () = candidate.run(async || lead(&operator).await, async || standby::run(&operator).await) => {}
        () = failover::observe(&operator) => {}
        _ = end => {}
    }
    candidate.release().await;
    Ok(())
}

/// What only the elected operator does. It does not return.
async fn lead(operator: &Arc<Operator>) {
    tokio::select! {
        () = cluster::reconcile_all(Arc::clone(operator)) => {}
        () = volume::reconcile_all(Arc::clone(operator)) => {}
        () = failover::run(operator) => {}
    }
}

/// A client of the API server: with the in-cluster configuration of a pod, or the kubeconfig of `kubectl`.
pub async fn connect() -> anyhow::Result<Client> {
    Client::try_default().await.context("find the API server: run this in a pod, or set KUBECONFIG")
}
