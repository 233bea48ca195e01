//! What the leaders of other metadata partitions need to know about nodes, whose heartbeats only this leader gets.

use std::time::Duration;

use super::{Nodes, locked};

/// The nodes with clients, at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Standings {
    /// Each node that was heard recently, by its number, with [`Nodes::silent`].
    pub heard: Vec<(u64, Duration)>,
    /// The silence of all other nodes.
    pub others: Duration,
    /// The names of the nodes whose clients are refused.
    pub refused: Vec<String>,
}

impl Nodes {
    /// The silence of all nodes, and those that are refused.
    pub fn standings(&self) -> Standings {
        let heard =
            locked(&self.clients).iter().map(|(node, client)| (*node, client.heard.elapsed())).collect();
        Standings { heard, others: self.began.elapsed(), refused: self.removed().refused_clients() }
    }
}
