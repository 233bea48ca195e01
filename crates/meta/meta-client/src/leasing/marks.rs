//! The requests that set and end the marks on a mount's stalled files, and list those of other mounts.

use namespace::{FoundMark, LEASES_PER_MESSAGE, LeaseAction, LeaseResponse, Mark};
use tokio::sync::MutexGuard;
use types::Ino;

use super::Leases;
use crate::{CallError, SessionError};

/// The sole right to change the mount's marks, which keeps their requests in order with each other and with joins.
pub(crate) struct Marking<'a> {
    leases: &'a Leases,
    /// The number of the last request.
    number: MutexGuard<'a, u64>,
}

impl Leases {
    /// Whether the mount has marked a file as stalled.
    pub fn is_marked(&self, ino: Ino) -> bool {
        self.state().holdings.marked().contains(&ino)
    }

    /// Whether it has marked any.
    pub fn has_marks(&self) -> bool {
        !self.state().holdings.marked().is_empty()
    }

    /// All files that it has marked.
    pub fn marked(&self) -> Vec<Ino> {
        self.state().holdings.marked().iter().copied().collect()
    }

    /// The marks of other mounts on the files from `first` to `last`, and those that were lost lately. A leader of
    /// release 0.3 has none.
    ///
    /// # Errors
    /// If the session is over.
    #[border::boxed]
    pub async fn marks_of_others(&self, mut first: Ino, last: Ino) -> Result<Vec<FoundMark>, SessionError> {
        let mut marks = Vec::new();
        loop {
            let page = match self.ask(0, LeaseAction::ListMarks { first, last }).await {
                Ok(LeaseResponse::Marks(page)) => page,
                Ok(_) | Err(SessionError::Call(CallError::Refused(_))) => return Ok(marks),
                Err(error) => return Err(error),
            };
            marks.extend_from_slice(&page);
            match page.get(LEASES_PER_MESSAGE - 1) {
                Some(FoundMark { mark, .. }) if mark.ino < last => first = Ino(mark.ino.0 + 1),
                _ => return Ok(marks),
            }
        }
    }

    pub(crate) async fn marking(&self) -> Marking<'_> {
        Marking { leases: self, number: self.markings.lock().await }
    }
}

impl Marking<'_> {
    /// Marks files. Returns `false` if the leader is too old to know marks.
    pub(crate) async fn set(&mut self, marks: &[Mark]) -> Result<bool, SessionError> {
        for some in marks.chunks(LEASES_PER_MESSAGE) {
            if !self.send(some, &[]).await? {
                return Ok(false);
            }
            let holdings = &mut self.leases.state().holdings;
            some.iter().for_each(|mark| holdings.set_marked(mark.ino, true));
        }
        Ok(true)
    }

    /// Stops the use of marks that are about to end.
    pub(crate) fn forget(&self, inos: &[Ino]) {
        let holdings = &mut self.leases.state().holdings;
        inos.iter().for_each(|ino| holdings.set_marked(*ino, false));
    }

    /// Tells the service that marks have ended.
    pub(crate) async fn end(&mut self, inos: &[Ino]) -> Result<(), SessionError> {
        for some in inos.chunks(LEASES_PER_MESSAGE) {
            self.send(&[], some).await?;
        }
        Ok(())
    }

    async fn send(&mut self, stalled: &[Mark], ended: &[Ino]) -> Result<bool, SessionError> {
        *self.number += 1;
        let action =
            LeaseAction::Mark { number: *self.number, stalled: stalled.to_vec(), ended: ended.to_vec() };
        match self.leases.ask(self.leases.position().0, action).await {
            Err(SessionError::Call(CallError::Refused(_))) => Ok(false),
            response => Ok(response? == LeaseResponse::Done),
        }
    }
}
