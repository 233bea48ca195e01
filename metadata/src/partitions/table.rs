//! The table of the sets of servers: their addresses, and the set of each partition. It is a record of partition 0.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use meta_raft::Roster;
use namespace::{Rows, RowsError};
use serde::{Deserialize, Serialize};
use status::servers::SERVERS_MAX;

/// The key of the record.
pub(crate) const RECORD: &str = "metadata-servers";

/// The sets from 1 on. The addresses of set 0 are those of the voters of partition 0.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Table {
    /// The generation of the rows when it was written.
    pub(crate) generation: u32,
    /// Rises with each change, and orders the targets that the partitions are sent.
    pub(crate) serial: u64,
    /// [`namespace::Partitions::first`], which a backup does not have otherwise.
    pub(crate) first: u32,
    /// At least [`namespace::Partitions::count`].
    pub(crate) count: u8,
    pub(crate) sets: Vec<Vec<String>>,
    /// How many of the last sets are being emptied.
    pub(crate) leaving: u8,
    /// Whether no new move begins.
    pub(crate) paused: bool,
    /// The partitions that are not at rest on set 0.
    pub(crate) homes: BTreeMap<u8, Home>,
    /// The servers outside set 0 before the last restore or recovery, until sets are named again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) former: Vec<String>,
}

/// Where a partition is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Home {
    pub(crate) set: u8,
    /// The set to which it is moving.
    pub(crate) target: Option<u8>,
    /// Whether that move undoes another.
    pub(crate) is_reversed: bool,
}

/// Why a list of sets is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum SetsError {
    #[error("set 0 has fewer than 3 metadata servers; start its other replicas before you add sets")]
    FirstSetIncomplete,
    #[error(
        "set {set} lists {len} addresses, but every set must have {size}, like set 0; the size of the sets cannot change"
    )]
    Size { set: usize, len: usize, size: usize },
    #[error("{0} metadata servers are too many; the most is {SERVERS_MAX}")]
    TooManyServers(usize),
    #[error(
        "{sets} sets of servers need at least {sets} metadata partitions, but the cluster has {count}; run `holdfast \
         metadata partitions --count {sets}` first"
    )]
    TooManySets { sets: usize, count: u8 },
    #[error("{0:?} is not a host and a port")]
    Address(String),
    #[error(
        "{0} is a replica of set 0, so it cannot be in another set; to change that, run `holdfast metadata remove {0}`, and \
         start it with an empty data directory"
    )]
    InFirstSet(String),
    #[error(
        "{0} would be in two places; list each server once, keep the order of the sets, and remove only the last ones"
    )]
    Repeated(String),
    #[error("set {0} stores partitions, so only one of its addresses can change at a time")]
    Replaced(usize),
    #[error(
        "set {set} cannot change yet, because metadata partition {partition} is not known to have completed the last change; \
         keep the old and the new servers running, and try again"
    )]
    Unsettled { set: u8, partition: u8 },
}

impl Home {
    /// The set on which it is once its move has ended.
    pub(crate) fn destination(self) -> u8 {
        self.target.unwrap_or(self.set)
    }

    /// Whether servers of this set may be members of its group.
    pub(crate) fn involves(self, set: u8) -> bool {
        self.set == set || self.target == Some(set)
    }

    /// Whether it is on this set and does not move.
    pub(crate) fn rests_on(self, set: u8) -> bool {
        self.set == set && self.target.is_none()
    }

    /// The move back to where it came from.
    pub(super) fn reversed(self) -> Home {
        Home { set: self.destination(), target: Some(self.set), is_reversed: true }
    }
}

impl Table {
    /// Reads it from the rows of partition 0. `None` if the cluster never had further sets.
    ///
    /// A restore or a recovery gathers all partitions on one server, so a table from before one keeps only their division.
    pub(crate) fn read(rows: &dyn Rows) -> Result<Option<Table>, RowsError> {
        let Some(bytes) = namespace::placement_record(rows, RECORD.as_bytes())? else { return Ok(None) };
        let table: Table = serde_json::from_slice(&bytes)
            .map_err(|error| RowsError(format!("the record {RECORD} cannot be read: {error}")))?;
        Ok(Some(table.in_generation(namespace::generation(rows)?.0)))
    }

    fn in_generation(self, generation: u32) -> Table {
        let Table { serial, first, count, .. } = self;
        if self.generation == generation {
            self
        } else {
            let former = [self.sets.concat(), self.former].concat();
            Table { generation, serial, first, count, former, ..Table::default() }
        }
    }

    pub(crate) fn home(&self, partition: u8) -> Home {
        self.homes.get(&partition).copied().unwrap_or_default()
    }

    pub(super) fn set_home(&mut self, partition: u8, home: Home) {
        self.homes.insert(partition, home);
        self.homes.retain(|_, home| !home.rests_on(0));
    }

    /// The servers of a set from 1 on.
    pub(crate) fn addresses(&self, set: u8) -> &[String] {
        usize::from(set).checked_sub(1).and_then(|index| self.sets.get(index)).map_or(&[], Vec::as_slice)
    }

    /// The set from 1 on that has this server.
    pub(crate) fn set_of(&self, address: &str) -> Option<u8> {
        let index = self.sets.iter().position(|set| set.iter().any(|listed| listed == address))?;
        Some(index as u8 + 1)
    }

    /// Whether an empty server at `address` that was not told its set stays outside set 0, whose voters are `first_set`. The
    /// former sets do not count if the metadata was restored on one of their machines.
    pub(super) fn keeps_outside(&self, address: &str, first_set: &[String]) -> bool {
        let is_former = |address: &str| self.former.iter().any(|former| former == address);
        self.set_of(address).is_some() || is_former(address) && !first_set.iter().any(|at| is_former(at))
    }

    /// Why the server at `address` cannot be a member of partition 0.
    pub(crate) fn objection_to_joining(&self, address: &str) -> Option<String> {
        let set = self.set_of(address)?;
        Some(format!(
            "{address} belongs to set {set}, so it cannot join set 0; start it with an empty data directory, and list all \
             sets in --replicas, separated by slashes"
        ))
    }

    /// The servers of a partition's set and of its target. `first_set` are those of set 0.
    pub(super) fn servers_of(&self, partition: u8, first_set: &[String]) -> Vec<String> {
        let home = self.home(partition);
        let of = |set| if set == 0 { first_set } else { self.addresses(set) };
        [Some(home.set), home.target].into_iter().flatten().flat_map(of).cloned().collect()
    }

    /// The number of servers in each set, if there are further sets.
    pub(super) fn size(&self) -> Option<usize> {
        self.sets.first().map(Vec::len)
    }

    /// The number of sets that are not being emptied, including set 0.
    pub(super) fn staying(&self) -> u8 {
        (self.sets.len() as u8).saturating_sub(self.leaving) + 1
    }

    /// Whether a set has a partition, or is getting one.
    pub(super) fn is_used(&self, set: u8) -> bool {
        self.homes.values().any(|home| home.involves(set))
    }

    /// The partition that is moving.
    pub(super) fn moving(&self) -> Option<(u8, Home)> {
        self.homes.iter().map(|(partition, home)| (*partition, *home)).find(|(_, home)| home.target.is_some())
    }

    /// Reverses the running move, unless it is a reversal, and pauses, because it would begin again otherwise.
    pub(super) fn cancel_move(&mut self) {
        self.paused = true;
        if let Some((partition, home)) = self.moving().filter(|(_, home)| !home.is_reversed) {
            self.set_home(partition, home.reversed());
        }
    }

    /// Makes `wanted` the sets from 1 on, and marks those beyond as leaving. Partition 0 has `voters` voters, and its members
    /// are at the addresses `first_set`. `count` partitions are in use.
    pub(super) fn request(
        &mut self,
        wanted: Vec<Vec<String>>,
        voters: usize,
        first_set: &[String],
        count: u8,
    ) -> Result<(), SetsError> {
        let size = self.size().unwrap_or(voters);
        if size < 3 && !wanted.is_empty() {
            return Err(SetsError::FirstSetIncomplete);
        }
        if let Some((index, set)) = wanted.iter().enumerate().find(|(_, set)| set.len() != size) {
            return Err(SetsError::Size { set: index + 1, len: set.len(), size });
        }
        let sets = wanted.len() + 1;
        if sets * size > SERVERS_MAX {
            return Err(SetsError::TooManyServers(sets * size));
        }
        if sets > usize::from(count) {
            return Err(SetsError::TooManySets { sets, count });
        }
        let leaving = self.sets.get(wanted.len()..).unwrap_or_default().to_vec();
        let mut seen = BTreeSet::new();
        for address in wanted.iter().chain(&leaving).flatten() {
            check_address(address)?;
            if first_set.contains(address) {
                return Err(SetsError::InFirstSet(address.clone()));
            }
            if !seen.insert(address) {
                return Err(SetsError::Repeated(address.clone()));
            }
        }
        for (index, (old, new)) in self.sets.iter().zip(&wanted).enumerate() {
            let changed = new.iter().filter(|address| !old.contains(address)).count();
            if changed > 1 && self.is_used(index as u8 + 1) {
                return Err(SetsError::Replaced(index + 1));
            }
        }
        self.leaving = leaving.len() as u8;
        self.sets = [wanted, leaving].concat();
        self.former.clear();
        Ok(())
    }

    /// Refuses changes of address since `before` that leave more than one voter of a partition unlisted. Servers and clients find
    /// a partition by the table, so it must name a majority. `rosters` have the voters.
    pub(super) fn check_voters(
        &self,
        before: &Table,
        first_set: &[String],
        rosters: &BTreeMap<u8, Roster>,
    ) -> Result<(), SetsError> {
        let has_changed =
            |set: &u8| self.addresses(*set).iter().any(|at| !before.addresses(*set).contains(at));
        for (&partition, home) in &self.homes {
            let Some(set) = [home.set, home.destination()].into_iter().find(has_changed) else { continue };
            let listed = self.servers_of(partition, first_set);
            let unlisted = |roster: &Roster| roster.voters.iter().filter(|at| !listed.contains(at)).count();
            if rosters.get(&partition).is_none_or(|roster| unlisted(roster) > 1) {
                return Err(SetsError::Unsettled { set, partition });
            }
        }
        Ok(())
    }
}

fn check_address(address: &str) -> Result<(), SetsError> {
    /// The longest DNS name.
    const HOST_MAX: usize = 253;

    match address.rsplit_once(':') {
        Some((host, port)) if (1..=HOST_MAX).contains(&host.len()) && port.parse::<u16>().is_ok() => Ok(()),
        _ => Err(SetsError::Address(address.to_owned())),
    }
}
