//! The status of a Cluster (phase, conditions, message): a pure function of the observed state.

use std::collections::BTreeMap;

use k8s_api::{Cluster, ClusterPhase, ClusterStatus};
use status::stretch::Stretch;
use status::{DiskState, UpState};
use types::ByteSize;
use uuid::Uuid;

use crate::api::{set, set_ready};
use crate::cluster::advice::{about_disks, capacity_warning, larger_disk_files, next_action};
use crate::cluster::maintenance::{self, Maintenance};
use crate::cluster::observe::{PodProblem, Rollout, Waiting};
use crate::cluster::report::{Disk, Report};
use crate::cluster::sets::{Sets, request};
use crate::cluster::{authority, partitions, quorum};

/// The status names at most this many volumes without a resource.
const UNMANAGED_MAX: usize = 20;

/// The condition that is true while a drain has to wait.
pub const DRAIN_WAITING: &str = "DrainWaiting";

/// A problem that the user has to solve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocked {
    /// The reason of the condition `Ready`.
    pub reason: &'static str,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub next: String,
}

/// The observed state of a cluster.
#[derive(Default, Debug)]
pub struct Observed {
    /// A problem that stopped the reconcile.
    pub blocked: Option<Blocked>,
    /// The cluster's id.
    pub id: Option<Uuid>,
    /// The metadata servers.
    pub sets: Sets,
    /// Whether the metadata service has served before.
    pub is_initialized: bool,
    /// The report of the metadata service, if it answers.
    pub report: Option<Report>,
    /// The rollouts of the components, and of the CSI driver.
    pub rollouts: Vec<Rollout>,
    /// Why pods do not run.
    pub problems: Vec<PodProblem>,
    /// The state of node drains, disk drains and the scrub.
    pub maintenance: Maintenance,
    /// Why the metadata is not on enough trusted nodes, or not only there.
    pub untrusted: Option<Blocked>,
    /// Which KMS keys the volumes need, if there is no KMS.
    pub missing_kms: Option<Blocked>,
    /// What the loss of the spot nodes or of a zone would mean; `None` without a report.
    pub risks: Option<Vec<super::risks::Risk>>,
    /// Whether there is any Volume resource.
    pub has_volumes: bool,
    /// Volumes without a Volume resource; `None` if the metadata service did not list the volumes.
    pub unmanaged: Option<Vec<String>>,
    /// The number of erased nodes and the total.
    pub erasing: Option<(i32, i32)>,
    /// Fields that the CRDs of the API server lack.
    pub unknown_fields: Vec<String>,
}

/// Phase, reason, message and next action.
pub struct Assessment {
    phase: ClusterPhase,
    reason: String,
    message: String,
    next: Option<String>,
}

/// Computes the new status. Fields that were not observed keep their previous value.
pub fn of(cluster: &Cluster, observed: &Observed) -> ClusterStatus {
    let before = cluster.status.clone().unwrap_or_default();
    let mut assessment = assess(cluster, observed);
    let disks = observed.report.as_ref().map(|report| &report.disks);
    let sum = |of: fn(&Disk) -> u64| {
        disks.filter(|disks| !disks.is_empty()).map(|disks| ByteSize(disks.iter().map(of).sum()).to_string())
    };
    let (here, all) = nodes(observed);
    let mut conditions = before.conditions;
    let redundancy = redundancy(cluster, all).or(before.redundancy);
    // A claim that has chosen one copy does not decide whether the cluster is ready for the others.
    let has_more_copies =
        here > 0 && redundancy.as_deref().and_then(types::copies).is_some_and(|copies| copies > 1);
    let serves = |report: &Report| {
        report.state != UpState::Failed || (has_more_copies && report.lacks_only_single_copies())
    };
    let is_ready =
        matches!(assessment.phase, ClusterPhase::Ready | ClusterPhase::Degraded | ClusterPhase::Updating)
            && observed.report.as_ref().is_some_and(serves);
    let drains = match &observed.maintenance.drains {
        Some(drains) => drains.clone(),
        None if observed.erasing.is_some() => Vec::new(),
        None => before.drains,
    };
    if let Some(Waiting { why, next }) = update_waiting(observed) {
        assessment.message = format!("{}; the update is waiting, because {why}", assessment.message);
        assessment.next = assessment.next.take().or(next);
        // Not after the next action, which may end in a command that the user will paste.
        if assessment.next.is_some() {
            assessment.message.push_str("; see docs/operate/upgrade.md#what-an-update-waits-for");
        }
    }
    let waiting = maintenance::waiting(&drains);
    // A drain is what the user is watching, but an outage or an invalid spec matters more.
    if is_ready && observed.blocked.is_none() {
        if let Some((message, next)) = waiting.clone() {
            (assessment.message, assessment.next) = (message, Some(next));
        } else if let Some(warning) =
            maintenance::warning(&drains).filter(|_| assessment.phase == ClusterPhase::Ready)
        {
            assessment.message = warning;
        }
    }
    set_ready(&mut conditions, is_ready, assessment.reason, assessment.message.clone());
    if let Some(report) = &observed.report {
        super::bucket::set_conditions(&mut conditions, report.bucket.as_ref());
        super::rollback::set_condition(&mut conditions, report);
    }
    if observed.risks.is_some() || observed.erasing.is_some() {
        super::risks::set_conditions(&mut conditions, observed.risks.as_deref().unwrap_or_default());
    }
    if let Some((message, _)) = waiting {
        set(&mut conditions, DRAIN_WAITING, true, "NotSafeYet".to_owned(), message);
    } else if !drains.is_empty() || conditions.iter().any(|condition| condition.r#type == DRAIN_WAITING) {
        set(
            &mut conditions,
            DRAIN_WAITING,
            false,
            "NoneWaiting".to_owned(),
            "no drain is waiting".to_owned(),
        );
    }
    super::convergence::set_conditions(&mut conditions, assessment.phase, observed);
    ClusterStatus {
        observed_generation: cluster.metadata.generation,
        phase: assessment.phase,
        message: Some(assessment.message),
        next_action: assessment.next,
        cluster_id: observed.id.map(|id| id.to_string()).or(before.cluster_id),
        version: observed.report.as_ref().map(|report| report.version.clone()).or(before.version),
        redundancy,
        metadata: quorum::summary(&observed.sets).or(before.metadata),
        metadata_replicas: match quorum::replicas(cluster, &observed.sets) {
            none if none.is_empty() => before.metadata_replicas,
            replicas => replicas,
        },
        metadata_node: quorum::leader(&observed.sets.main).or(before.metadata_node),
        metadata_partitions: observed
            .report
            .as_ref()
            .map(|report| i64::from(partitions::count(report)))
            .or(before.metadata_partitions),
        node_access: observed.report.as_ref().map_or(before.node_access, Report::access_mode),
        nodes: (all > 0).then(|| format!("{here}/{all}")),
        capacity: sum(|disk| disk.data_bytes),
        used: sum(
            |disk| if disk.is_measured() { disk.data_bytes.saturating_sub(disk.free_bytes) } else { 0 },
        ),
        unmanaged_volumes: match &observed.unmanaged {
            Some(unmanaged) => unmanaged.iter().take(UNMANAGED_MAX).cloned().collect(),
            None if observed.erasing.is_some() => Vec::new(),
            None => before.unmanaged_volumes,
        },
        drains,
        disk_drains: observed.maintenance.disk_drains.clone().unwrap_or(before.disk_drains),
        jobs: observed.report.as_ref().map(maintenance::jobs).unwrap_or_default(),
        conditions,
    }
}

/// Ready storage nodes with a working disk, and the desired number of storage nodes.
fn nodes(observed: &Observed) -> (usize, usize) {
    let wanted = agents(observed).map_or(0, |set| usize::try_from(set.wanted).unwrap_or(0));
    let is_away = |node: &String| agents(observed).is_some_and(|set| set.away.contains(node));
    let mut here = BTreeMap::new();
    let disks = observed.report.iter().flat_map(|report| &report.disks);
    for disk in disks.filter(|disk| !disk.node.as_ref().is_some_and(is_away)) {
        let node: &mut bool = here.entry(&disk.node).or_default();
        *node |= matches!(disk.state, Some(DiskState::Ok | DiskState::Filling));
    }
    (here.into_values().filter(|is_here| *is_here).count(), wanted + missed_nodes(observed).count())
}

/// The storage nodes that are not Ready and may hold data. The cluster does not miss the others.
fn missed_nodes(observed: &Observed) -> impl Iterator<Item = &String> {
    let may_have_data = |node: &&String| match &observed.report {
        Some(report) => {
            report.disks.iter().any(|disk| disk.node.as_ref() == Some(*node))
                && !observed.maintenance.empty_nodes.contains(node)
        }
        None => observed.is_initialized,
    };
    agents(observed).into_iter().flat_map(|set| &set.away).filter(may_have_data)
}

/// What an update waits for.
pub fn update_waiting(observed: &Observed) -> Option<Waiting> {
    observed.report.as_ref()?;
    // The last set is updated first.
    observed
        .sets
        .all()
        .filter_map(quorum::update_waiting)
        .last()
        .or_else(|| observed.sets.update_waiting())
        .or_else(|| observed.rollouts.iter().find_map(|set| set.waiting.clone()))
}

fn agents(observed: &Observed) -> Option<&Rollout> {
    observed.rollouts.iter().find(|set| set.name.ends_with("-agent"))
}

/// The default redundancy: from the spec, that of stretch mode, or else one copy per node up to the maximum. If it falls with the
/// nodes, that concerns only new volumes, which get their copies when nodes return.
fn redundancy(cluster: &Cluster, nodes: usize) -> Option<String> {
    let copies = match cluster.spec.stretch {
        Some(_) => Stretch::COPIES.into(),
        None => nodes.min(::status::growth::COPIES_MAX.into()),
    };
    cluster.spec.redundancy.clone().or_else(|| (copies > 0).then(|| format!("replica:{copies}")))
}

/// Creates an assessment.
pub fn assessment(phase: ClusterPhase, reason: &str, message: String, next: Option<String>) -> Assessment {
    Assessment { phase, reason: reason.to_owned(), message, next }
}

/// Reports the most severe problem.
fn assess(cluster: &Cluster, observed: &Observed) -> Assessment {
    if let Some(blocked) = &observed.blocked {
        // A running cluster continues to serve with its previous configuration.
        let is_running = observed.report.is_some() || blocked.reason == authority::MISSING;
        let phase = if is_running { ClusterPhase::Degraded } else { ClusterPhase::Pending };
        return assessment(phase, blocked.reason, blocked.message.clone(), Some(blocked.next.clone()));
    }
    if let Some((done, all)) = observed.erasing {
        return match done == all && all > 0 {
            true => assessment(
                ClusterPhase::Erased,
                "Erased",
                "all data has been erased".to_owned(),
                Some("uninstall Holdfast, or remove spec.erase to create a new cluster".to_owned()),
            ),
            false => {
                assessment(ClusterPhase::Erasing, "Erasing", format!("erased {done} of {all} nodes"), None)
            }
        };
    }
    let problem = observed.problems.first();
    let text = |problem: &PodProblem| {
        let node = problem.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        format!("{}{node}: {}: {}", problem.of, problem.reason, problem.message)
    };
    let next = problem.map(|problem| next_action(problem, cluster));
    let Some(report) = &observed.report else {
        if let Some(lost) = quorum::lost(&observed.sets.main) {
            return lost;
        }
        let phase = if observed.is_initialized { ClusterPhase::Degraded } else { ClusterPhase::Creating };
        let message = problem.map_or_else(
            || match observed.is_initialized {
                true => {
                    "the metadata service is unavailable; file operations block until it is back".to_owned()
                }
                false => "the metadata service is starting".to_owned(),
            },
            text,
        );
        // A replica on an untrusted node cannot replace a lost or expired certificate, which its pod's state does not show.
        if let Some(untrusted) = observed.untrusted.as_ref().filter(|_| observed.is_initialized) {
            let message = format!("{message}; {}", untrusted.message);
            return assessment(phase, "MetadataAway", message, next.or(Some(untrusted.next.clone())));
        }
        return assessment(phase, "MetadataAway", message, next);
    };
    if let Some(volatile) = new_in_memory(cluster, observed, report) {
        return volatile;
    }
    if let Some(unavailable) = partitions::unavailable(report) {
        return observed.sets.further.iter().find_map(quorum::lost).unwrap_or(unavailable);
    }
    if report.state == UpState::Failed {
        let why = report.why.as_deref().unwrap_or("the cluster has failed");
        let cause = problem.map(|problem| format!("; {}", text(problem))).unwrap_or_default();
        let restore =
            || "bring back the unavailable nodes or disks; see docs/operate/nodes-and-disks.md".to_owned();
        let message = format!("data is unavailable: {why}{cause}");
        return assessment(
            ClusterPhase::Degraded,
            "DataUnavailable",
            message,
            Some(next.unwrap_or_else(restore)),
        );
    }
    if let Some(down) =
        report.problems.iter().find(|problem| problem.code == ::status::problem::Code::ZoneDown)
    {
        return assessment(ClusterPhase::Degraded, "ZoneDown", down.message.clone(), None);
    }
    if let Some(degraded) = observed.sets.all().find_map(quorum::degraded) {
        return degraded;
    }
    let (here, all) = nodes(observed);
    if let Some(problem) = problem {
        let phase = if here > 0 { ClusterPhase::Degraded } else { ClusterPhase::Creating };
        return assessment(phase, &problem.reason, text(problem), next);
    }
    if here == 0 {
        let starting = || "the storage nodes are starting".to_owned();
        let message = report.why.clone().unwrap_or_else(starting);
        return assessment(ClusterPhase::Creating, "NoDisk", message, about_disks(report, cluster));
    }
    assess_serving(cluster, observed, report, (here, all))
}

/// A new cluster whose metadata is on disks can start, although its other nodes store data in memory.
fn new_in_memory(cluster: &Cluster, observed: &Observed, report: &Report) -> Option<Assessment> {
    const REASON: &str = "VolatileStorage";
    let problem = report.problems.iter().find(|one| one.code == ::status::problem::Code::VolatileStorage)?;
    let mut conditions = cluster.status.as_ref().map(|status| status.conditions.clone()).unwrap_or_default();
    super::rollback::set_condition(&mut conditions, report);
    // Having been Ready proves nothing: a new node's disk can arrive before the report about its filesystem.
    let has_history = observed.has_volumes || super::rollback::was_upgraded(&conditions);
    let is_new = !has_history || conditions.iter().any(|condition| condition.reason == REASON);
    let next = "mount a disk at spec.dataDir on these nodes, or set the chart value cluster.allowVolatile=true for a trial";
    is_new.then(|| assessment(ClusterPhase::Pending, REASON, problem.message.clone(), Some(next.to_owned())))
}

/// Assesses a cluster whose metadata service and disks are working.
fn assess_serving(
    cluster: &Cluster,
    observed: &Observed,
    report: &Report,
    (here, all): (usize, usize),
) -> Assessment {
    if report.state != UpState::Ready {
        let why = report.why.clone().unwrap_or_else(|| format!("the cluster is {}", report.state));
        return assessment(ClusterPhase::Degraded, "NotReady", why, None);
    }
    if let Some(waiting) = observed.rollouts.iter().find(|set| !set.is_done()) {
        let phase = if observed.is_initialized { ClusterPhase::Updating } else { ClusterPhase::Creating };
        let message = format!(
            "{}: {} of {} pods are updated and ready",
            waiting.name,
            waiting.updated.min(waiting.ready),
            waiting.wanted
        );
        return assessment(phase, "Updating", message, None);
    }
    if let Some(changing) = observed.sets.all().find_map(quorum::resizing) {
        return changing;
    }
    // Disk files that should be enlarged are reported with the free space.
    let larger = larger_disk_files(report);
    if let Some(why) = report.why.as_ref().filter(|_| larger.is_none() || report.problems.len() > 1) {
        return assessment(ClusterPhase::Degraded, "Attention", why.clone(), about_disks(report, cluster));
    }
    if report.data.at_risk || report.data.slots_filling > 0 {
        let message = "some data is under-replicated and is being rebuilt".to_owned();
        return assessment(ClusterPhase::Degraded, "Copying", message, None);
    }
    if let Some(node) = missed_nodes(observed).next() {
        let message = format!("storage node {node} is NotReady; {here} of {all} storage nodes are available");
        let next = format!("restart {node}, or run `kubectl delete node {node}` if it will not return");
        return assessment(ClusterPhase::Degraded, "NodeAway", message, Some(next));
    }
    if here < all {
        let message = format!("{here} of {all} storage nodes are available");
        return assessment(ClusterPhase::Degraded, "NodeAway", message, None);
    }
    if let Some(copies) = cluster.spec.redundancy.as_deref().and_then(types::copies)
        && usize::from(copies) > all
    {
        let phase = if observed.has_volumes { ClusterPhase::Degraded } else { ClusterPhase::Pending };
        let message = format!(
            "spec.redundancy requires {copies} copies on separate nodes, but there are {all} storage \
             nodes; only volumes with a lower redundancy can be created"
        );
        let next = format!("add nodes, or set spec.redundancy to replica:{all} or lower");
        return assessment(phase, "TooFewNodes", message, Some(next));
    }
    if let Some(Blocked { reason, message, next }) =
        observed.missing_kms.clone().or_else(|| observed.untrusted.clone())
    {
        return assessment(ClusterPhase::Degraded, reason, message, Some(next));
    }
    // With several sets, the size is fixed for another reason.
    if let Some(too_few_nodes) =
        quorum::too_few_nodes(cluster, &observed.sets.main).filter(|_| observed.sets.further.is_empty())
    {
        return too_few_nodes;
    }
    if let Some((message, is_full)) = capacity_warning(report) {
        let (phase, reason) =
            if is_full { (ClusterPhase::Degraded, "Full") } else { (ClusterPhase::Ready, "NearFull") };
        let next = larger.map_or("add nodes or disks, or delete unneeded data".to_owned(), |(_, next)| next);
        return assessment(phase, reason, message, Some(next));
    }
    if !observed.unknown_fields.is_empty() {
        let message = format!(
            "the installed Holdfast CRDs are outdated and lack these fields: {}",
            ::status::text::listed(&observed.unknown_fields)
        );
        let next = "kubectl apply --server-side --force-conflicts --filename manifests/crds.yaml".to_owned();
        return assessment(ClusterPhase::Degraded, "OldDefinitions", message, Some(next));
    }
    if let Some(Blocked { reason, message, next }) = observed.maintenance.problem.clone() {
        return assessment(ClusterPhase::Degraded, reason, message, Some(next));
    }
    if let Some(growing) = partitions::growing(cluster, report).or_else(|| request::progress(&observed.sets))
    {
        return growing;
    }
    if let Some(wait) = report.enforcement_obstacle() {
        let message =
            format!("any node can open any volume: node access is only audited until {}", wait.until());
        let next = "run `kubectl holdfast doctor` and remove the cause, or set the chart value cluster.nodeAccess.mode; \
                    see docs/operate/node-access.md";
        return assessment(ClusterPhase::Degraded, "AccessNotEnforced", message, Some(next.to_owned()));
    }
    if let Some(asked) = cluster.spec.erase.as_ref().filter(|asked| !asked.is_empty()) {
        let message = format!(
            "serving; spec.erase is {asked:?}, which does not match status.clusterID, so nothing is \
             erased"
        );
        let next =
            "remove spec.erase, or set it to status.clusterID to erase all data permanently".to_owned();
        return assessment(ClusterPhase::Ready, "NotConfirmed", message, Some(next));
    }
    if let Some((message, next)) = larger {
        return assessment(ClusterPhase::Ready, "NearFull", message, Some(next));
    }
    let mut message = quorum::serving(&observed.sets);
    if let Some(survival) = &report.placement.survival {
        message.extend(survival.is_limited_by_metadata().then(|| format!("; fault tolerance: {survival}")));
        message.extend(survival.crowded_zone.as_ref().map(|zone| format!("; {zone}")));
    }
    assessment(ClusterPhase::Ready, "Serving", message, None)
}

#[cfg(test)]
#[path = "status_tests.rs"]
mod tests;
