//! The warnings about the storage network in the leader's status.

use std::collections::{BTreeMap, BTreeSet};

use status::problem::{Code, Problem};
use status::text::{count, listed};

use super::Nodes;

impl Nodes {
    /// Where file data uses the primary network although a storage network is configured.
    pub fn storage_network_problems(&self) -> Vec<Problem> {
        let (mut addresses, mut unattached) = (Vec::new(), Vec::new());
        for (node, agent) in self.agents.lock().iter().filter(|(_, agent)| agent.is_here) {
            addresses.extend(agent.link.storage().map(|storage| (storage.at.to_string(), node.clone())));
            if !agent.missing_network.is_empty() {
                unattached.push((node.clone(), agent.missing_network.clone()));
            }
        }
        let members = if addresses.is_empty() { Vec::new() } else { self.members.all() };
        let mut paths = BTreeSet::new();
        for member in members.iter().filter(|member| !member.silent) {
            for at in member.stats.iter().flat_map(|stats| &stats.unreachable_storage_addresses) {
                let agents = addresses.iter().filter(|(address, _)| address == at);
                paths.extend(agents.map(|(_, node)| ordered(&member.node, node)));
            }
        }
        without_address(&unattached).into_iter().chain(broken(&paths)).collect()
    }
}

fn ordered<'a>(one: &'a str, other: &'a str) -> (&'a str, &'a str) {
    (one.min(other), one.max(other))
}

/// The warning about agents, each with the network in which it has no address.
fn without_address(agents: &[(String, String)]) -> Option<Problem> {
    let ((first, network), nodes) = (agents.first()?, listed(agents.iter().map(|(node, _)| node)));
    let message = format!(
        "no interface of the agent on {nodes} is up with an address in the storage network {network}, so its file data \
         uses the primary network; check the interface and the network's range"
    );
    Some(Problem::new(Code::StorageNetwork, message).about(first))
}

/// The warning about pairs of nodes that cannot reach each other. It blames the node that is in most of them.
fn broken(paths: &BTreeSet<(&str, &str)>) -> Option<Problem> {
    let mut peers = BTreeMap::<&str, BTreeSet<&str>>::new();
    for &(one, other) in paths {
        peers.entry(one).or_default().insert(other);
        peers.entry(other).or_default().insert(one);
    }
    let (node, peers) = peers.into_iter().max_by_key(|(_, peers)| peers.len())?;
    let more = match paths.len() - peers.len() {
        0 => String::new(),
        others => format!(", and between {} of nodes", count(others as u64, "other pair")),
    };
    let message = format!(
        "the storage network fails between {node} and {}{more}, so that file data uses the primary network; check the \
         cables, the addresses and the MTU",
        listed(peers)
    );
    Some(Problem::new(Code::StorageNetwork, message).about(node))
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, broken, ordered};

    #[test]
    fn the_node_in_most_broken_paths_is_blamed() {
        assert_eq!(broken(&BTreeSet::new()), None);
        let paths = [("a", "b"), ("b", "a"), ("c", "b"), ("b", "d"), ("e", "f")];
        let problem = broken(&paths.map(|(from, to)| ordered(from, to)).into()).expect("a problem");
        assert_eq!(problem.subject.as_deref(), Some("b"));
        assert!(problem.message.contains("between b and a, c, d, and between 1 other pair"), "{problem}");
    }
}
