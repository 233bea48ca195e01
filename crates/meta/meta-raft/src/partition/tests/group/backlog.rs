//! Replicas that need entries which the leader has purged.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime;

use super::{ADDRESSES, Machine, Wire, leader, until, write};
use crate::partition::Partition;
use crate::partition::tests::{CheckpointPolicy, count, lazy, put, simulate};
use crate::rows::RowStore;
use crate::runtime::Rt;
use crate::sim_rows::SimRows;

/// Three replicas whose logs keep ten entries. One follower has crashed.
struct Group {
    wire: Wire,
    machines: Vec<Machine>,
    leader: Partition<SimRows>,
    away: usize,
    written: u64,
}

fn often() -> CheckpointPolicy {
    CheckpointPolicy { commands: 2, ..lazy() }
}

impl Group {
    async fn with_free_bytes(free: u64) -> Group {
        let (wire, mut machines, mut parts) = (Wire::default(), Vec::new(), Vec::new());
        for (id, at) in (11..).zip(ADDRESSES) {
            let mut machine = Machine::new(id, at);
            machine.rows.set_free(free);
            parts.push(machine.start(&wire, &ADDRESSES, often()).await);
            machines.push(machine);
        }
        let all: Vec<_> = parts.iter().collect();
        write(&all, 7, 1).await;
        until("the same", || all.iter().all(|one| count(&one.view(), 7) == Ok((1, 1)))).await;
        let (first, _) = leader(&all).await;
        let away = (first + 1) % 3;
        machines[away].crash(&wire);
        Group { wire, machines, leader: parts[first].clone(), away, written: 1 }
    }

    /// Writes 20 entries a second.
    async fn load(&mut self, entries: u64) {
        for _ in 0..entries {
            self.written += 1;
            write(&[&self.leader], 7, self.written).await;
            Rt::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn restart(&mut self) -> Partition<SimRows> {
        assert!(self.leader.stats().log_first > 100, "the log still has what the replica missed");
        self.machines[self.away].start(&self.wire, &ADDRESSES, often()).await
    }

    async fn agrees_with(&self, other: &Partition<SimRows>) {
        until("the same", || count(&other.view(), 7) == Ok((self.written, self.written))).await;
        until("no backlog", || self.leader.stats().backlog_bytes == 0).await;
    }
}

#[test]
fn a_replica_that_was_away_catches_up_without_a_snapshot() {
    simulate(1, async {
        let mut group = Group::with_free_bytes(1 << 30).await;
        group.load(500).await;
        assert!(group.leader.stats().backlog_bytes > 400 * 36);
        let back = group.restart().await;
        group.load(100).await;
        group.agrees_with(&back).await;
        assert_eq!(group.machines[group.away].rows.installed(), None);
    });
}

#[test]
fn a_backlog_that_outgrows_its_room_is_dropped() {
    const FREE: u64 = 16 << 10;
    simulate(2, async {
        let mut group = Group::with_free_bytes(FREE).await;
        let mut most = 0;
        for _ in 0..50 {
            group.load(10).await;
            most = most.max(group.leader.stats().backlog_bytes);
        }
        assert!((FREE / 8..FREE / 2).contains(&most), "{most}");
        // Each attempt to send it the rows still keeps the entries of a second.
        assert!(group.leader.stats().backlog_bytes < most / 3, "it is of no use to the replica any more");
        let back = group.restart().await;
        group.agrees_with(&back).await;
        assert!(group.machines[group.away].rows.installed().is_some());
    });
}

#[test]
fn a_transfer_that_outlasts_the_log_is_not_repeated() {
    simulate(3, async {
        let mut group = Group::with_free_bytes(1 << 30).await;
        // These rows take three parts, and each part takes a second.
        let tenure = group.leader.standing().borrow().leads;
        let calls = (100..30_000).map(|volume| group.leader.call_in(tenure, put(volume, 1), 12));
        assert!(futures_util::future::join_all(calls).await.iter().all(Result::is_ok));
        group.load(200).await;
        group.machines[group.away] = Machine::new(20, ADDRESSES[group.away]);
        *group.wire.1.lock() = Some(ADDRESSES[group.away]);
        let (blank, mut installed) = (group.restart().await, BTreeSet::new());
        for _ in 0..60 {
            group.load(20).await;
            installed.extend(group.machines[group.away].rows.installed());
        }
        assert_eq!(installed.len(), 1, "{installed:?}");
        let has = count(&blank.view(), 7).unwrap().0;
        assert!(has + 150 > group.written, "{has} of {}", group.written);
        *group.wire.1.lock() = None;
        group.agrees_with(&blank).await;
    });
}
