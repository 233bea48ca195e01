//! Measures the space that snapshots keep allocated: the data that only old versions of map rows refer to.
//!
//! Where repacking counts the use of each page, an old version holds the pages that no other row uses. Pages that
//! several old versions use, and the file no longer does, count in equal shares toward the total. Elsewhere an extent is held
//! only if all of its references are old.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;
use core::ops::Range;
use types::{EXTENT_MAX, ExtentId, Ino, PageSet, VolumeId};

use super::keys::{in_volume, of_version};
use super::layered::Layered;
use super::{OldReference, SnapshotAnswer, catalog};
use crate::keys::{self, kind};
use crate::map;
use crate::packing::account::State;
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
    let (mut references, mut states, mut present) = (Vec::new(), BTreeMap::new(), Present::default());
    // Several versions of one range need several snapshots.
    let has_shared = catalog::numbers(rows, volume)?.len() > 1;
    for (key, value) in versions {
        let Map { len, data: MapData::Extent { id, offset }, .. } = row::parse(&key, &value)? else {
            continue;
        };
        let state = match states.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(State::read(rows, id)?),
        };
        let Some(state) = state else { continue };
        let Extent { refs, plain_len, stored_len, .. } = state.extent;
        let (born, died) = (row::born(&value), keys::last_u64(&key));
        let mut add = |refs, bytes| references.push(OldReference { extent: id, refs, bytes, born, died });
        let Some(uses) = state.complete() else {
            add(refs, stored_len);
            continue;
        };
        let (mut alone, mut shared, mut in_file) = (0, 0, None);
        for (page, own, all) in uses.of_row(offset, len) {
            if own == all {
                alone += own;
            } else if has_shared {
                if in_file.is_none() {
                    in_file = Some(present.pages(rows, volume, &key, id)?);
                }
                if in_file.is_some_and(|in_file| !in_file.contains(page as u32)) {
                    shared += own * own / all.max(own);
                }
            }
        }
        let stored = |bytes: u64| (bytes * u64::from(stored_len) / u64::from(plain_len.max(1))) as u32;
        [(1, alone), (0, shared)]
            .into_iter()
            .filter(|(_, bytes)| *bytes > 0)
            .for_each(|(refs, bytes)| add(refs, stored(bytes)));
    }
    Ok(SnapshotAnswer::Held { references, next })
}

/// The present map rows around the old ones that are being looked at, which come in the order of their files and offsets.
#[derive(Default)]
struct Present {
    /// The inode, and the number of the MiB in which those old rows start.
    window: Option<(Ino, u64)>,
    pages: BTreeMap<ExtentId, Vec<Range<u32>>>,
}

impl Present {
    /// The pages of an extent that a file still has near one of its old map rows.
    fn pages(
        &mut self,
        rows: &dyn Rows,
        volume: VolumeId,
        version: &[u8],
        extent: ExtentId,
    ) -> Result<PageSet, RowsError> {
        let key = in_volume(volume, of_version(version).map_or(&[], |(local, _)| local));
        let (ino, window) = (keys::map_ino(&key), keys::last_u64(&key) / EXTENT_MAX);
        if self.window.replace((ino, window)) != Some((ino, window)) {
            self.pages.clear();
            let (start, end) = (window * EXTENT_MAX, (window + 2) * EXTENT_MAX);
            for (_, row) in
                map::touching(&Layered::present(rows, volume)?, volume, ino, start, end, usize::MAX)?
            {
                if let MapData::Extent { id, offset } = row.data {
                    self.pages
                        .entry(id)
                        .or_default()
                        .push(PageSet::touched_by(&(offset..offset + row.len as u32)));
                }
            }
        }
        Ok(self.pages.get(&extent).into_iter().flatten().cloned().flatten().collect())
    }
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
        if reference.refs == 0 {
            // Several versions of one range need several snapshots.
            self.space.total += if self.numbers.len() > 1 { reference.bytes.into() } else { 0 };
            return;
        }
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
