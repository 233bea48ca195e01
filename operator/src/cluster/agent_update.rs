//! Pure logic that decides which agent an update replaces next, or what it waits for.
//!
//! | what is wrong | the update |
//! |---|---|
//! | An agent that worked before its update is not back. | waits without a limit, because the new template may be broken |
//! | Data lacks copies. | waits while they are rebuilt, and for [`PATIENCE`] once that has stopped |
//! | An outdated agent does not work, or is the only one that lacks data. | replaces it first, because that may repair it |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use status::DiskState;
use status::admin::NodeReport;
use status::text::listed;
use types::ByteSize;

use crate::cluster::daemons::{Daemon, Outdated};
use crate::cluster::observe::Waiting;
use crate::cluster::report::Report;

/// How long the update waits for a repair that makes no progress. Agents of release 0.3 need most of this time to list a large disk,
/// before anything is copied.
const PATIENCE: Duration = Duration::from_secs(30 * 60);

/// Copying less than this within [`PATIENCE`] is no progress: a full disk still takes a little whenever files are deleted.
const PROGRESS_BYTES: u64 = 256 << 20;

/// A ready agent counts as not working once the leader has missed its disks for this long. A new leader misses all at first.
const OFFLINE_AFTER: Duration = Duration::from_secs(60);

/// The next step of an update.
#[derive(PartialEq, Eq, Debug)]
pub enum Next<'a> {
    /// No agent on a Ready node is outdated.
    Done,
    /// Replace this pod.
    Replace(&'a Outdated),
    /// Replace the pod of this node, whose agent does not work. If the new one does not either, the update is not to blame.
    Repair(&'a str, &'a Outdated),
    /// Record that the agent of this node is not ready for a reason other than the update.
    Excuse(&'a str),
    /// Nothing may be replaced now.
    Wait(Waiting),
}

/// What the operator remembers of one update. Without it, the update only waits longer.
#[derive(Default, Debug)]
pub struct Progress {
    /// The generation of the template.
    generation: String,
    /// Since when the leader has missed the disks of each node.
    offline: BTreeMap<String, Instant>,
    /// The last progress of the repair that the update waits for.
    mark: Option<Mark>,
    /// The damage that did not heal, and for which no further agent waits.
    accepted: u64,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Instant,
    damage: u64,
    copied_bytes: u64,
}

/// The state of the agents.
#[derive(Clone, Copy)]
pub struct Agents<'a> {
    /// The generation of their template.
    pub generation: &'a str,
    /// Those on Ready nodes.
    pub all: &'a [Daemon],
    /// Whether any is on a node that is not Ready.
    pub is_a_node_away: bool,
    /// The leader's report, if it answers.
    pub report: Option<&'a Report>,
}

impl<'a> Agents<'a> {
    fn outdated(self) -> impl Iterator<Item = (&'a Daemon, &'a Outdated)> {
        self.all.iter().filter_map(|agent| Some((agent, agent.outdated.as_ref()?)))
    }

    fn updated(self) -> impl Iterator<Item = &'a Daemon> {
        self.all.iter().filter(|agent| agent.outdated.is_none())
    }
}

fn replace<'a>((agent, pod): (&'a Daemon, &'a Outdated)) -> Next<'a> {
    if agent.is_ready { Next::Replace(pod) } else { Next::Repair(&agent.node, pod) }
}

fn wait(why: String, next: Option<&str>) -> Next<'static> {
    Next::Wait(Waiting { why, next: next.map(str::to_owned) })
}

impl Progress {
    /// Chooses the next step.
    pub fn next<'a>(&mut self, agents: Agents<'a>, now: Instant) -> Next<'a> {
        if self.generation != agents.generation {
            *self = Progress { generation: agents.generation.to_owned(), ..Progress::default() };
        }
        let next = self.choose(agents, now);
        if !matches!(next, Next::Wait(_)) {
            self.mark = None;
        }
        next
    }

    fn choose<'a>(&mut self, agents: Agents<'a>, now: Instant) -> Next<'a> {
        let nodes = agents.report.iter().flat_map(|report| &report.placement.nodes);
        let nodes: BTreeMap<&str, &NodeReport> =
            nodes.filter(|node| !node.disks.is_empty()).map(|node| (node.name.as_str(), node)).collect();
        let node = |agent: &Daemon| nodes.get(agent.node.as_str()).copied();
        let is_offline = |agent: &Daemon| node(agent).is_some_and(|node| !node.online);
        let since =
            |agent: &Daemon| (agent.node.clone(), self.offline.get(&agent.node).copied().unwrap_or(now));
        self.offline = agents.all.iter().filter(|agent| is_offline(agent)).map(since).collect();

        // An agent with one failed disk is not ready, but still serves the others.
        let has_failed_disk = |agent: &Daemon| {
            let mut disks = agents.report.iter().flat_map(|report| &report.disks);
            !is_offline(agent)
                && disks.any(|disk| {
                    disk.state == Some(DiskState::Failed) && disk.node.as_ref() == Some(&agent.node)
                })
        };
        if let Some(agent) =
            agents.updated().find(|agent| !agent.is_ready && !agent.is_excused && has_failed_disk(agent))
        {
            return Next::Excuse(&agent.node);
        }
        let has_only_copy = |agent: &Daemon| node(agent).is_some_and(|node| node.has_only_copy);
        let Some(first) = agents.outdated().min_by_key(|(agent, _)| has_only_copy(agent)) else {
            return Next::Done;
        };
        let is_down = |agent: &Daemon| !agent.is_ready && node(agent).is_none_or(|node| !node.online);
        if let Some((agent, pod)) = agents.outdated().find(|(agent, _)| is_down(agent)) {
            return Next::Repair(&agent.node, pod);
        }
        let is_expected = |agent: &Daemon| agent.is_ready || (agent.outdated.is_none() && !agent.is_excused);
        if let Some(agent) = agents.all.iter().find(|agent| is_expected(agent) && !agent.is_settled) {
            return wait(format!("the agent on {} has not started yet", agent.node), None);
        }
        let Some(report) = agents.report else {
            return wait("the metadata service does not report the state of the data".to_owned(), None);
        };
        if let Some((agent, pod)) = agents.outdated().find(|(agent, _)| is_offline(agent)) {
            return match now - self.offline[&agent.node] >= OFFLINE_AFTER {
                true => Next::Repair(&agent.node, pod),
                false => {
                    wait(format!("the metadata leader does not reach the disks of {}", agent.node), None)
                }
            };
        }
        if let Some(agent) = agents.updated().find(|agent| is_offline(agent) && !agent.is_excused) {
            let next = "if that lasts, read that agent's log; roll the update back, or retire its disks if they are lost";
            return wait(
                format!("the disks of {} have not returned since its agent was updated", agent.node),
                Some(next),
            );
        }
        self.once_whole(agents, report, first, now)
    }

    /// The next step while all agents are back that can be expected to. `first` is next if the data allows it.
    fn once_whole<'a>(
        &mut self,
        agents: Agents<'a>,
        report: &Report,
        first: (&'a Daemon, &'a Outdated),
        now: Instant,
    ) -> Next<'a> {
        let data = &report.data;
        let lacking = report.disks.iter().filter(|disk| disk.state != Some(DiskState::Ok));
        let mut lacking: Vec<&str> = lacking.filter_map(|disk| disk.node.as_deref()).collect();
        lacking.sort_unstable();
        lacking.dedup();
        let down: Vec<&str> =
            agents.updated().filter(|agent| !agent.is_ready).map(|agent| agent.node.as_str()).collect();
        let damage = data.slots_absent + data.slots_filling + down.len() as u64;
        self.accepted = self.accepted.min(damage);
        let may_return = agents.updated().any(|agent| lacking.contains(&agent.node.as_str()));
        // For other damage, the update itself may be the repair, for example if it adds a disk.
        let may_heal = data.slots_filling > 0
            || !down.is_empty()
            || may_return
            || (data.groups_on_last_copy > 0 && agents.is_a_node_away);
        if damage <= self.accepted || !may_heal {
            return replace(first);
        }
        let only_lacking =
            agents.outdated().find(|(agent, _)| down.is_empty() && lacking == [agent.node.as_str()]);
        if let Some(agent) = only_lacking {
            return replace(agent);
        }
        let current = Mark { at: now, damage, copied_bytes: data.filled_bytes };
        let mark = self.mark.get_or_insert(current);
        // A new leader counts from 0.
        if damage < mark.damage || data.filled_bytes.abs_diff(mark.copied_bytes) >= PROGRESS_BYTES {
            *mark = Mark { damage: damage.min(mark.damage), ..current };
        }
        let Some(left) = PATIENCE.checked_sub(now - mark.at).filter(|left| !left.is_zero()) else {
            tracing::warn!(
                nodes = listed(&lacking),
                "the repair of the data makes no progress; continuing the update"
            );
            self.accepted = damage;
            return replace(first);
        };
        let state = if data.slots_filling > 0 {
            let (done, total) = (ByteSize(data.fill_done_bytes), ByteSize(data.fill_total_bytes));
            format!("data is being rebuilt, with {done} of {total} copied")
        } else if down.is_empty() {
            format!("some data lacks its copies on {}", listed(&lacking))
        } else {
            format!("the agent on {} is not ready", listed(&down))
        };
        wait(format!("{state} (without progress, it continues in {} min)", left.as_secs().div_ceil(60)), None)
    }
}

#[cfg(test)]
#[path = "agent_update_tests.rs"]
mod tests;
