//! Sweep: garbage collection of the fragments that no row names. `cleanup.rs` says which of them are deleted.
//!
//! Disks list their fragments by extent ID, and each event can leave garbage only under certain IDs. So the sweep *visits* a
//! disk for just those, within the [`ScanBudget`]:
//!
//! | event | extents | when |
//! |---|---|---|
//! | A session ends, or a volume is gone. | those that were not visited yet | at once |
//! | A session settles extents, whose puts may have failed. | those | within a minute |
//! | A disk misses a deletion or a visit, or a stray has to stay. | those | within a minute, if the disk works |
//! | A disk's index is rebuilt. | all | at once, after the disk is fenced again (`rebuilt`) |
//! | The leader changes. | those that the last leader had yet to visit | at once |
//! | The metadata is restored. | all | when the data of the lost history is no longer kept |
//!
//! A slow `round` over all fragments finds whatever else there is.

pub(crate) mod ranges;
mod rebuilt;
pub(crate) mod round;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use store::DiskId;
use types::{ExtentId, Feature, FragmentId, FragmentKind, GroupId, LayoutId};

use self::ranges::Ranges;
use self::round::{Position, Round};
use self::sessions::Sessions;
use crate::background::Pace;
use crate::cleanup::{Cleanup, Scope, SweepError};
use crate::driver::{Driver, DriverError};
use crate::records::{SWEEP, SWEEP_OF_OLD_RELEASES};
use crate::scans::{Scan, ScanBudget};
use crate::stats::PlacementStats;

/// The first and the longest interval at which the visits that can wait become due. The first ones follow each other faster:
/// fragments of an earlier engine are known to be garbage only after the failover of its mounts.
const RELEASE_EVERY: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];

/// Each volume whose sessions were read delays the next reading by this much.
const PAUSE_PER_VOLUME: Duration = Duration::from_millis(5);

/// A listing counts as this many rows, besides the fragments that are examined.
const LISTING_ROWS: usize = 16;

/// The fragments that are listed at the start of a range, which may be short. Each further listing in it is four times as long.
const FIRST_LISTING: usize = 16;

/// How often a visit that waits for the budget asks again.
const BUDGET_POLL: Duration = Duration::from_millis(100);

/// The shortest time between two saves of the [`Progress`], and the same if only the round has advanced.
const SAVE_EVERY: Duration = Duration::from_secs(10);
const SAVE_ROUND_EVERY: Duration = Duration::from_secs(3_600);

/// The most ranges that fit into a record. After a change of the leader, the round finds the garbage of any others.
const SAVED_RANGES_MAX: usize = 768;

/// How long the fragments from before a restore or a recovery stay on the disks without a row. That is long enough to
/// notice that the wrong backup was restored, or to find a replica with a longer log.
pub const KEPT_AFTER_RESTORE: Duration = Duration::from_secs(24 * 3_600);

/// What the next leader continues with. A small cluster has no such record, because its next leader sweeps all of it at once.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Progress {
    round: Option<Position>,
    /// The extents that some disk was not visited for yet.
    unvisited: Vec<[String; 2]>,
    restore: Restore,
}

/// The last restore that a sweep has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Restore {
    epoch: u32,
    /// When all disks are visited for it, in seconds since 1970. `None` once that has begun.
    visit_at: Option<u64>,
}

/// The search of one disk for some extents.
struct Visit {
    disk: DiskId,
    ranges: Ranges,
    groups: BTreeSet<GroupId>,
    /// The cursor within the first group.
    after: Option<FragmentId>,
    /// The most fragments of the next listing.
    listing: usize,
}

/// See the module.
pub struct Sweep {
    driver: Arc<Driver>,
    stats: Arc<PlacementStats>,
    round: Round,
    sessions: Sessions,
    restore: Restore,
    visit: Option<Visit>,
    /// The disks take turns, in the order of their IDs.
    last_visited: Option<DiskId>,
    /// The extents to visit each disk for: as soon as it works, and from the next release on.
    due: BTreeMap<DiskId, Ranges>,
    later: BTreeMap<DiskId, Ranges>,
    release_every: Duration,
    next_release: Duration,
    next_refresh: Duration,
    next_round_step: Duration,
    next_save: Duration,
    saved_at: Duration,
}

impl Sweep {
    /// A sweep that continues the work of the previous leader.
    pub fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> Sweep {
        let (now, progress) = (driver.elapsed(), driver.record::<Progress>(SWEEP));
        let mut sweep = Sweep {
            driver,
            stats,
            round: Round::default(),
            sessions: Sessions::default(),
            restore: Restore::default(),
            visit: None,
            last_visited: None,
            due: BTreeMap::new(),
            later: BTreeMap::new(),
            release_every: RELEASE_EVERY[0],
            next_release: now + RELEASE_EVERY[0],
            next_refresh: now,
            next_round_step: now,
            next_save: now,
            saved_at: now,
        };
        if let Some(Progress { round, unvisited, restore }) = progress {
            (sweep.round, sweep.restore) = (Round::resumed(round), restore);
            sweep.visit_all_disks(&Ranges::from_text(&unvisited));
        }
        sweep
    }

    /// Does the next work that is due, and returns how long to pause.
    pub(crate) async fn advance(&mut self, pace: &Pace) -> Result<Duration, SweepError> {
        let now = self.driver.elapsed();
        // This precedes the first round, which finds the garbage among the extents that were final before.
        if now >= self.next_refresh {
            let mut ended = Ranges::default();
            let volumes = self.sessions.refresh(self.driver.service(), &mut ended).await?;
            self.next_refresh = now + 2 * pace.watch_every + PAUSE_PER_VOLUME * volumes;
            self.visit_all_disks(&ended);
        }
        for disk in self.driver.fence_rebuilt_disks().await {
            self.due.insert(disk, Ranges::everything());
        }
        if now >= self.next_release {
            self.release_every = (self.release_every * 8).min(RELEASE_EVERY[1]).min(pace.sweep_every);
            self.next_release = now + self.release_every;
            self.release();
        }
        if now >= self.next_save {
            self.next_save = now + SAVE_EVERY;
            // The save that follows also advances the log's time, by which the fragments are kept.
            self.follow_restore();
            // Garbage is freed even while the metadata is read-only.
            if let Err(error) = self.save(now).await {
                tracing::debug!(%error, "cannot save the progress of the sweep; retrying");
            }
        }
        let mut pause = pace.watch_every;
        if now >= self.next_round_step && (self.round.is_running() || self.driver.view().is_settled) {
            let is_over = self.step_round().await?;
            let rest = if is_over { pace.sweep_every } else { self.round.pause.min(pace.sweep_every) };
            (self.next_round_step, pause) = (now + rest, pace.between_steps);
        }
        if !self.driver.scans().allows(Scan::Sweep, ScanBudget::ALL_VOLUMES) {
            return Ok(pause.min(BUDGET_POLL));
        }
        Ok(if self.step_visit().await? { pace.between_steps } else { pause })
    }

    fn follow_restore(&mut self) {
        let (epoch, now) = (self.driver.state().restored, self.driver.wall());
        if epoch != self.restore.epoch {
            self.restore = Restore { epoch, visit_at: Some(now + KEPT_AFTER_RESTORE.as_secs() + 1) };
        }
        if self.restore.visit_at.take_if(|at| now >= *at).is_some() {
            self.visit_all_disks(&Ranges::everything());
        }
    }

    fn visit_all_disks(&mut self, ranges: &Ranges) {
        if !ranges.is_empty() {
            for row in self.driver.state().disks.iter().filter(|row| !row.retired) {
                self.due.entry(DiskId(row.disk)).or_default().add_all(ranges);
            }
        }
    }

    /// Makes the visits due that could wait, and forgets those of disks that are gone.
    fn release(&mut self) {
        let settled = self.sessions.take_settled();
        self.visit_all_disks(&settled);
        let undeleted = std::mem::take(&mut self.driver.hints().undeleted);
        for (disk, ranges) in std::mem::take(&mut self.later).into_iter().chain(undeleted) {
            self.due.entry(disk).or_default().add_all(&ranges);
        }
        let state = self.driver.state();
        let disks: BTreeSet<_> = state.disks.iter().filter(|row| !row.retired).map(|row| row.disk).collect();
        self.due.retain(|disk, ranges| disks.contains(&disk.0) && !ranges.is_empty());
    }

    fn begin_visit(&mut self) -> Option<Visit> {
        let from = self.last_visited.map_or(Bound::Unbounded, Bound::Excluded);
        let mut disks = self.due.range((from, Bound::Unbounded)).chain(&self.due).map(|(disk, _)| *disk);
        let disk = disks.find(|disk| self.driver.presence().works(*disk))?;
        self.last_visited = Some(disk);
        let (groups, usage) = (self.driver.snapshot(), self.driver.presence().usage(disk));
        let own = groups.iter().filter(|group| group.slots.iter().any(|slot| slot.disk == disk));
        let stored = usage.iter().flat_map(|usage| usage.keys().copied());
        let groups = own.map(|group| group.id).chain(stored).collect();
        Some(Visit { disk, ranges: self.due.remove(&disk)?, groups, after: None, listing: FIRST_LISTING })
    }

    /// Checks the next fragments of a visit. `false` if none is due.
    async fn step_visit(&mut self) -> Result<bool, SweepError> {
        let Some(mut visit) = self.visit.take().or_else(|| self.begin_visit()) else { return Ok(false) };
        let (disk, Some(&group)) = (visit.disk, visit.groups.first()) else { return Ok(true) };
        let after = visit.after.or_else(|| visit.ranges.before_first().map(|id| last_fragment(group, id)));
        let scope = Scope::Within(&visit.ranges, visit.listing);
        let examined =
            Cleanup { driver: &self.driver, stats: &self.stats, disk, group, scope }.step(after).await;
        let rows = LISTING_ROWS + examined.as_ref().map_or(0, |examined| examined.count);
        self.driver.scans().charge(Scan::Sweep, ScanBudget::ALL_VOLUMES, rows);
        let (works, later) = (self.driver.presence().works(disk), self.later.entry(disk).or_default());
        match examined {
            Ok(examined) if works => {
                later.add_ids(examined.left);
                let is_in_range = examined.last.is_some_and(|last| visit.ranges.contains(last.extent));
                visit.listing = if is_in_range { visit.listing.saturating_mul(4) } else { FIRST_LISTING };
                visit.after = examined.last.and_then(|last| match is_in_range {
                    true => Some(last),
                    false => visit.ranges.end_of_gap(last.extent).map(|id| last_fragment(group, id)),
                });
                if visit.after.is_none() {
                    visit.groups.pop_first();
                }
                self.visit = Some(visit);
                Ok(true)
            }
            Err(error @ (SweepError::Ask(_) | SweepError::Driver(_))) => {
                self.visit = Some(visit);
                Err(error)
            }
            // A disk that fails does not keep others from being visited.
            failed => {
                later.add_all(&visit.ranges);
                failed.map(|_| true)
            }
        }
    }

    async fn save(&mut self, now: Duration) -> Result<(), DriverError> {
        if !self.driver.has(Feature::Jobs) {
            return Ok(());
        }
        let unneeded = [Some(SWEEP_OF_OLD_RELEASES), (!self.round.is_large).then_some(SWEEP)];
        for key in unneeded.into_iter().flatten() {
            if self.driver.records().has(key) {
                self.driver.delete_record(key).await?;
            }
        }
        if !self.round.is_large {
            return Ok(());
        }
        let mut unvisited = self.sessions.unreported();
        let visit = self.visit.iter().map(|visit| &visit.ranges);
        self.due
            .values()
            .chain(self.later.values())
            .chain(visit)
            .for_each(|ranges| unvisited.add_all(ranges));
        unvisited.shrink_to(SAVED_RANGES_MAX);
        let unvisited = unvisited.to_text().take(SAVED_RANGES_MAX).collect();
        let progress = Progress { round: self.round.position(), unvisited, restore: self.restore };
        let is_due = self.driver.record::<Progress>(SWEEP).is_none_or(|saved| {
            (&saved.unvisited, saved.restore) != (&progress.unvisited, progress.restore)
                || saved != progress && now >= self.saved_at + SAVE_ROUND_EVERY
        });
        if is_due {
            self.driver.put_record(SWEEP, &progress).await?;
            self.saved_at = now;
        }
        Ok(())
    }
}

/// A cursor that lies after all fragments of an extent.
fn last_fragment(group: GroupId, extent: ExtentId) -> FragmentId {
    FragmentId { group, extent, layout: LayoutId(u32::MAX), index: u8::MAX, kind: FragmentKind::Data }
}

impl Driver {
    /// Notes that a disk may still have fragments of these extents that should have been deleted. Call it once the rows show that.
    pub(crate) fn note_undeleted(&self, disk: DiskId, extents: impl IntoIterator<Item = ExtentId>) {
        self.hints().undeleted.entry(disk).or_default().add_ids(extents);
    }
}
