//! Checks a deleted volume. Its rows are being removed, so only the accounting of space must be consistent.

use super::data::AnyBody;
use super::{Check, Fault};
use crate::keys::{self, class, kind};
use crate::row::data::Extent;
use crate::row::deletion::Deletion;
use crate::row::inode::Inode;
use crate::row::session::Session;
use crate::row::volume::Volume;
use crate::rows::RowsError;

impl Check<'_> {
    /// Checks that the volume has no sessions, that its counts of inodes and extents are right, and that dead extents
    /// are listed.
    pub(super) fn deleted(&mut self, volume: &Volume, deletion: &Deletion) -> Result<(), RowsError> {
        self.each(kind::SESSION, |check, key, _: Session| check.problem(key, Fault::WrongState))?;
        // `Check::extents` covers the extents that clones may share.
        if crate::deletion::holds_data(&volume.name) {
            let mut counted = 0;
            self.each(kind::EXTENT, |_, key, _: Extent| counted += u64::from(deletion.has_counted(key)))?;
            self.compare(&keys::deletion(self.id), "extents", deletion.extents, counted);
            return Ok(());
        }
        let (mut inodes, mut used) = (0, 0_u64);
        self.each(kind::INODE, |_, _, row: Inode| {
            inodes += 1;
            used = used.saturating_add(row.allocated);
        })?;
        let key = keys::volume(self.id);
        self.compare(&key, "used", volume.used, used);
        self.compare(&key, "inodes", volume.inodes, inodes);

        let (mut counted, mut lost) = (0, None);
        self.each(kind::EXTENT, |check, key, row: Extent| {
            let has_counted = deletion.has_counted(key);
            counted += u64::from(has_counted);
            if row.refs > 0 && has_counted {
                check.problem(key, Fault::WrongState);
            }
            lost = lost.take().or(check.listed_if_dead(key, &row).err());
        })?;
        self.compare(&keys::deletion(self.id), "extents", deletion.extents, counted);
        self.each(kind::RECLAIM, |check, key, _: AnyBody| {
            if key[keys::PREFIX] == class::DEAD_EXTENT {
                lost = lost.take().or(check.dead_if_listed(key).err());
            }
        })?;
        lost.map_or(Ok(()), Err)
    }
}
