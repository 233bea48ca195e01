//! The memory of a mount's read-ahead, and each stream's share of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use budget::{Budget, Share};
use parking_lot::{Mutex, MutexGuard};

/// The smallest memory share of a stream, in bytes. If the budget cannot give that to all streams, the first
/// ones get it.
const SHARE_MIN: u64 = 512 << 10;

/// What read-ahead has done since the mount started, and the memory that it holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadAheadStats {
    /// Bytes that were fetched before a read asked for them.
    pub fetched_bytes: u64,
    /// Fetched bytes that were discarded without being read.
    pub unused_bytes: u64,
    /// Bytes that are in memory or being fetched.
    pub held_bytes: u64,
}

/// A mount's part of the process's budget for read-ahead.
pub(super) struct Pool {
    state: Mutex<State>,
    pub(super) fetched: AtomicU64,
    pub(super) unused: AtomicU64,
}

struct State {
    share: Share,
    /// The number of streams that hold memory.
    holders: u64,
}

/// The memory that one stream holds.
pub(super) struct Account {
    pub(super) pool: Arc<Pool>,
    /// Changes only under the pool's lock.
    held: AtomicU64,
}

/// Memory that is released when this is dropped.
pub(super) struct Reservation {
    pub(super) account: Arc<Account>,
    bytes: u64,
}

impl Pool {
    pub(super) fn new(budget: &Arc<Budget>) -> Arc<Pool> {
        let state = Mutex::new(State { share: budget.join(), holders: 0 });
        Arc::new(Pool { state, fetched: AtomicU64::new(0), unused: AtomicU64::new(0) })
    }

    pub(super) fn account(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account { pool: Arc::clone(self), held: AtomicU64::new(0) })
    }

    /// Whether the mount uses more than half of its read-ahead budget.
    pub(super) fn is_short(&self) -> bool {
        let state = self.state();
        state.share.held() > state.share.room() / 2
    }

    pub(super) fn stats(&self) -> ReadAheadStats {
        ReadAheadStats {
            fetched_bytes: self.fetched.load(Ordering::Relaxed),
            unused_bytes: self.unused.load(Ordering::Relaxed),
            held_bytes: self.state().share.held(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Account {
    pub(super) fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// The bytes that this stream may hold: an equal share among the mount's streams.
    pub(super) fn share(&self) -> u64 {
        let state = self.pool.state();
        let streams = state.holders + u64::from(self.held() == 0);
        (state.share.room() / streams).max(SHARE_MIN)
    }

    /// Reserves memory for this stream. `None` if the budget has no room.
    pub(super) fn reserve(self: &Arc<Self>, bytes: u64) -> Option<Reservation> {
        let mut reservation = Reservation { account: Arc::clone(self), bytes: 0 };
        reservation.resize(bytes).then_some(reservation)
    }
}

impl Reservation {
    /// Changes the reserved size. Returns `false` if the budget has no room; shrinking always succeeds.
    pub(super) fn resize(&mut self, bytes: u64) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let mut state = self.account.pool.state();
        let total = state.share.held() - self.bytes + bytes;
        if !state.share.try_hold(total) {
            return false;
        }
        let before = self.account.held();
        let after = before - self.bytes + bytes;
        self.account.held.store(after, Ordering::Relaxed);
        state.holders = state.holders + u64::from(after > 0) - u64::from(before > 0);
        self.bytes = bytes;
        true
    }

    /// Moves `bytes` to a new reservation. If this reservation is smaller, the difference is taken from the
    /// budget.
    pub(super) fn split(&mut self, bytes: u64) -> Option<Reservation> {
        self.resize(self.bytes.max(bytes)).then(|| {
            self.bytes -= bytes;
            Reservation { account: Arc::clone(&self.account), bytes }
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Budget, Pool};

    const MIB: u64 = 1 << 20;

    #[test]
    fn streams_share_equally_and_all_memory_returns() {
        let pool = Pool::new(&Budget::alone(12 * MIB));
        let (first, second) = (pool.account(), pool.account());
        let mut reserved = first.reserve(4 * MIB).expect("room");
        assert_eq!((first.share(), second.share()), (12 * MIB, 6 * MIB));
        let other = second.reserve(6 * MIB).expect("room");
        assert_eq!((first.share(), pool.account().share()), (6 * MIB, 4 * MIB));
        assert!(reserved.split(7 * MIB).is_none());
        let split = reserved.split(5 * MIB).expect("room");
        assert_eq!((first.held(), pool.stats().held_bytes), (5 * MIB, 11 * MIB));
        drop((reserved, split, other));
        assert_eq!((pool.stats().held_bytes, first.share()), (0, 12 * MIB));
    }
}
