//! Nodes that will not return: their Kubernetes Node was deleted, or an administrator has removed them.
//!
//! The leader forgets their silent processes, so that nothing waits for them. A removal refuses no call, and is withdrawn if the node
//! returns after all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use identity::{Name, Role};
use placement::DriverError;
use status::members::SILENT_SECONDS;
use types::Feature;

use super::Nodes;
use crate::wire::node_number;

/// The prefix of the records of removed nodes. The node's name follows, and the value is the time of the removal.
const REMOVED: &str = "removed/";

/// A record is deleted after this many seconds.
const KEPT: u64 = 45 * 24 * 60 * 60;

/// For this many seconds after a removal, a process that is not silent yet does not count as a return.
const STOPPING: u64 = 60;

/// A process is silent after this long without a report.
const SILENT: Duration = Duration::from_secs(SILENT_SECONDS);

/// How often departed processes and returned nodes are looked for.
const PERIOD: Duration = Duration::from_secs(5);

impl Nodes {
    /// Records that these nodes will not return, durably, and forgets their silent processes.
    pub async fn note_removed(&self, names: &[String]) -> Result<(), DriverError> {
        if names.is_empty() || !self.driver.has(Feature::NodeRecords) {
            return Ok(());
        }
        let known = self.departed_names();
        for name in names.iter().filter(|name| !known.contains(*name) && identity::check_node(name).is_ok()) {
            self.driver.put_record(&format!("{REMOVED}{name}"), &self.driver.wall()).await?;
        }
        self.forget_departed().await;
        Ok(())
    }

    /// The numbers of the clients on nodes that will not return.
    pub fn departed(&self) -> BTreeSet<u64> {
        let cluster = self.who.name().cluster;
        self.departed_names()
            .into_iter()
            .map(|node| node_number(&Name { cluster, role: Role::Client, node }))
            .collect()
    }

    /// Forgets the silent processes of those nodes, and the silent agents whose disks are all retired.
    pub async fn forget_departed(&self) {
        self.forget_departed_after(SILENT).await;
    }

    pub(crate) async fn forget_departed_after(&self, silence: Duration) {
        // After an error, the next round tries again.
        for process in self.gone_among(self.members.by_age(silence, true)).await.unwrap_or_default() {
            tracing::info!(node = process.0, role = ?process.1, "forgetting a process that will not return");
            self.members.forget(&process);
        }
    }

    /// Those of these processes that will not return if they are silent.
    pub(super) async fn gone_among(
        &self,
        mut processes: Vec<(String, Role)>,
    ) -> Result<Vec<(String, Role)>, DriverError> {
        if processes.is_empty() {
            return Ok(processes);
        }
        let mut with_disks = BTreeSet::new();
        if processes.iter().any(|(_, role)| *role == Role::Agent) {
            with_disks.extend(self.driver.disk_nodes().await?.into_iter().filter_map(|(_, node, _)| node));
        }
        let departed = self.departed_names();
        processes.retain(|(node, role)| match role {
            // Membership in the Raft group decides about replicas.
            Role::Metadata => false,
            Role::Agent => departed.contains(node) || !with_disks.contains(node),
            Role::Client | Role::Operator | Role::Replicator => departed.contains(node),
        });
        Ok(processes)
    }

    /// Deletes the records of nodes that have returned, and old ones. `now` is in seconds since 1970.
    pub(crate) async fn withdraw_removals(&self, now: u64) -> Result<(), DriverError> {
        let removals = self.removals();
        if removals.is_empty() {
            return Ok(());
        }
        let heard: BTreeSet<String> =
            self.members.by_age(SILENT, false).into_iter().map(|(node, _)| node).collect();
        for (node, since) in removals {
            if now.saturating_sub(since) > if heard.contains(&node) { STOPPING } else { KEPT } {
                self.driver.delete_record(&format!("{REMOVED}{node}")).await?;
            }
        }
        Ok(())
    }

    fn removals(&self) -> BTreeMap<String, u64> {
        self.driver.records_under(REMOVED)
    }

    fn departed_names(&self) -> BTreeSet<String> {
        let mut names = self.removed.deleted();
        names.extend(self.removals().into_keys());
        names
    }
}

/// Forgets departed processes and withdraws removals, until `nodes` is dropped.
pub(super) async fn keep_forgetting(nodes: Weak<Nodes>) {
    loop {
        clock::sleep_aligned(PERIOD).await;
        let Some(nodes) = nodes.upgrade() else { return };
        nodes.forget_departed().await;
        if let Err(error) = nodes.withdraw_removals(nodes.driver.wall()).await {
            tracing::debug!(%error, "cannot delete the record of a removed node; will retry");
        }
    }
}
