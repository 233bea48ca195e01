//! A shared memory budget: each user has a guaranteed share, and the rest is divided on demand.
//!
//! How much of the rest a user may hold depends on how much is free (dynamic thresholds: Choudhury and Hahne, IEEE/ACM
//! Transactions on Networking 6(2), 1998). A single user gets most of it, several users get equal parts, and some always
//! remains for a new user, even if the others never release anything. Users never wait for each other: a user is refused
//! only when it exceeds its guaranteed share, and can continue after releasing some of its own memory.
//!
//! The other modules divide time and rates among volumes.
//!
//! | module | has |
//! |---|---|
//! | `plan`, `sizing` | the parts of a process's memory; its threads |
//! | `fair_queue`, `fair_semaphore`, `by_volume` | a queue in which volumes take turns; a limit on requests in flight that uses it; what each volume holds |
//! | `contention`, `current` | whether volumes compete, and the time that they were queued; the volume that a thread works for |
//! | `token_bucket`, `shares` | a mount's rate limit; the division of a volume's limit among its mounts |

mod by_volume;
mod contention;
mod current;
mod fair_queue;
mod fair_semaphore;
mod plan;
mod shares;
mod sizing;
mod token_bucket;

pub use by_volume::ByVolume;
pub use contention::{Contention, all_queued, queued};
pub use current::{NO_VOLUME, current_volume, current_volume_or, volume_scope, with_volume};
pub use fair_queue::FairQueue;
pub use fair_semaphore::{FairSemaphore, Permit};
pub use plan::{DISKS, MOUNTS, MemoryPlan};
pub use shares::{Shares, WHOLE_SHARE};
pub use sizing::{Sizing, sizing};
pub use token_bucket::{ThrottleStats, TokenBucket};

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One user may hold this multiple of the free shared memory, so a single user gets four fifths.
const THRESHOLD: u64 = 4;

/// A number of bytes, and how much of it is in use.
#[derive(Debug)]
pub struct Budget {
    total: u64,
    own: u64,
    users: AtomicU64,
    /// The bytes that all users hold beyond their guaranteed shares.
    shared: AtomicU64,
}

/// One user's reservation in a budget. Dropping it releases the bytes.
#[derive(Debug)]
pub struct Share {
    budget: Arc<Budget>,
    held: u64,
}

impl Budget {
    /// Creates a budget of `total` bytes that guarantees `own` bytes to each user. If the guarantees add up to more
    /// than `total`, each user gets only its guarantee.
    pub fn new(total: u64, own: u64) -> Arc<Budget> {
        Arc::new(Budget { total, own, users: AtomicU64::new(0), shared: AtomicU64::new(0) })
    }

    /// A budget for one user, which gets all of it.
    pub fn alone(total: u64) -> Arc<Budget> {
        Budget::new(total, total)
    }

    /// Adds a user with an empty reservation. Existing reservations stay, so until they shrink, usage can exceed the
    /// total by the new user's guarantee.
    pub fn join(self: &Arc<Self>) -> Share {
        self.users.fetch_add(1, Ordering::SeqCst);
        Share { budget: Arc::clone(self), held: 0 }
    }

    /// The most bytes that a user may hold beyond its guarantee, if the other users hold `others` beyond theirs.
    fn threshold(&self, others: u64) -> u64 {
        let own = self.own.saturating_mul(self.users.load(Ordering::SeqCst));
        let left = self.total.saturating_sub(own).saturating_sub(others);
        // Divide before multiplying: the total may be `u64::MAX`.
        left / (THRESHOLD + 1) * THRESHOLD + left % (THRESHOLD + 1) * THRESHOLD / (THRESHOLD + 1)
    }
}

impl Share {
    /// Bytes that are held.
    pub fn held(&self) -> u64 {
        self.held
    }

    /// The most bytes that this user could hold now. It depends on the other users, but is at least the guarantee.
    pub fn room(&self) -> u64 {
        let others = self.budget.shared.load(Ordering::SeqCst).saturating_sub(self.beyond(self.held));
        self.budget.own.saturating_add(self.budget.threshold(others))
    }

    /// Resizes the reservation to `bytes` if the budget allows it. Shrinking always succeeds.
    pub fn try_hold(&mut self, bytes: u64) -> bool {
        let (before, after) = (self.beyond(self.held), self.beyond(bytes));
        if after > before {
            let budget = &self.budget;
            let grown = budget.shared.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |shared| {
                let others = shared.saturating_sub(before);
                (after <= budget.threshold(others)).then_some(others + after)
            });
            if grown.is_err() {
                return false;
            }
            self.held = bytes;
        } else {
            self.hold(bytes);
        }
        true
    }

    /// Resizes the reservation to `bytes`, even if that exceeds the budget.
    pub fn hold(&mut self, bytes: u64) {
        let (before, after) = (self.beyond(self.held), self.beyond(bytes));
        self.held = bytes;
        if after > before {
            self.budget.shared.fetch_add(after - before, Ordering::SeqCst);
        } else if after < before {
            self.budget.shared.fetch_sub(before - after, Ordering::SeqCst);
        }
    }

    fn beyond(&self, bytes: u64) -> u64 {
        bytes.saturating_sub(self.budget.own)
    }
}

impl Default for Share {
    /// Creates a share of a private, unlimited budget.
    fn default() -> Share {
        Budget::alone(u64::MAX).join()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.hold(0);
        self.budget.users.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::{Budget, Share};
    use proptest::prelude::{any, prop, proptest};

    /// Grows a reservation byte by byte until the budget refuses.
    fn fill(share: &mut Share) {
        while share.try_hold(share.held() + 1) {}
    }

    #[test]
    fn one_user_gets_most_of_it_and_several_get_equal_parts() {
        for (users, least) in [(1, 800), (2, 440), (10, 90), (100, 8)] {
            let budget = Budget::new(1000 + users, 1);
            let mut shares: Vec<Share> = (0..users).map(|_| budget.join()).collect();
            // Users grow in turns, so an early user does not get more.
            while shares.iter_mut().filter_map(|share| share.try_hold(share.held() + 1).then_some(())).count()
                > 0
            {}
            let sum: u64 = shares.iter().map(Share::held).sum();
            assert!(sum <= 1000 + users);
            let (fewest, most) = (shares.iter().map(Share::held).min(), shares.iter().map(Share::held).max());
            assert!(
                fewest >= Some(least) && most <= fewest.map(|few| few + 5),
                "{users}: {fewest:?} {most:?}"
            );
        }
    }

    #[test]
    fn a_user_that_gives_nothing_back_leaves_some_for_the_next_one() {
        let budget = Budget::new(1 << 20, 1 << 10);
        let mut stuck = Vec::new();
        for _ in 0..4 {
            let mut share = budget.join();
            let room = share.room();
            fill(&mut share);
            assert!(share.held() == room && room > 2 << 10, "{room}");
            stuck.push(share);
        }
        // Later users always get their guarantee, and the whole budget once the first users have left.
        let mut last: Vec<Share> = (0..2000).map(|_| budget.join()).collect();
        last.iter_mut().for_each(|share| assert!(share.try_hold(1 << 10)));
        assert!(!last[0].try_hold((1 << 10) + 1) && last[0].held() == 1 << 10);
        drop(stuck);
        last.truncate(1);
        assert!(last[0].try_hold(800 << 10));
    }

    #[test]
    fn a_share_of_nothing_in_particular_has_no_end() {
        let mut share = Share::default();
        assert!(share.try_hold(u64::MAX) && share.room() == u64::MAX);
        let mut alone = Budget::alone(7).join();
        assert!(alone.try_hold(7) && !alone.try_hold(8) && alone.room() == 7);
        // A reservation above the limit may shrink, but not grow again.
        alone.hold(9);
        assert!(alone.try_hold(8) && !alone.try_hold(9));
    }

    proptest! {
        #[test]
        fn all_together_never_hold_more_than_there_is(
            (total, own) in (0_u64..10_000, 0_u64..100),
            steps in prop::collection::vec((any::<prop::sample::Index>(), 0_u64..3_000), 1..200),
            users in 1_usize..20,
        ) {
            let budget = Budget::new(total, own);
            let mut shares: Vec<Share> = (0..users).map(|_| budget.join()).collect();
            for (user, bytes) in steps {
                let share = &mut shares[user.index(users)];
                let (before, room) = (share.held(), share.room());
                let fits = share.try_hold(bytes);
                assert_eq!(fits, bytes <= room.max(before), "{bytes} of {room}");
                assert_eq!(share.held(), if fits { bytes } else { before });
                let sum: u64 = shares.iter().map(Share::held).sum();
                assert!(sum <= total.max(own * users as u64), "{sum}");
            }
        }
    }
}
