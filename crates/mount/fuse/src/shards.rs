//! State about requests, split by request number so that many threads do not contend for one lock.

use parking_lot::{Mutex, MutexGuard};

const SHARDS: usize = 16;

/// One separately locked value for each shard of request IDs.
#[derive(Default)]
pub(crate) struct Shards<T>([Shard<T>; SHARDS]);

/// Aligned, so that two locks never share a cache line.
#[derive(Default)]
#[repr(align(128))]
struct Shard<T>(Mutex<T>);

impl<T> Shards<T> {
    /// Locks the shard of a request. The kernel numbers requests in steps of two.
    pub(crate) fn of(&self, unique: u64) -> MutexGuard<'_, T> {
        self.0[(unique / 2 % SHARDS as u64) as usize].0.lock()
    }

    /// Locks each shard in turn.
    pub(crate) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|shard| shard.0.lock())
    }
}
