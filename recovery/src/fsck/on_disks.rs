//! Lists the extents that should be on the disks, with only one page of them in memory.

use anyhow::Context;
use namespace::{ExtentRow, PlacementQuery, Query, Rows, query};
use types::{ExtentId, VolumeId};

/// The extent rows that are read at once.
const PAGE: u32 = 4_096;

/// A cursor over the live extents of a volume, without placeholders and those that only the bucket has.
pub(super) struct OnDisks<'a> {
    rows: &'a dyn Rows,
    volume: VolumeId,
    page: std::vec::IntoIter<ExtentRow>,
    after: Option<ExtentId>,
    is_last_page: bool,
}

impl<'a> OnDisks<'a> {
    pub(super) fn new(rows: &'a dyn Rows, volume: VolumeId) -> OnDisks<'a> {
        OnDisks { rows, volume, page: Vec::new().into_iter(), after: None, is_last_page: false }
    }

    pub(super) fn next_extent(&mut self) -> anyhow::Result<Option<ExtentRow>> {
        loop {
            let row = self.page.find(|row| !row.codec.is_placeholder() && !row.is_offloaded());
            if row.is_some() || self.is_last_page {
                return Ok(row);
            }
            let page = PlacementQuery::Extents { volume: self.volume, after: self.after, look: PAGE };
            let answer = query(self.rows, &Query::Placement(page)).context("cannot read the extents")?;
            let (rows, next) = answer.into_placement()?.into_extents()?;
            (self.page, self.after, self.is_last_page) = (rows.into_iter(), next, next.is_none());
        }
    }
}
