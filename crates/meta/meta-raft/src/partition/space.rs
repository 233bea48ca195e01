//! The free disk space of replicas. They report it to each other, so that leadership can move to a replica that has
//! space.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::log::LogShared;
use crate::message::{Request, Response};
use crate::network::PeerClient;

const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The bytes of unsynced rows that a full replica keeps in memory before it refuses entries.
const UNSYNCED_MAX: u64 = 16 << 20;

/// Why a full replica refuses entries or a snapshot.
pub(super) const FULL: &str = "the filesystem of this replica is full; free up space on it";

/// The free space on a replica's filesystem, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Space {
    /// Even the reserve is used up.
    Full = 0,
    /// Only the reserve is left.
    Short = 1,
    /// Enough for all changes.
    #[default]
    Enough = 2,
}

/// This replica's free space, as last set through `Partition::set_space`.
#[derive(Clone, Default)]
pub(super) struct OwnSpace(Arc<Mutex<Space>>);

impl OwnSpace {
    pub(super) fn get(&self) -> Space {
        *self.0.lock()
    }

    pub(super) fn set(&self, space: Space) {
        *self.0.lock() = space;
    }

    /// Whether this follower accepts more entries. The log is preallocated, so a replica with a full filesystem
    /// accepts them until its log is half full or too many rows are unsynced. It then falls behind, and the group
    /// continues without it.
    pub(super) fn takes_entries(&self, log: &LogShared, unsynced: impl FnOnce() -> u64) -> bool {
        let (used, capacity) = *log.space.borrow();
        self.get() != Space::Full || used <= capacity / 2 && unsynced() <= UNSYNCED_MAX
    }
}

/// The space of another replica; `None` if it does not answer.
pub(super) async fn of(client: &PeerClient, id: u64, address: &str) -> Option<Space> {
    match client.ask(id, address, &Request::Space, ANSWERS_WITHIN).await {
        Ok(Response::Space(space)) => Some(space),
        // Release 0.1 does not know the request. It never hands leadership back, so a wrong guess cannot cause a loop.
        Ok(Response::Refused(_)) => Some(Space::Enough),
        Ok(_) | Err(_) => None,
    }
}
