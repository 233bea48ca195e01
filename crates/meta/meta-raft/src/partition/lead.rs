//! The leader lease, which lets a leader serve linearizable reads without contacting a quorum.
//!
//! A leader that is cut off from its group does not know that it has been replaced, and could serve stale reads. To
//! prevent this, a voter that hears from its leader promises not to vote for another replica for `LEASE`. No new
//! leader can be elected while a quorum keeps that promise.
//!
//! The leader counts its lease from the last heartbeat that a quorum acknowledged. It relies only on the shorter
//! `RELIED_ON`, to allow for clock drift. Once that has passed, each read must be confirmed by a quorum.
//!
//! # Cases that need care
//!
//! - A new leader serves only after it has applied an entry of its own term. Only then do its rows contain all
//!   commands that earlier leaders acknowledged.
//! - A restarted replica has forgotten its promise. It neither votes nor campaigns for `LEASE` after its start
//!   (`answers.rs`, `open.rs`).
//! - A leadership transfer lets voters ignore the promise. So the leader gives up its lease for the rest of the term
//!   before it sends the request.
//! - The only voter of a group needs no acknowledgements, and its lease does not expire. This exception is suspended
//!   during a membership change, which may add voters.
//! - A leader without a quorum for `ALONE_MAX` stops reporting itself as the leader, so that clients try other
//!   replicas.
//! - A hung disk can block the thread that keeps this state. Another thread then withdraws it after the same time.
//! - If nobody else was elected meanwhile, such a leader serves again in the same term. Its users have started anew by
//!   then, and nothing that they began earlier may change the rows behind their backs. Commands therefore name a
//!   [`Tenure`]. Those of an earlier one are refused, and the next begins only when those in the log are applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft_rt::{AsyncRuntime, Select3, WatchReceiver};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::members::Members;
use crate::raft_types::{Types, members_of};
use crate::runtime::{Rt, now};
use crate::stop::Stop;

/// After hearing from its leader, a voter does not vote for another replica for this long.
pub(crate) const LEASE: Duration = Duration::from_millis(800);

/// The part of the lease that a leader relies on. The rest allows for clock drift between machines.
const RELIED_ON: Duration = Duration::from_millis(600);

const _: () = assert!(RELIED_ON.as_millis() < LEASE.as_millis(), "the leader's lease must end first");

/// A leader that has not reached a quorum for this long stops serving, so that clients look for another leader.
const ALONE_MAX: Duration = Duration::from_millis(1500);

/// For this long after hearing from its group, a replica has no timeout to watch.
pub(super) const CALM: Duration = Duration::from_millis(375);

const _: () =
    assert!(CALM.as_millis() < LEASE.as_millis() / 2, "the shortest election timeout must end later");

/// How often the lease is checked after that.
const LOOK: Duration = Duration::from_millis(20);

/// The metrics of openraft: term, leader, membership and replication.
pub(crate) type MetricsReceiver = openraft::alias::WatchReceiverOf<Types, RaftMetrics<Types>>;

/// An unbroken period in which a replica serves as the leader. A term can have several, and none ever resumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tenure {
    /// The Raft term.
    pub term: u64,
    /// The number of earlier tenures in that term.
    number: u64,
}

/// What one replica knows about the leader of its group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeaderInfo {
    /// The current tenure, if this replica is the leader and its rows contain all commands of earlier ones.
    pub leads: Option<Tenure>,
    /// The address of the leader, if another replica leads and was heard within the lease time. A silent leader is
    /// not named, because clients would wait for it.
    pub leader: Option<String>,
}

#[derive(Default)]
struct Lease {
    /// The current tenure, or the last one.
    tenure: Option<Tenure>,
    until: Duration,
    /// The log entries of that tenure that are neither applied nor discarded yet.
    in_flight: usize,
    /// The term in which this replica has transferred leadership.
    given_up: Option<u64>,
    /// Membership changes that are under way.
    changes: u32,
    /// When this replica last heard from another replica as its leader.
    heard: Option<Duration>,
}

impl Lease {
    /// Begins a tenure, unless entries of an earlier one in the same term are still in flight. In a later term, the
    /// leader's first entry has settled them.
    fn begin_tenure(&mut self, term: u64) -> Option<Tenure> {
        let number = match self.tenure.filter(|last| last.term == term) {
            Some(_) if self.in_flight > 0 => return None,
            Some(last) => last.number + 1,
            None => 0,
        };
        (self.tenure, self.in_flight) = (Some(Tenure { term, number }), 0);
        self.tenure
    }
}

/// The lease and leadership state of one replica.
pub(crate) struct Leadership {
    id: u64,
    lease: Mutex<Lease>,
    standing: watch::Sender<LeaderInfo>,
    /// The time in milliseconds at which `standing` is outdated, unless it is updated. That of a sole voter never is.
    outdated_at: AtomicU64,
}

impl Leadership {
    pub(crate) fn new(id: u64) -> Arc<Leadership> {
        Arc::new(Leadership {
            id,
            lease: Mutex::default(),
            standing: watch::Sender::default(),
            outdated_at: u64::MAX.into(),
        })
    }

    /// Creates the state of a standalone replica, whose lease never expires.
    pub(crate) fn alone(id: u64) -> Arc<Leadership> {
        let leads = Leadership::new(id);
        let tenure = Some(Tenure::default());
        *leads.lock() = Lease { tenure, until: Duration::MAX, ..Lease::default() };
        leads.standing.send_replace(LeaderInfo { leads: tenure, leader: None });
        leads
    }

    fn lock(&self) -> MutexGuard<'_, Lease> {
        self.lease.lock()
    }

    pub(crate) fn standing(&self) -> watch::Receiver<LeaderInfo> {
        self.standing.subscribe()
    }

    /// Whether the lease of `tenure` is valid, which proves that no other replica has become the leader since. If not,
    /// a read must be confirmed by a quorum.
    pub(crate) fn is_certain(&self, tenure: Tenure) -> bool {
        let lease = self.lock();
        lease.tenure == Some(tenure) && now() < lease.until
    }

    /// Whether `tenure` has not ended, as far as this replica knows.
    pub(super) fn is_current(&self, tenure: Tenure) -> bool {
        self.standing.borrow().leads == Some(tenure)
    }

    /// Admits a log entry, unless its tenure has ended. Call it on Raft's thread, where tenures begin.
    pub(super) fn admit(self: &Arc<Self>, tenure: Tenure) -> Option<InFlight> {
        self.is_current(tenure).then(|| {
            self.lock().in_flight += 1;
            InFlight(Arc::clone(self), tenure)
        })
    }

    /// Whether Raft's thread has not run for so long that the others may have elected a leader.
    pub(crate) fn is_blocked(&self) -> bool {
        now().as_millis() as u64 >= self.outdated_at.load(Ordering::Relaxed)
    }

    /// Withdraws what is known about the leader, if Raft's thread is blocked.
    pub(crate) fn withdraw_if_blocked(&self) {
        // Checked under the channel's lock, so that it cannot undo a newer update.
        self.standing.send_if_modified(|standing| self.is_blocked() && std::mem::take(standing) != *standing);
    }

    /// Records that a message from the current leader has just arrived.
    pub(crate) fn heard(&self) {
        self.lock().heard = Some(now());
    }

    /// When this replica last heard from another replica as its leader.
    pub(super) fn last_heard(&self) -> Option<Duration> {
        self.lock().heard
    }

    /// Whether nothing but a message can change the standing within [`CALM`].
    fn is_calm(&self) -> bool {
        let lease = self.lock();
        now() < lease.until || lease.heard.is_some_and(|heard| now() < heard + CALM)
    }

    /// Gives up the lease for the rest of `term`, so that another replica may become the leader.
    pub(crate) fn give_up(&self, term: u64) {
        let mut lease = self.lock();
        (lease.given_up, lease.until) = (Some(term), Duration::ZERO);
        drop(lease);
        self.standing.send_modify(|standing| standing.leads = None);
    }

    /// Marks the start of a membership change and ends the current lease, because a sole voter may soon be one of
    /// several.
    pub(crate) fn begin_change(self: &Arc<Self>) -> Changing {
        let mut lease = self.lock();
        lease.changes += 1;
        lease.until = Duration::ZERO;
        drop(lease);
        Changing(Arc::clone(self))
    }

    /// Whether a membership change is under way.
    pub(super) fn is_changing(&self) -> bool {
        self.lock().changes > 0
    }

    fn update(&self, told: &RaftMetrics<Types>) {
        // Under the channel's lock, so that a tenure which another thread withdraws stays ended.
        self.standing.send_if_modified(|standing| {
            let next = self.renew(told, standing.leads);
            std::mem::replace(standing, next) != *standing
        });
    }

    /// Updates the lease, and returns the standing. `current` is the tenure until now.
    fn renew(&self, told: &RaftMetrics<Types>, current: Option<Tenure>) -> LeaderInfo {
        let membership = told.membership_config.membership();
        let is_leader = told.state.is_leader() && told.current_leader == Some(self.id);
        let has_caught_up =
            told.last_applied.is_some_and(|last| last.committed_leader_id().term == told.current_term);
        let mut lease = self.lock();
        let votes_alone = membership.voter_ids().eq([self.id]);
        let heard = match told.last_quorum_acked {
            _ if votes_alone && lease.changes == 0 => Some(Duration::MAX),
            Some(at) => Some(at.since_start()),
            None => None,
        };
        let is_given_up = lease.given_up == Some(told.current_term);
        let is_heard = match heard {
            Some(heard) => now() < heard.saturating_add(ALONE_MAX),
            // A sole voter keeps serving while others join, even before any acknowledgement.
            None => votes_alone,
        };
        let may_lead = is_leader && has_caught_up && !is_given_up && is_heard;
        let current = current.filter(|tenure| tenure.term == told.current_term);
        let leads = if may_lead { current.or_else(|| lease.begin_tenure(told.current_term)) } else { None };
        let relied_on = if planted_bugs::is(planted_bugs::Bug::LongLease) { LEASE * 10 } else { RELIED_ON };
        lease.until = match heard {
            Some(heard) if leads.is_some() => heard.saturating_add(relied_on),
            _ => Duration::ZERO,
        };
        let is_leased = lease.heard.is_some_and(|heard| now() < heard + LEASE);
        drop(lease);
        let leader = told.current_leader.filter(|leader| *leader != self.id && is_leased);
        let outdated_at = if votes_alone { u64::MAX } else { (now() + ALONE_MAX).as_millis() as u64 };
        self.outdated_at.store(outdated_at, Ordering::Relaxed);
        LeaderInfo { leads, leader: leader.and_then(|leader| membership.get_node(&leader)).cloned() }
    }
}

/// A guard that counts a log entry as in flight in its tenure.
pub(super) struct InFlight(Arc<Leadership>, Tenure);

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut lease = self.0.lock();
        if lease.tenure == Some(self.1) {
            lease.in_flight -= 1;
        }
    }
}

/// A guard that marks a membership change as in progress. While it exists, the voters may change at any moment.
pub(crate) struct Changing(Arc<Leadership>);

impl Drop for Changing {
    fn drop(&mut self) {
        self.0.lock().changes -= 1;
    }
}

/// Keeps the lease up to date from openraft's metrics, until openraft or the partition stops.
pub(super) async fn follow(mut told: MetricsReceiver, leads: Arc<Leadership>, stop: Stop) {
    while stop.stopped().is_none() {
        leads.update(&told.borrow_watched());
        let pause = Rt::sleep(if leads.is_calm() { CALM } else { LOOK });
        if let Select3::First(Err(_)) = Rt::select3(told.changed(), stop.wait(), pause).await {
            break;
        }
    }
    leads.give_up(u64::MAX);
}

/// Extracts the group's membership from openraft's metrics.
pub(super) fn members(told: &RaftMetrics<Types>) -> Members {
    let stored = &told.membership_config;
    members_of(stored.membership(), stored.log_id().map(Into::into))
}
