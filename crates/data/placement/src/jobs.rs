//! Runs the jobs that move data, one bounded step of each at a time, and starts those that the cluster needs.
//!
//! Slots are moved by `plan` and `backfill`; here such jobs are only watched. Extents are relocated from here.

mod bucket_waits;
mod corrections;
mod drain;
mod emptying;
mod follow;
pub(crate) mod labels;
mod placement;
mod rebalance;
mod redundancy;
mod tiering;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use types::{Feature, VolumeId};

pub(crate) use self::placement::HOME_FILLED_MAX_PERCENT;
use crate::background::Pace;
use crate::cleanup::SweepError;
use crate::destinations::{STEP_BYTES, groups_at_once};
use crate::driver::Driver;
use crate::plan::moves;
use crate::plan::targets::{Targets, best_substitute, group_instead_of, open_groups, room, room_in_exchange};
use crate::records::Goal;
use crate::relocate::Relocator;
use crate::stats::PlacementStats;
use crate::view::{GroupView, View};
use bucket_waits::BucketWaits;
use emptying::{Emptying, Purpose, Request};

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
    placement: placement::State,
    follow: follow::State,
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
            placement: placement::State::default(),
            follow: follow::State::new(Pace::default().follow_after),
            tiering: tiering::State::default(),
            bucket_waits: BucketWaits::default(),
            upkeep: upkeep::State::default(),
            driver,
        }
    }

    /// Sets [`Pace::follow_after`].
    pub(crate) fn following_after(self, after: Duration) -> Jobs {
        Jobs { follow: follow::State::new(after), ..self }
    }

    /// The time since the last call that steps spent on failed reads from the bucket.
    pub(crate) fn take_time_lost(&mut self) -> Duration {
        self.bucket_waits.take_lost()
    }

    /// Takes one step of every running job. One that fails does not hold up the others.
    pub(crate) async fn step(&mut self) -> Result<JobsStep, SweepError> {
        if !self.driver.has(Feature::Jobs) {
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
        outcomes.push(self.follow_mounts().await.map_err(SweepError::from));
        outcomes.push(self.start_placements(&view).await.map(|()| JobsStep::Idle).map_err(SweepError::from));
        let jobs = self.driver.active_jobs();
        self.placement.runs.retain(|id, _| jobs.iter().any(|job| job.id() == *id));
        self.passes.retain(|id, _| jobs.iter().any(|job| job.id() == *id));
        for job in jobs.iter().filter(|job| job.is_running()) {
            let view = self.driver.view();
            let outcome = match job.goal {
                Goal::Drain { retire, .. } => self.drain(&view, job, retire, trouble.clone()).await,
                Goal::Rebalance => self.rebalance(&view, job).await,
                Goal::Redundancy { volume, to, .. } => {
                    self.redundancy(&view, job, VolumeId(volume), to).await
                }
                Goal::Placement { volume, narrows } => {
                    self.place(&view, job, VolumeId(volume), narrows).await.map_err(SweepError::from)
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
        let mut stuck: Vec<&GroupView> = stuck.collect();
        // Without any room, a scan would read the group's rows for nothing.
        stuck.retain(|from| {
            let has_room = |to: &GroupView| {
                room(view, to) > 0 || room_in_exchange(view, to, |disk| from.has_disk(disk)) > 0
            };
            open_groups(view, from.redundancy()).any(has_room)
        });
        stuck.sort_by_key(|from| view.copies_held(from));
        stuck.truncate(groups_at_once(view));
        let share = stuck.len() as u64;
        let requests = stuck.into_iter().map(|from| {
            // Small extents may fit where a large one does not.
            let proposal = group_instead_of(view, from).or_else(|| best_substitute(view, from));
            let proposal = proposal.map(|(to, room)| (to, room / share));
            Request { from, purpose: Purpose::Evacuate, proposal, limit: STEP_BYTES }
        });
        let requests: Vec<Request<'_>> = requests.collect();
        let moved = self.emptying.step(&self.driver, &self.relocator, view, &requests).await;
        for (request, bytes) in requests.iter().zip(moved) {
            let bytes = bytes?;
            self.driver.charge(if is_drain(request.from) { bytes } else { 0 });
        }
        Ok(if requests.is_empty() { JobsStep::Idle } else { JobsStep::More })
    }
}
