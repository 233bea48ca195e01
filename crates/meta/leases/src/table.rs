//! The leases of one volume, as the metadata leader keeps them in memory.
//!
//! A read lease lets a mount cache an inode, and a write lease lets it buffer changes. A lease on `WHOLE_VOLUME` covers
//! many inodes at once. A request that conflicts with another session's lease recalls that lease and waits
//! (`admission`) until the lease is returned, or until its holder has timed out (`deadlines`). A holder that cannot
//! store its writes keeps only their files' content (`marks`). If it is closed, they are remembered for a while (`losses`).
//!
//! Messages can be delayed or repeated, so two counters order them:
//!
//! - Grants and recalls carry a *serial number* that increases within a session. A return applies only to leases granted
//!   at or before its serial number, so a late return cannot drop a newer grant.
//! - A session joins with a *generation*, and holds no leases at that moment. Returns from any other generation are
//!   ignored.
//!
//! The table is lost when the leader changes. Only a bound on each session's leases is durable (`scopes`). A new leader
//! assumes that each session holds everything within its bound, until the session rejoins or times out.
//!
//! Leases are indexed by inode in `Table::holdings`, and by session in `Holder::held` and `Holder::written`.
//! `Table::set` keeps these indexes and the count of write leases in agreement.

mod admission;
mod deadlines;
mod evicted;
mod losses;
mod marks;
mod scopes;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use namespace::{Downgrade, LEASES_PER_MESSAGE, Lease, LeaseScope, WHOLE_VOLUME};
use planted_bugs::Bug;
use types::{Ino, SessionId};

pub use self::admission::{Access, Request, Ticket, Verdict};
use self::deadlines::{Demand, Recall};
pub use self::deadlines::{Late, Lateness, Renewal};
use self::evicted::Evicted;
use self::losses::Losses;
use self::marks::Marked;
pub use self::scopes::ScopeChange;
use self::scopes::Scoping;
use crate::SERVICE_TERM;
use crate::contention::{Contended, Contention};

/// The most leases of one session that are granted ahead of need. Mounts return leases long before that.
const HELD_MAX: usize = 1 << 18;

/// How long a session stays recorded as a writer after it last had a write lease.
const WRITER_LINGER: Duration = Duration::from_secs(2);

/// Something that the owner of a [`Table`] must act on.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// A request has stopped waiting.
    Decided(Ticket, Verdict),
    /// A lease of the session was recalled, so its poll must be answered.
    Recalled(SessionId),
    /// The read leases of a silent or late session were dropped.
    Expired(SessionId),
    /// A silent session holds a write lease or a mark that blocks a request. Close the session, then call
    /// [`Table::remove`].
    Fence(SessionId),
}

/// One session's lease on one inode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Holding {
    session: SessionId,
    lease: Lease,
    /// The serial number of its last grant.
    granted: u64,
}

/// A session that takes part in the protocol.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Holder {
    generation: u64,
    /// Whether the leases of `generation` are those in the table. If not, the session must drop all of them and join again.
    is_joined: bool,
    /// Until when its mount may use its leases, unless they are renewed.
    valid_until: Duration,
    /// When it last polled this leader, and when it last made progress with a flush.
    heard: Option<Duration>,
    progressed: Option<Duration>,
    /// Whether the previous leader was already waiting for this session.
    has_inherited_countdown: bool,
    scoping: Scoping,
    /// The last serial number of a grant or a recall.
    serial: u64,
    /// The strongest lease that the session's stored record permits.
    recorded: Lease,
    /// When it last had, or asked for, a write lease.
    wrote: Duration,
    held: BTreeSet<Ino>,
    /// The inodes on which the session holds write leases.
    written: BTreeSet<Ino>,
    /// Those of them under which it has promised to buffer no data.
    unbuffered: BTreeSet<Ino>,
    /// Recalls that it has not acknowledged.
    recalls: BTreeMap<Ino, Recall>,
    marks: BTreeMap<Ino, Marked>,
    /// The generation and the number of its last request about marks.
    last_marking: (u64, u64),
    is_being_fenced: bool,
}

/// The leases of one volume, and the requests that wait for them.
///
/// Times are those of one monotonic clock, which may run slow but not fast. After each call, [`Table::take_events`] returns what
/// has to be done.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Table {
    holders: BTreeMap<SessionId, Holder>,
    /// The leases on each inode. No list is empty.
    holdings: BTreeMap<Ino, Vec<Holding>>,
    /// The number of write leases of all sessions.
    writes: usize,
    /// Files that nobody may use or lease, because the rows lack synced writes of a session that is closed.
    /// Each has the time since which it is blocked.
    blocked: BTreeMap<Ino, Duration>,
    /// The session that has marked each stalled file.
    stalled: BTreeMap<Ino, SessionId>,
    losses: Losses,
    /// The closed sessions whose scopes had lock leases.
    evicted: BTreeMap<SessionId, Evicted>,
    waiting: VecDeque<(Ticket, Request)>,
    /// Changes that were admitted and may not be applied yet.
    running: BTreeMap<Ticket, Request>,
    last_ticket: u64,
    /// When this leadership began.
    began: Duration,
    demand: Option<Demand>,
    contention: Contention,
    events: Vec<Event>,
}

impl Table {
    /// Creates the table of a leader that took over at `since`. Each `recorded` session is assumed to hold its
    /// strongest recorded lease on every inode in its scope, until it rejoins or times out.
    pub fn new(
        recorded: impl IntoIterator<Item = (SessionId, Lease, Option<LeaseScope>)>,
        since: Duration,
    ) -> Table {
        let mut table = Table { began: since, ..Table::default() };
        for (session, recorded, scope) in
            recorded.into_iter().filter(|(_, recorded, _)| *recorded > Lease::None)
        {
            let term_left = scope.as_ref().and_then(|scope| scope.term_left_ms);
            let held = match &scope {
                Some(scope) if scope.write.is_empty() && scope.read.is_empty() => Lease::None,
                Some(scope) if scope.write.is_empty() => recorded.min(Lease::Read),
                _ => recorded,
            };
            let holder = Holder {
                recorded,
                valid_until: since
                    + term_left.map_or(SERVICE_TERM, |left| Duration::from_millis(left.into())),
                has_inherited_countdown: term_left.is_some(),
                scoping: Scoping::of(scope),
                ..Holder::default()
            };
            table.holders.insert(session, holder);
            if !planted_bugs::is(Bug::LeaderForgetsLeases) {
                table.set(session, WHOLE_VOLUME, held, 0);
            }
        }
        table
    }

    /// What has happened since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        core::mem::take(&mut self.events)
    }

    /// Begins a generation of a session that holds no leases. Returns whether that generation is the current one.
    pub fn join(&mut self, session: SessionId, generation: u64, now: Duration) -> bool {
        let holder = self.holders.entry(session).or_default();
        if generation > holder.generation && !holder.is_being_fenced && !holder.is_counting_down() {
            (holder.generation, holder.is_joined, holder.has_inherited_countdown) = (generation, true, false);
            (holder.valid_until, holder.heard) = (now + SERVICE_TERM, Some(now));
            holder.recalls.clear();
            self.end_marks_before(session, Some(generation));
            self.lower_all(session, Lease::None, |_| true);
            self.advance(now);
        }
        self.is_current(session, generation)
    }

    /// The recalls with serial numbers above `after`, or `None` if the session must drop all leases and join.
    pub fn recalls(&self, session: SessionId, generation: u64, after: u64) -> Option<Vec<Downgrade>> {
        let holder = self.holders.get(&session).filter(|_| self.is_current(session, generation))?;
        let mut recalls: Vec<_> = holder
            .recalls
            .values()
            .map(|recall| recall.downgrade)
            .filter(|recall| recall.serial > after)
            .collect();
        recalls.sort_unstable_by_key(|recall| recall.serial);
        recalls.truncate(LEASES_PER_MESSAGE);
        Some(recalls)
    }

    /// Takes back leases that a session has returned. Returns whether its polls were being withheld.
    pub fn release(
        &mut self,
        session: SessionId,
        generation: u64,
        returned: &[Downgrade],
        now: Duration,
    ) -> bool {
        if !self.is_current(session, generation) {
            return false;
        }
        let was_overdue = self.holders.get(&session).is_some_and(|holder| holder.is_overdue(now));
        for Downgrade { ino, keeps, serial } in returned.iter().copied() {
            match ino {
                WHOLE_VOLUME => {
                    self.lower_all(session, keeps, |holding| holding.granted <= serial);
                    self.holders.entry(session).and_modify(|holder| holder.note_all_lowered(keeps, serial));
                }
                ino => self.lower(session, ino, keeps, |holding| holding.granted <= serial),
            }
        }
        self.advance(now);
        was_overdue
    }

    /// Gives a session the write leases on inodes that its journal creates. Returns `false`, and does nothing, if its scope must
    /// be widened first.
    pub fn note_created(&mut self, session: SessionId, inos: &[Ino]) -> bool {
        let Some(holder) = self.holders.get_mut(&session) else { return true };
        if inos.iter().any(|ino| holder.scoping.allows(*ino) < Lease::Write) {
            return false;
        }
        inos.iter().for_each(|ino| holder.scoping.note_used(*ino));
        if self.lease(session, WHOLE_VOLUME) < Lease::Write {
            // A late copy of an earlier return of all leases must not end these. Every write lease that is held was granted after it.
            let written = self.holders.get(&session).into_iter().flat_map(|holder| &holder.written);
            let mut serials =
                written.filter_map(|ino| self.holding(session, *ino)).map(|holding| holding.granted);
            let granted = serials.find(|serial| *serial > 0).unwrap_or(0);
            for ino in inos {
                // A late copy of the journal must not undo a recall.
                if !self.holdings.contains_key(ino) && !self.stalled.contains_key(ino) {
                    self.set(session, *ino, Lease::Write, granted);
                }
            }
        }
        true
    }

    /// Forgets a session that is closed. Its lock leases last until its term ends.
    pub fn remove(&mut self, session: SessionId, now: Duration) {
        self.keep_lock_leases(session);
        self.lower_all(session, Lease::None, |_| true);
        self.end_marks_before(session, None);
        self.holders.remove(&session);
        self.advance(now);
    }

    /// The highest lease that the session's row is known to allow for. Nothing higher is granted.
    pub fn recorded(&self, session: SessionId) -> Lease {
        self.holders.get(&session).map_or(Lease::None, |holder| holder.recorded)
    }

    /// Notes that the session's row now allows for `recorded`.
    pub fn set_recorded(&mut self, session: SessionId, recorded: Lease, now: Duration) {
        if let Some(holder) = self.holders.get_mut(&session) {
            (holder.recorded, holder.wrote) = (recorded, now);
        }
    }

    /// Whether a session is recorded as a writer but has had no write lease for a while. If so, it counts as a reader from now
    /// on, and the caller should record that: a new leader then need not fence it.
    pub fn demote_idle_writer(&mut self, session: SessionId, now: Duration) -> bool {
        let Some(holder) = self.holders.get_mut(&session) else { return false };
        if holder.is_writer() {
            holder.wrote = now;
        }
        let is_idle = holder.recorded == Lease::Write && now >= holder.wrote + WRITER_LINGER;
        if is_idle {
            holder.recorded = Lease::Read;
        }
        is_idle
    }

    /// Whether any file may have changes that the rows lack.
    pub fn has_writers(&self) -> bool {
        self.writes > 0 || !self.blocked.is_empty() || !self.stalled.is_empty()
    }

    /// Sets the files that wait for the replay of their intents. Call it before [`Table::remove`] drops their logger's leases.
    pub fn set_blocked(&mut self, files: BTreeSet<Ino>, now: Duration) {
        if !files.iter().eq(self.blocked.keys()) {
            let since = |ino| (ino, self.blocked.get(&ino).copied().unwrap_or(now));
            self.blocked = files.into_iter().map(since).collect();
            self.advance(now);
        }
    }

    /// For how long a file has been blocked, if it is.
    pub fn blocked_for(&self, ino: Ino, now: Duration) -> Option<Duration> {
        self.blocked.get(&ino).map(|since| now.saturating_sub(*since))
    }

    /// The number of blocked files.
    pub fn blocked(&self) -> usize {
        self.blocked.len()
    }

    /// The sessions that take part, each with the number of its leases and of the write leases among them.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, usize, usize)> {
        self.holders.iter().map(|(session, holder)| (*session, holder.held.len(), holder.written.len()))
    }

    /// The inodes that sessions have competed for lately, the most contended first.
    pub fn contended(&self) -> Vec<Contended> {
        self.contention.list()
    }

    /// Lets time pass: ends waits whose deadline has come. Call it at least once a second.
    pub fn tick(&mut self, now: Duration) {
        self.contention.prune(now);
        self.expire_late_readers(now);
        self.forget_old_losses(now);
        self.advance(now);
    }

    /// Whether the session's leases of this generation are those in the table.
    pub fn is_current(&self, session: SessionId, generation: u64) -> bool {
        self.holders.get(&session).is_some_and(|holder| holder.is_joined && holder.generation == generation)
    }

    fn holdings(&self, ino: Ino) -> &[Holding] {
        self.holdings.get(&ino).map_or(&[], Vec::as_slice)
    }

    fn holding(&self, session: SessionId, ino: Ino) -> Option<Holding> {
        self.holdings(ino).iter().find(|holding| holding.session == session).copied()
    }

    fn lease(&self, session: SessionId, ino: Ino) -> Lease {
        self.holding(session, ino).map_or(Lease::None, |holding| holding.lease)
    }

    /// Sets a session's lease on an inode, and drops the recall that this satisfies.
    fn set(&mut self, session: SessionId, ino: Ino, lease: Lease, granted: u64) {
        let before = self.lease(session, ino);
        let Some(holder) = self.holders.get_mut(&session) else { return };
        self.writes = self.writes + usize::from(lease == Lease::Write) - usize::from(before == Lease::Write);
        if lease == Lease::Write {
            holder.written.insert(ino);
        } else {
            holder.written.remove(&ino);
            holder.unbuffered.remove(&ino);
        }
        if lease < before {
            holder.scoping.is_tight = false;
            // A recall of the whole volume covers the leases on single inodes too.
            let has_writes = ino == WHOLE_VOLUME && !holder.written.is_empty();
            holder.note_lowered(ino, if has_writes { Lease::Write } else { lease });
        }
        let holdings = self.holdings.entry(ino).or_default();
        holdings.retain(|holding| holding.session != session);
        if lease > Lease::None {
            holdings.reserve_exact(1);
            holdings.push(Holding { session, lease, granted });
            holder.held.insert(ino);
        } else {
            holder.held.remove(&ino);
            if holdings.is_empty() {
                self.holdings.remove(&ino);
            }
        }
        debug_assert!(
            holder.written.len() <= holder.held.len(),
            "every write lease is among the held leases"
        );
    }

    fn lower(&mut self, session: SessionId, ino: Ino, keeps: Lease, applies: impl Fn(&Holding) -> bool) {
        if let Some(holding) =
            self.holding(session, ino).filter(|holding| holding.lease > keeps && applies(holding))
        {
            self.set(session, ino, keeps, holding.granted);
        }
    }

    fn lower_all(&mut self, session: SessionId, keeps: Lease, applies: impl Fn(&Holding) -> bool) {
        let held: Vec<Ino> =
            self.holders.get(&session).into_iter().flat_map(|holder| &holder.held).copied().collect();
        held.into_iter().for_each(|ino| self.lower(session, ino, keeps, &applies));
    }
}
