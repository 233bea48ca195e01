//! The leader's record of what each process reports about itself. It is in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use identity::{Name, Role};
use namespace::FEATURE_LEVEL;
use parking_lot::Mutex;
use status::members::{Member, MemberRole, MemberStats, SILENT_SECONDS};
use tokio::sync::watch;

use crate::relay::Relay;
use crate::uplink::{stamped, time_ms};

/// A process that has been silent for this long is forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// The largest report, in bytes. It holds more than 2,000 mounts.
const FIGURES_MAX: usize = 1 << 20;

/// The number of reports from which a clock's offset is estimated. Delay makes a clock seem behind, so the largest
/// offset is the best estimate.
const OFFSETS: usize = 3;

struct Known {
    heard: Instant,
    level: u32,
    stats: Option<MemberStats>,
    offsets: VecDeque<i64>,
}

impl Known {
    /// `None` until it has sent figures.
    fn has_cache(&self) -> Option<bool> {
        self.stats.as_ref().map(|stats| stats.read_cache.is_some())
    }
}

/// A node, a role, and the address of a metadata server outside set 0, which may share both with another.
type Process = (String, Role, Option<String>);

/// The processes of a cluster.
#[derive(Default)]
pub struct Members {
    known: Mutex<BTreeMap<Process, Known>>,
    relay: Relay,
    agent_relay: Relay,
    cache_changes: watch::Sender<()>,
}

impl Members {
    /// The way to send requests to clients.
    pub fn relay(&self) -> &Relay {
        &self.relay
    }

    /// The same for agents, which have the same node names.
    pub fn agent_relay(&self) -> &Relay {
        &self.agent_relay
    }

    /// Notes the figures of the leader itself.
    pub fn note_own(&self, name: &Name, stats: MemberStats) {
        self.note(name, FEATURE_LEVEL, &stamped(stats));
    }

    /// Notes a periodic call. Not every call has figures.
    pub(crate) fn note(&self, peer: &Name, level: u32, stats: &[u8]) {
        let stats = Some(stats).filter(|stats| stats.len() <= FIGURES_MAX);
        let stats: Option<MemberStats> = stats.and_then(|stats| serde_json::from_slice(stats).ok());
        let new = || Known { heard: Instant::now(), level, stats: None, offsets: VecDeque::new() };
        let mut all = self.known.lock();
        // Outside Kubernetes, a client that creates volumes has the operator's role.
        let role = if peer.role == Role::Operator { Role::Client } else { peer.role };
        let address =
            stats.as_ref().filter(|_| role == Role::Metadata).and_then(|stats| stats.address.clone());
        let known = all.entry((peer.node.clone(), role, address)).or_insert_with(new);
        if known.level != level || known.stats.is_none() {
            *known = new();
        }
        if let Some(stats) = stats {
            if known.has_cache() != Some(stats.read_cache.is_some()) {
                self.cache_changes.send_replace(());
            }
            known.offsets.push_front((stats.time_ms as i64).saturating_sub(time_ms() as i64));
            known.offsets.truncate(OFFSETS);
            (known.heard, known.stats) = (Instant::now(), Some(stats));
        }
    }

    /// The node and role of each process whose last report is older than `age`, or else of each other process.
    pub(crate) fn by_age(&self, age: Duration, is_older: bool) -> Vec<(String, Role)> {
        let all = self.known.lock();
        all.iter()
            .filter(|(_, known)| (known.heard.elapsed() >= age) == is_older)
            .map(|((node, role, _), _)| (node.clone(), *role))
            .collect()
    }

    /// Whether each process has a cache; `None` until it has sent figures.
    pub(crate) fn caches(&self) -> Vec<((String, Role), Option<bool>)> {
        let all = self.known.lock();
        all.iter().map(|((node, role, _), known)| ((node.clone(), *role), known.has_cache())).collect()
    }

    /// Changes when a process first says whether it has a cache, says otherwise, or is forgotten as departed.
    pub(crate) fn cache_changes(&self) -> watch::Receiver<()> {
        self.cache_changes.subscribe()
    }

    /// Forgets a process until it calls again.
    pub(crate) fn forget(&self, process: &(String, Role)) {
        self.known.lock().remove(&(process.0.clone(), process.1, None));
        self.cache_changes.send_replace(());
    }

    /// All processes, sorted by node.
    pub fn all(&self) -> Vec<Member> {
        let mut all = self.known.lock();
        all.retain(|_, known| known.heard.elapsed() < FORGOTTEN_AFTER);
        let members = all.iter().map(|((node, role, _), known)| {
            let age_seconds = known.heard.elapsed().as_secs();
            Member {
                node: node.clone(),
                role: match role {
                    _ if node.ends_with(identity::GATEWAY_SUFFIX) => MemberRole::Gateway,
                    Role::Metadata => MemberRole::Metadata,
                    Role::Agent => MemberRole::Agent,
                    Role::Replicator => MemberRole::Replicator,
                    Role::Client | Role::Operator => MemberRole::Client,
                },
                age_seconds,
                silent: age_seconds > SILENT_SECONDS,
                clock_offset_ms: known
                    .offsets
                    .iter()
                    .copied()
                    .max()
                    .filter(|_| known.offsets.len() == OFFSETS),
                level: known.level,
                stats: known.stats.clone(),
            }
        });
        members.collect()
    }
}
