//! The grants that the leader of a partition checks requests against, and the requests that had none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use status::node_access::{AccessMode, Attempt};
use tokio::sync::watch;
use tokio::time::Instant;
use types::VolumeId;

/// How long a grant may take to follow its pod. It is less than the time that a CSI driver waits for an answer.
const GRANT_DELAY: Duration = Duration::from_secs(3);

/// How long a refusal is reported, and so how long an audit must find none before enforcement begins by itself.
pub(super) const REFUSAL_KEPT: Duration = Duration::from_secs(3600);

/// The most refusals that are kept for one node.
const OF_NODE_MAX: usize = 64;

/// The grants in effect. Nodes are known by their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Table {
    /// The mode of all nodes; `None` outside Kubernetes.
    pub(crate) mode: Option<AccessMode>,
    /// The nodes to which `mode` does not apply.
    pub(crate) exempt: BTreeSet<u64>,
    /// The nodes whose grants are enforced in any mode.
    pub(crate) limited: BTreeSet<u64>,
    /// For each node and volume, the bits of what it may attempt.
    grants: BTreeMap<u64, BTreeMap<u32, u8>>,
}

fn bit(attempt: Attempt) -> u8 {
    match attempt {
        Attempt::Use => 1,
        Attempt::Write => 2,
        Attempt::Open => 4,
        Attempt::Unknown => 8,
    }
}

impl Table {
    /// Lets a node use its sessions on a volume, and perhaps change the volume and open it.
    pub(crate) fn grant(&mut self, node: u64, volume: u32, writes: bool, opens: bool) {
        let bits = self.grants.entry(node).or_default().entry(volume).or_default();
        *bits |= bit(Attempt::Use);
        *bits |= if writes { bit(Attempt::Write) } else { 0 };
        *bits |= if opens { bit(Attempt::Open) } else { 0 };
    }

    fn mode_of(&self, node: u64) -> Option<AccessMode> {
        match self.limited.contains(&node) {
            true => Some(AccessMode::Enforce),
            false => self.mode.filter(|_| !self.exempt.contains(&node)),
        }
    }

    /// Whether requests of a node are refused if it has no grant for them.
    pub(crate) fn is_enforced(&self, node: u64) -> bool {
        self.mode_of(node).is_some_and(|mode| mode != AccessMode::Audit)
    }

    /// Whether a node needs a grant for this, in either mode, and has none.
    pub(crate) fn lacks(&self, node: u64, volume: VolumeId, attempt: Attempt) -> bool {
        let bits = || self.grants.get(&node)?.get(&volume.0).copied();
        self.mode_of(node).is_some() && bits().unwrap_or(0) & bit(attempt) == 0
    }

    /// Whether a volume has grants, and they only allow reading.
    pub(crate) fn is_only_read(&self, volume: VolumeId) -> bool {
        let users =
            || self.grants.iter().filter(|(_, own)| own.contains_key(&volume.0)).map(|(node, _)| *node);
        users().next().is_some()
            && users().all(|node| self.is_enforced(node) && self.lacks(node, volume, Attempt::Write))
    }

    /// The volumes that a node has grants for.
    pub(crate) fn volumes_of(&self, node: u64) -> Vec<VolumeId> {
        self.grants.get(&node).into_iter().flat_map(BTreeMap::keys).map(|id| VolumeId(*id)).collect()
    }
}

/// The requests of a node for a volume that had no grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Ungranted {
    pub(crate) node: u64,
    pub(crate) volume: u32,
    /// What the node tried last.
    pub(crate) attempt: Attempt,
    /// The time since then.
    pub(crate) age_seconds: u64,
}

struct Noted {
    attempt: Attempt,
    first: Instant,
    last: Instant,
}

/// Checks requests against the grants. It allows everything until it gets a table.
#[derive(Default)]
pub(crate) struct Gate {
    /// The table, and how often it has changed.
    table: watch::Sender<(u64, Arc<Table>)>,
    noted: Mutex<BTreeMap<(u64, u32), Noted>>,
}

impl Gate {
    /// The grants in effect.
    pub(crate) fn table(&self) -> Arc<Table> {
        self.numbered().1
    }

    /// The grants in effect, after a number that changes with them.
    pub(crate) fn numbered(&self) -> (u64, Arc<Table>) {
        self.table.borrow().clone()
    }

    /// Replaces the grants. A request that has only come before its grant is no longer a refusal.
    pub(crate) fn set(&self, table: Table) {
        self.noted.lock().retain(|(node, id), noted| table.lacks(*node, VolumeId(*id), noted.attempt));
        self.table.send_if_modified(|(number, known)| {
            let is_new = **known != table;
            if is_new {
                (*number, *known) = (*number + 1, Arc::new(table));
            }
            is_new
        });
    }

    /// Whether a request is served by the `table` that it began with. One without a grant is noted in either mode.
    ///
    /// A mount that waits for another node keeps asking for a while after its pod is deleted. So an attempt to open is not noted
    /// during the grace period of a withdrawn grant.
    pub(crate) fn admits(&self, table: &Table, node: u64, volume: VolumeId, attempt: Attempt) -> bool {
        if !table.lacks(node, volume, attempt) {
            return true;
        }
        if attempt != Attempt::Open || table.lacks(node, volume, Attempt::Use) {
            self.note(Ungranted { node, volume: volume.0, attempt, age_seconds: 0 });
        }
        !table.is_enforced(node)
    }

    /// Whether a node may open a volume. Kubelet may be faster than the operator, so this waits a little for the grant.
    pub(crate) async fn admits_opening(&self, table: &Table, node: u64, volume: VolumeId) -> bool {
        let passes = |table: &Table| !table.is_enforced(node) || !table.lacks(node, volume, Attempt::Open);
        if passes(table) {
            return self.admits(table, node, volume, Attempt::Open);
        }
        let mut tables = self.table.subscribe();
        let granted = async { drop(tables.wait_for(|(_, table)| passes(table)).await) };
        // The check below has the outcome.
        let _ = tokio::time::timeout(GRANT_DELAY, granted).await;
        self.admits(&self.table(), node, volume, Attempt::Open)
    }

    /// Notes a refusal, which may be that of another partition.
    pub(crate) fn note(&self, Ungranted { node, volume, attempt, age_seconds }: Ungranted) {
        let now = Instant::now();
        let last = now.checked_sub(Duration::from_secs(age_seconds)).unwrap_or(now);
        let mut all = self.noted.lock();
        if let Some(noted) = all.get_mut(&(node, volume)) {
            if last >= noted.last {
                (noted.attempt, noted.last) = (attempt, last);
            }
        } else if all.range((node, 0)..=(node, u32::MAX)).count() < OF_NODE_MAX {
            all.insert((node, volume), Noted { attempt, first: last, last });
        }
    }

    /// The recent refusals for which no grant has arrived, newest first.
    pub(crate) fn refusals(&self) -> Vec<Ungranted> {
        let (table, mut all) = (self.table(), self.noted.lock());
        all.retain(|(node, id), noted| {
            noted.last.elapsed() < REFUSAL_KEPT && table.lacks(*node, VolumeId(*id), noted.attempt)
        });
        let settled = all.iter().filter(|(_, noted)| noted.first.elapsed() >= GRANT_DELAY);
        let mut refusals: Vec<Ungranted> = settled
            .map(|(&(node, volume), Noted { attempt, last, .. })| Ungranted {
                node,
                volume,
                attempt: *attempt,
                age_seconds: last.elapsed().as_secs(),
            })
            .collect();
        refusals.sort_by_key(|refusal| refusal.age_seconds);
        refusals
    }
}
