//! Stretch mode: which metadata replica should lead.
//!
//! Raft keeps the cluster safe wherever the leader is. But when the link between the data centers is cut, only some leaders let it work:
//!
//! - The witness must not lead. It hears the agents of both sides, so it would give up no disk, and every writer would wait for the
//!   disks of the other side. It must still be electable, because it may be the only survivor with the newest entries. So it hands over
//!   as soon as a successor has caught up, preferably to a data center that has both its replicas and all the data.
//! - All partitions must be led from the data center of the main leader, or no client would reach all leaders.
//! - The leader's data center must have the data. One that was cut off for a while lacks some, and can still win a later election.
//!   If both have it, the one with enough disks to write must lead.
//! - The leader's data center must have both its replicas. A leader without a majority goes on sending heartbeats to the witness, which
//!   then votes for no other.
//!
//! A leader on the wrong side of the cut cannot reach the right one, and no order of the main leader reaches it. So each process decides
//! for the partitions that it leads, from its own rows, and leadership crosses the cut in two steps, by way of the witness.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use placement::Driver;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use status::stretch::Stretch;
use tokio::sync::watch;

use crate::{Member, Replica};

/// The key of the record with the [`ReplicaZones`].
pub(crate) const REPLICA_ZONES: &str = "stretch-replicas";

/// How often the leaderships are examined, and how often a process looks whether stretch mode has been turned on.
const INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// A new leader waits this long for the answers of all replicas, also about their free space.
const SETTLE: Duration = Duration::from_millis(600);

/// A replica that has been silent for this long is no successor.
const SILENT: Duration = Duration::from_secs(1);

/// A replica that lacks more entries than this would delay a transfer of leadership.
const LAG_MAX: u64 = 1_000;

/// A main leader that has not been heard for this long is out of reach, and not just being elected.
const MAIN_LOST_AFTER: Duration = Duration::from_secs(3);

/// A leader that has stopped serving for lack of a majority releases the witness after this long. If the other data center is behind,
/// it first gives its neighbor the time to restart.
const OUTVOTED_MAX: Duration = Duration::from_secs(1);
const OUTVOTED_MAX_IF_AHEAD: Duration = Duration::from_secs(30);

/// The pause after a transfer that has failed, which costs an election.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// What the main leader records for all replicas, because a replica needs it at the moment of its election.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicaZones {
    /// The zone of each replica's node, by the replica's address.
    pub(crate) zones: BTreeMap<String, String>,
    /// The data center that lacks more data than the other, or else can write less on its own, if one does.
    pub(crate) behind: Option<String>,
}

/// The setting, and where the replicas are.
pub(crate) struct Layout {
    pub(crate) stretch: Stretch,
    pub(crate) replicas: ReplicaZones,
}

/// Another voter that answers the leader.
struct Peer {
    address: String,
    has_caught_up: bool,
    is_short_of_space: bool,
    has_bad_disk: bool,
}

/// Which partition a replica leads, and what it knows beyond that partition.
#[derive(Clone, Copy)]
enum Leadership<'a> {
    /// Partition 0. The witness reaches the replicas at these addresses.
    Main { witness_reaches: &'a [String] },
    /// Another partition, while the main leader is at this address.
    Other { main: &'a str },
    /// Another partition, while no main leader can be heard.
    OtherAlone,
    /// Any partition, in which no majority has answered for this long.
    Outvoted(Duration),
}

impl Layout {
    /// Reads it from the rows of a replica of partition 0, which may be stale. `None` unless stretch mode is on.
    pub(crate) fn read(main: &Replica) -> Option<Layout> {
        fn record<T: DeserializeOwned>(main: &Replica, key: &str) -> Option<T> {
            serde_json::from_slice(&namespace::placement_record(&main.view(), key.as_bytes()).ok()??).ok()
        }

        let stretch = record(main, Driver::STRETCH_RECORD)?;
        Some(Layout { stretch, replicas: record(main, REPLICA_ZONES).unwrap_or_default() })
    }

    /// The zone of the replica at an address; empty if it is not known.
    pub(crate) fn zone_of(&self, address: &str) -> &str {
        self.replicas.zones.get(address).map_or("", String::as_str)
    }

    /// Whether the replica at an address is the witness.
    pub(crate) fn is_witness(&self, address: &str) -> bool {
        self.zone_of(address) == self.stretch.witness_zone
    }

    /// The replicas to which the leader at `own` should hand over now. Empty if it should stay, or wait for one to catch up.
    fn successors<'a>(&self, own: &str, peers: &'a [Peer], leadership: Leadership<'_>) -> Vec<&'a str> {
        let is_able = |peer: &&Peer| peer.has_caught_up && !peer.is_short_of_space;
        let zone = self.zone_to_lead(own, peers, leadership);
        let there = peers.iter().filter(|peer| Some(self.zone_of(&peer.address)) == zone);
        let has_good_disk = there.clone().filter(is_able).any(|peer| !peer.has_bad_disk);
        let best = there.filter(is_able).filter(|peer| !(has_good_disk && peer.has_bad_disk));
        best.map(|peer| peer.address.as_str()).collect()
    }

    /// The replicas that would keep a partition if its leader at `own` passed it on for another reason.
    fn lasting_successors(&self, own: &str, partition: u8) -> Vec<String> {
        let keeps =
            |zone: &str| self.stretch.is_data_zone(zone) && (partition == 0 || zone == self.zone_of(own));
        self.replicas
            .zones
            .iter()
            .filter(|(_, zone)| keeps(zone))
            .map(|(address, _)| address.clone())
            .collect()
    }

    /// The zone that should lead next, unless it is that of the leader at `own`.
    fn zone_to_lead(&self, own: &str, peers: &[Peer], leadership: Leadership<'_>) -> Option<&str> {
        let (own_zone, witness) = (self.zone_of(own), self.stretch.witness_zone.as_str());
        let is_behind = |zone: &str| self.replicas.behind.as_deref() == Some(zone);
        let peers_in = |zone: &str| peers.iter().filter(|peer| self.zone_of(&peer.address) == zone).count();
        let zone = match leadership {
            Leadership::Main { .. } if self.is_witness(own) => {
                let has_room = |zone: &&str| {
                    peers.iter().any(|peer| self.zone_of(&peer.address) == *zone && !peer.is_short_of_space)
                };
                // If the link is cut, a data center has a majority only with both of its replicas.
                let zones = self.stretch.zones.iter().map(String::as_str);
                zones.filter(has_room).max_by_key(|zone| (peers_in(zone) >= 2, !is_behind(zone)))?
            }
            Leadership::Main { witness_reaches } if is_behind(own_zone) => {
                let other = self.stretch.zones.iter().find(|zone| *zone != own_zone)?;
                let reached = witness_reaches.iter().filter(|address| self.zone_of(address) == other).count();
                (peers_in(other) == 0 && reached >= 2).then_some(witness)?
            }
            Leadership::Main { .. } => return None,
            Leadership::Other { main } => {
                Some(self.zone_of(main)).filter(|zone| self.stretch.is_data_zone(zone))?
            }
            Leadership::OtherAlone => witness,
            Leadership::Outvoted(since) => {
                let is_ahead = self.replicas.behind.is_some() && !is_behind(own_zone);
                let patience = if is_ahead { OUTVOTED_MAX_IF_AHEAD } else { OUTVOTED_MAX };
                (since >= patience && peers.len() < Stretch::REPLICAS / 2).then_some(witness)?
            }
        };
        (zone != own_zone).then_some(zone)
    }
}

/// The other voters that answer this replica, which leads.
fn peers(replica: &Replica) -> Vec<Peer> {
    let (members, disks) = (replica.replicas().1, replica.known_disks());
    let newest = members.iter().filter_map(|member| member.has).max().unwrap_or(0);
    let answers = |member: &Member| {
        member.votes
            && member.silent.is_some_and(|silent| silent <= SILENT)
            && !replica.disks().is_stalled(member.id)
    };
    let peer = |member: Member| Peer {
        has_caught_up: member.has.is_some_and(|has| newest - has <= LAG_MAX),
        is_short_of_space: replica.is_short_of_space(member.id),
        has_bad_disk: disks.get(&member.id).is_some_and(|disk| disk.is_avoided()),
        address: member.address,
    };
    members.into_iter().filter(answers).map(peer).collect()
}

/// The replicas of this process, each with its partition.
fn partitions(main: &Arc<Replica>) -> Vec<(u8, Arc<Replica>)> {
    [(0, Arc::clone(main))].into_iter().chain(main.hosted()).collect()
}

/// When this process may next hand over each partition that it leads.
#[derive(Default)]
struct Timers {
    /// When each leadership was first seen.
    led_since: BTreeMap<u8, Instant>,
    /// The last transfer of each partition, until another replica is seen to lead.
    tried: BTreeMap<u8, Instant>,
    /// Since when it has been elected in each partition without being able to serve.
    outvoted_since: BTreeMap<u8, Instant>,
}

impl Timers {
    fn is_due(&mut self, partition: u8, replica: &Replica) -> bool {
        let standing = replica.standing().borrow().clone();
        if standing.leader.is_some() {
            self.tried.remove(&partition);
        }
        if standing.leads.is_none() {
            self.led_since.remove(&partition);
        }
        let is_elected = replica.is_elected();
        if standing.leads.is_some() || !is_elected {
            self.outvoted_since.remove(&partition);
        }
        let since = if standing.leads.is_some() { &mut self.led_since } else { &mut self.outvoted_since };
        is_elected
            && since.entry(partition).or_insert_with(Instant::now).elapsed() >= SETTLE
            && self.tried.get(&partition).is_none_or(|tried| tried.elapsed() >= RETRY_PAUSE)
    }
}

/// Hands over the partitions that this process should not lead, until `main` is dropped. `own` is the address of this process.
/// `witness_reaches` has the witness's last report while this process is the main leader.
pub(crate) async fn steer(main: Weak<Replica>, own: String, witness_reaches: watch::Receiver<Vec<String>>) {
    let (mut timers, mut main_heard) = (Timers::default(), Instant::now());
    while let Some(main) = main.upgrade() {
        let layout = Layout::read(&main);
        for (partition, replica) in partitions(&main) {
            replica
                .disks()
                .allow_successors(layout.as_ref().map(|layout| layout.lasting_successors(&own, partition)));
        }
        let Some(layout) = layout else {
            drop(main);
            clock::sleep_aligned(IDLE_INTERVAL).await;
            main_heard = Instant::now();
            continue;
        };
        let (standing, reached) = (main.standing().borrow().clone(), witness_reaches.borrow().clone());
        let main_leader = standing.leads.map(|_| own.clone()).or(standing.leader);
        if main_leader.is_some() {
            main_heard = Instant::now();
        }
        let mut transfers = Vec::new();
        for (partition, replica) in partitions(&main) {
            if !timers.is_due(partition, &replica) {
                continue;
            }
            let leadership = match (timers.outvoted_since.get(&partition), &main_leader) {
                (Some(since), _) => Leadership::Outvoted(since.elapsed()),
                _ if partition == 0 => Leadership::Main { witness_reaches: &reached },
                (_, Some(main)) => Leadership::Other { main },
                _ if main_heard.elapsed() >= MAIN_LOST_AFTER => Leadership::OtherAlone,
                _ => continue,
            };
            let peers = peers(&replica);
            let successors: Vec<String> =
                layout.successors(&own, &peers, leadership).into_iter().map(str::to_owned).collect();
            if let Some(zone) = successors.first().map(|address| layout.zone_of(address)) {
                tracing::info!(partition, zone, "stretch mode needs the leader in another zone");
                timers.tried.insert(partition, Instant::now());
                transfers.push(async move { replica.hand_over_to_any(&successors).await });
            }
        }
        drop(main);
        join_all(transfers).await;
        tokio::time::sleep(INTERVAL).await;
    }
}
