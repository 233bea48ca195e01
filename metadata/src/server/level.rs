//! Raises the feature level of a cluster once all its metadata replicas and agents support it. Runs on the leader.
//!
//! A replica that does not answer blocks the raise until it returns or is removed, because it could not apply the log
//! afterwards. A silent agent blocks it only for a while: old agents keep working at every level, so waiting for them only keeps a
//! rollback possible, while the commands that remove a dead node need the level.
//!
//! When nothing blocks it any more, the raise waits for the rollback window, because the tool that upgrades may still give up and
//! install the older release. A new leader begins the window again.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use namespace::FEATURE_LEVEL;
use parking_lot::Mutex;
use remote::{NodeStatus, Nodes};
use store::DiskId;
use tokio::task::JoinHandle;
use types::Backoff;

use crate::Replica;
use crate::partitions::Coordinator;

/// How long a silent agent blocks the raise, unless it is known to support the level.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// How long a new leader waits for the agent of a disk without a slot: enough for every live agent to find it.
const FIRST_HEARTBEAT_WITHIN: Duration = Duration::from_secs(10);

/// The pause between attempts doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// The task that raises the level. Dropping it stops the task.
pub struct LevelRaiser {
    raise: Arc<Raise>,
    task: JoinHandle<()>,
}

struct Raise {
    replica: Arc<Replica>,
    partitions: Arc<Coordinator>,
    nodes: Arc<Nodes>,
    began: Instant,
    blockers: Mutex<Vec<String>>,
    window: Duration,
    /// When nothing blocked the raise for the first time.
    unblocked: OnceLock<Instant>,
}

impl LevelRaiser {
    /// Starts the task. In a cluster without disks it makes the first attempt before it returns, so that the first disk of a new
    /// cluster joins at the new level.
    pub(super) async fn start(
        replica: Arc<Replica>,
        partitions: Arc<Coordinator>,
        nodes: Arc<Nodes>,
        window: Duration,
    ) -> LevelRaiser {
        let driver = nodes.driver();
        let is_new =
            driver.level() < FEATURE_LEVEL && driver.disk_nodes().await.is_ok_and(|disks| disks.is_empty());
        // At level 0, the cluster may be new although a disk has joined.
        let window = if is_new || driver.level() == 0 { Duration::ZERO } else { window };
        let (blockers, unblocked) = Default::default();
        let raise = Arc::new(Raise {
            replica,
            partitions,
            nodes,
            began: Instant::now(),
            blockers,
            window,
            unblocked,
        });
        if is_new {
            raise.attempt().await;
        }
        let running = Arc::clone(&raise);
        let task = tokio::spawn(async move {
            let mut backoff = Backoff::new(PAUSES.0, PAUSES.1);
            while !running.attempt().await {
                tokio::time::sleep(backoff.next_pause()).await;
            }
        });
        LevelRaiser { raise, task }
    }

    /// The rest of the rollback window, if nothing else holds the level back.
    pub fn window_left(&self) -> Option<Duration> {
        let left = self.raise.window.checked_sub(self.raise.unblocked.get()?.elapsed());
        left.filter(|_| self.raise.blockers.lock().is_empty())
    }

    /// What blocked the last attempt, in a sentence each.
    pub fn blockers(&self) -> Vec<String> {
        self.raise.blockers.lock().clone()
    }
}

impl Drop for LevelRaiser {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Raise {
    /// Raises the level as far as all members support it. Returns whether the cluster is now at this release's level.
    async fn attempt(&self) -> bool {
        let driver = self.nodes.driver();
        let mut blockers = Vec::new();
        while blockers.is_empty() && driver.level() < FEATURE_LEVEL {
            let next = driver.level() + 1;
            blockers = self.find_blockers(next).await;
            if blockers.is_empty() && self.unblocked.get_or_init(Instant::now).elapsed() < self.window {
                self.blockers.lock().clear();
                return false;
            }
            if blockers.is_empty()
                && let Err(error) = driver.raise_level(next).await
            {
                blockers.push(format!("cannot commit the new level: {error}"));
            }
        }
        let is_done = blockers.is_empty();
        let mut last = self.blockers.lock();
        if !is_done && *last != blockers {
            tracing::info!(why = blockers.join("; "), "cannot raise the feature level yet");
        }
        *last = blockers;
        is_done
    }

    async fn find_blockers(&self, wanted: u32) -> Vec<String> {
        let mut blockers = self.partitions.level_blockers(wanted);
        let (before, members) = self.replica.replicas();
        for member in &members {
            let at = &member.address;
            match self.replica.level_of(member).await {
                Some(level) if level >= wanted => {}
                Some(_) => blockers.push(format!("the metadata replica at {at} runs an older release")),
                None => blockers.push(format!("the metadata replica at {at} does not respond")),
            }
        }
        match self.nodes.driver().disk_nodes().await {
            Ok(disks) => {
                blockers.extend(agent_blockers(wanted, &self.nodes.agents(), &disks, self.began.elapsed()))
            }
            Err(error) => blockers.push(format!("cannot list the disks: {error}")),
        }
        if self.replica.replicas().0.nodes != before.nodes {
            blockers.push("the set of metadata replicas is changing".to_owned());
        }
        blockers
    }
}

/// The agents that block level `wanted`. `disks` are as in [`placement::Driver::disk_nodes`], and this replica has led for `led`.
fn agent_blockers(
    wanted: u32,
    agents: &[NodeStatus],
    disks: &[(DiskId, Option<String>, bool)],
    led: Duration,
) -> Vec<String> {
    let old = agents.iter().filter(|agent| agent.level < wanted && agent.silent < SILENCE_MAX);
    let mut blockers: Vec<String> =
        old.map(|agent| format!("the agent on {} runs an older release", agent.name)).collect();
    for (disk, node, has_slot) in disks {
        let is_heard =
            agents.iter().any(|agent| agent.disks.contains(disk) || Some(&agent.name) == node.as_ref());
        if is_heard || led >= if *has_slot { SILENCE_MAX } else { FIRST_HEARTBEAT_WITHIN } {
            continue;
        }
        let blocker = match node {
            Some(node) => format!("the agent on {node} has not sent a heartbeat yet"),
            None => format!("the agent of disk {disk} has not sent a heartbeat yet"),
        };
        if !blockers.contains(&blocker) {
            blockers.push(blocker);
        }
    }
    blockers
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use namespace::FEATURE_LEVEL;
    use remote::NodeStatus;
    use store::DiskId;

    use super::{FIRST_HEARTBEAT_WITHIN, SILENCE_MAX, agent_blockers};

    const DISK: DiskId = DiskId([1; 16]);

    fn agent(level: u32, silent: Duration) -> NodeStatus {
        let (name, disks) = ("a".to_owned(), vec![DISK]);
        NodeStatus {
            name,
            at: None,
            silent,
            level,
            disks,
            free: BTreeMap::new(),
            refused: Vec::new(),
            counters: Vec::new(),
        }
    }

    #[test]
    fn an_old_agent_blocks_until_it_is_upgraded_or_silent_for_long() {
        let blockers = |agent, led| agent_blockers(FEATURE_LEVEL, &[agent], &[(DISK, None, true)], led);
        assert_eq!(
            blockers(agent(0, SILENCE_MAX / 2), SILENCE_MAX * 9),
            ["the agent on a runs an older release"]
        );
        assert_eq!(blockers(agent(0, SILENCE_MAX), SILENCE_MAX), [""; 0]);
        assert_eq!(blockers(agent(FEATURE_LEVEL, Duration::ZERO), Duration::ZERO), [""; 0]);
    }

    #[test]
    fn an_agent_blocks_only_the_levels_that_it_does_not_support() {
        let blocks =
            |wanted| !agent_blockers(wanted, &[agent(1, Duration::ZERO)], &[], Duration::ZERO).is_empty();
        assert!(!blocks(1) && blocks(2));
    }

    #[test]
    fn a_new_leader_waits_a_bounded_time_for_agents_that_it_has_not_heard() {
        let blocks =
            |has_slot, led| !agent_blockers(FEATURE_LEVEL, &[], &[(DISK, None, has_slot)], led).is_empty();
        assert!(blocks(true, FIRST_HEARTBEAT_WITHIN) && !blocks(true, SILENCE_MAX));
        assert!(blocks(false, Duration::ZERO) && !blocks(false, FIRST_HEARTBEAT_WITHIN));
        assert_eq!(
            agent_blockers(FEATURE_LEVEL, &[], &[], Duration::ZERO),
            [""; 0],
            "a new cluster does not wait"
        );
        let missing = [(DiskId([2; 16]), Some("a".to_owned()), true)];
        let heard = [agent(FEATURE_LEVEL, Duration::ZERO)];
        assert_eq!(
            agent_blockers(FEATURE_LEVEL, &heard, &missing, Duration::ZERO),
            [""; 0],
            "only the disk is gone"
        );
    }
}
