//! Lets a command wait for other mounts' leases without occupying a command slot.
//!
//! A command keeps its slot while the service recalls leases for it, and cannot give the slot back, because a
//! duplicate of the command may still be applied. Commands that wait for an unresponsive lease holder could
//! thus take all slots. So only a limited number of commands are sent immediately. Each further command first
//! asks the service to recall the conflicting leases (to *make way*), which needs no slot.

use std::time::Duration;

use namespace::{Command, InodeUse, LeaseAction, LeaseRequest, LeaseResponse};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::{Session, SessionError};
use crate::CallError;

/// The most commands in flight that were sent without recalling conflicting leases first. A gateway also
/// keeps 128 slots for replies.
const UNANNOUNCED_MAX: usize = 64;

/// How long the session sends no `MakeWay` request after a leader of release 0.2 has refused one.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

/// A session's state for `MakeWay` requests.
pub(super) struct MakeWay {
    unannounced: Semaphore,
    refused: Mutex<Option<Instant>>,
}

impl MakeWay {
    pub(super) fn new() -> MakeWay {
        MakeWay { unannounced: Semaphore::new(UNANNOUNCED_MAX), refused: Mutex::new(None) }
    }

    fn refused(&self) -> MutexGuard<'_, Option<Instant>> {
        self.refused.lock()
    }
}

impl Session {
    /// Asks the service to recall other mounts' leases that conflict with `uses`. Returns `false` if
    /// conflicts remain, which is possible only if `waits` is false. If the service does not support the
    /// request, returns `true`. Dropping the future is safe.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn make_way(&self, uses: Vec<InodeUse>, waits: bool) -> Result<bool, SessionError> {
        let (state, info) = (&self.inner.make_way, self.info());
        if uses.is_empty() || state.refused().is_some_and(|at| at.elapsed() < REFUSED_PAUSE) {
            return Ok(true);
        }
        let action = LeaseAction::MakeWay { uses, waits };
        let request = LeaseRequest { volume: info.volume, session: info.session, generation: 0, action };
        match self.lease(request).await {
            Err(SessionError::Call(CallError::Refused(_))) => {
                *state.refused() = Some(Instant::now());
                Ok(true)
            }
            response => Ok(response? != LeaseResponse::Busy),
        }
    }

    /// Waits until a command may take a slot. The result must be kept until the command has its reply.
    pub(super) async fn admit_command(
        &self,
        command: &Command,
    ) -> Result<Option<SemaphorePermit<'_>>, SessionError> {
        let permit = self.inner.make_way.unannounced.try_acquire().ok();
        if permit.is_none() && self.inner.is_shared {
            Box::pin(self.make_way(uses_of(command), true)).await?;
        }
        Ok(permit)
    }
}

fn uses_of(command: &Command) -> Vec<InodeUse> {
    let targets = command.targets();
    let changed = targets.changed.iter().map(|ino| InodeUse::change(*ino));
    let unlinked = targets.names.iter().filter(|name| name.is_unlinked);
    let unlinked = unlinked.map(|name| InodeUse::change(name.parent).of_entry(name.name));
    changed.chain(targets.read.map(InodeUse::read)).chain(unlinked).collect()
}
