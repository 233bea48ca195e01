//! Pure logic for several sets of metadata servers. Each set is a [`Group`]; this adds the rules that span sets.
//!
//! A moving partition has voters in two sets, and which ones can change at any moment. So the two sets together may lack only as
//! many servers as one set could. No new move begins while a node is drained or a pod has to be replaced.

mod layout;
pub mod request;
pub mod table;

use self::table::Table;
use crate::cluster::nodes::NodeState;
use crate::cluster::observe::Waiting;
use crate::cluster::replicas::{Group, MemberState, Replica, Step};

/// All metadata servers that have a pod.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Sets {
    /// Set 0, which has partition 0.
    pub main: Group,
    /// The sets from 1 on.
    pub further: Vec<Group>,
    /// How many further sets the spec asks for; `None` if it is refused.
    pub wanted: Option<usize>,
    /// What the leader knows about the sets, if it has answered.
    pub table: Option<Table>,
    /// Whether all pods are updated, set 0 has its final size, and no PersistentVolume remains of a removed set.
    pub may_extend: bool,
}

impl From<Group> for Sets {
    fn from(main: Group) -> Sets {
        Sets { main, wanted: Some(0), ..Sets::default() }
    }
}

impl Sets {
    /// The sets, by number.
    pub fn all(&self) -> impl Iterator<Item = &Group> {
        std::iter::once(&self.main).chain(&self.further)
    }

    /// All servers, with the ordinals of their pods.
    pub fn servers(&self) -> impl Iterator<Item = (usize, &Replica)> {
        self.all().flat_map(|group| group.replicas.iter().map(|replica| (group.ordinal(replica), replica)))
    }

    /// The server with this ordinal.
    pub fn server(&self, ordinal: usize) -> Option<&Replica> {
        self.servers().find(|(other, _)| *other == ordinal).map(|(_, replica)| replica)
    }

    /// The number of pods that the spec asks for.
    pub fn wanted_pods(&self) -> usize {
        self.main.wanted * (1 + self.wanted.unwrap_or(self.further.len()))
    }

    /// The ordinals of the servers on the node with this hostname.
    pub fn on_node(&self, hostname: &str) -> Vec<usize> {
        let here = self.servers().filter(|(_, replica)| replica.node.as_deref() == Some(hostname));
        here.map(|(ordinal, _)| ordinal).collect()
    }

    /// Notes that the node with this hostname may vanish at any moment.
    pub fn release(&mut self, hostname: &str) {
        let all = std::iter::once(&mut self.main).chain(&mut self.further);
        for replica in all.flat_map(|group| &mut group.replicas) {
            replica.is_released |= replica.node.as_deref() == Some(hostname);
        }
    }

    /// The steps to take now, with the ordinals of pods. There are several only if all of them bind pods.
    pub fn next(&self) -> Vec<Step> {
        let needs_binding = |replica: &Replica| replica.pod.as_ref().is_some_and(|pod| pod.needs_binding);
        let unbound = self.servers().filter(|(_, replica)| needs_binding(replica));
        let bindings: Vec<Step> = unbound.map(|(ordinal, _)| Step::Bind(ordinal)).collect();
        if !bindings.is_empty() {
            return bindings;
        }
        let permitted = |group: &Group| {
            let step = group.next().filter(|step| self.obstacle(group, step).is_none())?;
            Some(match step {
                Step::Replace(number) => Step::Replace(group.first + number),
                Step::Recreate(number) => Step::Recreate(group.first + number),
                other => other,
            })
        };
        self.all().find_map(permitted).or_else(|| self.resized()).into_iter().collect()
    }

    /// Why a set must wait with its step because of the other sets.
    fn obstacle(&self, group: &Group, step: &Step) -> Option<String> {
        let replica = serving_subject(group, step).filter(|_| !self.further.is_empty())?;
        let is_update = matches!(step, Step::Recreate(_)) && !replica.has_old_claim;
        let of_update = if is_update { self.update_obstacle(group) } else { None };
        of_update.or_else(|| self.move_obstacle(&[group.ordinal(replica)]))
    }

    /// An update takes one pod at a time, and the sets from the last to the first.
    fn update_obstacle(&self, group: &Group) -> Option<String> {
        if self.further.iter().any(|other| other.first > group.first && other.update().is_some()) {
            return Some("the later sets of metadata servers are updated first".to_owned());
        }
        let is_starting = |replica: &&Replica| {
            replica.host == NodeState::Ready
                && replica.node.is_some()
                && !replica.lag.is_some_and(|lag| lag.is_stuck())
                && replica
                    .pod
                    .as_ref()
                    .is_none_or(|pod| pod.is_terminating || (pod.is_updated && !pod.is_ready))
        };
        // A set with partitions waits for its own pods by itself.
        self.all().filter(|other| other.first != group.first || other.is_vacant()).find_map(|other| {
            let starting = other.replicas.iter().find(is_starting)?;
            Some(format!("metadata replica {} is not ready yet", other.ordinal(starting)))
        })
    }

    /// Why a partition that is moving, or may begin to, could lose its quorum with the servers of these ordinals.
    pub fn move_obstacle(&self, lost: &[usize]) -> Option<String> {
        let table = self.table.as_ref().filter(|_| !lost.is_empty())?;
        if !table.is_paused && table.moves_left > 0 {
            return Some("the moves of metadata partitions are not paused yet".to_owned());
        }
        let size = self.main.replicas.len().max(1);
        let endangered = table.moves.iter().find(|one| {
            let both = || self.servers().filter(|(ordinal, _)| one.sets.contains(&(ordinal / size)));
            let lacking = both().filter(|(ordinal, replica)| {
                lost.contains(ordinal) || one.lagging.contains(ordinal) || !replica.is_dependable()
            });
            both().any(|(ordinal, _)| lost.contains(&ordinal))
                && (!one.has_leader || lacking.count() * 2 >= size)
        })?;
        let [from, to] = endangered.sets;
        Some(format!(
            "metadata partition {} is moving from set {from} to set {to}, and could lose its quorum",
            endangered.partition
        ))
    }

    /// What the update of a set waits for outside that set.
    pub fn update_waiting(&self) -> Option<Waiting> {
        let last = self.all().filter(|group| group.update().is_some()).last()?;
        let why = self.obstacle(last, &Step::Recreate(last.update()?.ok()?))?;
        Some(Waiting { why, next: None })
    }

    /// Whether no partition should begin to move, because a server is about to stop.
    pub fn needs_pause(&self) -> bool {
        self.servers().any(|(_, replica)| replica.departure.is_leaving())
            || self.all().any(|group| {
                group.update().is_some()
                    || group.next().is_some_and(|step| serving_subject(group, &step).is_some())
            })
    }

    /// Starts the pods of new sets, or stops those of sets that the leader has emptied.
    fn resized(&self) -> Option<Step> {
        let (wanted, table, size) = (self.wanted?, self.table.as_ref()?, self.main.replicas.len());
        let needed = wanted.max(table.last_set);
        if needed < self.further.len() {
            return Some(Step::Retire((1 + needed) * size));
        }
        let is_ready = self.may_extend
            && table.has_feature
            && table.partitions > wanted
            // Empty pods are no substitute for a set that was lost with its partitions.
            && table.last_used_set <= self.further.len()
            && self.main.replicas.iter().all(Replica::is_dependable);
        (wanted > self.further.len() && is_ready).then_some(Step::Extend((1 + wanted) * size))
    }
}

/// The replica that a step would stop, if that one serves.
fn serving_subject<'a>(group: &'a Group, step: &Step) -> Option<&'a Replica> {
    let (Step::Replace(number) | Step::Recreate(number)) = step else { return None };
    let runs = |replica: &Replica| replica.pod.as_ref().is_some_and(|pod| pod.is_running);
    group.replicas.get(*number).filter(|replica| replica.state != MemberState::Away && runs(replica))
}

#[cfg(test)]
mod tests;
