//! Marks on stalled files.
//!
//! A mount that cannot store a file's buffered writes exchanges its write lease for a *mark*. The mark keeps only the part of the
//! lease that those writes need: no other session reads, changes or leases the file's content. Its names and attributes are free.
//!
//! A mark is never recalled. It ends when its session says so, or is closed. Like a lease it lies within the session's scope, so
//! a new leader takes it for a write lease until the session has repeated its marks and joined.

use alloc::vec::Vec;
use core::time::Duration;

use namespace::{Lease, Mark, WHOLE_VOLUME};
use types::{Ino, SessionId};

use super::{Holder, Table};

/// A mark of a session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Marked {
    pub(super) mark: Mark,
    /// The generation that set it. It ends when a later one joins.
    generation: u64,
    since: Duration,
}

impl Holder {
    /// Whether the session may have changes that the rows lack.
    pub(super) fn is_writer(&self) -> bool {
        !self.written.is_empty() || !self.marks.is_empty()
    }

    /// When the session's oldest mark was set, and its file.
    pub(super) fn oldest_mark(&self) -> Option<(Duration, Ino)> {
        self.marks.iter().map(|(ino, marked)| (marked.since, *ino)).min()
    }
}

impl Table {
    /// Sets and ends marks of a session. `order` is the request's generation and number; an older request is ignored.
    pub fn mark(
        &mut self,
        session: SessionId,
        order: (u64, u64),
        stalled: &[Mark],
        ended: &[Ino],
        now: Duration,
    ) {
        let may_mark = |mark: &&Mark| match self.stalled.get(&mark.ino) {
            Some(owner) => *owner == session,
            None => {
                self.covering(mark.ino).any(|(_, held)| held.session == session && held.lease == Lease::Write)
            }
        };
        let stalled: Vec<Mark> =
            stalled.iter().filter(|mark| mark.ino != WHOLE_VOLUME).filter(may_mark).copied().collect();
        let is_new = |holder: &&mut Holder| order > holder.last_marking && order.0 >= holder.generation;
        let Some(holder) = self.holders.get_mut(&session).filter(is_new) else { return };
        holder.last_marking = order;
        for mark in stalled {
            let since = holder.marks.get(&mark.ino).map_or(now, |marked| marked.since);
            holder.marks.insert(mark.ino, Marked { mark, generation: order.0, since });
            self.stalled.insert(mark.ino, session);
        }
        self.end_marks(session, ended);
        self.advance(now);
    }

    /// The mark that a session other than `except` has on a file.
    pub fn mark_on(&self, ino: Ino, except: Option<SessionId>) -> Option<Mark> {
        Some(self.holders.get(&self.staller(ino, except)?)?.marks.get(&ino)?.mark)
    }

    /// The marks that sessions other than `except` have on the files from `first` to `last`, in that order.
    pub(super) fn live_marks_in(
        &self,
        first: Ino,
        last: Ino,
        except: SessionId,
    ) -> impl Iterator<Item = Mark> {
        let marked = self.stalled.range(first..).take_while(move |(ino, _)| **ino <= last);
        marked.filter_map(move |(ino, _)| self.mark_on(*ino, Some(except)))
    }

    /// The stalled files of a session.
    pub fn stalled_files(&self, session: SessionId) -> impl Iterator<Item = Ino> {
        self.holders.get(&session).into_iter().flat_map(|holder| holder.marks.keys().copied())
    }

    /// The sessions with a mark that was set at `time` or before.
    pub fn stalled_since(&self, time: Duration) -> Vec<SessionId> {
        let is_stalled = |holder: &Holder| holder.marks.values().any(|marked| marked.since <= time);
        self.holders.iter().filter(|(_, holder)| is_stalled(holder)).map(|(session, _)| *session).collect()
    }

    /// Whether a mark rules out a lease. Its own session may still cache the file.
    pub(super) fn is_withheld_by_mark(&self, session: SessionId, ino: Ino, lease: Lease) -> bool {
        let is_marked = match ino {
            WHOLE_VOLUME => !self.stalled.is_empty(),
            ino => self.staller(ino, (lease < Lease::Write).then_some(session)).is_some(),
        };
        is_marked || self.is_withheld_by_loss(ino, lease)
    }

    /// Whether a request for a file's content must wait for a mark. Fences the mark's session if it has fallen silent.
    pub(super) fn waits_for_mark(&mut self, session: Option<SessionId>, ino: Ino, now: Duration) -> bool {
        self.staller(ino, session).is_some_and(|owner| !self.expire(owner, Lease::Write, now))
    }

    /// Ends the marks that a session has set before `generation`, or all of them.
    pub(super) fn end_marks_before(&mut self, session: SessionId, generation: Option<u64>) {
        let marks = self.holders.get(&session).into_iter().flat_map(|holder| &holder.marks);
        let old =
            marks.filter(|(_, marked)| generation.is_none_or(|generation| marked.generation < generation));
        self.end_marks(session, &old.map(|(ino, _)| *ino).collect::<Vec<_>>());
    }

    fn end_marks(&mut self, session: SessionId, inos: &[Ino]) {
        let Some(holder) = self.holders.get_mut(&session) else { return };
        for ino in inos.iter().filter(|ino| holder.marks.remove(ino).is_some()) {
            self.stalled.remove(ino);
            holder.scoping.is_tight = false;
        }
    }

    fn staller(&self, ino: Ino, except: Option<SessionId>) -> Option<SessionId> {
        self.stalled.get(&ino).copied().filter(|owner| Some(*owner) != except)
    }
}
