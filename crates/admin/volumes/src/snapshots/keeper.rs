//! What the leader does by itself: it takes scheduled snapshots, empties the trash, flattens clones, and measures what snapshots hold.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use meta_client::MetaService;
use namespace::{SnapshotChange, SnapshotId};
use parking_lot::{Mutex, MutexGuard};
use placement::{Scan, ScanBudget};
use status::problem::{CAUSE, Code, Problem};
use status::released;
use status::snapshot::SnapshotSummary;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use types::VolumeId;

use super::catalog::Entry;
use super::clones::{self, TEMPORARY, TEMPORARY_MAX};
use super::early_purge::{self, DiskSpace, TrashOwners};
use super::held::{Measurement, Measurements};
use super::tended::Tended;
use super::{Done, run, schedule, taking};

/// The pause between two looks at the volumes, and how many times longer than a look it is at least.
const PASS: Duration = Duration::from_secs(2);
const IDLE_FACTOR: u32 = 50;

/// A measurement counts as this many more rows.
const VOLUME_ROWS: usize = 20;

/// The longest pause of the schedules. A look can also be slow because it has waited for an election.
const PASS_MAX: Duration = Duration::from_secs(10);

/// The pause before the next look while some schedules wait for their turn.
const SCHEDULES_AGAIN: Duration = Duration::from_millis(200);

/// How often the remaining time of a volume in the trash is recorded for the next leader.
const RECORD_EVERY: u64 = 300;

/// A clone is flattened when a purged volume has been kept only for it for this long. Backup tools delete theirs sooner.
const FLATTEN_AFTER: Duration = Duration::from_secs(3_600);

/// Volumes whose schedules run at once. One with an unresponsive mount takes seconds.
const SCHEDULES_MAX: usize = 64;

/// See the module.
#[derive(Default)]
pub struct Keeper {
    stats: Arc<SnapshotStats>,
    measurements: Arc<Measurements>,
    trash_owners: Arc<TrashOwners>,
    task: OnceLock<JoinHandle<()>>,
}

#[derive(Default)]
struct SnapshotStats(Mutex<State>);

#[derive(Default)]
struct State {
    summary: SnapshotSummary,
    /// The volumes with snapshots.
    with_snapshots: HashSet<VolumeId>,
    failures: BTreeMap<VolumeId, Problem>,
}

impl SnapshotStats {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Keeper {
    /// Starts the work, once. `service` must be able to flush mounts.
    pub fn start(
        &self,
        service: Arc<dyn MetaService>,
        budget: Arc<ScanBudget>,
        space: impl Fn() -> DiskSpace + Send + 'static,
    ) {
        let (stats, measurements, owners) =
            (Arc::clone(&self.stats), self.measurements(), self.trash_owners());
        self.task.get_or_init(|| {
            tokio::spawn(async move {
                let service = service.as_ref();
                let has_trash = || stats.state().summary.trashed_volumes > 0;
                let purged = || stats.state().summary.purged_early += 1;
                tokio::join!(
                    keep(service, &stats, &measurements),
                    measure(service, &budget, &measurements),
                    early_purge::make_room(service, &owners, space, has_trash, purged)
                );
            })
        });
    }

    /// Ends the work. Each of its steps is one command, so none is left half done.
    pub fn stop(&self) {
        self.task.get().into_iter().for_each(JoinHandle::abort);
    }

    /// The figures for the status document.
    pub fn summary(&self) -> SnapshotSummary {
        let state = self.stats.state();
        let problems: Vec<Problem> = state.failures.values().cloned().collect();
        let failing_schedules = problems.iter().map(released::text).collect();
        SnapshotSummary {
            held_bytes: self.measurements.total(),
            failing_schedules,
            problems,
            ..state.summary.clone()
        }
    }

    /// What the snapshots of each volume held when it was last measured.
    pub fn measurements(&self) -> Arc<Measurements> {
        Arc::clone(&self.measurements)
    }

    /// The owners of the volumes in the trash, which decide the order of an early purge.
    pub fn trash_owners(&self) -> Arc<TrashOwners> {
        Arc::clone(&self.trash_owners)
    }

    /// Whether a volume had snapshots at the last look.
    pub fn has_any(&self, volume: VolumeId) -> bool {
        self.stats.state().with_snapshots.contains(&volume)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.stop();
    }
}

/// What this leader has seen, by its monotonic clock.
#[derive(Default)]
struct Timers {
    /// When each volume in the trash expires, with the time of its deletion.
    trash: HashMap<(VolumeId, types::Nanos), Instant>,
    /// Since when each snapshot has kept a purged volume for one clone, or each temporary one has existed. A temporary one is
    /// deleted long before its clone would be flattened.
    waiting: HashMap<SnapshotId, Instant>,
}

async fn keep(service: &dyn MetaService, stats: &SnapshotStats, measurements: &Measurements) {
    let (mut timers, mut running, mut next) = (Timers::default(), HashSet::new(), Instant::now());
    let mut tended = Tended::default();
    let mut schedules = FuturesUnordered::<BoxFuture<'_, (VolumeId, String, Done<()>)>>::new();
    loop {
        tokio::select! {
            Some((volume, name, result)) = schedules.next() => {
                running.remove(&volume);
                note_schedule(stats, volume, &name, result);
                continue;
            }
            () = tokio::time::sleep_until(next) => {}
        }
        let began = Instant::now();
        let refreshed = tended.refresh(service).await;
        next = Instant::now() + (began.elapsed() * IDLE_FACTOR).clamp(PASS, PASS_MAX);
        let (Ok(_), Some(now)) = (refreshed, wall_clock()) else { continue };
        let entries: Vec<&Entry> = tended.entries.values().collect();
        count(stats, &entries);
        timers.run(service, &entries).await;
        for entry in entries.into_iter().filter(|entry| schedule::has_work(entry, now)) {
            let (volume, name) = (entry.volume.id, entry.name());
            if running.len() >= SCHEDULES_MAX {
                next = Instant::now() + SCHEDULES_AGAIN;
            } else if running.insert(volume) {
                let entry = entry.clone();
                schedules.push(Box::pin(async move {
                    (volume, name, schedule::run(service, measurements, entry, now).await)
                }));
            }
        }
    }
}

fn wall_clock() -> Option<u64> {
    Some(std::time::SystemTime::UNIX_EPOCH.elapsed().ok()?.as_secs())
}

fn note_schedule(stats: &SnapshotStats, volume: VolumeId, name: &str, result: Done<()>) {
    let failures = &mut stats.state().failures;
    match result {
        Ok(()) => _ = failures.remove(&volume),
        Err(error) => {
            let problem = Problem::new(Code::SnapshotScheduleFailing, format!("{name}: {error}"));
            if failures.insert(volume, problem.about(name).with(CAUSE, &error)).is_none() {
                tracing::warn!(volume = name, %error, "cannot take a scheduled snapshot; retrying");
            }
        }
    }
}

fn count(stats: &SnapshotStats, entries: &[&Entry]) {
    let State { summary, with_snapshots, failures } = &mut *stats.state();
    let has_snapshots = entries.iter().filter(|entry| !entry.catalog.snapshots.is_empty());
    *with_snapshots = has_snapshots.map(|entry| entry.volume.id).collect();
    let trashed = || entries.iter().filter(|entry| entry.catalog.trashed.is_some());
    summary.snapshots = entries.iter().map(|entry| entry.snapshots().count() as u64).sum();
    summary.clones =
        entries.iter().filter(|entry| entry.catalog.depth > 0 && !entry.volume.is_deleted()).count() as u64;
    (summary.trashed_volumes, summary.trashed_bytes) =
        (trashed().count() as u64, trashed().map(|entry| entry.volume.used).sum());
    let scheduled = entries
        .iter()
        .filter(|entry| !entry.volume.is_deleted() && !entry.catalog.retention.schedule.is_empty());
    let scheduled: HashSet<VolumeId> = scheduled.map(|entry| entry.volume.id).collect();
    failures.retain(|volume, _| scheduled.contains(volume));
}

impl Timers {
    /// Purges what has expired in the trash, and lets go of the snapshots that are kept for nothing.
    async fn run(&mut self, service: &dyn MetaService, entries: &[&Entry]) {
        let (now, last) = (Instant::now(), std::mem::take(self));
        for entry in entries {
            if let Some(trashed) = entry.catalog.trashed {
                let key = (entry.volume.id, trashed.since);
                let expiry = last
                    .trash
                    .get(&key)
                    .copied()
                    .unwrap_or_else(|| now + Duration::from_secs(trashed.seconds_left));
                self.trash.insert(key, expiry);
            }
            for snapshot in &entry.catalog.snapshots {
                let is_temporary = !snapshot.is_deleted && snapshot.name.starts_with(TEMPORARY.as_bytes());
                if is_temporary || is_kept_for_one_clone(entry) {
                    let id = SnapshotId { volume: entry.volume.id, number: snapshot.number };
                    self.waiting.insert(id, last.waiting.get(&id).copied().unwrap_or(now));
                }
            }
        }
        for entry in entries {
            if let Err(error) = self.tend(service, entry, now).await {
                tracing::debug!(volume = entry.name(), %error, "cannot maintain the trash and the clones; retrying");
            }
        }
    }

    async fn tend(&self, service: &dyn MetaService, entry: &Entry, now: Instant) -> Done<()> {
        let has_waited =
            |id: SnapshotId, time| self.waiting.get(&id).is_some_and(|since| now - *since >= time);
        let volume = entry.volume.id;
        if let Some(trashed) = entry.catalog.trashed {
            let seconds_left = self.trash[&(volume, trashed.since)].saturating_duration_since(now).as_secs();
            if seconds_left == 0 && is_still_trashed(service, entry).await? {
                tracing::info!(volume = entry.name(), "purging a volume whose time in the trash is over");
                _ = run(service, SnapshotChange::Purge(volume)).await?;
            } else if seconds_left + RECORD_EVERY <= trashed.seconds_left
                && is_still_trashed(service, entry).await?
            {
                _ = run(service, SnapshotChange::AgeTrash { volume, seconds_left }).await?;
            }
        }
        let is_alone = entry.catalog.source.is_some_and(|source| has_waited(source, FLATTEN_AFTER));
        if is_alone && !entry.catalog.is_flattening && !entry.volume.is_deleted() {
            clones::flatten(service, entry).await?;
        }
        let ids = entry.snapshots().map(|snapshot| SnapshotId { volume, number: snapshot.number });
        for id in ids.filter(|id| has_waited(*id, TEMPORARY_MAX)).collect::<Vec<_>>() {
            taking::delete(service, id).await?;
        }
        Ok(())
    }
}

/// Whether a purged volume remains only for one clone. Flattening that clone then frees the volume's rows; flattening any other
/// would double them.
fn is_kept_for_one_clone(Entry { volume, catalog }: &Entry) -> bool {
    let is_purged = volume.is_deleted() && catalog.trashed.is_none();
    is_purged && matches!(&catalog.snapshots[..], [only] if only.is_deleted && only.clones == 1)
}

/// Whether a volume is in the trash since the time that its entry has. An entry is old while its partition does not answer.
async fn is_still_trashed(service: &dyn MetaService, entry: &Entry) -> Done<bool> {
    let since = |entry: &Entry| entry.catalog.trashed.map(|trashed| trashed.since);
    Ok(Entry::get(service, entry.volume.id).await?.is_some_and(|now| since(&now) == since(entry)))
}

/// Measures what snapshots hold when their volume has changed, as far as the budget allows.
async fn measure(service: &dyn MetaService, budget: &ScanBudget, measurements: &Measurements) {
    let (mut tended, mut outdated) = (Tended::default(), HashSet::new());
    loop {
        let looked = Instant::now();
        if let Ok(changed) = tended.refresh(service).await {
            let has_snapshots = |entry: &Entry| !entry.catalog.snapshots.is_empty();
            measurements.retain(|id| tended.entries.get(id).is_some_and(has_snapshots));
            outdated.retain(|id| tended.entries.contains_key(id));
            for (&id, entry) in tended.entries.iter().filter(|(_, entry)| has_snapshots(entry)) {
                // The references to a shared extent are counted in the ancestor that wrote it.
                if entry.catalog.ancestors.iter().chain([&id]).any(|id| changed.contains(id)) {
                    outdated.insert(id);
                }
                let is_current = !outdated.contains(&id) && measurements.confirm(id, looked);
                if !is_current
                    && budget.allows(Scan::HeldBytes, id)
                    && let Ok(Some(measurement)) = Measurement::take(service, entry, usize::MAX).await
                {
                    budget.charge(Scan::HeldBytes, id, measurement.rows + VOLUME_ROWS);
                    measurements.record(id, measurement, looked);
                    outdated.remove(&id);
                }
            }
        }
        sleep(PASS).await;
    }
}
