//! State about requests, split by request number so that many threads do not contend for one lock.

use std::sync::{Mutex, MutexGuard, PoisonError};

const SHARDS: usize = 16;

/// One value for each group of requests.
#[derive(Default)]
pub(crate) struct Shards<T>([Shard<T>; SHARDS]);

/// Aligned, so that two locks never share a cache line.
#[derive(Default)]
#[repr(align(128))]
struct Shard<T>(Mutex<T>);

impl<T> Shard<T> {
    fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Shards<T> {
    /// Locks the shard of a request. The kernel numbers requests in steps of two.
    pub(crate) fn of(&self, unique: u64) -> MutexGuard<'_, T> {
        self.0[(unique / 2 % SHARDS as u64) as usize].lock()
    }

    /// Locks each shard in turn.
    pub(crate) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(Shard::lock)
    }
}
