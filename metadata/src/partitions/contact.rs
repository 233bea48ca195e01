//! The main leader's task for one other partition: it exchanges state with that partition's leader, and prepares the partition for use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meta_client::{CallError, MetaService};
use namespace::{Command, Envelope, PartitionChange, PlacementChange};
use remote::{Channel, PartitionCall};
use types::VolumeId;

use super::coordinator::Coordinator;
use super::exchange::{Briefing, Standing};
use super::link::{Link, Phase};
use super::{look_up, unexpected};
use crate::node_access::Table;

/// The pause between two exchanges.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// The timeout of an exchange, and so the most that a briefing can be delayed.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// A partition is down after this long without an exchange, which is much longer than an election takes.
const DOWN_AFTER: Duration = Duration::from_secs(6);

/// How long a partition is prepared before the next exchange. What was done by then is kept.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of nodes that one query reads.
const NODES_PER_PAGE: u32 = 1_000;

/// Runs until it is dropped.
pub(super) async fn keep(coordinator: &Coordinator, link: &Arc<Link>) {
    let (partition, mut heard, mut is_ready) = (link.number, Instant::now(), false);
    // The partition is at least at this feature level.
    let mut level = 0;
    loop {
        let outcome = exchange(coordinator, link, is_ready).await;
        if outcome.as_ref().is_ok_and(|lacks_grants| *lacks_grants) {
            // A new leader serves no client until it has them.
            continue;
        }
        if outcome.is_ok() && (!is_ready || link.lacks_nodes.load(Ordering::Acquire)) {
            let prepared = tokio::time::timeout(PREPARE_TIMEOUT, prepare(coordinator, link)).await;
            let problem =
                prepared.as_ref().ok().and_then(|done| done.as_ref().err()).map(ToString::to_string);
            link.contact.send_modify(|contact| {
                contact.problem = problem.or_else(|| contact.refusal(true).filter(|_| prepared.is_err()));
            });
            if prepared == Ok(Ok(())) {
                (heard, is_ready) = (Instant::now(), true);
                // Tell it at once that it may serve clients.
                continue;
            }
            link.lacks_nodes.store(true, Ordering::Release);
        } else if outcome.is_ok() {
            heard = Instant::now();
            if !link.is_up() {
                tracing::info!(partition, "a metadata partition is serving");
                link.set_phase(Phase::Up);
            }
            level = pass_on_level(coordinator, link, level).await;
        }
        if heard.elapsed() >= DOWN_AFTER && link.contact.borrow().phase != Phase::Down {
            tracing::warn!(partition, error = outcome.err(), "a metadata partition is unavailable");
            is_ready = false;
            link.set_phase(Phase::Down);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns whether the partition lacks grants that were not sent. The next exchange sends them.
async fn exchange(coordinator: &Coordinator, link: &Link, is_ready: bool) -> Result<bool, String> {
    let (around, asked) = (&coordinator.around, Instant::now());
    let standings = around.nodes.standings();
    // Afterwards: nodes are silent for a deposed leader only because they talk to its successor.
    around.service.read(namespace::Query::Time).await.map_err(|error| error.to_string())?;
    let own = around.replica.siblings().get(link.number).and_then(|replica| replica.generation().ok());
    let (number, grants) = around.gate.numbered();
    let version = [coordinator.term, number + 1];
    let differs = |standing: &Standing| standing.grants_version.is_some_and(|known| known != version);
    let sends_grants = link.contact.borrow().standing.as_ref().is_none_or(|(_, last)| differs(last));
    let briefing = Briefing {
        grants_version: Some(version),
        grants: sends_grants.then(|| Table::clone(&grants)),
        generation: own.map_or(0, |generation| generation.0),
        main_generation: around.replica.generation().map_err(|error| error.to_string())?.0,
        is_ready,
        other_trash: around.replica.running().trash_beside(link.number),
        pauses_intents: around.replica.running().pauses_intents_of(link.number),
        silences: standings.heard.iter().map(|(node, silence)| (*node, silence.as_millis() as u64)).collect(),
        other_silence: standings.others.as_millis() as u64,
        refused: standings.refused.into_iter().collect(),
        departed: standings.departed,
        successor: coordinator.take_successor(link.number),
    };
    let body = serde_json::to_vec(&briefing).expect("a briefing serializes to JSON");
    let call =
        PartitionCall { partition: link.number, channel: Channel::Exchange { term: coordinator.term }, body };
    let answer =
        coordinator.wire.ask_within(call, EXCHANGE_TIMEOUT).await.map_err(|error| error.to_string())?;
    let standing: Standing = serde_json::from_slice(&answer).map_err(|error| error.to_string())?;

    let expected = link.contact.borrow().standing.as_ref().map(|(_, last)| (last.term, last.serial + 1));
    let changes = around.nodes.access_changes();
    if expected == Some((standing.term, standing.serial)) {
        standing.ended.iter().for_each(|volume| changes.note(volume.map(VolumeId)));
    } else {
        changes.note(None);
    }
    around.replica.running().note_load(link.number, &standing);
    standing.refusals.iter().for_each(|refusal| around.gate.note(*refusal));
    let lacks_grants = !sends_grants && differs(&standing);
    link.contact.send_modify(|contact| {
        contact.roster = standing.roster.clone().or(contact.roster.take());
        contact.standing = Some((asked, standing));
    });
    Ok(lacks_grants)
}

/// Raises a serving partition from level `known` to the cluster's. Returns the level that the partition has for certain.
///
/// A partition that has no room for the command keeps serving at its old level.
async fn pass_on_level(coordinator: &Coordinator, link: &Arc<Link>, known: u32) -> u32 {
    let level = coordinator.around.nodes.driver().level();
    if level <= known {
        return known;
    }
    let (other, raise) = (link.service(false), Command::Placement(PlacementChange::RaiseLevel { level }));
    match tokio::time::timeout(EXCHANGE_TIMEOUT, run(other.as_ref(), raise)).await {
        Ok(Ok(())) => level,
        Ok(Err(_)) | Err(_) => known,
    }
}

/// Gives the partition the cluster's feature level, its number if it is new, and the registrations that it has missed.
async fn prepare(coordinator: &Coordinator, link: &Link) -> Result<(), CallError> {
    let (main, other) = (coordinator.around.service.as_ref(), link.client(false, None).as_ref());
    let (row, own) = (coordinator.routes.division(), link.number);
    // This command is also logged after all that an earlier main leader has sent, so reads from now on include those.
    let level = main.stats().partition.feature_level;
    run(other, Command::Placement(PlacementChange::RaiseLevel { level })).await?;
    if own >= row.count {
        let begin = PartitionChange::Begin { own, first: row.first };
        run(other, Command::Placement(PlacementChange::Partitions(begin))).await?;
        if types::Feature::MetadataServers.is_in(level)
            && let Some(restore) = look_up(namespace::lookup_restore(), |query| main.read(query)).await?
        {
            run(other, Command::Placement(PlacementChange::Partitions(restore))).await?;
        }
    }
    let found = look_up(namespace::lookup_partitions(), |query| other.read(query)).await?;
    if (found.own, found.first) != (own, row.first) {
        return Err(CallError::Refused("its replicas do not have the rows of this partition".into()));
    }
    link.lacks_nodes.store(false, Ordering::Release);
    let known = nodes(other).await?;
    for (node, incarnation) in nodes(main).await? {
        if known.get(&node) < Some(&incarnation) {
            let command = Command::RegisterNode { node, incarnation };
            // It is refused only if a later start has been registered meanwhile.
            other.call_promised(Envelope { slot: None, command }).await?;
        }
    }
    Ok(())
}

pub(super) async fn run(service: &dyn MetaService, command: Command) -> Result<(), CallError> {
    let reply = service.call_promised(Envelope { slot: None, command }).await?;
    reply.ensure_done("a change of a partition").map_err(unexpected)
}

/// The registered incarnation of each node.
async fn nodes(service: &dyn MetaService) -> Result<BTreeMap<u64, u64>, CallError> {
    let (mut all, mut next) = (BTreeMap::new(), Some(0));
    while let Some(first) = next {
        let page =
            look_up(namespace::lookup_nodes(first, NODES_PER_PAGE), |query| service.read(query)).await?;
        next = page.last().and_then(|(node, _)| node.checked_add(1));
        all.extend(page);
    }
    Ok(all)
}
