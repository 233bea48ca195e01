//! This process's replicas of the partitions other than 0.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use namespace::{PARTITIONS_MAX, Partitions};
use parking_lot::Mutex;

use super::table::Table;
use crate::Replica;
use crate::folder::Folder;
use crate::running::Running;

/// The directory of a partition's replica, which is laid out like a data directory. It lies inside `meta/`, so that a restore
/// replaces all partitions with one rename.
pub(crate) fn directory(data: &Path, partition: u8) -> PathBuf {
    Folder::of(data).path.join("partitions").join(partition.to_string())
}

/// The partitions that have a replica in a data directory.
pub(crate) fn stored(data: &Path) -> io::Result<Vec<u8>> {
    let mut found = Vec::new();
    for partition in 1..PARTITIONS_MAX {
        if Folder::of(&directory(data, partition)).path.try_exists()? {
            found.push(partition);
        }
    }
    Ok(found)
}

/// The open replicas, by partition. Any may be missing, so rows are read through a [`Source`](super::source::Source) instead.
/// Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Siblings(Arc<Mutex<BTreeMap<u8, Arc<Replica>>>>);

impl Siblings {
    pub(super) fn get(&self, partition: u8) -> Option<Arc<Replica>> {
        self.0.lock().get(&partition).cloned()
    }

    pub(super) fn all(&self) -> Vec<(u8, Arc<Replica>)> {
        self.0.lock().iter().map(|(partition, replica)| (*partition, Arc::clone(replica))).collect()
    }

    pub(super) fn insert(&self, partition: u8, replica: Arc<Replica>) {
        self.0.lock().insert(partition, replica);
    }

    pub(super) fn remove(&self, partition: u8) -> Option<Arc<Replica>> {
        self.0.lock().remove(&partition)
    }

    /// The replica of a partition, if it has received that partition's rows. They may be stale.
    pub(super) fn filled(&self, partition: u8) -> Option<Arc<Replica>> {
        self.get(partition).filter(|replica| replica.partitions().is_some_and(|row| row.own == partition))
    }
}

impl Running {
    /// The replicas of other partitions that this process runs, for their upkeep. They need not be all partitions.
    pub(crate) fn hosted(&self) -> Vec<(u8, Arc<Replica>)> {
        self.siblings.all()
    }
}

impl Replica {
    /// In partition 0, the replicas of the other partitions in this process.
    pub(super) fn siblings(&self) -> &Siblings {
        &self.running().siblings
    }

    /// See [`Running::hosted`].
    pub(crate) fn hosted(&self) -> Vec<(u8, Arc<Replica>)> {
        self.running().hosted()
    }

    /// The partitions by this replica's own rows, which may be stale. `None` if they cannot be read now.
    pub(crate) fn partitions(&self) -> Option<Partitions> {
        namespace::partitions(&self.view()).ok().filter(|_| self.failure().is_none())
    }

    /// The addresses of the voters of its group, in order. While they change, those of both the old and the new ones.
    pub(crate) fn voter_addresses(&self) -> Vec<String> {
        let members = self.replicas().0;
        let voters = members.nodes.iter().filter(|(id, _)| members.votes(**id));
        let mut addresses: Vec<String> = voters.map(|(_, address)| address.clone()).collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Removes the replicas at these addresses from the other partitions of set 0. Call it on a replica of partition 0.
    pub(crate) async fn leave_partitions(&self, addresses: &[String]) -> Result<(), String> {
        let row = self.unconfirmed().partitions().map_err(|error| error.to_string())?;
        if row.count < row.wanted {
            return Err(format!(
                "metadata partitions are being added; wait for that, or set their number back to {}",
                row.count
            ));
        }
        let table = Table::read(&self.view()).map_err(|error| error.to_string())?.unwrap_or_default();
        let voters = self.voter_addresses();
        let left = voters.iter().filter(|address| !addresses.contains(address)).count();
        if let Some(size) = table.size().filter(|size| left < voters.len() && left != *size) {
            return Err(format!(
                "every set of metadata servers must have {size} voters, but this would leave {left} in set 0; to change \
                 that, remove the other sets first with `holdfast metadata servers --sets`"
            ));
        }
        if let Some((partition, _)) =
            table.moving().filter(|(_, home)| left < voters.len() && home.target == Some(0))
        {
            return Err(format!("metadata partition {partition} is moving to set 0; wait for that"));
        }
        // An empty replica does not know the members, and would remove none.
        let filled = (1..row.count).filter(|partition| table.home(*partition).rests_on(0)).map(|partition| {
            self.siblings().filled(partition).map(|replica| (partition, replica)).ok_or_else(|| {
                format!(
                    "this replica has no working copy of metadata partition {partition}; repair or replace it first, or \
                     run the command on another replica"
                )
            })
        });
        for (partition, replica) in filled.collect::<Result<Vec<_>, _>>()? {
            let leaving =
                replica.replicas().1.into_iter().filter(|member| addresses.contains(&member.address));
            let ids: Vec<u64> = leaving.map(|member| member.id).collect();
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
