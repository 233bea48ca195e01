//! The root of a recovery point, which names all its objects with metadata.

use std::fmt;

use serde::{Deserialize, Serialize};
use types::BlobKey;
use uuid::Uuid;

/// A recovery point.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecoveryPoint {
    /// The version of its format.
    pub format: u32,
    /// The cluster that has written it.
    pub cluster: Uuid,
    /// The number of its cut, which rises with each recovery point, also across generations.
    pub cut: u64,
    /// When its rows were taken, in seconds since 1970.
    pub time: u64,
    /// The objects that hold a metadata backup, in order.
    pub base: Vec<u64>,
    /// The objects that hold the rows that have changed since, in order.
    pub changes: Vec<u64>,
    /// The volumes all of whose data is in the bucket.
    pub covered: Vec<u32>,
    /// A second object with the same content for each of `base` and then of `changes`. Release 0.2 wrote none.
    #[serde(default)]
    pub copies: Vec<u64>,
    /// How many of the last `changes` hold the places of late uploads, and must not be part of a later recovery point.
    /// Release 0.2 did not record it.
    #[serde(default)]
    pub places: Option<usize>,
    /// The stored size of `base`.
    #[serde(default)]
    pub base_bytes: u64,
    /// The stored size of `changes`, without the places.
    #[serde(default)]
    pub changed_bytes: u64,
    /// The keys that the cluster's blobs may have. Before feature level 4 there are none.
    #[serde(default, skip_serializing_if = "BlobKeys::is_empty")]
    pub(crate) blob_keys: BlobKeys,
}

/// Keys of blobs as they are stored, the oldest first.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct BlobKeys(Vec<[u8; 32]>);

impl fmt::Debug for BlobKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys()).finish()
    }
}

impl BlobKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = BlobKey> {
        self.0.iter().copied().map(BlobKey)
    }

    /// Returns whether any of them was new.
    pub(crate) fn add(&mut self, keys: &[BlobKey]) -> bool {
        let before = self.0.len();
        for key in keys {
            if !self.0.contains(&key.0) {
                self.0.push(key.0);
            }
        }
        self.0.len() > before
    }
}

impl RecoveryPoint {
    /// All objects that it names, with their copies.
    pub fn objects(&self) -> impl Iterator<Item = u64> {
        self.base.iter().chain(&self.changes).chain(&self.copies).copied()
    }

    /// Each object that has a copy, with that copy, in the order in which they are read.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (u64, u64)> {
        self.base.iter().chain(&self.changes).copied().zip(self.copies.iter().copied())
    }

    /// The other object with the same content.
    pub fn copy_of(&self, object: u64) -> Option<u64> {
        self.pairs()
            .find_map(|(one, other)| (one == object).then_some(other).or((other == object).then_some(one)))
    }
}
