//! What the leaders of other metadata partitions need to know about nodes, whose heartbeats only this leader gets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Client, Nodes};

/// The nodes with clients, at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientLiveness {
    /// Each node that was heard recently, by its number, with [`Nodes::silent`].
    pub heard: Vec<(u64, Duration)>,
    /// The silence of all other nodes.
    pub others: Duration,
    /// The names of the nodes whose clients are refused.
    pub refused: Vec<String>,
    /// See [`Nodes::departed`].
    pub departed: BTreeSet<u64>,
}

impl Nodes {
    /// The silence of all nodes, and those that are refused.
    pub fn standings(&self) -> ClientLiveness {
        let heard = silences(&self.clients.lock(), Instant::now());
        let (refused, departed) = (self.removed().refused_clients(), self.departed());
        ClientLiveness { heard, others: self.began.elapsed(), refused, departed }
    }
}

fn silences(clients: &BTreeMap<u64, Client>, now: Instant) -> Vec<(u64, Duration)> {
    clients.iter().map(|(node, client)| (*node, now.duration_since(client.silent_since()))).collect()
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, Client, Duration, Instant, silences};

    #[test]
    fn other_partitions_count_a_shared_outage_from_its_end() {
        let (heard, seconds) = (Instant::now(), Duration::from_secs);
        let client = |excused| Client { name: String::new(), heard, excused, level: Some(2), is_idle: true };
        let clients = BTreeMap::from([(1, client(None)), (2, client(Some(heard + seconds(14))))]);
        assert_eq!(silences(&clients, heard + seconds(15)), [(1, seconds(15)), (2, seconds(1))]);
    }
}
