//! Spot and tainted nodes, which store data only as far as the other nodes do not suffice.

use serde::{Deserialize, Serialize};

states! {
    /// Why data should avoid a node.
    NodeMark {
        /// It is reserved for other work.
        Tainted = "tainted",
        /// Its provider may take it back at any time, together with others and without a drain.
        Spot = "spot",
    }
}

/// A node with a mark.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MarkedNode {
    /// Its name.
    pub name: String,
    /// Its mark.
    pub mark: NodeMark,
    /// Whether the other nodes suffice, so that it gets no new data and its data moves away.
    pub is_avoided: bool,
    /// Whether it has data, not counting volumes with strict locality.
    pub has_data: bool,
}

impl crate::admin::PlacementReport {
    /// Whether the node of this name is avoided.
    pub fn avoids(&self, node: &str) -> bool {
        self.marked_nodes.iter().any(|marked| marked.is_avoided && marked.name == node)
    }
}
