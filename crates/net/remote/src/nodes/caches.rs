//! The processes that have a cache, in replicated records.
//!
//! A cache outlives its process, and the leader's list of members does not. Without these records, `cache drop` would succeed while
//! a node that is off keeps the data.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use identity::Role;
use placement::DriverError;
use tokio::sync::watch;
use types::Feature;

use super::Nodes;

/// The least time between two comparisons of the records with the reports.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest. No report shows that a process which this leader has never heard is gone. Its record is ignored until then.
const SWEEP: Duration = Duration::from_secs(60);

/// The roles that can have a cache. A gateway is a client.
const ROLES: [Role; 2] = [Role::Agent, Role::Client];

/// The node's name follows, and the value is the time of the first report.
fn prefix(role: Role) -> &'static str {
    if role == Role::Agent { "cache/agent/" } else { "cache/client/" }
}

fn key((node, role): &(String, Role)) -> String {
    format!("{}{node}", prefix(*role))
}

impl Nodes {
    /// The node and role of each process that has reported a cache to any leader, unless it is gone for good.
    pub async fn cache_owners(&self) -> Result<BTreeSet<(String, Role)>, DriverError> {
        let mut owners = self.recorded_caches();
        for process in self.gone_among(owners.iter().cloned().collect()).await? {
            owners.remove(&process);
        }
        Ok(owners)
    }

    fn recorded_caches(&self) -> BTreeSet<(String, Role)> {
        let of =
            |role| self.driver.records_under::<u64>(prefix(role)).into_keys().map(move |node| (node, role));
        ROLES.into_iter().flat_map(of).collect()
    }

    /// Records new caches. Deletes the records of processes that no longer have one, or that are gone for good.
    pub(crate) async fn record_caches(&self) -> Result<(), DriverError> {
        let (mut recorded, reported) = (self.recorded_caches(), self.members.caches());
        for (process, has_cache) in reported {
            match (has_cache, recorded.remove(&process)) {
                (Some(true), false) if ROLES.contains(&process.1) => {
                    self.driver.put_record(&key(&process), &self.driver.wall()).await?
                }
                (Some(false), true) => self.driver.delete_record(&key(&process)).await?,
                _ => {}
            }
        }
        for process in self.gone_among(recorded.into_iter().collect()).await? {
            self.driver.delete_record(&key(&process)).await?;
        }
        Ok(())
    }
}

/// Writes the records until `nodes` is dropped.
pub(super) async fn keep_records(nodes: Weak<Nodes>) {
    let Some(changes) = nodes.upgrade().map(|nodes| nodes.members.cache_changes()) else { return };
    follow(changes, || record(nodes.clone())).await;
}

/// Returns whether the records are current.
async fn record(nodes: Weak<Nodes>) -> bool {
    let Some(nodes) = nodes.upgrade().filter(|nodes| nodes.driver.has(Feature::NodeRecords)) else {
        return false;
    };
    let recorded = nodes.record_caches().await;
    recorded
        .inspect_err(|error| tracing::debug!(%error, "cannot record which nodes have a cache; will retry"))
        .is_ok()
}

/// Calls `update` after each change, and again until it succeeds. Ends when the sender is dropped.
async fn follow<F: Future<Output = bool>>(mut changes: watch::Receiver<()>, update: impl Fn() -> F) {
    let mut is_current = false;
    while changes.has_changed().is_ok() {
        tokio::time::sleep(PAUSE).await;
        if is_current {
            // All outcomes lead to an update.
            let _ = tokio::time::timeout(SWEEP, changes.changed()).await;
        }
        changes.mark_unchanged();
        is_current = update().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use identity::Name;
    use status::members::MemberStats;

    use super::{Duration, Role, follow};
    use crate::members::Members;

    #[tokio::test(start_paused = true)]
    async fn the_records_are_compared_after_changes_and_failures_and_otherwise_once_a_minute() {
        let (members, updates) = (Members::default(), Arc::new(AtomicU32::new(0)));
        let counted = Arc::clone(&updates);
        // The first two fail.
        let update = move || std::future::ready(counted.fetch_add(1, Ordering::Relaxed) >= 2);
        let task = tokio::spawn(follow(members.cache_changes(), update));
        let name =
            |node: u32| Name { cluster: uuid::Uuid::nil(), role: Role::Client, node: format!("n{node}") };
        // The nodes that report, for how many seconds, and the updates so far.
        for (nodes, seconds, expected) in [(0, 10, 3), (100, 10, 4), (100, 45, 4), (100, 10, 5), (101, 10, 6)]
        {
            for _ in 0..seconds {
                (0..nodes).for_each(|node| members.note_own(&name(node), MemberStats::default()));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(updates.load(Ordering::Relaxed), expected, "{nodes} nodes for {seconds} s");
        }
        drop(members);
        task.await.expect("it ends with the members");
    }
}
