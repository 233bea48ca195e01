//! What the gateways have seen, and the status of the bucket.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use extents::Placement;
use futures_util::future::join_all;
use status::bucket::{BucketReport, BucketState};

use super::{Shared, Task};

const ASK_EVERY: Duration = Duration::from_secs(2);

/// The most hot extents and damaged blobs that are remembered.
const REMEMBERED_MAX: usize = 1 << 16;

/// What the tasks tell each other and the status. Times are by the monotonic clock.
#[derive(Default)]
pub(super) struct Figures {
    began: Duration,
    /// Why the prefix is not written.
    pub(super) refusal: Option<String>,
    /// The tasks whose last step has failed.
    pub(super) errors: BTreeMap<Task, String>,
    /// Whether the last step of each task has failed for lack of room in the bucket.
    pub(super) is_full: BTreeMap<Task, bool>,
    pub(super) failures: u64,
    /// Whether the last cut has its root.
    pub(super) has_last_cut: bool,
    /// The latest time at which the newest root had every change.
    pub(super) current_at: Option<Duration>,
    /// Recovery points are made without a pause.
    pub(super) is_hurried: bool,
    /// So many are made even if nothing changes, because old roots hold garbage back.
    pub(super) roots_wanted: usize,
    /// The roots may differ from those that this leader has written.
    pub(super) are_roots_stale: bool,
    pub(super) syncing: Vec<String>,
    pub(super) blobs: u64,
    pub(super) blob_bytes: u64,
    pub(super) uploaded_at: Duration,
    uploaded_bytes: u64,
    turns: usize,
    fetched: u64,
    cached: u64,
}

impl Figures {
    pub(super) fn new(began: Duration) -> Figures {
        Figures { began, ..Figures::default() }
    }

    /// Counts up, so that gateways take turns.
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
    pub(super) async fn watch_gateways(&self) -> Infallible {
        loop {
            self.sleep(ASK_EVERY).await;
            // Agents of release 0.1 would refuse the call.
            let gateways =
                self.parts.driver.gateways().filter(|_| self.parts.driver.level() > 0).unwrap_or_default();
            let reports = join_all(gateways.iter().map(|(_, gateway)| gateway.report())).await;
            let (mut offload, mut figures) = (self.parts.driver.offload(), self.figures());
            figures.errors.remove(&Task::Read);
            for report in reports.into_iter().flatten() {
                let room =
                    [offload.hot.len(), offload.damaged.len()].map(|len| REMEMBERED_MAX.saturating_sub(len));
                offload.hot.extend(report.hot.into_iter().take(room[0]));
                offload.damaged.extend(report.damaged.into_iter().take(room[1]));
                (figures.fetched, figures.cached) =
                    (figures.fetched + report.fetched, figures.cached + report.cached);
                figures.errors.extend(report.error.map(|error| (Task::Read, error)));
            }
        }
    }

    pub(super) fn report(&self) -> BucketReport {
        let damaged_blobs = self.parts.driver.offload().damaged.len() as u64;
        let (backlog_bytes, _) = self.feed().backlog();
        let (now, rpo, figures) = (self.elapsed(), self.parts.settings.rpo, self.figures());
        let age = figures.current_at.map(|at| now.saturating_sub(at));
        let state = match age {
            _ if figures.refusal.is_some() => BucketState::Refused,
            Some(age) if age <= rpo => BucketState::Current,
            None if now <= figures.began + rpo => BucketState::Starting,
            _ => BucketState::Behind,
        };
        BucketReport {
            location: self.parts.bucket.store.location(),
            state,
            error: figures.refusal.as_ref().or(figures.errors.values().next()).cloned(),
            rpo_seconds: rpo.as_secs(),
            recovery_point_age_seconds: age.map(|age| age.as_secs()),
            backlog_bytes,
            syncing: figures.syncing.clone(),
            blobs: figures.blobs,
            blob_bytes: figures.blob_bytes,
            damaged_blobs,
            uploaded_bytes: figures.uploaded_bytes,
            fetched_reads: figures.fetched,
            cached_reads: figures.cached,
            failures: figures.failures,
            ..BucketReport::default()
        }
    }
}
