//! Tests of replicated groups, which run on one executor over a network that loses no messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::SimClock;
use namespace::Reply;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use types::Nanos;

use super::{CheckpointPolicy, Toy, count, lazy, put, simulate};
use crate::log::MemoryLog;
use crate::network::{PeerFuture, Peers, Unreachable};
use crate::partition::{Group, ONLY, OpenError, Partition, Setup, Tenure, Unanswered, open};
use crate::rows::{RowStore, Stage};
use crate::runtime::{Host, Rt};
use crate::sim_rows::SimRows;

/// The simulated network: maps each address to its running replica.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<BTreeMap<String, Partition<SimRows>>>>, Slow);

/// The address, if any, at which each request is delayed by one second.
type Slow = Arc<Mutex<Option<&'static str>>>;

impl Peers for Wire {
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture {
        let (to, address) = (self.0.lock().get(address).cloned(), address.to_owned());
        let is_slow = *self.1.lock() == Some(address.as_str());
        Box::pin(async move {
            if is_slow {
                Rt::sleep(Duration::from_secs(1)).await;
            }
            let Some(to) = to else { return Err(Unreachable(format!("no replica is at {address}"))) };
            to.answer(request).await.map_err(|stopped| Unreachable(stopped.to_string()))
        })
    }
}

/// A machine with a disk.
struct Machine {
    id: u64,
    address: String,
    log: MemoryLog,
    rows: SimRows,
    host: Option<Host>,
}

impl Machine {
    fn new(id: u64, address: &str) -> Machine {
        let (log, rows) = (MemoryLog::default(), SimRows::new());
        Machine { id, address: address.to_owned(), log, rows, host: None }
    }

    async fn start(
        &mut self,
        wire: &Wire,
        others: &[&str],
        checkpoint_policy: CheckpointPolicy,
    ) -> Partition<SimRows> {
        self.start_with(wire, Arc::new(wire.clone()), others, checkpoint_policy).await
    }

    /// Starts a replica that is reached through `wire`, and sends its own requests through `peers`.
    async fn start_with(
        &mut self,
        wire: &Wire,
        peers: Arc<dyn Peers>,
        others: &[&str],
        checkpoint_policy: CheckpointPolicy,
    ) -> Partition<SimRows> {
        let group = Group {
            peers,
            address: self.address.clone(),
            others: others.iter().map(|at| (*at).to_owned()).collect(),
            may_begin: true,
        };
        let setup = Setup {
            group: 0,
            id: self.id,
            others: Some(group),
            rows: Arc::new(self.rows.clone()),
            machine: Arc::new(Toy),
            log: self.log.clone(),
            records: self.log.records(),
            clock: Arc::new(SimClock::new(Nanos(1))),
            checkpoint_policy,
            on_failure: Arc::new(|_| ()),
        };
        let host = Host::start();
        let (opened, is_open) = tokio::sync::oneshot::channel();
        host.spawn(async move {
            let _ = opened.send(open(setup).await);
        });
        self.host = Some(host);
        let partition = is_open.await.unwrap().unwrap();
        wire.0.lock().insert(self.address.clone(), partition.clone());
        partition
    }

    fn crash(&mut self, wire: &Wire) {
        self.host = None;
        wire.0.lock().remove(&self.address);
        self.rows = self.rows.crash().0;
    }
}

const ADDRESSES: [&str; 3] = ["a", "b", "c"];

/// Starts replicas 11, 12 and 13 on three machines. They bootstrap a group together.
async fn three(wire: &Wire) -> ([Machine; 3], Vec<Partition<SimRows>>) {
    let mut machines = [Machine::new(11, "a"), Machine::new(12, "b"), Machine::new(13, "c")];
    let mut parts = Vec::new();
    for machine in &mut machines {
        parts.push(machine.start(wire, &ADDRESSES, lazy()).await);
    }
    (machines, parts)
}

/// Waits for a leader, and returns its index in `of` and its tenure.
async fn leader(of: &[&Partition<SimRows>]) -> (usize, Tenure) {
    loop {
        for (at, partition) in of.iter().enumerate() {
            let leads = partition.standing().borrow().leads;
            if let Some(tenure) = leads {
                return (at, tenure);
            }
        }
        Rt::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a command on the leader, retrying until it succeeds.
async fn write(of: &[&Partition<SimRows>], volume: u32, limit: u64) -> Reply {
    loop {
        let (at, tenure) = leader(of).await;
        if let Ok(reply) = of[at].call_in(Some(tenure), put(volume, limit), 12).await {
            return reply;
        }
        Rt::sleep(Duration::from_millis(10)).await;
    }
}

async fn until(what: &str, mut is: impl FnMut() -> bool) {
    for _ in 0..6_000 {
        if is() {
            return;
        }
        Rt::sleep(Duration::from_millis(10)).await;
    }
    panic!("never {what}");
}

#[test]
fn three_that_start_at_once_agree_and_go_on_without_their_leader() {
    simulate(1, async {
        let wire = Wire::default();
        let (mut machines, parts) = three(&wire).await;
        let all: Vec<_> = parts.iter().collect();
        for limit in 1..=20 {
            assert_eq!(write(&all, 7, limit).await, Reply::Left(limit as u32));
        }
        let (first, tenure) = leader(&all).await;
        assert!(parts[first].is_certain(tenure) && parts[first].confirm(tenure).await);
        machines[first].crash(&wire);
        let left: Vec<_> = (0..3).filter(|at| *at != first).map(|at| &parts[at]).collect();
        assert_eq!(write(&left, 7, 21).await, Reply::Left(21));
        let (second, later) = leader(&left).await;
        assert!(later.term > tenure.term);
        assert_eq!(count(&left[second].view(), 7), Ok((21, 21)));
        // The old leader comes back, and follows.
        let back = machines[first].start(&wire, &ADDRESSES, lazy()).await;
        until("back", || count(&back.view(), 7) == Ok((21, 21))).await;
        assert_eq!(back.standing().borrow().leads, None);
        assert!(!back.confirm(later).await);
        let refused = back.call_in(Some(later), put(7, 22), 12).await;
        assert!(matches!(refused, Err(Unanswered::Deposed(_))), "{refused:?}");
    });
}

#[test]
fn replicas_that_all_have_new_addresses_find_each_other() {
    simulate(5, async {
        let wire = Wire::default();
        let (mut machines, parts) = three(&wire).await;
        assert_eq!(write(&parts.iter().collect::<Vec<_>>(), 7, 1).await, Reply::Left(1));
        machines.iter_mut().for_each(|machine| machine.crash(&wire));
        let (moved, mut parts) = (["x", "y", "z"], Vec::new());
        for (machine, at) in machines.iter_mut().zip(moved).take(2) {
            machine.address = at.to_owned();
            parts.push(machine.start(&wire, &moved, lazy()).await);
        }
        assert_eq!(write(&parts.iter().collect::<Vec<_>>(), 7, 2).await, Reply::Left(2));
        // The leader has already tried this replica's old address, and must still find it at the new one.
        machines[2].address = moved[2].to_owned();
        let last = machines[2].start(&wire, &moved, lazy()).await;
        until("has all rows", || count(&last.view(), 7) == Ok((2, 2))).await;
        let is_known = |at: &String| moved.contains(&at.as_str());
        until("known at the new addresses", || parts[0].replicas().0.nodes.values().all(is_known)).await;
    });
}

#[test]
fn a_planned_stop_hands_over_first() {
    simulate(2, async {
        let wire = Wire::default();
        let (_running, parts) = three(&wire).await;
        let all: Vec<_> = parts.iter().collect();
        write(&all, 1, 1).await;
        let (first, _) = leader(&all).await;
        let began = crate::runtime::now();
        assert!(parts[first].close().await.closed);
        let left: Vec<_> = (0..3).filter(|at| *at != first).map(|at| &parts[at]).collect();
        assert_eq!(write(&left, 1, 2).await, Reply::Left(2));
        let took = crate::runtime::now() - began;
        assert!(took < Duration::from_millis(300), "there is no wait for an election: {took:?}");
    });
}

#[test]
fn a_leader_without_a_majority_stops_although_a_command_is_in_flight() {
    simulate(2, async {
        let wire = Wire::default();
        let (mut machines, parts) = three(&wire).await;
        let all: Vec<_> = parts.iter().collect();
        write(&all, 1, 1).await;
        let (first, tenure) = leader(&all).await;
        [1, 2].into_iter().for_each(|next| machines[(first + next) % 3].crash(&wire));
        let alone = parts[first].clone();
        let call = Rt::spawn(async move { alone.call_in(Some(tenure), put(1, 2), 12).await });
        Rt::sleep(Duration::from_millis(10)).await;
        let stopped = Rt::timeout(Duration::from_secs(10), parts[first].close()).await;
        assert!(stopped.expect("it stops").closed);
        // In production the executor is dropped when the partition stops.
        machines[first].crash(&wire);
        assert!(call.await.unwrap().is_err(), "the command has no majority");
    });
}

#[test]
fn one_grows_to_three_and_a_replica_that_was_away_for_long_gets_all_rows() {
    // A standalone replica, as `holdfast up` creates it.
    let mut old = Machine::new(ONLY, "a");
    simulate(3, async {
        let alone = super::start(&old.log, &old.rows, lazy()).await.unwrap();
        for limit in 1..=30 {
            alone.call(put(limit % 3, u64::from(limit)), 12).await.unwrap();
        }
        assert!(alone.close().await.closed);
    });
    simulate(3, async {
        let wire = Wire::default();
        let checkpoint_policy = CheckpointPolicy { commands: 5, ..lazy() };
        let first = old.start(&wire, &[], checkpoint_policy).await;
        assert_eq!(write(&[&first], 0, 31).await, Reply::Left(11));
        let mut others = [Machine::new(12, "b"), Machine::new(13, "c")];
        let second = others[0].start(&wire, &ADDRESSES, checkpoint_policy).await;
        until("let in", || second.replicas().0.nodes.len() == 2).await;
        write(&[&first, &second], 1, 32).await;
        assert_eq!(first.replicas().0.configs, [BTreeSet::from([ONLY])], "two are no safer than one");
        let third = others[1].start(&wire, &ADDRESSES, checkpoint_policy).await;
        let three = BTreeSet::from([ONLY, 12, 13]);
        until("three", || third.replicas().0.configs == [three.clone()]).await;
        // A replica that lost its disk returns with a new ID, and replaces the voter at its address.
        others[0].crash(&wire);
        write(&[&first, &third], 2, 33).await;
        others[0] = Machine::new(22, "b");
        let again = others[0].start(&wire, &ADDRESSES, checkpoint_policy).await;
        let three = BTreeSet::from([ONLY, 13, 22]);
        until("replaced", || again.replicas().0.configs == [three.clone()]).await;
        until("all rows", || count(&again.view(), 2) == count(&first.view(), 2)).await;
        assert_eq!(again.replicas().0.nodes.len(), 3);
        // Remove two of the three replicas. The third keeps serving.
        assert!(first.leave(vec![13]).await.is_err(), "two voters would be left");
        let (leads, _) = leader(&[&first, &third, &again]).await;
        let ids = [ONLY, 13, 22];
        let gone: Vec<u64> = ids.into_iter().filter(|id| *id != ids[leads]).collect();
        again.leave(gone).await.unwrap();
        let left = [&first, &third, &again][leads];
        until("one", || left.replicas().0.nodes.len() == 1).await;
        assert!(matches!(write(&[left], 2, 34).await, Reply::Left(_)));
    });
}

#[test]
fn a_follower_can_remove_the_leader_unless_no_quorum_would_remain() {
    simulate(1, async {
        let wire = Wire::default();
        let (mut machines, parts) = three(&wire).await;
        let (leads, _) = leader(&parts.iter().collect::<Vec<_>>()).await;
        let (asked, dead) = ((leads + 1) % 3, (leads + 2) % 3);
        machines[dead].crash(&wire);
        crate::sleep(std::time::Duration::from_secs(3)).await;
        let refused = parts[asked].leave(vec![parts[leads].id(), parts[asked].id()]).await.unwrap_err();
        assert!(refused.to_string().contains("would have no quorum"), "{refused}");
        parts[asked].leave(vec![parts[leads].id(), parts[dead].id()]).await.unwrap();
        until("one", || parts[asked].replicas().0.nodes.len() == 1).await;
        assert!(matches!(write(&[&parts[asked]], 0, 1).await, Reply::Left(_)));
    });
}

#[test]
fn a_leader_that_a_begun_change_removes_hands_over_before_it_is_complete() {
    simulate(1, async {
        let (wire, addresses) = (Wire::default(), ["a", "b", "c", "d", "e"]);
        let mut machines: Vec<Machine> = (11..).zip(addresses).map(|(id, at)| Machine::new(id, at)).collect();
        let mut parts = Vec::new();
        for machine in &mut machines {
            parts.push(machine.start(&wire, &addresses, lazy()).await);
        }
        let has_five =
            |part: &Partition<SimRows>| matches!(&part.replicas().0.configs[..], [all] if all.len() == 5);
        until("five voters", || parts.iter().all(has_five)).await;
        write(&parts.iter().collect::<Vec<_>>(), 7, 1).await;
        let (first, _) = leader(&parts.iter().collect::<Vec<_>>()).await;
        let [staying, leaving] = [[1, 2], [3, 4]].map(|some| some.map(|next| (first + next) % 5));

        // Only the replicas that are to leave get the joint configuration, so one of them is elected.
        let cut_off = staying.map(|at| wire.0.lock().remove_entry(addresses[at]).unwrap());
        let (asked, ids) = (parts[first].clone(), leaving.map(|at| parts[at].id()).to_vec());
        Rt::spawn(async move { asked.leave(ids).await });
        until("joint", || leaving.iter().all(|at| parts[*at].replicas().0.configs.len() == 2)).await;
        machines[first].crash(&wire);
        wire.0.lock().extend(cut_off);
        leader(&leaving.map(|at| &parts[at])).await;

        let staying = staying.map(|at| &parts[at]);
        until("three voters", || staying.iter().all(|part| part.replicas().0.nodes.len() == 3)).await;
        assert!(staying.iter().any(|part| part.is_elected()), "a member leads");
        assert_eq!(write(&staying, 7, 2).await, Reply::Left(2));
    });
}

#[test]
fn a_replica_that_was_let_in_by_a_lost_entry_joins_again() {
    simulate(1, async {
        let wire = Wire::default();
        let (machines, parts) = three(&wire).await;
        let all: Vec<_> = parts.iter().collect();
        assert_eq!(write(&all, 7, 1).await, Reply::Left(1));
        // The fourth replica has the group's rows, but is missing from the membership.
        let (first, _) = leader(&all).await;
        let (applied, rows) = machines[first].rows.freeze().unwrap();
        let mut fourth = Machine::new(14, "d");
        let mut staged = fourth.rows.stage().unwrap();
        staged.put(rows.map(Result::unwrap).collect()).unwrap();
        fourth.rows.install(staged, applied).unwrap();
        // Disconnect the others at first, so that the replica sees the membership in its rows before it can join.
        let there = std::mem::take(&mut *wire.0.lock());
        let late = fourth.start(&wire, &ADDRESSES, lazy()).await;
        Rt::sleep(Duration::from_secs(1)).await;
        wire.0.lock().extend(there);
        until("let in", || all.iter().all(|one| one.replicas().0.nodes.contains_key(&14))).await;
        assert_eq!(write(&all, 7, 2).await, Reply::Left(2));
        until("the same", || late.stats().applied == all[0].stats().applied).await;
    });
}

#[test]
fn a_replica_does_not_serve_alone() {
    simulate(4, async {
        let wire = Wire::default();
        let (mut machines, parts) = three(&wire).await;
        write(&parts.iter().collect::<Vec<_>>(), 1, 1).await;
        machines[1].crash(&wire);
        let refused = super::start(&machines[1].log, &machines[1].rows, lazy()).await;
        assert!(matches!(refused, Err(OpenError::NotAlone { voters: 3 })));
    });
}

mod backlog;
mod idle;
mod lags;
mod pipelines;
mod tenures;
