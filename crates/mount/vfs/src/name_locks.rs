//! Locks on directory entries. While a name is being created, renamed or removed, no other change of that
//! name begins.

use std::hash::{DefaultHasher, Hash, Hasher};

use tokio::sync::{Mutex, MutexGuard};
use types::Ino;

/// The number of locks. Names are assigned to locks by hash; a collision only makes two changes wait for each
/// other.
const LOCKS: usize = 128;

/// The locks of all names of a mount.
pub(crate) struct NameLocks([Mutex<()>; LOCKS]);

impl NameLocks {
    pub(crate) fn new() -> NameLocks {
        NameLocks(std::array::from_fn(|_| Mutex::new(())))
    }

    /// Locks a name against changes by other requests.
    pub(crate) async fn lock(&self, parent: Ino, name: &[u8]) -> MutexGuard<'_, ()> {
        self.0[index(parent, name)].lock().await
    }

    /// As [`NameLocks::lock`] for two names, which may share a lock.
    pub(crate) async fn lock_both(
        &self,
        one: (Ino, &[u8]),
        other: (Ino, &[u8]),
    ) -> (MutexGuard<'_, ()>, Option<MutexGuard<'_, ()>>) {
        let (a, b) = (index(one.0, one.1), index(other.0, other.1));
        let first = self.0[a.min(b)].lock().await;
        if a == b {
            return (first, None);
        }
        (first, Some(self.0[a.max(b)].lock().await))
    }
}

fn index(parent: Ino, name: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    (parent, name).hash(&mut hasher);
    hasher.finish() as usize % LOCKS
}
