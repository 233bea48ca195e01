//! The memory budgets that all mounts of a process share, so that memory use does not grow with the number of
//! mounts.

use std::sync::Arc;

use arena::Arena;
use budget::{Budget, MemoryPlan, Share};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use types::EXTENT_MAX;

/// The bytes of metadata cache that are guaranteed to each mount.
const OWN_ROWS: u64 = 256 << 10;

/// The budgets of all mounts of a process.
pub struct Memory {
    /// The size of each budget.
    pub plan: MemoryPlan,
    /// For buffered writes in the arenas.
    pub writes: Arc<Budget>,
    /// For cached metadata rows.
    pub rows: Arc<Budget>,
    /// For data that was fetched ahead of sequential readers, and for the memory caches of shared mounts.
    pub reads: Arc<Budget>,
    /// The part of `reads` that the memory caches may take together.
    pub cached_reads: Arc<Budget>,
    /// For extents that are being written to the disks.
    pub seals: Arc<Budget>,
}

impl Memory {
    /// Creates budgets of these sizes. A single mount may use four fifths of what remains after all mounts'
    /// guaranteed parts.
    pub fn new(plan: MemoryPlan) -> Memory {
        Memory {
            plan,
            writes: Budget::new(plan.writes, Arena::LEAST),
            rows: Budget::new(plan.rows, OWN_ROWS),
            reads: Budget::new(plan.read_ahead, 0),
            cached_reads: Budget::new(plan.read_ahead / 2, 0),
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

/// Limits the memory of the extents that a mount is writing to the disks. A new extent waits only for this
/// mount's extents, never for those of another mount.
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

    /// Waits until there is memory for an extent of this size. A mount that has no extent in progress never
    /// waits.
    pub(crate) async fn begin(&self, bytes: u64) -> SealPermit<'_> {
        loop {
            // Register for the notification before checking the budget, or a release in between would be
            // missed.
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
