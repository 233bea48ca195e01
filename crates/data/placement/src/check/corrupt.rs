//! The corrupt fragments that could not be replaced. The index of a disk still lists them, so the check has to be told.
//!
//! They are known only in memory. The next scrub finds them again for a new leader.

use std::collections::BTreeMap;
use std::time::Duration;

use extents::Group;
use namespace::ExtentRow;
use store::{Checked, DiskId, ReadError};
use types::FragmentId;

use crate::copies;
use crate::driver::Driver;

/// The most corrupt fragments that are remembered.
const KNOWN_MAX: usize = 1_024;

/// After this long, the check reads a fragment again, because something may have replaced it.
pub(crate) const TRUSTED_FOR: Duration = Duration::from_secs(600);

/// Each fragment with the time at which it was last read.
#[derive(Default)]
pub(crate) struct Corrupt(BTreeMap<(DiskId, FragmentId), Duration>);

impl Corrupt {
    /// Records a corrupt fragment. At the limit, the oldest record is dropped; the check refreshes the records of live
    /// extents.
    fn note(&mut self, disk: DiskId, id: FragmentId, now: Duration) {
        self.0.insert((disk, id), now);
        if self.0.len() > KNOWN_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, at)| **at)
        {
            self.0.remove(&oldest);
        }
    }

    pub(crate) fn forget(&mut self, disk: DiskId, id: FragmentId) {
        self.0.remove(&(disk, id));
    }
}

impl Driver {
    /// Notes a corrupt fragment of an extent for which no good source was found.
    pub(crate) fn note_corrupt(&self, disk: DiskId, id: FragmentId, row: &ExtentRow) {
        let (now, mut hints) = (self.elapsed(), self.hints());
        hints.corrupt.note(disk, id, now);
        hints.note_unrepaired(row);
    }
}

/// Whether a read proves corruption. An I/O error does not, because it may be transient.
pub(crate) fn is_proven(read: &Result<Checked, ReadError>, group: &Group, row: &ExtentRow) -> bool {
    match read {
        Ok(fragment) => !copies::is_of(fragment, group, row),
        Err(error) => matches!(error, ReadError::Damaged { .. }),
    }
}

/// Whether the fragment of an extent in a slot was found corrupt, and still is.
pub(super) async fn is_known(driver: &Driver, group: &Group, row: &ExtentRow, index: usize) -> bool {
    let (slot, id) = (&group.slots[index], group.fragment(row.id, row.layout, index));
    let read_at = driver.hints().corrupt.0.get(&(slot.disk, id)).copied();
    let (Some(read_at), Some(store)) = (read_at, &slot.store) else { return false };
    if driver.elapsed() < read_at + TRUSTED_FOR {
        return true;
    }
    let is_corrupt = is_proven(&store.check(id).await, group, row);
    let (now, mut hints) = (driver.elapsed(), driver.hints());
    match is_corrupt {
        true => hints.corrupt.note(slot.disk, id, now),
        false => hints.corrupt.forget(slot.disk, id),
    }
    is_corrupt
}
