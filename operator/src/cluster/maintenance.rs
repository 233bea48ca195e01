//! The part of a reconcile that deals with node drains, disk drains, the scrub, partitions and sets, and its entries in the status.

use std::sync::Arc;

use k8s_api::{Cluster, DiskDrainStatus, DrainStatus, JobStatus, Volume};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::jiff::Timestamp;
use kube::Resource;
use status::admin::{JobReport, NodeState};

use crate::cluster::departure::ALLOW_DRAIN;
use crate::cluster::drains::{self, Data, Decision, Host};
use crate::cluster::guards::Guards;
use crate::cluster::report::Report;
use crate::cluster::sets::{Sets, request};
use crate::cluster::status::Blocked;
use crate::cluster::storage_nodes::{self, Listing};
use crate::cluster::{apply_owned, build, disk_drains, local_volumes, marks, partitions, scrub, stretch};
use crate::metadata_client::MetadataClient;
use crate::{Operator, events, progress};

/// The outcome, for the status.
#[derive(Default, Debug)]
pub struct Maintenance {
    /// `None` if the reconcile did not get this far.
    pub drains: Option<Vec<DrainStatus>>,
    /// `None` if the leader did not list the disks.
    pub disk_drains: Option<Vec<DiskDrainStatus>>,
    /// The storage nodes that the leader lists as having no data.
    pub empty_nodes: Vec<String>,
    /// Something that could not be applied.
    pub problem: Option<Blocked>,
    /// Whether the next reconcile should follow soon, although the cluster is healthy.
    pub is_unsettled: bool,
}

/// What the reconcile has observed so far.
pub struct Inputs<'a> {
    /// The resource being reconciled.
    pub cluster: &'a Cluster,
    /// All nodes.
    pub nodes: &'a [Node],
    /// The same nodes, with their guards.
    pub hosts: &'a [Host],
    /// The guard pods.
    pub guards: &'a Guards,
    /// All Volume resources.
    pub volumes: &'a [Arc<Volume>],
    /// The leader's status report.
    pub report: Option<&'a Report>,
    /// Host and port of each metadata server, by pod ordinal.
    pub addresses: &'a [String],
    /// Whether all other pods run the current image.
    pub is_rolled_out: bool,
}

/// Talks to the metadata leader and updates the guards. No failure here stops the reconcile, so none blocks an upgrade.
pub async fn run(
    inputs: Inputs<'_>,
    sets: &mut Sets,
    service: &MetadataClient,
    operator: &Operator,
) -> Maintenance {
    let Inputs { cluster, nodes, hosts, guards, volumes, report, addresses, is_rolled_out } = inputs;
    let listing = match report {
        Some(_) => storage_nodes::sync(service, nodes, operator).await,
        None => Listing::Unavailable,
    };
    let pvs = operator.caches.persistent_volumes.cached();
    // Before the first start of the metadata service there is nothing to lose.
    let (decision, budget) = if operator.settings.drain_protection && sets.main.is_initialized {
        let data = Data { listing: &listing, report, volumes, pvs: pvs.as_deref() };
        let decision = drains::decide(hosts, data, sets, Timestamp::now());
        let budget = build::guarded_metadata_budget(cluster, &decision.evictable);
        (decision, budget)
    } else {
        (Decision::default(), build::disruption_budget(cluster))
    };
    // First, because an allowed drain may evict this operator.
    announce(cluster, &decision.drains, volumes, pvs.as_deref().unwrap_or_default(), operator).await;
    let budget = apply_owned(operator, cluster, budget).await.map(drop);
    let applied = budget.and(guards.apply(cluster, &decision, is_rolled_out, operator).await);

    let mut outcome = Maintenance::default();
    if let Err(error) = applied
        && operator.settings.drain_protection
    {
        tracing::warn!(%error, "cannot update the drain protection; will retry");
        outcome.is_unsettled = true;
        outcome.problem = error.is_refusal().then(|| Blocked {
            reason: "Unguarded",
            message: format!("a drain may not wait for the data: {error}"),
            next: "resolve the problem in the message, and drain no node until then".to_owned(),
        });
    }
    outcome.is_unsettled |= decision.guards.iter().any(|(node, _)| guards.of(node).is_none());
    outcome.drains = Some(decision.drains);
    let Some(report) = report else { return outcome };
    let marks = marks::for_data(cluster, nodes, &operator.settings);
    outcome.is_unsettled |= !marks::sync(marks, &report.placement.marked_nodes, service).await;
    match &listing {
        Listing::Nodes(known) => {
            let (disks, problem) = disk_drains::sync(cluster, known, &report.placement, service).await;
            let is_deleted = |name: &str| hosts.iter().all(|host| host.name != name);
            outcome.is_unsettled |= disks.iter().any(|disk| !disk.drained)
                || known.iter().any(|node| node.state != NodeState::Removed && is_deleted(&node.name));
            outcome.disk_drains = Some(disks);
            outcome.empty_nodes =
                known.iter().filter(|node| !node.has_data).map(|node| node.name.clone()).collect();
            outcome.problem = outcome.problem.or(problem);
        }
        Listing::Refused(why) if !disk_drains::requested(cluster).is_empty() => {
            outcome.problem = outcome.problem.or_else(|| Some(disk_drains::not_applied(why)));
        }
        // The leader should learn the zones soon after it starts to accept them.
        Listing::Refused(_) | Listing::Unavailable => outcome.is_unsettled = true,
    }
    outcome.problem = outcome.problem.or(stretch::sync(cluster, report, service).await);
    if let Some(wanted) = &cluster.spec.scrub {
        outcome.problem = outcome.problem.or(scrub::sync(wanted, service).await);
    }
    outcome.problem =
        outcome.problem.or(partitions::sync(cluster, report, &sets.main, is_rolled_out, service).await);
    outcome.problem = outcome.problem.or(request::sync(cluster, sets, addresses, service).await);
    outcome
}

/// Creates an Event for each drain that has begun to wait or has been allowed, also for the claims whose only copy is on its node.
async fn announce(
    cluster: &Cluster,
    drains: &[DrainStatus],
    volumes: &[Arc<Volume>],
    pvs: &[Arc<PersistentVolume>],
    operator: &Operator,
) {
    let before = cluster.status.as_ref().map_or(&[][..], |status| &status.drains);
    for drain in drains {
        if before.iter().any(|old| old.node == drain.node && old.allowed == drain.allowed) {
            continue;
        }
        let (client, object, message) = (&operator.client, cluster.object_ref(&()), describe(drain));
        tracing::info!("{message}");
        match (drain.allowed, &drain.message) {
            (false, _) => events::inform(client, object, "DrainWaiting", message).await,
            (true, None) => events::inform(client, object, "DrainAllowed", message).await,
            (true, Some(_)) => events::warn(client, object, "DrainUnsafe", message).await,
        }
        // The Cluster's message names the claims of other namespaces.
        let (reason, outcome) = match drain.allowed {
            true => ("DrainUnsafe", "the data is unavailable while it is down, and lost if it is removed"),
            false => (
                "DrainWaiting",
                "the drain waits until the claim is moved or deleted, or an administrator allows it",
            ),
        };
        for claim in local_volumes::claims(&drain.node, volumes, pvs) {
            let message = format!(
                "node {} has the only copy of this claim and is being drained; {outcome}",
                drain.node
            );
            events::warn(client, claim, reason, message).await;
        }
    }
}

fn describe(drain: &DrainStatus) -> String {
    let node = &drain.node;
    match (drain.allowed, drain.message.as_deref()) {
        (false, why) => format!("the drain of {node} is waiting: {}", why.unwrap_or_default()),
        (true, None) => format!("{node} can be rebooted or removed"),
        (true, Some(warning)) => format!("the drain of {node} is allowed with a warning: {warning}"),
    }
}

/// The status message and the next action while drains wait.
pub fn waiting(drains: &[DrainStatus]) -> Option<(String, String)> {
    let mut waiting = drains.iter().filter(|drain| !drain.allowed);
    let first = waiting.next()?;
    let more = match waiting.count() {
        0 => String::new(),
        more => format!(" (and {more} more in status.drains)"),
    };
    let next = format!(
        "wait; if nothing progresses, add a node or uncordon one. To accept the risk of data loss: kubectl \
         annotate --overwrite node {} {ALLOW_DRAIN}=true",
        first.node
    );
    Some((describe(first) + &more, next))
}

/// The status message about a drain that was allowed with a warning.
pub fn warning(drains: &[DrainStatus]) -> Option<String> {
    drains.iter().find(|drain| drain.allowed && drain.message.is_some()).map(describe)
}

/// The active jobs, for the status.
pub fn jobs(report: &Report) -> Vec<JobStatus> {
    let status = |job: &JobReport| JobStatus {
        id: i64::try_from(job.id).unwrap_or(i64::MAX),
        kind: job.kind.to_string(),
        target: (!job.target.is_empty()).then(|| job.target.clone()),
        state: job.state.to_string(),
        progress: progress::of(job),
        message: job.message.clone(),
    };
    report.placement.jobs.iter().filter(|job| job.state.is_active()).map(status).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_api::{Cluster, DrainStatus};
    use serde_json::{from_value, json};

    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_claim_is_told_that_the_node_of_its_only_copy_is_drained() {
        let (api, operator) = MockApi::start().await;
        let status = json!({"locality": "strict", "node": "a", "volumeHandle": "h"});
        let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": "1Gi"}, "status": status});
        let spec = json!({"csi": {"driver": crate::DRIVER, "volumeHandle": "h"}, "claimRef": {"namespace": "apps", "name": "db"}});
        let pv = json!({"metadata": {"name": "pv"}, "spec": spec, "status": {"phase": "Bound"}});
        let volumes = [Arc::new(from_value(volume).expect("a Volume"))];
        let pvs = [Arc::new(from_value(pv).expect("a PersistentVolume"))];
        let drains = ["a", "b"].map(|node| DrainStatus { node: node.into(), ..DrainStatus::default() });
        super::announce(&Cluster::new("hf", Default::default()), &drains, &volumes, &pvs, &operator).await;
        let told: Vec<_> =
            api.changes().iter().map(|event| event.body["involvedObject"]["name"].clone()).collect();
        assert_eq!(told, ["hf", "db", "hf"]);
    }
}
