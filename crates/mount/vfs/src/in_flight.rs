//! Tracks operations in flight, so that a task can wait for those that have already begun.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use types::Ino;

/// The operations of one kind, which may each belong to a range of a file.
#[derive(Default)]
pub struct InFlight(Arc<Operations>);

/// The file of an operation, and its number.
type Key = (Option<Ino>, u64);

const ALL: Range<u64> = 0..u64::MAX;

#[derive(Default)]
struct Operations {
    /// The last number, and the operations that have not ended.
    running: Mutex<(u64, BTreeMap<Key, Range<u64>>)>,
    ended: Notify,
}

/// A guard that counts one operation as in flight.
pub struct Flight(Arc<Operations>, Key);

impl InFlight {
    /// Begins an operation that belongs to no file.
    pub fn begin(&self) -> Flight {
        self.add(None, ALL)
    }

    /// Begins an operation on a range of a file.
    pub fn begin_on(&self, file: Ino, range: Range<u64>) -> Flight {
        self.add(Some(file), range)
    }

    fn add(&self, file: Option<Ino>, range: Range<u64>) -> Flight {
        let mut running = self.0.running.lock();
        running.0 += 1;
        let key = (file, running.0);
        running.1.insert(key, range);
        Flight(Arc::clone(&self.0), key)
    }

    /// Resolves when the running operations that belong to no file have ended.
    pub async fn pass(&self) {
        self.until_ended(None, ALL).await;
    }

    /// Resolves when the operations that are running on a range of a file now have ended.
    pub async fn pass_on(&self, file: Ino, range: Range<u64>) {
        self.until_ended(Some(file), range).await;
    }

    async fn until_ended(&self, file: Option<Ino>, range: Range<u64>) {
        let last = self.0.running.lock().0;
        let overlaps = |(_, other): (&Key, &Range<u64>)| other.start < range.end && range.start < other.end;
        loop {
            // Created before the check, or an end in between would be missed.
            let ended = self.0.ended.notified();
            if !self.0.running.lock().1.range((file, 0)..=(file, last)).any(overlaps) {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        self.0.running.lock().1.remove(&self.1);
        self.0.ended.notify_waiters();
    }
}
