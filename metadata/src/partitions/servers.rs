//! What the main leader hears from the metadata servers, what it answers them, and their part of the status document.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meta_raft::Roster;
use parking_lot::Mutex;
use status::partitions::PartitionReport;
use status::problem::Problem;
use status::servers::{SERVERS_MAX, ServerReport, ServersReport, SetReport};
use status::{ReplicaReport, ReplicaState};

use super::coordinator::Coordinator;
use super::link::Link;
use super::plan;
use super::poll::{Directions, Poll};
use super::report::works;
use crate::backend::replicas;

/// A server that has not polled for this long is away.
const AWAY_AFTER: Duration = Duration::from_secs(4);

/// A partition's leader is passed on for this long after its last answer.
const LEADER_VALID: Duration = Duration::from_millis(1_200);

/// The most servers that are remembered. Some may not be in the table.
const REMEMBERED_MAX: usize = 4 * SERVERS_MAX;

/// The last poll of each server, by its address.
pub(super) struct Servers {
    began: Instant,
    heard: Mutex<BTreeMap<String, (Instant, Arc<Poll>)>>,
}

impl Default for Servers {
    fn default() -> Servers {
        Servers { began: Instant::now(), heard: Mutex::default() }
    }
}

fn is_up((at, poll): &(Instant, Arc<Poll>)) -> bool {
    at.elapsed() < AWAY_AFTER && !poll.disk.is_hung()
}

impl Servers {
    pub(super) fn note(&self, poll: Poll) {
        let mut heard = self.heard.lock();
        heard.insert(poll.address.clone(), (Instant::now(), Arc::new(poll)));
        if heard.len() > REMEMBERED_MAX
            && let Some(oldest) = heard.iter().min_by_key(|(_, (at, _))| *at).map(|(key, _)| key.clone())
        {
            heard.remove(&oldest);
        }
    }

    pub(super) fn up(&self) -> BTreeMap<String, Arc<Poll>> {
        let heard = self.heard.lock();
        let up = heard.iter().filter(|(_, last)| is_up(last));
        up.map(|(address, (_, poll))| (address.clone(), Arc::clone(poll))).collect()
    }

    /// The servers whose last poll has reported a hung disk.
    pub(super) fn hung(&self) -> BTreeSet<String> {
        let heard = self.heard.lock();
        heard
            .iter()
            .filter(|(_, (_, poll))| poll.disk.is_hung())
            .map(|(address, _)| address.clone())
            .collect()
    }

    /// Whether a server is known to be away. A new leader has not heard any yet.
    fn is_away(&self, address: &str) -> bool {
        self.heard.lock().get(address).map_or(self.began.elapsed() >= AWAY_AFTER, |last| !is_up(last))
    }

    pub(super) fn report(&self, address: &str) -> ServerReport {
        let (heard, address) = (self.heard.lock(), address.to_owned());
        let Some(last @ (_, poll)) = heard.get(&address) else {
            return ServerReport { address, ..ServerReport::default() };
        };
        ServerReport {
            address,
            node: poll.disk.node.clone(),
            up: is_up(last),
            partitions: poll.partitions.keys().copied().collect(),
            short_of_space: poll.is_short,
            resident_bytes: poll.resident_bytes,
            disk: Some(poll.disk.clone()),
        }
    }
}

fn leader(link: &Link) -> Option<(u8, String)> {
    let contact = link.contact.borrow();
    let (_, standing) = contact.standing.as_ref().filter(|(at, _)| at.elapsed() < LEADER_VALID)?;
    Some((link.number, standing.leader()?.to_owned()))
}

/// Adds partition 0 to a server of set 0. Those poll only once there is a table; until then, the replicas of partition 0 show
/// whether it is up, and it has the `partitions` of its set.
fn complete_in_first_set(server: &mut ServerReport, main: &[ReplicaReport], partitions: &[u8]) {
    if server.disk.is_some() {
        server.partitions.insert(0, 0);
    } else {
        server.up = main.iter().any(|one| one.address == server.address && works(one));
        server.partitions = partitions.to_vec();
    }
}

impl Coordinator {
    /// The last roster of each partition.
    pub(super) fn rosters(&self) -> BTreeMap<u8, Roster> {
        let links = self.routes.in_use().iter();
        links.filter_map(|link| Some((link.number, link.contact.borrow().roster.clone()?))).collect()
    }

    /// The answer to a poll.
    pub(super) fn directions(&self, poll: &Poll) -> Directions {
        let (table, first_set) = (self.table.lock().clone(), self.around.replica.voter_addresses());
        let all = table.sets.iter().flatten().chain(&first_set);
        let away = all.filter(|address| self.servers.is_away(address)).cloned().collect();
        let mut rosters = self.rosters();
        rosters.retain(|partition, roster| {
            poll.partitions.contains_key(partition) || roster.target.contains(&poll.address)
        });
        // A partition that has returned to set 0 has no target, but the servers that it has left must still delete it.
        for roster in rosters.values_mut().filter(|roster| roster.target.is_empty() && !poll.has_main) {
            roster.target = roster.voters.clone();
        }
        let leaders = self.routes.in_use().iter().filter_map(|link| leader(link)).collect();
        Directions { table, first_set, leaders, away, rosters }
    }

    /// The sets in the status document, if there are several.
    pub(super) fn servers_report(&self) -> Option<ServersReport> {
        let table = Some(self.table.lock().clone()).filter(|table| !table.sets.is_empty())?;
        let (count, first_set) = (self.routes.division().count, self.around.replica.voter_addresses());
        let (main, rosters) = (replicas::all(&self.around.replica), self.rosters());
        let set = |(number, addresses): (u8, &Vec<String>)| {
            let mut servers: Vec<_> = addresses.iter().map(|address| self.servers.report(address)).collect();
            let partitions: Vec<u8> =
                (0..count).filter(|partition| table.home(*partition).set == number).collect();
            for ServerReport { address, partitions, .. } in &mut servers {
                // A server deletes a replica a moment after its partition has left.
                partitions.retain(|one| table.home(*one).involves(number));
                // Its directory exists before it has any rows.
                partitions
                    .retain(|one| rosters.get(one).is_none_or(|roster| !roster.waits_for.contains(address)));
            }
            if number == 0 {
                servers.iter_mut().for_each(|server| complete_in_first_set(server, &main, &partitions));
            }
            SetReport { number, leaving: number >= table.staying(), partitions, servers }
        };
        Some(ServersReport {
            paused: table.paused,
            moves_left: plan::moves(&table, count).len() as u8 + u8::from(table.moving().is_some()),
            waiting: plan::pause(&table, count).or_else(|| self.waiting.lock().clone()),
            sets: (0..).zip(std::iter::once(&first_set).chain(&table.sets)).map(set).collect(),
        })
    }

    /// The servers outside set 0 that are away, stuck or short of space.
    pub(crate) fn server_problems(&self) -> Vec<Problem> {
        let addresses = self.table.lock().sets.concat();
        let groups = if addresses.is_empty() { Vec::new() } else { self.groups() };
        let all: Vec<_> = addresses.iter().map(|address| self.as_replica(address, &groups)).collect();
        replicas::lacking(&all, &self.irreplaceable())
    }

    /// What to do about a failed list of all volumes, if one of several sets has a partition without a leader.
    pub(crate) fn list_advice(&self) -> Option<String> {
        let table = Some(self.table.lock().clone()).filter(|table| !table.sets.is_empty())?;
        let down = self.routes.in_use().iter().filter(|link| !link.is_up());
        let sets: BTreeSet<u8> = down.map(|link| table.home(link.number).set).collect();
        let sets: Vec<String> = sets.iter().map(|set| format!("set {set}")).collect();
        (!sets.is_empty()).then(|| {
            format!(
                "the full list needs {} of the metadata servers, so name a volume of the other sets",
                sets.join(" and ")
            )
        })
    }

    /// The servers of the partitions that have no leader, or are about to lose it.
    pub(crate) fn irreplaceable(&self) -> BTreeSet<String> {
        let (table, first_set) = (self.table.lock().clone(), self.around.replica.voter_addresses());
        let lacks_majority = |link: &Link| {
            let servers = table.addresses(table.home(link.number).set);
            let away = servers.iter().filter(|address| self.servers.is_away(address)).count();
            !link.is_up() || 2 * away > servers.len()
        };
        let links = self.routes.in_use().iter().filter(|link| lacks_majority(link));
        links.flat_map(|link| table.servers_of(link.number, &first_set)).collect()
    }

    /// A server in its worst state in any partition.
    fn as_replica(&self, address: &str, groups: &[PartitionReport]) -> ReplicaReport {
        let (server, is_away) = (self.servers.report(address), self.servers.is_away(address));
        let own = groups.iter().flat_map(|group| &group.replicas).filter(|one| one.address == address);
        ReplicaReport {
            id: String::new(),
            address: server.address,
            node: server.node,
            state: if is_away { ReplicaState::Away } else { ReplicaState::Follows },
            behind: None,
            lag: own.filter_map(|one| one.lag).find(|lag| lag.is_stuck()).filter(|_| !is_away),
            short_of_space: server.short_of_space,
            disk: server.disk,
        }
    }

    /// The servers outside set 0 that keep the feature level below `wanted`, in a sentence each.
    pub(crate) fn level_blockers(&self, wanted: u32) -> Vec<String> {
        let (addresses, up) = (self.table.lock().sets.concat(), self.servers.up());
        let blocker = |at: &String| match up.get(at) {
            Some(server) if server.level >= wanted => None,
            Some(_) => Some(format!("the metadata server at {at} runs an older release")),
            None => Some(format!("the metadata server at {at} does not respond")),
        };
        addresses.iter().filter_map(blocker).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ReplicaReport, Servers, complete_in_first_set};

    #[test]
    fn a_server_of_set_0_is_up_before_its_first_poll() {
        let main = [("a:7", "follows"), ("b:7", "away")].map(|(address, state)| {
            let replica = json!({"id": "1", "address": address, "state": state});
            serde_json::from_value::<ReplicaReport>(replica).expect("a replica")
        });
        for (address, is_up) in [("a:7", true), ("b:7", false)] {
            let mut server = Servers::default().report(address);
            complete_in_first_set(&mut server, &main, &[0, 1]);
            assert_eq!((server.up, server.partitions), (is_up, vec![0, 1]));
        }
    }
}
