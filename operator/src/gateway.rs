//! The `Gateway` controller. It resolves the claims ([`exports`]), issues certificates ([`tls`]), applies the pods
//! ([`pods`], [`samba`]) and their network objects ([`network`]), and reports the result ([`status`]).
//! [`probes`] and [`departures`] keep one export from disturbing the others, and [`overlap`] keeps pods out of NFS.
//!
//! Gateways live in the operator's namespace, because their pods have certificates of the cluster. All objects are owned by
//! the Gateway, so it needs no finalizer.

mod departures;
mod exports;
mod network;
mod overlap;
mod pods;
mod probes;
pub mod samba;
mod status;
#[cfg(test)]
mod tests;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use k8s_api::{Gateway, Protocol};
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::Controller;
use kube::runtime::controller::{Action, Config};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, ResourceExt};

use self::departures::Departures;
use self::exports::Exported;
use self::status::Observed;
use crate::api::{ApiError, apply_owned, delete, get, set_status};
use crate::cluster::Installation;
use crate::metadata_client::VolumeService;
use crate::workload::objects::Workload;
use crate::workload::observe::{self, Count};
use crate::workload::{self, Kind, Obstacle, SyncError, require_secret};
use crate::{Operator, connection};

/// The requeue delay while the status reports a problem.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How often the objects that are not watched are checked: Secrets and NetworkPolicies.
const RESYNC_INTERVAL: Duration = Duration::from_secs(120);

/// The number of gateways that are reconciled concurrently.
const CONCURRENCY: u16 = 8;

/// Runs the controller. While the CRD is missing, its watch retries with backoff.
pub async fn reconcile_all(operator: Arc<Operator>) {
    let controller = Controller::new(operator.api::<Gateway>(), connection::watch());
    let store = Arc::new(controller.store());
    operator.metrics.gateways.follow(&store);
    let claims: Api<PersistentVolumeClaim> = Api::all(operator.client.clone());
    let reconciling = controller
        .with_config(Config::default().concurrency(CONCURRENCY))
        .owns(operator.api::<StatefulSet>(), connection::watch())
        .owns(operator.api::<DaemonSet>(), connection::watch())
        .owns(operator.api::<Service>(), connection::watch())
        .watches(claims, connection::watch(), move |claim| exporting(&store, &claim))
        .reconcile_all_on(operator.installation_changes())
        .run(reconcile, |_, error, operator| on_error(error, &operator), Arc::clone(&operator))
        .for_each(|_| std::future::ready(()));
    tokio::join!(reconciling, samba::delete_released(&operator));
}

/// The gateways that name a claim.
fn exporting(store: &Store<Gateway>, claim: &PersistentVolumeClaim) -> Vec<ObjectRef<Gateway>> {
    let (namespace, name) = (claim.namespace().unwrap_or_default(), claim.name_any());
    let mut all = store.state();
    all.retain(|gateway| {
        gateway.spec.exports.iter().any(|one| one.namespace == namespace && one.claim == name)
    });
    all.iter().map(|gateway| ObjectRef::from_obj(gateway.as_ref())).collect()
}

fn on_error(error: &ApiError, operator: &Operator) -> Action {
    operator.metrics.failed();
    tracing::warn!(%error, "cannot reconcile a Gateway; will retry");
    Action::requeue(RETRY_INTERVAL)
}

async fn reconcile(gateway: Arc<Gateway>, operator: Arc<Operator>) -> Result<Action, ApiError> {
    operator.metrics.reconciled();
    let cluster = operator.running_cluster();
    // A new leader keeps the status until it has seen the Cluster.
    if gateway.metadata.deletion_timestamp.is_some() || cluster.is_none() && gateway.status.is_some() {
        return Ok(Action::await_change());
    }
    let synced = match &cluster {
        Some((installation, service)) => {
            Context { gateway: &gateway, installation, operator: &operator }.sync(service.as_ref()).await
        }
        None => Err(SyncError::Blocked(Obstacle::no_cluster())),
    };
    let status = match synced {
        Ok(observed) => status::of(&gateway, &observed),
        Err(error) => status::blocked(&gateway, error.into_obstacle()?),
    };
    set_status(&operator.api(), gateway.as_ref(), &operator.known_status("Gateway", &status).await).await?;
    Ok(Action::requeue(if status.message.is_some() { RETRY_INTERVAL } else { RESYNC_INTERVAL }))
}

/// The workload that clients connect to.
fn server(gateway: &Gateway) -> Workload {
    let kind = if gateway.spec.protocol == Protocol::Smb { Kind::Samba } else { Kind::Gateway };
    Workload { owner: gateway.name_any(), kind }
}

fn data_servers(gateway: &Gateway) -> Workload {
    Workload { owner: gateway.name_any(), kind: Kind::DataServer }
}

fn has_pnfs(gateway: &Gateway) -> bool {
    gateway.spec.nfs.as_ref().is_some_and(|nfs| nfs.pnfs)
}

/// The inputs of one reconcile.
#[derive(Clone, Copy)]
struct Context<'a> {
    gateway: &'a Gateway,
    installation: &'a Installation,
    operator: &'a Operator,
}

impl Context<'_> {
    async fn sync(self, metadata: &impl VolumeService) -> Result<Observed, SyncError> {
        self.stop_without_secret().await?;
        let exports = exports::resolve(self, metadata).await?;
        let served: Vec<Exported> = exports.iter().flatten().cloned().collect();
        let mut observed =
            Observed { refused: exports.into_iter().map(Result::err).collect(), ..Observed::default() };
        if served.is_empty() {
            self.stop().await?;
        } else if let Err(error) = self.serve(&served, &mut observed).await {
            observed.obstacle = Some(error.into_obstacle()?);
            // The pods keep their previous settings, but that must not outlast a claim's consent.
            if served.len() < observed.refused.len() {
                self.stop().await?;
            }
        }
        Ok(observed)
    }

    /// Kubelet leaves the last content of a deleted Secret in the pods, so its keys or users would keep working. This comes
    /// before anything else that can fail; [`Self::serve`] reports the missing Secret.
    async fn stop_without_secret(self) -> Result<(), ApiError> {
        let Some(secret) = &self.gateway.spec.secret else { return Ok(()) };
        let found = require_secret(self.operator, secret, pods::access_entries(self.gateway)).await;
        if matches!(found, Err(SyncError::Blocked(_))) { self.stop().await } else { Ok(()) }
    }

    async fn serve(self, exports: &[Exported], observed: &mut Observed) -> Result<(), SyncError> {
        let (Context { gateway, operator, .. }, server) = (self, server(self.gateway));
        observed.overlap = overlap::check(self).await?;
        let existing = get::<Service>(&operator.api(), &server.name()).await?;
        let service = apply_owned(operator, gateway, network::service(gateway, existing.as_ref())).await?;
        apply_owned(operator, gateway, network::policy(gateway, &server, &operator.settings)).await?;
        let pods = observe::pods(operator, &server).await?;
        let addresses = observe::addresses(&service, &pods);
        observed.address = addresses.first().cloned();
        observed.ca_bundle = tls::ensure(self, &service, &addresses).await?;
        samba::check_options(gateway)?;
        for (secret, entries) in pods::user_secrets(gateway) {
            require_secret(operator, secret, entries).await?;
        }
        // A running pod would get the certificate for the load balancer's address only after a minute or two.
        if observed.ca_bundle.is_some() && pods.is_empty() && observe::awaits_load_balancer(&service) {
            return Ok(());
        }
        samba::sync_claims(self, exports).await?;
        let exports = self.run_server(exports.to_vec(), &pods, observed).await?;
        if has_pnfs(gateway) {
            self.run_data_servers(&exports, &service, observed).await
        } else {
            Ok(self.remove_data_servers().await?)
        }
    }

    /// Applies the StatefulSet with those of the allowed exports that disturb no other, and returns them.
    async fn run_server(
        self,
        mut exports: Vec<Exported>,
        pods: &[Pod],
        observed: &mut Observed,
    ) -> Result<Vec<Exported>, ApiError> {
        let (Context { gateway, installation, operator }, server) = (self, server(self.gateway));
        let unmountable = probes::sync(self, &exports, pods).await?;
        self.leave_out(unmountable, &mut exports, observed);
        let running = get::<StatefulSet>(&operator.api(), &server.name()).await?;
        let wanted = pods::stateful_set(gateway, installation, &exports);
        let departures = Departures::new(gateway, running.as_ref(), &wanted, Timestamp::now());
        self.leave_out(departures.delayed(gateway), &mut exports, observed);

        let mut set = pods::stateful_set(gateway, installation, &exports);
        if let Some(running) = running.as_ref().filter(|_| !installation.is_updated) {
            pods::postpone_new_settings(&mut set, running);
        }
        departures.record(&mut set);
        let set = workload::apply_set(operator, installation, gateway, set).await?;
        let count = observe::count(&set, pods);
        (observed.pods, observed.shortage) = (Some(count), observe::shortage(&server, count, pods));
        if observed.shortage.is_some() {
            departures.enforce(self, &set).await?;
        }
        Ok(exports)
    }

    /// Removes exports by name, and notes why.
    fn leave_out(self, named: Vec<(String, Obstacle)>, exports: &mut Vec<Exported>, observed: &mut Observed) {
        for (name, obstacle) in named {
            exports.retain(|export| export.name != name);
            if let Some(index) = self.gateway.spec.exports.iter().position(|export| export.name() == name) {
                observed.refused[index] = Some(obstacle);
            }
        }
    }

    async fn run_data_servers(
        self,
        exports: &[Exported],
        server: &Service,
        observed: &mut Observed,
    ) -> Result<(), SyncError> {
        let (Context { gateway, installation, operator }, servers) = (self, data_servers(self.gateway));
        let service = apply_owned(operator, gateway, network::data_service(gateway)).await?;
        apply_owned(operator, gateway, network::policy(gateway, &servers, &operator.settings)).await?;
        let (server, port) = observe::cluster_address(server)
            .zip(observe::node_port(&service))
            .ok_or_else(|| SyncError::blocked("NoAddress", "the Services have no addresses yet"))?;
        let mut set = servers.daemon_set(pods::data_server(gateway, installation, exports, &server, port));
        let running = match installation.is_updated {
            true => None,
            false => get::<DaemonSet>(&operator.api(), &servers.name()).await?,
        };
        let template = &mut set.spec.get_or_insert_default().template;
        workload::follow_cluster(template, installation, running.and_then(|set| Some(set.spec?.template)));
        let status = apply_owned(operator, gateway, set).await?.status.unwrap_or_default();
        let count = Count(status.number_ready, status.desired_number_scheduled);
        observed.data_servers = Some(count);
        if observed.shortage.is_none() {
            observed.shortage = observe::shortage(&servers, count, &observe::pods(operator, &servers).await?);
        }
        Ok(())
    }

    async fn remove_data_servers(self) -> Result<(), ApiError> {
        let (name, operator) = (data_servers(self.gateway).name(), self.operator);
        if get::<DaemonSet>(&operator.api(), &name).await?.is_some() {
            delete::<Service>(&operator.api(), &name).await?;
            delete::<NetworkPolicy>(&operator.api(), &network::policy_name(&data_servers(self.gateway)))
                .await?;
            delete::<DaemonSet>(&operator.api(), &name).await?;
        }
        Ok(())
    }

    /// Removes the pods. The Service stays, so that the gateway keeps its address.
    async fn stop(self) -> Result<(), ApiError> {
        delete::<StatefulSet>(&self.operator.api(), &server(self.gateway).name()).await?;
        self.remove_data_servers().await?;
        probes::sync(self, &[], &[]).await?;
        samba::sync_claims(self, &[]).await
    }
}
