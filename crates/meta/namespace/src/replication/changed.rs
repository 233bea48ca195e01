//! Lists the rows that differ between two snapshots of a volume. It reads the change index instead of scanning the
//! volume.

use alloc::vec::Vec;
use types::VolumeId;

use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::snapshots::keys::{in_volume, indexed};
use crate::snapshots::layered::{Layered, first_version_after};
use crate::snapshots::{SnapshotId, catalog, index};
use crate::tx::Outcome;
use crate::wire::Wire;
use crate::{keys, row};

/// Two snapshots of a volume.
pub(crate) struct Pair<'a> {
    rows: &'a dyn Rows,
    pub(crate) volume: VolumeId,
    /// The earlier snapshot. For a full copy, it is an empty view.
    pub(crate) old: Layered<'a>,
    pub(crate) new: Layered<'a>,
    /// The volume row as of the later snapshot.
    pub(crate) row: Volume,
    from: Option<u64>,
    to: u64,
}

/// A row that differs between the two snapshots.
pub(crate) struct Changed {
    /// The cursor at which a listing starts with this row.
    pub(crate) cursor: Vec<u8>,
    pub(crate) key: Vec<u8>,
    old: Option<Vec<u8>>,
    new: Option<Vec<u8>>,
}

impl Changed {
    /// Decodes the row's old and new value. Either is `None` if the row does not exist in that snapshot.
    pub(crate) fn bodies<T: Wire>(&self) -> Result<(Option<T>, Option<T>), RowsError> {
        let parse =
            |value: &Option<Vec<u8>>| value.as_ref().map(|value| row::parse(&self.key, value)).transpose();
        Ok((parse(&self.old)?, parse(&self.new)?))
    }
}

/// A page of changed rows, and the cursor of the next page.
pub(crate) type Listing = (Vec<Changed>, Option<Vec<u8>>);

impl<'a> Pair<'a> {
    pub(crate) fn of(rows: &'a dyn Rows, from: Option<u64>, to: SnapshotId) -> Outcome<Pair<'a>> {
        let (volume, row) = (to.volume, catalog::visible(rows, to)?.volume);
        let lineage = catalog::known_lineage(rows, volume)?;
        let old = match from {
            Some(from) => Layered::at(rows, volume, &lineage, from)?,
            None => Layered::of(rows, volume, Vec::new()),
        };
        let new = Layered::at(rows, volume, &lineage, to.number)?;
        Ok(Pair { rows, volume, old, new, row, from, to: to.number })
    }

    pub(crate) fn is_full(&self) -> bool {
        self.from.is_none()
    }

    /// Examines up to `max` index entries of one row kind, and returns the rows that differ. Over all pages, each such
    /// row is listed once.
    pub(crate) fn changed(&self, kind: u8, cursor: &[u8], max: usize) -> Result<Listing, RowsError> {
        let Some(from) = self.from else { return self.all(&self.new, kind, cursor, max) };
        let page = index::page(self.rows, self.volume, &[kind], (from, self.to), cursor, max)?;
        let mut found = Vec::new();
        for (local, number) in page.entries {
            let key = in_volume(self.volume, &local);
            let (old, new) = (self.old.get(&key)?, self.new.get(&key)?);
            if old.as_deref().map(row::without_header) == new.as_deref().map(row::without_header) {
                continue;
            }
            // The index has an entry for each version of a row. List the row only at the birth of its new version or,
            // if it was deleted, at the death of its old one. Those entries survive the deletion of snapshots in
            // between.
            let listed_at = match &new {
                Some(new) => Some(row::born(new)),
                None => first_version_after(self.rows, self.volume, &local, from)?.map(|(_, died)| died),
            };
            if listed_at == Some(number) {
                found.push(Changed { cursor: indexed(self.volume, &local, number), key, old, new });
            }
        }
        Ok((found, page.next))
    }

    /// Lists up to `max` rows of a kind from one of the two snapshots, as if they were all new.
    pub(crate) fn all(
        &self,
        side: &dyn Rows,
        kind: u8,
        cursor: &[u8],
        max: usize,
    ) -> Result<Listing, RowsError> {
        let (from, to) =
            (keys::prefix(self.volume, kind).max(cursor.to_vec()), keys::prefix(self.volume, kind + 1));
        let mut found = Vec::new();
        if from < to {
            side.scan(&from, &to, false, &mut |key, value| {
                found.push(Changed {
                    cursor: key.to_vec(),
                    key: key.to_vec(),
                    old: None,
                    new: Some(value.to_vec()),
                });
                found.len() <= max
            })?;
        }
        let next = if found.len() > max { found.pop().map(|row| row.cursor) } else { None };
        Ok((found, next))
    }
}
