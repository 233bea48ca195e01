//! Pipelined replication over links with a delay. All times are simulated.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use namespace::Reply;
use openraft_rt::AsyncRuntime;
use test_support::settings::by_tier;

use super::{ADDRESSES, Machine, Wire, count, lazy, leader, put, simulate, until, write};
use crate::message::{Request, Response};
use crate::network::{PeerFuture, Peers};
use crate::partition::Partition;
use crate::runtime::{Rt, draw, now};
use crate::sim_rows::SimRows;

const ROUND_TRIP: Duration = Duration::from_millis(40);

/// Links on which a request takes half a round trip and up to `jitter_us` more.
#[derive(Clone, Default)]
struct Far {
    wire: Wire,
    jitter_us: Arc<AtomicU64>,
    /// The entries that were sent, and the conflicts that were answered.
    entries: Arc<AtomicU64>,
    conflicts: Arc<AtomicU64>,
    /// The appends without entries, including heartbeats.
    empty: Arc<AtomicU64>,
}

impl Peers for Far {
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture {
        if let Ok((_, Request::Append { entries, .. })) = Request::from_bytes(&request) {
            self.entries.fetch_add(entries.len() as u64, Ordering::Relaxed);
            self.empty.fetch_add(entries.is_empty().into(), Ordering::Relaxed);
        }
        let (far, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let jitter = Duration::from_micros(draw() % (1 + far.jitter_us.load(Ordering::Relaxed)));
            Rt::sleep(ROUND_TRIP / 2 + jitter).await;
            let answer = far.wire.call(&address, request).await?;
            let is_conflict = matches!(Response::from_bytes(&answer), Ok((_, Response::Conflict)));
            far.conflicts.fetch_add(u64::from(is_conflict), Ordering::Relaxed);
            Rt::sleep(ROUND_TRIP / 2).await;
            Ok(answer)
        })
    }
}

/// What a series of commands has cost.
#[derive(PartialEq, Debug)]
struct Cost {
    /// The whole round trips of each command.
    trips: Vec<u128>,
    entries_sent: u64,
    conflicts: u64,
}

/// Proposes `commands` commands of `bytes` each to a new group, one every millisecond.
async fn propose(commands: u64, bytes: usize, jitter: Duration) -> Cost {
    propose_every(Duration::from_millis(1), commands, bytes, jitter).await.0
}

/// Also returns the number of appends without entries.
async fn propose_every(interval: Duration, commands: u64, bytes: usize, jitter: Duration) -> (Cost, u64) {
    let (far, mut parts) = (Far::default(), Vec::new());
    let mut machines = [Machine::new(11, "a"), Machine::new(12, "b"), Machine::new(13, "c")];
    for machine in &mut machines {
        parts.push(machine.start_with(&far.wire, Arc::new(far.clone()), &ADDRESSES, lazy()).await);
    }
    let all: Vec<&Partition<SimRows>> = parts.iter().collect();
    until("three voters", || {
        all.iter().all(|one| all.iter().all(|other| one.replicas().0.votes(other.id())))
    })
    .await;
    write(&all, 1, 1).await;
    Rt::sleep(Duration::from_secs(2)).await;
    let (first, tenure) = leader(&all).await;
    far.jitter_us.store(jitter.as_micros() as u64, Ordering::Relaxed);
    far.entries.store(0, Ordering::Relaxed);
    far.conflicts.store(0, Ordering::Relaxed);
    far.empty.store(0, Ordering::Relaxed);

    let mut calls = Vec::new();
    for number in 1..=commands {
        let (began, reply) = (now(), parts[first].call_in(Some(tenure), put(7, number), bytes));
        calls.push(Rt::spawn(async move {
            assert_eq!(reply.await, Ok(Reply::Left(number as u32)), "each applies once, and in order");
            (now() - began).as_micros() / ROUND_TRIP.as_micros()
        }));
        Rt::sleep(interval).await;
    }
    let mut trips = Vec::new();
    for call in calls {
        trips.push(call.await.unwrap());
    }
    until("applied by all", || all.iter().all(|one| count(&one.view(), 7) == Ok((commands, commands)))).await;
    let (entries_sent, conflicts) =
        (far.entries.load(Ordering::Relaxed), far.conflicts.load(Ordering::Relaxed));
    (Cost { trips, entries_sent, conflicts }, far.empty.load(Ordering::Relaxed))
}

#[test]
fn eight_small_commands_take_one_round_trip_each_even_if_their_appends_are_swapped() {
    for (history, jitter) in (1..).zip([0, 5, 5, 5]) {
        simulate(history, async move {
            let cost = propose(8, 12, Duration::from_millis(jitter)).await;
            assert_eq!(
                cost,
                Cost { trips: vec![1; 8], entries_sent: 2 * 8, conflicts: 0 },
                "history {history}"
            );
        });
    }
}

#[test]
fn serial_commands_need_no_appends_for_their_commits() {
    simulate(1, async {
        let (cost, empty) =
            propose_every(ROUND_TRIP + Duration::from_millis(3), 50, 12, Duration::ZERO).await;
        assert_eq!(cost.trips, [1; 50]);
        assert!(empty < 50, "{empty} appends without entries, of 100 commits that the followers learned");
    });
}

#[test]
fn only_two_large_entries_are_in_flight() {
    simulate(1, async {
        let Cost { entries_sent, .. } = propose(4, 250 << 10, Duration::ZERO).await;
        assert_eq!(entries_sent, 2 * 3, "the last two commands wait, and share an entry");
    });
}

/// A follower of release 0.3 refuses every append that comes early, as a newer one does after its short wait.
#[test]
fn appends_that_are_refused_as_early_are_sent_again() {
    for history in 1..=by_tier(5, 25) {
        simulate(history, async move {
            let Cost { conflicts, .. } = propose(300, 12, Duration::from_millis(70)).await;
            assert!(conflicts > 0, "history {history}");
        });
    }
}
