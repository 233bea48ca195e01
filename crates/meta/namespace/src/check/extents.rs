//! Checks extents: their reference counts, and the list of dead ones.

use alloc::collections::BTreeSet;
use types::ExtentId;

use super::data::AnyBody;
use super::scan::Keys;
use super::table::{Table, keep_lowest};
use super::{Check, Fault};
use crate::keys::{self, class, kind};
use crate::row::data::Extent;
use crate::rows::RowsError;

/// The counted references to one extent: their number, the highest offset that they reach, and their total length.
#[derive(Clone, Copy, Default)]
struct Counted {
    refs: u32,
    end: u32,
    live: u64,
}

/// The counted references to the extents of a volume.
pub(super) struct References {
    /// By the bytes of the extent's ID.
    counted: Table<u128, Counted>,
    /// Extents that are referred to, but have no row.
    missing: BTreeSet<ExtentId>,
}

fn number(id: ExtentId) -> u128 {
    u128::from_be_bytes(id.to_bytes())
}

impl References {
    pub(super) fn add(&mut self, id: ExtentId, offset: u32, len: u64) {
        let Some(counted) = self.counted.get_mut(number(id)) else {
            return keep_lowest(&mut self.missing, id);
        };
        let end = u32::try_from(len.saturating_add(offset.into())).unwrap_or(u32::MAX);
        counted.refs = counted.refs.saturating_add(1);
        counted.end = counted.end.max(end);
        counted.live = counted.live.saturating_add(len);
    }
}

impl Check<'_> {
    /// The volume's extents, before any reference is counted.
    pub(super) fn no_references(&mut self) -> Result<References, RowsError> {
        let mut counted = Table::new();
        self.reread(&Keys::under(keys::prefix(self.id, kind::EXTENT)), |_, key, _: Extent| {
            keys::extent_of(key).into_iter().for_each(|id| counted.push(number(id), Counted::default()));
        })?;
        Ok(References { counted, missing: BTreeSet::new() })
    }

    /// Checks the extent rows against the counted references and the list of dead extents.
    pub(super) fn extents(&mut self, references: References) -> Result<(), RowsError> {
        let mut lost = None;
        self.each(kind::EXTENT, |check, key, row: Extent| {
            let Some(id) = keys::extent_of(key) else { return };
            let counted = references.counted.get(number(id)).copied().unwrap_or_default();
            check.compare(key, "references", row.refs.into(), counted.refs.into());
            check.compare(key, "live bytes", row.live, counted.live);
            if counted.end > row.plain_len {
                check.problem(key, Fault::NoExtent(id));
            }
            lost = lost.take().or(check.listed_if_dead(key, &row).err());
        })?;
        for id in references.missing {
            self.problem(&keys::extent(id), Fault::NoExtent(id));
        }
        self.each_under(keys::reclaim_class(self.id, class::DEAD_EXTENT), |check, key, _: AnyBody| {
            lost = lost.take().or(check.dead_if_listed(key).err());
        })?;
        lost.map_or(Ok(()), Err)
    }

    /// Checks that an extent without references is on the list of dead extents.
    pub(super) fn listed_if_dead(&mut self, key: &[u8], row: &Extent) -> Result<(), RowsError> {
        let Some(id) = keys::extent_of(key).filter(|_| row.is_reclaimable()) else { return Ok(()) };
        let listed = keys::with(self.id, kind::RECLAIM, &[&[class::DEAD_EXTENT], &id.to_bytes()]);
        if self.peek::<AnyBody>(&listed)?.is_none() {
            self.problem(&keys::extent(id), Fault::DeadUnlisted);
        }
        Ok(())
    }

    /// Checks that an entry of the list of dead extents has an extent without references.
    pub(super) fn dead_if_listed(&mut self, key: &[u8]) -> Result<(), RowsError> {
        let extent = keys::with(self.id, kind::EXTENT, &[&key[keys::PREFIX + 1..]]);
        if self.peek::<Extent>(&extent)?.is_none_or(|row| !row.is_reclaimable()) {
            self.problem(key, Fault::ListedAlive);
        }
        Ok(())
    }
}
