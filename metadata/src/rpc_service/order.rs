//! Puts the pipelined batches of a mount back into their order.
//!
//! Each request runs in a task of its own, so batches that were sent back to back are often swapped. The state machine would
//! refuse the early one, at the cost of a commit. So it waits here for its predecessor. Safety does not depend on this.

use std::collections::HashMap;
use std::time::Duration;

use namespace::SlotRef;
use parking_lot::Mutex;
use tokio::sync::Notify;
use types::{SessionId, VolumeId};

use super::OWNERS_MAX;

/// How long a batch waits for its predecessor, which may be lost.
const EARLY_WAIT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct BatchOrder {
    /// The highest sequence number that has passed, for each session.
    passed: Mutex<HashMap<(VolumeId, SessionId), u64>>,
    advanced: Notify,
}

impl BatchOrder {
    /// Calls `propose` for the batch in `slot` once it has been called for the previous one.
    pub(super) async fn in_turn<T>(&self, slot: SlotRef, propose: impl FnOnce() -> T) -> T {
        if self.is_early(slot) {
            let _ = tokio::time::timeout(EARLY_WAIT, self.wait_for_predecessor(slot)).await;
        }
        let proposed = propose();
        self.note(slot);
        proposed
    }

    fn is_early(&self, slot: SlotRef) -> bool {
        self.passed
            .lock()
            .get(&(slot.volume, slot.session))
            .is_some_and(|last| slot.seq.saturating_sub(1) > *last)
    }

    async fn wait_for_predecessor(&self, slot: SlotRef) {
        loop {
            let advanced = self.advanced.notified();
            if !self.is_early(slot) {
                return;
            }
            advanced.await;
        }
    }

    fn note(&self, slot: SlotRef) {
        let mut passed = self.passed.lock();
        if passed.len() >= OWNERS_MAX {
            passed.clear();
        }
        let last = passed.entry((slot.volume, slot.session)).or_default();
        *last = slot.seq.max(*last);
        drop(passed);
        self.advanced.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use parking_lot::Mutex;
    use types::{SessionId, VolumeId};

    use super::{BatchOrder, SlotRef};

    #[tokio::test(start_paused = true)]
    async fn a_batch_waits_for_its_predecessor_but_not_for_ever() {
        let (order, proposed) = (BatchOrder::default(), Mutex::new(Vec::new()));
        let slot = |session, seq| SlotRef { seq, ..namespace::any_slot(VolumeId(1), SessionId(session)) };
        let arrivals = [(1, 5), (1, 10), (1, 8), (1, 7), (2, 9), (1, 6), (1, 5)];
        let proposed = &proposed;
        let batches = arrivals.map(|(session, seq)| {
            order.in_turn(slot(session, seq), move || proposed.lock().push((session, seq)))
        });
        join_all(batches).await;
        assert_eq!(*proposed.lock(), [(1, 5), (2, 9), (1, 6), (1, 5), (1, 7), (1, 8), (1, 10)]);
    }
}
