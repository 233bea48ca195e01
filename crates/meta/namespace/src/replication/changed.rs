//! The rows that differ between two snapshots of a volume. Only the index of changes is read, not the volume.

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
    /// The earlier one. It has no rows if a full copy is wanted.
    pub(crate) old: Layered<'a>,
    pub(crate) new: Layered<'a>,
    /// The volume's row in the later one.
    pub(crate) row: Volume,
    from: Option<u64>,
    to: u64,
}

/// A row that differs.
pub(crate) struct Changed {
    /// The cursor at which a listing starts with this row.
    pub(crate) cursor: Vec<u8>,
    pub(crate) key: Vec<u8>,
    old: Option<Vec<u8>>,
    new: Option<Vec<u8>>,
}

impl Changed {
    /// The old and the new body.
    pub(crate) fn bodies<T: Wire>(&self) -> Result<(Option<T>, Option<T>), RowsError> {
        let parse =
            |value: &Option<Vec<u8>>| value.as_ref().map(|value| row::parse(&self.key, value)).transpose();
        Ok((parse(&self.old)?, parse(&self.new)?))
    }
}

/// Some rows, and the cursor of the next ones.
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

    /// Looks at up to `max` changes of a kind. All listings together have each differing row once.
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
            // A row has an entry for each of its versions. These two stay when snapshots in between are deleted.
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

    /// Up to `max` rows of a kind in one of the snapshots, as if they were new.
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
