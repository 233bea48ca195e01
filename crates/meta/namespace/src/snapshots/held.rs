//! Measures the space that snapshots keep allocated: the extents that only old versions of map rows refer to.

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

/// The space that a volume's snapshots keep allocated, in bytes before redundancy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HeldSpace {
    /// The space that deleting all snapshots would free.
    pub total: u64,
    /// For each snapshot number, the space that deleting only that snapshot would free.
    pub exclusive: BTreeMap<u64, u64>,
}

/// Adds up the pages of [`SnapshotQuery::Held`](super::SnapshotQuery::Held).
pub struct HeldTally {
    /// The numbers of the volume's snapshots, ascending.
    numbers: Vec<u64>,
    /// The extents whose references have not all been seen yet: the number seen, and their lowest birth and highest
    /// death number.
    open: BTreeMap<ExtentId, (u32, u64, u64)>,
    space: HeldSpace,
}

impl HeldTally {
    /// Starts a tally for a volume whose snapshots have these numbers, in ascending order.
    pub fn new(numbers: Vec<u64>) -> HeldTally {
        HeldTally { numbers, open: BTreeMap::new(), space: HeldSpace::default() }
    }

    /// Counts a reference. An extent counts as held once all its references have turned out to be old versions.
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
