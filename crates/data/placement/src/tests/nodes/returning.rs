//! A disk that returns costs work in proportion to what it has missed: in the fill, the audit and the search for strays.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use store::FragmentStore;
use types::{ExtentId, LayoutId};

use super::{Filling, Mount, Nodes, SECOND, id};
use crate::audit::Audit;
use crate::tests::gated::Gated;
use crate::tests::put;
use crate::{Reclaim, StrayFragments};

/// Three disks that count their listings, with one group.
struct Counted {
    nodes: Nodes,
    mount: Mount,
    disks: Vec<Arc<Gated>>,
}

impl Counted {
    async fn new(has_digests: bool) -> Counted {
        let nodes = Nodes::new(3, &[10, 20, 30]).await;
        let disks = nodes.disks.values().map(|disk| Gated::new(Arc::clone(disk), has_digests)).collect();
        let counted = Counted { mount: nodes.mount().await, nodes, disks };
        for at in 0..3 {
            counted.disks[at].permits.add_permits(1 << 20);
            counted.arrive(at).await;
        }
        counted
    }

    async fn arrive(&self, at: usize) {
        let (disk, node) = (id(10 * (at as u8 + 1)), format!("node{}", at + 1));
        self.nodes.driver.arrived(disk, &node, self.disks[at].clone()).await.expect("it is used");
    }

    async fn leave(&self, disk: u8) {
        self.nodes.driver.left(id(disk));
        self.nodes.pass(6 * SECOND).await;
    }

    /// Puts fragments of the mount's session, whose commits may still arrive, into all present slots.
    async fn store(&self, count: u64) {
        let group = self.nodes.driver.snapshot()[0].clone();
        let session = self.mount.session.info().session;
        for counter in 1_000..1_000 + count {
            let extent = ExtentId { volume: self.nodes.cluster.volume, session, counter };
            for (index, slot) in group.present() {
                let (put, data) = put(group.fragment(extent, LayoutId(0), index), group.epoch, &[1]);
                self.nodes.disks[&slot.disk.0[0]].put(put, data).await.expect("stored");
            }
        }
    }

    /// Runs the fill, the audit and the search for strays to their ends.
    async fn settle(&self) {
        self.nodes.fill().await;
        let mut audit = Audit::new(Arc::clone(&self.nodes.driver));
        while !audit.step().await.expect("audited") {}
        StrayFragments::new(Arc::clone(&self.nodes.driver), Arc::default()).round().await.expect("searched");
        assert!(self.nodes.is_whole());
    }

    fn listed(&self) -> usize {
        self.disks.iter().map(|disk| disk.listed.load(Ordering::Relaxed)).sum()
    }
}

/// The fragments that are listed when a disk that holds `count` of them has missed two writes and a deletion.
async fn listed_for_a_return(count: u64, has_digests: bool) -> usize {
    let counted = Counted::new(has_digests).await;
    let Counted { nodes, mount, .. } = &counted;
    counted.store(count).await;
    mount.file("deleted", &mount.seal().await).await;
    counted.leave(30).await;
    for name in ["a", "b"] {
        mount.file(name, &mount.seal().await).await;
    }
    mount.advance_mark().await;
    mount.remove(&nodes.cluster, "deleted").await;
    let reclaim = Reclaim::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::default());
    assert_eq!(reclaim.step().await.expect("freed"), 1);
    assert_eq!(nodes.disks[&30].fragments() as u64, count + 1);
    counted.arrive(2).await;
    counted.settle().await;
    assert!(nodes.disks.values().all(|disk| disk.fragments() as u64 == count + 2));
    counted.listed()
}

#[tokio::test]
async fn a_returning_disk_lists_what_it_has_missed_unless_agents_have_no_digests() {
    let (small, large) = (listed_for_a_return(500, true).await, listed_for_a_return(5_000, true).await);
    assert!(large <= 2 * small && large < 500, "{small} and {large} fragments");
    assert!(listed_for_a_return(1_000, false).await > 1_000);
}

#[tokio::test]
async fn a_change_of_epoch_does_not_list_again_what_was_copied() {
    let counted = Counted::new(true).await;
    counted.leave(30).await;
    counted.store(3_000).await;
    counted.arrive(2).await;
    let mut fill = counted.nodes.filler();
    while counted.nodes.disks[&30].fragments() < 2_000 {
        fill.step().await.expect("a step");
    }
    let epochs = counted.nodes.epochs();
    counted.leave(20).await;
    assert!(counted.nodes.epochs() > epochs && counted.nodes.state(30) == [Filling]);
    while counted.nodes.state(30) == [Filling] {
        fill.step().await.expect("a step");
    }
    assert_eq!(counted.nodes.disks[&30].fragments(), 3_000);
    assert!(counted.listed() < 3_200, "{} fragments were listed", counted.listed());
}
