//! What one server knows of where the partitions are: which replicas it should have, and where it sends clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use meta_raft::Roster;

use super::poll::Directions;
use super::stored::Stored;
use super::table::Table;

/// Clients are sent to a leader for this long after the main leader has named it.
const LEADERS_VALID: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Directory {
    /// Outside set 0: the stored generation of partition 0.
    pub(super) generation: u32,
    /// In set 0, these two are from the server's own rows, so that redirects need no main leader.
    pub(super) table: Table,
    pub(super) first_set: Vec<String>,
    /// The server that answered the last poll.
    pub(super) main_leader: Option<String>,
    /// When the main leader last answered.
    heard: Option<Instant>,
    leaders: BTreeMap<u8, String>,
    away: BTreeSet<String>,
    pub(super) rosters: BTreeMap<u8, Roster>,
    /// Counts the redirects to a guessed server, for each partition.
    turns: BTreeMap<u8, usize>,
}

impl Directory {
    pub(super) fn load(&mut self, stored: Stored) {
        (self.generation, self.table, self.first_set) = (stored.generation, stored.table, stored.first_set);
    }

    pub(super) fn stored(&self, address: &str) -> Stored {
        let (table, first_set) = (self.table.clone(), self.first_set.clone());
        Stored { generation: self.generation, address: address.to_owned(), table, first_set }
    }

    /// Takes in the answer of the main leader at `from`.
    pub(super) fn follow(&mut self, from: String, directions: Directions) {
        (self.main_leader, self.heard) = (Some(from), Some(Instant::now()));
        (self.leaders, self.away, self.rosters) = (directions.leaders, directions.away, directions.rosters);
    }

    /// Whether the main leader has accepted this server's generation since it started.
    pub(super) fn is_confirmed(&self) -> bool {
        self.heard.is_some()
    }

    /// Whether the server at `address` in `set` should have a replica; `None` if that is unknown.
    ///
    /// The table is not enough for that. A partition that does not have its target yet would take the new replicas as further voters.
    pub(super) fn should_have(&self, partition: u8, set: Option<u8>, address: &str) -> Option<bool> {
        let home = self.table.home(partition);
        match self.rosters.get(&partition) {
            _ if set == Some(0) && home.rests_on(0) => Some(true),
            Some(roster) => Some(roster.target.iter().any(|target| target == address)),
            None if self.is_confirmed() && set.is_none_or(|set| !home.involves(set)) => Some(false),
            None => None,
        }
    }

    /// Where the server at `address` in `set` sends a client for a partition whose leader its own replica does not know.
    pub(super) fn redirect(&mut self, partition: u8, set: Option<u8>, address: &str) -> Option<String> {
        // The client tries the other servers of set 0 by itself.
        if set == Some(0) && self.table.home(partition).rests_on(0) {
            return None;
        }
        let is_recent = self.heard.is_some_and(|at| at.elapsed() < LEADERS_VALID);
        if let Some(leader) = self.leaders.get(&partition).filter(|leader| is_recent && *leader != address) {
            return Some(leader.clone());
        }
        let mut members = self.table.servers_of(partition, &self.first_set);
        members.retain(|member| member != address);
        // Without a main leader, a server may have returned since.
        if is_recent && members.iter().any(|member| !self.away.contains(member)) {
            members.retain(|member| !self.away.contains(member));
        }
        let turn = self.turns.entry(partition).or_default();
        *turn = turn.wrapping_add(1);
        members.get(turn.checked_rem(members.len())?).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use meta_raft::Roster;

    use super::super::table::Home;
    use super::{Directions, Directory, Instant, LEADERS_VALID};

    fn names(text: &str) -> Vec<String> {
        text.chars().map(String::from).collect()
    }

    /// Partition 1 is on set 0, partition 2 on set 1, and partition 3 moves there.
    fn directory() -> Directory {
        let mut directory = Directory { first_set: names("abc"), ..Directory::default() };
        directory.table.sets = vec![names("def")];
        directory.table.set_home(2, Home { set: 1, ..Home::default() });
        directory.table.set_home(3, Home { target: Some(1), ..Home::default() });
        directory
    }

    #[test]
    fn clients_go_to_the_leader_or_else_to_each_member_in_turn() {
        let mut directory = directory();
        let targets = |directory: &mut Directory, partition| {
            let all: BTreeSet<_> =
                (0..6).filter_map(|_| directory.redirect(partition, Some(0), "a")).collect();
            all.into_iter().collect::<String>()
        };
        assert_eq!([1, 2, 3].map(|partition| targets(&mut directory, partition)), ["", "def", "bcdef"]);
        let (leaders, away) = ([(2, "e".to_owned())].into(), ["d".to_owned()].into());
        directory.follow("b".into(), Directions { leaders, away, ..Directions::default() });
        directory.heard = Some(Instant::now() + 1_000 * LEADERS_VALID);
        assert_eq!([1, 2, 3].map(|partition| targets(&mut directory, partition)), ["", "e", "bcef"]);
        directory.heard = Some(Instant::now() - LEADERS_VALID);
        assert_eq!(targets(&mut directory, 2), "def");
    }

    #[test]
    fn a_replica_is_created_only_once_its_partition_has_the_target() {
        let mut directory = directory();
        let wishes = |directory: &Directory, set, address| {
            [1, 2, 3].map(|partition| directory.should_have(partition, Some(set), address))
        };
        assert_eq!(wishes(&directory, 0, "a"), [Some(true), None, None]);
        assert_eq!(wishes(&directory, 1, "d"), [None; 3]);
        let rosters = [(2, Roster { target: names("def"), ..Roster::default() })].into();
        directory.follow("b".into(), Directions { rosters, ..Directions::default() });
        assert_eq!(wishes(&directory, 0, "a"), [Some(true), Some(false), None]);
        assert_eq!(wishes(&directory, 1, "d"), [Some(false), Some(true), None]);
    }
}
