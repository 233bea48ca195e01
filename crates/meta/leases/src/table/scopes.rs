//! Scopes: the durable bound on each session's leases, which tells the next leader what an absent session may hold.
//!
//! The invariant is that the stored scope contains every lease of the session. So a scope is widened before a grant, and may be
//! narrowed at any time afterwards. While a new scope is being written, either the old or the new one may end up in the row, and
//! only their intersection is granted.
//!
//! A commit for each grant would slow down every cold read. The first [`BURST`] widenings are exact. A session that needs more than
//! one for each [`WIDENING_COST`] gets its ranges padded, by four times as much with each further commit, until its grants fall
//! inside. A walk over any number of files therefore costs a few commits a second. The padding is removed when the walk is over.
//!
//! The scope also carries the countdown of a late session, so that a change of leader does not make others wait twice.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use core::time::Duration;

use namespace::{FIRST_LOCK_LEASE, InoRanges, Lease, LeaseScope, WHOLE_VOLUME};
use types::{Ino, SessionId};

use super::{Holder, Table};
use crate::SERVICE_TERM;

/// Rate limit of exact scope widenings: a session earns one per `WIDENING_COST`, and can save up `BURST`.
const WIDENING_COST: Duration = Duration::from_millis(250);
const BURST: u32 = 16;

/// A scope is narrowed when it has not been widened for this long, and at most this often.
const QUIET: Duration = Duration::from_secs(1);

/// It is narrowed at least this often while it keeps being widened.
const NARROWING_MAX: Duration = Duration::from_secs(5);

/// A countdown is written when it has advanced by this much. A change of leader loses at most this much of it.
const COUNTDOWN_STEP: Duration = Duration::from_secs(1);

/// Why a scope is written.
#[derive(Clone, Copy, Debug)]
pub enum ScopeChange<'a> {
    /// To allow this lease on these inodes.
    Widen(&'a [Ino], Lease),
    /// To clear its countdown, so that the session can be renewed or can join.
    Renew,
    /// To narrow it or to advance its countdown; see [`Table::stale_scopes`].
    Refresh,
}

/// A session's scope, and the pace at which it changes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Scoping {
    /// What the row is known to allow; `None` while there is no row. It has a countdown if the row may have one.
    scope: Option<LeaseScope>,
    /// Whether the scope is known to cover no more than necessary.
    pub(super) is_tight: bool,
    /// The numbers that the session has reserved for new inodes and has not used yet.
    reserved: Option<RangeInclusive<Ino>>,
    /// The time at which the rate limit has absorbed all widenings so far.
    paid_at: Duration,
    /// How many numbers are added on either side of a new inode.
    padding: u64,
    widened: Duration,
    /// When it was last narrowed, or began to be widened after a pause.
    narrowed: Duration,
}

impl Scoping {
    pub(super) fn of(scope: Option<LeaseScope>) -> Scoping {
        Scoping { scope, ..Scoping::default() }
    }

    /// The highest lease on an inode that the scope allows.
    pub(super) fn allows(&self, ino: Ino) -> Lease {
        self.scope.as_ref().map_or(Lease::Write, |scope| scope.lease(ino))
    }

    /// The lock leases that the stored scope allows, if there are any.
    pub(super) fn lock_leases(&self) -> Option<InoRanges> {
        self.scope.as_ref().map(LeaseScope::lock_leases).filter(|leases| !leases.is_empty())
    }

    /// Notes that a journal has created an inode. It uses its reserved numbers in order.
    pub(super) fn note_used(&mut self, ino: Ino) {
        if let Some(reserved) = self.reserved.take_if(|reserved| *reserved.start() <= ino) {
            self.reserved = (ino < *reserved.end()).then(|| Ino(ino.0 + 1)..=*reserved.end());
        }
    }

    /// Accounts for a widening, and adapts the padding.
    fn pay(&mut self, now: Duration) {
        if now >= self.widened + QUIET {
            self.narrowed = now;
        }
        let (debt, limit) = (self.paid_at.saturating_sub(now), WIDENING_COST * BURST);
        self.padding = match debt {
            _ if debt + WIDENING_COST > limit => self.padding.saturating_mul(4).max(4),
            _ if debt < limit / 2 => self.padding / 16,
            _ => self.padding,
        };
        (self.paid_at, self.widened, self.is_tight) = (now + limit.min(debt + WIDENING_COST), now, false);
    }

    /// The range that is added for an inode. That of a new file is the rest of its reservation, which no other session can use.
    fn range_for(&self, ino: Ino) -> RangeInclusive<Ino> {
        match &self.reserved {
            // The lease on the whole volume includes no lock leases.
            _ if ino == WHOLE_VOLUME => WHOLE_VOLUME..=Ino(FIRST_LOCK_LEASE.0 - 1),
            Some(reserved) if reserved.contains(&ino) => reserved.clone(),
            _ => Ino(ino.0.saturating_sub(self.padding).max(1))..=Ino(ino.0.saturating_add(self.padding)),
        }
    }

    fn is_narrowing_due(&self, now: Duration) -> bool {
        let is_quiet = now >= self.widened.max(self.narrowed) + QUIET;
        !self.is_tight && (is_quiet || now >= self.narrowed + NARROWING_MAX)
    }
}

impl Holder {
    pub(super) fn is_counting_down(&self) -> bool {
        self.countdown().is_some()
    }

    fn countdown(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.scoping.scope.as_ref()?.term_left_ms?.into()))
    }

    /// Leaves an inherited writer only the inodes that it may be writing. Returns whether it had others.
    pub(super) fn drop_read_scope(&mut self) -> bool {
        let is_whole = self.written.contains(&WHOLE_VOLUME);
        let Some(scope) = self.scoping.scope.as_mut().filter(|scope| is_whole && scope.read != scope.write)
        else {
            return false;
        };
        scope.read.clone_from(&scope.write);
        true
    }

    /// The narrowest scope for the leases that the session holds, and those that it is waiting for.
    fn tight_scope(&self, wanted: &[(Ino, Lease)]) -> LeaseScope {
        let unbounded = LeaseScope::unbounded();
        let current = self.scoping.scope.as_ref().unwrap_or(&unbounded);
        let narrowed = |held: &BTreeSet<Ino>, current: &InoRanges, least: Lease| {
            // An inherited lease on the whole volume stands for the scope itself.
            if held.contains(&WHOLE_VOLUME) {
                return InoRanges::covering(current.ranges());
            }
            let wanted = wanted.iter().filter(|(_, lease)| *lease >= least).map(|(ino, _)| *ino);
            let reserved = self.scoping.reserved.clone().filter(|range| current.contains(*range.start()));
            let held = held.iter().chain(self.marks.keys()).copied();
            InoRanges::covering(held.chain(wanted).map(|ino| ino..=ino).chain(reserved))
        };
        LeaseScope {
            read: narrowed(&self.held, &current.read, Lease::Read),
            write: narrowed(&self.written, &current.write, Lease::Write),
            term_left_ms: None,
        }
    }
}

impl Table {
    /// Whether the session's rows allow for this lease on all these inodes. Nothing else is granted.
    pub fn is_recorded(&self, session: SessionId, inos: &[Ino], lease: Lease) -> bool {
        self.holders.get(&session).is_some_and(|holder| {
            holder.recorded >= lease && inos.iter().all(|ino| holder.scoping.allows(*ino) >= lease)
        })
    }

    /// Whether [`ScopeChange::Renew`] must be recorded before the session can join.
    pub fn is_counting_down(&self, session: SessionId) -> bool {
        self.holders.get(&session).is_some_and(Holder::is_counting_down)
    }

    /// Notes the numbers that a session has reserved for the files that it will create, so that one widening covers them all.
    pub fn note_reserved(&mut self, session: SessionId, reserved: RangeInclusive<Ino>) {
        if let Some(holder) = self.holders.get_mut(&session) {
            holder.scoping.reserved = Some(reserved).filter(|reserved| !reserved.is_empty());
        }
    }

    /// The sessions for which [`ScopeChange::Refresh`] is due.
    pub fn stale_scopes(&self, now: Duration) -> Vec<SessionId> {
        let is_stale = |holder: &Holder| {
            holder.recorded > Lease::None
                && (holder.scoping.is_narrowing_due(now) || self.is_countdown_stale(holder, now))
        };
        self.holders.iter().filter(|(_, holder)| is_stale(holder)).map(|(session, _)| *session).collect()
    }

    /// Returns the highest lease and the scope to write to the session's rows, or `None` if nothing needs to be written.
    ///
    /// The caller must write one scope of a session at a time, and call [`Table::end_scope`] if it is durable.
    pub fn begin_scope(
        &mut self,
        session: SessionId,
        change: ScopeChange<'_>,
        now: Duration,
    ) -> Option<(Lease, LeaseScope)> {
        let holder = self.holders.get(&session)?;
        let mut highest = holder.recorded;
        let mut scope = match &holder.scoping.scope {
            Some(scope) => LeaseScope {
                read: InoRanges::covering(scope.read.ranges()),
                write: InoRanges::covering(scope.write.ranges()),
                term_left_ms: None,
            },
            None => holder.tight_scope(&self.wanted_by(session)),
        };
        match change {
            ScopeChange::Widen(inos, lease) if !self.is_recorded(session, inos, lease) => {
                let scoping = &mut self.holders.get_mut(&session)?.scoping;
                scoping.pay(now);
                let widen = |set: &mut InoRanges| {
                    let added =
                        inos.iter().filter(|ino| !set.contains(**ino)).map(|ino| scoping.range_for(*ino));
                    *set = InoRanges::covering(set.ranges().chain(added));
                };
                widen(&mut scope.read);
                if lease == Lease::Write {
                    widen(&mut scope.write);
                }
                highest = highest.max(lease);
            }
            ScopeChange::Renew if holder.is_counting_down() => {}
            ScopeChange::Widen(..) | ScopeChange::Renew => return None,
            ScopeChange::Refresh => {
                let narrows = holder.scoping.is_narrowing_due(now);
                if narrows {
                    scope = holder.tight_scope(&self.wanted_by(session));
                }
                // Rounded up, because the next leader relies on it.
                scope.term_left_ms =
                    self.term_left(holder, now).map(|left| left.as_micros().div_ceil(1_000) as u32);
                let scoping = &mut self.holders.get_mut(&session)?.scoping;
                if narrows {
                    (scoping.is_tight, scoping.narrowed) = (true, now);
                }
                if scoping.scope.as_ref() == Some(&scope) {
                    return None;
                }
            }
        }
        let known = &mut self.holders.get_mut(&session)?.scoping.scope;
        let old = known.take().unwrap_or_else(LeaseScope::unbounded);
        *known = Some(LeaseScope {
            read: old.read.intersection(&scope.read),
            write: old.write.intersection(&scope.write),
            term_left_ms: scope.term_left_ms.or(old.term_left_ms),
        });
        Some((highest, scope))
    }

    /// Notes that what [`Table::begin_scope`] returned is durable.
    pub fn end_scope(&mut self, session: SessionId, highest: Lease, scope: LeaseScope, now: Duration) {
        let Some(holder) = self.holders.get_mut(&session) else { return };
        if highest > holder.recorded {
            (holder.recorded, holder.wrote) = (highest, now);
        }
        holder.scoping.scope = Some(scope);
    }

    /// How long a new leader would still have to wait for a late session; `None` if that is about a full term.
    fn term_left(&self, holder: &Holder, now: Duration) -> Option<Duration> {
        let left = self.deadline(holder, now).saturating_sub(now);
        let is_awaited =
            !holder.recalls.is_empty() || !holder.marks.is_empty() || holder.has_inherited_countdown;
        (is_awaited && left + COUNTDOWN_STEP <= SERVICE_TERM).then_some(left)
    }

    fn is_countdown_stale(&self, holder: &Holder, now: Duration) -> bool {
        match (holder.countdown(), self.term_left(holder, now)) {
            (Some(written), Some(left)) => written.abs_diff(left) >= COUNTDOWN_STEP,
            (written, left) => written.is_some() != left.is_some(),
        }
    }
}
