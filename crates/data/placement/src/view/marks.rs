//! Avoided nodes: spot and tainted nodes that the cluster can do without.
//!
//! They get no new groups, and a rebalance moves their slots away. Unlike a drained disk, theirs still takes strict volumes, and the
//! copies that a rebuild or a drain can put nowhere else.

use super::{DiskView, GroupView, NodeView, View};

impl NodeView {
    pub(crate) fn is_avoided(&self) -> bool {
        self.mark.is_some_and(|record| record.is_avoided)
    }
}

impl View {
    pub(crate) fn is_avoided(&self, disk: &DiskView) -> bool {
        disk.node.is_some_and(|node| self.nodes[node].is_avoided())
    }

    /// Whether a disk should get its share of the data.
    pub(crate) fn takes_data(&self, disk: &DiskView) -> bool {
        self.is_in_use(disk) && !self.is_avoided(disk)
    }

    /// A slot that should leave an avoided node.
    pub(crate) fn avoided_slot(&self, group: &GroupView) -> Option<usize> {
        group.disks().position(|disk| self.is_avoided(&self.disks[disk])).filter(|_| !group.place.is_pinned)
    }
}
