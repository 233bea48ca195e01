//! The request that empties read caches, and the sizes that a cache may have.

use serde::{Deserialize, Serialize};

/// The smallest read cache, in bytes.
pub const SIZE_MIN: u64 = 64 << 20;

/// Which cached data to delete.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DropRequest {
    /// The volume's name, or `None` for all volumes, including deleted ones.
    #[serde(default)]
    pub volume: Option<String>,
    /// The name of a node or a gateway, or `None` for all that the server reaches.
    #[serde(default)]
    pub node: Option<String>,
}

impl DropRequest {
    /// Whether the request applies to a node.
    pub fn includes(&self, node: &str) -> bool {
        self.node.as_deref().is_none_or(|name| name == node)
    }
}

/// What one process has deleted from its read cache.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Dropped {
    /// The name of its node.
    pub node: String,
    /// The bytes that it has deleted.
    pub bytes: u64,
    /// Why the data may still be there.
    pub error: Option<String>,
}

impl Dropped {
    /// The outcome on a node.
    pub fn of(node: impl Into<String>, outcome: Result<u64, impl std::fmt::Display>) -> Dropped {
        match outcome {
            Ok(bytes) => Dropped { node: node.into(), bytes, error: None },
            Err(error) => Dropped { node: node.into(), bytes: 0, error: Some(format!("{error:#}")) },
        }
    }
}

/// The request as the leader passes it on to a client, a gateway or an agent, which replies with a [`Dropped`], or `null` if it has no cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relayed {
    /// Deletes cached data.
    DropCache {
        /// The volume's ID, or `None` for all volumes.
        volume: Option<u32>,
    },
}
