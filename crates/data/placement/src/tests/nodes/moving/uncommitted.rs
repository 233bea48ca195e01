//! A disk returns from an older image between a write or a relocation and its commit.

use std::sync::Arc;

use namespace::ExtentRow;
use status::admin::NodeState;
use store::FragmentStore;
use types::Redundancy;

use super::{LEN, Mount, Nodes, SECOND};
use crate::audit::Audit;
use crate::relocate::Relocator;

impl Nodes {
    /// A cluster of one group with an uncommitted extent, whose fragments the first `lost` slots no longer have.
    async fn rolled_back(scheme: Redundancy, lost: usize) -> (Nodes, Mount, ExtentRow) {
        let (nodes, mount) = Nodes::with_scheme(scheme, &[10, 20, 30][..scheme.width()], 64 << 20).await;
        nodes.run(SECOND).await;
        // The length is no multiple of the shard size.
        let row = mount.extents.seal(&[7; (32 << 10) + 5]).await.expect("sealed");
        let group = nodes.driver.group(row.group).expect("its group");
        assert_eq!(group.redundancy(), scheme);
        for (index, slot) in group.present().take(lost) {
            let id = group.fragment(row.id, row.layout, index);
            nodes.disks[&slot.disk.0[0]].delete(vec![id]).await.expect("deleted");
            nodes.driver.restarted(slot.disk);
        }
        assert_eq!(nodes.fragments(), scheme.width() - lost);
        (nodes, mount, row)
    }

    /// Adds uncommitted extents that the first slot of their group lacks.
    async fn write_unevenly(&self, mount: &Mount, count: usize) {
        for _ in 0..count {
            let row = mount.extents.seal(&[7; 100]).await.expect("sealed");
            let group = self.driver.group(row.group).expect("its group");
            let id = group.fragment(row.id, row.layout, 0);
            self.disks[&group.slots[0].disk.0[0]].delete(vec![id]).await.expect("deleted");
        }
    }

    fn fragments(&self) -> usize {
        self.disks.values().map(|disk| disk.fragments()).sum()
    }
}

fn code() -> Redundancy {
    Redundancy::coded(2, 1).expect("a code")
}

#[tokio::test]
async fn a_drain_does_not_take_the_last_copy_of_an_uncommitted_extent() {
    for scheme in [Redundancy::copies(2), code()] {
        let (nodes, mount, row) = Nodes::rolled_back(scheme, 1).await;
        let disk = nodes.driver.group(row.group).expect("its group").slots[1].disk.0[0];
        assert_eq!(nodes.drain(disk / 10).await, NodeState::Draining);
        nodes.run(2 * SECOND).await;
        assert_eq!(nodes.drain(disk / 10).await, NodeState::Drained);
        assert_eq!(nodes.fragments(), scheme.width(), "{scheme}");
        mount.file("late", &row).await;
        nodes.assert_complete(&mount, &[row]).await;
        nodes.destroy(disk);
        assert_eq!(mount.extents.read(&row, 0..LEN as u32).await, Ok(vec![7; LEN]));
    }
}

#[tokio::test]
async fn the_audit_deletes_its_copy_if_the_commit_never_comes() {
    let (nodes, mount, row) = Nodes::rolled_back(Redundancy::copies(2), 1).await;
    let mut audit = Audit::new(Arc::clone(&nodes.driver));
    while !audit.step().await.expect("audited") {}
    assert_eq!(nodes.fragments(), 2);
    mount.extents.committed(row.id);
    mount.advance_mark().await;
    audit.step().await.expect("audited");
    assert_eq!(nodes.fragments(), 0);
}

#[tokio::test]
async fn the_audit_completes_more_uncommitted_extents_than_it_remembers() {
    const EXTENTS: usize = 5_000;
    let (nodes, mount, _) = Nodes::rolled_back(Redundancy::copies(2), 1).await;
    nodes.write_unevenly(&mount, EXTENTS - 1).await;
    assert_eq!(nodes.fragments(), EXTENTS);
    let mut audit = Audit::new(Arc::clone(&nodes.driver));
    audit.step().await.expect("audited");
    assert!(nodes.fragments() < EXTENTS + 100, "a step is short");
    while !audit.step().await.expect("audited") {}
    assert_eq!(nodes.fragments(), 2 * EXTENTS);
}

#[tokio::test]
async fn the_audit_ends_although_a_writer_stays_ahead_of_a_slow_disk() {
    let (nodes, mount, _) = Nodes::rolled_back(Redundancy::copies(2), 1).await;
    let mut audit = Audit::new(Arc::clone(&nodes.driver));
    for _ in 0..10 {
        nodes.write_unevenly(&mount, 100).await;
        audit.step().await.expect("audited");
    }
    assert!(nodes.driver.hints().unaudited.is_empty());
    assert_eq!(nodes.fragments(), 1_001 + 101, "it completes what it has listed");
}

#[tokio::test]
async fn what_a_failed_write_has_left_does_not_block_a_drain() {
    let (few_shards, _mount, _) = Nodes::rolled_back(code(), 2).await;
    let (full, _mount, _) = Nodes::rolled_back(Redundancy::copies(2), 1).await;
    full.disks.values().for_each(|disk| disk.set_longest(0));
    for nodes in [few_shards, full] {
        nodes.drain(2).await;
        nodes.run(2 * SECOND).await;
        assert_eq!((nodes.drain(2).await, nodes.fragments()), (NodeState::Drained, 1));
    }
}

#[tokio::test]
async fn a_relocation_keeps_the_old_copies_of_an_extent_whose_new_one_has_vanished() {
    let (nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 20).await;
    let (first, disk) = (rows[0], Arc::downgrade(&nodes.disks[&10]));
    nodes.disks[&10].before_puts(move |_| {
        let disk = disk.upgrade().expect("the disk");
        Box::pin(async move {
            let listed = disk.list(first.group, None, 100).await.expect("listed");
            let ids = listed.iter().map(|fragment| fragment.id);
            let new = ids.filter(|id| id.extent == first.id && id.layout > first.layout);
            disk.delete(new.collect()).await.expect("deleted");
        })
    });
    let group = nodes.driver.group(first.group).expect("its group");
    let relocator = Relocator::new(Arc::clone(&nodes.driver), Arc::default());
    let relocated = relocator.relocate(&rows, &group).await.expect("relocated");
    assert_eq!((relocated.deferred, relocated.bytes), (1, 19 * u64::from(first.stored_len)));
    nodes.assert_complete(&mount, &rows).await;
}
