//! The rebalance job: evens out the usage of disks, merges surplus groups, and waits for misplaced slots to move.

use std::time::Duration;

use futures_util::future::join_all;
use status::admin::JobState;

use super::{Jobs, JobsStep, STEP_BYTES};
use crate::cleanup::SweepError;
use crate::driver::{BY_CLUSTER, Progress};
use crate::plan::{balance, moves};
use crate::records::{Goal, Job, RATE_LIMIT};
use crate::view::View;

/// The interval at which the cluster checks whether it needs a rebalance.
const CHECK_EVERY: Duration = Duration::from_secs(15);

/// No rebalance starts by itself for this many seconds after one was canceled, or ended without moving anything.
const AFTER_CANCEL: u64 = 86_400;
const AFTER_IDLE: u64 = 600;

/// Disks report their free space once a second. A step that could overshoot within that time waits for the next report.
const REPORT_DELAY: Duration = Duration::from_millis(1_500);
const SAFE_BYTES: u64 = 4 << 30;

pub(super) struct State {
    next_check: Duration,
    next_step: Duration,
}

impl State {
    pub(super) fn new(now: Duration) -> State {
        State { next_check: now + CHECK_EVERY, next_step: now }
    }
}

/// Whether copies are being rebuilt or slots moved, which changes the usage of disks.
fn is_in_flux(view: &View) -> bool {
    view.groups
        .iter()
        .any(|group| !view.is_stranded(group) && group.receivers().any(|(_, disk)| view.disks[disk].works))
}

impl Jobs {
    pub(super) async fn start_rebalance(&mut self, view: &View) -> Result<(), SweepError> {
        let now = self.driver.elapsed();
        if view.rebalance.is_some() || now < self.rebalance.next_check {
            return Ok(());
        }
        self.rebalance.next_check = now + CHECK_EVERY;
        let reason = match () {
            () if moves::misplaced(view).next().is_some() => "copies are not spread over nodes and zones",
            () if is_in_flux(view) => return Ok(()),
            () if balance::is_uneven(view) => "the usage of the disks differs",
            () if balance::has_too_many_closed(view) => "there are too many placement groups",
            () => return Ok(()),
        };
        let _changing = self.driver.lock_changes().await;
        let last = self
            .driver
            .records()
            .jobs
            .values()
            .rfind(|job| job.goal == Goal::Rebalance)
            .map(|job| job.report.clone());
        let is_held_back = last.is_some_and(|last| {
            let ago = self.driver.wall().abs_diff(last.history.last().map_or(0, |event| event.at));
            match last.state {
                JobState::Canceled => ago < AFTER_CANCEL,
                JobState::Done => {
                    last.done_bytes == 0 && ago < AFTER_IDLE && moves::misplaced(view).next().is_none()
                }
                state => state.is_active(),
            }
        });
        if !is_held_back {
            let started = (BY_CLUSTER, format!("started: {reason}"));
            self.driver.start_job(Goal::Rebalance, String::new(), balance::excess(view), started).await?;
        }
        Ok(())
    }

    pub(super) async fn rebalance(&mut self, view: &View, job: &Job) -> Result<JobsStep, SweepError> {
        if self.driver.elapsed() < self.rebalance.next_step || self.driver.is_throttled() {
            return Ok(JobsStep::Idle);
        }
        let exhausted = self.emptying.exhausted();
        let mut transfers = if is_in_flux(view) { Vec::new() } else { balance::transfers(view, &exhausted) };
        let is_delicate = transfers.iter().any(|transfer| transfer.bytes < SAFE_BYTES);
        if transfers.is_empty() {
            transfers.extend(balance::merge(view, &exhausted));
        }
        if self.driver.record::<u64>(RATE_LIMIT).is_some() {
            transfers.truncate(1);
        }
        let steps = transfers.iter().map(|transfer| {
            let limit = transfer.bytes.min(if is_delicate { 4 * STEP_BYTES } else { STEP_BYTES });
            self.emptying.step(&self.driver, &self.relocator, view, transfer.from, transfer.to, limit)
        });
        let steps = join_all(steps).await;
        let (mut moved, mut step) = (0, JobsStep::Idle);
        for (transfer, emptied) in transfers.iter().zip(steps) {
            let emptied = emptied?;
            moved += emptied.bytes;
            step = step.max(self.emptying.note(transfer.from.id, emptied, self.driver.elapsed()));
        }
        self.driver.charge(moved);
        if is_delicate && moved > 0 {
            self.rebalance.next_step = self.driver.elapsed() + REPORT_DELAY;
        }
        let spreading: Vec<u64> = moves::misplaced(view).map(|group| group.bytes).collect();
        let is_waiting = transfers.is_empty() && is_in_flux(view);
        let waits_for =
            (is_waiting && spreading.is_empty()).then(|| "rebuilds and drains go first".to_owned());
        let uneven = if transfers.is_empty() { 0 } else { balance::excess(view) };
        let (done, remaining) = (job.report.done_bytes + moved, uneven + spreading.iter().sum::<u64>());
        self.driver.note_progress(job.id(), Progress { done, remaining, cursor: None, waits_for }).await?;
        if transfers.is_empty() && spreading.is_empty() && !is_waiting {
            self.driver.end_job(job.id(), JobState::Done, None).await?;
        }
        Ok(step)
    }
}
