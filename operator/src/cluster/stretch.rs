//! Applies `spec.stretch`: the zones of the metadata replicas and of the agents, and the setting of the metadata leader.

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use status::admin::{AdminRequest, NodeState};
use status::stretch::{Stretch, StretchChange};
use status::text::listed;

use crate::cluster::build::{Component, pod_options};
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes::{HOSTNAME, ZONE};
use crate::cluster::report::Report;
use crate::cluster::status::Blocked;
use crate::cluster::validate;
use crate::metadata_client::MetadataClient;
use crate::settings::Settings;

/// The zones in the spec. The API server admits no spec with another number of data centers.
fn setting(cluster: &Cluster) -> Option<Stretch> {
    let spec = cluster.spec.stretch.as_ref()?;
    Some(Stretch { zones: spec.zones.clone().try_into().ok()?, witness_zone: spec.witness_zone.clone() })
}

fn zone_of(node: &Node) -> &str {
    node.labels().get(ZONE).map_or("", String::as_str)
}

/// Whether the zone of a node may have an agent.
pub fn may_store(cluster: &Cluster, node: &Node) -> bool {
    cluster.spec.stretch.as_ref().is_none_or(|stretch| stretch.zones.iter().any(|zone| zone == zone_of(node)))
}

/// The names of the nodes in each data center; none without stretch mode.
pub fn data_centers(cluster: &Cluster, nodes: &[Node]) -> Vec<BTreeSet<String>> {
    let names = |zone: &String| {
        nodes.iter().filter(|node| zone_of(node) == zone).map(ResourceExt::name_any).collect()
    };
    cluster.spec.stretch.iter().flat_map(|stretch| &stretch.zones).map(names).collect()
}

/// The zone of each node, by its hostname.
pub fn zones_by_hostname(nodes: &[Node]) -> BTreeMap<String, String> {
    nodes
        .iter()
        .filter_map(|node| Some((node.labels().get(HOSTNAME)?.clone(), zone_of(node).to_owned())))
        .collect()
}

impl ReplicaVolumes {
    /// How many of the replicas that `counts` accepts are in a zone. One whose Node is deleted is in none.
    fn count_in(&self, zone: &str, counts: impl Fn(usize) -> bool) -> usize {
        let zones = self
            .all
            .iter()
            .filter(|(number, _)| counts(**number))
            .filter_map(|(_, pv)| self.zones.get(&pv.node));
        zones.filter(|other| *other == zone).count()
    }

    /// The candidates to which a replica may go, best first. In stretch mode, those are in the zones that lack a replica without it. So a
    /// replica of a complete layout stays in its zone, even while that is down.
    pub fn candidates_for<'a>(
        &self,
        cluster: &Cluster,
        number: usize,
        candidates: &[&'a Node],
    ) -> Vec<&'a Node> {
        let ranked = self.best_first(number, candidates);
        let Some(stretch) = setting(cluster) else { return ranked };
        let lacks = |zone: &str| self.count_in(zone, |other| other != number) < stretch.replicas_in(zone);
        ranked.into_iter().filter(|node| lacks(zone_of(node))).collect()
    }

    /// Whether stretch mode has no place for a replica in its zone, because those with lower numbers fill it.
    pub fn is_misplaced(&self, cluster: &Cluster, number: usize) -> bool {
        let zone = self.all.get(&number).and_then(|pv| self.zones.get(&pv.node));
        setting(cluster).zip(zone).is_some_and(|(stretch, zone)| {
            self.count_in(zone, |other| other < number) >= stretch.replicas_in(zone)
        })
    }
}

/// What [`check`] looks at.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    /// All nodes.
    pub nodes: &'a [Node],
    /// The nodes that can host a replica.
    pub candidates: &'a [&'a Node],
    /// Where the replicas are.
    pub pvs: &'a ReplicaVolumes,
    /// The operator's settings.
    pub settings: &'a Settings,
}

fn blocked(message: String, next: &str) -> Blocked {
    Blocked { reason: "StretchRefused", message, next: next.to_owned() }
}

/// Rejects a `spec.stretch` that the nodes cannot satisfy, before an agent stops or a replica moves. Zones that are in force are not
/// checked, because one of them may be down. Without a report, an existing cluster's may be.
pub fn check(cluster: &Cluster, around: Surroundings<'_>, report: Option<&Report>) -> Option<Blocked> {
    let (stretch, Surroundings { nodes, candidates, pvs, settings }) = (setting(cluster)?, around);
    if let Err(problem) = stretch.validate() {
        return Some(blocked(problem.message, "correct spec.stretch"));
    }
    let replicas = cluster.spec.metadata.as_ref().and_then(|metadata| metadata.replicas);
    if let Some(replicas) = replicas.filter(|replicas| *replicas != Stretch::REPLICAS as i64) {
        let message =
            format!("spec.stretch needs five metadata replicas, but spec.metadata.replicas is {replicas}");
        return Some(blocked(message, "remove spec.metadata.replicas"));
    }
    if pvs.set_size.is_some() {
        let message = "spec.stretch cannot be combined with several sets of metadata servers".to_owned();
        return Some(blocked(
            message,
            "remove spec.stretch and spec.metadata.servers, wait until the cluster is Ready, and set spec.stretch again",
        ));
    }
    if report.map_or(pvs.initialized, |report| in_force(report).as_ref() == Some(&stretch)) {
        return None;
    }
    let selector = pod_options(&cluster.spec, Component::Agent).selector.cloned().unwrap_or_default();
    for zone in stretch.all_zones() {
        let is_free = |node: &Node| {
            node.labels().get(HOSTNAME).is_some_and(|name| !pvs.nodes().contains(name.as_str()))
        };
        let free = candidates.iter().filter(|node| zone_of(node) == zone && is_free(node)).count();
        let storage =
            nodes.iter().filter(|node| zone_of(node) == zone && validate::fits(node, &selector, settings));
        let copies = if stretch.is_data_zone(zone) { Stretch::COPIES_PER_ZONE } else { 0 };
        let needs = [
            ("metadata replicas", stretch.replicas_in(zone), free + pvs.count_in(zone, |_| true)),
            ("agents", copies, storage.count()),
        ];
        if let Some((what, needed, there)) = needs.into_iter().find(|(_, needed, there)| there < needed) {
            let message = format!(
                "spec.stretch needs {needed} of the nodes with the label {ZONE}={zone} to run {what}, but {there} can"
            );
            return Some(blocked(
                message,
                "add or label nodes, or correct spec.stretch or the node selectors",
            ));
        }
    }
    let is_outside =
        |name: &String| nodes.iter().any(|node| node.name_any() == *name && !may_store(cluster, node));
    let with_data =
        report?.placement.nodes.iter().filter(|node| node.has_data && node.state != NodeState::Removed);
    let outside: Vec<&String> = with_data.map(|node| &node.name).filter(|name| is_outside(name)).collect();
    (!outside.is_empty()).then(|| {
        let message =
            format!("spec.stretch would stop the agents of nodes that store data ({})", listed(outside));
        blocked(
            message,
            "empty their disks with spec.storage.drain, or label them with one of the two data centers",
        )
    })
}

fn in_force(report: &Report) -> Option<Stretch> {
    report.placement.stretch.as_ref().map(|stretch| stretch.setting())
}

/// The change that makes the leader's setting that of the spec.
fn change(cluster: &Cluster, report: &Report) -> Option<StretchChange> {
    match (setting(cluster), in_force(report)) {
        (Some(wanted), now) if now.as_ref() != Some(&wanted) => Some(StretchChange::On(wanted)),
        (None, Some(_)) if cluster.spec.stretch.is_none() => Some(StretchChange::Off),
        _ => None,
    }
}

/// Turns stretch mode on or off. The leader refuses until the replicas and agents are in place, and the problem says what it lacks.
pub async fn sync(cluster: &Cluster, report: &Report, service: &MetadataClient) -> Option<Blocked> {
    let change = Some(change(cluster, report)?);
    let error = service.admin(AdminRequest::Stretch { change }).await.err()?;
    let next = "wait while replicas move and agents start; otherwise resolve the problem in the message";
    Some(blocked(format!("spec.stretch is not in force yet: {error}"), next))
}

#[cfg(test)]
#[path = "stretch_tests.rs"]
mod tests;
