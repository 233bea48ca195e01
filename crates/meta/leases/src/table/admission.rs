//! Admission: reads, changes and requests for leases wait here until conflicting leases are returned.
//!
//! A change marks its inodes from its admission until it is applied, and no lease is granted on a marked inode. Changes do not
//! exclude each other unless they concern the same name. Changes and requests for leases on one inode take turns in the order of
//! their arrival, so that neither starves. Reads wait only for write leases. A request waits for blocked files unless it says otherwise.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use namespace::{Lease, WHOLE_VOLUME};
use planted_bugs::Bug;
use types::{Ino, SessionId};

use super::{Event, HELD_MAX, Holding, Table};

/// Identifies a request in its table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(u64);

/// What a request does to an inode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Access {
    /// The request reads the inode.
    Read,
    /// The request changes the inode, but none of its names.
    Change,
    /// Removes or moves a name of a file.
    Unlink,
    /// The request removes or moves a directory's name. This also recalls the requester's own write lease, under which
    /// it could be creating files there.
    UnlinkDirectory,
    /// The request asks for a lease on the inode. Such a request has no other access.
    Lease {
        /// `Read` or `Write`.
        lease: Lease,
        /// The session's generation.
        generation: u64,
    },
}

/// Something that may have to wait for leases to be returned.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Request {
    /// The session whose own leases do not conflict, if it is known.
    pub session: Option<SessionId>,
    /// The inodes that it concerns.
    pub inodes: Vec<(Ino, Access)>,
    /// Hashes of the names that it changes. While it runs, no other command changes what they refer to.
    pub names: Vec<u64>,
    /// Whether the request continues a running change, for which earlier requests may be waiting.
    pub is_continuation: bool,
    /// Whether the request proceeds even on blocked files. Must not be set for lease requests.
    pub passes_blocked: bool,
    /// Those of its inodes whose content it reads or changes. It waits while they are stalled.
    pub contents: Vec<Ino>,
    /// Whether it asks for a write lease under which the session will buffer no data.
    pub is_unbuffered: bool,
}

/// How a request's wait ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Verdict {
    /// The read or the change may proceed.
    Admitted,
    /// The lease was granted with this serial number.
    Granted(u64),
    /// The session cannot have the lease now.
    Refused,
}

impl Access {
    /// The highest lease that other sessions may keep.
    fn tolerates(self) -> Lease {
        match self {
            Access::Read | Access::Lease { lease: Lease::Read, .. } => Lease::Read,
            Access::Change => Lease::Name,
            Access::Unlink | Access::UnlinkDirectory | Access::Lease { .. } => Lease::None,
        }
    }

    fn is_change(self) -> bool {
        matches!(self, Access::Change | Access::Unlink | Access::UnlinkDirectory)
    }
}

impl Request {
    fn changed(&self) -> impl Iterator<Item = Ino> {
        self.inodes.iter().filter(|(_, access)| access.is_change()).map(|(ino, _)| *ino)
    }

    fn wanted(&self) -> Option<(Ino, Lease, u64)> {
        match self.inodes[..] {
            [(ino, Access::Lease { lease, generation })] => Some((ino, lease, generation)),
            _ => None,
        }
    }

    /// Whether this request must wait for one that is ahead of it.
    fn follows(&self, other: &Request) -> bool {
        let overlap = |a: Ino, b: Ino| a == b || a == WHOLE_VOLUME || b == WHOLE_VOLUME;
        match (self.wanted(), other.wanted()) {
            (Some((ours, ..)), Some((theirs, ..))) => overlap(ours, theirs),
            (Some((ours, ..)), None) => other.changed().any(|theirs| overlap(ours, theirs)),
            (None, Some((theirs, ..))) => self.changed().any(|ours| overlap(ours, theirs)),
            (None, None) => self.names.iter().any(|name| other.names.contains(name)),
        }
    }
}

impl Table {
    /// Adds a request. An [`Event::Decided`] ends its wait, and [`Table::end`] must follow in any case.
    pub fn begin(&mut self, request: Request, now: Duration) -> Ticket {
        self.continue_demand(now);
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.decide(ticket, request, now);
        ticket
    }

    /// Withdraws a request that waits, or reports that an admitted change is applied.
    pub fn end(&mut self, ticket: Ticket, now: Duration) {
        self.continue_demand(now);
        let at = self.waiting.iter().position(|(other, _)| *other == ticket);
        let withdrawn = at.and_then(|at| self.waiting.remove(at)).map(|(_, request)| request);
        let applied = self.running.remove(&ticket);
        applied.iter().flat_map(Request::changed).for_each(|ino| self.contention.note_change(ino, now));
        if let Some(ended) = applied.or(withdrawn)
            && self.waiting.iter().any(|(_, request)| request.follows(&ended))
        {
            self.advance(now);
        }
    }

    /// Whether a lease on the inode is likely to be kept long enough to pay for itself.
    pub fn is_worth_leasing(&self, ino: Ino, lease: Lease, now: Duration) -> bool {
        let is_marked =
            self.requests().flat_map(Request::changed).any(|other| other == ino || other == WHOLE_VOLUME);
        !is_marked && !self.blocked.contains_key(&ino) && !self.contention.withholds(ino, lease, now)
    }

    /// Grants leases on those inodes that need no recall and are not contended. Returns them and the serial number.
    pub fn grant_free(
        &mut self,
        session: SessionId,
        generation: u64,
        inos: &[Ino],
        lease: Lease,
        now: Duration,
    ) -> (Vec<Ino>, u64) {
        let wanted = self.requests().filter_map(|request| Some(request.wanted()?.0));
        let busy: BTreeSet<Ino> = self.requests().flat_map(Request::changed).chain(wanted).collect();
        let has_room = self.holders.get(&session).is_some_and(|holder| holder.held.len() < HELD_MAX);
        if !has_room || !self.may_grant(session, generation, &[], lease) || busy.contains(&WHOLE_VOLUME) {
            return (Vec::new(), 0);
        }
        let tolerated = Access::Lease { lease, generation }.tolerates();
        let is_free = |ino: &Ino| {
            let is_in_use = match *ino {
                WHOLE_VOLUME => {
                    !busy.is_empty()
                        || !self.blocked.is_empty()
                        || self.sessions().any(|(other, held, _)| other != session && held > 0)
                }
                ino => {
                    busy.contains(&ino)
                        || self.blocked.contains_key(&ino)
                        || self.contention.withholds(ino, lease, now)
                }
            };
            let conflicts =
                |(_, holding): (Ino, Holding)| holding.session != session && holding.lease > tolerated;
            !is_in_use
                && !self.is_withheld_by_mark(session, *ino, lease)
                && self.is_recorded(session, &[*ino], lease)
                && !self.is_recalled(session, *ino)
                && !self.covering(*ino).any(conflicts)
        };
        let free: Vec<Ino> = inos.iter().copied().filter(is_free).collect();
        let serial = self.grant(session, &free, lease, false, now);
        (free, serial)
    }

    /// Looks at all waiting requests again, in their order.
    pub(super) fn advance(&mut self, now: Duration) {
        self.continue_demand(now);
        for (ticket, request) in core::mem::take(&mut self.waiting) {
            self.decide(ticket, request, now);
        }
    }

    /// Ends a request's wait, or puts it behind those that wait.
    fn decide(&mut self, ticket: Ticket, mut request: Request, now: Duration) {
        match self.verdict(&mut request, now) {
            Some(verdict) => {
                self.events.push(Event::Decided(ticket, verdict));
                if request.changed().next().is_some() && !planted_bugs::is(Bug::GrantDuringChange) {
                    self.running.insert(ticket, request);
                }
            }
            None => {
                self.note_demand(now);
                self.waiting.push_back((ticket, request));
            }
        }
    }

    fn verdict(&mut self, request: &mut Request, now: Duration) -> Option<Verdict> {
        let wanted = request.session.zip(request.wanted());
        if let Some((session, (ino, lease, generation))) = wanted {
            if !self.may_grant(session, generation, &[ino], lease)
                || self.is_withheld_by_mark(session, ino, lease)
            {
                return Some(Verdict::Refused);
            }
            if self.is_recalled(session, ino) {
                return None;
            }
        }
        if !request.is_continuation && self.requests().any(|other| request.follows(other)) {
            return None;
        }
        let (session, mut is_clear) = (request.session, true);
        let passes_blocked = request.passes_blocked || planted_bugs::is(Bug::IntentsNotBlocked);
        request.inodes.retain(|(ino, access)| {
            let is_blocked = !passes_blocked && self.blocked.contains_key(ino)
                || self.is_kept_for_evicted(*ino, now)
                || request.contents.contains(ino) && self.waits_for_mark(session, *ino, now);
            let is_free = self.make_way(session, *ino, *access, now) && !is_blocked;
            is_clear &= is_free;
            // A read needs only the writes that were made before it arrived.
            !is_free || *access != Access::Read
        });
        is_clear.then(|| match wanted {
            Some((session, (ino, lease, _))) => {
                Verdict::Granted(self.grant(session, &[ino], lease, request.is_unbuffered, now))
            }
            None => Verdict::Admitted,
        })
    }

    /// Recalls the leases that conflict with an access. Returns whether none is left.
    fn make_way(&mut self, session: Option<SessionId>, ino: Ino, access: Access, now: Duration) -> bool {
        if ino == WHOLE_VOLUME {
            return self.make_way_everywhere(session, access, now);
        }
        let (mut is_free, mut recalled) = (true, Lease::None);
        for (key, holding) in self.covering(ino).collect::<Vec<_>>() {
            let keeps = match (Some(holding.session) == session, key) {
                (true, _) if access == Access::UnlinkDirectory && key == ino => Lease::Read,
                (true, _) => continue,
                (false, WHOLE_VOLUME) if access.tolerates() == Lease::Name => Lease::None,
                (false, _) => access.tolerates(),
            };
            if holding.lease > keeps && !self.expire(holding.session, holding.lease, now) {
                is_free = false;
                if self.recall(holding.session, key, keeps, ino, now) && key != WHOLE_VOLUME {
                    recalled = recalled.max(holding.lease);
                }
            }
        }
        if recalled > Lease::None {
            self.contention.note_recall(ino, access, recalled, now);
        }
        is_free
    }

    /// As [`Table::make_way`] for the whole volume. One recall covers all leases of a session.
    fn make_way_everywhere(&mut self, except: Option<SessionId>, access: Access, now: Duration) -> bool {
        let keeps = if access.tolerates() == Lease::Read { Lease::Read } else { Lease::None };
        let others = self.sessions().filter(|(session, held, _)| Some(*session) != except && *held > 0);
        let mut is_free = true;
        for (session, _, writes) in others.collect::<Vec<_>>() {
            let lease = if writes > 0 { Lease::Write } else { Lease::Read };
            if lease > keeps && !self.expire(session, lease, now) {
                is_free = false;
                self.recall(session, WHOLE_VOLUME, keeps, WHOLE_VOLUME, now);
            }
        }
        is_free
    }

    fn grant(
        &mut self,
        session: SessionId,
        inos: &[Ino],
        lease: Lease,
        is_unbuffered: bool,
        now: Duration,
    ) -> u64 {
        let Some(holder) = self.holders.get_mut(&session) else { return 0 };
        holder.serial += 1;
        if lease == Lease::Write {
            holder.wrote = now;
            // A promise does not cover what the session may have buffered under a lease that it still holds.
            match is_unbuffered {
                true => holder.unbuffered.extend(inos.iter().filter(|ino| !holder.written.contains(*ino))),
                false => inos.iter().for_each(|ino| _ = holder.unbuffered.remove(ino)),
            }
        }
        let serial = holder.serial;
        inos.iter().for_each(|ino| self.set(session, *ino, lease.max(self.lease(session, *ino)), serial));
        serial
    }

    fn may_grant(&self, session: SessionId, generation: u64, inos: &[Ino], lease: Lease) -> bool {
        self.is_current(session, generation) && self.is_recorded(session, inos, lease)
    }

    /// The leases that a session is waiting for.
    pub(super) fn wanted_by(&self, session: SessionId) -> Vec<(Ino, Lease)> {
        let own = self.requests().filter(|request| request.session == Some(session));
        own.filter_map(Request::wanted).map(|(ino, lease, _)| (ino, lease)).collect()
    }

    /// Whether a recall that the session has not acknowledged would take a new lease on the inode away again.
    fn is_recalled(&self, session: SessionId, ino: Ino) -> bool {
        let recalls = self.holders.get(&session).map(|holder| &holder.recalls);
        recalls.is_some_and(|recalls| match ino {
            WHOLE_VOLUME => !recalls.is_empty(),
            ino => recalls.contains_key(&ino) || recalls.contains_key(&WHOLE_VOLUME),
        })
    }

    /// The leases that cover an inode, each with its key. One on the whole volume reaches only as far as its session's scope.
    pub(super) fn covering(&self, ino: Ino) -> impl Iterator<Item = (Ino, Holding)> {
        let within_scope = move |holding: &Holding| {
            let is_bounded = ino != WHOLE_VOLUME && !planted_bugs::is(Bug::HolderBlocksVolume);
            let holder = self.holders.get(&holding.session).filter(|_| is_bounded);
            let lease = holder.map_or(holding.lease, |holder| holding.lease.min(holder.scoping.allows(ino)));
            (WHOLE_VOLUME, Holding { lease, ..*holding })
        };
        let own = self.holdings(ino).iter().filter(move |_| ino != WHOLE_VOLUME);
        self.holdings(WHOLE_VOLUME).iter().map(within_scope).chain(own.map(move |holding| (ino, *holding)))
    }

    /// The changes that run, and the requests that wait.
    fn requests(&self) -> impl Iterator<Item = &Request> {
        self.running.values().chain(self.waiting.iter().map(|(_, request)| request))
    }
}
