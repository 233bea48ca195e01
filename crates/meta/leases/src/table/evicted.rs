//! The lock leases of an evicted session outlast it.
//!
//! Its node may be cut off, and then grants the locks of those files until its term ends. Nobody else may be granted one before
//! that. A mount that closes its own session returns its lock leases first.
//!
//! For the next leader, the eviction leaves the session's scope in the rows, reduced to its lock leases.

use alloc::vec::Vec;
use core::time::Duration;

use namespace::{InoRanges, LeaseScope, WHOLE_VOLUME, is_lock_lease};
use types::{Ino, SessionId};

use super::Table;
use crate::SERVICE_TERM;

/// The lock leases that a closed session may still be using.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Evicted {
    leases: InoRanges,
    until: Duration,
}

impl Table {
    /// Takes over the scope of a session that was evicted before this table was made.
    pub fn inherit_evicted(&mut self, session: SessionId, scope: &LeaseScope) {
        let (leases, until) = (scope.lock_leases(), self.began + SERVICE_TERM);
        self.evicted.insert(session, Evicted { leases, until });
    }

    /// Returns the closed sessions whose lock leases have ended since the last call. Their scopes can be deleted.
    pub fn take_ended_evictions(&mut self, now: Duration) -> Vec<SessionId> {
        self.evicted.extract_if(.., |_, evicted| now >= evicted.until).map(|(session, _)| session).collect()
    }

    /// Holds back requests for the lock leases of a closed session until their term ends.
    pub(super) fn keep_lock_leases(&mut self, session: SessionId) {
        let Some(holder) = self.holders.get(&session) else { return };
        let Some(in_scope) = holder.scoping.lock_leases() else { return };
        let held = holder.written.iter().filter(|key| is_lock_lease(**key)).map(|key| *key..=*key);
        // An inherited lease on the whole volume stands for the scope itself.
        let is_inherited = !holder.is_joined && holder.written.contains(&WHOLE_VOLUME);
        let leases = if is_inherited { in_scope } else { InoRanges::covering(held) };
        let until = if leases.is_empty() { Duration::ZERO } else { holder.valid_until };
        self.evicted.insert(session, Evicted { leases, until });
    }

    pub(super) fn is_kept_for_evicted(&self, key: Ino, now: Duration) -> bool {
        self.evicted.values().any(|evicted| now < evicted.until && evicted.leases.contains(key))
    }
}
