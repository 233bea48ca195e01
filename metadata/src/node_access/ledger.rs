//! The records of the grants, and the clocks of those that have been withdrawn.
//!
//! A withdrawn grant opens nothing, but the node keeps using its sessions for a while, so that it can store its buffered writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use status::node_access::{AccessMode, EnforcementWait};
use types::Feature;

use super::Table;
use super::gate::REFUSAL_KEPT;

/// The key of the [`Settings`].
pub(super) const SETTINGS: &str = "node-access";

/// The prefix of a [`NodeRecord`]. The node's name follows.
pub(super) const NODE: &str = "grant/";

/// A withdrawn grant ends after this long, once the node has stored its writes.
pub(super) const GRACE: Duration = Duration::from_secs(120);

/// It ends after this long in any case.
pub(super) const GRACE_MAX: Duration = Duration::from_secs(600);

/// The withdrawn grant of a silent node is forgotten after this long, if the node has no session on the volume.
const FORGOTTEN: Duration = Duration::from_secs(3600);

/// The pause between two attempts to end a grant.
const RETRY: Duration = Duration::from_secs(15);

/// Volumes by their IDs, and whether each may be changed.
pub(crate) type Volumes = BTreeMap<u32, bool>;

/// What applies to all nodes of Kubernetes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    /// Whether the cluster had no volumes yet when it got its first grants, or has passed an [`Audit`] since.
    #[serde(rename = "is_new")]
    pub(super) enforces_by_default: bool,
    /// `None` until an operator has sent grants.
    pub(super) mode: Option<AccessMode>,
    pub(super) exempt: BTreeSet<String>,
}

/// The grants of a node or a gateway.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeRecord {
    pub(super) granted: Volumes,
    /// What was granted before, beyond `granted`, and has not ended yet.
    pub(super) withdrawn: Volumes,
    /// The volumes whose grants have ended while the node kept a session.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) ended: BTreeSet<u32>,
    /// If a join token has limited the node: the hash of the secret of the data directory that has joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<String>,
}

impl NodeRecord {
    /// The record after the node's grants have become `granted`.
    pub(super) fn with(&self, granted: Volumes) -> NodeRecord {
        let mut withdrawn = self.withdrawn.clone();
        for (volume, writes) in &self.granted {
            *withdrawn.entry(*volume).or_default() |= *writes;
        }
        withdrawn.retain(|volume, writes| granted.get(volume).copied() < Some(*writes));
        let ended = self.ended.iter().copied().filter(|volume| !granted.contains_key(volume)).collect();
        NodeRecord { granted, withdrawn, ended, owner: self.owner.clone() }
    }

    /// Gives a session that is older than the node's limit the grace period of a withdrawn grant. Returns false if the volume
    /// has had a grant, so that the period cannot be repeated.
    pub(super) fn spare(&mut self, volume: u32) -> bool {
        let is_known = self.granted.contains_key(&volume)
            || self.withdrawn.contains_key(&volume)
            || self.ended.contains(&volume);
        self.withdrawn.extend((!is_known).then_some((volume, true)));
        !is_known
    }
}

impl Settings {
    /// The settings after the operator has asked for this mode. `audit` is what the leader has seen under the present ones.
    pub(super) fn with(&self, mode: Option<AccessMode>, exempt: BTreeSet<String>, audit: Audit) -> Settings {
        let has_passed =
            mode.is_none() && self.mode.is_some() && exempt == self.exempt && audit.waits_for().is_none();
        let enforces_by_default = self.enforces_by_default || has_passed;
        let default = if enforces_by_default { AccessMode::Enforce } else { AccessMode::Audit };
        Settings { enforces_by_default, mode: Some(mode.unwrap_or(default)), exempt }
    }
}

/// What decides whether an upgraded cluster may begin to enforce its grants.
#[derive(Clone, Copy, Default)]
pub(super) struct Audit {
    /// The committed feature level.
    pub(super) level: u32,
    pub(super) has_refusals: bool,
    /// For how long this leader has checked requests under the present settings.
    pub(super) lasted: Duration,
}

impl Audit {
    /// `None` if enforcement may begin.
    pub(super) fn waits_for(self) -> Option<EnforcementWait> {
        if !Feature::DefaultEnforcement.is_in(self.level) {
            Some(EnforcementWait::Level)
        } else if self.has_refusals {
            Some(EnforcementWait::Refusals)
        } else {
            (self.lasted < REFUSAL_KEPT).then_some(EnforcementWait::Audit)
        }
    }
}

/// The time since a grant was withdrawn, or since this process leads.
#[derive(Clone, Copy, Default)]
struct Clock {
    total: Duration,
    /// The part of it in which the node could store its writes, and a new pod would have renewed the grant.
    counted: Duration,
    /// The `total` before which no further attempt is made to end the grant.
    retry_at: Duration,
}

/// A withdrawn grant that may end now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Due {
    pub(super) node: String,
    pub(super) volume: u32,
    /// How much of its grace period has passed.
    pub(super) counted: Duration,
}

/// All grants.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) settings: Settings,
    nodes: BTreeMap<String, NodeRecord>,
    /// Has an entry for each withdrawn grant.
    clocks: BTreeMap<String, BTreeMap<u32, Clock>>,
    /// The nodes with withdrawn grants that are not heard. Their clocks stand still, so those grants are not in effect.
    pub(super) silent: BTreeSet<String>,
}

impl Ledger {
    /// The record of a node. It is empty if the node has no grants.
    pub(super) fn record(&self, node: &str) -> NodeRecord {
        self.nodes.get(node).cloned().unwrap_or_default()
    }

    /// Enters a record that has been stored.
    pub(super) fn enter(&mut self, node: String, record: NodeRecord) {
        let before = self.clocks.remove(&node).unwrap_or_default();
        let clock = |volume: &u32| (*volume, before.get(volume).copied().unwrap_or_default());
        if !record.withdrawn.is_empty() {
            self.clocks.insert(node.clone(), record.withdrawn.keys().map(clock).collect());
        }
        if record == NodeRecord::default() {
            self.nodes.remove(&node);
        } else {
            self.nodes.insert(node, record);
        }
    }

    /// The records that change if `wanted` are all grants of Kubernetes.
    pub(super) fn changes(&self, mut wanted: BTreeMap<String, Volumes>) -> Vec<(String, NodeRecord)> {
        for node in self.nodes.keys() {
            wanted.entry(node.clone()).or_default();
        }
        let change = |(node, granted): (String, Volumes)| {
            let before = self.record(&node);
            (before.owner.is_none() && before.granted != granted).then(|| (node, before.with(granted)))
        };
        wanted.into_iter().filter_map(change).collect()
    }

    /// The nodes that join tokens have limited.
    pub(super) fn limited(&self) -> Vec<String> {
        self.nodes.iter().filter(|(_, record)| record.owner.is_some()).map(|(node, _)| node.clone()).collect()
    }

    /// Lets time pass. `is_confirmed` says that the operator is sending grants. Returns the grants to try to end.
    pub(super) fn advance(
        &mut self,
        time: Duration,
        is_confirmed: bool,
        is_heard: impl Fn(&str) -> bool,
    ) -> Vec<Due> {
        self.silent = self.clocks.keys().filter(|node| !is_heard(node)).cloned().collect();
        let mut due = Vec::new();
        for (node, clocks) in &mut self.clocks {
            if !is_confirmed && self.nodes.get(node).is_none_or(|record| record.owner.is_none()) {
                continue;
            }
            let is_silent = self.silent.contains(node);
            for (volume, clock) in clocks {
                clock.total += time;
                clock.counted += if is_silent { Duration::ZERO } else { time };
                let is_over = if is_silent { clock.total >= FORGOTTEN } else { clock.counted >= GRACE };
                if is_over && clock.total >= clock.retry_at {
                    clock.retry_at = clock.total + RETRY;
                    let counted = if is_silent { Duration::ZERO } else { clock.counted };
                    due.push(Due { node: node.clone(), volume: *volume, counted });
                }
            }
        }
        due
    }

    /// Whether a grant has not been renewed since it became due.
    pub(super) fn is_still(&self, due: &Due) -> bool {
        let clock = self.clocks.get(&due.node).and_then(|clocks| clocks.get(&due.volume));
        clock.is_some_and(|clock| !clock.retry_at.is_zero())
    }

    /// The grants in effect.
    pub(super) fn table(&self, number_of: impl Fn(&str) -> u64) -> Table {
        let mut table = Table::default();
        table.mode = self.settings.mode;
        table.exempt = self.settings.exempt.iter().map(|node| number_of(node)).collect();
        for (node, record) in &self.nodes {
            let number = number_of(node);
            table.limited.extend(record.owner.as_ref().map(|_| number));
            for (volume, writes) in &record.granted {
                table.grant(number, *volume, *writes, true);
            }
            for (volume, writes) in record.withdrawn.iter().filter(|_| !self.silent.contains(node)) {
                table.grant(number, *volume, *writes, false);
            }
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use status::node_access::{AccessMode, Attempt, EnforcementWait};
    use types::{FEATURE_LEVEL, VolumeId};

    use super::{Audit, FORGOTTEN, GRACE, Ledger, NodeRecord, REFUSAL_KEPT, Settings};

    fn grant(ledger: &mut Ledger, volumes: &[(u32, bool)]) {
        let wanted = [("a".to_owned(), volumes.iter().copied().collect())];
        for (node, record) in ledger.changes(wanted.into_iter().filter(|_| !volumes.is_empty()).collect()) {
            ledger.enter(node, record);
        }
    }

    fn enforcing(volumes: &[(u32, bool)]) -> Ledger {
        let settings = Settings { mode: Some(AccessMode::Enforce), ..Settings::default() };
        let mut ledger = Ledger { settings, ..Ledger::default() };
        grant(&mut ledger, volumes);
        ledger
    }

    /// Whether the node may open, use and change volume 1.
    fn rights(ledger: &Ledger) -> [bool; 3] {
        let table = ledger.table(|_| 7);
        [Attempt::Open, Attempt::Use, Attempt::Write].map(|attempt| !table.lacks(7, VolumeId(1), attempt))
    }

    #[test]
    fn a_withdrawn_grant_opens_nothing_and_allows_no_more_than_before() {
        let mut ledger = enforcing(&[(1, false)]);
        assert_eq!(rights(&ledger), [true, true, false]);
        grant(&mut ledger, &[]);
        assert_eq!(rights(&ledger), [false, true, false]);
        grant(&mut ledger, &[(1, true)]);
        assert!(ledger.record("a").withdrawn.is_empty());
        grant(&mut ledger, &[(1, false)]);
        assert_eq!((rights(&ledger), ledger.record("a").withdrawn), ([true; 3], [(1, true)].into()));
        grant(&mut ledger, &[]);
        assert_eq!(rights(&ledger), [false, true, true]);
    }

    #[test]
    fn the_grace_period_passes_only_while_the_node_and_the_operator_are_heard() {
        let mut ledger = enforcing(&[(1, true)]);
        assert_eq!(ledger.advance(FORGOTTEN, true, |_| true), []);
        grant(&mut ledger, &[]);
        assert_eq!(ledger.advance(FORGOTTEN, false, |_| true), []);
        assert_eq!(ledger.advance(2 * GRACE, true, |_| false), []);
        assert_eq!(
            rights(&ledger),
            [false; 3],
            "a node cannot stop its clock and go on in another partition"
        );
        assert_eq!(ledger.advance(GRACE / 2, true, |_| true), []);
        assert_eq!(rights(&ledger), [false, true, true]);
        let due = ledger.advance(GRACE / 2, true, |_| true).pop().expect("a grant to end");
        assert!(due.counted == GRACE && ledger.is_still(&due));
        assert_eq!(ledger.advance(Duration::from_secs(1), true, |_| true), [], "attempts are paced");

        grant(&mut ledger, &[(1, true)]);
        grant(&mut ledger, &[]);
        assert!(!ledger.is_still(&due), "another pod has come and gone");
        let due = ledger.advance(FORGOTTEN, true, |_| false).pop().expect("a grant to forget");
        assert_eq!(due.counted, Duration::ZERO);
    }

    #[test]
    fn only_a_session_that_never_had_a_grant_is_spared() {
        let mut record = NodeRecord { ended: [3].into(), ..NodeRecord::default() };
        record = record.with([(1, false), (2, false)].into()).with([(1, false)].into());
        assert_eq!([1, 2, 3, 4, 4].map(|volume| record.spare(volume)), [false, false, false, true, false]);
        assert_eq!(record.withdrawn, [(2, false), (4, true)].into());
        assert!(record.with([(3, true)].into()).ended.is_empty());
    }

    #[test]
    fn only_a_new_cluster_enforces_at_once() {
        for (is_new, asked, expected) in [
            (true, None, AccessMode::Enforce),
            (false, None, AccessMode::Audit),
            (true, Some(AccessMode::Audit), AccessMode::Audit),
            (false, Some(AccessMode::Enforce), AccessMode::Enforce),
        ] {
            let first = Settings { enforces_by_default: is_new, ..Settings::default() };
            let settings = first.with(asked, [].into(), Audit::default());
            assert_eq!((settings.enforces_by_default, settings.mode), (is_new, Some(expected)));
        }
    }

    #[test]
    fn an_upgraded_cluster_enforces_after_a_clean_audit_unless_the_audit_was_chosen() {
        let clean = Audit { level: FEATURE_LEVEL, lasted: REFUSAL_KEPT, ..Audit::default() };
        let auditing = Settings::default().with(None, [].into(), clean);
        assert_eq!(auditing.mode, Some(AccessMode::Audit), "nothing was checked before the first grants");
        for (audit, wait) in [
            (Audit { level: 3, ..clean }, EnforcementWait::Level),
            (Audit { has_refusals: true, ..clean }, EnforcementWait::Refusals),
            (Audit { lasted: REFUSAL_KEPT / 2, ..clean }, EnforcementWait::Audit),
        ] {
            assert_eq!(audit.waits_for(), Some(wait));
            assert_eq!(auditing.with(None, [].into(), audit), auditing);
        }
        assert_eq!(auditing.with(Some(AccessMode::Audit), [].into(), clean), auditing);
        let exempting = Settings { exempt: ["a".to_owned()].into(), ..auditing.clone() };
        assert_eq!(exempting.with(None, [].into(), clean), auditing, "node a has not been audited");

        let enforcing = auditing.with(None, [].into(), clean);
        assert_eq!(enforcing.mode, Some(AccessMode::Enforce));
        assert_eq!(enforcing.with(None, [].into(), Audit { has_refusals: true, ..clean }), enforcing);
        assert_eq!(enforcing.with(Some(AccessMode::Audit), [].into(), clean).mode, Some(AccessMode::Audit));
    }

    #[test]
    fn the_limit_of_a_token_holds_without_a_mode_and_no_operator_changes_it() {
        let mut ledger = Ledger::default();
        assert_eq!(rights(&ledger), [true; 3]);
        let record = NodeRecord { owner: Some("hash".into()), ..NodeRecord::default() };
        ledger.enter("a".into(), record.with([(2, true)].into()));
        grant(&mut ledger, &[(1, true)]);
        assert_eq!(rights(&ledger), [false; 3]);
        assert!(ledger.table(|_| 7).is_enforced(7));
    }

    #[test]
    fn the_records_keep_their_format() {
        let text = r#"{"granted":{"4":true,"17":false},"withdrawn":{"9":true},"ended":[2],"owner":"ab"}"#;
        let record: NodeRecord = serde_json::from_str(text).expect("a record");
        assert_eq!(serde_json::to_string(&record).expect("JSON"), text);
        let text = r#"{"is_new":true,"mode":"enforce","exempt":["a"]}"#;
        let settings: Settings = serde_json::from_str(text).expect("settings");
        assert_eq!(serde_json::to_string(&settings).expect("JSON"), text);
    }
}
