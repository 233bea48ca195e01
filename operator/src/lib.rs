//! The Kubernetes operator: controllers that reconcile Holdfast's custom resources.
//!
//! [`run`] starts the controllers and the cluster's certificate authority (CA). Helm hooks and users run the one-off
//! commands in [`definitions`], [`uninstall_check`] and [`static_pv`].
//!
//! | module | has |
//! |---|---|
//! | `cluster` | the `Cluster` controller: validation, pods, rollouts, drain protection, status, erasure |
//! | `volume` | the `Volume` controller: creation, cloning, expansion, settings, health, rollback, deletion, recovery and restore |
//! | `snapshot`, `handle` | the `Snapshot` controller; the handles of volumes and snapshots |
//! | `gateway` | the `Gateway` controller: S3, NFS, pNFS and SMB |
//! | `replication` | the controller of `Site` and `Replication`, and the replicator |
//! | `volume_backup` | the controller of `BackupPlan` and of the backup targets |
//! | `restore` | what `holdfast backup restore` and `restore-all` create: claims, and Volumes with `spec.restoreFrom` |
//! | `populator` | the restore of claims whose `dataSourceRef` names a `BackupSource` |
//! | `migration` | the steps of `holdfast migrate`, which moves a claim of another StorageClass |
//! | `workload`, `claim` | the pods and Services of gateways and the replicator; the consent of the claims that they use |
//! | `trash` | records of the claims whose volumes are in the trash, and their namespaces for the leader |
//! | `namespace_limits` | a namespace's share of the backup plans, and its quotas on inodes and snapshots |
//! | `redundancy`, `progress` | changes of a volume's redundancy; the progress of jobs |
//! | `provisioner`, `static_pv` | dynamic provisioning for the CSI driver, as Volume and Snapshot resources; static provisioning |
//! | `capacity` | the CSIStorageCapacity objects that tell the scheduler which nodes take local claims |
//! | `node_access` | the volumes that each node and gateway may use, by their pods |
//! | `certificates` | the CA that signs the certificates of pods |
//! | `fs_group` | the `fsGroupChangePolicy` of a pod, for its node |
//! | `trusted_nodes` | the nodes that may run the control plane |
//! | `volume_keys` | the keys of volumes in a KMS: who gets one, their moves and rotations |
//! | `metadata_client`, `transport` | the RPC client for the metadata service; its link and the listening ports, which the program supplies |
//! | `admin`, `tunnel` | the JSON API over TLS, with claims and pods; its client, which goes through a kubeconfig |
//! | `diagnosis`, `bundle` | what `holdfast doctor` and `holdfast support-bundle` read from the API server |
//! | `definitions` | prints and applies the CRDs, and detects outdated ones |
//! | `failover` | moves pods with Holdfast volumes off failed nodes |
//! | `leader`, `standby` | leader election; standby operators only sign certificates and serve the API |
//! | `uninstall_check` | blocks an uninstall while pods or gateways use volumes |
//! | `cache` | watch caches of Nodes, PersistentVolumes and other numerous objects; paged lists |
//! | `idle` | the control loop of Volumes and Snapshots, which leaves settled ones alone |
//! | `polling` | the control loop of Sites, Replications and BackupPlans, which reconciles all of a kind together |
//! | `connection` | the client for the API server: its proxy, its credential plugin and its timeouts |
//! | `api`, `events` | server-side apply, owner references, status conditions; Kubernetes Events |
//! | `field_managers` | edits on behalf of users, which leave each field to Helm or a GitOps tool |
//! | `readiness` | the readiness of Gateways, Sites, Replications and BackupPlans, for metrics and `doctor` |
//! | `volume_info` | the metric that names the claim of each volume |
//! | `http`, `settings` | /metrics, /healthz and /readyz; environment variables |

mod admin;
mod api;
pub mod bundle;
mod cache;
mod capacity;
mod certificates;
mod claim;
mod cluster;
mod connection;
pub mod definitions;
pub mod diagnosis;
mod events;
mod failover;
mod field_managers;
mod fs_group;
mod gateway;
#[cfg(test)]
mod golden;
mod handle;
mod http;
mod idle;
mod leader;
mod metadata_client;
pub mod migration;
#[cfg(test)]
mod mock_api;
#[cfg(test)]
mod mock_service;
mod namespace_limits;
mod node_access;
mod polling;
mod populator;
mod progress;
pub mod provisioner;
mod readiness;
mod redundancy;
mod replication;
pub mod restore;
mod settings;
mod snapshot;
mod standby;
pub mod static_pv;
pub mod transport;
mod trash;
mod trusted_nodes;
mod tunnel;
pub mod uninstall_check;
mod volume;
mod volume_backup;
mod volume_info;
mod volume_keys;
mod workload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::Stream;
use kube::{Api, Client};
use tokio::sync::watch;

use crate::cache::Caches;
use crate::certificates::Issuer;
use crate::cluster::Installation;
use crate::http::Metrics;
use crate::leader::Candidate;
use crate::metadata_client::MetadataClient;
use crate::transport::Transport;

pub use crate::admin::ClaimPlan;
pub use crate::connection::connect;
pub use crate::settings::Settings;
pub use crate::trusted_nodes::TrustedNodes;
pub use crate::tunnel::{DEFAULT_NAMESPACE, KubeOptions, Tunnel};

/// The name of the CSI driver in PersistentVolumes.
const DRIVER: &str = "csi.holdfast.io";

/// The annotation of a PersistentVolume that was made from a StorageClass. csi-provisioner deletes no released one without it.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// The state that all controllers share.
struct Operator {
    client: Client,
    settings: Settings,
    transport: &'static dyn Transport,
    /// Signs certificates and provides the client for the metadata service.
    issuer: Issuer,
    metrics: Metrics,
    /// Whether the API server is known to have the CRDs of this release.
    has_definitions: AtomicBool,
    caches: Caches,
    /// The PersistentVolumes of the volumes that are about to be deleted.
    references: provisioner::references::Shared,
    previous_nodes: cluster::node_list::Previous,
    agent_update: parking_lot::Mutex<cluster::agent_update::Progress>,
    memory: cluster::memory::Waiting,
    silences: cluster::metadata::Silences,
    unmanaged: cluster::adopt::Unmanaged,
    health: volume::health::Reported,
    progress_checks: idle::ProgressChecks,
    capacity: capacity::Observed,
    keys: volume_keys::VolumeKeys,
    limits: namespace_limits::State,
    trash: trash::Owners,
    /// The Leases of all nodes.
    nodes: failover::NodeLeases,
    /// What the Cluster's controller tells the controllers of other workloads.
    installation: watch::Sender<Option<Installation>>,
}

impl Operator {
    /// An operator without ports, and without a metadata service.
    #[cfg(test)]
    fn new(client: Client, settings: Settings) -> Operator {
        Operator::with_transport(client, settings, &mock_api::Offline)
    }

    fn with_transport(client: Client, settings: Settings, transport: &'static dyn Transport) -> Operator {
        Operator {
            transport,
            issuer: Issuer::new(
                client.clone(),
                settings.namespace.clone(),
                settings.trusted_nodes.clone(),
                transport,
            ),
            caches: Caches::new(&client, &settings.namespace),
            references: provisioner::references::Shared::default(),
            previous_nodes: cluster::node_list::Previous::default(),
            agent_update: parking_lot::Mutex::default(),
            memory: cluster::memory::Waiting::default(),
            silences: cluster::metadata::Silences::default(),
            unmanaged: cluster::adopt::Unmanaged::default(),
            health: volume::health::Reported::default(),
            progress_checks: idle::ProgressChecks::default(),
            capacity: capacity::Observed::default(),
            keys: volume_keys::VolumeKeys::default(),
            limits: namespace_limits::State::default(),
            trash: trash::Owners::default(),
            client,
            settings,
            metrics: Metrics::default(),
            has_definitions: AtomicBool::default(),
            nodes: failover::NodeLeases::default(),
            installation: watch::Sender::default(),
        }
    }

    /// The objects of one kind in the operator's namespace.
    fn api<K: api::Object>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.settings.namespace)
    }

    fn publish(&self, installation: Installation) {
        self.installation.send_if_modified(|known| known.replace(installation) != *known);
    }

    /// The cluster and its metadata service, once this operator has reconciled the Cluster.
    fn running_cluster(&self) -> Option<(Installation, Arc<MetadataClient>)> {
        self.installation.borrow().clone().zip(self.issuer.metadata_client())
    }

    /// Yields whenever a different [`Installation`] has been published.
    fn installation_changes(&self) -> impl Stream<Item = ()> + Send + use<> {
        futures_util::stream::unfold(self.installation.subscribe(), |mut changes| async move {
            changes.changed().await.ok().map(|()| ((), changes))
        })
    }

    /// The fields that the installed CRDs lack. Helm and `kubectl apply` can leave the CRDs of an earlier release in
    /// place.
    async fn unknown_fields(&self) -> Vec<String> {
        if self.has_definitions.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let unknown = match definitions::unknown_fields(&self.client).await {
            Ok(unknown) => unknown,
            Err(error) => {
                tracing::debug!(%error, "cannot compare the installed CRDs with this release; will retry");
                return Vec::new();
            }
        };
        self.has_definitions.store(unknown.is_empty(), Ordering::Relaxed);
        unknown
    }

    /// A status of this kind without the fields that the installed CRD lacks. Server-side apply would reject it otherwise.
    async fn known_status(&self, kind: &str, status: &impl serde::Serialize) -> serde_json::Value {
        let (mut document, prefix) = (serde_json::json!(status), format!("{kind}.status."));
        for field in self.unknown_fields().await {
            let field = field.strip_prefix(&prefix).unwrap_or_default();
            document.as_object_mut().and_then(|fields| fields.remove(field));
        }
        document
    }
}

/// Runs the operator until `end` completes.
pub async fn run(
    settings: Settings,
    transport: &'static dyn Transport,
    end: impl Future,
) -> anyhow::Result<()> {
    let operator = Arc::new(Operator::with_transport(connect().await?, settings, transport));
    operator.issuer.serve_keys_of(&operator);
    http::serve(Arc::clone(&operator)).await?;
    admin::serve(Arc::clone(&operator))?;
    let Settings { namespace, pod, .. } = &operator.settings;
    tracing::info!(namespace, "operator started");
    let candidate = Candidate::new(operator.client.clone(), namespace, pod.clone());
    // Cancellation is safe: reconciling is idempotent, so the next leader repeats any interrupted work.
    tokio::select! {
        () = candidate.run(async || lead(&operator).await, async || standby::run(&operator).await) => {}
        () = operator.caches.persistent_volumes.keep() => {}
        () = failover::observe(&operator) => {}
        () = cluster::authority::keep(&operator) => {}
        () = volume_info::keep(&operator) => {}
        _ = end => {}
    }
    // The last chance to save a CA whose Secret was deleted a moment ago.
    let resign = candidate.release(cluster::convergence::withdraw(&operator));
    tokio::join!(resign, cluster::authority::check(&operator));
    Ok(())
}

/// Runs the leader's control loops. Never returns.
async fn lead(operator: &Arc<Operator>) {
    // What an earlier term has published may be out of date.
    operator.installation.send_replace(None);
    tokio::select! {
        () = cluster::reconcile_all(Arc::clone(operator)) => {}
        () = idle::run(&operator.caches.volumes, operator) => {}
        () = volume::claims::follow(operator) => {}
        () = volume::health::follow(operator) => {}
        () = volume_keys::keep(operator) => {}
        () = capacity::publish(operator) => {}
        () = volume::small_writes::follow(operator) => {}
        () = idle::run(&operator.caches.snapshots, operator) => {}
        () = gateway::reconcile_all(Arc::clone(operator)) => {}
        () = replication::reconcile_all(Arc::clone(operator)) => {}
        () = volume_backup::reconcile_all(Arc::clone(operator)) => {}
        () = trash::prune(Arc::clone(operator)) => {}
        () = trash::report_owners(operator) => {}
        () = namespace_limits::inodes::follow(operator) => {}
        () = node_access::publish(operator) => {}
        () = failover::run(operator) => {}
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::GROUP;
    use serde_json::json;

    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_failed_comparison_of_the_crds_is_repeated() {
        let (api, operator) = MockApi::start().await;
        let schemas = format!("GET /openapi/v3/apis/{GROUP}/v1alpha1");
        api.fail(&schemas);
        assert!(operator.unknown_fields().await.is_empty());
        api.reply(&schemas, json!({}));
        assert!(operator.unknown_fields().await.contains(&"Volume.spec.capacity".to_owned()));
    }
}
