//! Leadership and the leader's lease, within which its reads are linearizable without asking a quorum.
//!
//! A leader that is cut off does not know that another one has taken its place. So what it reads counts only within
//! its lease: for that long after a quorum has last heard of it, no replica of that quorum votes for another one.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft_rt::{AsyncRuntime, Select2, WatchReceiver};
use tokio::sync::watch;

use crate::members::Members;
use crate::raft_types::{Types, members_of};
use crate::runtime::{Rt, now};
use crate::stop::Stop;

/// The lease that a voter grants: for so long after it has heard of its leader it votes for no other replica.
pub(crate) const LEASE: Duration = Duration::from_millis(800);

/// The part of the lease that a leader relies on: clocks of machines run differently fast.
const RELIED_ON: Duration = Duration::from_millis(600);

/// A leader that no quorum has heard for so long steps down, so that clients look for another one.
const ALONE_MAX: Duration = Duration::from_millis(1500);

/// How often the lease is checked.
const LOOK: Duration = Duration::from_millis(50);

/// The metrics of openraft: term, leader, membership and replication.
pub(crate) type MetricsReceiver = openraft::alias::WatchReceiverOf<Types, RaftMetrics<Types>>;

/// The leader of a group, as one of its replicas knows it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// The term in which this replica leads: all that was answered before is in its rows.
    pub leads: Option<u64>,
    /// Where the leader is reached, if it is another one and its lease holds: clients that a silent one was named to would wait
    /// for it.
    pub leader: Option<String>,
}

#[derive(Default)]
struct Lease {
    term: u64,
    until: Duration,
    /// The term in which this replica has transferred leadership.
    given_up: Option<u64>,
    /// Membership changes that are under way.
    changes: u32,
    /// When another leader was heard last.
    heard: Option<Duration>,
}

/// What a replica knows of its leadership.
pub(crate) struct Leadership {
    id: u64,
    lease: Mutex<Lease>,
    standing: watch::Sender<Standing>,
}

impl Leadership {
    pub(crate) fn new(id: u64) -> Arc<Leadership> {
        Arc::new(Leadership { id, lease: Mutex::default(), standing: watch::Sender::default() })
    }

    /// For a replica that never has others: its lease does not end.
    pub(crate) fn alone(id: u64) -> Arc<Leadership> {
        let leads = Leadership::new(id);
        leads.lock().until = Duration::MAX;
        leads.standing.send_replace(Standing { leads: Some(0), leader: None });
        leads
    }

    fn lock(&self) -> MutexGuard<'_, Lease> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    /// Whether the lease of `term` holds: no other replica can have led since this one began to. If not, a quorum has
    /// to be asked.
    pub(crate) fn is_certain(&self, term: u64) -> bool {
        let lease = self.lock();
        lease.term == term && now() < lease.until
    }

    /// Notes that the leader that this replica follows was heard just now.
    pub(crate) fn heard(&self) {
        self.lock().heard = Some(now());
    }

    /// Gives the lease up: from now on others may lead.
    pub(crate) fn give_up(&self, term: u64) {
        let mut lease = self.lock();
        (lease.given_up, lease.until) = (Some(term), Duration::ZERO);
        drop(lease);
        self.standing.send_modify(|standing| standing.leads = None);
    }

    /// Begins a membership change, and ends the lease: the only voter may soon be one of several.
    pub(crate) fn begin_change(self: &Arc<Self>) -> Changing {
        let mut lease = self.lock();
        lease.changes += 1;
        lease.until = Duration::ZERO;
        drop(lease);
        Changing(Arc::clone(self))
    }

    fn update(&self, told: &RaftMetrics<Types>) {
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
            // While others join.
            None => votes_alone,
        };
        let leads = is_leader && has_caught_up && !is_given_up && is_heard;
        lease.term = told.current_term;
        let relied_on = if planted_bugs::is(planted_bugs::Bug::LongLease) { LEASE * 10 } else { RELIED_ON };
        lease.until = match heard {
            Some(heard) if leads => heard.saturating_add(relied_on),
            _ => Duration::ZERO,
        };
        let is_leased = lease.heard.is_some_and(|heard| now() < heard + LEASE);
        drop(lease);
        let leader = told.current_leader.filter(|leader| *leader != self.id && is_leased);
        let standing = Standing {
            leads: leads.then_some(told.current_term),
            leader: leader.and_then(|leader| membership.get_node(&leader)).cloned(),
        };
        self.standing.send_if_modified(|now| {
            let is_new = *now != standing;
            *now = standing;
            is_new
        });
    }
}

/// While it lives the voters may change at any moment.
pub(crate) struct Changing(Arc<Leadership>);

impl Drop for Changing {
    fn drop(&mut self) {
        self.0.lock().changes -= 1;
    }
}

/// Updates the lease by openraft's metrics until openraft stops.
pub(super) async fn follow(mut told: MetricsReceiver, leads: Arc<Leadership>, stop: Stop) {
    while stop.stopped().is_none() {
        leads.update(&told.borrow_watched());
        if let Select2::First(Err(_)) = Rt::select2(told.changed(), Rt::sleep(LOOK)).await {
            break;
        }
    }
    leads.give_up(u64::MAX);
}

/// The members of a group, by openraft's metrics.
pub(super) fn members(told: &RaftMetrics<Types>) -> Members {
    let stored = &told.membership_config;
    members_of(stored.membership(), stored.log_id().map(Into::into))
}
