//! The command slot of a mount's journal. Its sender numbers the batches, and may have several in flight.

use std::sync::atomic::Ordering;

use namespace::{Command, Envelope, Reply, SessionInfo, SlotRef};

use super::{Session, SessionError};
use crate::CallError;
use crate::slots::JOURNAL_SLOT;

impl Session {
    fn journal_slot(&self) -> u8 {
        if self.inner.is_shared { JOURNAL_SLOT } else { 0 }
    }

    /// Whether the service keeps the results of a batch when a later one is applied. It does not for a shared session, whose
    /// fence record has room for those of the last batch only.
    pub(crate) fn keeps_earlier_results(&self) -> bool {
        !self.inner.is_shared
    }

    /// Keeps the journal's slot from other commands for the rest of the session, and returns its next sequence number.
    ///
    /// # Panics
    /// If an exclusive session has a journal already, or a command in flight.
    pub(crate) fn take_journal_slot(&self) -> u64 {
        let inner = &self.inner;
        if !inner.is_shared {
            inner.permits.forget_permits(1);
            let taken = inner.slots().take().map(|(slot, _)| slot);
            assert_eq!(taken, Some(self.journal_slot()), "the journal's slot is in use");
            inner.has_journal.store(true, Ordering::Relaxed);
        }
        inner.slots().next_of(self.journal_slot())
    }

    /// Sends the batch `seq` until it has a reply, which may be `SlotMisuse` or `ReplyGone`. If `is_promised`, it is sent with
    /// [`MetaService::call_promised`](crate::MetaService::call_promised), and is refused if the service's reserved space is used
    /// up. The batch may still be applied after the future was dropped.
    pub(crate) async fn call_journal(
        &self,
        seq: u64,
        command: Command,
        is_promised: bool,
    ) -> Result<Reply, SessionError> {
        self.check_open()?;
        let SessionInfo { volume, session, epoch, .. } = self.info();
        let slot = Some(SlotRef { volume, session, epoch, slot: self.journal_slot(), seq });
        match self.inner.send(&Envelope { slot, command }, is_promised).await {
            Ok(Reply::Fenced) => Err(self.end(SessionError::Fenced)),
            Ok(reply) => Ok(reply),
            Err(error @ CallError::ReadOnly(_)) => Err(error.into()),
            Err(error) => Err(self.end(error.into())),
        }
    }

    /// Ends the session, and returns the first reason for which it has ended.
    pub(crate) fn end(&self, why: SessionError) -> SessionError {
        self.inner.end(why);
        self.inner.why_over()
    }
}
