//! The lock leases of an evicted session outlast it.
//!
//! Its node may be cut off, and then grants the locks of those files until its term ends. Nobody else may be granted one before
//! that. A mount that closes its own session returns its lock leases first.

use core::time::Duration;

use namespace::is_lock_lease;
use types::{Ino, SessionId};

use super::Table;

impl Table {
    /// Holds back requests for the lock leases of a closed session until their term ends. Call it before [`Table::remove`].
    pub fn keep_lock_leases(&mut self, session: SessionId) {
        let Some(holder) = self.holders.get(&session) else { return };
        let keys = holder.written.iter().filter(|key| is_lock_lease(**key));
        self.evicted.extend(keys.map(|key| (*key, holder.valid_until)));
    }

    pub(super) fn is_kept_for_evicted(&self, key: Ino, now: Duration) -> bool {
        self.evicted.get(&key).is_some_and(|until| now < *until)
    }
}
