//! Decides the moves of partitions between sets. It does no I/O; `mover.rs` carries the decisions out.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meta_raft::Roster;
use types::ByteSize;

use super::poll::Poll;
use super::table::{Home, Table};

/// What the main leader knows when it decides.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// The number of partitions in use.
    pub(super) count: u8,
    /// The cluster's feature level.
    pub(super) level: u32,
    pub(super) is_stretched: bool,
    /// The voters of partition 0.
    pub(super) first_set: Vec<String>,
    /// The partitions that have a leader, with the addresses of their members.
    pub(super) members: BTreeMap<u8, BTreeSet<String>>,
    /// The last roster of each partition.
    pub(super) rosters: BTreeMap<u8, Roster>,
    /// The servers that are up.
    pub(super) servers: BTreeMap<String, Arc<Poll>>,
    /// The servers whose disk hangs.
    pub(super) hung: BTreeSet<String>,
    /// A target of the running move that the partition's leader has not reached for some time.
    pub(super) unreached: Option<String>,
    /// Whether the servers have had the time to delete the replicas that have moved away.
    pub(super) is_quiet: bool,
}

/// The moves that spread `count` partitions evenly after the running one, each with its target.
pub(super) fn moves(table: &Table, count: u8) -> Vec<(u8, u8)> {
    let homes: Vec<u8> = (0..count).map(|partition| table.home(partition).destination()).collect();
    status::spread::moves(&homes, table.staying())
}

/// Takes the next step in the table: it ends, reverses or begins a move, or drops an empty set. Returns what it waits for.
pub(super) fn advance(table: &mut Table, facts: &Facts) -> Option<String> {
    drop_empty_sets(table, facts);
    if let Some((partition, home)) = table.moving() {
        return continue_move(table, facts, partition, home);
    }
    if table.paused {
        return pause(table, facts.count);
    }
    let (planned, mut waiting) = (moves(table, facts.count), None);
    // One set that cannot take a partition must not hold up the others.
    for (partition, target) in planned {
        match obstacle(table, facts, partition, target) {
            Some(why) => {
                waiting.get_or_insert(format!("partition {partition} cannot move to set {target}: {why}"));
            }
            None => {
                let home = Home { target: Some(target), ..table.home(partition) };
                table.set_home(partition, home);
                return None;
            }
        }
    }
    waiting
}

/// Says so if only the pause keeps the next move from beginning.
pub(super) fn pause(table: &Table, count: u8) -> Option<String> {
    let is_held = table.paused && table.moving().is_none() && !moves(table, count).is_empty();
    is_held.then(|| "moves are paused; run `holdfast metadata servers --resume`".into())
}

fn drop_empty_sets(table: &mut Table, facts: &Facts) {
    while table.leaving > 0 {
        let last = table.sets.len() as u8;
        let mut servers = table.addresses(last).iter().filter_map(|address| facts.servers.get(address));
        if table.is_used(last) || !facts.is_quiet && servers.any(|server| !server.partitions.is_empty()) {
            return;
        }
        table.sets.pop();
        table.leaving -= 1;
    }
    table.paused &= !table.sets.is_empty();
}

fn continue_move(table: &mut Table, facts: &Facts, partition: u8, home: Home) -> Option<String> {
    let target = home.destination();
    if target >= table.staying() && home.set < table.staying() {
        table.set_home(partition, home.reversed());
        return None;
    }
    let wanted = servers_in(table, facts, target);
    let is_done = |roster: &Roster| {
        roster.serial == table.serial && Some(&roster.target) == wanted.as_ref() && roster.is_complete()
    };
    if facts.rosters.get(&partition).is_some_and(is_done) {
        table.set_home(partition, Home { set: target, ..Home::default() });
        return None;
    }
    let advice =
        if home.is_reversed { "" } else { "; `holdfast metadata servers --cancel-move` reverses the move" };
    let why = obstacle(table, facts, partition, target).or_else(|| {
        let address = facts.unreached.as_ref()?;
        Some(format!(
            "the partition's leader does not reach the server at {address}; check its log and the network"
        ))
    })?;
    Some(format!("the move of partition {partition} to set {target} waits: {why}{advice}"))
}

/// The servers of a set, in order. `None` while set 0 has another size than the others.
fn servers_in(table: &Table, facts: &Facts, set: u8) -> Option<Vec<String>> {
    let mut servers = if set == 0 { facts.first_set.clone() } else { table.addresses(set).to_vec() };
    servers.sort();
    Some(servers).filter(|servers| Some(servers.len()) == table.size())
}

/// Why a partition cannot move to a set now.
fn obstacle(table: &Table, facts: &Facts, partition: u8, target: u8) -> Option<String> {
    if facts.is_stretched && target != 0 {
        return Some("stretch mode is on".into());
    }
    if !facts.members.contains_key(&partition) {
        return Some("it has no leader".into());
    }
    let (home, voters) = (table.home(partition), facts.first_set.len());
    if (home.rests_on(0) || target == 0) && Some(voters) != table.size() {
        return Some(format!("every set must have {} voters, but set 0 has {voters}", table.size()?));
    }
    let copies = facts.servers.values().filter_map(|server| server.partitions.get(&partition));
    let bytes = copies.copied().max().unwrap_or(0);
    servers_in(table, facts, target)?.into_iter().find_map(|address| {
        if facts.hung.contains(&address) {
            return Some(format!("the disk of the server at {address} hangs; repair it"));
        }
        let Some(server) = facts.servers.get(&address) else {
            return Some(format!("the server at {address} does not respond; start it"));
        };
        if server.level < facts.level {
            return Some(format!("the server at {address} runs an older release"));
        }
        if server.is_short {
            return Some(format!(
                "the server at {address} is short of space; free up space on its filesystem"
            ));
        }
        // One that has begun needs only the rest.
        let needed = bytes.saturating_sub(server.partitions.get(&partition).copied().unwrap_or(0));
        (server.spare_bytes < needed).then(|| {
            let missing = ByteSize(needed - server.spare_bytes);
            format!("the server at {address} needs {missing} more free space")
        })
    })
}

/// The addresses to send to a partition as its target, unless it has them.
///
/// A partition at rest on set 0 has none, so that it follows the replicas that join or leave partition 0. Any other keeps its
/// target, which keeps out the servers that it has left.
pub(super) fn new_target(table: &Table, facts: &Facts, partition: u8) -> Option<Vec<String>> {
    let (home, members) = (table.home(partition), facts.members.get(&partition)?);
    // A server may still ask to join just after a move was reversed.
    let has_strangers = members.iter().any(|address| table.set_of(address).is_some());
    let wanted = match home.rests_on(0) && !has_strangers {
        true => Vec::new(),
        false => servers_in(table, facts, home.destination())?,
    };
    let roster = facts.rosters.get(&partition)?;
    let has_it = roster.target == wanted && (wanted.is_empty() || roster.serial == table.serial);
    (!has_it).then_some(wanted)
}
