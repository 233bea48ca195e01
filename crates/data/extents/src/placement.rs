//! Placement groups as a process sees them now, and the border to the placement driver, which changes them when disks
//! fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use namespace::{ExtentRow, GroupRow, GroupSlot, SlotState};
use store::{BucketMover, DiskId, FragmentStore, StoreFuture};
use types::{Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, Redundancy};

use crate::selector::CopySelector;
use crate::sharing::Sharing;

/// A slot of a placement group.
#[derive(Clone)]
pub struct Slot {
    /// The disk whose it is.
    pub disk: DiskId,
    /// What it is for.
    pub state: SlotState,
    /// The disk's fragments; `None` while this process cannot reach it.
    pub store: Option<Arc<dyn FragmentStore>>,
}

/// A placement group.
#[derive(Clone)]
pub struct Group {
    /// Its id.
    pub id: GroupId,
    /// Its epoch, as this process knows it.
    pub epoch: Epoch,
    /// A fragment goes to each present one; at least one, at most 256.
    pub slots: Vec<Slot>,
    /// How many slots give the data: 1 for whole copies, or the data shards of an erasure code.
    pub needed: u8,
}

/// Disks that can be reached, by their ids.
pub type Stores = BTreeMap<DiskId, Arc<dyn FragmentStore>>;

/// The groups of rows, joined with the disks that can be reached.
pub fn join(rows: Vec<GroupRow>, stores: &Stores) -> Vec<Group> {
    let slot = |slot: GroupSlot| {
        let disk = DiskId(slot.disk);
        Slot { disk, state: slot.state, store: stores.get(&disk).cloned() }
    };
    let group = |row: GroupRow| Group {
        id: row.id,
        epoch: row.epoch,
        needed: row.needed,
        slots: row.slots.into_iter().map(slot).collect(),
    };
    rows.into_iter().map(group).collect()
}

/// The group with this ID among `groups`, which are sorted by ID.
pub fn find_group(groups: &[Group], id: GroupId) -> Option<&Group> {
    groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| &groups[at])
}

/// The fewest present slots with which a group is written: one for up to two copies, else more than half. An erasure code needs all,
/// because whole copies on other disks protect new data better than a degraded code does.
pub fn min_present(redundancy: Redundancy) -> usize {
    match redundancy.width() {
        width if redundancy.is_coded() => width,
        ..=2 => 1,
        width => width / 2 + 1,
    }
}

/// An extent that its writer has stored, at least on some slots, and will never commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Discarded {
    /// The extent.
    pub extent: ExtentId,
    /// The group that holds its fragments.
    pub group: GroupId,
}

/// A copy that is not what it should be, although another one is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadCopy {
    /// Of which extent.
    pub row: ExtentRow,
    /// In which slot of its group.
    pub index: usize,
    /// On which disk.
    pub disk: DiskId,
}

/// What the metadata service supports at the moment. It reaches clients together with the groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MetadataFeatures {
    /// The committed feature level.
    pub level: u32,
    /// Whether mounts should use the intent log. This is advice: an intent that is sent later is still stored.
    pub intents: bool,
    /// Whether that includes encrypted volumes and shared mounts, which needs feature level 2 on every running client.
    pub extended_intents: bool,
}

/// The groups of a process, and the way to report failures to the placement driver.
pub trait Placement: Send + Sync + 'static {
    /// The groups as they are now, sorted by ID. The same `Arc` as long as nothing changes.
    fn groups(&self) -> Arc<Vec<Group>>;

    /// Resolves when it is worth to try again what failed with the groups `seen`: they are others now, or a disk that did
    /// not answer may do so again. `false`, at once: neither will come by itself, and the failure is final. Dropping the
    /// future is safe.
    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool>;

    /// These disks did not take a put. Resolves when their slots are Absent, as far as others have what is on them and
    /// the trouble is not only ours, and [`Placement::groups`] shows it. Dropping the future is safe.
    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()>;

    /// A copy is bad and another one served. Does not wait; may be forgotten when there are too many.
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

    /// The ways to the bucket that work now, each under a disk of its node; `None` if there will be none.
    fn movers(&self) -> Option<Vec<(DiskId, Arc<dyn BucketMover>)>> {
        None
    }

    /// Whether uploads to the bucket will make room on the disks.
    fn is_offloading(&self) -> bool {
        false
    }

    /// The other clients of the disks.
    fn sharing(&self) -> Sharing {
        Sharing::default()
    }

    /// Notes that this process is reserving space, so that other clients count it as a writer. Called for each write.
    fn note_write(&self) {}
}

/// Groups that never change: for a look at a stopped cluster, and for tests.
pub struct FixedPlacement(Arc<Vec<Group>>, MetadataFeatures);

impl FixedPlacement {
    /// Just these.
    pub fn of(groups: Vec<Group>) -> Arc<FixedPlacement> {
        FixedPlacement::with_features(groups, MetadataFeatures::default())
    }

    /// These groups, of a metadata service with these features.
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
    /// A slot that holds everything, on a store that can be reached.
    pub fn held(disk: DiskId, store: Arc<dyn FragmentStore>) -> Slot {
        Slot { disk, state: SlotState::In, store: Some(store) }
    }

    /// Whether it must be written.
    pub fn is_present(&self) -> bool {
        self.state != SlotState::Absent
    }
}

impl Group {
    /// A group whose slots all hold everything, on `stores`; their disks are numbered. For tests.
    pub fn numbered(id: GroupId, stores: Vec<Arc<dyn FragmentStore>>) -> Group {
        let slot = |(at, store)| Slot::held(DiskId([at as u8; 16]), store);
        Group { id, epoch: Epoch(1), slots: stores.into_iter().enumerate().map(slot).collect(), needed: 1 }
    }

    /// How it protects its extents.
    pub fn redundancy(&self) -> Redundancy {
        Redundancy::of_group(self.slots.len(), self.needed)
    }

    /// The slots that must be written, each with its index.
    pub fn present(&self) -> impl Iterator<Item = (usize, &Slot)> {
        self.slots.iter().enumerate().filter(|(_, slot)| slot.is_present())
    }

    /// How many slots hold everything, on disks that are here and work.
    pub fn held(&self) -> usize {
        let works = |slot: &&Slot| slot.store.as_ref().is_some_and(|store| !store.has_failed());
        self.slots.iter().filter(|slot| slot.state == SlotState::In).filter(works).count()
    }

    /// The number of whole copies that would survive as many further losses as the [held](Group::held) slots do. 0: it cannot be read.
    pub fn copies_held(&self) -> usize {
        (self.held() + 1).saturating_sub(self.needed.into())
    }

    /// Whether it takes no new extents. Writers are given epoch 0 for such a group, which its fenced disks reject, so that
    /// clients of release 0.1 move on to another group too.
    pub fn is_closed(&self) -> bool {
        self.epoch == Epoch(0)
    }

    /// Whether no slot is Absent.
    pub fn is_whole(&self) -> bool {
        self.slots.iter().all(Slot::is_present)
    }

    /// Whether every slot that must be written has its disk here, failed or not.
    pub fn is_reachable(&self) -> bool {
        self.present().all(|(_, slot)| slot.store.is_some())
    }

    /// With fewer present slots than this nothing is written.
    pub fn min_present(&self) -> usize {
        min_present(self.redundancy())
    }

    /// The name of the fragment of an extent in the slot at `index`.
    ///
    /// # Panics
    /// If `index` is over 255.
    pub fn fragment(&self, extent: ExtentId, layout: LayoutId, index: usize) -> FragmentId {
        let index = u8::try_from(index).expect("a group has at most 256 slots");
        FragmentId { group: self.id, extent, layout, index, kind: FragmentKind::needing(self.needed) }
    }
}
