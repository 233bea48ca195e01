//! Runs the jobs that move data, one bounded step of each at a time, and starts those that the cluster needs.
//!
//! Slots are moved by `plan` and `backfill`; here such jobs are only watched. Extents are relocated from here.

mod bucket_waits;
mod drain;
mod emptying;
pub(crate) mod labels;
mod rebalance;
mod redundancy;
mod tiering;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::cleanup::SweepError;
use crate::driver::Driver;
use crate::plan::moves;
use crate::plan::targets::{Targets, best_group, group_instead_of};
use crate::records::Goal;
use crate::relocate::Relocator;
use crate::stats::PlacementStats;
use crate::view::{GroupView, View};
use bucket_waits::BucketWaits;
use emptying::Emptying;

/// Bytes that one step relocates to one group.
const STEP_BYTES: u64 = 16 << 20;

/// The most groups that are emptied at a time because no disk has space for a whole slot.
const EMPTIED_MAX: usize = 4;

/// Whether the jobs have more work to do immediately.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum JobsStep {
    Idle,
    More,
}

/// The runner of jobs. All that it keeps in memory can be lost: a new leader resumes from the jobs' records.
pub(crate) struct Jobs {
    driver: Arc<Driver>,
    relocator: Relocator,
    emptying: Emptying,
    rebalance: rebalance::State,
    passes: BTreeMap<u64, redundancy::Pass>,
    tiering: tiering::State,
    bucket_waits: BucketWaits,
    upkeep: upkeep::State,
}

impl Jobs {
    pub(crate) fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> Jobs {
        Jobs {
            relocator: Relocator::new(Arc::clone(&driver), stats),
            emptying: Emptying::default(),
            rebalance: rebalance::State::new(driver.elapsed()),
            passes: BTreeMap::new(),
            tiering: tiering::State::default(),
            bucket_waits: BucketWaits::default(),
            upkeep: upkeep::State::default(),
            driver,
        }
    }

    /// The time since the last call that steps spent on failed reads from the bucket.
    pub(crate) fn take_time_lost(&mut self) -> Duration {
        self.bucket_waits.take_lost()
    }

    /// Takes one step of every running job. One that fails does not hold up the others.
    pub(crate) async fn step(&mut self) -> Result<JobsStep, SweepError> {
        if self.driver.level() == 0 {
            return Ok(JobsStep::Idle);
        }
        let view = self.driver.view();
        if !view.is_settled {
            return Ok(JobsStep::Idle);
        }
        self.relocator.tidy().await?;
        self.emptying.expire(&view, self.driver.elapsed());
        self.start_rebalance(&view).await?;
        self.start_redundancy().await?;
        let emptied = self.make_room(&view).await;
        let trouble = emptied.as_ref().err().map(SweepError::as_obstacle);
        let mut outcomes = vec![emptied, self.tier(&view).await.map_err(SweepError::from)];
        outcomes.push(self.prune_policies().await.map_err(SweepError::from));
        outcomes.push(self.review_policies().await.map_err(SweepError::from));
        let jobs = self.driver.active_jobs();
        self.passes.retain(|id, _| jobs.iter().any(|job| job.id() == *id));
        for job in jobs.iter().filter(|job| job.is_running()) {
            let view = self.driver.view();
            let outcome = match job.goal {
                Goal::Drain { retire, .. } => self.drain(&view, job, retire, trouble.clone()).await,
                Goal::Rebalance => self.rebalance(&view, job).await,
                Goal::Redundancy { volume, to, .. } => {
                    self.redundancy(&view, job, types::VolumeId(volume), to).await
                }
                Goal::Reduction { .. } | Goal::Tier { .. } | Goal::Options { .. } => {
                    self.driver.end_job(job.id(), status::admin::JobState::Done, None).await?;
                    continue;
                }
                Goal::Fail { .. } | Goal::Restore => continue,
            };
            if let Err(error) = &outcome {
                self.driver.note_obstacle(job.id(), error.as_obstacle()).await?;
            }
            outcomes.push(outcome);
        }
        if outcomes.contains(&Ok(JobsStep::More)) {
            return Ok(JobsStep::More);
        }
        outcomes.into_iter().find(Result::is_err).unwrap_or(Ok(JobsStep::Idle))
    }

    /// Relocates extents out of groups with a slot that has to move or be rebuilt, but fits on no disk.
    async fn make_room(&mut self, view: &View) -> Result<JobsStep, SweepError> {
        let (targets, exhausted) = (Targets::new(view), self.emptying.exhausted());
        let is_throttled = self.driver.is_throttled();
        let is_drain = |group: &GroupView| {
            (0..group.slots.len()).any(|index| moves::reason(view, group, index) == Some(moves::Reason::Disk))
        };
        let stuck = view.groups.iter().filter(|group| group.is_closed && !exhausted.contains(&group.id));
        let stuck = stuck.filter(|group| {
            moves::needs_emptying(view, &targets, group) && !(is_throttled && is_drain(group))
        });
        // Small extents may fit where a large one does not.
        let target =
            |from: &GroupView| group_instead_of(view, from).or_else(|| best_group(view, from.redundancy()));
        let mut stuck: Vec<_> = stuck.filter_map(|from| Some((from, target(from)?))).collect();
        stuck.sort_by_key(|(from, _)| view.copies_held(from));
        stuck.truncate(EMPTIED_MAX);
        let share = stuck.len() as u64;
        let steps = stuck.iter().map(|(from, (to, room))| {
            self.emptying.step(&self.driver, &self.relocator, view, from, to, (room / share).min(STEP_BYTES))
        });
        let steps = join_all(steps).await;
        let mut step = JobsStep::Idle;
        for ((from, _), emptied) in stuck.iter().zip(steps) {
            let emptied = emptied?;
            self.driver.charge(if is_drain(from) { emptied.bytes } else { 0 });
            step = step.max(self.emptying.note(from.id, emptied, self.driver.elapsed()));
        }
        Ok(step)
    }
}
