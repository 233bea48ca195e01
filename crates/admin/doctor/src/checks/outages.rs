//! What is down: zones, nodes, processes and disks. Each unavailable disk belongs to exactly one outage, the widest that fits.

use std::collections::{BTreeMap, BTreeSet};

use status::members::{Member, MemberRole, SILENT_SECONDS};
use status::overview::Node;
use status::stretch::{StretchReport, ZoneReport};
use status::{DiskReport, DiskState, ReplicaReport, ReplicaState};

use super::data::is_unavailable;
use super::metadata::node_of;
use crate::Facts;

/// The extent of an outage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope<'a> {
    /// All storage nodes of this zone.
    Zone(&'a str),
    /// All that the leader knows of this node; or Kubernetes reports it as NotReady.
    Node(&'a str),
    /// Some processes of this node, while others answer.
    Processes(&'a str),
    /// A metadata replica whose node is not known.
    Replica,
    /// A disk that hangs or has failed, or the disks that a running process lacks.
    Disks,
}

/// Parts that are down for one reason.
pub(super) struct Outage<'a> {
    pub(super) scope: Scope<'a>,
    /// The nodes on which processes are down.
    pub(super) nodes: Vec<&'a str>,
    /// The roles of those processes.
    pub(super) roles: Vec<MemberRole>,
    pub(super) disks: Vec<&'a DiskReport>,
    pub(super) replicas: Vec<&'a ReplicaReport>,
    /// For how long all of those processes have been silent, if the leader remembers any.
    pub(super) seconds: Option<u64>,
}

impl<'a> Outage<'a> {
    fn new(scope: Scope<'a>) -> Outage<'a> {
        let (nodes, roles, disks, replicas) = Default::default();
        Outage { scope, nodes, roles, disks, replicas, seconds: None }
    }

    fn absorb(&mut self, other: Outage<'a>) {
        self.nodes.extend(other.nodes);
        self.roles.extend(other.roles);
        self.disks.extend(other.disks);
        self.replicas.extend(other.replicas);
        self.seconds = self.seconds.into_iter().chain(other.seconds).min();
    }
}

/// All outages.
pub(super) fn all<'a>(facts: &Facts<'a>) -> Vec<Outage<'a>> {
    let mut outages = of_nodes(facts);
    for replica in away_replicas(facts).filter(|replica| node_of(facts, replica).is_none()) {
        outages.push(Outage { replicas: vec![replica], ..Outage::new(Scope::Replica) });
    }
    for zone in down_zones(facts, &outages) {
        let mut whole = Outage::new(Scope::Zone(zone));
        let is_inside =
            |one: &mut Outage<'_>| one.nodes.iter().any(|node| zone_of(facts, node) == Some(zone));
        outages.extract_if(.., is_inside).for_each(|one| whole.absorb(one));
        if whole.nodes.is_empty() {
            continue;
        }
        let seconds = whole.seconds;
        let is_probably_inside = |one: &mut Outage<'_>| is_in_zone_too(facts, one, zone, seconds);
        outages.extract_if(.., is_probably_inside).for_each(|one| whole.absorb(one));
        outages.push(whole);
    }
    let covered: BTreeSet<_> = outages.iter().flat_map(|one| &one.disks).map(|disk| disk.uuid).collect();
    let disks = facts.overview.report.iter().flat_map(|report| &report.disks).filter(is_unavailable);
    let mut missing = BTreeMap::<_, Vec<&DiskReport>>::new();
    for disk in disks.filter(|disk| !covered.contains(&disk.uuid)) {
        match is_missing(disk) {
            true => missing.entry(&disk.node).or_default().push(disk),
            false => outages.push(Outage { disks: vec![disk], ..Outage::new(Scope::Disks) }),
        }
    }
    outages.extend(missing.into_values().map(|disks| Outage { disks, ..Outage::new(Scope::Disks) }));
    outages
}

/// The nodes whose disks are away because their agents are.
pub(super) fn without_agent<'a>(facts: &Facts<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    of_nodes(facts).into_iter().filter(|one| !one.disks.is_empty()).flat_map(|one| one.nodes)
}

/// The state of stretch mode, if it is on.
pub(super) fn stretch<'a>(facts: &Facts<'a>) -> Option<&'a StretchReport> {
    facts.leader()?.placement.as_ref()?.stretch.as_deref()
}

/// The zone of a storage node, if it has one.
pub(super) fn zone_of<'a>(facts: &Facts<'a>, node: &str) -> Option<&'a str> {
    let nodes = &facts.leader()?.placement.as_ref()?.nodes;
    nodes.iter().find(|one| one.name == node).map(|one| one.zone.as_str()).filter(|zone| !zone.is_empty())
}

/// Whether a disk is away without a sign that it is broken.
pub(super) fn is_missing(disk: &DiskReport) -> bool {
    disk.state == DiskState::Away && !disk.hung
}

/// The replicas that do not answer. A hung disk is a cause of its own.
fn away_replicas<'a>(facts: &Facts<'a>) -> impl Iterator<Item = &'a ReplicaReport> + use<'a> {
    let replicas = facts.metadata().into_iter().flat_map(|metadata| &metadata.replicas);
    replicas.filter(|replica| replica.state == ReplicaState::Away && !replica.has_hung_disk())
}

/// What the leader and Kubernetes know of a node.
#[derive(Default)]
struct Machine<'a> {
    members: &'a [Member],
    disks: Vec<&'a DiskReport>,
    away_replicas: Vec<&'a ReplicaReport>,
    is_not_ready: bool,
}

fn of_nodes<'a>(facts: &Facts<'a>) -> Vec<Outage<'a>> {
    let mut machines = BTreeMap::<&'a str, Machine<'a>>::new();
    for Node { name, members, .. } in &facts.overview.nodes {
        machines.entry(name).or_default().members = members;
    }
    for disk in facts.leader().into_iter().flat_map(|report| &report.disks) {
        if let Some(node) = &disk.node {
            machines.entry(node).or_default().disks.push(disk);
        }
    }
    for replica in away_replicas(facts) {
        if let Some(node) = node_of(facts, replica) {
            machines.entry(node).or_default().away_replicas.push(replica);
        }
    }
    if let Some(kubernetes) = facts.kubernetes {
        for pod in kubernetes.pods.iter().flatten().filter(|pod| kubernetes.is_down(&pod.node)) {
            machines.entry(&pod.node).or_default().is_not_ready = true;
        }
    }
    machines.into_iter().filter_map(|(name, machine)| of_node(facts, name, machine)).collect()
}

fn of_node<'a>(facts: &Facts<'a>, name: &'a str, machine: Machine<'a>) -> Option<Outage<'a>> {
    let Machine { members, mut disks, away_replicas: replicas, is_not_ready } = machine;
    let is_heard = |role| members.iter().any(|member| member.role == role && !member.silent);
    let is_silent = |role| !is_heard(role) && members.iter().any(|member| member.role == role);
    let is_whole = is_not_ready || members.iter().all(|member| member.silent);
    // Disks and replicas are missed a few seconds before their processes count as silent.
    let may_lack_agent = !is_heard(MemberRole::Agent) || !replicas.is_empty() || is_not_ready;
    let lacks_agent = may_lack_agent
        && disks.iter().all(is_unavailable)
        && disks.iter().any(|disk| is_missing(disk) || (disk.hung && is_silent(MemberRole::Agent)));
    disks.retain(|disk| lacks_agent && disk.state == DiskState::Away);
    let roles = [
        (MemberRole::Metadata, !replicas.is_empty()),
        (MemberRole::Agent, lacks_agent),
        // A client without mounts may have been stopped on purpose.
        (MemberRole::Client, is_silent(MemberRole::Client) && !facts.claims_on(name).is_empty()),
        (MemberRole::Replicator, is_whole && is_silent(MemberRole::Replicator)),
    ];
    let roles: Vec<MemberRole> =
        roles.into_iter().filter_map(|(role, is_down)| is_down.then_some(role)).collect();
    let silent = members.iter().filter(|member| member.silent && roles.contains(&member.role));
    let seconds = silent.map(|member| member.age_seconds).min();
    let scope = if is_whole { Scope::Node(name) } else { Scope::Processes(name) };
    (is_not_ready || !roles.is_empty()).then(|| Outage {
        scope,
        nodes: vec![name],
        roles,
        disks,
        replicas,
        seconds,
    })
}

/// The zones in which all storage nodes are down, while the cluster has others. One node is named as a node.
fn down_zones<'a>(facts: &Facts<'a>, outages: &[Outage<'a>]) -> Vec<&'a str> {
    if let Some(stretch) = stretch(facts) {
        return stretch.zones.iter().filter(|zone| zone.is_down()).map(|zone| zone.name.as_str()).collect();
    }
    let down: BTreeSet<&str> = outages
        .iter()
        .filter(|one| !one.disks.is_empty())
        .flat_map(|one| one.nodes.iter().copied())
        .collect();
    let placement = facts.leader().and_then(|report| report.placement.as_ref());
    let mut zones = BTreeMap::<&'a str, Vec<bool>>::new();
    for node in placement.into_iter().flat_map(|placement| &placement.nodes) {
        zones.entry(&node.zone).or_default().push(down.contains(node.name.as_str()));
    }
    let is_any_up = zones.values().flatten().any(|is_down| !is_down);
    zones.retain(|zone, nodes| is_any_up && !zone.is_empty() && nodes.len() > 1 && !nodes.contains(&false));
    zones.into_keys().collect()
}

/// Whether an outage without a known zone is part of that of `zone`, which has been silent for `seconds`.
fn is_in_zone_too(facts: &Facts<'_>, outage: &Outage<'_>, zone: &str, seconds: Option<u64>) -> bool {
    if outage.nodes.iter().any(|node| zone_of(facts, node).is_some()) {
        return false;
    }
    let has_all_replicas = |other: &ZoneReport| other.name == zone || other.replicas_online == other.replicas;
    let is_only_zone_with_away_replicas = stretch(facts)
        .is_some_and(|stretch| stretch.zones.iter().chain([&stretch.witness]).all(has_all_replicas));
    let began_together = outage.seconds.zip(seconds).is_some_and(|(a, b)| a.abs_diff(b) <= SILENT_SECONDS);
    began_together || (!outage.replicas.is_empty() && is_only_zone_with_away_replicas)
}
