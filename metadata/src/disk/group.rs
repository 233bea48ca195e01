//! The disks of a group of replicas. Every command waits for the leader's own log, so a leader with a bad disk hands over.
//!
//! A long write does not block Raft's thread. If it hangs, the heartbeats go on, and only this transfer ends the leadership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use meta_raft::{LsmRows, Member, Partition, Peers};
use parking_lot::Mutex;
use status::metadata_disk::{MetadataDisk, MetadataDiskState};

use super::{Disk, STALLED_MS};
use crate::space::Watch;

/// Asks a replica about its disk (docs/FORMATS/replica-protocol.md). It is no Raft message, because Raft's thread may be blocked.
pub(crate) const QUESTION: &[u8] = b"HFDISK";

const INTERVAL: Duration = Duration::from_millis(500);

/// How long a replica may take to answer the question, or a heartbeat.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// A disk is slow beside another if its latency is this many times as high, and at least this many microseconds.
const SLOWER: u64 = 4;
const SLOW_MICROSECONDS: u64 = 20_000;

/// A replica whose write has waited for this many milliseconds is no successor: its disk may hang too.
const WAITING_MS_MAX: u64 = 500;

/// A replica that lacks more entries than this would delay a transfer of leadership.
const BEHIND_MAX: u64 = 1_000;

/// The pause after a transfer. One that fails costs an election.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(10);

/// What one replica knows about the disks of its group.
pub(crate) struct Disks {
    pub(crate) own: Arc<Disk>,
    /// The last answers of the others, by their IDs; it asks only while it leads, or hears no leader.
    others: Mutex<BTreeMap<u64, MetadataDisk>>,
    /// The addresses of the replicas that stretch mode lets lead; `None` while it is off.
    allowed: Mutex<Option<Vec<String>>>,
}

/// A voter that answers and is up to date.
struct Candidate {
    id: u64,
    /// Release 0.3 does not report it.
    disk: Option<MetadataDisk>,
    /// Whether the rules about space, zones and moves would let it keep the leadership.
    may_stay: bool,
}

impl Disks {
    pub(crate) fn new(own: Arc<Disk>) -> Disks {
        Disks { own, others: Mutex::default(), allowed: Mutex::default() }
    }

    /// The response to [`QUESTION`].
    pub(crate) fn answer(&self) -> Vec<u8> {
        [QUESTION, &serde_json::to_vec(&self.own.report()).expect("a report serializes to JSON")].concat()
    }

    pub(crate) fn allow_successors(&self, addresses: Option<Vec<String>>) {
        *self.allowed.lock() = addresses;
    }

    /// The known disks by the IDs of their replicas, compared with each other. `own` is the ID of this replica.
    pub(crate) fn all(&self, own: u64) -> BTreeMap<u64, MetadataDisk> {
        let mut all = self.others.lock().clone();
        all.insert(own, self.own.report());
        let measured = all.values().filter(|disk| disk.latency_microseconds.is_some() && !disk.is_hung());
        if let Some(fastest) = measured.min_by_key(|disk| disk.latency_microseconds).cloned() {
            let slow = all.values_mut().filter(|disk| !disk.is_hung() && is_much_slower(disk, &fastest));
            slow.for_each(|disk| disk.state = MetadataDiskState::Slow);
        }
        all
    }

    /// Whether another replica's disk keeps it from taking over now.
    pub(crate) fn is_stalled(&self, id: u64) -> bool {
        self.others.lock().get(&id).is_some_and(|disk| disk.waiting_ms >= STALLED_MS)
    }

    /// Runs on Raft's thread until the partition stops.
    pub(crate) async fn run(
        self: Arc<Disks>,
        partition: Partition<LsmRows>,
        peers: Arc<dyn Peers>,
        space: Arc<Watch>,
    ) {
        let mut hand_over_at = Instant::now();
        while partition.stopped().is_none() {
            meta_raft::sleep_aligned(INTERVAL).await;
            let leads = partition.standing().borrow().leads.is_some();
            if !leads && partition.standing().borrow().leader.is_some() {
                self.others.lock().clear();
                continue;
            }
            let members = partition.replicas().1;
            let others = members.iter().filter(|member| member.id != partition.id());
            let answers = join_all(others.map(|member| ask(peers.as_ref(), member))).await;
            *self.others.lock() = answers.into_iter().flatten().collect();
            let own = self.own.report();
            let successors = successors(&own, &self.candidates(&partition, &space));
            // A leader whose disk hangs may be unable to apply the entries that it needs before it can serve.
            if partition.is_elected() && !successors.is_empty() && Instant::now() >= hand_over_at {
                let MetadataDisk { path, device, latency_microseconds, waiting_ms, .. } = own;
                tracing::warn!(
                    path,
                    device,
                    latency_microseconds,
                    waiting_ms,
                    "the metadata disk is slow or hangs; transferring leadership"
                );
                if waiting_ms < STALLED_MS {
                    self.own.begin_probation();
                }
                partition.hand_over_to(&successors).await;
                hand_over_at = Instant::now() + HAND_OVER_PAUSE;
            }
        }
    }

    fn candidates(&self, partition: &Partition<LsmRows>, space: &Watch) -> Vec<Candidate> {
        let (members, mut disks) = (partition.replicas().1, self.all(partition.id()));
        let (newest, allowed) = (members.iter().filter_map(|one| one.has).max(), self.allowed.lock().clone());
        let leaving = partition.leaving_members();
        let is_able = |one: &&Member| {
            one.votes
                && one.silent.is_some_and(|silent| silent <= ANSWERS_WITHIN)
                && one.has.map(|has| has + BEHIND_MAX) >= newest
        };
        let candidate = |one: &Member| Candidate {
            id: one.id,
            disk: disks.remove(&one.id),
            may_stay: space.space_of(one.id) >= Some(space.space())
                && !leaving.contains(&one.id)
                && allowed.as_ref().is_none_or(|allowed| allowed.contains(&one.address)),
        };
        members.iter().filter(is_able).map(candidate).collect()
    }
}

async fn ask(peers: &dyn Peers, member: &Member) -> Option<(u64, MetadataDisk)> {
    // Dropping either wait loses nothing.
    let answer = tokio::select! {
        biased;
        answer = peers.call(&member.address, QUESTION.to_vec()) => answer.ok()?,
        () = meta_raft::sleep(ANSWERS_WITHIN) => return None,
    };
    Some((member.id, serde_json::from_slice(answer.strip_prefix(QUESTION)?).ok()?))
}

fn is_much_slower(disk: &MetadataDisk, other: &MetadataDisk) -> bool {
    let both = disk.latency_microseconds.zip(other.latency_microseconds);
    both.is_some_and(|(own, other)| own >= SLOW_MICROSECONDS && own / SLOWER >= other)
}

/// The replicas that should lead instead of the one with the disk `own`.
fn successors(own: &MetadataDisk, candidates: &[Candidate]) -> Vec<u64> {
    let those = |is: &dyn Fn(&Candidate) -> bool| -> Vec<u64> {
        let writes = |one: &Candidate| one.disk.as_ref().is_none_or(|disk| disk.waiting_ms < WAITING_MS_MAX);
        candidates.iter().filter(|one| writes(one) && is(one)).map(|one| one.id).collect()
    };
    if own.waiting_ms < STALLED_MS {
        let is_better = |disk: &MetadataDisk| !disk.on_probation && is_much_slower(own, disk);
        return those(&|one| one.may_stay && one.disk.as_ref().is_some_and(is_better));
    }
    let good = those(&|one| one.may_stay && !one.disk.as_ref().is_some_and(MetadataDisk::is_avoided));
    if good.is_empty() { those(&|_| true) } else { good }
}

#[cfg(test)]
mod tests {
    use super::{Candidate, MetadataDisk, successors};

    /// Each word is a latency in milliseconds, and the first is the leader's. With `!` the disk hangs, with `?` it is on probation, and
    /// with `-` its replica could not stay the leader. `old` reports no disk.
    fn decide(disks: &str) -> Vec<u64> {
        let candidate = |(id, word): (u64, &str)| Candidate {
            id,
            disk: word.trim_end_matches(['!', '?', '-']).parse().ok().map(|ms: u64| MetadataDisk {
                latency_microseconds: Some(ms * 1_000),
                waiting_ms: if word.ends_with('!') { 3_000 } else { 0 },
                on_probation: word.ends_with('?'),
                ..MetadataDisk::default()
            }),
            may_stay: !word.ends_with('-'),
        };
        let all: Vec<Candidate> = (0..).zip(disks.split(' ')).map(candidate).collect();
        successors(all[0].disk.as_ref().expect("a latency"), &all[1..])
    }

    #[test]
    fn a_slow_leader_hands_over_only_for_a_large_and_lasting_gain() {
        assert_eq!(decide("50 1 2"), [1, 2]);
        assert_eq!(decide("50 30 2"), [2]);
        for disks in ["50", "90 50 70", "10 1 1", "1 50 50", "50 1? 1-", "50 1! old"] {
            assert!(decide(disks).is_empty(), "{disks}");
        }
    }

    #[test]
    fn a_hung_leader_hands_over_to_any_replica_that_writes() {
        assert_eq!(decide("1! 1? 1- 5 old"), [3, 4]);
        assert_eq!(decide("1! 90? 1- 1!"), [1, 2]);
        assert!(decide("1! 1! 1!").is_empty());
    }
}
