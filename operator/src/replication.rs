//! The controller of the resources `Site` ([`site`]) and `Replication` ([`group`], [`status`]), and of the [`replicator`].
//!
//! The metadata leader reports all of them in one answer and has no watch, so one loop reconciles them together from the
//! watched resources. [`commands`] keeps the resources in agreement with `kubectl holdfast`.

pub mod commands;
mod group;
mod replicator;
mod site;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use ::status::admin::{AdminAnswer, AdminRequest};
use ::status::replication::{ReplicationChange, ReplicationRequest, SitesReport};
use k8s_api::{Cluster, Replication, Site};
use kube::ResourceExt;
use kube::runtime::reflector::Store;

use crate::Operator;
use crate::api::{ApiError, timestamp};
use crate::cache::watch;
use crate::cluster::Installation;
use crate::metadata_client::{AdminError, MetadataClient};
use crate::polling::{Polling, generations};
use crate::workload::Obstacle;

/// How long after an edit a round runs at every tick, so that the status of a failover is prompt.
const ATTENTION: Duration = Duration::from_secs(10);

/// The resources of one round.
struct Resources {
    sites: Vec<Arc<Site>>,
    groups: Vec<Arc<Replication>>,
    /// Whether the replicator runs only for volume backups. It would still call other sites, so replications are paused.
    is_backup_only: bool,
}

impl Resources {
    fn has_site(&self, name: &str) -> bool {
        self.sites.iter().any(|site| site.name_any() == name)
    }
}

/// Runs the controller. While the CRDs are missing, it only retries its watches.
pub async fn reconcile_all(operator: Arc<Operator>) {
    let ((sites, watch_sites), (groups, watch_groups)) = (watch(&operator), watch(&operator));
    let (sites, groups) = (Arc::new(sites), Arc::new(groups));
    operator.metrics.sites.follow(&sites);
    operator.metrics.replications.follow(&groups);
    tokio::join!(watch_sites, watch_groups, run(&operator, &sites, &groups));
}

async fn run(operator: &Operator, sites: &Store<Site>, groups: &Store<Replication>) {
    // An incomplete cache would make replications look abandoned.
    if sites.wait_until_ready().await.is_err() || groups.wait_until_ready().await.is_err() {
        return;
    }
    let (mut polling, mut claims) = (Polling::new(ATTENTION), group::Claims::default());
    let version = |Cluster { spec, .. }: &Cluster| {
        let resources = (generations(&sites.state()), generations(&groups.state()));
        (resources, spec.replicator.clone(), spec.backup_targets.clone())
    };
    loop {
        let (installation, service) = polling.next_round(operator, version).await;
        let has_targets = !installation.cluster.spec.backup_targets.is_empty();
        let is_backup_only = replicator::settings(&installation).is_none() && has_targets;
        let resources = Resources { sites: sites.state(), groups: groups.state(), is_backup_only };
        round(operator, &installation, &service, &resources, &mut claims).await;
    }
}

async fn round(
    operator: &Operator,
    installation: &Installation,
    service: &MetadataClient,
    resources: &Resources,
    claims: &mut group::Claims,
) {
    let trouble = replicator::sync(operator, installation).await.err();
    let trouble = trouble.and_then(|error| noted(operator, error.into_obstacle()));
    if replicator::settings(installation).is_none()
        && resources.sites.is_empty()
        && resources.groups.is_empty()
    {
        return;
    }
    operator.metrics.reconciled();
    let report = ask(service, ReplicationRequest::Status).await;
    for site in &resources.sites {
        noted(operator, site::reconcile(operator, service, site, &report, trouble.as_ref()).await);
    }
    for group in &resources.groups {
        noted(operator, group::reconcile(operator, service, (group, resources), &report, claims).await);
    }
    for request in report.iter().flat_map(|report| abandoned(report, resources)) {
        let error = ask(service, request.clone()).await.err().map(|obstacle| obstacle.message);
        tracing::warn!(?request, error, "stopping a site or replication whose resource was deleted");
    }
}

/// Logs and counts a failure. The next round retries.
fn noted<T>(operator: &Operator, result: Result<T, ApiError>) -> Option<T> {
    let note = |error: &ApiError| {
        operator.metrics.failed();
        tracing::warn!(%error, "cannot reconcile sites and replications; will retry");
    };
    result.inspect_err(note).ok()
}

/// The requests that stop whatever has no resource.
///
/// A replication is only paused: resources also vanish with their namespace, and starting over would take a full transfer.
fn abandoned(report: &SitesReport, resources: &Resources) -> Vec<ReplicationRequest> {
    let mut requests = Vec::new();
    for spec in report.replications.iter().map(|one| &one.spec) {
        if !spec.paused && resources.groups.iter().all(|one| one.name_any() != spec.name) {
            let change = ReplicationChange::Set { rpo_seconds: None, paused: Some(true) };
            requests.push(ReplicationRequest::Change { name: spec.name.clone(), change });
        }
    }
    for name in report.sites.iter().map(|one| &one.spec.name) {
        if !resources.has_site(name) && report.replications.iter().all(|one| one.spec.site != *name) {
            requests.push(ReplicationRequest::RemoveSite { name: name.clone() });
        }
    }
    requests
}

async fn ask(service: &MetadataClient, request: ReplicationRequest) -> Result<SitesReport, Obstacle> {
    match service.admin(AdminRequest::Replication(request)).await {
        Ok(AdminAnswer::Sites(report)) => Ok(report),
        Ok(_) => Err(Obstacle::new("ClusterUnavailable", "the metadata leader sent an unexpected answer")),
        Err(AdminError::Refused(why)) => Err(Obstacle::new("Refused", why)),
        Err(error) => Err(Obstacle::new("ClusterUnavailable", error)),
    }
}
