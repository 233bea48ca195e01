//! Deadlines: how long others wait for a session's leases.
//!
//! A mount uses its leases for a term after each poll that is answered, and so does its kernel. The service cannot shorten a term,
//! because it never knows whether a message has arrived. It can only stop renewing, and then wait. So:
//!
//! - A session that has not returned a recalled lease after [`RECALL_PATIENCE`] gets no answers to its polls, so its term ends on
//!   both sides, and its read leases with it. This needs nothing of the mount, so it works with every release.
//! - A write lease or a mark ends only by fencing, which loses the session's unsynced writes. So the session must have been silent
//!   for a term, and requests must have been waiting for [`GRACE`]. After an outage of all clients, the first one to return
//!   therefore waits for the others instead of fencing them.
//!
//! The grace is counted for the volume, not for each recall, so a request that meets several silent sessions waits only once.

use alloc::vec::Vec;
use core::time::Duration;

use namespace::{Downgrade, Lease, WHOLE_VOLUME};
use planted_bugs::Bug;
use types::{Ino, SessionId};

use super::{Event, Holder, Table};
use crate::SERVICE_TERM;

/// How long a session is still renewed after it was sent a recall. Most returns take milliseconds, and that of a name up to 1.1 s.
const RECALL_PATIENCE: Duration = Duration::from_millis(1500);

/// How long requests must have been waiting before a session is fenced for them.
const GRACE: Duration = Duration::from_secs(10);

/// If no request waits for this long, the grace begins anew. A client that is connected repeats its request sooner.
const WAITING_GAP: Duration = Duration::from_secs(3);

/// A new leader continues its predecessor's countdown only for requests that arrive within this time.
const COUNTDOWN_RESUMES: Duration = Duration::from_secs(5);

/// A session that has not polled for this long is out of contact.
const SILENT: Duration = Duration::from_secs(4);

/// A session is reported as late when a recall is this old.
const LATE: Duration = Duration::from_secs(2);

/// A recall that a session has not carried out yet.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Recall {
    pub(super) downgrade: Downgrade,
    /// The inode that another session needs. The recall itself may be for the whole volume.
    needed: Ino,
    issued: Duration,
    /// When it was sent to the session.
    sent: Option<Duration>,
    /// Whether the recall was acknowledged, or has been sent twice.
    is_delivered: bool,
    /// Whether the session has returned from an outage since the recall was issued.
    is_excused: bool,
}

/// Since when requests have been waiting in a volume.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Demand {
    since: Duration,
    /// When a request last waited.
    last: Duration,
}

/// What a poll does for a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renewal {
    /// The session's leases are renewed. Respond with [`Table::recalls`].
    Renewed,
    /// The session is late with a recall. Do not respond: the mount would treat any response as a renewal.
    Withheld,
    /// The session's generation is not current, so it must drop all leases and rejoin.
    Unknown,
    /// Its scope has a countdown. Record [`ScopeChange::Renew`](super::ScopeChange::Renew), and try again.
    NeedsRecord,
}

/// A session that keeps others waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Late {
    /// The session.
    pub session: SessionId,
    /// The inode that has been needed longest, or [`WHOLE_VOLUME`].
    pub ino: Ino,
    /// For how long.
    pub waited: Duration,
    /// Why it is late.
    pub cause: Lateness,
    /// The number of its stalled files.
    pub stalled_files: usize,
}

/// Why a session has not returned a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lateness {
    /// The session does not poll.
    Silent,
    /// The session polls, but commits no data.
    Stuck,
    /// The session is committing data.
    Flushing,
}

impl Holder {
    /// Notes that a recalled lease was lowered to this level. If the recall asks for more, the rest gets a new deadline: the
    /// session may not have heard of it yet.
    pub(super) fn note_lowered(&mut self, ino: Ino, lease: Lease) {
        match self.recalls.get_mut(&ino) {
            Some(recall) if lease > recall.downgrade.keeps => recall.sent = None,
            _ => _ = self.recalls.remove(&ino),
        }
    }

    /// Notes that all leases were lowered, in answer to the recall with this serial number or of the session's own accord.
    pub(super) fn note_all_lowered(&mut self, keeps: Lease, serial: u64) {
        match self.recalls.get_mut(&WHOLE_VOLUME) {
            Some(recall) if serial < recall.downgrade.serial => recall.sent = None,
            _ => self.note_lowered(WHOLE_VOLUME, keeps),
        }
    }

    /// Notes a poll. A session that returns from an outage has had no chance to flush, so that counts as progress. It does so once
    /// for each recall: a starved node that polls every few seconds would otherwise keep its read leases forever.
    fn hear(&mut self, now: Duration) {
        let was_away = self.heard.replace(now).is_some_and(|heard| now >= heard + SILENT);
        if was_away && !self.recalls.values().any(|recall| recall.is_excused) {
            self.progressed = Some(now);
            self.recalls.values_mut().for_each(|recall| (recall.sent, recall.is_excused) = (None, true));
        }
    }

    pub(super) fn is_silent(&self, now: Duration) -> bool {
        self.is_being_fenced || self.heard.is_none_or(|heard| now >= heard + SILENT)
    }

    fn oldest_recall(&self) -> Option<&Recall> {
        self.recalls.values().min_by_key(|recall| recall.issued)
    }

    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        self.recalls.iter().any(|(ino, recall)| {
            let needs_flush = self.written.contains(ino) || *ino == WHOLE_VOLUME && !self.written.is_empty();
            let progressed = self.progressed.filter(|_| needs_flush).unwrap_or_default();
            recall.sent.is_some_and(|sent| now >= sent.max(progressed) + RECALL_PATIENCE)
        })
    }

    fn lateness(&self, since: Duration, now: Duration) -> Lateness {
        if self.heard.is_none_or(|heard| now >= heard + LATE) {
            Lateness::Silent
        } else if self
            .progressed
            .is_some_and(|progressed| progressed > since && now < progressed + SERVICE_TERM)
        {
            Lateness::Flushing
        } else {
            Lateness::Stuck
        }
    }
}

impl Table {
    /// Handles a poll that was `received` at that time, from a session that has seen the recalls up to the serial number `after`.
    /// The caller must confirm after `received` that it still leads.
    pub fn renew(
        &mut self,
        session: SessionId,
        generation: u64,
        after: u64,
        received: Duration,
        now: Duration,
    ) -> Renewal {
        let is_current = self.is_current(session, generation);
        let Some(holder) = self.holders.get_mut(&session) else { return Renewal::Unknown };
        holder.hear(received.max(holder.heard.unwrap_or_default()));
        let has_no_deadline = planted_bugs::is(Bug::RecallWithoutDeadline);
        if has_no_deadline {
            holder.valid_until = now + SERVICE_TERM;
        }
        if !is_current {
            return Renewal::Unknown;
        }
        // The answer that carried a recall may have been lost, so it is sent once more unless it was acknowledged. A mount that is
        // rejoining polls as if it had seen none, and must not gain a new term by that.
        for recall in holder.recalls.values_mut().filter(|recall| !recall.is_delivered) {
            recall.is_delivered = recall.downgrade.serial <= after || recall.sent.take().is_some();
        }
        if holder.is_overdue(now) && !has_no_deadline {
            return Renewal::Withheld;
        }
        if holder.is_counting_down() {
            return Renewal::NeedsRecord;
        }
        holder.valid_until = holder.valid_until.max(received + SERVICE_TERM);
        holder.recalls.values_mut().for_each(|recall| _ = recall.sent.get_or_insert(now));
        Renewal::Renewed
    }

    /// Notes that a session has committed data, which gives it another term to finish its flush.
    pub fn note_progress(&mut self, session: SessionId, now: Duration) {
        if let Some(holder) = self.holders.get_mut(&session) {
            holder.progressed = Some(now);
        }
    }

    /// The sessions that have had a recall or a mark for two seconds or more.
    pub fn late(&self, now: Duration) -> Vec<Late> {
        let late = |(session, holder): (&SessionId, &Holder)| {
            let recall = holder.oldest_recall().map(|recall| (recall.issued, recall.needed));
            let (since, ino) = recall.into_iter().chain(holder.oldest_mark()).min()?;
            let waited = now.saturating_sub(since);
            (waited >= LATE).then(|| Late {
                session: *session,
                ino,
                waited,
                cause: holder.lateness(since, now),
                stalled_files: holder.marks.len(),
            })
        };
        self.holders.iter().filter_map(late).collect()
    }

    /// Asks every writer to flush and keep only read leases. Returns the writers. Unlike a request, this never fences them.
    pub fn recall_writes(&mut self, now: Duration) -> Vec<SessionId> {
        let has_data = |holder: &Holder| holder.written.iter().any(|key| !namespace::is_lock_lease(*key));
        let writers = self.holders.iter().filter(|(_, holder)| has_data(holder));
        let writers: Vec<SessionId> = writers.map(|(session, _)| *session).collect();
        writers
            .iter()
            .for_each(|session| _ = self.recall(*session, WHOLE_VOLUME, Lease::Read, WHOLE_VOLUME, now));
        writers
    }

    /// Whether a writer has carried out [`Table::recall_writes`], or is gone, or is silent and has buffered nothing.
    pub fn has_flushed(&self, session: SessionId, now: Duration) -> bool {
        let is_flushing = |holder: &Holder| {
            let is_excused = holder.is_silent(now) && holder.unbuffered.len() == holder.written.len();
            !holder.written.is_empty() && holder.recalls.contains_key(&WHOLE_VOLUME) && !is_excused
        };
        !self.holders.get(&session).is_some_and(is_flushing)
    }

    /// Recalls a session's lease on `ino`, because another session needs the inode `needed`. Returns whether the recall is new.
    pub(super) fn recall(
        &mut self,
        session: SessionId,
        ino: Ino,
        keeps: Lease,
        needed: Ino,
        now: Duration,
    ) -> bool {
        let Some(holder) = self.holders.get_mut(&session) else { return false };
        let earlier = holder.recalls.get(&ino).copied();
        if earlier.is_some_and(|recall| recall.downgrade.keeps <= keeps) {
            return false;
        }
        holder.serial += 1;
        let downgrade = Downgrade { ino, keeps, serial: holder.serial };
        // A recall that asks for more keeps the deadline of the one that it replaces.
        let recall = match earlier {
            Some(earlier) => Recall { downgrade, is_delivered: true, ..earlier },
            None => {
                Recall { downgrade, needed, issued: now, sent: None, is_delivered: false, is_excused: false }
            }
        };
        holder.recalls.insert(ino, recall);
        self.events.push(Event::Recalled(session));
        true
    }

    /// Notes that a request has to wait.
    pub(super) fn note_demand(&mut self, now: Duration) {
        self.demand = Some(Demand { since: self.demand_since(now), last: now });
    }

    /// Notes that the waiting requests, if there are any, have been waiting without a gap.
    pub(super) fn continue_demand(&mut self, now: Duration) {
        if let Some(demand) = self.demand.as_mut().filter(|_| !self.waiting.is_empty()) {
            demand.last = now;
        }
    }

    fn demand_since(&self, now: Duration) -> Duration {
        self.demand.filter(|demand| now < demand.last + WAITING_GAP).map_or(now, |demand| demand.since)
    }

    /// When the last of a session's leases can be taken away, if it is not renewed and requests keep waiting.
    pub(super) fn deadline(&self, holder: &Holder, now: Duration) -> Duration {
        if !holder.is_writer() || planted_bugs::is(Bug::FenceWithoutGrace) {
            return holder.valid_until;
        }
        let since = self.demand_since(now);
        let is_resumed = holder.has_inherited_countdown && since < self.began + COUNTDOWN_RESUMES;
        let grace = if is_resumed { Duration::ZERO } else { since + GRACE };
        let spared = holder.heard.max(holder.progressed).map_or(Duration::ZERO, |alive| alive + SERVICE_TERM);
        holder.valid_until.max(grace).max(spared)
    }

    /// Ends a `lease` that is in the way, if its time is up. Returns whether it has ended; a write lease ends only after the fence.
    pub(super) fn expire(&mut self, session: SessionId, lease: Lease, now: Duration) -> bool {
        let Some(holder) = self.holders.get(&session).filter(|holder| now >= holder.valid_until) else {
            return false;
        };
        if lease < Lease::Write || planted_bugs::is(Bug::WriterNotFenced) {
            self.drop_leases(session, lease.max(Lease::Read));
            return true;
        }
        if now >= self.deadline(holder, now)
            && let Some(holder) = self.holders.get_mut(&session).filter(|holder| !holder.is_being_fenced)
        {
            (holder.is_joined, holder.is_being_fenced) = (false, true);
            self.events.push(Event::Fence(session));
        }
        false
    }

    /// Ends the read leases of late readers even if nobody waits any more, so that they are not reported forever.
    pub(super) fn expire_late_readers(&mut self, now: Duration) {
        let is_late = |holder: &Holder| {
            holder.written.is_empty() && !holder.recalls.is_empty() && now >= holder.valid_until
        };
        let late = self.holders.iter().filter(|(_, holder)| is_late(holder)).map(|(session, _)| *session);
        late.collect::<Vec<_>>().into_iter().for_each(|session| self.drop_leases(session, Lease::Read));
    }

    /// Drops a session's leases up to the level `highest`. Its term must be over.
    fn drop_leases(&mut self, session: SessionId, highest: Lease) {
        let Some(before) = self.holders.get(&session).map(|holder| holder.held.len()) else { return };
        self.lower_all(session, Lease::None, |holding| holding.lease <= highest);
        let Some(holder) = self.holders.get_mut(&session) else { return };
        holder.is_joined = false;
        if holder.held.is_empty() {
            holder.recalls.clear();
        }
        if holder.drop_read_scope() || holder.held.len() < before {
            self.events.push(Event::Expired(session));
        }
    }
}
