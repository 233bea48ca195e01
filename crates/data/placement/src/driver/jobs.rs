//! The records of jobs: starting and ending them, their progress and their audit trail.

use std::time::Duration;

use status::admin::{JobEvent, JobKind, JobReport, JobState};
use types::ExtentId;

use super::{Driver, DriverError};
use crate::records::{Goal, Job, job_key};

/// The author of what the cluster does by itself.
pub(crate) const BY_CLUSTER: &str = "holdfast";

/// How many jobs are kept after they have ended.
const ENDED_MAX: usize = 200;

/// The most events of a job. The first one always stays.
const HISTORY_MAX: usize = 32;

/// The most characters of an author's name.
const AUTHOR_MAX: usize = 128;

/// The interval at which progress is saved. A new leader repeats at most this much of a search.
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// A job has an estimate once it has run for this long.
const ESTIMATE_AFTER: Duration = Duration::from_secs(2);

/// How far a job has come.
pub(crate) struct Progress {
    pub(crate) done: u64,
    pub(crate) remaining: u64,
    pub(crate) cursor: Option<ExtentId>,
    /// What it is waiting for.
    pub(crate) waits_for: Option<String>,
}

impl Driver {
    /// Starts a job. The caller holds `changing`.
    pub(crate) async fn start_job(
        &self,
        goal: Goal,
        target: String,
        total_bytes: u64,
        (by, action): (&str, String),
    ) -> Result<JobReport, DriverError> {
        let kind = match goal {
            Goal::Drain { retire: false, .. } => JobKind::Drain,
            Goal::Drain { retire: true, .. } => JobKind::Remove,
            Goal::Fail { .. } => JobKind::Fail,
            Goal::Rebalance => JobKind::Rebalance,
            Goal::Redundancy { .. } => JobKind::Redundancy,
            Goal::Placement { .. } => JobKind::Placement,
            Goal::Reduction { .. } => JobKind::Reduction,
            Goal::Tier { .. } => JobKind::Tier,
            Goal::Options { .. } => JobKind::Options,
            Goal::Restore => JobKind::Restore,
        };
        let (id, expired) = {
            let records = self.records();
            let ended = records.jobs.values().rev().filter(|job| !job.report.state.is_active());
            let expired: Vec<u64> = ended.skip(ENDED_MAX).map(Job::id).collect();
            (records.jobs.keys().next_back().map_or(1, |last| last + 1), expired)
        };
        let report = JobReport {
            id,
            kind,
            target,
            state: JobState::Running,
            done_bytes: 0,
            total_bytes,
            remaining_seconds: None,
            message: None,
            history: Vec::new(),
        };
        let report = self.save_event(Job { goal, cursor: None, report }, by, action).await?;
        for id in expired {
            self.write_record(&job_key(id), None).await?;
        }
        Ok(report)
    }

    /// Pauses, resumes or ends a job. The caller holds `changing`.
    pub(crate) async fn set_job_state(
        &self,
        mut job: Job,
        state: JobState,
        by: &str,
        message: Option<String>,
    ) -> Result<JobReport, DriverError> {
        let report = &mut job.report;
        // A tier job only records the change, so it ends before any data has moved.
        let is_recorded = state == JobState::Done && report.kind == JobKind::Tier;
        let message = message.or_else(|| is_recorded.then(|| "the data follows in the background".into()));
        let action = match (state, &message) {
            (JobState::Running, _) => "resumed".to_owned(),
            (state, Some(message)) => format!("{state}: {message}"),
            (state, None) => state.to_string(),
        };
        (report.state, report.message, report.remaining_seconds) = (state, message, None);
        if state == JobState::Done {
            report.total_bytes = report.done_bytes;
        }
        self.hints().began.remove(&report.id);
        self.hints().saved.remove(&report.id);
        self.save_event(job, by, action).await
    }

    /// Ends a job, unless it was paused or canceled meanwhile.
    pub(crate) async fn end_job(
        &self,
        id: u64,
        state: JobState,
        message: Option<String>,
    ) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        match self.running_job(id) {
            Some(job) => self.set_job_state(job, state, BY_CLUSTER, message).await.map(drop),
            None => Ok(()),
        }
    }

    async fn save_event(&self, mut job: Job, by: &str, action: String) -> Result<JobReport, DriverError> {
        let JobReport { id, kind, target, history, .. } = &mut job.report;
        tracing::info!(job = *id, %kind, subject = target.as_str(), by, "job {action}");
        if history.len() >= HISTORY_MAX {
            history.remove(1);
        }
        history.push(JobEvent { at: self.wall(), by: by.chars().take(AUTHOR_MAX).collect(), action });
        self.put_record(&job_key(job.id()), &job).await?;
        Ok(job.report)
    }

    /// Updates the progress of a running job, and saves it from time to time.
    pub(crate) async fn note_progress(&self, id: u64, progress: Progress) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        let Some(mut job) = self.running_job(id) else { return Ok(()) };
        let (now, before) = (self.elapsed(), job.clone());
        let Progress { done, remaining, cursor, waits_for } = progress;
        let (since, done_then) = *self.hints().began.entry(id).or_insert((now, before.report.done_bytes));
        let (spent, moved) = (now.saturating_sub(since), done.saturating_sub(done_then));
        let has_estimate = waits_for.is_none() && moved > 0 && spent >= ESTIMATE_AFTER;
        let seconds = || (spent.as_secs_f64() * remaining as f64 / moved as f64).ceil() as u64;
        job.report.remaining_seconds = has_estimate.then(seconds);
        (job.report.done_bytes, job.report.total_bytes, job.report.message) =
            (done, done + remaining, waits_for);
        job.cursor = cursor.map(ExtentId::to_bytes);
        let saved = *self.hints().saved.entry(id).or_insert(now);
        if job != before && now.saturating_sub(saved) >= SAVE_EVERY {
            self.hints().saved.insert(id, now);
            return self.put_record(&job_key(id), &job).await;
        }
        self.records().jobs.insert(id, job);
        Ok(())
    }

    /// Sets what a running job is waiting for, until it next reports progress.
    pub(crate) async fn note_obstacle(&self, id: u64, why: String) -> Result<(), DriverError> {
        let Some(job) = self.running_job(id) else { return Ok(()) };
        let JobReport { done_bytes: done, total_bytes, .. } = job.report;
        let (remaining, cursor) = (total_bytes.saturating_sub(done), job.cursor());
        self.note_progress(id, Progress { done, remaining, cursor, waits_for: Some(why) }).await
    }

    pub(crate) fn running_job(&self, id: u64) -> Option<Job> {
        self.records().jobs.get(&id).filter(|job| job.is_running()).cloned()
    }

    /// The jobs that have not ended, oldest first.
    pub(crate) fn active_jobs(&self) -> Vec<Job> {
        self.records().active_jobs().cloned().collect()
    }
}
