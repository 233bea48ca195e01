//! A process's current view of the placement groups, and the interface to the placement driver, which changes
//! them when disks fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use namespace::{ExtentRow, GroupRow, GroupSlot, SlotState};
use store::{BucketMover, DiskId, FragmentStore, StoreFuture};
use types::{Epoch, ExtentId, Feature, FragmentId, FragmentKind, GroupId, LayoutId, Redundancy};

use crate::rule::GroupPlace;
use crate::selector::CopySelector;
use crate::sharing::Sharing;

/// A slot of a placement group.
#[derive(Clone)]
pub struct Slot {
    /// The disk assigned to this slot.
    pub disk: DiskId,
    /// Whether the slot is complete, being rebuilt, or absent.
    pub state: SlotState,
    /// The disk's fragment store, or `None` while this process cannot reach it.
    pub store: Option<Arc<dyn FragmentStore>>,
}

/// A placement group.
#[derive(Clone)]
pub struct Group {
    /// The group's ID.
    pub id: GroupId,
    /// The group's epoch, as last seen by this process.
    pub epoch: Epoch,
    /// The group's slots, from 1 to 256. Each extent has one fragment on every present slot.
    pub slots: Vec<Slot>,
    /// How many slots are needed to read an extent: 1 for replication, or the number of data shards of an
    /// erasure code.
    pub needed: u8,
    /// Where its disks are, and of what class.
    pub place: GroupPlace,
}

/// Disks that can be reached, by their ids.
pub type Stores = BTreeMap<DiskId, Arc<dyn FragmentStore>>;

/// Builds placement groups from their metadata rows, attaching the stores of the reachable disks. The rows do not tell the
/// groups' places.
pub fn join(rows: Vec<GroupRow>, stores: &Stores) -> Vec<Group> {
    let slot = |slot: GroupSlot| {
        let disk = DiskId(slot.disk);
        Slot { disk, state: slot.state, store: stores.get(&disk).cloned() }
    };
    let group = |row: GroupRow| Group {
        id: row.id,
        epoch: row.epoch,
        needed: row.needed,
        place: GroupPlace::default(),
        slots: row.slots.into_iter().map(slot).collect(),
    };
    rows.into_iter().map(group).collect()
}

/// The group with this ID among `groups`, which are sorted by ID.
pub fn find_group(groups: &[Group], id: GroupId) -> Option<&Group> {
    groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| &groups[at])
}

/// Returns the minimum number of present slots for writing to a group: one for up to two copies, otherwise a
/// majority. An erasure code needs all slots, because whole copies on other disks protect new data better
/// than a degraded code does.
pub fn min_present(redundancy: Redundancy) -> usize {
    match redundancy.width() {
        width if redundancy.is_coded() => width,
        ..=2 => 1,
        width => width / 2 + 1,
    }
}

/// As [`min_present`], in stretch mode: half of the copies, so that one data center is enough. The crate `placement` explains in
/// `view/stretch.rs` why that is safe.
pub fn min_present_stretched(redundancy: Redundancy) -> usize {
    if redundancy.is_coded() { redundancy.width() } else { redundancy.width().div_ceil(2) }
}

/// An extent that its writer has stored, at least on some slots, and will never commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Discarded {
    /// The extent.
    pub extent: ExtentId,
    /// The group that holds its fragments.
    pub group: GroupId,
}

/// A corrupt or missing copy of an extent that could be read from elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadCopy {
    /// The extent's metadata row.
    pub row: ExtentRow,
    /// The index of the bad copy's slot in the placement group.
    pub index: usize,
    /// The disk that holds the bad copy.
    pub disk: DiskId,
}

/// What the metadata service supports at the moment. It reaches clients together with the groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MetadataFeatures {
    /// The committed feature level.
    pub level: u32,
    /// Whether mounts should use the intent log. This is advice: an intent that is sent later is still stored.
    pub intents: bool,
    /// Whether encrypted volumes and shared mounts should use the intent log too. That needs feature level 2
    /// on every running client.
    pub extended_intents: bool,
}

impl MetadataFeatures {
    /// Whether the committed level includes a feature.
    pub fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.level)
    }
}

/// The groups of a process, and the way to report failures to the placement driver.
pub trait Placement: Send + Sync + 'static {
    /// The groups as they are now, sorted by ID. The same `Arc` as long as nothing changes.
    fn groups(&self) -> Arc<Vec<Group>>;

    /// Resolves to `true` when an operation that failed with the groups `seen` is worth retrying: the groups
    /// have changed, or an unresponsive disk may be back. Resolves to `false` immediately if neither can
    /// happen, which makes the failure final. Dropping the future is safe.
    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool>;

    /// Reports disks that failed a put. Resolves when [`Placement::groups`] shows their slots as absent,
    /// which happens only if other disks hold their data and the fault is not local to this process. Dropping
    /// the future is safe.
    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()>;

    /// Reports a bad copy of an extent that was read from elsewhere. Does not block, and may drop reports if
    /// there are too many.
    fn bad_copy(&self, copy: BadCopy);

    /// Resolves when [`Placement::groups`] is at least as new as the placement driver's groups were at the time of the call.
    /// The default suits a placement that is never behind. Dropping the future is safe.
    fn refresh(&self) -> StoreFuture<()> {
        Box::pin(std::future::ready(()))
    }

    /// Asks the placement driver to delete the fragments of these extents, which this process may not delete itself. Their
    /// session has settled them. Does not wait; whatever is not deleted is left to the sweep.
    fn discard(&self, _extents: Vec<Discarded>) {}

    /// What the metadata service supports at the moment.
    fn metadata_features(&self) -> MetadataFeatures {
        MetadataFeatures::default()
    }

    /// The selector that all readers of these groups share. Without one, as in simulations, copies take turns by extent and no
    /// read is hedged.
    fn selector(&self) -> Option<&CopySelector> {
        None
    }

    /// Returns the agents that can access the bucket now, each identified by a disk of its node. Returns
    /// `None` if no bucket is configured.
    fn movers(&self) -> Option<Vec<(DiskId, Arc<dyn BucketMover>)>> {
        None
    }

    /// Whether uploads to the bucket will make room on the disks.
    fn is_offloading(&self) -> bool {
        false
    }

    /// Returns how many other clients share the disks' free space.
    fn sharing(&self) -> Sharing {
        Sharing::default()
    }

    /// Notes that this process is reserving space, so that other clients count it as a writer. Called for each write.
    fn note_write(&self) {}

    /// The node on which this process runs. Its mounts keep a copy there if their volume has preferred locality.
    fn node(&self) -> Option<Arc<str>> {
        None
    }

    /// A monotonic time. Without one, a write never waits for its volume's home node.
    fn now(&self) -> Option<Duration> {
        None
    }
}

/// Placement groups that never change, for inspecting a stopped cluster and for tests.
pub struct FixedPlacement(Arc<Vec<Group>>, MetadataFeatures);

impl FixedPlacement {
    /// Creates a placement with exactly these groups.
    pub fn of(groups: Vec<Group>) -> Arc<FixedPlacement> {
        FixedPlacement::with_features(groups, MetadataFeatures::default())
    }

    /// Creates a placement with these groups, which reports the given metadata features.
    pub fn with_features(mut groups: Vec<Group>, features: MetadataFeatures) -> Arc<FixedPlacement> {
        groups.sort_by_key(|group| group.id);
        Arc::new(FixedPlacement(Arc::new(groups), features))
    }
}

impl Placement for FixedPlacement {
    fn groups(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.0)
    }

    fn changed(&self, _: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        Box::pin(std::future::ready(false))
    }

    fn lost(&self, _: Vec<DiskId>) -> StoreFuture<()> {
        Box::pin(std::future::ready(()))
    }

    fn bad_copy(&self, _: BadCopy) {}

    fn metadata_features(&self) -> MetadataFeatures {
        self.1
    }
}

impl Slot {
    /// Creates a complete slot on a reachable store.
    pub fn held(disk: DiskId, store: Arc<dyn FragmentStore>) -> Slot {
        Slot { disk, state: SlotState::In, store: Some(store) }
    }

    /// Returns whether the slot is complete or being rebuilt, and must therefore receive new writes.
    pub fn is_present(&self) -> bool {
        self.state != SlotState::Absent
    }
}

impl Group {
    /// Creates a test group with one complete slot for each store, and numbered disk IDs.
    pub fn numbered(id: GroupId, stores: Vec<Arc<dyn FragmentStore>>) -> Group {
        let slot = |(at, store)| Slot::held(DiskId([at as u8; 16]), store);
        let slots = stores.into_iter().enumerate().map(slot).collect();
        Group { id, epoch: Epoch(1), slots, needed: 1, place: GroupPlace::default() }
    }

    /// Returns the group's redundancy scheme.
    pub fn redundancy(&self) -> Redundancy {
        Redundancy::of_group(self.slots.len(), self.needed)
    }

    /// The slots that must be written, each with its index.
    pub fn present(&self) -> impl Iterator<Item = (usize, &Slot)> {
        self.slots.iter().enumerate().filter(|(_, slot)| slot.is_present())
    }

    /// Returns how many slots are complete and on reachable, working disks.
    pub fn held(&self) -> usize {
        let works = |slot: &&Slot| slot.store.as_ref().is_some_and(|store| !store.has_failed());
        self.slots.iter().filter(|slot| slot.state == SlotState::In).filter(works).count()
    }

    /// Returns the number of replicas that would tolerate as many further losses as the [complete,
    /// working](Group::held) slots do. 0 means that the group is unreadable.
    pub fn copies_held(&self) -> usize {
        (self.held() + 1).saturating_sub(self.needed.into())
    }

    /// Returns whether the group accepts no new extents. Writers see epoch 0 for such a group. Its fenced
    /// disks reject that epoch, so clients of release 0.1 also move on to another group.
    pub fn is_closed(&self) -> bool {
        self.epoch == Epoch(0)
    }

    /// Whether no slot is Absent.
    pub fn is_whole(&self) -> bool {
        self.slots.iter().all(Slot::is_present)
    }

    /// Returns whether this process can reach the disk of every present slot, whether or not it has failed.
    pub fn is_reachable(&self) -> bool {
        self.present().all(|(_, slot)| slot.store.is_some())
    }

    /// Returns the minimum number of present slots that the group needs to accept writes.
    pub fn min_present(&self) -> usize {
        match self.place.is_stretched {
            true => min_present_stretched(self.redundancy()),
            false => min_present(self.redundancy()),
        }
    }

    /// Returns the ID of an extent's fragment in the slot at `index`.
    ///
    /// # Panics
    ///
    /// If `index` is over 255.
    pub fn fragment(&self, extent: ExtentId, layout: LayoutId, index: usize) -> FragmentId {
        let index = u8::try_from(index).expect("a group has at most 256 slots");
        FragmentId { group: self.id, extent, layout, index, kind: FragmentKind::needing(self.needed) }
    }
}
