//! Relates the groups of a view to what the volumes ask for: pools, classes and the nodes of strict volumes.

use std::collections::BTreeSet;

use extents::Room;
use namespace::SlotState;
use types::DeviceClass;

use super::{DiskView, GroupView, View};
use crate::demand::{Demand, Pool};
use crate::presence::Successors;

impl View {
    /// Call it after the groups were added.
    pub(super) fn add_demand(&mut self, demand: &Demand) {
        let short = demand.pools.iter().filter(|pool| self.is_short(**pool));
        let stand_ins: Vec<Pool> = short.map(|pool| Pool::any(pool.scheme)).collect();
        self.pools = demand.pools.iter().copied().chain(stand_ins).collect();
        self.schemes = self.pools.iter().map(|pool| pool.scheme).collect();
        self.strict_nodes = demand.strict.iter().filter_map(|(node, _)| self.find_node(node)).collect();
        self.preferred_nodes = demand.preferred.iter().filter_map(|node| self.find_node(node)).collect();
        self.strict_classes =
            demand.strict.iter().filter_map(|(node, class)| self.find_node(node).zip(*class)).collect();
        let classes =
            demand.pools.iter().map(|pool| pool.class).chain(demand.strict.iter().map(|(_, class)| *class));
        self.classes = classes.flatten().collect();
    }

    /// Whether a class has no usable group left, and too few nodes for a new one. Its writers then use other disks, as a rebuild
    /// does. Disks that may soon be back still count.
    pub(crate) fn is_short(&self, pool: Pool) -> bool {
        let remains = |disk: &DiskView| disk.successors == Successors::None;
        let is_usable = |group: &GroupView| {
            !group.is_closed
                && group.disks().filter(|disk| remains(&self.disks[*disk])).count()
                    >= self.min_present(pool.scheme)
        };
        if pool.class.is_none() || self.groups_of(pool).any(is_usable) {
            return false;
        }
        let disks =
            self.disks.iter().filter(|disk| pool.has_disk(disk) && remains(disk) && !disk.is_leaving());
        disks.map(|disk| disk.node).collect::<BTreeSet<_>>().len() < pool.scheme.width()
    }

    /// The groups that take the writes of a short pool: of those that are safest and have room, the ones with the most disks of its class.
    pub(crate) fn stand_ins(&self, pool: Pool) -> impl Iterator<Item = &GroupView> {
        let rank = move |group: &GroupView| {
            let slots = group.slots.iter().filter(|slot| slot.state != SlotState::Absent);
            let present = slots.map(|slot| &self.disks[slot.disk]).filter(|disk| disk.works);
            let has_room = present.clone().all(|disk| !disk.is_full && Room::of(disk.space) < Room::Full);
            let is_writable =
                !self.is_stranded(group) && present.clone().count() >= self.min_present(pool.scheme);
            (
                is_writable,
                has_room,
                present.clone().count(),
                present.filter(|disk| pool.has_disk(disk)).count(),
            )
        };
        let open = move || self.groups_of(Pool::any(pool.scheme)).filter(|group| !group.is_closed);
        // If all are full or unavailable, writers have to find out which one recovers first.
        let best = open().map(rank).max().filter(|(is_writable, has_room, ..)| *is_writable && *has_room);
        open().filter(move |group| best.is_none_or(|best| rank(group) == best))
    }

    pub(crate) fn groups_of(&self, pool: Pool) -> impl Iterator<Item = &GroupView> {
        self.groups.iter().filter(move |group| pool.has_group(group))
    }

    /// The pools that volumes write to, and that have this group.
    pub(crate) fn pools_of(&self, group: &GroupView) -> impl Iterator<Item = Pool> {
        self.pools.iter().copied().filter(move |pool| pool.has_group(group))
    }

    /// The node of a pinned group, if it is known.
    pub(crate) fn pinned_node(&self, group: &GroupView) -> Option<usize> {
        group.place.is_pinned.then(|| self.disks[group.slots.first()?.disk].node).flatten()
    }

    /// The class of a group, if it may hold data that has to stay on this class.
    pub(crate) fn kept_class(&self, group: &GroupView) -> Option<DeviceClass> {
        group.place.class.filter(|class| match group.place.is_pinned {
            true => self.pinned_node(group).is_some_and(|node| self.strict_classes.contains(&(node, *class))),
            false => self.pools.contains(&Pool { scheme: group.redundancy(), class: Some(*class) }),
        })
    }

    /// Whether `to` suits all data of `from`, whichever volumes it belongs to. Both have the same redundancy.
    pub(crate) fn is_substitute(&self, from: &GroupView, to: &GroupView) -> bool {
        (from.place.is_pinned, self.pinned_node(from)) == (to.place.is_pinned, self.pinned_node(to))
            && self.kept_class(from).is_none_or(|class| to.place.class == Some(class))
    }

    /// Whether data of this group may be moved to a disk. Pinned data stays on its node even while that is drained.
    pub(crate) fn may_receive(&self, group: &GroupView, disk: &DiskView) -> bool {
        self.is_in_use(disk) || (group.place.is_pinned && !disk.is_leaving())
    }

    /// Whether a slot of this group may go to a disk, as far as pinning is concerned. A pinned group leaves its node only when an
    /// administrator gives up its disk, which could otherwise never be retired.
    pub(crate) fn respects_pinning(&self, group: &GroupView, disk: usize) -> bool {
        !group.place.is_pinned
            || self.pinned_node(group).is_some_and(|node| self.disks[disk].node == Some(node))
            || group.disks().any(|own| self.disks[own].is_failing())
    }
}
