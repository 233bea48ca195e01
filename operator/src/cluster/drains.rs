//! Pure logic that decides which nodes need a guard pod, and whose drain may finish.
//!
//! A guard is a pod that a PodDisruptionBudget protects from eviction, so a drain waits until the operator deletes it.
//! A node that is being drained and has no effective guard is *released*: it may vanish at any moment, and no later
//! decision relies on it. The guards thus record the earlier decisions, and a new operator continues from them.

use std::sync::Arc;

use k8s_api::{Cluster, DrainStatus, Volume};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use status::DiskState;
use status::admin::{NodeReport, NodeState};

use crate::cluster::build::{Component, pod_options};
use crate::cluster::departure::{self, Departure};
use crate::cluster::local_volumes;
use crate::cluster::nodes::HOSTNAME;
use crate::cluster::replicas::Group;
use crate::cluster::report::Report;
use crate::cluster::sets::Sets;
use crate::cluster::storage_nodes::Listing;
use crate::cluster::validate;
use crate::settings::Settings;

/// A node that is cordoned for longer than this is not just rebooting, so its metadata replica moves.
const REBOOT_SECONDS: i64 = 600;

/// A new storage node is guarded for this long while its first disk has not appeared.
const FIRST_DISK_SECONDS: i64 = 600;

/// An existing guard pod.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Guard {
    /// Kubernetes ignores the budget of a pod in any other phase.
    pub is_running: bool,
    /// It was created after the drain began, so the drain may have finished without it.
    pub is_late: bool,
}

/// What the decision needs to know about a Node.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Host {
    /// The Node's name.
    pub name: String,
    /// The label by which the metadata replicas name it.
    pub hostname: String,
    /// Always [`Departure::Stays`] if drain protection is off.
    pub departure: Departure,
    /// The Node itself says that it will be terminated. After a long cordon, that is only a guess.
    pub is_terminating: bool,
    /// The user says with an annotation that it is only rebooted.
    pub will_return: bool,
    /// The user allows its drain with an annotation.
    pub is_overridden: bool,
    /// It matches the node selector of the agents.
    pub is_storage: bool,
    /// The node or the Cluster was created recently.
    pub is_new: bool,
    /// Its guard.
    pub guard: Option<Guard>,
    /// Its entry in the previous status.
    pub before: Option<DrainStatus>,
}

impl Host {
    /// Reads a Node.
    pub fn of(
        node: &Node,
        guard: Option<Guard>,
        cluster: &Cluster,
        settings: &Settings,
        now: Timestamp,
    ) -> Host {
        let name = node.name_any();
        let mut drains = cluster.status.iter().flat_map(|status| &status.drains);
        let before = drains.find(|drain| drain.node == name).cloned();
        let age = |time: Timestamp| now.as_second() - time.as_second();
        let since = before.as_ref().and_then(|drain| drain.since.parse().ok());
        let departure = match Departure::of(node) {
            _ if !settings.drain_protection => Departure::Stays,
            Departure::Cordoned if since.is_some_and(|since| age(since) >= REBOOT_SECONDS) => {
                Departure::Removal
            }
            departure => departure,
        };
        let selector = pod_options(&cluster.spec, Component::Agent).selector.cloned().unwrap_or_default();
        let created = [node.creation_timestamp(), cluster.creation_timestamp()];
        Host {
            hostname: node.labels().get(HOSTNAME).unwrap_or(&name).clone(),
            name,
            departure,
            is_terminating: Departure::of(node) == Departure::Removal,
            will_return: departure::will_return(node),
            is_overridden: departure::is_overridden(node),
            is_storage: validate::fits(node, &selector, settings) && super::stretch::may_store(cluster, node),
            is_new: created.iter().flatten().any(|time| age(time.0) < FIRST_DISK_SECONDS),
            guard,
            before,
        }
    }

    /// Whether the node may vanish at any moment.
    pub fn is_released(&self) -> bool {
        let is_held = self.guard.is_some_and(|guard| guard.is_running && !guard.is_late);
        self.departure.is_leaving() && (self.is_overridden || !is_held)
    }
}

/// The state of the data.
#[derive(Clone, Copy)]
pub struct Data<'a> {
    /// The storage nodes, as the metadata leader lists them.
    pub listing: &'a Listing,
    /// The leader's status report.
    pub report: Option<&'a Report>,
    /// All Volume resources. Volumes in the trash have none.
    pub volumes: &'a [Arc<Volume>],
    /// Holdfast's PersistentVolumes, if they are known.
    pub pvs: Option<&'a [Arc<PersistentVolume>]>,
}

/// What to do about the nodes.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Decision {
    /// The nodes that need a guard, and whether that guard is late.
    pub guards: Vec<(String, bool)>,
    /// The ordinals of the metadata pods that may be evicted.
    pub evictable: Vec<usize>,
    /// Whether one operator pod must survive, because it has yet to allow any of the drains.
    pub keeps_operator: bool,
    /// The drains, for the status.
    pub drains: Vec<DrainStatus>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Verdict {
    /// The drain may finish, possibly with a warning.
    Allow(Option<String>),
    /// The drain waits for this.
    Wait(String),
}

/// Decides about every node, and marks the replicas on newly released nodes in `sets`.
pub fn decide(hosts: &[Host], data: Data<'_>, sets: &mut Sets, now: Timestamp) -> Decision {
    let mut decision = Decision { keeps_operator: true, ..Decision::default() };
    for host in hosts {
        let replicas = sets.on_node(&host.hostname);
        let is_needed = !replicas.is_empty() || may_have_data(host, data);
        if !host.departure.is_leaving() {
            if host.is_overridden {
                decision.evictable.extend(replicas);
            } else if is_needed {
                decision.guards.push((host.name.clone(), false));
            }
            continue;
        }
        let (allowed, message) = match verdict(host, data, sets) {
            Verdict::Allow(warning) => {
                sets.release(&host.hostname);
                decision.evictable.extend(replicas);
                decision.keeps_operator = false;
                (true, warning)
            }
            Verdict::Wait(why) => {
                decision.guards.push((host.name.clone(), host.guard.is_none_or(|guard| guard.is_late)));
                (false, Some(why))
            }
        };
        if is_needed || !allowed || host.before.is_some() {
            let since = host.before.as_ref().map(|before| before.since.clone());
            let since = since.unwrap_or_else(|| now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
            decision.drains.push(DrainStatus { node: host.name.clone(), allowed, message, since });
        }
    }
    decision
}

/// Whether the node has data or can get some. Nodes without a guard are left to the autoscalers.
fn may_have_data(host: &Host, data: Data<'_>) -> bool {
    let has_disk = disks(data).any(|(node, _)| node == Some(&host.name));
    let Listing::Nodes(nodes) = data.listing else {
        return host.is_storage || host.guard.is_some() || has_disk;
    };
    let Some(node) = nodes.iter().find(|node| node.name == host.name) else {
        return host.is_storage && host.is_new || is_unaccounted(host, data);
    };
    let drained = data.report.map_or(&[][..], |report| &report.placement.drained_disks);
    let mut marked = data.report.iter().flat_map(|report| &report.placement.marked_nodes);
    let is_avoided = marked.any(|marked| marked.is_avoided && marked.name == host.name);
    node.has_data || !(is_avoided || node.disks.iter().all(|disk| drained.contains(disk)))
}

/// The node and the state of each disk.
fn disks(data: Data<'_>) -> impl Iterator<Item = (Option<&String>, Option<DiskState>)> {
    data.report.into_iter().flat_map(|report| &report.disks).map(|disk| (disk.node.as_ref(), disk.state))
}

/// Whether a node that the leader does not list may have a disk nevertheless, as just after an election.
fn is_unaccounted(host: &Host, data: Data<'_>) -> bool {
    disks(data).any(|(node, state)| match node {
        Some(node) => *node == host.name && matches!(state, Some(DiskState::Ok | DiskState::Filling)),
        None => host.is_storage,
    })
}

fn verdict(host: &Host, data: Data<'_>, sets: &Sets) -> Verdict {
    // An election says nothing new about a drain that was allowed.
    let of_removal = about_removal(host, data, &sets.main);
    if let Some(before) = &host.before
        && of_removal.is_none()
        && before.allowed
        && host.guard.is_none()
        && *data.listing == Listing::Unavailable
    {
        return Verdict::Allow(before.message.clone());
    }
    let (mut waits, mut warnings) = (Vec::from_iter(of_removal), Vec::new());
    let of_sets = sets.all().map(|group| about_metadata(host, group));
    let of_moves = sets.move_obstacle(&sets.on_node(&host.hostname)).map(Verdict::Wait);
    for verdict in std::iter::once(about_data(host, data)).chain(of_sets).chain(of_moves) {
        match verdict {
            Verdict::Wait(why) => waits.push(why),
            Verdict::Allow(warning) => warnings.extend(warning),
        }
    }
    waits.dedup();
    if waits.is_empty() {
        Verdict::Allow((!warnings.is_empty()).then(|| warnings.join("; ")))
    } else if host.is_overridden {
        Verdict::Allow(Some(format!("{} overrides the wait: {}", departure::ALLOW_DRAIN, waits.join("; "))))
    } else {
        Verdict::Wait(waits.join("; "))
    }
}

const NO_LEADER: &str = "the metadata service is unavailable";

/// Why the node must not be terminated, although it could be rebooted. A drain does not say which of the two follows.
fn about_removal(host: &Host, data: Data<'_>, group: &Group) -> Option<String> {
    if host.will_return || data.volumes.is_empty() {
        return None;
    }
    // The leader releases an only copy if there is no other storage node.
    let is_left = |node: &NodeReport| node.has_only_copy && node.state == NodeState::Drained;
    let has_only_copy = matches!(data.listing, Listing::Nodes(nodes) if nodes.iter().any(|node| node.name == host.name && is_left(node)));
    let has_only_replica =
        group.replicas.len() == 1 && !group.has_other_node && !group.on_node(&host.hostname).is_empty();
    let mut why = local_volumes::obstacle(&host.name, data.volumes, data.pvs).or_else(|| {
        (has_only_copy || has_only_replica).then(|| {
            "its removal would destroy the only copy of some data, which must move to another node".to_owned()
        })
    })?;
    if !host.is_terminating {
        why += &format!(
            "; if the node is only rebooted, run `kubectl annotate node {} {}=reboot`",
            host.name,
            departure::ALLOW_DRAIN
        );
    }
    Some(why)
}

fn about_data(host: &Host, data: Data<'_>) -> Verdict {
    let nodes = match data.listing {
        Listing::Nodes(nodes) => nodes,
        _ if !may_have_data(host, data) => return Verdict::Allow(None),
        Listing::Unavailable => return Verdict::Wait(NO_LEADER.to_owned()),
        Listing::Refused(why) => return Verdict::Wait(format!("cannot check the node's data: {why}")),
    };
    match nodes.iter().find(|node| node.name == host.name) {
        Some(node) if matches!(node.state, NodeState::Drained | NodeState::Removed) => {
            Verdict::Allow(node.message.clone())
        }
        Some(node) => {
            let unspecified = || "the data would not yet survive the loss of the node".to_owned();
            Verdict::Wait(node.message.clone().unwrap_or_else(unspecified))
        }
        None if is_unaccounted(host, data) => {
            Verdict::Wait("the metadata leader does not know yet which disks the node has".to_owned())
        }
        None => Verdict::Allow(None),
    }
}

fn about_metadata(host: &Host, group: &Group) -> Verdict {
    if group.on_node(&host.hostname).is_empty() || group.survives_loss_of(&host.hostname) {
        return Verdict::Allow(None);
    }
    if group.replicas.len() == 1 && !group.has_other_node {
        return Verdict::Allow(Some(
            "the node has the only metadata replica, and no other node can take it: file operations block \
             while the node is down, and removing it loses all volumes"
                .to_owned(),
        ));
    }
    if group.members.is_empty() {
        return Verdict::Wait(NO_LEADER.to_owned());
    }
    if group.is_relocating {
        return Verdict::Wait("the only metadata replica is moving to another node".to_owned());
    }
    if group.replicas.len() == 1 && group.wanted == 1 {
        return Verdict::Wait(
            "the only metadata replica needs another node that is Ready and not cordoned".to_owned(),
        );
    }
    let others = group.replicas.iter().filter(|replica| replica.node.as_ref() != Some(&host.hostname));
    let lacking = others.filter(|replica| !replica.is_dependable()).map(|replica| {
        let (number, node) = (group.ordinal(replica), replica.node.as_deref().unwrap_or("no node"));
        let state = if replica.is_released { "is drained too" } else { "is not in sync" };
        format!("replica {number} on {node} {state}")
    });
    let lacking: Vec<String> = lacking.collect();
    let cause = if lacking.is_empty() { "its replicas are changing".to_owned() } else { lacking.join(", ") };
    let spare = if group.has_spare { "" } else { ", and no node is free for another replica" };
    Verdict::Wait(format!("the metadata would lose its quorum: {cause}{spare}"))
}

#[cfg(test)]
#[path = "drains_tests.rs"]
mod tests;
