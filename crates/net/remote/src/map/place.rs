//! How the cluster map carries a placement group's place. The leader and the clients share this.

use std::sync::Arc;

use extents::{Group, GroupPlace};
use types::{DeviceClass, Epoch};

use crate::messages::{GroupHead, SlotHead};

impl GroupHead {
    /// Release 0.2 knows no pinned groups, and must not write to them. So their epoch has a field of its own, and to that release
    /// they look closed.
    pub(crate) fn of(group: &Group) -> GroupHead {
        let slot = |slot: &extents::Slot| SlotHead { disk: slot.disk.0.to_vec(), state: slot.state as u32 };
        let (place, bits) = (&group.place, |class| u32::from(DeviceClass::to_bits(class)));
        GroupHead {
            id: group.id.0,
            epoch: if place.is_pinned { 0 } else { group.epoch.0 },
            slots: group.slots.iter().map(slot).collect(),
            data_shards: if group.needed > 1 { group.needed.into() } else { 0 },
            class: bits(place.class),
            pinned_epoch: place.is_pinned.then_some(group.epoch.0),
            node: place
                .nodes
                .first()
                .filter(|_| group.slots.len() == 1)
                .map_or(String::new(), |node| node.to_string()),
            stands_in_for: place.stands_in_for.iter().map(|class| bits(Some(*class))).collect(),
            is_stretched: place.is_stretched,
        }
    }

    /// The epoch that writers use; 0 if the group is closed.
    pub(crate) fn writers_epoch(&self) -> Epoch {
        Epoch(self.pinned_epoch.unwrap_or(self.epoch))
    }

    /// The group's place. `live` are the nodes of those of its disks that are in the map. A class of a later release counts as none.
    pub(crate) fn place(&self, live: Vec<Arc<str>>) -> GroupPlace {
        let class = |bits: &u32| u8::try_from(*bits).ok().and_then(DeviceClass::from_bits);
        GroupPlace {
            class: class(&self.class),
            is_pinned: self.pinned_epoch.is_some(),
            is_stretched: self.is_stretched,
            nodes: if self.node.is_empty() { live } else { vec![self.node.as_str().into()] },
            stands_in_for: self.stands_in_for.iter().filter_map(class).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use extents::memory::MemoryStore;
    use extents::{Group, GroupPlace};
    use prost::Message;
    use types::{DeviceClass, Epoch, GroupId};

    use crate::messages::GroupHead;

    #[test]
    fn a_pinned_group_is_closed_only_to_release_0_2() {
        for (is_pinned, epoch) in [(false, 7), (true, 7), (true, 0)] {
            let mut place = GroupPlace::of(is_pinned, [(Some("a".into()), Some(DeviceClass::Hdd))]);
            place.stands_in_for = vec![DeviceClass::Nvme, DeviceClass::Ssd];
            let group = Group::numbered(GroupId(1), vec![Arc::new(MemoryStore::new(1))]);
            let group = Group { epoch: Epoch(epoch), place, ..group };
            let head = GroupHead::decode(GroupHead::of(&group).encode_to_vec().as_slice()).expect("valid");
            assert_eq!(head.epoch, if is_pinned { 0 } else { epoch });
            assert_eq!((head.writers_epoch(), head.place(Vec::new())), (group.epoch, group.place));
        }
    }
}
