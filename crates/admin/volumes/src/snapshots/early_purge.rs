//! Purges volumes from the trash before their time, so that no write fails for their sake.
//!
//! Mounts count the trash as free space, and a write waits only a few seconds for it. Freeing a large volume takes longer, so the
//! leader purges ahead of the writers: it keeps free what they would use in the next minute, and a small minimum.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use meta_client::MetaService;
use namespace::{
    Answer, PlacementAnswer, PlacementQuery, Query, SnapshotAnswer, SnapshotChange, SnapshotId, SnapshotInfo,
    SnapshotQuery, VolumeInfo,
};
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

/// A volume with less than this part of the trash is purged last.
const NEGLIGIBLE_DIVISOR: u64 = 100;

/// The state of the disks, which decides when the trash gives way.
pub struct DiskSpace {
    /// The space of the available disks.
    pub available: Space,
    /// Whether those are all disks that hold data.
    pub has_all_disks: bool,
    /// Deleting fewer bytes makes no room, because disk files return them to filesystems that other programs have filled.
    pub shortfall: u64,
    /// The volumes with data that stays on the disks because uploads to the bucket fail.
    pub stalled: BTreeSet<VolumeId>,
}

impl DiskSpace {
    /// The present state of a driver's disks.
    pub fn of(driver: &placement::Driver) -> DiskSpace {
        let placement::UsableSpace { available, has_all_disks, shortfall } = driver.usable_space();
        DiskSpace { available, has_all_disks, shortfall, stalled: driver.stalled_volumes() }
    }

    /// With this much free space, nothing is purged early.
    fn ample(&self) -> u64 {
        let total = self.available.total;
        // A node that reboots takes its free space along, which must not cost the trash.
        SHORT_BELOW.min(total / 2).max(if self.has_all_disks { total / 5 } else { 0 })
    }

    /// With less free space, writes may already be waiting. They use no space then, so their rate says nothing.
    fn minimum(&self) -> u64 {
        let total = self.available.total;
        FULL_BELOW.min(total / 8).max(total / 20).min(self.ample())
    }

    fn is_used_by(&self, volume: &VolumeInfo) -> bool {
        volume.used > 0 && (volume.options.tier != Tier::S3Only || self.stalled.contains(&volume.id))
    }

    /// What a volume in the trash has to expect at this moment.
    pub(crate) fn outlook(&self, volume: &VolumeInfo) -> Option<EarlyPurge> {
        let free = self.available.free;
        let outlook = if free < self.minimum() { EarlyPurge::Imminent } else { EarlyPurge::WhenNeeded };
        (free < self.ample() && self.is_used_by(volume)).then_some(outlook)
    }
}

/// The space of the disks during the last [`WINDOW`].
#[derive(Default)]
struct Samples(VecDeque<(Instant, Space)>);

impl Samples {
    /// Adds a sample, and returns the bytes that were written since the oldest.
    fn written(&mut self, now: Space) -> u64 {
        while self.0.get(1).is_some_and(|(at, _)| at.elapsed() >= WINDOW) {
            self.0.pop_front();
        }
        self.0.push_back((Instant::now(), now));
        // A disk that leaves or returns changes only one of the two figures in this direction.
        let used = |space: Space| space.total.saturating_sub(space.free);
        let since =
            |then: Space| then.free.saturating_sub(now.free).min(used(now).saturating_sub(used(then)));
        self.0.iter().map(|(_, then)| since(*then)).max().unwrap_or(0)
    }
}

/// Runs for ever. `on_purge` is called for each volume that is purged.
pub(super) async fn make_room(
    service: &dyn MetaService,
    space: impl Fn() -> DiskSpace,
    has_trash: impl Fn() -> bool,
    on_purge: impl Fn(),
) {
    let (mut checks, mut purged) = (interval(SPACE_CHECK), Vec::<(Instant, u64)>::new());
    let (mut trash, mut samples) = (Trash::default(), Samples::default());
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        if !has_trash() {
            sleep(IDLE_SPACE_CHECK).await;
        }
        purged.retain(|(at, _)| at.elapsed() < FREEING);
        let disks = space();
        let (free, minimum) = (disks.available.free, disks.minimum());
        let next = if free < disks.ample() { trash.next_to_purge(service, &disks).await } else { None };
        let Some(entry) = next else {
            // Writes from before a deletion say nothing about the need for its space.
            samples.0.clear();
            continue;
        };
        let ahead = samples.written(disks.available).saturating_mul(WINDOWS_AHEAD);
        let patience = if free < minimum / 2 { FREEING_WHEN_URGENT } else { FREEING };
        let coming: u64 =
            purged.iter().filter(|(at, _)| at.elapsed() < patience).map(|(_, bytes)| bytes).sum();
        if free + coming < minimum.saturating_add(ahead).min(disks.ample())
            && let Ok(Ok(_)) = run(service, SnapshotChange::Purge(entry.volume.id)).await
        {
            tracing::warn!(
                volume = entry.name(),
                "purged a volume from the trash early because space is short"
            );
            on_purge();
            purged.push((Instant::now(), entry.volume.used));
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
    /// The oldest volume whose purge helps.
    async fn next_to_purge(&mut self, service: &dyn MetaService, disks: &DiskSpace) -> Option<&Entry> {
        let changed = self.tended.refresh(service).await.ok()?;
        let entries = &self.tended.entries;
        self.frees_space.retain(|id, _| {
            let source = entries.get(id).and_then(|entry| entry.catalog.source);
            !changed.contains(id) && source.is_none_or(|source| !changed.contains(&source.volume))
        });
        let mut candidates = Vec::new();
        for (id, entry) in entries {
            if entry.catalog.trashed.is_none()
                || !disks.is_used_by(&entry.volume)
                || !service.is_reachable(*id)
            {
                continue;
            }
            let frees = match self.frees_space.get(id) {
                Some(frees) => *frees,
                None => frees_space(service, entries, entry).await,
            };
            self.frees_space.insert(*id, frees);
            candidates.extend(frees.then_some(entry));
        }
        if candidates.iter().map(|entry| entry.volume.used).sum::<u64>() <= disks.shortfall {
            return None;
        }
        let negligible = candidates.iter().map(|entry| entry.volume.used / NEGLIGIBLE_DIVISOR).sum::<u64>();
        candidates.into_iter().min_by_key(|entry| {
            (entry.volume.used < negligible, entry.catalog.trashed.map(|trashed| trashed.since))
        })
    }
}

/// `false` if snapshots are known to keep all data of a volume after its purge.
async fn frees_space(service: &dyn MetaService, entries: &BTreeMap<VolumeId, Entry>, entry: &Entry) -> bool {
    let (volume, catalog) = (entry.volume.id, &entry.catalog);
    let goes_with_volume = |snapshot: &SnapshotInfo| {
        snapshot.clones == 0
            && (snapshot.name.starts_with(AUTOMATIC.as_bytes()) || is_of_plan(&snapshot.name))
    };
    if catalog.snapshots.iter().any(goes_with_volume) {
        return true;
    }
    if let Some(newest) = catalog.snapshots.last() {
        let query = SnapshotQuery::HasDataChanged(SnapshotId { volume, number: newest.number });
        let answer = service.read(Query::Snapshots(query)).await;
        return !matches!(answer, Ok(Answer::Snapshots(SnapshotAnswer::HasDataChanged(false))));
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
