//! What an idle group costs, and that it still notices the loss of its leader. All times are simulated.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use test_support::settings::by_tier;

use super::{Wire, leader, simulate, three, write};
use crate::partition::lead::LEASE;
use crate::runtime::{Rt, now, wakeups};

#[test]
fn an_idle_group_wakes_for_little_but_its_heartbeats_and_elects_as_soon_as_it_may() {
    for history in 1..=by_tier(5, 25) {
        simulate(history, async {
            let wire = Wire::default();
            let (mut machines, parts) = three(&wire).await;
            let all: Vec<_> = parts.iter().collect();
            write(&all, 1, 1).await;
            Rt::sleep(Duration::from_secs(5)).await;
            for partition in &parts {
                partition.sync().await.unwrap();
            }
            Rt::sleep(Duration::from_secs(5)).await;
            let ((first, tenure), before) = (leader(&all).await, wakeups());
            Rt::sleep(Duration::from_secs(10)).await;
            // Each second has 8 heartbeats, and up to 4 checks on each follower. openraft's timers would add 150.
            let woken = wakeups() - before;
            assert!((70..=180).contains(&woken), "{woken} wake-ups in 10 s in history {history}");
            assert!(parts[first].is_certain(tenure));

            machines[first].crash(&wire);
            let (crashed, left) =
                (now(), Vec::from_iter((0..3).filter(|at| *at != first).map(|at| &parts[at])));
            leader(&left).await;
            // The promise, the longest election timeout, and a tick.
            assert!(now() - crashed < 2 * LEASE + Duration::from_millis(50), "{:?}", now() - crashed);
        });
    }
}
