//! Failure detection by the Leases of nodes: a kubelet renews that of its node four times within the Lease's duration.
//!
//! Clocks of nodes are not compared. The age of a renewal is how long this process has observed it, by its own monotonic clock, while the
//! API server answered.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::Timestamp;

use super::INTERVAL;

/// The last renewal of a lost node is older than half of the Lease's duration, and than this.
const LOST_MIN: Duration = Duration::from_secs(20);

/// The duration of a Lease that has none: kubelet's default.
const DURATION: Duration = Duration::from_secs(40);

/// The longest interval between two answers of the API server. In a longer one it may have been away, and no kubelet could renew a Lease.
const GAP_MAX: Duration = Duration::from_secs(8);

/// The most nodes that can be lost at once, in percent. If more are silent, the fault lies in the network, in the API server or on this
/// side of a partition. One node can always be lost, and in stretch mode one whole data center besides.
const LOST_PERCENT_MAX: usize = 30;

/// The fields of a Lease that its kubelet writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Renewal {
    at: Option<Timestamp>,
    duration: Duration,
}

/// The last renewal of a node.
#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    renewal: Renewal,
    /// The first answer with it, and the last question whose answer had it.
    since: Instant,
    until: Instant,
    /// Whether an earlier one was observed too: the kubelet was alive then.
    has_moved: bool,
}

impl Heartbeat {
    fn age(&self) -> Duration {
        self.until.saturating_duration_since(self.since)
    }

    fn is_silent(&self) -> bool {
        self.age() >= LOST_MIN.max(self.renewal.duration / 2)
    }

    /// The longest interval in which two renewals of a live node are observed. Kubelet adds a jitter of up to 4 %.
    fn period_max(&self) -> Duration {
        self.renewal.duration * 11 / 40 + INTERVAL
    }
}

/// The Leases of all nodes, observed without a gap.
#[derive(Default)]
pub struct Leases {
    /// The last answer of the API server.
    answered: Option<Instant>,
    nodes: BTreeMap<String, Heartbeat>,
    /// In stretch mode, the names of the nodes in each data center.
    pub(super) data_centers: Vec<BTreeSet<String>>,
}

/// The state of all nodes, by their Leases.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Nodes {
    /// Nodes whose kubelet is silent, while enough others are not.
    pub lost: BTreeSet<String>,
    /// Nodes whose kubelet was observed to renew the Lease.
    pub alive: BTreeSet<String>,
    /// The number of silent nodes and that of all, if too many are silent at once.
    pub too_many: Option<(usize, usize)>,
}

impl Leases {
    /// Adds an answer of the API server. After a gap, earlier ones count no more.
    pub fn note(&mut self, asked: Instant, answered: Instant, leases: &[impl Borrow<Lease>]) {
        let last = self.answered.replace(answered);
        let has_gap = last.is_none_or(|last| answered.duration_since(last) > GAP_MAX);
        let mut before = std::mem::take(&mut self.nodes);
        if has_gap {
            before.clear();
        }
        for lease in leases {
            let lease: &Lease = lease.borrow();
            let (Some(node), renewal) = (&lease.metadata.name, renewal(lease)) else { continue };
            let beat = match before.remove(node) {
                Some(beat) if beat.renewal == renewal => Heartbeat { until: asked, ..beat },
                other => Heartbeat { renewal, since: answered, until: answered, has_moved: other.is_some() },
            };
            self.nodes.insert(node.clone(), beat);
        }
    }

    /// The nodes whose Leases must come from the API server at `now`: those that are overdue and not yet known to be silent.
    /// If there are none, the longest unchanged one is read, to show that the API server answers.
    pub fn doubtful(&self, now: Instant) -> BTreeSet<String> {
        let is_overdue = |beat: &Heartbeat| now.saturating_duration_since(beat.since) > beat.period_max();
        let overdue = self.nodes.iter().filter(|(_, beat)| is_overdue(beat) && !beat.is_silent());
        let mut nodes: BTreeSet<String> = overdue.map(|(node, _)| node.clone()).collect();
        if nodes.is_empty() {
            nodes.extend(self.nodes.iter().min_by_key(|(_, beat)| beat.since).map(|(node, _)| node.clone()));
        }
        nodes
    }

    /// Whether this Lease shows the renewal that was last observed for the node.
    pub fn is_unchanged(&self, node: &str, lease: &Lease) -> bool {
        self.nodes.get(node).is_some_and(|beat| beat.renewal == renewal(lease))
    }

    /// Starts anew, after a request that failed. Returns whether anything was known.
    pub fn forget(&mut self) -> bool {
        self.nodes.clear();
        self.answered.take().is_some()
    }

    /// The state at `now`; empty if the last answer is too old.
    pub fn nodes(&self, now: Instant) -> Nodes {
        if self.answered.is_none_or(|answered| now.saturating_duration_since(answered) > GAP_MAX) {
            return Nodes::default();
        }
        let named = |which: &dyn Fn(&Heartbeat) -> bool| -> BTreeSet<String> {
            self.nodes.iter().filter(|(_, beat)| which(beat)).map(|(node, _)| node.clone()).collect()
        };
        let alive = named(&|beat| beat.has_moved && beat.age() <= beat.period_max());
        let silent_zone = self.silent_data_center();
        let counted = || {
            let is_counted = move |node: &String| silent_zone.is_none_or(|zone| !zone.contains(node));
            self.nodes.iter().filter(move |(node, _)| is_counted(node)).map(|(_, beat)| beat)
        };
        let (all, silent) = (counted().count(), counted().filter(|beat| beat.is_silent()).count());
        let most = (all * LOST_PERCENT_MAX / 100).max(1);
        let too_many = (silent > most).then_some((silent, all));
        // The last renewals of nodes that fail together are up to a period apart. So a silent node counts as lost only once the others have
        // renewed their Leases after that.
        let unheard = |since: Instant| counted().filter(|beat| beat.since <= since).count();
        let lost = named(&|beat| beat.is_silent() && unheard(beat.since + beat.period_max()) <= most);
        Nodes { lost, alive, too_many }
    }

    /// The nodes of a data center, if all of them are silent. They do not count toward the limit.
    fn silent_data_center(&self) -> Option<&BTreeSet<String>> {
        self.data_centers.iter().find(|nodes| {
            let mut beats = nodes.iter().filter_map(|node| self.nodes.get(node)).peekable();
            beats.peek().is_some() && beats.all(Heartbeat::is_silent)
        })
    }
}

fn renewal(lease: &Lease) -> Renewal {
    let spec = lease.spec.as_ref();
    let seconds = spec.and_then(|spec| u64::try_from(spec.lease_duration_seconds?).ok());
    Renewal {
        at: spec.and_then(|spec| Some(spec.renew_time.as_ref()?.0)),
        duration: seconds.map_or(DURATION, Duration::from_secs),
    }
}

#[cfg(test)]
#[path = "leases_tests.rs"]
mod tests;
