//! Withdraws a command whose caller was killed while the service held it back for another mount.
//!
//! A copy of a command that was sent may be applied at any later time. So the session sends a command without effect under the
//! same slot and sequence number. The service applies whichever arrives first, and refuses the other.

use std::sync::Arc;

use namespace::{Command, Envelope, Reply};
use tokio::sync::Notify;
use types::Errno;

use super::Inner;
use crate::CallError;
use crate::retry::until_answered;

/// The reply to a command that was withdrawn, and will never be applied.
pub(super) const WITHDRAWN: Reply = Reply::Failed(Errno::EINTR);

/// The signal to withdraw one command. The default is never given.
#[derive(Clone, Default)]
pub(super) struct Withdrawal(Option<Arc<Notify>>);

impl Withdrawal {
    pub(super) fn possible() -> Withdrawal {
        Withdrawal(Some(Arc::default()))
    }

    pub(super) fn request(&self) {
        self.0.iter().for_each(|signal| signal.notify_one());
    }

    /// Awaits `work`, or drops it when the withdrawal is requested.
    pub(super) async fn unless_requested<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let Some(signal) = &self.0 else { return Some(work.await) };
        tokio::select! {
            biased;
            output = work => Some(output),
            () = signal.notified() => None,
        }
    }
}

impl Inner {
    /// Settles a command that was sent. Returns its own reply if it has been applied already.
    pub(super) async fn withdraw(&self, sent: &Envelope) -> Result<Reply, CallError> {
        let send = |envelope: Envelope| {
            until_answered(
                &self.clock,
                || self.over().is_some(),
                move || self.service.call_promised(envelope.clone()),
            )
        };
        match send(Envelope { slot: sent.slot, command: Command::UnpinAll { inos: Vec::new() } }).await? {
            Reply::SlotMisuse => send(sent.clone()).await,
            Reply::Done | Reply::Failed(_) => Ok(WITHDRAWN),
            other => Ok(other),
        }
    }
}
