//! The leases of a shared mount: which ones it holds, and the requests that acquire, renew and return them.
//!
//! A read lease lets the mount cache an inode, and a write lease lets it buffer changes to the inode. The
//! mount calls [`Leases::poll`] in a loop for as long as it lives. Each poll renews all leases and may
//! deliver recalls. If polls fail for too long, the leases expire and the cache is no longer used.
//!
//! The mount handles a recall in these steps:
//!
//! 1. [`Leases::begin_return`] stops new uses of the lease.
//! 2. The mount flushes its buffered writes, or marks their files as stalled, and invalidates the kernel's caches.
//! 3. [`WriteBackClient::lower_leases`](crate::WriteBackClient::lower_leases) updates the metadata cache and
//!    waits until the journaled changes are durable.
//! 4. [`Leases::release`] tells the service.
//!
//! A lease can be lost and regained while a read is in progress. So a reader takes a [`Leases::stamp`] first,
//! and checks afterwards that the lease has been held since that stamp. A *direct* command, which bypasses
//! the journal, suspends caching of its inodes while it runs.

mod changes;
mod marks;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leases::{Acquisition, Holdings};
use namespace::{
    Answer, AnswerError, Downgrade, LEASES_PER_MESSAGE, Lease, LeaseAction, LeaseRequest, LeaseResponse,
    Mark, Query, WHOLE_VOLUME,
};
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::{Consistency, Ino, Nanos};

use self::changes::Recent;
use crate::{CallError, Session, SessionError};

/// After a refusal the mount does not ask for the same lease again for this long.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// How long [`Leases::await_return`] waits. Returning a lease takes longer only if something is wrong with
/// the disks or the service.
const RETURN_WAIT: Duration = Duration::from_millis(500);

/// A second change of an inode within this time makes a write lease worth asking for.
const CHANGED_LATELY: Duration = Duration::from_secs(5);

/// See the module.
pub struct Leases {
    session: Arc<Session>,
    consistency: Consistency,
    began: Instant,
    state: Mutex<State>,
    /// Signals that the mount has joined the lease service, or has finished returning a lease.
    changed: Notify,
    /// Counts the requests about marks.
    markings: tokio::sync::Mutex<u64>,
}

struct State {
    holdings: Holdings,
    /// The service is known or expected to grant leases.
    is_supported: bool,
    /// An earlier engine had leases, and may have had more than `holdings` knows of.
    has_inherited: bool,
    recent: FxHashMap<Ino, Recent>,
}

/// The answer to a poll.
#[derive(Debug)]
pub enum Polled {
    /// These leases of this generation must be returned.
    Recalls(u64, Vec<Downgrade>),
    /// The mount must return all leases and then call [`Leases::join`].
    Reset {
        /// The argument for [`Leases::join`].
        leader: u64,
        /// An earlier engine may have had leases.
        had_leases: bool,
    },
    /// The service grants no leases.
    Unsupported,
}

/// Marks leases as being returned, until it is dropped.
pub struct Returning<'a>(&'a Leases, Vec<Ino>);

/// A lease request in flight. If it is dropped, the leases that it is granted are ignored.
struct Acquiring<'a>(&'a Leases, Acquisition);

impl Drop for Returning<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        self.1.iter().for_each(|ino| state.holdings.end_return(*ino));
        self.0.changed.notify_waiters();
    }
}

impl Drop for Acquiring<'_> {
    fn drop(&mut self) {
        self.0.state().holdings.end_acquire(self.1, &[], Lease::None, 0, Duration::ZERO);
    }
}

impl State {
    /// Whether it makes sense to ask for a lease in order to cache an inode.
    fn wants(&self, ino: Ino, lease: Lease, now: Duration) -> bool {
        let refused = self.recent.get(&ino).and_then(|recent| recent.refused);
        let is_refused = refused.is_some_and(|(refused, at)| lease >= refused && now < at + REFUSED_PAUSE);
        let is_of_use = match lease {
            Lease::Write => !self.holdings.marked().contains(&ino),
            _ => !self.is_changing(ino, now),
        };
        self.holdings.lease(ino) < lease && !self.holdings.is_returning(ino) && !is_refused && is_of_use
    }
}

impl Leases {
    pub(crate) fn new(session: Arc<Session>, consistency: Consistency) -> Leases {
        // Each engine that resumes the session has a higher epoch.
        let holdings = Holdings::new(u64::from(session.info().epoch.0) << u32::BITS);
        let state = Mutex::new(State {
            holdings,
            is_supported: false,
            has_inherited: false,
            recent: FxHashMap::default(),
        });
        Leases {
            session,
            consistency,
            began: Instant::now(),
            state,
            changed: Notify::new(),
            markings: 0.into(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// The mount's consistency mode.
    pub fn consistency(&self) -> Consistency {
        self.consistency
    }

    /// Whether the mode buffers changes under write leases.
    pub fn writes_back(&self) -> bool {
        matches!(self.consistency, Consistency::Cached | Consistency::CloseToOpen)
    }

    /// Whether the mode caches under read leases.
    pub(crate) fn caches_reads(&self) -> bool {
        matches!(self.consistency, Consistency::Strict | Consistency::Cached)
    }

    /// Whether the service grants leases, as far as is known.
    pub fn is_supported(&self) -> bool {
        self.state().is_supported
    }

    /// Records whether the service grants leases. While it does not, the mount sends only requests that
    /// release 0.1 understands.
    pub fn set_supported(&self, is_supported: bool) {
        self.state().is_supported = is_supported;
        self.changed.notify_waiters();
    }

    /// The stamp to take before reading something whose lease is checked afterwards; see [`Holdings`].
    pub fn stamp(&self) -> u64 {
        self.state().holdings.stamp()
    }

    /// Whether data that was read from an inode after `stamp` is still current, except for this mount's own
    /// changes.
    pub fn is_current(&self, ino: Ino, stamp: u64) -> bool {
        self.state().holdings.read_since(ino, self.now()).is_some_and(|since| since <= stamp)
    }

    /// How long the kernel may cache data that was read from an inode after `stamp`, unless the lease is
    /// recalled.
    pub fn lifetime(&self, ino: Ino, stamp: u64) -> Duration {
        let (state, now) = (self.state(), self.now());
        let is_current = state.holdings.read_since(ino, now).is_some_and(|since| since <= stamp);
        let is_changed =
            state.is_changing(ino, now) || state.recent_of(ino).any(|recent| recent.stamp > stamp);
        let is_stable = is_current && !state.holdings.is_returning(ino) && !is_changed;
        if is_stable { state.holdings.remaining(now) } else { Duration::ZERO }
    }

    /// Whether the mount has a valid lease on an inode that it is not returning.
    pub fn holds(&self, ino: Ino, lease: Lease) -> bool {
        let holdings = &self.state().holdings;
        holdings.lease(ino) >= lease
            && !holdings.is_returning(ino)
            && !holdings.remaining(self.now()).is_zero()
    }

    /// As [`Leases::holds`], for a lease that covers the kernel's pages. One that was taken only to log writes allows no dirty ones.
    pub fn holds_for_pages(&self, ino: Ino, lease: Lease) -> bool {
        let is_for_logging = || self.state().holdings.is_unbuffered(ino);
        self.holds(ino, lease) && (lease < Lease::Write || !is_for_logging())
    }

    /// Identifies the current write lease on a file: the number changes whenever the lease is lost and
    /// regained. `None` if writes to the file may not be buffered.
    pub fn write_term(&self, ino: Ino) -> Option<u64> {
        let (holdings, now) = (&mut self.state().holdings, self.now());
        holdings.touch(ino, now);
        holdings.write_since(ino, now).filter(|_| !holdings.is_returning(ino))
    }

    /// Whether the mount has an expired lease on an inode, which the service may have revoked.
    pub fn is_doubtful(&self, ino: Ino) -> bool {
        let holdings = &self.state().holdings;
        holdings.lease(ino) > Lease::None && holdings.remaining(self.now()).is_zero()
    }

    /// Whether the mount's leases are certain to be in force.
    pub fn is_in_term(&self) -> bool {
        !self.state().holdings.remaining(self.now()).is_zero()
    }

    /// Whether the mount has joined and its leases have run out since.
    pub fn has_expired(&self) -> bool {
        let holdings = &self.state().holdings;
        holdings.is_joined() && holdings.remaining(self.now()).is_zero()
    }

    /// All leases, each with the time since it was granted, lowered or last used for a change.
    pub fn list(&self) -> Vec<(Ino, Lease, Duration)> {
        let now = self.now();
        self.state()
            .holdings
            .list()
            .map(|(ino, lease, used)| (ino, lease, now.saturating_sub(used)))
            .collect()
    }

    /// The generation and serial number to use when returning leases voluntarily, without a recall.
    pub fn position(&self) -> (u64, u64) {
        let holdings = &self.state().holdings;
        (holdings.generation(), holdings.serial())
    }

    /// Takes a lease that an earlier engine held, in order to return it.
    pub fn inherit(&self, ino: Ino, lease: Lease) {
        let mut state = self.state();
        state.has_inherited = true;
        state.holdings.inherit(ino, lease);
    }

    /// Forgets old changes and refusals. Call it about once a second.
    pub fn trim(&self) {
        let now = self.now();
        let is_recent = |at: Option<Duration>, span| at.is_some_and(|at| now < at + span);
        self.state().recent.retain(|_, recent| {
            recent.changing > 0
                || is_recent(recent.changed, CHANGED_LATELY)
                || is_recent(recent.refused.map(|(_, at)| at), REFUSED_PAUSE)
        });
    }

    /// Renews the leases, and waits a while for recalls with serial numbers above `after`. Dropping it is safe.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn poll(&self, after: u64) -> Result<Polled, SessionError> {
        let (generation, sent) = (self.state().holdings.generation(), self.now());
        let response = match self.ask(generation, LeaseAction::Poll { after, waits: true }).await {
            Err(SessionError::Call(CallError::Refused(_))) => LeaseResponse::Unsupported,
            response => response?,
        };
        match response {
            LeaseResponse::Recalls(recalls) => {
                self.state().holdings.renewed(generation, sent, self.now());
                Ok(Polled::Recalls(generation, recalls))
            }
            LeaseResponse::Reset { leader, had_leases } => Ok(Polled::Reset { leader, had_leases }),
            _ => Ok(Polled::Unsupported),
        }
    }

    /// Stops all use of the leases, which must then be returned.
    pub fn invalidate(&self) {
        self.state().holdings.invalidate();
    }

    /// Tells the service that the mount holds no leases, which must be true. Returns whether it can now acquire some.
    /// Its marks are sent again first, as `mark_of` describes them.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn join(&self, leader: u64, mark_of: impl Fn(Ino) -> Mark) -> Result<bool, SessionError> {
        let mut marking = self.marking().await;
        let (generation, sent) = (self.state().holdings.next_generation(), self.now());
        let marks: Vec<Mark> = self.marked().into_iter().map(mark_of).collect();
        let has_joined = (planted_bugs::is(planted_bugs::Bug::MarksNotRepeated)
            || marking.set(&marks).await?)
            && self.ask(generation, LeaseAction::Join { leader }).await? == LeaseResponse::Done;
        if has_joined {
            let holdings = &mut self.state().holdings;
            holdings.joined(generation);
            holdings.renewed(generation, sent, self.now());
            self.changed.notify_waiters();
        }
        Ok(has_joined)
    }

    /// Stops new uses of the leases on these inodes.
    pub fn begin_return(&self, inos: Vec<Ino>) -> Returning<'_> {
        let mut state = self.state();
        inos.iter().for_each(|ino| state.holdings.begin_return(*ino));
        Returning(self, inos)
    }

    /// Waits briefly if a lease on the inode is being returned. Returns `true` if it was being returned and
    /// can now be acquired again.
    pub async fn await_return(&self, ino: Ino) -> bool {
        let (until, mut was_returning) = (Instant::now() + RETURN_WAIT, false);
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if !self.state().holdings.is_returning(ino) {
                return was_returning;
            }
            was_returning = true;
            if tokio::time::timeout_at(until, changed).await.is_err() {
                return false;
            }
        }
    }

    /// Tells the service which leases the mount has downgraded or given up.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn release(&self, generation: u64, returned: &[Downgrade]) -> Result<(), SessionError> {
        for some in returned.chunks(LEASES_PER_MESSAGE) {
            self.ask(generation, LeaseAction::Release(some.to_vec())).await?;
        }
        Ok(())
    }

    /// Requests the lease that the kernel needs to cache pages of a file, and waits for this mount's turn.
    /// The caller must check afterwards whether the mount has the lease, and ask again if not.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn acquire_for_pages(&self, ino: Ino, lease: Lease) -> Result<(), SessionError> {
        // A grant is void if the lease starts being returned while the request is in flight. If two mounts
        // kept asking at once, each request would recall the other mount's void grant forever. So after two
        // attempts, wait for the return to finish.
        for _ in 0..2 {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            let may_ask = {
                let holdings = &self.state().holdings;
                !holdings.remaining(self.now()).is_zero() && !holdings.is_returning(ino)
            };
            if !may_ask || self.acquire(vec![ino], lease, true).await?.0.is_empty() {
                let _ = tokio::time::timeout(REFUSED_PAUSE, changed).await;
                return Ok(());
            }
            if self.state().holdings.lease(ino) >= lease {
                return Ok(());
            }
        }
        let _ = tokio::time::timeout(REFUSED_PAUSE, self.changed.notified()).await;
        Ok(())
    }

    /// Takes a read lease on the locks of a file, or renews its use. The service then recalls it before it answers the lock request
    /// of another session. A leader of release 0.4 refuses it while other sessions have locks on the file.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn watch_locks(&self, ino: Ino) -> Result<(), SessionError> {
        /// A grant is void if a recall overtakes it.
        const ATTEMPTS: u32 = 4;
        let key = namespace::lock_lease(ino);
        for _ in 0..ATTEMPTS {
            self.await_return(key).await;
            let is_expired = self.state().holdings.remaining(self.now()).is_zero();
            if is_expired
                || self.holds(key, Lease::Read)
                || self.acquire(vec![key], Lease::Read, true).await?.0.is_empty()
            {
                break;
            }
        }
        self.state().holdings.touch(key, self.now());
        Ok(())
    }

    /// Fetches the next reads that have updated atimes, and advances `position`.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn atimes_after(&self, position: &mut u64) -> Result<Vec<(Ino, Nanos)>, SessionError> {
        match self.ask(0, LeaseAction::Atimes { after: *position }).await? {
            LeaseResponse::Atimes { reads, position: last } => {
                *position = last;
                Ok(reads)
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Requests a read lease on an ancestor directory of an inode that the mount changes, so that the
    /// ancestor's name need not be checked for each change. Its `parent` is leased too if nothing conflicts.
    /// The mode `close-to-open` takes no other read leases.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn acquire_for_path(&self, ino: Ino, parent: Ino) -> Result<(), SessionError> {
        self.acquire_if_wanted(ino, &[parent], Lease::Read).await.map(drop)
    }

    /// As [`Leases::acquire_if_wanted`], if the mode caches under such a lease.
    pub(crate) async fn acquire_for_cache(
        &self,
        ino: Ino,
        others: &[Ino],
        lease: Lease,
    ) -> Result<Option<Nanos>, SessionError> {
        if lease == Lease::Read {
            let recent = &mut self.state().recent;
            for key in [ino, WHOLE_VOLUME] {
                recent.entry(key).and_modify(|recent| recent.reads = recent.reads.saturating_add(1));
            }
        }
        let is_used = self.caches_reads() || lease == Lease::Write && self.writes_back();
        if is_used { self.acquire_if_wanted(ino, others, lease).await } else { Ok(None) }
    }

    /// Asks for a lease on `ino` and the `others`, unless the mount has it or is unlikely to get it. Returns the service's time if
    /// it asked.
    async fn acquire_if_wanted(
        &self,
        ino: Ino,
        others: &[Ino],
        lease: Lease,
    ) -> Result<Option<Nanos>, SessionError> {
        let inos: Vec<Ino> = {
            let (state, now) = (self.state(), self.now());
            if state.holdings.remaining(now).is_zero() || !state.wants(ino, lease, now) {
                return Ok(None);
            }
            let others = others.iter().copied().filter(|other| state.wants(*other, lease, now));
            std::iter::once(ino).chain(others).take(LEASES_PER_MESSAGE).collect()
        };
        let (_, time) = self.acquire(inos, lease, false).await?;
        let (mut state, now) = (self.state(), self.now());
        if state.holdings.lease(ino) < lease {
            state.recent.entry(ino).or_default().refused = Some((lease, now));
        }
        Ok(Some(time))
    }

    async fn acquire(
        &self,
        inos: Vec<Ino>,
        lease: Lease,
        for_pages: bool,
    ) -> Result<(Vec<Ino>, Nanos), SessionError> {
        let action = match inos[..] {
            [ino] if lease == Lease::Write && namespace::is_lock_lease(ino) => {
                LeaseAction::AcquireOnly { ino }
            }
            // A mount that buffers nothing has no use for the whole volume, whose lease would make all its files wait if it fails.
            [ino] if lease == Lease::Write && !for_pages && !self.writes_back() => {
                LeaseAction::AcquireOnly { ino }
            }
            _ => LeaseAction::Acquire { inos, lease, for_pages },
        };
        let (generation, acquiring) = {
            let holdings = &mut self.state().holdings;
            (
                holdings.generation(),
                Acquiring(self, holdings.begin_acquire(matches!(action, LeaseAction::AcquireOnly { .. }))),
            )
        };
        let LeaseResponse::Granted { inos, serial, time } = self.ask(generation, action).await? else {
            return Ok((Vec::new(), Nanos(i64::MIN)));
        };
        self.state().holdings.end_acquire(acquiring.1, &inos, lease, serial, self.now());
        Ok((inos, time))
    }

    /// Sends a query about an inode, which recalls only the write leases of other mounts.
    pub(crate) async fn read(&self, ino: Ino, query: Query) -> Result<Answer, SessionError> {
        let (may_have_leases, lease) = {
            let state = self.state();
            (state.is_supported || state.has_inherited, state.holdings.lease(ino))
        };
        // Maps are read even under an expired lease, because returning that lease waits for page cache fills,
        // which need the map. All other readers request the attributes first.
        let is_leased = match query {
            Query::Lookup { .. } | Query::LookupMany { .. } | Query::ReadDir { attrs: true, .. } => false,
            Query::Map { .. } => lease >= Lease::Read || self.is_marked(ino),
            _ => lease == Lease::Write,
        };
        if !may_have_leases && lease == Lease::None {
            return self.session.read(query).await;
        }
        match self.ask(0, LeaseAction::Read { query, is_leased }).await? {
            LeaseResponse::Answer(answer) => Ok(answer),
            other => Err(CallError::of_answer(AnswerError::mismatch("a query under a lease", &other)).into()),
        }
    }

    async fn ask(&self, generation: u64, action: LeaseAction) -> Result<LeaseResponse, SessionError> {
        let info = self.session.info();
        self.session
            .lease(LeaseRequest { volume: info.volume, session: info.session, generation, action })
            .await
    }

    /// Whether cached rows of an inode may answer queries.
    pub(crate) fn may_cache(&self, ino: Ino) -> bool {
        let (state, now) = (self.state(), self.now());
        state.holdings.read_since(ino, now).is_some() && !state.is_changing(ino, now)
    }

    /// Whether commands on an inode may be run over its cached rows.
    pub(crate) fn may_predict(&self, ino: Ino) -> bool {
        let (state, now) = (self.state(), self.now());
        state.holdings.write_since(ino, now).is_some() && !state.is_changing(ino, now)
    }

    /// Whether commands on an inode may enter the journal.
    pub(crate) fn may_journal(&self, ino: Ino) -> bool {
        let holdings = &self.state().holdings;
        holdings.lease(ino) == Lease::Write || holdings.marked().contains(&ino)
    }

    pub(crate) fn note_journaled(&self, changed: &[Ino], created: Option<Ino>) {
        let (holdings, now) = (&mut self.state().holdings, self.now());
        changed.iter().for_each(|ino| holdings.touch(*ino, now));
        created.into_iter().for_each(|ino| holdings.created(ino, now));
    }

    pub(crate) fn was_changed_lately(&self, ino: Ino) -> bool {
        self.state().recent.get(&ino).is_some_and(|recent| recent.changed.is_some())
    }

    pub(crate) fn lower(&self, ino: Ino, keeps: Lease) {
        self.state().holdings.lower(ino, keeps, self.now());
    }
}
