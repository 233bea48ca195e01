//! Forgets the agents whose disks the cluster no longer uses.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use store::DiskId;

use super::{Agent, Nodes};

/// An agent that has been silent for this long is forgotten, once all its disks are retired or on other nodes.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// How often agents to forget are looked for.
const FORGET_BEAT: Duration = Duration::from_secs(60);

impl Nodes {
    /// Forgets the agents that have been silent for `silence` and have no disk that the cluster still uses.
    pub(crate) async fn forget_agents(&self, silence: Duration) {
        let is_silent = |agent: &Agent| !agent.is_here && agent.heard.elapsed() >= silence;
        if !self.agents.lock().values().any(is_silent) {
            return;
        }
        // After an error, the next round tries again.
        let Ok(disks) = self.driver.disk_nodes().await else { return };
        let used: BTreeSet<DiskId> = disks.into_iter().map(|(disk, ..)| disk).collect();
        self.agents.lock().retain(|node, agent| {
            let stays = !is_silent(agent) || agent.disks.keys().any(|disk| used.contains(disk));
            if !stays {
                tracing::info!(node, "forgetting a storage node that is silent and has no disks in use");
            }
            stays
        });
    }
}

/// Periodically forgets replaced agents. It is separate from [`super::monitor_nodes`] because it waits for the metadata service.
pub(super) async fn keep_forgetting(nodes: Weak<Nodes>) {
    loop {
        tokio::time::sleep(FORGET_BEAT).await;
        let Some(nodes) = nodes.upgrade() else { return };
        nodes.forget_agents(FORGOTTEN_AFTER).await;
        nodes.forget_devices().await;
    }
}
