//! The space that snapshots hold: the extents to which only old versions refer.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{ExtentId, VolumeId};

use super::{OldReference, SnapshotAnswer};
use crate::keys::{self, kind};
use crate::row;
use crate::row::data::{Extent, Map, MapData};
use crate::rows::{Rows, RowsError};

pub(super) fn page(
    rows: &dyn Rows,
    volume: VolumeId,
    cursor: &[u8],
    look: usize,
) -> Result<SnapshotAnswer, RowsError> {
    let prefix = keys::with(volume, kind::HISTORY, &[&[kind::MAP]]);
    let (mut versions, mut next) = (Vec::new(), None);
    let (to, from) = (keys::after(&prefix), prefix.max(cursor.to_vec()));
    rows.scan(&from, &to, false, &mut |key, value| {
        match versions.len() < look.max(1) {
            true => versions.push((key.to_vec(), value.to_vec())),
            false => next = Some(key.to_vec()),
        }
        next.is_none()
    })?;
    let mut references = Vec::new();
    for (key, value) in versions {
        if let MapData::Extent { id, .. } = row::parse::<Map>(&key, &value)?.data
            && let Some(Extent { refs, stored_len: bytes, .. }) = row::get(rows, &keys::extent(id))?
        {
            references.push(OldReference {
                extent: id,
                refs,
                bytes,
                born: row::born(&value),
                died: keys::last_u64(&key),
            });
        }
    }
    Ok(SnapshotAnswer::Held { references, next })
}

/// What the snapshots of a volume hold, in bytes before replication.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HeldSpace {
    /// What deleting all of them would free.
    pub total: u64,
    /// By number: what deleting only this one would free.
    pub exclusive: BTreeMap<u64, u64>,
}

/// Adds up the pages of [`SnapshotQuery::Held`](super::SnapshotQuery::Held).
pub struct HeldTally {
    /// The numbers of the volume's snapshots, ascending.
    numbers: Vec<u64>,
    /// For each extent with further references: those seen so far, and the first birth and the last death among them.
    open: BTreeMap<ExtentId, (u32, u64, u64)>,
    space: HeldSpace,
}

impl HeldTally {
    /// For a volume whose snapshots have these numbers, in ascending order.
    pub fn new(numbers: Vec<u64>) -> HeldTally {
        HeldTally { numbers, open: BTreeMap::new(), space: HeldSpace::default() }
    }

    /// Counts a reference.
    pub fn add(&mut self, reference: OldReference) {
        let (seen, born, died) = self.open.remove(&reference.extent).unwrap_or((0, u64::MAX, 0));
        let (seen, born, died) = (seen + 1, born.min(reference.born), died.max(reference.died));
        if seen < reference.refs {
            self.open.insert(reference.extent, (seen, born, died));
            return;
        }
        let below = |number| self.numbers.partition_point(|other| *other < number);
        let (holders, bytes) = (&self.numbers[below(born)..below(died)], u64::from(reference.bytes));
        self.space.total += if holders.is_empty() { 0 } else { bytes };
        if let [only] = holders {
            *self.space.exclusive.entry(*only).or_default() += bytes;
        }
    }

    /// The result.
    pub fn finish(self) -> HeldSpace {
        self.space
    }
}
