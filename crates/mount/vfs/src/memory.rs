//! The memory budgets that all mounts of a process share, so that their number does not multiply it.

use std::sync::Arc;

use arena::Arena;
use budget::{Budget, MemoryPlan, Share};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use types::EXTENT_MAX;

/// What each mount has of the rows for itself.
const OWN_ROWS: u64 = 256 << 10;

/// The budgets of all mounts of a process.
pub struct Memory {
    /// How much each of them is.
    pub plan: MemoryPlan,
    /// Accepted writes that are not stored yet, in arenas.
    pub writes: Arc<Budget>,
    /// Rows that mounts keep.
    pub rows: Arc<Budget>,
    /// Data that was fetched ahead of sequential readers.
    pub reads: Arc<Budget>,
    /// Extents that are being stored.
    pub seals: Arc<Budget>,
}

impl Memory {
    /// Budgets of these sizes. One mount alone may have four fifths of what is beyond the guaranteed parts of all.
    pub fn new(plan: MemoryPlan) -> Memory {
        Memory {
            plan,
            writes: Budget::new(plan.writes, Arena::LEAST),
            rows: Budget::new(plan.rows, OWN_ROWS),
            reads: Budget::new(plan.read_ahead, 0),
            seals: Budget::new(plan.seals, EXTENT_MAX),
        }
    }
}

impl Default for Memory {
    /// The budgets of this process's plan.
    fn default() -> Memory {
        Memory::new(budget::sizing().plan)
    }
}

/// Extents that a mount is storing. Others wait for them, never for those of another mount.
pub(crate) struct SealBudget {
    share: Mutex<Share>,
    ended: Notify,
}

/// Memory for an extent, until this is dropped.
pub(crate) struct SealPermit<'a> {
    seals: &'a SealBudget,
    bytes: u64,
}

impl SealBudget {
    pub(crate) fn new(budget: &Arc<Budget>) -> SealBudget {
        SealBudget { share: Mutex::new(budget.join()), ended: Notify::new() }
    }

    /// Waits until there is memory for an extent of so many bytes. The first of a mount always has it.
    pub(crate) async fn begin(&self, bytes: u64) -> SealPermit<'_> {
        loop {
            // Made before the look at the share, or an end in between would not be heard of.
            let ended = self.ended.notified();
            if self.has_begun(bytes) {
                return SealPermit { seals: self, bytes };
            }
            ended.await;
        }
    }

    fn has_begun(&self, bytes: u64) -> bool {
        let mut share = self.share();
        let held = share.held();
        if held == 0 {
            share.hold(bytes);
            return true;
        }
        share.try_hold(held + bytes)
    }

    fn share(&self) -> MutexGuard<'_, Share> {
        self.share.lock()
    }
}

impl Drop for SealPermit<'_> {
    fn drop(&mut self) {
        let mut share = self.seals.share();
        let left = share.held() - self.bytes;
        share.hold(left);
        drop(share);
        self.seals.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::{Arena, Budget, EXTENT_MAX, MemoryPlan, OWN_ROWS, SealBudget};

    #[test]
    fn the_guaranteed_parts_of_sixty_four_mounts_fit_the_plan() {
        let plan = MemoryPlan::default();
        let parts = [(plan.writes, Arena::LEAST), (plan.rows, OWN_ROWS), (plan.seals, EXTENT_MAX)];
        assert!(parts.iter().all(|(all, own)| budget::MOUNTS * own <= *all), "{plan:?}");
    }

    #[test]
    fn a_mount_waits_for_its_own_extents_only() {
        let budget = Budget::new(10, 1);
        let (stuck, other) = (SealBudget::new(&budget), SealBudget::new(&budget));
        let mut context = Context::from_waker(Waker::noop());
        let mut begin = |seals: &SealBudget, bytes| match pin!(seals.begin(bytes)).poll(&mut context) {
            Poll::Ready(sealing) => {
                std::mem::forget(sealing);
                true
            }
            Poll::Pending => false,
        };
        while begin(&stuck, 1) {}
        assert!(begin(&other, 5), "the first, however large");
        assert!(!begin(&other, 1));
        let mut waits = pin!(other.begin(1));
        let mut context = Context::from_waker(Waker::noop());
        assert!(waits.as_mut().poll(&mut context).is_pending());
        drop(super::SealPermit { seals: &other, bytes: 5 });
        assert!(waits.as_mut().poll(&mut context).is_ready());
    }
}
