//! Which replicas stay behind the leader, and whether they gain on it.
//!
//! A number of entries says little: a thousand are a second of one load, and an hour of another. So a replica counts as behind
//! while it needs more than [`BEHIND_AFTER`] to get the entries that the leader has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meta_raft::{LsmRows, Member, Partition, PeerFuture, Peers};
use parking_lot::Mutex;
use status::lag::{LagState, ReplicaLag};

const INTERVAL: Duration = Duration::from_secs(1);

const BEHIND_AFTER: Duration = Duration::from_secs(10);

/// A replica is catching up if its lag has reached a new minimum within this time.
const GAINS_WITHIN: Duration = Duration::from_secs(60);

/// A transfer is over if no part has followed the last one for this long.
const PARTS_WITHIN: Duration = Duration::from_secs(10);

/// A replica that is silent for longer has stopped. A shorter silence excuses nothing, because a slow replica has many.
const ABSENT_AFTER: Duration = Duration::from_secs(10);

/// What one replica knows about the lags in its group.
#[derive(Default)]
pub(crate) struct Lags(Mutex<State>);

#[derive(Default)]
struct State {
    /// The other members by their IDs, while this replica leads.
    followers: BTreeMap<u64, Follower>,
    /// The running transfer to each address. A part in flight holds a reference to it.
    sent: BTreeMap<String, Arc<Transfer>>,
    /// When this replica last received a part of a transfer.
    received: Option<Instant>,
}

struct Transfer {
    id: u64,
    /// When a part was last answered.
    answered: Instant,
}

/// The history of one member.
struct Follower {
    /// The leader's last index at some time, which the member has not reached yet.
    target: (u64, Instant),
    /// When the leader had the first entry that came late; `None` while the member is current.
    since: Option<Instant>,
    /// The smallest lag since the last transfer or absence, and when it was reached.
    least: (u64, Instant),
    /// The transfer that was seen last, and how many were seen since the member was current.
    transfers: (Option<u64>, u32),
    is_receiving: bool,
    is_absent: bool,
}

impl Follower {
    fn new(newest: u64, now: Instant) -> Follower {
        let (target, least) = ((newest, now), (u64::MAX, now));
        Follower { target, since: None, least, transfers: (None, 0), is_receiving: false, is_absent: false }
    }

    /// `newest` is the leader's last index, and `transfer` the one that is being sent to the member.
    fn observe(&mut self, member: &Member, newest: u64, transfer: Option<u64>, now: Instant) {
        let (index, set_at) = self.target;
        let is_late = now - set_at > BEHIND_AFTER;
        if member.has >= Some(index) {
            if !is_late || member.has >= Some(newest) {
                *self = Follower::new(newest, now);
                return;
            }
            self.target = (newest, now);
        }
        if is_late {
            self.since.get_or_insert(set_at);
        }
        if transfer.is_some() && transfer != self.transfers.0 {
            self.transfers = (transfer, self.transfers.1.saturating_add(1));
        }
        self.is_receiving = transfer.is_some();
        self.is_absent = member.silent > Some(ABSENT_AFTER);
        let behind = newest.saturating_sub(member.has.unwrap_or(0));
        if behind < self.least.0 || self.is_receiving || self.is_absent {
            self.least = (behind, now);
        }
    }

    fn lag(&self, now: Instant) -> Option<ReplicaLag> {
        let state = match now - self.least.1 > GAINS_WITHIN {
            _ if self.is_receiving => LagState::Receiving,
            true => LagState::Stalled,
            false => LagState::CatchingUp,
        };
        let since = self.since.or(self.is_receiving.then_some(self.target.1)).filter(|_| !self.is_absent)?;
        Some(ReplicaLag { state, seconds: (now - since).as_secs(), transfers: self.transfers.1 })
    }
}

impl Lags {
    /// The lag of a member, if this replica leads and that one runs but is behind.
    pub(crate) fn of(&self, id: u64) -> Option<ReplicaLag> {
        self.0.lock().followers.get(&id)?.lag(Instant::now())
    }

    /// Notes a request from another replica.
    pub(crate) fn note_received(&self, request: &[u8]) {
        if meta_raft::transfer_of(request).is_some() {
            self.0.lock().received = Some(Instant::now());
        }
    }

    /// Whether this replica is receiving all rows.
    pub(crate) fn is_receiving(&self) -> bool {
        self.0.lock().received.is_some_and(|at| at.elapsed() < PARTS_WITHIN)
    }

    /// The same transport, which also notes the transfers that this replica sends.
    pub(crate) fn watching(self: &Arc<Lags>, peers: Arc<dyn Peers>) -> Arc<dyn Peers> {
        Arc::new(WatchedPeers { peers, lags: Arc::clone(self) })
    }

    /// Runs on Raft's thread until the partition stops.
    pub(crate) async fn run(self: Arc<Lags>, partition: Partition<LsmRows>) {
        while partition.stopped().is_none() {
            meta_raft::sleep_aligned(INTERVAL).await;
            let leads = partition.standing().borrow().leads.is_some();
            let members = if leads { partition.replicas().1 } else { Vec::new() };
            self.observe(&members, Instant::now());
        }
    }

    fn observe(&self, members: &[Member], now: Instant) {
        let State { followers, sent, .. } = &mut *self.0.lock();
        let newest = members.iter().filter_map(|member| member.has).max().unwrap_or(0);
        // The last part is answered only when all rows are durable, which can take minutes.
        sent.retain(|_, transfer| Arc::strong_count(transfer) > 1 || now - transfer.answered < PARTS_WITHIN);
        followers.retain(|id, _| members.iter().any(|member| member.id == *id && !member.leads));
        for member in members.iter().filter(|member| !member.leads) {
            let transfer = sent.get(&member.address).map(|transfer| transfer.id);
            let follower = followers.entry(member.id).or_insert_with(|| Follower::new(newest, now));
            follower.observe(member, newest, transfer, now);
        }
    }
}

struct WatchedPeers {
    peers: Arc<dyn Peers>,
    lags: Arc<Lags>,
}

impl Peers for WatchedPeers {
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture {
        let Some(id) = meta_raft::transfer_of(&request) else { return self.peers.call(address, request) };
        let (lags, address) = (Arc::clone(&self.lags), address.to_owned());
        let answer = self.peers.call(&address, request);
        let running = lags.0.lock().sent.get(&address).filter(|transfer| transfer.id == id).cloned();
        Box::pin(async move {
            let answer = answer.await?;
            // A transfer counts from its first answer, because the leader also tries to reach replicas that are away.
            lags.0.lock().sent.insert(address, Arc::new(Transfer { id, answered: Instant::now() }));
            drop(running);
            Ok(answer)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use meta_raft::Member;
    use status::lag::LagState::{self, CatchingUp, Receiving, Stalled};

    use super::{Lags, Transfer};

    /// For each second, `at` gives the leader's last index, the follower's, and the transfer to it. Returns the follower's state
    /// at the end, and whether it is stuck.
    fn after(seconds: u64, at: impl Fn(u64) -> (u64, Option<u64>, Option<u64>)) -> Option<(LagState, bool)> {
        let (lags, began) = (Lags::default(), Instant::now());
        let member = |id: u64, has| Member {
            id,
            address: id.to_string(),
            votes: true,
            leads: id == 1,
            has,
            // It is slow enough to miss heartbeats.
            silent: Some(Duration::from_secs(4)),
        };
        for second in 0..=seconds {
            let ((newest, has, transfer), now) = (at(second), began + Duration::from_secs(second));
            lags.0
                .lock()
                .sent
                .extend(transfer.map(|id| ("2".to_owned(), Arc::new(Transfer { id, answered: now }))));
            lags.observe(&[member(1, Some(newest)), member(2, has)], now);
        }
        let lag = lags.0.lock().followers[&2].lag(began + Duration::from_secs(seconds));
        lag.map(|lag| (lag.state, lag.is_stuck()))
    }

    #[test]
    fn a_replica_is_behind_by_time_and_not_by_entries() {
        assert_eq!(after(600, |second| (5_000 * (second + 2), Some(5_000 * second), None)), None);
        assert_eq!(after(9, |_| (7, Some(5), None)), None);
        assert_eq!(after(90, |_| (7, Some(5), None)), Some((Stalled, false)));
        assert_eq!(after(120, |_| (7, Some(5), None)), Some((Stalled, true)));
    }

    #[test]
    fn a_replica_is_stuck_only_if_it_does_not_gain() {
        let with_rate = |rate: u64, seconds| {
            after(seconds, |second| {
                let newest = 100_000 + 100 * second;
                (newest, Some((rate * second).min(newest - 50)), None)
            })
        };
        assert_eq!(with_rate(120, 3_600), Some((CatchingUp, false)));
        assert_eq!(with_rate(120, 5_100), None);
        assert_eq!(with_rate(90, 3_600), Some((Stalled, true)));
    }

    #[test]
    fn one_long_transfer_is_progress_but_repeated_ones_are_not() {
        assert_eq!(after(3_600, |second| (100 * second, None, Some(1))), Some((Receiving, false)));
        let then_the_log = |second: u64| match second.checked_sub(3_600) {
            None => (100 * second, None, Some(1)),
            Some(since) => (100 * second, Some(1 + 200 * since), None),
        };
        assert_eq!(after(4_000, then_the_log), Some((CatchingUp, false)));
        let repeated = |second: u64| (9_000 + 100 * second, Some(second / 30 * 3_000), Some(second / 30));
        assert_eq!(after(70, repeated), Some((Receiving, true)));
    }
}
