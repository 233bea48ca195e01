//! What the movers have seen, and the status of the bucket.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use extents::Placement;
use futures_util::future::join_all;
use status::bucket::{BucketReport, BucketState};
use types::Feature;

use super::verify::Findings;
use super::{Shared, Task};

const ASK_EVERY: Duration = Duration::from_secs(2);

/// The most hot extents and damaged blobs that are remembered.
pub(super) const REMEMBERED_MAX: usize = 1 << 16;

/// The state is no longer `current` once the roots have been unreadable for so many recovery point objectives.
const UNREAD_MAX: u32 = 3;

/// What the tasks tell each other and the status. Times are by the monotonic clock.
#[derive(Default)]
pub(super) struct SyncStats {
    began: Duration,
    /// Why the prefix is not written.
    pub(super) refusal: Option<String>,
    /// The tasks whose last step has failed.
    pub(super) errors: BTreeMap<Task, String>,
    /// Whether the last step of each task has failed for lack of room in the bucket.
    pub(super) is_full: BTreeMap<Task, bool>,
    pub(super) failures: u64,
    /// Whether the root for the last cut has been written.
    pub(super) has_last_cut: bool,
    /// The latest time at which the newest root had every change.
    pub(super) current_at: Option<Duration>,
    /// The time of the newest root when this leader began, in seconds since 1970.
    pub(super) found_point: Option<u64>,
    /// Recovery points are made without a pause.
    pub(super) is_hurried: bool,
    /// This many roots are written even if nothing changes, to replace lost ones or those that keep garbage from being deleted.
    pub(super) roots_wanted: usize,
    /// The roots may differ from those that this leader has written.
    pub(super) are_roots_stale: bool,
    pub(super) findings: Findings,
    /// The dead objects whose deletion the store denies.
    pub(super) undeletable: u64,
    pub(super) syncing: Vec<String>,
    pub(super) blobs: u64,
    pub(super) blob_bytes: u64,
    pub(super) uploaded_at: Duration,
    uploaded_bytes: u64,
    turns: usize,
    fetched: u64,
    cached: u64,
}

impl SyncStats {
    pub(super) fn new(began: Duration) -> SyncStats {
        SyncStats { began, ..SyncStats::default() }
    }

    /// Whether a task is failing because the bucket is full.
    pub(super) fn lacks_room(&self) -> bool {
        self.errors.keys().any(|task| self.is_full.get(task) == Some(&true))
    }

    /// The state of a bucket that is written and has lost nothing.
    fn timeliness(&self, now: Duration, rpo: Duration) -> BucketState {
        let is_recent = self.current_at.is_some_and(|at| now <= at + rpo);
        let read_at = self.findings.read_at;
        let is_unread =
            self.errors.contains_key(&Task::Verify) && now > read_at.unwrap_or(self.began) + UNREAD_MAX * rpo;
        match self.current_at {
            None if now <= self.began + rpo => BucketState::Starting,
            _ if !is_recent || is_unread => BucketState::Behind,
            _ if read_at.is_none() => BucketState::Starting,
            _ => BucketState::Current,
        }
    }

    /// Counts up, so that movers take turns.
    pub(super) fn next_turn(&mut self) -> usize {
        self.turns += 1;
        self.turns
    }

    pub(super) fn note_upload(&mut self, bytes: u64, now: Duration) {
        (self.uploaded_bytes, self.uploaded_at) = (self.uploaded_bytes + bytes, now);
        (self.blobs, self.blob_bytes) = (self.blobs + 1, self.blob_bytes + bytes);
    }
}

impl Shared {
    pub(super) async fn watch_movers(&self) -> Infallible {
        loop {
            self.ask_movers().await;
            self.sleep(ASK_EVERY).await;
        }
    }

    /// Gives the movers the keys of the blobs, and takes their reports.
    pub(super) async fn ask_movers(&self) {
        // Agents of release 0.1 would refuse the call.
        let movers =
            self.parts.driver.movers().filter(|_| self.parts.driver.has(Feature::Bucket)).unwrap_or_default();
        let keys = self.blob_keys();
        let reports = join_all(movers.iter().map(|(_, mover)| mover.report(&keys))).await;
        let (mut offload, mut stats) = (self.parts.driver.offload(), self.stats());
        stats.errors.remove(&Task::Read);
        for report in reports.into_iter().flatten() {
            let room =
                [offload.hot.len(), offload.damaged.len()].map(|len| REMEMBERED_MAX.saturating_sub(len));
            offload.hot.extend(report.hot.into_iter().take(room[0]));
            let new = report.damaged.into_iter().take(room[1]).filter(|id| offload.damaged.insert(*id));
            stats.findings.lost_objects += new.count() as u64;
            (stats.fetched, stats.cached) = (stats.fetched + report.fetched, stats.cached + report.cached);
            stats.errors.extend(report.error.map(|error| (Task::Read, error)));
        }
    }

    pub(super) fn report(&self) -> BucketReport {
        let damaged_blobs = self.parts.driver.offload().damaged.len() as u64;
        let is_drill = self.parts.driver.is_drill();
        let (backlog_bytes, _) = self.feed().backlog();
        let (now, rpo, stats) = (self.elapsed(), self.parts.settings.rpo, self.stats());
        let age = stats.current_at.map(|at| now.saturating_sub(at));
        let Findings { damaged_metadata, lost_objects, verified_at, .. } = stats.findings;
        let state = match stats.refusal {
            _ if is_drill => BucketState::ReadOnly,
            Some(_) => BucketState::Refused,
            None if damaged_blobs + damaged_metadata > 0 => BucketState::Damaged,
            None => stats.timeliness(now, rpo),
        };
        // A leader that is overdue with its first recovery point tells the age of its predecessor's.
        let found = stats.found_point.filter(|_| state == BucketState::Behind);
        let found_age = found.map(|time| self.parts.clock.now().unix_secs().saturating_sub(time));
        BucketReport {
            location: self.parts.bucket.store.location(),
            state,
            error: stats.refusal.as_ref().or(stats.errors.values().next()).cloned(),
            rpo_seconds: rpo.as_secs(),
            recovery_point_age_seconds: age.map(|age| age.as_secs()).or(found_age),
            backlog_bytes,
            syncing: stats.syncing.clone(),
            blobs: stats.blobs,
            blob_bytes: stats.blob_bytes,
            damaged_blobs,
            uploaded_bytes: stats.uploaded_bytes,
            fetched_reads: stats.fetched,
            cached_reads: stats.cached,
            failures: stats.failures,
            damaged_metadata,
            lost_objects,
            undeletable_objects: stats.undeletable,
            is_full: stats.lacks_room(),
            harmful_rules: stats.findings.lifecycle.harmful_rules.clone(),
            lifecycle_doubt: stats.findings.lifecycle.doubt(),
            verified_age_seconds: verified_at.map(|at| now.saturating_sub(at).as_secs()),
            ..BucketReport::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BucketState, Duration, SyncStats, Task};

    #[test]
    fn a_recovery_point_is_current_only_while_its_roots_can_be_read() {
        let (at, mut stats) = (Duration::from_secs, SyncStats::default());
        let state = |stats: &mut SyncStats, now| {
            stats.current_at = Some(at(now));
            stats.timeliness(at(now), at(60))
        };
        assert_eq!(state(&mut stats, 1), BucketState::Starting);
        stats.findings.read_at = Some(at(2));
        assert_eq!(state(&mut stats, 3), BucketState::Current);
        stats.errors.insert(Task::Verify, "no such bucket".into());
        assert_eq!([182, 183].map(|now| state(&mut stats, now)), [BucketState::Current, BucketState::Behind]);
    }
}
