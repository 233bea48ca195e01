//! Purges volumes from the trash before their time, so that no write fails for their sake.
//!
//! Mounts count the trash as free space, and a write waits only a few seconds for it. Freeing a large volume takes longer, so the
//! leader purges ahead of the writers: it keeps free what they would use in the next minute, and a small minimum. Where space is
//! short only because disk files leave it to other programs, it keeps no minimum unless somebody writes.
//!
//! It does so for all disks together, and for each device class and node to which volumes are confined.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use meta_client::MetaService;
use namespace::{
    Answer, PlacementAnswer, PlacementQuery, Query, SnapshotAnswer, SnapshotChange, SnapshotId, SnapshotInfo,
    SnapshotQuery,
};
use parking_lot::Mutex;
use placement::{Area, UsableSpace};
use status::volume::EarlyPurge;
use store::Space;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use types::{Tier, VolumeId};

use super::catalog::{Entry, is_of_plan};
use super::tended::Tended;
use super::{AUTOMATIC, run};

/// How often the free space is checked, and how often while the trash was empty at the last look.
const SPACE_CHECK: Duration = Duration::from_millis(200);
const IDLE_SPACE_CHECK: Duration = Duration::from_millis(500);

/// How long the space of a purged volume is waited for, and how long when half of the minimum is used up.
const FREEING: Duration = Duration::from_secs(600);
const FREEING_WHEN_URGENT: Duration = Duration::from_secs(3);

/// Small disks are short of space below this, or below half, because a fifth is written in a moment.
const SHORT_BELOW: u64 = 2 << 30;

/// Small disks are full below this, or below an eighth, because each writer leaves a margin.
const FULL_BELOW: u64 = 64 << 20;

/// The rate of writes is measured over this time, and is expected to last so many times as long.
const WINDOW: Duration = Duration::from_secs(3);
const WINDOWS_AHEAD: u64 = 20;

/// Disks report their free space once a second, so a write may show only this much later.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// A volume with less than this part of the trash is purged last.
const NEGLIGIBLE_DIVISOR: u64 = 100;

/// Which volumes in the trash have the same owner. On Kubernetes, an owner is a namespace.
#[derive(Default)]
pub struct TrashOwners(Mutex<BTreeMap<VolumeId, usize>>);

impl TrashOwners {
    /// Replaces what is known with the IDs of each owner's volumes.
    pub(crate) fn set(&self, owners: &[Vec<u32>]) {
        let numbered = owners.iter().enumerate();
        *self.0.lock() =
            numbered.flat_map(|(owner, ids)| ids.iter().map(move |id| (VolumeId(*id), owner))).collect();
    }

    /// Keeps the volumes of the owner that has most. Those without an owner count as one owner's.
    ///
    /// Bytes are divided by their time in the trash, so that a week's retention does not give way to scratch volumes.
    fn keep_largest(&self, gains: &mut Vec<(&Entry, u64)>) {
        let (owners, mut shares) = (self.0.lock(), BTreeMap::<Option<usize>, f64>::new());
        let owner = |entry: &Entry| owners.get(&entry.volume.id).copied();
        for &(entry, gain) in gains.iter() {
            *shares.entry(owner(entry)).or_default() += gain as f64 / entry.trash_seconds().max(1) as f64;
        }
        let largest = shares.into_iter().max_by(|a, b| a.1.total_cmp(&b.1)).map(|(owner, _)| owner);
        gains.retain(|&(entry, _)| Some(owner(entry)) == largest);
    }
}

/// The state of the disks, which decides when the trash gives way.
pub struct DiskSpace {
    /// See [`Driver::usable_spaces`](placement::Driver::usable_spaces).
    pub areas: Vec<UsableSpace>,
    /// The volumes with data that stays on the disks because uploads to the bucket fail.
    pub stalled: BTreeSet<VolumeId>,
}

impl DiskSpace {
    /// The present state of a driver's disks.
    pub fn of(driver: &placement::Driver) -> DiskSpace {
        DiskSpace { areas: driver.usable_spaces(), stalled: driver.stalled_volumes() }
    }

    /// The bytes that purging a volume would make available in an area.
    fn gain(&self, area: &UsableSpace, Entry { volume, catalog, .. }: &Entry) -> u64 {
        // Its files may have been deleted before it.
        let going = catalog.snapshots.iter().filter(|snapshot| goes_with_volume(snapshot));
        let used = going.map(|snapshot| snapshot.used).fold(volume.used, u64::max);
        let is_on_disks = volume.options.tier != Tier::S3Only || self.stalled.contains(&volume.id);
        if is_on_disks { area.gain_from(&volume.options, used) } else { 0 }
    }

    fn short_areas(&self) -> impl Iterator<Item = &UsableSpace> {
        self.areas.iter().filter(|area| area.available.free < ample(area))
    }

    /// What a volume in the trash has to expect at this moment.
    pub(crate) fn outlook(&self, entry: &Entry) -> Option<EarlyPurge> {
        let areas = self.short_areas().filter(|area| self.gain(area, entry) > 0);
        let is_imminent = areas.map(|area| area.available.free < minimum(area)).max()?;
        Some(if is_imminent { EarlyPurge::Imminent } else { EarlyPurge::WhenNeeded })
    }
}

/// With this much free space, nothing is purged early.
fn ample(area: &UsableSpace) -> u64 {
    let total = area.available.total;
    // A node that reboots takes its free space along, which must not cost the trash.
    SHORT_BELOW.min(total / 2).max(if area.has_all_disks { total / 5 } else { 0 })
}

/// With less free space, writes may already be waiting. They use no space then, so their rate says nothing.
fn minimum(area: &UsableSpace) -> u64 {
    let total = area.available.total;
    let usual = FULL_BELOW.min(total / 8).max(total / 20).min(ample(area));
    // Other programs may free their space again, so it costs the trash only what writers need at present.
    let is_due_to_others = area.ceded > 0 && area.available.free.saturating_add(area.ceded) >= usual;
    if is_due_to_others { usual.min(FULL_BELOW.saturating_mul(area.writers)) } else { usual }
}

/// The space of the disks during the last [`WINDOW`].
struct Samples {
    began: Instant,
    taken: VecDeque<(Instant, Space)>,
}

impl Samples {
    fn new() -> Samples {
        Samples { began: Instant::now(), taken: VecDeque::new() }
    }

    /// Adds a sample, and returns the bytes that were written since the oldest.
    fn written(&mut self, now: Space) -> u64 {
        // The first reports may still show the last writes to the volume that has just been deleted.
        if self.began.elapsed() < REPORT_DELAY {
            return 0;
        }
        while self.taken.get(1).is_some_and(|(at, _)| at.elapsed() >= WINDOW) {
            self.taken.pop_front();
        }
        self.taken.push_back((Instant::now(), now));
        // A disk that leaves or returns changes only one of the two figures in this direction.
        let used = |space: Space| space.total.saturating_sub(space.free);
        let since =
            |then: Space| then.free.saturating_sub(now.free).min(used(now).saturating_sub(used(then)));
        self.taken.iter().map(|(_, then)| since(*then)).max().unwrap_or(0)
    }
}

/// Runs for ever. `on_purge` is called for each volume that is purged.
pub(super) async fn make_room(
    service: &dyn MetaService,
    owners: &TrashOwners,
    space: impl Fn() -> DiskSpace,
    has_trash: impl Fn() -> bool,
    on_purge: impl Fn(),
) {
    let (mut checks, mut purged) = (interval(SPACE_CHECK), Vec::<(Instant, Entry)>::new());
    let (mut trash, mut samples) = (Trash::default(), BTreeMap::<Area, Samples>::new());
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        if !has_trash() {
            sleep(IDLE_SPACE_CHECK).await;
        }
        purged.retain(|(at, _)| at.elapsed() < FREEING);
        let disks = space();
        // Writes from before a deletion say nothing about the need for its space, so samples end with the last candidate.
        let mut earlier = std::mem::take(&mut samples);
        if disks.short_areas().next().is_none() || trash.refresh(service, &disks).await.is_none() {
            continue;
        }
        let mut victim = None;
        for area in disks.short_areas() {
            let Some(entry) = trash.next_to_purge(&disks, area, owners) else { continue };
            let own = earlier.remove(&area.area).unwrap_or_else(Samples::new);
            let own = samples.entry(area.area.clone()).or_insert(own);
            let ahead = own.written(area.available).saturating_mul(WINDOWS_AHEAD);
            let (free, minimum) = (area.available.free, minimum(area));
            let patience = if free < minimum / 2 { FREEING_WHEN_URGENT } else { FREEING };
            let awaited = purged.iter().filter(|(at, _)| at.elapsed() < patience);
            let coming: u64 = awaited.map(|(_, entry)| disks.gain(area, entry)).sum();
            if free + coming < minimum.saturating_add(ahead).min(ample(area)) {
                victim = victim.or(Some((entry, &area.area)));
            }
        }
        if let Some((entry, Area { node, class })) = victim
            && let Ok(Ok(_)) = run(service, SnapshotChange::Purge(entry.volume.id)).await
        {
            let (volume, class) = (entry.name(), class.map(|class| class.to_string()));
            tracing::warn!(
                volume,
                node,
                class,
                "purged a volume from the trash early because space is short"
            );
            on_purge();
            purged.push((Instant::now(), entry.clone()));
            checks.reset_immediately();
        }
    }
}

/// The volumes in the trash.
#[derive(Default)]
struct Trash {
    tended: Tended,
    /// Whether purging each would free any space, until it or its source changes.
    frees_space: BTreeMap<VolumeId, bool>,
}

impl Trash {
    /// Finds out which volumes would free space where it is short. `None` if the service does not answer.
    async fn refresh(&mut self, service: &dyn MetaService, disks: &DiskSpace) -> Option<()> {
        let changed = self.tended.refresh(service).await.ok()?;
        let entries = &self.tended.entries;
        self.frees_space.retain(|id, _| {
            let source = entries.get(id).and_then(|entry| entry.catalog.source);
            let is_current =
                !changed.contains(id) && source.is_none_or(|source| !changed.contains(&source.volume));
            is_current && service.is_reachable(*id)
        });
        for (id, entry) in entries {
            if entry.catalog.trashed.is_some()
                && !self.frees_space.contains_key(id)
                && service.is_reachable(*id)
                && disks.short_areas().any(|area| disks.gain(area, entry) > 0)
            {
                self.frees_space.insert(*id, frees_space(service, entries, entry).await);
            }
        }
        Some(())
    }

    /// Of the volumes whose purge helps an area, the one that expires first among those of the largest owner.
    fn next_to_purge(&self, disks: &DiskSpace, area: &UsableSpace, owners: &TrashOwners) -> Option<&Entry> {
        let freeing = self.frees_space.iter().filter(|(_, frees)| **frees);
        let entries = freeing.filter_map(|(id, _)| self.tended.entries.get(id));
        let gains = entries.map(|entry| (entry, disks.gain(area, entry)));
        let mut candidates = Vec::from_iter(gains.filter(|(_, gain)| *gain > 0));
        let all: u64 = candidates.iter().map(|(_, gain)| gain).sum();
        owners.keep_largest(&mut candidates);
        let first = candidates.into_iter().min_by_key(|(entry, gain)| {
            let expiry = entry.catalog.trashed.map(|trashed| (trashed.seconds_left, trashed.since));
            (*gain < all / NEGLIGIBLE_DIVISOR, expiry)
        });
        first.filter(|_| all > area.shortfall).map(|(entry, _)| entry)
    }
}

fn goes_with_volume(snapshot: &SnapshotInfo) -> bool {
    snapshot.clones == 0 && (snapshot.name.starts_with(AUTOMATIC.as_bytes()) || is_of_plan(&snapshot.name))
}

/// Whether a snapshot of a volume is known to keep all its data after its purge.
pub(crate) async fn is_kept_by_a_snapshot(service: &dyn MetaService, entry: &Entry) -> bool {
    let snapshots = &entry.catalog.snapshots;
    let Some(newest) = snapshots.last().filter(|_| !snapshots.iter().any(goes_with_volume)) else {
        return false;
    };
    let query = SnapshotQuery::HasDataChanged(SnapshotId { volume: entry.volume.id, number: newest.number });
    let answer = service.read(Query::Snapshots(query)).await;
    matches!(answer, Ok(Answer::Snapshots(SnapshotAnswer::HasDataChanged(false))))
}

/// `false` if snapshots are known to keep all data of a volume after its purge.
async fn frees_space(service: &dyn MetaService, entries: &BTreeMap<VolumeId, Entry>, entry: &Entry) -> bool {
    let (volume, catalog) = (entry.volume.id, &entry.catalog);
    if !catalog.snapshots.is_empty() {
        return !is_kept_by_a_snapshot(service, entry).await;
    }
    let stays = |source: SnapshotId| {
        entries.get(&source.volume).is_some_and(|entry| entry.snapshot_numbered(source.number).is_ok())
    };
    if !catalog.source.is_some_and(stays) {
        return true;
    }
    // The snapshot keeps all that the clone has not written itself.
    let own = service.read(Query::Placement(PlacementQuery::Extents { volume, after: None, look: 1 })).await;
    !matches!(own, Ok(Answer::Placement(PlacementAnswer::Extents { next: None, .. })))
}
