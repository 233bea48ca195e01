//! The metadata replicas in stretch mode: their zones, and their part of its report. `stretch.rs` of the crate moves the leaders.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use daemon::stats;
use futures_util::future::join_all;
use remote::Nodes;
use status::ReplicaState;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::members::MemberStats;
use status::problem::{Code, Problem};
use status::stretch::{Stretch, StretchChange, StretchReport, Weakness, ZoneReport};
use tokio::sync::watch;

use super::MetadataPages;
use crate::backend::replicas;
use crate::stretch::{Layout, REPLICA_ZONES, ReplicaZones, steer};
use crate::{Replica, Service};

/// How long an elected witness keeps callers waiting for its successor, before it serves them itself.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(3);

/// Starts the tasks of stretch mode, which end with the process. They are idle while it is off.
pub(super) fn start(pages: &Arc<MetadataPages>) {
    let witness_reaches = watch::Sender::default();
    tokio::spawn(steer(
        Arc::downgrade(&pages.replica),
        pages.common.address.clone(),
        witness_reaches.subscribe(),
    ));
    tokio::spawn(keep_recording(Arc::downgrade(pages), witness_reaches));
}

/// Whether this replica is the witness, and has passed on the leadership that it has just won. If it served while the link is cut,
/// it would return the disks of both sides to their groups, and its successor would have to give them up again.
pub(super) async fn has_handed_over(replica: &Replica, own: &str, service: &Service) -> bool {
    Layout::read(replica).is_some_and(|layout| layout.is_witness(own))
        && tokio::time::timeout(HAND_OVER_WITHIN, service.deposed()).await.is_ok()
}

/// The addresses of the replicas that answer this one, if it is the witness. Takes up to a second.
pub(super) async fn reached_replicas(replica: &Replica, own: &str) -> Vec<String> {
    if !Layout::read(replica).is_some_and(|layout| layout.is_witness(own)) {
        return Vec::new();
    }
    let members = replica.replicas().1;
    let levels = join_all(members.iter().map(|member| replica.level_of(member))).await;
    members.into_iter().zip(levels).filter_map(|(member, level)| level.map(|_| member.address)).collect()
}

/// The recent reports of the metadata replicas, each with its node.
fn replica_reports(nodes: &Nodes) -> Vec<(String, MemberStats)> {
    let heard = nodes.members().all().into_iter().filter(|member| !member.silent);
    heard
        .filter_map(|member| Some((member.node, member.stats.filter(|stats| stats.replica.is_some())?)))
        .collect()
}

/// The zone of each replica, by its address. One that does not report keeps its recorded zone.
fn replica_zones(replica: &Replica, nodes: &Nodes) -> BTreeMap<String, String> {
    let (members, reports) = (replicas::all(replica), replica_reports(nodes));
    let mut zones = nodes.driver().record::<ReplicaZones>(REPLICA_ZONES).unwrap_or_default().zones;
    zones.retain(|address, _| members.iter().any(|member| member.address == *address));
    for member in members {
        if let Some((node, _)) = reports.iter().find(|(_, stats)| stats.replica.as_ref() == Some(&member.id))
        {
            zones.insert(member.address, nodes.driver().zone_of(node));
        }
    }
    zones
}

/// The addresses of the replicas that the witness reaches, by its last report.
fn reached_by_witness(nodes: &Nodes) -> Vec<String> {
    replica_reports(nodes).into_iter().flat_map(|(_, stats)| stats.reached_replicas).collect()
}

/// Adds the metadata replicas to the driver's report.
fn add_replicas(report: &mut StretchReport, replica: &Replica, nodes: &Nodes) {
    let (zones, members) = (replica_zones(replica, nodes), replica.replicas().0);
    for member in replicas::all(replica) {
        if !u64::from_str_radix(&member.id, 16).is_ok_and(|id| members.votes(id)) {
            continue;
        }
        let mut all = report.zones.iter_mut().chain([&mut report.witness]);
        match all.find(|zone| zones.get(&member.address) == Some(&zone.name)) {
            Some(zone) => {
                zone.replicas += 1;
                zone.replicas_online += usize::from(member.state != ReplicaState::Away);
                zone.leads |= member.state == ReplicaState::Leads;
            }
            None => report.outside_replicas.push(member.address),
        }
    }
    let reached = reached_by_witness(nodes);
    let is_reached = |zone: &ZoneReport| reached.iter().any(|address| zones.get(address) == Some(&zone.name));
    report.is_link_cut = report.zones.iter().any(|zone| zone.is_down() && is_reached(zone));
}

/// Completes the section of stretch mode in a status document, and returns its problems.
pub(super) fn complete(report: &mut status::Report, replica: &Replica, nodes: &Nodes) -> Vec<Problem> {
    let Some(report) = report.placement.as_mut().and_then(|placement| placement.stretch.as_mut()) else {
        return Vec::new();
    };
    add_replicas(report, replica, nodes);
    report.weaknesses().iter().map(Weakness::to_problem).collect()
}

/// Answers [`AdminRequest::Stretch`].
pub(super) async fn handle(
    call: AdminCall,
    replica: Arc<Replica>,
    nodes: Arc<Nodes>,
    has_sets: bool,
) -> AdminAnswer {
    if has_sets && matches!(call.request, AdminRequest::Stretch { change: Some(StretchChange::On(_)) }) {
        return AdminAnswer::refused(
            "stretch mode needs every partition in both data centers, so it allows no further sets of metadata servers; \
             remove them first with `holdfast metadata servers --sets`",
        );
    }
    if let AdminRequest::Stretch { change: Some(StretchChange::On(stretch)) } = &call.request
        && nodes.driver().stretch().as_ref() != Some(stretch)
        && let Err(problem) = prepare(stretch, &replica, &nodes).await
    {
        return AdminAnswer::coded(problem.code, problem.message);
    }
    let mut answer = nodes.driver().admin(call).await;
    if let AdminAnswer::Stretch { report: Some(report) } = &mut answer {
        add_replicas(report, &replica, &nodes);
    }
    answer
}

/// Checks that stretch mode can be turned on, and records the zones of the replicas, so that the witness knows its role from the start.
async fn prepare(stretch: &Stretch, replica: &Replica, nodes: &Nodes) -> Result<(), Problem> {
    nodes.driver().check_stretch_on(stretch).await?;
    let [a, b, witness] =
        stretch.all_zones().map(|name| ZoneReport { name: name.to_owned(), ..ZoneReport::default() });
    let mut report = StretchReport { zones: [a, b], witness, ..StretchReport::default() };
    add_replicas(&mut report, replica, nodes);
    if let Some(fault) = report.replica_fault() {
        let advice =
            "start the replicas, and set the zones of their nodes with `holdfast node set NODE --zone ZONE`";
        return Err(Problem::new(Code::Refused, format!("{fault}; {advice}")));
    }
    let zones = ReplicaZones { zones: replica_zones(replica, nodes), behind: None };
    Ok(nodes.driver().put_record(REPLICA_ZONES, &zones).await?)
}

/// Keeps the record of the replicas current while this replica leads. The record outlasts stretch mode, and nothing reads it then.
async fn keep_recording(pages: Weak<MetadataPages>, witness_reaches: watch::Sender<Vec<String>>) {
    while let Some(pages) = pages.upgrade() {
        let nodes = pages.leading.read().await.as_ref().map(|leading| Arc::clone(&leading.nodes));
        let nodes = nodes.filter(|nodes| nodes.driver().is_stretched());
        witness_reaches.send_replace(nodes.as_deref().map(reached_by_witness).unwrap_or_default());
        if let Some(nodes) = nodes {
            let zones = replica_zones(&pages.replica, &nodes);
            let now = ReplicaZones { zones, behind: nodes.driver().zone_further_behind() };
            if nodes.driver().record::<ReplicaZones>(REPLICA_ZONES).as_ref() != Some(&now)
                && let Err(error) = nodes.driver().put_record(REPLICA_ZONES, &now).await
            {
                tracing::debug!(%error, "cannot record the zones of the metadata replicas; will retry");
            }
        }
        drop(pages);
        clock::sleep_aligned(stats::INTERVAL).await;
    }
}
