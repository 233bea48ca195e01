//! The controller of volume backups. It passes the Cluster's [`targets`] and the `BackupPlan` resources ([`plan`], [`status`]) to
//! the metadata leader, and creates a BackupPlan for each claim whose StorageClass asks for one ([`class_plans`]).
//!
//! There may be a plan for each of thousands of claims, so a round reads them from watch caches ([`claims`]). Nothing here deletes a
//! backup. [`commands`] refuses the commands that this controller would undo.

pub mod claims;
mod class_plans;
pub mod commands;
mod plan;
pub mod service;
mod status;
pub mod targets;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::status::volume_backup::{PlanReport, VolumeBackupsReport};
use k8s_api::{BackupPlan, BackupSource, Cluster};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::runtime::reflector::Store;
use kube::{Api, Resource as _, ResourceExt};

use self::claims::Inventory;
use self::service::BackupService;
use crate::api::{ApiError, set_status};
use crate::cache::{Cache, watch};
use crate::metadata_client::MetadataClient;
use crate::polling::{Polling, TICK, generations};
use crate::workload::{Obstacle, SyncError};
use crate::{Operator, events, populator};

/// What one round leaves for the next.
#[derive(Default)]
struct Controller {
    /// Whether the leader is known to have no target and no plan. It is then not asked until a resource names one.
    is_unused: bool,
    /// Why targets cannot be used, by name.
    target_obstacles: BTreeMap<String, Obstacle>,
    plans: plan::Plans,
}

/// Runs the controller, and the populator, which shares its cache of claims. While a CRD is missing, it only retries the watch.
pub async fn reconcile_all(operator: Arc<Operator>) {
    let (plans, watch_plans) = watch::<BackupPlan>(&operator);
    let (plans, claims) = (Arc::new(plans), Cache::new(Api::all(operator.client.clone()), None));
    operator.metrics.backup_plans.follow(&plans);
    let sources = Cache::<BackupSource>::new(Api::all(operator.client.clone()), None);
    let has_targets = || {
        let installation = operator.installation.borrow();
        installation.as_ref().is_some_and(|installation| !installation.cluster.spec.backup_targets.is_empty())
    };
    let watch_claims = async {
        while plans.is_empty()
            && !has_targets()
            && sources.matching(|_| true).is_none_or(|all| all.is_empty())
        {
            tokio::time::sleep(TICK).await;
        }
        tokio::join!(claims.keep(), operator.caches.namespaces.keep());
    };
    let populate = populator::run(&operator, &claims, &sources);
    tokio::join!(watch_plans, watch_claims, sources.keep(), populate, run(&operator, &plans, &claims));
}

async fn run(operator: &Operator, plans: &Store<BackupPlan>, claims: &Cache<PersistentVolumeClaim>) {
    // An incomplete cache would make plans look abandoned.
    if plans.wait_until_ready().await.is_err() {
        return;
    }
    let (mut controller, mut polling) = (Controller::default(), Polling::new(Duration::ZERO));
    let version = |cluster: &Cluster| (generations(&plans.state()), cluster.spec.backup_targets.clone());
    loop {
        let (installation, service) = polling.next_round(operator, version).await;
        let (cluster, plans) = (installation.cluster, plans.state());
        noted(operator, controller.round(operator, &cluster, &service, &plans, claims).await);
    }
}

impl Controller {
    async fn round(
        &mut self,
        operator: &Operator,
        cluster: &Cluster,
        service: &MetadataClient,
        plans: &[Arc<BackupPlan>],
        claims: &Cache<PersistentVolumeClaim>,
    ) -> Result<(), SyncError> {
        let pvs = operator.caches.persistent_volumes.cached();
        if let Some(pvs) = &pvs {
            class_plans::sync(operator, pvs, plans).await;
        }
        if self.is_unused && plans.is_empty() && cluster.spec.backup_targets.is_empty() {
            return Ok(());
        }
        let report = match service.report_backups().await {
            Ok(report) => report,
            Err(error) => {
                // The leader may return from a metadata backup, with older claims in its plans.
                self.plans.forget_sent();
                // Other statuses stay as they are, or each election would rewrite all of them twice.
                for plan in plans.iter().filter(|plan| status::is_outdated(plan)) {
                    let obstacle = Obstacle::new("ClusterUnavailable", &error);
                    noted(operator, publish(operator, plan, None, None, Some(obstacle)).await);
                }
                return Ok(());
            }
        };
        self.is_unused =
            report.targets.is_empty() && report.plans.is_empty() && cluster.spec.backup_targets.is_empty();
        let obstacles = targets::sync(operator, cluster, service, &report).await?;
        targets::announce(operator, cluster, &self.target_obstacles, &obstacles).await;
        self.target_obstacles = obstacles;
        self.plans.end_abandoned(service, &report, plans, Instant::now()).await;
        if plans.is_empty() {
            return Ok(());
        }
        let pvs: Vec<Arc<PersistentVolume>> = match pvs {
            Some(pvs) => pvs,
            None => operator.caches.persistent_volumes.read_all().await?,
        };
        let inventory = Inventory::read(operator, cluster, service, claims.all().await?, pvs).await?;
        self.reconcile_plans(operator, cluster, service, plans, &report, &inventory).await;
        Ok(())
    }

    async fn reconcile_plans(
        &mut self,
        operator: &Operator,
        cluster: &Cluster,
        service: &impl BackupService,
        plans: &[Arc<BackupPlan>],
        report: &VolumeBackupsReport,
        inventory: &Inventory,
    ) {
        operator.metrics.reconciled();
        let reported: BTreeMap<&str, &PlanReport> =
            report.plans.iter().map(|one| (one.spec.name.as_str(), one)).collect();
        for plan in plans {
            let (members, omission) =
                match targets::require(cluster, &plan.spec.target).and_then(|()| inventory.members(plan)) {
                    Ok((members, omission)) => (Ok(members), omission),
                    Err(obstacle) => (Err(obstacle), None),
                };
            let is_allowed = members.is_ok();
            let before = reported.get(plan.name_any().as_str()).copied();
            let (actual, obstacle) = self.plans.sync(service, plan, before, members).await;
            // The target's problem is the cause of whatever else goes wrong with an allowed plan.
            let of_target = self.target_obstacles.get(&plan.spec.target).filter(|_| is_allowed).cloned();
            let obstacle = of_target.or(obstacle).or_else(|| no_worker(operator, cluster, report));
            // A failure concerns all claims, so an omitted one must not hide it.
            let obstacle = obstacle.or_else(|| status::failure(actual.as_ref()?)).or(omission);
            let pv = inventory.pvs.get(&plan.name_any()).filter(|pv| class_plans::wanted(pv).is_some());
            noted(operator, publish(operator, plan, pv.map(Arc::as_ref), actual.as_ref(), obstacle).await);
        }
    }
}

fn no_worker(operator: &Operator, cluster: &Cluster, report: &VolumeBackupsReport) -> Option<Obstacle> {
    let (namespace, name) = (&operator.settings.namespace, cluster.name_any());
    let message = format!(
        "the replicator is not running; see `kubectl -n {namespace} describe pod {name}-replicator-0`"
    );
    report.worker.is_none().then(|| Obstacle::new("NoWorker", message))
}

/// Updates the status of a plan, and creates events for what has changed. `class_pv` is the PersistentVolume that asks for the plan.
async fn publish(
    operator: &Operator,
    plan: &BackupPlan,
    class_pv: Option<&PersistentVolume>,
    actual: Option<&PlanReport>,
    obstacle: Option<Obstacle>,
) -> Result<(), ApiError> {
    let status = status::of(plan, actual, obstacle);
    if plan.status.as_ref() == Some(&status) {
        return Ok(());
    }
    set_status(&operator.api(), plan, &operator.known_status("BackupPlan", &status).await).await?;
    for (reason, message) in status::warnings(plan, &status) {
        if let Some(pv) = class_pv {
            class_plans::warn_claim(operator, pv, &reason, &message).await;
        }
        events::warn(&operator.client, plan.object_ref(&()), &reason, message).await;
    }
    if let Some(id) = status::new_backup(plan, &status) {
        events::inform(
            &operator.client,
            plan.object_ref(&()),
            "BackedUp",
            format!("backup {id} is complete"),
        )
        .await;
    }
    Ok(())
}

/// Logs and counts a failure. The next round retries.
fn noted(operator: &Operator, result: Result<(), impl std::fmt::Display>) {
    if let Err(error) = result {
        operator.metrics.failed();
        tracing::warn!(%error, "cannot reconcile volume backups; will retry");
    }
}
