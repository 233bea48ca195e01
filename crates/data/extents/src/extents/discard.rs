//! Promptly frees the space of extents that will never be committed, instead of leaving it to the garbage
//! sweep.

use namespace::ExtentRow;

use super::Extents;
use crate::placement::{Discarded, find_group};

/// The maximum number of discarded extents that wait to be reported. The garbage sweep frees any others.
const DISCARDED_MAX: usize = 4_096;

impl Extents {
    /// Abandons an extent of this session that will never be committed, and frees its space: immediately on
    /// local disks, and after [`Extents::report_discarded`] on other nodes. The garbage sweep frees fragments
    /// on unavailable disks.
    pub async fn discard(&self, extent: &ExtentRow) {
        // Delete before abandoning the ID: garbage collection does not touch the fragments of an extent in
        // flight.
        self.delete_fragments(extent).await;
        self.abandoned(extent.id);
    }

    /// Asks the placement driver to delete the discarded extents below `mark`, which the metadata service has recorded as the
    /// session's settled mark. The driver checks against that mark that they are garbage.
    pub fn report_discarded(&self, mark: u64) {
        let settled: Vec<Discarded> =
            self.discarded.lock().extract_if(.., |one| one.extent.counter < mark).collect();
        if !settled.is_empty() {
            self.placement.discard(settled);
        }
    }

    /// Deletes the fragments of an extent that is in flight. If a delete fails, queues the extent for the
    /// placement driver.
    pub(super) async fn delete_fragments(&self, extent: &ExtentRow) {
        let groups = self.placement.groups();
        let Some(group) = find_group(&groups, extent.group) else { return };
        let mut is_deleted = true;
        for (index, slot) in group.present() {
            let Some(store) = &slot.store else { continue };
            is_deleted &= store.delete(vec![group.fragment(extent.id, extent.layout, index)]).await.is_ok();
        }
        let mut discarded = self.discarded.lock();
        if !is_deleted && discarded.len() < DISCARDED_MAX {
            discarded.push(Discarded { extent: extent.id, group: group.id });
        }
    }
}
