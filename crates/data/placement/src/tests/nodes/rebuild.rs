//! Rebuilds without pauses: what is in flight, and disks that are slower than others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use namespace::SlotState::{Filling, In};

use super::{Nodes, SECOND, id};
use crate::tests::gated::Gated;
use crate::{Backfill, BackfillStep, Pace};

const LEN: usize = 256 << 10;
const EXTENTS: usize = 80;

/// The clock of these tests moves only when the fill sleeps.
const PACE: Pace = Pace {
    reclaim_every: SECOND,
    sweep_every: SECOND,
    watch_every: Duration::ZERO,
    between_steps: Duration::ZERO,
    yields: 3,
    after_failure: Duration::ZERO,
    follow_after: SECOND,
    repacks_all: false,
};

/// Disks that each hold a copy of everything. Those of `away` miss all writes, and return behind a gate.
async fn returned<const N: usize>(disks: &[u8], away: [u8; N]) -> (Nodes, [Arc<Gated>; N]) {
    let nodes = Nodes::new(disks.len(), disks).await;
    let mount = nodes.mount().await;
    nodes.driver.left_all(&away.map(id));
    nodes.pass(6 * SECOND).await;
    for n in 0..EXTENTS {
        let extent = mount.extents.seal(&vec![n as u8; LEN]).await.expect("sealed");
        mount.file(&format!("f{n}"), &extent).await;
    }
    let gated = away.map(|n| Gated::new(Arc::clone(&nodes.disks[&n]), true));
    for (n, disk) in away.iter().zip(&gated) {
        nodes.driver.arrived(id(*n), &format!("node{}", n / 10), disk.clone()).await.expect("it is used");
    }
    (nodes, gated)
}

/// Gives the fill enough turns to do all that it can.
async fn run(fill: &mut Backfill) {
    for _ in 0..200 {
        if fill.advance(&PACE).await.expect("no disk fails") == BackfillStep::Nothing {
            return;
        }
    }
}

#[tokio::test]
async fn a_rebuild_keeps_a_window_in_flight_that_narrows_beside_clients_unless_one_copy_is_left() {
    for (disks, has_clients, window) in
        [(&[10, 20, 30][..], false, 64), (&[10, 20, 30], true, (8 << 20) / LEN), (&[10, 30], true, 64)]
    {
        let (nodes, [target]) = returned(disks, [30]).await;
        let mut fill = nodes.filler();
        if has_clients {
            nodes.driver.serves_elsewhere();
        }
        run(&mut fill).await;
        assert_eq!(target.begun.load(Ordering::Relaxed), window, "{disks:?}, clients: {has_clients}");
        target.permits.add_permits(3);
        run(&mut fill).await;
        assert_eq!(target.begun.load(Ordering::Relaxed), window + 3, "a copy starts whenever another ends");
        // The step's time is over, and the next one has to continue behind exactly these copies.
        nodes.clock.advance(2 * SECOND);
        target.permits.add_permits(EXTENTS - 4);
        run(&mut fill).await;
        assert_eq!(nodes.state(30), [Filling], "one copy is not finished");
        target.permits.add_permits(1);
        run(&mut fill).await;
        assert_eq!((nodes.state(30), target.disk.fragments()), (vec![In], EXTENTS));
    }
}

#[tokio::test]
async fn a_slow_disk_does_not_delay_the_rebuild_of_another() {
    let (nodes, [slow, quick]) = returned(&[10, 20, 30, 40, 50], [30, 40]).await;
    let mut fill = nodes.filler();
    quick.permits.add_permits(EXTENTS);
    run(&mut fill).await;
    assert_eq!((nodes.state(30), nodes.state(40)), (vec![Filling], vec![In]));
    slow.permits.add_permits(2 * EXTENTS);
    run(&mut fill).await;
    assert!(nodes.is_whole());
    assert_eq!((slow.disk.fragments(), quick.disk.fragments()), (EXTENTS, EXTENTS));
}
