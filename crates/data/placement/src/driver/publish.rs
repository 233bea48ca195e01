//! The groups as readers and writers see them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use extents::{BadCopy, Group, GroupPlace, Placement, Slot};
use namespace::PlacementState;
use store::{DiskId, StoreFuture};
use types::{Epoch, Feature, GroupId};

use super::Driver;
use crate::records::class_of;
use crate::view::View;

/// A writer retries after this time. A disk that did not answer the writer may recover without the driver ever seeing
/// it absent.
const RETRY: Duration = Duration::from_secs(1);

/// Foreground I/O on other nodes counts for this long; they report it each second.
const RECENT: Duration = Duration::from_secs(3);

impl Driver {
    /// The current groups, sorted by ID, with their true epochs.
    pub fn snapshot(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.groups.lock())
    }

    /// The current groups for readers and writers, in which closed groups have epoch 0.
    pub fn for_writers(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.published.borrow())
    }

    /// A current group, with its true epoch.
    pub(crate) fn group(&self, id: GroupId) -> Option<Group> {
        let groups = self.snapshot();
        groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| groups[at].clone())
    }

    /// Joins the rows with the disks that can be reached now.
    pub(super) fn publish(&self) {
        self.published.send_if_modified(|published| {
            let state = self.state();
            let mut groups = extents::join(state.groups.clone(), &self.stores());
            self.set_places(&state, &mut groups);
            if are_same(&groups, &self.snapshot()) {
                return false;
            }
            let mut for_writers = groups.clone();
            for group in &mut for_writers {
                if state.closed.binary_search_by_key(&group.id, |(id, _)| *id).is_ok() {
                    group.epoch = Epoch(0);
                }
            }
            *self.groups.lock() = Arc::new(groups);
            *published = Arc::new(for_writers);
            true
        });
    }

    /// Fills in where each group is, and for which classes it stands in.
    fn set_places(&self, state: &PlacementState, groups: &mut [Group]) {
        let (mut stand_ins, is_stretched) = (self.hints().stand_ins.clone(), self.is_stretched());
        let disks: BTreeMap<_, _> = {
            let (records, presence) = (self.records(), self.presence());
            let locate = |disk: DiskId| {
                let node = presence.node(disk).or_else(|| Some(records.disks.get(&disk)?.node.as_str()));
                (disk, (node.map(Arc::<str>::from), class_of(&records, &presence, disk)))
            };
            state.disks.iter().map(|row| locate(DiskId(row.disk))).collect()
        };
        for group in groups {
            let is_pinned = state.pinned.binary_search(&group.id).is_ok();
            let own = group.slots.iter().map(|slot| disks.get(&slot.disk).cloned().unwrap_or_default());
            group.place = GroupPlace::of(is_pinned, own);
            group.place.is_stretched = is_stretched;
            group.place.stands_in_for = stand_ins.remove(&group.id).unwrap_or_default();
        }
    }

    /// Lets other groups stand in for the classes that have too few nodes left, so that their volumes stay writable. An erasure code
    /// needs no stand-in, because writers fall back to whole copies.
    pub(super) fn publish_stand_ins(&self, view: &View) {
        let mut stand_ins = BTreeMap::<GroupId, Vec<_>>::new();
        for pool in view.pools.iter().filter(|pool| !pool.scheme.is_coded() && view.is_short(**pool)) {
            view.stand_ins(*pool).for_each(|group| stand_ins.entry(group.id).or_default().extend(pool.class));
        }
        let before = std::mem::replace(&mut self.hints().stand_ins, stand_ins.clone());
        if before != stand_ins {
            self.publish();
        }
    }

    /// The number of reads and writes so far.
    pub(crate) fn served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    /// Notes foreground I/O on other nodes, which this process does not see itself.
    pub fn serves_elsewhere(&self) {
        let now = u64::try_from(self.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.served_elsewhere.store(now.max(1), Ordering::Relaxed);
    }

    /// Whether there was foreground I/O on other nodes within the last few seconds.
    pub(crate) fn has_served_elsewhere(&self) -> bool {
        let last = self.served_elsewhere.load(Ordering::Relaxed);
        last > 0 && self.elapsed().saturating_sub(Duration::from_millis(last)) < RECENT
    }
}

impl Placement for Driver {
    fn selector(&self) -> Option<&extents::CopySelector> {
        self.selector.as_ref()
    }

    fn metadata_features(&self) -> extents::MetadataFeatures {
        let (level, intents) = (self.level(), self.takes_intents());
        let extended_intents =
            intents && Feature::ExtendedIntents.is_in(level) && self.hints().clients_below(2).is_empty();
        extents::MetadataFeatures { level, intents, extended_intents }
    }

    fn movers(&self) -> Option<Vec<(DiskId, Arc<dyn store::BucketMover>)>> {
        self.available_movers()
    }

    fn is_offloading(&self) -> bool {
        self.frees_space()
    }

    fn groups(&self) -> Arc<Vec<Group>> {
        self.served.fetch_add(1, Ordering::Relaxed);
        self.for_writers()
    }

    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        let (mut now, seen, clock) = (self.published.subscribe(), Arc::clone(seen), Arc::clone(&self.clock));
        let mut stores = seen.iter().flat_map(|group| &group.slots).filter_map(|slot| slot.store.as_ref());
        // On one machine a failure is final, unless a disk only hangs or a healthy group is closed for a move.
        let is_moving = || {
            let state = self.state();
            let mut moving = state.closed.iter().filter(|(_, successor)| successor.is_some());
            moving.any(|(id, _)| self.group(*id).is_some_and(|group| group.copies_held() > 0))
        };
        if self.patience.is_none() && !stores.any(|store| store.may_recover()) && !is_moving() {
            let is_other = !Arc::ptr_eq(&now.borrow(), &seen);
            return Box::pin(std::future::ready(is_other));
        }
        Box::pin(async move {
            let retry = async {
                // A simulated clock's sleep never yields, so yield here to let other tasks run.
                tokio::task::yield_now().await;
                clock.sleep(RETRY).await;
            };
            tokio::select! {
                biased;
                // Both waits are cancel safe: neither changes anything. `false` once the driver was dropped.
                changed = now.wait_for(|now| !Arc::ptr_eq(now, &seen)) => changed.is_ok(),
                () = retry => true,
            }
        })
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        let driver = Weak::clone(&self.me);
        Box::pin(async move {
            let Some(driver) = driver.upgrade() else { return };
            if let Err(error) = driver.suspect(disks).await {
                tracing::error!(%error, "cannot update the placement groups of a failed disk");
            }
        })
    }

    fn bad_copy(&self, copy: BadCopy) {
        // If the queue is full, the report is dropped; the next read finds the bad copy again.
        let _ = self.bad_copies.try_send(copy);
    }
}

fn are_same(one: &[Group], other: &[Group]) -> bool {
    let address = |slot: &Slot| slot.store.as_ref().map(|store| Arc::as_ptr(store).cast::<()>());
    let same_slot = |(a, b): (&Slot, &Slot)| (a.disk, a.state, address(a)) == (b.disk, b.state, address(b));
    let same = |(a, b): (&Group, &Group)| {
        (a.id, a.epoch, &a.place) == (b.id, b.epoch, &b.place) && a.slots.iter().zip(&b.slots).all(same_slot)
    };
    one.len() == other.len() && one.iter().zip(other).all(same)
}
