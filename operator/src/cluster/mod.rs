//! The `Cluster` controller. It validates the spec ([`validate`]), places the metadata replicas ([`metadata_volumes`]),
//! applies the desired objects ([`build`], [`rollout`], [`agent_update`]), observes the actual state ([`observe`]) and updates the status
//! ([`status`]). [`maintenance`] makes drains wait for the data ([`drains`], [`guards`]) and passes requests on to the
//! metadata leader ([`storage_nodes`], [`disk_drains`], [`scrub`], [`partitions`], [`stretch`]). [`ca_rotation`] replaces the CA.
//! [`memory`] raises the pods' memory requests. [`convergence`] tells deployment tools whether the spec is reached.
//! [`trust`] keeps the metadata on trusted nodes, and [`sets`] spreads it over several sets of servers.
//! [`marks`] recognizes spot and tainted nodes, [`spread`] ranks the nodes for a replica, and [`risks`] reports what is left.
//! [`leftovers`] erases what replicas have left on their former nodes.

pub mod adopt;
mod advice;
pub mod agent_update;
pub mod authority;
mod backup_claim;
mod bucket;
mod build;
pub mod ca_rotation;
pub mod convergence;
mod daemons;
mod departure;
mod directories;
mod disk_drains;
mod drains;
mod erase;
mod guards;
mod leftovers;
mod local_volumes;
mod maintenance;
mod marks;
pub mod memory;
pub mod metadata;
mod metadata_volumes;
pub mod node_list;
mod node_watch;
mod nodes;
mod observe;
mod partitions;
mod quorum;
mod replicas;
mod report;
pub mod risks;
mod rollback;
mod rollout;
mod scrub;
mod sets;
mod spread;
mod status;
mod storage_nodes;
mod stretch;
mod trust;
mod validate;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::StreamExt as _;
use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::Controller;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};

use crate::api::{ApiError, apply_owned, set_status};
use crate::cluster::build::{Component, Plan};
use crate::cluster::drains::Host;
use crate::cluster::guards::Guards;
use crate::cluster::maintenance::Inputs;
use crate::cluster::metadata::Topology;
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes::NodeState;
use crate::cluster::observe::{Availability, Rollout};
use crate::cluster::replicas::Step;
pub use crate::cluster::report::{FreeSpace, Report};
use crate::cluster::sets::request::{self, Present};
pub use crate::cluster::status::Blocked;
use crate::cluster::status::Observed;
pub use crate::cluster::{
    advice::next_action,
    build::{GUARDS, Installation, METRICS_PORT, add_web_identity_token, host_and_port, network},
    daemons::ready_seconds,
    metadata_volumes::CLUSTER as CLUSTER_LABEL,
    nodes::is_node_ready,
    observe::{PodProblem, pods, problem},
    status::DRAIN_WAITING,
    validate::oldest,
};
use crate::{Operator, connection};

/// The requeue delay for a cluster that is not Ready.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The requeue delay for a Ready cluster.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// The shortest time between two reconciles while the status shows progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Why reconciling a Cluster stopped.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// The user has to act. The status says how.
    #[error("{}", .0.message)]
    Blocked(Blocked),
    /// The API server refused a request, or did not answer.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// A failure inside the operator.
    #[error("{0:#}")]
    Internal(#[from] anyhow::Error),
}

/// Runs the controller: watches Clusters, the workloads that they own, and Nodes.
pub async fn reconcile_all(operator: Arc<Operator>) {
    let (client, namespace) = (operator.client.clone(), operator.settings.namespace.clone());
    let clusters: Api<Cluster> = Api::namespaced(client.clone(), &namespace);
    let (watch_nodes, node_changes) = node_watch::changes(&operator.caches.nodes);
    let reconciling = Controller::new(clusters, connection::watch())
        .owns(Api::<StatefulSet>::namespaced(client.clone(), &namespace), connection::watch())
        .owns(Api::<DaemonSet>::namespaced(client.clone(), &namespace), connection::watch())
        .reconcile_all_on(node_changes)
        .run(reconcile, |_, error, operator| on_error(error, &operator), Arc::clone(&operator))
        .for_each(|_| std::future::ready(()));
    let caches = &operator.caches;
    tokio::join!(reconciling, watch_nodes, caches.pods.keep(), caches.guards.keep(), caches.budgets.keep());
}

fn on_error(error: &ReconcileError, operator: &Operator) -> Action {
    operator.metrics.failed();
    tracing::warn!(%error, "cannot reconcile the Cluster; will retry");
    Action::requeue(RETRY_INTERVAL)
}

async fn reconcile(cluster: Arc<Cluster>, operator: Arc<Operator>) -> Result<Action, ReconcileError> {
    operator.metrics.reconciled();
    let api: Api<Cluster> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let observed = match reconcile_step(&cluster, &operator).await {
        Ok(observed) => observed,
        Err(ReconcileError::Blocked(blocked)) => Observed { blocked: Some(blocked), ..Observed::default() },
        Err(ReconcileError::Api(error)) if error.is_refusal() => {
            Observed { blocked: Some(validate::refused(&error, &cluster)), ..Observed::default() }
        }
        Err(error) => return Err(error),
    };
    let mut status = status::of(&cluster, &observed);
    operator.keys.health.set_condition(operator.settings.kms.is_some(), &mut status.conditions);
    set_status(&api, cluster.as_ref(), &operator.known_status("Cluster", &status).await).await?;
    risks::announce(&cluster, observed.risks.as_deref().unwrap_or_default(), &operator).await;
    let shows_progress = !status.jobs.is_empty()
        || status.drains.iter().any(|drain| !drain.allowed)
        || status::update_waiting(&observed).is_some()
        || observed.sets.servers().any(|(_, replica)| replica.lag.is_some());
    if shows_progress {
        // New progress in the status triggers the next reconcile at once.
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
    let is_busy = shows_progress || !status.drains.is_empty() || observed.maintenance.is_unsettled;
    let is_done = status.phase == k8s_api::ClusterPhase::Ready && !is_busy;
    Ok(Action::requeue(if is_done { RESYNC_INTERVAL } else { RETRY_INTERVAL }))
}

/// Applies the changes that are possible now and returns the observed state.
async fn reconcile_step(cluster: &Cluster, operator: &Operator) -> Result<Observed, ReconcileError> {
    validate::ensure_single_cluster(cluster, operator).await?;
    if let Some(id) = erase::confirmed_id(cluster) {
        erase::ensure_still_asked(cluster, operator).await?;
        return erase::reconcile_step(cluster, id, operator).await;
    }
    let nodes = node_list::all(operator).await?;
    operator.nodes.set_data_centers(stretch::data_centers(cluster, &nodes));
    let mut found = owned_rollouts(cluster, &nodes, operator).await?;
    let settings = &operator.settings;
    let authority = authority::find_or_create(cluster, operator.issuer.authority(), operator).await?;
    let (id, certificate) = (authority.cluster(), authority.certificate().to_owned());
    let candidates = nodes::candidates(cluster, &nodes, settings);
    let (guards, now) = (Guards::find(&nodes, operator).await?, Timestamp::now());
    let hosts = nodes.iter().map(|node| Host::of(node, guards.of(&node.name_any()), cluster, settings, now));
    let hosts: Vec<Host> = hosts.collect();
    let mut pvs = ReplicaVolumes::find(cluster, id, operator).await?;
    let (stored, mut effective) = (cluster, rollback::without_pin(cluster));
    let elsewhere = directories::settle(&mut effective, &mut found, &mut pvs, operator).await?;
    let cluster = &effective;
    // Count the PersistentVolumes too: a member is still a voter after someone scales down or deletes the StatefulSet.
    let pods = metadata::pods(cluster, pvs.initialized, operator).await?.max(pvs.pods());
    let pods = pvs.settle_sets(pods);
    pvs.complete(pods, operator).await?;
    pvs.zones = stretch::zones_by_hostname(&nodes);
    pvs.marks = marks::for_metadata(cluster, &nodes, settings);
    let check_stretch = |pvs: &ReplicaVolumes, report: Option<&Report>| {
        stretch::check(
            cluster,
            stretch::Surroundings { nodes: &nodes, candidates: &candidates, pvs, settings },
            report,
        )
    };
    // The replicas of a new cluster would be placed now.
    if let Some(blocked) = check_stretch(&pvs, None).filter(|_| !pvs.initialized) {
        return Err(ReconcileError::Blocked(blocked));
    }
    let mut topology = Topology { nodes: &nodes, hosts: &hosts, candidates: &candidates, pvs: &mut pvs };
    let wanted = topology.choose_count(cluster, pods, &settings.trusted_nodes);
    let pods = if pods > 0 { pods } else { wanted };
    let further = request::further_sets(cluster, Present { set_size: pvs.set_size, main: wanted });
    let wanted_further = further.as_ref().ok().copied();
    let size = request::set_size(cluster);
    let most =
        pods.max(wanted).max(wanted_further.filter(|sets| *sets > 0).map_or(0, |sets| (1 + sets) * size));
    pvs.assign(cluster, pods, &candidates, operator).await?;
    let mut addresses = Vec::new();
    for service in build::services(cluster, build::reserved(most)) {
        let applied = apply_owned(operator, cluster, service).await?;
        addresses.push(address_of(&applied)?);
    }
    // The first Service selects the operator, and the second selects all replicas.
    let replicas = addresses[2..].iter().map(|at| build::host_and_port(at, build::METADATA_PORT));
    let replicas: Vec<String> = replicas.collect();
    let is_confined = trust::is_confined(cluster, &nodes, &pvs, operator).await?;
    let plan = Plan {
        cluster,
        settings,
        id,
        identity: build::host_and_port(&addresses[0], crate::certificates::PORT),
        authority: &certificate,
        initialized: pvs.initialized,
        replicas: &replicas,
        pods,
        set_size: pvs.set_size,
        is_confined,
    };
    apply_owned(operator, cluster, build::trust_bundle(&plan)).await?;
    let service = operator.issuer.start(authority, &cluster.name_any()).await?;
    // Only set 0 can have the main leader.
    let places = replicas
        .iter()
        .take(build::reserved(pvs.set_size.unwrap_or(pods.max(wanted))))
        .map(|at| at.parse().with_context(|| format!("invalid metadata replica address {at}")));
    service.set_addresses(places.collect::<anyhow::Result<_>>()?);
    let invalid_devices = validate::devices(cluster);
    // New nodes need their sets even while something else is blocked.
    if let Some(sets) = build::device_sets::config_map(cluster, &nodes).filter(|_| invalid_devices.is_none())
    {
        apply_owned(operator, cluster, sets).await?;
    }
    let mut blocked = validate::selectors(cluster, &nodes, settings).or_else(|| validate::memory(cluster));
    blocked = elsewhere.or(blocked).or(invalid_devices).or_else(|| validate::network(cluster));
    blocked = blocked.or_else(|| validate::read_cache(cluster));
    if blocked.is_none() {
        blocked = backup_claim::check(cluster, pods.max(wanted), operator).await?;
    }
    // Changed credentials must reach the agents even while something else is blocked.
    blocked = blocked.or(bucket::sync(cluster, operator).await?);
    let mut rollouts: Vec<Rollout> = found.iter().map(|(_, set)| set.clone()).collect();
    // An update depends on the state of the data. Missing workloads must not wait for the request to time out.
    let early = if rollouts.iter().all(|set| set.exists) { Some(service.report().await) } else { None };
    blocked = blocked.or_else(|| check_stretch(&pvs, early.as_ref().and_then(|report| report.as_ref().ok())));
    if blocked.is_none() {
        let lost =
            pvs.all.range(..pods).filter(|(_, pv)| nodes::host(&nodes, &pv.node, now) != NodeState::Ready);
        let mut lost_replicas: Vec<usize> = lost.map(|(number, _)| *number).collect();
        // While a set lacks a quorum, the rollout must not move on to the other workloads.
        if pvs.is_majority_of_a_set(&lost_replicas) {
            lost_replicas.clear();
        }
        let availability = Availability { nodes: &nodes, lost_replicas: &lost_replicas };
        let report = early.as_ref().and_then(|report| report.as_ref().ok());
        match rollout::roll_out(&plan, found, availability, report, operator).await {
            Err(error) if error.is_refusal() => blocked = Some(validate::refused(&error, cluster)),
            done => rollouts = done?,
        }
    }
    operator.publish(Installation::new(&plan, rollouts.iter().all(Rollout::is_updated)));
    let report = match early {
        Some(report) => report,
        None => service.report().await,
    };
    let mut short_of_memory = Vec::new();
    if let Ok(report) = &report {
        service.set_free_bytes(report);
        operator.capacity.set(cluster, report);
        rollback::pin(stored, report, operator).await;
        short_of_memory = memory::follow(cluster, report, &nodes, operator).await;
    }
    if report.is_ok() && !pvs.initialized {
        pvs.mark_initialized(operator).await?;
    }
    let mut topology = Topology { nodes: &nodes, hosts: &hosts, candidates: &candidates, pvs: &mut pvs };
    let mut sets = topology.observe(&plan, wanted, report.as_ref().ok(), operator).await?;
    sets.main.clients_find_leader =
        rollouts.iter().filter(|set| !set.name.ends_with("-metadata")).all(Rollout::is_updated);
    let is_rolled_out = rollouts.iter().all(Rollout::is_done);
    // A better node may be one on which Holdfast's pods do not start.
    for group in std::iter::once(&mut sets.main).chain(&mut sets.further) {
        group.replicas.iter_mut().for_each(|replica| replica.has_better_node &= is_rolled_out);
    }
    sets.wanted = wanted_further;
    sets.may_extend = is_rolled_out
        && (sets.main.replicas.len(), wanted) == (size, size)
        && !sets.main.is_relocating
        && topology.pvs.all.keys().all(|ordinal| *ordinal < pods);
    if is_rolled_out && blocked.is_none() {
        bucket::clean_up(cluster, operator).await?;
    }
    let volumes = operator.caches.volumes.all().await?;
    let inputs = Inputs {
        cluster,
        nodes: &nodes,
        hosts: &hosts,
        guards: &guards,
        volumes: &volumes,
        report: report.as_ref().ok(),
        addresses: &replicas,
        is_rolled_out,
    };
    // Before the next step, which must know the nodes that this releases.
    let mut maintenance = maintenance::run(inputs, &mut sets, &service, operator).await;
    maintenance.problem = maintenance.problem.or(further.err());
    maintenance.is_unsettled |= report.is_ok() && ca_rotation::step(cluster, operator).await;
    let mut steps = sets.next();
    // A pod that shares its node does not start without its binding, so no error in the spec may delay that.
    steps.retain(|step| blocked.is_none() || matches!(step, Step::Bind(_)));
    let before = topology.pvs.all.clone();
    if let Err(error) = topology.take(&steps, &sets, &plan, &service, operator).await {
        tracing::warn!(%error, "cannot change the metadata replicas; will retry");
    }
    let is_calm = steps.is_empty() && blocked.is_none();
    let settled = report.as_ref().ok().filter(|report| is_calm && leftovers::is_settled(&sets, report));
    let seen = leftovers::Seen {
        cluster,
        id,
        nodes: &nodes,
        before: &before,
        after: &pvs.all,
        settled,
        now: now.as_second(),
    };
    match leftovers::follow(&seen, operator).await {
        Ok(is_erasing) => maintenance.is_unsettled |= is_erasing,
        Err(error) => {
            tracing::warn!(%error, "cannot record or erase what metadata replicas have left on their former nodes")
        }
    }
    let unmanaged = adopt::sync(&volumes, report.is_ok().then_some(&service), operator).await?;
    let problems = observe::problems(operator, &rollouts, &nodes).await?;
    operator.metrics.set_untrusted(trust::left(&nodes, &pvs, &settings.trusted_nodes).len());
    let marked = report.as_ref().ok().map(|report| &report.placement.marked_nodes);
    let mut risks = marked.map(|marked| risks::assess(cluster, &nodes, &pvs, marked, settings));
    if let Some(risks) = &mut risks {
        risks.extend(risks::of_memory(&short_of_memory));
    }
    Ok(Observed {
        blocked,
        risks,
        id: Some(id),
        is_initialized: sets.main.is_initialized,
        sets,
        report: report.map_err(|why| why.to_string()).ok(),
        rollouts,
        problems,
        maintenance,
        untrusted: trust::problem(cluster, &nodes, &pvs, settings),
        missing_kms: operator.keys.health.missing_kms(),
        has_volumes: !volumes.is_empty(),
        unmanaged,
        unknown_fields: operator.unknown_fields().await,
        ..Observed::default()
    })
}

/// The rollouts of the existing workloads. A workload that no Cluster owns serves the volumes of an earlier
/// installation, so finding one blocks all changes.
async fn owned_rollouts(
    cluster: &Cluster,
    nodes: &[Node],
    operator: &Operator,
) -> Result<Vec<(Component, Rollout)>, ReconcileError> {
    let mut own = Vec::new();
    for part in [Component::Metadata, Component::Agent, Component::Client] {
        let found =
            observe::rollout(operator, cluster, part, Availability { nodes, lost_replicas: &[] }).await?;
        if found.exists && found.is_foreign {
            let kind = if part == Component::Metadata { "statefulset" } else { "daemonset" };
            return Err(ReconcileError::Blocked(Blocked {
                reason: "NotOurs",
                message: format!(
                    "{kind} {} already exists and is not owned by a Cluster; it was installed from the \
                     manifests that predate the Helm chart",
                    found.name
                ),
                next: "migrate that installation as described in \
                 docs/operate/upgrade.md#migrate-from-the-manifests-that-predate-the-chart"
                    .to_owned(),
            }));
        }
        own.push((part, found));
    }
    Ok(own)
}

/// The cluster IP of a Service.
fn address_of(service: &Service) -> anyhow::Result<String> {
    let address = service
        .spec
        .as_ref()
        .and_then(|spec| spec.cluster_ip.as_deref())
        .filter(|address| !address.is_empty());
    Ok(address.with_context(|| format!("Service {} has no cluster IP yet", service.name_any()))?.to_owned())
}
