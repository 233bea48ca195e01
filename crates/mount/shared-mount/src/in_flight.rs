//! Tracks operations in flight, so that a task can wait for those that have already begun.

use std::collections::BTreeSet;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// The operations of one kind.
#[derive(Default)]
pub(crate) struct InFlight {
    running: Mutex<(u64, BTreeSet<u64>)>,
    ended: Notify,
}

/// A guard that counts one operation as in flight.
pub(crate) struct Flight<'a> {
    of: &'a InFlight,
    number: u64,
}

impl InFlight {
    fn running(&self) -> MutexGuard<'_, (u64, BTreeSet<u64>)> {
        self.running.lock()
    }

    pub(crate) fn begin(&self) -> Flight<'_> {
        let mut running = self.running();
        running.0 += 1;
        let number = running.0;
        running.1.insert(number);
        Flight { of: self, number }
    }

    /// Resolves when all operations that are running now have ended.
    pub(crate) async fn pass(&self) {
        let last = self.running().0;
        loop {
            // Created before the check, or an end in between would be missed.
            let ended = self.ended.notified();
            if self.running().1.first().is_none_or(|first| *first > last) {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        self.of.running().1.remove(&self.number);
        self.of.ended.notify_waiters();
    }
}
