//! The job that gives all extents of a volume the redundancy that the volume asks for.
//!
//! It ends with a pass over the volume's extents that finds nothing to move, begun after the mounts have had time to notice
//! the change. Extents of a mount that was even slower are found by the sweep, which starts another job.

use std::time::Duration;

use futures_util::future::join_all;
use namespace::{ExtentRow, PlacementAnswer, PlacementChange, PlacementQuery};
use status::admin::JobState;
use types::{Errno, Ino, Redundancy, VolumeId};

use super::{Jobs, JobsStep, STEP_BYTES, labels};
use crate::cleanup::SweepError;
use crate::copies::fragments;
use crate::driver::{BY_CLUSTER, DriverError, Progress};
use crate::plan::targets::best_groups;
use crate::records::{Goal, Job, RATE_LIMIT};
use crate::relocate::{Relocated, footprint};
use crate::view::View;

/// Extent rows that are read per step.
const LOOK: u32 = 2_048;

/// The most groups that receive extents at a time.
const TARGETS_MAX: usize = 32;

/// The time that mounts get to notice the change, and to commit what they wrote before.
const MOUNTS_FOLLOW: Duration = Duration::from_secs(10);

/// After a job has found unreadable extents, none starts by itself for this many seconds.
const AFTER_LOSS: u64 = 86_400;

/// The current pass of a job.
pub(super) struct Pass {
    /// When this leader began to run the job.
    first_step: Duration,
    /// The job ends with this pass unless it finds something.
    is_final: bool,
    lost: usize,
    deferred: usize,
    /// The generation of the volume's path policies, and the next map row to label for it.
    labels: (u32, Option<(Ino, u64)>),
}

impl Pass {
    fn new(first_step: Duration) -> Pass {
        Pass { first_step, is_final: false, lost: 0, deferred: 0, labels: (0, None) }
    }
}

impl Jobs {
    /// Starts a job for each volume in which the sweep has found extents of another redundancy.
    pub(super) async fn start_redundancy(&self) -> Result<(), DriverError> {
        let suspects = std::mem::take(&mut self.driver.hints().wrong_redundancy);
        if suspects.is_empty() {
            return Ok(());
        }
        let _changing = self.driver.lock_changes().await;
        for volume in self.driver.volumes().await?.into_iter().filter(|volume| suspects.contains(&volume.id))
        {
            let last = self
                .driver
                .records()
                .jobs
                .values()
                .rfind(|job| job.goal.volume() == Some(volume.id))
                .cloned();
            // Lost extents may have been found since the last job. If that was such a retry and moved nothing, so would this.
            let is_needed = last.is_none_or(|Job { goal, report, .. }| {
                let is_retry = matches!(goal, Goal::Redundancy { from, to, .. } if from == to);
                let was_in_vain = is_retry && report.done_bytes == 0 && report.message.is_some();
                let ago = self.driver.wall().abs_diff(report.history.last().map_or(0, |event| event.at));
                !report.state.is_active() && (!was_in_vain || ago >= AFTER_LOSS)
            });
            if let Some(wanted) = volume.options.redundancy.filter(|_| is_needed) {
                let goal = Goal::Redundancy { volume: volume.id.0, from: wanted, to: wanted };
                let started = (
                    BY_CLUSTER,
                    "started: some extents do not have the redundancy of their policy".to_owned(),
                );
                self.driver.start_job(goal, String::from_utf8_lossy(&volume.name).into(), 0, started).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn redundancy(
        &mut self,
        view: &View,
        job: &Job,
        volume: VolumeId,
        wanted: Redundancy,
    ) -> Result<JobsStep, SweepError> {
        if self.driver.is_throttled() || !self.apply_policy(job, volume, wanted).await? {
            return Ok(JobsStep::Idle);
        }
        let (paths, now) = (self.driver.paths_of(volume), self.driver.elapsed());
        let pass = self.passes.entry(job.id()).or_insert(Pass::new(now));
        if pass.labels.0 != paths.generation {
            *pass = Pass { labels: (paths.generation, Some((Ino(0), 0))), ..Pass::new(now) };
        }
        if let Some(from) = pass.labels.1 {
            if now.saturating_sub(pass.first_step) < MOUNTS_FOLLOW {
                return Ok(JobsStep::Idle);
            }
            pass.labels.1 = labels::step(&self.driver, (volume, wanted), from).await?;
            return Ok(JobsStep::More);
        }
        let query = PlacementQuery::Extents { volume, after: job.cursor(), look: LOOK };
        let PlacementAnswer::Extents { mut rows, mut next } = self.driver.ask(query).await? else {
            return Err(DriverError::Protocol.into());
        };
        let scheme_of =
            |row: &ExtentRow| paths.current(row.codec.label()).unwrap_or(wanted).for_extent(row.stored_len);
        rows.retain(|row| {
            let has = self.driver.group(row.group).map(|group| group.redundancy());
            !row.is_offloaded()
                && has.is_none_or(|has| has != scheme_of(row) && !self.driver.is_cold_scheme(row, has))
        });
        // A page may have small extents, which become copies, and large ones. Each step moves only those that are like its first.
        let scheme = rows.first().map_or(wanted, scheme_of);
        let other = rows.iter().position(|row| scheme_of(row) != scheme).map(|at| rows[at - 1].id);
        rows.retain(|row| scheme_of(row) == scheme);
        let most = if self.driver.record::<u64>(RATE_LIMIT).is_some() { 1 } else { TARGETS_MAX };
        let (mut batches, mut rest) = (Vec::new(), rows.as_slice());
        for (to, room) in if rest.is_empty() { Vec::new() } else { best_groups(view, scheme, most) } {
            let batch;
            (batch, rest) = rest.split_at(count_within(rest, room.min(STEP_BYTES)));
            batches.extend((!batch.is_empty()).then(|| (batch, view.joined(to))));
        }
        let unit = if view.is_cluster { "nodes" } else { "disks" };
        let mut waits_for = (batches.is_empty() && !rest.is_empty()).then(|| {
            format!("{} need {} available {unit} with free space", fragments(scheme), scheme.width())
        });
        if let Some((batch, _)) = batches.last().filter(|_| !rest.is_empty()) {
            next = batch.last().map(|row| row.id);
        }
        next = [next, other].into_iter().flatten().min();
        let mut relocated = Relocated::default();
        for batch in join_all(batches.iter().map(|(batch, to)| self.relocator.relocate(batch, to))).await {
            let Relocated { bytes, lost, deferred } = batch?;
            relocated = Relocated {
                bytes: relocated.bytes + bytes,
                lost: relocated.lost + lost,
                deferred: relocated.deferred + deferred,
            };
        }
        self.driver.charge(relocated.bytes);
        let now = self.driver.elapsed();
        let pass = self.passes.entry(job.id()).or_insert(Pass::new(now));
        pass.is_final &= relocated.bytes == 0 && relocated.deferred == 0 && waits_for.is_none();
        (pass.lost, pass.deferred) = (pass.lost + relocated.lost, pass.deferred + relocated.deferred);
        let is_blocked = waits_for.is_some();
        let is_end = next.is_none() && !is_blocked;
        if is_end && pass.deferred > 0 {
            waits_for = Some("some extents are on unavailable disks".into());
        }
        let (done, cursor) =
            (job.report.done_bytes + relocated.bytes, if is_blocked { job.cursor() } else { next });
        let remaining = job.report.total_bytes.saturating_sub(done);
        self.driver.note_progress(job.id(), Progress { done, remaining, cursor, waits_for }).await?;
        if is_end && pass.is_final {
            let lost =
                format!("{} extents have no readable copy; `holdfast fsck` lists their files", pass.lost);
            self.driver.end_job(job.id(), JobState::Done, (pass.lost > 0).then_some(lost)).await?;
        } else if is_end {
            let is_final = now.saturating_sub(pass.first_step) >= MOUNTS_FOLLOW;
            *pass = Pass { is_final, lost: 0, deferred: 0, ..*pass };
        }
        Ok(if is_end || is_blocked { JobsStep::Idle } else { JobsStep::More })
    }

    /// Makes the volume ask for `wanted`, which the leader that started the job may not have done. `false` if the job is over.
    async fn apply_policy(
        &self,
        job: &Job,
        volume: VolumeId,
        wanted: Redundancy,
    ) -> Result<bool, DriverError> {
        if self.driver.redundancy_of(volume) == Some(wanted) {
            return Ok(true);
        }
        let changing = self.driver.lock_changes().await;
        if self.driver.running_job(job.id()).is_none() {
            return Ok(false);
        }
        match self.driver.change(PlacementChange::set_redundancy(volume, wanted)).await {
            Err(DriverError::Refused(Errno::ENOENT)) => {
                drop(changing);
                self.driver
                    .end_job(job.id(), JobState::Canceled, Some("the volume was deleted".into()))
                    .await?;
                Ok(false)
            }
            done => done.map(|()| true),
        }
    }
}

/// How many of the rows fit into `bytes`.
fn count_within(rows: &[ExtentRow], bytes: u64) -> usize {
    let totals = rows.iter().scan(0, |total, row| {
        *total += footprint(row);
        Some(*total)
    });
    totals.take_while(|total| *total <= bytes).count()
}
