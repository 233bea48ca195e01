//! This process's replicas of the partitions other than 0.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use namespace::{Answer, Partitions, Query};

use super::locked;
use crate::Replica;
use crate::folder::Folder;

/// The directory of a partition's replica, which is laid out like a data directory. It lies inside `meta/`, so that a restore
/// replaces all partitions with one rename.
pub(crate) fn directory(data: &Path, partition: u8) -> PathBuf {
    Folder::of(data).path.join("partitions").join(partition.to_string())
}

/// The open replicas, by partition.
#[derive(Default)]
pub(crate) struct Siblings(Mutex<BTreeMap<u8, Arc<Replica>>>);

impl Siblings {
    pub(crate) fn get(&self, partition: u8) -> Option<Arc<Replica>> {
        locked(&self.0).get(&partition).cloned()
    }

    pub(crate) fn all(&self) -> Vec<(u8, Arc<Replica>)> {
        locked(&self.0).iter().map(|(partition, replica)| (*partition, Arc::clone(replica))).collect()
    }

    pub(super) fn insert(&self, partition: u8, replica: Arc<Replica>) {
        locked(&self.0).insert(partition, replica);
    }

    pub(super) fn remove(&self, partition: u8) -> Option<Arc<Replica>> {
        locked(&self.0).remove(&partition)
    }

    /// The replica of a partition, if it has received that partition's rows. They may be stale.
    pub(crate) fn filled(&self, partition: u8) -> Option<Arc<Replica>> {
        self.get(partition).filter(|replica| replica.partitions().is_some_and(|row| row.own == partition))
    }

    /// Answers a query from possibly stale rows.
    pub(crate) fn peek(&self, partition: u8, query: &Query) -> Option<Answer> {
        self.filled(partition)?.peek(query)
    }
}

impl Replica {
    /// The partitions by this replica's own rows, which may be stale. `None` if they cannot be read now.
    pub(crate) fn partitions(&self) -> Option<Partitions> {
        let (query, parse) = namespace::lookup_partitions();
        let Answer::Rows(rows) = self.peek(&query)? else { return None };
        parse(&rows).ok()
    }

    /// Removes the replicas at these addresses from the other partitions. Call it on a replica of partition 0.
    pub(crate) async fn leave_partitions(&self, addresses: &[String]) -> Result<(), String> {
        for partition in 1..self.partitions().map_or(1, |row| row.wanted) {
            let replica = self.siblings().get(partition).ok_or_else(|| {
                format!("this replica has not opened metadata partition {partition}; see its log")
            })?;
            let members = replica.replicas().1.into_iter();
            let ids: Vec<u64> = members
                .filter(|member| addresses.contains(&member.address))
                .map(|member| member.id)
                .collect();
            if !ids.is_empty() {
                replica
                    .leave(ids)
                    .await
                    .map_err(|error| format!("metadata partition {partition}: {error}"))?;
            }
        }
        Ok(())
    }
}
