//! The processes that have a cache, in replicated records.
//!
//! A cache outlives its process, and the leader's list of members does not. Without these records, `cache drop` would succeed while
//! a node that is off keeps the data.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use identity::Role;
use placement::DriverError;
use types::Feature;

use super::Nodes;

/// How often the records are compared with the reports.
const PERIOD: Duration = Duration::from_secs(1);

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
        if !self.driver.has(Feature::NodeRecords) {
            return Ok(());
        }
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
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(nodes) = nodes.upgrade() else { return };
        if let Err(error) = nodes.record_caches().await {
            tracing::debug!(%error, "cannot record which nodes have a cache; will retry");
        }
    }
}
