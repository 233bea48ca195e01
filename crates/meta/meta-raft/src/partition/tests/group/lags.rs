//! Replicas that are slow, frozen, restarted or gone, and leaders that were deposed.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use test_support::settings::histories;

use super::{ADDRESSES, Machine, ONLY, Wire, leader, three, until, write};
use crate::log::MemoryLog;
use crate::message::{Candidate, End, Head, Part, Request, Response};
use crate::partition::tests::{CheckpointPolicy, count, lazy, simulate, simulate_history};
use crate::partition::{Partition, Tenure};
use crate::record::{Ballot, Payload, Position};
use crate::runtime::{Rt, now};
use crate::sim_rows::SimRows;

/// Sends a request to a replica in the name of replica `from`, and returns the response.
async fn ask(to: &Partition<SimRows>, from: u64, request: Request) -> Response {
    let head = Head { group: 0, to: to.id(), from };
    let response = to.answer(request.to_bytes(head)).await.unwrap();
    Response::from_bytes(&response).unwrap().1
}

#[test]
fn a_snapshot_that_is_not_needed_confirms_no_deposed_leader() {
    simulate(1, async {
        let wire = Wire::default();
        let (_running, parts) = three(&wire).await;
        let all: Vec<_> = parts.iter().collect();
        write(&all, 7, 1).await;
        let (first, Tenure { term: old, .. }) = leader(&all).await;
        parts[first].hand_over().await;
        write(&all, 7, 2).await;
        let (second, Tenure { term: new, .. }) = leader(&all).await;
        assert!(new > old && second != first);
        let third = all[3 - first - second];
        let position = third.stats().applied.unwrap();
        let part = |term, node| {
            let ballot = Ballot { term, node, committed: true };
            Request::Rows(Part {
                ballot,
                snapshot: 5,
                number: 0,
                position,
                level: 0,
                rows: Vec::new(),
                end: None,
            })
        };
        let refused = ask(third, all[first].id(), part(old, all[first].id())).await;
        assert!(matches!(refused, Response::Higher(ballot) if ballot.term == new), "{refused:?}");
        // The current leader relies on this response, so no other candidate may get a vote during its lease.
        Rt::sleep(Duration::from_secs(1)).await;
        let leads = all[second].id();
        assert!(matches!(ask(third, leads, part(new, leads)).await, Response::Installed(_)));
        let ballot = Ballot { term: new + 1, node: all[first].id(), committed: false };
        let stands = Request::Vote(Candidate { ballot, last: Some(position), is_transfer: false });
        let vote = ask(third, all[first].id(), stands).await;
        assert!(matches!(vote, Response::Vote { is_granted: false, .. }), "{vote:?}");
    });
}

/// A follower that has applied one command, and whose peers have crashed. The test acts as its leader.
struct LoneFollower {
    follower: Partition<SimRows>,
    ballot: Ballot,
    applied: Position,
    _machines: [Machine; 3],
}

impl LoneFollower {
    async fn new() -> LoneFollower {
        let wire = Wire::default();
        let (mut machines, parts) = three(&wire).await;
        let all: Vec<_> = parts.iter().collect();
        write(&all, 7, 1).await;
        let (first, Tenure { term, .. }) = leader(&all).await;
        let follower = parts[(first + 1) % 3].clone();
        until("the same", || count(&follower.view(), 7) == Ok((1, 1))).await;
        Rt::sleep(Duration::from_secs(1)).await;
        [first, (first + 2) % 3].into_iter().for_each(|other| machines[other].crash(&wire));
        let ballot = Ballot { term, node: all[first].id(), committed: true };
        LoneFollower { applied: follower.stats().applied.unwrap(), follower, ballot, _machines: machines }
    }

    fn after(&self, more: u64) -> Position {
        Position { term: self.ballot.term, index: self.applied.index + more }
    }

    /// Appends two uncommitted entries.
    async fn append(&self) {
        let (ballot, before) = (self.ballot, Some(self.applied));
        let entries = [1, 2].map(|more| (self.after(more), Payload::Blank)).into();
        let request = Request::Append { ballot, before, committed: before, entries };
        let appended = ask(&self.follower, ballot.node, request).await;
        assert!(matches!(appended, Response::Appended), "{appended:?}");
    }

    /// Sends the first part of an empty snapshot that ends at the first of the appended entries. With `end`, it is
    /// also the last part.
    async fn snapshot(&self, end: Option<End>) {
        let ballot = self.ballot;
        let part =
            Part { ballot, snapshot: 5, number: 0, position: self.after(1), level: 0, rows: Vec::new(), end };
        let response = ask(&self.follower, ballot.node, Request::Rows(part)).await;
        assert!(matches!(response, Response::Installed(_)), "{response:?}");
    }

    async fn applies(&self, position: Position) {
        until("applied", || self.follower.stats().applied == Some(position)).await;
    }
}

#[test]
fn a_snapshot_whose_entries_are_in_the_log_commits_them_and_is_not_installed() {
    simulate(5, async {
        let lone = LoneFollower::new().await;
        lone.append().await;
        lone.snapshot(None).await;
        lone.applies(lone.after(1)).await;
        assert_eq!(count(&lone.follower.view(), 7), Ok((1, 1)));
    });
}

#[test]
fn a_snapshot_is_not_installed_over_entries_that_arrive_while_it_is_checked() {
    for seed in histories(0..100) {
        // Vary when the entries arrive, from before the snapshot's first check until after its installation.
        let turns = 2 + seed % 10;
        simulate_history(seed, async {
            let lone = LoneFollower::new().await;
            let is_answered = std::cell::Cell::new(false);
            let snapshot = async {
                lone.snapshot(Some(End { members: lone.follower.replicas().0, rows: 0 })).await;
                is_answered.set(true);
            };
            let late = async {
                for _ in 0..turns {
                    tokio::task::yield_now().await;
                }
                lone.append().await;
                !is_answered.get()
            };
            let ((), came_first) = futures_util::future::join(snapshot, late).await;
            let (ballot, last) = (lone.ballot, Some(lone.after(2)));
            let commit = Request::Append { ballot, before: last, committed: last, entries: Vec::new() };
            let response = ask(&lone.follower, ballot.node, commit).await;
            assert!(matches!(response, Response::Appended), "with seed {seed}: {response:?}");
            lone.applies(lone.after(2)).await;
            let is_installed = count(&lone.follower.view(), 7) == Ok((0, 0));
            assert!(!(came_first && is_installed), "with seed {seed} it is installed over its entries");
        });
    }
}

#[test]
fn a_slow_replica_does_not_fill_the_log_of_the_leader() {
    const LOG: u64 = 16 << 10;
    simulate(2, async {
        let wire = Wire::default();
        let (mut parts, checkpoint_policy) = (Vec::new(), CheckpointPolicy { commands: 20, ..lazy() });
        for (id, at) in [(11, "a"), (12, "b"), (13, "c")] {
            let mut machine = Machine::new(id, at);
            machine.log = MemoryLog::with_capacity(LOG);
            parts.push((machine.start(&wire, &ADDRESSES, checkpoint_policy).await, machine));
        }
        let all: Vec<_> = parts.iter().map(|(part, _)| part).collect();
        write(&all, 7, 1).await;
        let (first, _) = leader(&all).await;
        let slow = (first + 1) % 3;
        *wire.1.lock() = Some(ADDRESSES[slow]);
        let began = now();
        for limit in 2..=2_000 {
            write(&all, 7, limit).await;
            assert!(all[first].stats().log_used < LOG / 8 * 7);
        }
        let took = now() - began;
        assert!(took < Duration::from_secs(10), "writers wait for the slow one: {took:?}");
        *wire.1.lock() = None;
        until("the slow one has all", || count(&all[slow].view(), 7) == Ok((2_000, 2_000))).await;
    });
}

#[test]
fn no_caller_is_redirected_to_a_silent_leader() {
    simulate(3, async {
        let wire = Wire::default();
        let (mut machines, parts) = three(&wire).await;
        let all: Vec<_> = parts.iter().collect();
        write(&all, 7, 1).await;
        let (first, _) = leader(&all).await;
        let others = [1, 2].map(|next| all[(first + next) % 3]);
        let named = || others.map(|one| one.standing().borrow().leader.clone());
        until("known", || named() == [(); 2].map(|()| Some(ADDRESSES[first].to_owned()))).await;
        machines[first].crash(&wire);
        Rt::sleep(Duration::from_millis(1_000)).await;
        assert_eq!(named(), [None, None], "before another one is elected");
        write(&others, 7, 2).await;
        let (second, _) = leader(&others).await;
        until("known again", || others[1 - second].standing().borrow().leader.is_some()).await;
    });
}

#[test]
fn a_member_says_that_it_is_one_from_its_start_on() {
    for seed in histories(0..8) {
        simulate_history(seed, async {
            let wire = Wire::default();
            let (mut machines, parts) = three(&wire).await;
            write(&parts.iter().collect::<Vec<_>>(), 7, 1).await;
            until("the same", || parts.iter().all(|one| count(&one.view(), 7) == Ok((1, 1)))).await;
            // The restarted replica must report its membership at once, or a blank replica could create a second
            // group.
            machines[1].crash(&wire);
            let again = machines[1].start(&wire, &ADDRESSES, lazy()).await;
            let Response::Identity(who) = ask(&again, 0, Request::Identity).await else {
                panic!("no identity")
            };
            assert!(who.is_member, "with seed {seed}");
        });
    }
}

#[test]
fn a_learner_that_is_gone_again_gets_no_vote() {
    simulate(4, async {
        let wire = Wire::default();
        let mut machines = [Machine::new(ONLY, "a"), Machine::new(12, "b"), Machine::new(13, "c")];
        let first = machines[0].start(&wire, &[], lazy()).await;
        write(&[&first], 7, 1).await;
        machines[1].start(&wire, &ADDRESSES, lazy()).await;
        until("let in", || first.replicas().1.iter().any(|one| one.id == 12 && one.has.is_some())).await;
        Rt::sleep(Duration::from_secs(1)).await;
        machines[1].crash(&wire);
        Rt::sleep(Duration::from_secs(3)).await;
        let third = machines[2].start(&wire, &ADDRESSES, lazy()).await;
        until("has all", || count(&third.view(), 7) == Ok((1, 1))).await;
        Rt::sleep(Duration::from_secs(2)).await;
        assert_eq!(first.replicas().0.configs, [BTreeSet::from([ONLY])], "one of three would be gone");
        machines[1].start(&wire, &ADDRESSES, lazy()).await;
        until("three", || first.replicas().0.configs == [BTreeSet::from([ONLY, 12, 13])]).await;
    });
}
