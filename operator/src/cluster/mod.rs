//! The controller of the resource `Cluster`: reconcile validates the spec ([`check`]), finds where the cluster lives ([`home`]), applies
//! the desired objects ([`build`]), observes the actual state ([`observe`]) and sets the status ([`status`]).

mod adopt;
mod advice;
pub mod authority;
mod build;
mod check;
mod erase;
mod home;
mod metadata;
mod nodes;
mod observe;
mod quorum;
mod replicas;
mod status;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::StreamExt as _;
use k8s_api::{Cluster, Volume};
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use kube::api::{DynamicObject, ListParams};
use kube::runtime::Controller;
use kube::runtime::controller::Action;
use kube::runtime::watcher;
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::Operator;
use crate::api::{ApiError, apply, owned_by, set_status};
use crate::cluster::build::{Part, Plan};
use crate::cluster::home::Homes;
use crate::cluster::metadata::Site;
use crate::cluster::observe::Rollout;
pub use crate::cluster::observe::{DiskOf, Report};
use crate::cluster::status::{Seen, Stuck};

/// Requeue after this: a cluster that is not Ready, and one that is.
const SOON: Duration = Duration::from_secs(3);
const LATER: Duration = Duration::from_secs(30);

/// Why reconciling a Cluster stopped.
#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    /// It needs an action of the user, which the status names.
    #[error("{}", .0.message)]
    Stuck(Stuck),
    /// The API server refused a request, or did not answer.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// An error within the operator's pod.
    #[error("{0:#}")]
    Here(#[from] anyhow::Error),
}

/// Runs the controller: watches Clusters, and the workloads that they own.
pub async fn reconcile_all(operator: Arc<Operator>) {
    let (client, namespace) = (operator.client.clone(), operator.settings.namespace.clone());
    let clusters: Api<Cluster> = Api::namespaced(client.clone(), &namespace);
    Controller::new(clusters, watcher::Config::default())
        .owns(Api::<StatefulSet>::namespaced(client.clone(), &namespace), watcher::Config::default())
        .owns(Api::<DaemonSet>::namespaced(client, &namespace), watcher::Config::default())
        .run(reconcile, |_, error, operator| on_error(error, &operator), operator)
        .for_each(|_| std::future::ready(()))
        .await;
}

fn on_error(error: &Trouble, operator: &Operator) -> Action {
    operator.figures.failed();
    tracing::warn!(%error, "reconciling a Cluster failed and is retried");
    Action::requeue(SOON)
}

async fn reconcile(cluster: Arc<Cluster>, operator: Arc<Operator>) -> Result<Action, Trouble> {
    operator.figures.reconciled();
    let api: Api<Cluster> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let seen = match bring_further(&cluster, &operator).await {
        Ok(seen) => seen,
        Err(Trouble::Stuck(stuck)) => Seen { stuck: Some(stuck), ..Seen::default() },
        Err(Trouble::Api(error)) if error.is_refusal() => {
            Seen { stuck: Some(check::refused(&error, &cluster)), ..Seen::default() }
        }
        Err(error) => return Err(error),
    };
    let status = status::of(&cluster, &seen);
    let mut document = json!(status);
    // Server-side apply refuses all of a status with a field that the CRD lacks.
    for field in operator.unknown_fields().await {
        let field = field.strip_prefix("Cluster.status.").unwrap_or_default();
        document.as_object_mut().and_then(|fields| fields.remove(field));
    }
    set_status(&api, cluster.as_ref(), &document).await?;
    let is_done = status.phase == k8s_api::ClusterPhase::Ready;
    Ok(Action::requeue(if is_done { LATER } else { SOON }))
}

/// One reconcile: applies what can be applied now, and returns the observed state.
async fn bring_further(cluster: &Cluster, operator: &Operator) -> Result<Seen, Trouble> {
    check::must_be_alone(cluster, operator).await?;
    if let Some(id) = erase::asked(cluster) {
        return erase::go_on(cluster, id, operator).await;
    }
    let found = find_own(cluster, operator).await?;
    let (client, settings) = (&operator.client, &operator.settings);
    let authority = authority::find_or_create(cluster, operator).await?;
    let (id, certificate) = (authority.cluster(), authority.certificate().to_owned());
    let nodes = check::nodes(operator).await?;
    let candidates = nodes::candidates(cluster, &nodes, settings);
    let mut homes = Homes::find(cluster, id, operator).await?;
    // The homes count too: a member that lacks its pod, because the StatefulSet was scaled by hand or deleted, is still a voter.
    let pods = metadata::pods(cluster, homes.begun, operator).await?.max(homes.pods());
    let wanted = replicas::wanted(metadata::asked(cluster), pods, nodes::room(&candidates, &homes.nodes()));
    let pods = if pods > 0 { pods } else { wanted };
    homes.assign(cluster, pods, &candidates, operator).await?;
    let mut addresses = Vec::new();
    for service in build::services(cluster, build::reserved(pods.max(wanted))) {
        let applied = apply(client, &settings.namespace, &owned_by(cluster, service)).await?;
        addresses.push(address_of(&applied)?);
    }
    // The first Service is the operator's, the second one that of all replicas.
    let replicas = addresses[2..].iter().map(|at| build::host_and_port(at, build::METADATA_PORT));
    let replicas: Vec<String> = replicas.collect();
    let plan = Plan {
        cluster,
        settings,
        id,
        identity: build::host_and_port(&addresses[0], crate::office::PORT),
        authority: &certificate,
        begun: homes.begun,
        replicas: &replicas,
        pods,
    };
    apply(client, &settings.namespace, &owned_by(cluster, build::trust(&plan))).await?;
    apply(client, &settings.namespace, &owned_by(cluster, build::disruption_budget(cluster))).await?;
    let office = operator.office.open(authority, &cluster.name_any()).await?;
    let places = replicas.iter().map(|at| at.parse().with_context(|| format!("{at} is no address")));
    office.metadata_is_at(places.collect::<anyhow::Result<_>>()?);
    let mut stuck = check::selectors(cluster, &nodes, settings);
    let mut rollouts: Vec<Rollout> = found.iter().map(|(_, set)| set.clone()).collect();
    if stuck.is_none() {
        match roll_out(&plan, found, operator).await {
            Err(Trouble::Api(error)) if error.is_refusal() => stuck = Some(check::refused(&error, cluster)),
            done => rollouts = done?,
        }
    }
    let report = office.report().await;
    if let Ok(report) = &report {
        office.has_free(report.disks.iter().map(|disk| disk.free_bytes).sum());
    }
    if report.is_ok() && !homes.begun {
        homes.note_begun(operator).await?;
    }
    let mut site = Site { nodes: &nodes, candidates: &candidates, homes: &mut homes };
    let mut group = site.observe(&plan, wanted, report.as_ref().ok(), operator).await?;
    group.is_sought = rollouts.iter().filter(|set| !set.name.ends_with("-metadata")).all(Rollout::is_updated);
    if let Some(step) = group.next().filter(|_| stuck.is_none())
        && let Err(error) = site.take(&step, &group, &plan, &office, operator).await
    {
        tracing::warn!(%error, "the replicas of the metadata are not changed yet");
    }
    let volumes: Api<Volume> = Api::namespaced(client.clone(), &settings.namespace);
    let volumes = volumes.list(&ListParams::default()).await;
    let volumes = volumes.map_err(|why| ApiError::new::<Volume>("list", "of this namespace", why))?;
    let unmanaged = match &report {
        Ok(_) => {
            let unmanaged = home::unmanaged(&office, &volumes.items).await;
            adopt::claimed(operator, id, unmanaged).await?
        }
        Err(_) => Vec::new(),
    };
    let problems = observe::problems(operator, &rollouts).await?;
    Ok(Seen {
        stuck,
        id: Some(id),
        has_begun: group.has_begun,
        group,
        report: report.map_err(|why| why.to_string()).ok(),
        rollouts,
        problems,
        has_volumes: !volumes.items.is_empty(),
        unmanaged,
        unknown_fields: operator.unknown_fields().await,
        ..Seen::default()
    })
}

/// The rollouts of the existing workloads. If one of the same name has no owner reference to a Cluster, it serves volumes of an
/// earlier installation: then nothing is changed.
async fn find_own(cluster: &Cluster, operator: &Operator) -> Result<Vec<(Part, Rollout)>, Trouble> {
    let mut own = Vec::new();
    for part in [Part::Metadata, Part::Agent, Part::Client] {
        let found = observe::rollout(operator, cluster, part).await?;
        if found.exists && found.is_foreign {
            let kind = if part == Part::Metadata { "statefulset" } else { "daemonset" };
            return Err(Trouble::Stuck(Stuck {
                reason: "NotOurs",
                message: format!(
                    "the {kind} {} is there, and no Cluster has made it: it serves volumes by a manifest of before the chart",
                    found.name
                ),
                next: "docs/KUBERNETES.md says how to come from those manifests".to_owned(),
            }));
        }
        own.push((part, found));
    }
    Ok(own)
}

/// The cluster IP of a Service.
fn address_of(service: &DynamicObject) -> anyhow::Result<String> {
    let address = service.data["spec"]["clusterIP"].as_str().filter(|address| !address.is_empty());
    Ok(address.with_context(|| format!("the Service {} has no address yet", service.name_any()))?.to_owned())
}

/// Rolling update, one workload after the other: metadata first, clients last and never while the driver is updated, because each
/// mount needs a running pod of one of the two. A workload that does not exist yet is created at once.
async fn roll_out(
    plan: &Plan<'_>,
    found: Vec<(Part, Rollout)>,
    operator: &Operator,
) -> Result<Vec<Rollout>, Trouble> {
    let namespace = &operator.settings.namespace;
    let mut rollouts = Vec::new();
    let driver = observe::driver(operator).await?;
    let mut is_turn = true;
    for (part, before) in found {
        if part == Part::Client {
            is_turn &= driver.as_ref().is_none_or(Rollout::is_done);
        }
        if before.exists && !is_turn {
            rollouts.push(Rollout { is_due: true, ..before });
            continue;
        }
        apply(&operator.client, namespace, &owned_by(plan.cluster, build::account(plan.cluster, part)))
            .await?;
        apply(&operator.client, namespace, &owned_by(plan.cluster, build::workload(plan, part))).await?;
        let after = observe::rollout(operator, plan.cluster, part).await?;
        // A workload that was just created delays no other, unless its pods are those of an earlier one.
        let has_pods = before.exists || part == Part::Metadata && plan.begun;
        is_turn &= !has_pods || after.is_done();
        rollouts.push(after);
    }
    rollouts.extend(driver);
    Ok(rollouts)
}
