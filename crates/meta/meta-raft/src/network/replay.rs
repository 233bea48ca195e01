//! Brings a lagging replica up to date from the leader's backlog.
//!
//! openraft knows only the log, and asks for a snapshot when a replica needs a purged entry. A replica that has the
//! snapshot's last entry is as good as one that has installed it, so the entries up to there are sent in its place. If
//! the log has moved on by then, openraft asks again, and each round is shorter than the one before.
//!
//! The replica sees ordinary requests to append entries, so it can be of any release.

use super::{APPEND_WITHIN, Network, Unreachable};
use crate::log::Span;
use crate::message::{Request, Response};
use crate::record::{Ballot, Position};
use crate::rows::RowStore;

/// What a replica says to entries.
enum Appended {
    Yes,
    /// Its log lacks the entry before them.
    No,
    /// It knows of a later leader.
    Higher(Ballot),
}

impl<R: RowStore> Network<R> {
    /// Sends the entries up to `last`, which is committed, and returns the replica's vote. Returns `None` if the
    /// replica needs entries that are gone.
    pub(super) async fn replay(&self, ballot: Ballot, last: Position) -> Result<Option<Ballot>, Unreachable> {
        // Unless an earlier round has told, a binary search finds the last start that the replica has.
        let starts = self.log.backlog.starts();
        let is_kept = |next: &u64| starts.first().is_some_and(|first| Span::index_after(*first) <= *next);
        let known = self.log.backlog.reached(self.to).map(|reached| reached + 1).filter(is_kept);
        let (mut has, mut lacks) = (0, if known.is_some() { 0 } else { starts.len() });
        while has < lacks {
            let probe = if has == 0 { 0 } else { has.midpoint(lacks) };
            match self.append(ballot, last, Span { before: starts[probe], entries: Vec::new() }).await? {
                Appended::Yes => has = probe + 1,
                Appended::No => lacks = probe,
                Appended::Higher(ballot) => return Ok(Some(ballot)),
            }
        }
        let found = has.checked_sub(1).map(|start| Span::index_after(starts[start]));
        let Some(next) = known.or(found) else { return Ok(None) };
        // The leader's lease relies on the result, so at least one request is sent.
        let mut next = next.min(last.index);
        while next <= last.index {
            let Some(span) = self.entries_from(next, last).await else { return Ok(None) };
            let Some(&(reached, _)) = span.entries.last() else { return Ok(None) };
            match self.append(ballot, last, span).await? {
                Appended::Yes => self.log.backlog.note_reached(self.to, reached),
                Appended::No => return Ok(None),
                Appended::Higher(ballot) => return Ok(Some(ballot)),
            }
            next = reached.index + 1;
        }
        Ok(Some(ballot))
    }

    /// Some entries that include index `next`, from the log or the backlog.
    async fn entries_from(&self, next: u64, last: Position) -> Option<Span> {
        let logged = self.log.contents().span(next, last.index);
        if logged.is_some() {
            return logged;
        }
        self.log.backlog.read(next).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the log entries for a lagging replica, which will get all rows");
            self.log.backlog.discard();
            None
        })
    }

    async fn append(&self, ballot: Ballot, committed: Position, span: Span) -> Result<Appended, Unreachable> {
        let Span { before, entries } = span;
        let request = Request::Append { ballot, before, committed: Some(committed), entries };
        match self.client.ask(self.to, &self.address, &request, APPEND_WITHIN).await? {
            Response::Appended => Ok(Appended::Yes),
            Response::Conflict => Ok(Appended::No),
            Response::Higher(ballot) => Ok(Appended::Higher(ballot)),
            Response::Refused(why) => Err(Unreachable(why)),
            other => Err(Unreachable(format!("unexpected response {other:?}"))),
        }
    }
}
