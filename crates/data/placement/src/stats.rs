//! The counters of the background tasks.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::Serialize;
use status::BadCopyReport;

use crate::damage::findings::Spot;
use crate::records::uuid;

/// The number of bad copies that are remembered.
const RECENT_MAX: usize = 32;

/// Counters since the start, shared by all tasks.
#[derive(Debug, Default)]
pub struct PlacementStats {
    pub(crate) sweeps: AtomicU64,
    pub(crate) listed: AtomicU64,
    pub(crate) orphans: AtomicU64,
    pub(crate) orphan_bytes: AtomicU64,
    pub(crate) dead_extents: AtomicU64,
    pub(crate) out_of_reach: AtomicU64,
    pub(crate) failures: AtomicU64,
    bad_copies: AtomicU64,
    recent_bad_copies: Mutex<Vec<BadCopyReport>>,
    pub(crate) repaired: AtomicU64,
    pub(crate) filled_fragments: AtomicU64,
    pub(crate) filled_bytes: AtomicU64,
    pub(crate) unfillable: AtomicU64,
    pub(crate) fill_slots: AtomicU64,
    pub(crate) fill_done: AtomicU64,
    pub(crate) fill_total: AtomicU64,
    pub(crate) moved_bytes: AtomicU64,
    pub(crate) recovered_bytes: AtomicU64,
    pub(crate) repacked_bytes: AtomicU64,
}

/// A snapshot of the counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Counts {
    /// Complete sweeps over all groups.
    pub sweeps: u64,
    /// Fragments that the sweeps have checked.
    pub listed: u64,
    /// Orphaned fragments, without a row, that were deleted.
    pub orphans: u64,
    /// The stored bytes of the deleted orphans.
    pub orphan_bytes: u64,
    /// Dead extents that were reclaimed, fragments and row.
    pub dead_extents: u64,
    /// Dead extents that cannot be reclaimed yet because their group is out of reach, at the last round.
    pub out_of_reach: u64,
    /// Steps that failed because of a disk or the metadata service; each is retried.
    pub failures: u64,
    /// Copies that were found bad. One that cannot be repaired counts once.
    pub bad_copies: u64,
    /// The bad copies that were repaired.
    pub repaired: u64,
    /// Copies that re-replication has made.
    pub filled_fragments: u64,
    /// The stored bytes of the copies made by re-replication.
    pub filled_bytes: u64,
    /// Copies that could not be made whole, because some block could not be read from any source.
    pub unfillable: u64,
    /// Slots that lack copies now (degraded).
    pub fill_slots: u64,
    /// Progress of the current rebuild, over all slots: bytes copied.
    pub fill_done: u64,
    /// Progress of the current rebuild: bytes copied and still to copy.
    pub fill_total: u64,
    /// Stored bytes of the copies that were made to move data.
    pub moved_bytes: u64,
    /// Stored bytes of the missing copies that were made from strays.
    pub recovered_bytes: u64,
    /// Stored bytes of the carriers that repacking has written, before redundancy.
    pub repacked_bytes: u64,
}

impl PlacementStats {
    /// Counts and remembers a bad copy. Repaired copies are forgotten first.
    pub(crate) fn note_bad_copy(&self, at: u64, (disk, id): Spot, repaired: bool) {
        let mut recent = self.recent_bad_copies.lock();
        recent.push(BadCopyReport { at, volume: id.extent.volume.0, disk: uuid(disk), repaired });
        if recent.len() > RECENT_MAX {
            let oldest = recent[..RECENT_MAX].iter().position(|copy| copy.repaired).unwrap_or(0);
            recent.remove(oldest);
        }
        add(&self.bad_copies, 1);
    }

    /// The latest bad copies, oldest first.
    pub fn recent_bad_copies(&self) -> Vec<BadCopyReport> {
        self.recent_bad_copies.lock().clone()
    }

    /// Reads the counters, each on its own.
    pub fn counts(&self) -> Counts {
        let now = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            sweeps: now(&self.sweeps),
            listed: now(&self.listed),
            orphans: now(&self.orphans),
            orphan_bytes: now(&self.orphan_bytes),
            dead_extents: now(&self.dead_extents),
            out_of_reach: now(&self.out_of_reach),
            failures: now(&self.failures),
            bad_copies: now(&self.bad_copies),
            repaired: now(&self.repaired),
            filled_fragments: now(&self.filled_fragments),
            filled_bytes: now(&self.filled_bytes),
            unfillable: now(&self.unfillable),
            fill_slots: now(&self.fill_slots),
            fill_done: now(&self.fill_done),
            fill_total: now(&self.fill_total),
            moved_bytes: now(&self.moved_bytes),
            recovered_bytes: now(&self.recovered_bytes),
            repacked_bytes: now(&self.repacked_bytes),
        }
    }
}

pub(crate) fn add(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}
