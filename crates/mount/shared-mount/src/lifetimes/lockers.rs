//! Keeps the expiry of names from queuing behind a slow request.
//!
//! An expiry takes its directory's lock as a writer (`fuse_reverse_inval_entry` in fs/fuse/dir.c), and cannot be cancelled. Behind a
//! lookup that waits for a dead node it would stall all other lookups there, and keep two threads meanwhile. So it is not sent while
//! a slow request may have that lock. If the request outlasts the names, they simply run out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};
use types::Ino;
use vfs::{Notice, Op};

use super::PATIENCE;
use crate::mount::Notify;
use crate::nodeid::NodeId;

/// A request that has taken this long probably waits for another node.
const SLOW: Duration = Duration::from_millis(50);

/// The most expiries of a mount that are in the kernel at once. Gates need the same pool of threads.
const EXPIRIES_MAX: usize = 32;

/// The requests in flight that may hold a directory's kernel lock.
pub(crate) struct Lockers {
    state: Mutex<State>,
    expiries: Arc<Semaphore>,
}

#[derive(Default)]
struct State {
    /// When each began, by directory and number.
    began: BTreeMap<(Ino, u64), Instant>,
    last: u64,
}

/// A guard that registers one such request in `Lockers`.
pub(crate) struct Locker<'a> {
    of: &'a Lockers,
    dirs: [Ino; 2],
    number: u64,
}

impl Default for Lockers {
    fn default() -> Lockers {
        Lockers { state: Mutex::default(), expiries: Arc::new(Semaphore::new(EXPIRIES_MAX)) }
    }
}

impl Drop for Locker<'_> {
    fn drop(&mut self) {
        let mut state = self.of.state.lock();
        self.dirs.iter().for_each(|dir| _ = state.began.remove(&(*dir, self.number)));
    }
}

impl Lockers {
    /// Notes a request about `id`, if it is of a kind that locks a directory.
    pub(crate) fn enter(&self, id: NodeId, op: &Op) -> Option<Locker<'_>> {
        let dirs = match *op {
            Op::Lookup { .. }
            | Op::ReadDir { .. }
            | Op::Create { .. }
            | Op::Unlink { .. }
            | Op::Rmdir { .. } => [id.0; 2],
            Op::Rename { parent, new_parent, .. } => [parent, new_parent],
            Op::Link { parent, .. } => [parent; 2],
            _ => return None,
        };
        let (now, mut state) = (Instant::now(), self.state.lock());
        state.last += 1;
        let number = state.last;
        state.began.extend(dirs.map(|dir| ((dir, number), now)));
        Some(Locker { of: self, dirs, number })
    }

    /// Whether a slow request may have the lock that one of these notices needs.
    fn is_any_slow(&self, notices: &[Notice]) -> bool {
        let (now, state) = (Instant::now(), self.state.lock());
        notices.iter().any(|notice| {
            let Notice::Name(dir, _) = notice else { return false };
            let oldest = state.began.range((*dir, 0)..=(*dir, u64::MAX)).next();
            oldest.is_some_and(|(_, began)| now >= *began + SLOW)
        })
    }

    /// Returns when these names are expired, or at their `end`.
    pub(super) async fn expire(&self, notices: Vec<Notice>, notify: &Notify, end: Instant) {
        let turn = async {
            while self.is_any_slow(&notices) {
                sleep(PATIENCE).await;
            }
            Arc::clone(&self.expiries).acquire_owned().await
        };
        let Ok(permit) = timeout_at(end, turn).await else { return };
        let mut sent = notify(notices);
        if timeout_at(end, &mut sent).await.is_err() {
            tokio::spawn(async move {
                sent.await;
                drop(permit);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;

    use super::{
        Arc, Duration, EXPIRIES_MAX, Ino, Instant, Lockers, NodeId, Notice, Notify, Op, SLOW, Semaphore,
        sleep,
    };

    /// A kernel in which each expiry needs a permit of `unlocked`, and the number of expiries that it was sent.
    fn kernel(unlocked: &Arc<Semaphore>) -> (Notify, impl Fn() -> usize + use<>) {
        let (unlocked, sent) = (Arc::clone(unlocked), Arc::new(AtomicUsize::new(0)));
        let count = Arc::clone(&sent);
        let notify: Notify = Arc::new(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            let unlocked = Arc::clone(&unlocked);
            Box::pin(async move {
                drop(unlocked.acquire().await);
                Vec::new()
            })
        });
        (notify, move || sent.load(Ordering::Relaxed))
    }

    async fn expire(lockers: &Lockers, dir: u64, notify: &Notify) {
        let end = Instant::now() + Duration::from_secs(1);
        lockers.expire(vec![Notice::Name(Ino(dir), b"a".to_vec())], notify, end).await;
    }

    #[tokio::test(start_paused = true)]
    async fn no_expiry_queues_behind_a_slow_lookup() {
        let (lockers, (notify, sent)) = (Lockers::default(), kernel(&Arc::new(Semaphore::new(1))));
        let lookup = lockers.enter(NodeId(Ino(5)), &Op::Lookup { parent: Ino(5), name: b"b".to_vec() });
        expire(&lockers, 5, &notify).await;
        assert_eq!(sent(), 1, "it is not slow yet");
        sleep(SLOW).await;
        let began = Instant::now();
        tokio::join!(expire(&lockers, 5, &notify), expire(&lockers, 6, &notify));
        assert_eq!((sent(), began.elapsed().as_secs()), (2, 1), "the name runs out instead");
        tokio::join!(expire(&lockers, 5, &notify), async {
            sleep(SLOW).await;
            drop(lookup);
        });
        assert_eq!(sent(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn expiries_that_are_blocked_keep_a_bounded_number_of_threads() {
        let unlocked = Arc::new(Semaphore::new(0));
        let (lockers, (notify, sent)) = (Lockers::default(), kernel(&unlocked));
        for _ in 0..2 {
            join_all((0..100).map(|dir| expire(&lockers, dir, &notify))).await;
            assert_eq!(sent(), EXPIRIES_MAX);
        }
        unlocked.add_permits(1);
        expire(&lockers, 5, &notify).await;
        assert_eq!(sent(), EXPIRIES_MAX + 1);
    }
}
