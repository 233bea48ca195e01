//! The target of a partition: the servers that its replicas should be on. Its leader moves them there.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use types::{Errno, Feature};

use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::row;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::wire_struct;

/// The byte that follows the kind in the row's key. Backups omit all rows of that kind.
pub(crate) const TARGET: u8 = b't';

/// Where the replicas of a partition should be. It is a row of that partition, so that its next leader knows it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Target {
    /// Orders the targets of a partition, so that a late duplicate of a command undoes nothing.
    pub serial: u64,
    /// The addresses of three or five servers. With none, any replica may join, and none has to leave.
    pub addresses: Vec<String>,
}
wire_struct!(Target { serial, addresses });

impl Target {
    /// Whether a replica at this address has to leave.
    pub fn excludes(&self, address: &str) -> bool {
        !self.addresses.is_empty() && !self.addresses.iter().any(|one| one == address)
    }

    fn is_valid(&self) -> bool {
        let distinct: BTreeSet<&String> = self.addresses.iter().filter(|one| !one.is_empty()).collect();
        distinct.len() == self.addresses.len() && matches!(distinct.len(), 0 | 3 | 5)
    }
}

pub(crate) fn key() -> Vec<u8> {
    keys::with(keys::CLUSTER, kind::PARTITIONS, &[&[TARGET]])
}

/// Reads the target of the partition that has these rows. It has no addresses if none was set.
///
/// # Errors
/// The row cannot be read.
pub fn target(rows: &dyn Rows) -> Result<Target, RowsError> {
    Ok(row::get(rows, &key())?.unwrap_or_default())
}

pub(crate) fn set(over: &mut Overlay<'_>, new: &Target) -> Outcome<()> {
    if !has_feature(over, Feature::MetadataServers)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if !new.is_valid() {
        return Err(Errno::EINVAL.into());
    }
    let known = target(over)?;
    if new.serial < known.serial {
        return Err(Errno::ESTALE.into());
    }
    if *new != known {
        over.put(key(), row::value(new));
    }
    Ok(())
}

/// Deletes the target. After a restore or a recovery the partition has one replica, which may be anywhere.
pub(crate) fn forget(over: &mut Overlay<'_>) -> Outcome<()> {
    if over.get(&key())?.is_some() {
        over.delete(key());
    }
    Ok(())
}
