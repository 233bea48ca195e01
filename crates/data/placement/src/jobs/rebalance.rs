//! The rebalance job: evens out the usage of disks, merges surplus groups, and waits for misplaced slots to move.
//!
//! It is done only when no move would help. It waits for disks that are away, and fails if data should move but cannot.
//!
//! The placement of volumes may hold data on full disks. That shows only when a group's extents are read, so the job remembers such
//! groups and skips them. Other moves may make room for their data, so it tries them again, but only a few times.

use std::collections::BTreeMap;
use std::time::Duration;

use namespace::{Command, PlacementChange, Successor};
use status::admin::JobState;
use store::DiskId;
use types::GroupId;

use super::emptying::{Purpose, Request};
use super::{Jobs, JobsStep, STEP_BYTES};
use crate::cleanup::SweepError;
use crate::driver::{BY_CLUSTER, Progress};
use crate::plan::balance::{self, Obstacle, SlotMove};
use crate::plan::moves::{self, Reason};
use crate::records::{Goal, Job, RATE_LIMIT};
use crate::view::View;

/// The interval at which the cluster checks whether it needs a rebalance.
const CHECK_EVERY: Duration = Duration::from_secs(15);

/// Seconds without an automatic rebalance after one was canceled, or achieved nothing and no disk was added since.
const AFTER_CANCEL: u64 = 86_400;
const AFTER_IDLE: u64 = 600;

/// Disks report their free space once a second. A step that could overshoot within that time waits for the next report.
const REPORT_DELAY: Duration = Duration::from_millis(1_500);
const SAFE_BYTES: u64 = 4 << 30;

/// How long the job waits for space, or for data to become movable. It outlasts the time for which a disk counts as full.
const PATIENCE: Duration = Duration::from_secs(45);

/// How many times a job tries the held groups again.
const RETRIES_MAX: u32 = 3;

/// A job's current attempt at the groups whose data is held by its placement.
#[derive(Clone, Copy)]
struct Attempt {
    job: u64,
    retries: u32,
    /// The job's progress when the attempt began.
    done: u64,
}

pub(super) struct State {
    attempt: Option<Attempt>,
    next_check: Duration,
    next_step: Duration,
    /// The job that has been unable to move anything, and since when.
    stalled: Option<(u64, Duration)>,
    /// For each group whose slot is moving, the new disk and the bytes on it that were counted as progress.
    moving: BTreeMap<GroupId, (DiskId, u64)>,
    /// The disks in use when the last job ended.
    disks_at_end: Option<usize>,
}

impl State {
    pub(super) fn new(now: Duration) -> State {
        let next_check = now + CHECK_EVERY;
        State {
            attempt: None,
            next_check,
            next_step: now,
            stalled: None,
            moving: BTreeMap::new(),
            disks_at_end: None,
        }
    }

    /// Follows the slots that move for this job, and returns the bytes that were copied since the last call.
    fn follow_slots(&mut self, view: &View) -> u64 {
        let mut copied = 0;
        self.moving.retain(|id, (disk, counted)| {
            let Some((group, at)) = view.find_group(*id).zip(view.find_disk(*disk)) else { return false };
            let has =
                if group.has_disk(at) { group.bytes } else { view.disks[at].bytes_of(*id).unwrap_or(0) };
            copied += has.saturating_sub(*counted);
            *counted = has.max(*counted);
            group.successor.is_some_and(|successor| successor.disk == at)
        });
        for (group, successor) in view.groups.iter().filter_map(|group| Some((group, group.successor?))) {
            if moves::reason(view, group, successor.index) == Some(Reason::Spread) {
                let disk = &view.disks[successor.disk];
                self.moving.entry(group.id).or_insert((disk.id, disk.bytes_of(group.id).unwrap_or(0)));
            }
        }
        copied
    }
}

fn disks_in_use(view: &View) -> usize {
    view.disks.iter().filter(|disk| disk.works && view.is_in_use(disk)).count()
}

fn explain(view: &View, obstacle: Obstacle) -> String {
    match obstacle {
        Obstacle::Away(disk) => format!("disk {disk} is unavailable; bring it back or replace it"),
        Obstacle::Drained(node) => format!(
            "node {0} is drained; if it is to stay, return it to use with `holdfast node undrain {0}`",
            view.nodes[node].name
        ),
        Obstacle::Unsteady => {
            "some data lacks copies or is on a drained node; `holdfast status` says what to do".into()
        }
        Obstacle::NoSpace => {
            "no space to move data through the full disks; delete a few MiB of files, or add more disks".into()
        }
        Obstacle::Immovable => {
            "the data on the fullest disks cannot be moved: it is unreadable, or deleted and not yet freed; run \
             `holdfast fsck`, and try again later"
                .into()
        }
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
        let has_grown = self.rebalance.disks_at_end.is_some_and(|then| then < disks_in_use(view));
        if has_grown {
            self.emptying.release();
        }
        let held = self.emptying.held();
        let reason = match () {
            () if moves::misplaced(view).any(|group| view.avoided_slot(group).is_some()) => {
                "some data is on spot or tainted nodes"
            }
            () if moves::misplaced(view).next().is_some() => "copies are not spread over nodes and zones",
            () if is_in_flux(view) => return Ok(()),
            () if balance::is_uneven(view, &held) => "the usage of the disks differs",
            () if balance::has_too_many_closed(view, &held) => "there are too many placement groups",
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
                JobState::Done if last.done_bytes > 0 => false,
                JobState::Done | JobState::Failed => {
                    ago < AFTER_IDLE && !has_grown && moves::misplaced(view).next().is_none()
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

    /// The job's current attempt. A job that a user has started trusts nothing that an earlier one has found.
    fn attempt(&mut self, job: &Job) -> Attempt {
        if let Some(attempt) = self.rebalance.attempt.filter(|attempt| attempt.job == job.id()) {
            return attempt;
        }
        if job.report.history.first().is_some_and(|event| event.by != BY_CLUSTER) {
            self.emptying.release();
        }
        *self.rebalance.attempt.insert(Attempt { job: job.id(), retries: 0, done: job.report.done_bytes })
    }

    pub(super) async fn rebalance(&mut self, view: &View, job: &Job) -> Result<JobsStep, SweepError> {
        if self.driver.elapsed() < self.rebalance.next_step || self.driver.is_throttled() {
            return Ok(JobsStep::Idle);
        }
        let attempt = self.attempt(job);
        let skipped = &self.emptying.exhausted() | &self.emptying.held();
        let (mut is_busy, copied) = (is_in_flux(view), self.rebalance.follow_slots(view));
        let mut transfers = if is_busy { Vec::new() } else { balance::transfers(view, &skipped) };
        // During the search after a restore, a slot may be full of unreferenced data that cannot be deleted yet.
        let wants_slot = !is_busy
            && transfers.iter().all(|transfer| transfer.is_tight(view))
            && !self.driver.is_restoring();
        if let Some(SlotMove { group, index, to }) = wants_slot.then(|| balance::slot_move(view)).flatten() {
            let successor = Some(Successor { index: index as u8, disk: to.id.0 });
            let close = PlacementChange::CloseGroup { group: group.id, successor };
            self.driver.try_change(Command::Placement(close)).await?;
            self.rebalance.moving.insert(group.id, (to.id, to.bytes_of(group.id).unwrap_or(0)));
            (transfers, is_busy) = (Vec::new(), true);
        }
        let is_delicate = transfers.iter().any(|transfer| transfer.bytes < SAFE_BYTES);
        let mut purpose = Purpose::Balance;
        if transfers.is_empty() && self.rebalance.moving.is_empty() {
            transfers.extend(balance::merge(view, &skipped));
            purpose = Purpose::Merge;
        }
        if self.driver.record::<u64>(RATE_LIMIT).is_some() {
            transfers.truncate(1);
        }
        let limit = if is_delicate { 4 * STEP_BYTES } else { STEP_BYTES };
        let requests = transfers.iter().map(|transfer| Request {
            from: transfer.from,
            purpose,
            proposal: Some((transfer.to, transfer.bytes)),
            limit,
        });
        let requests: Vec<Request<'_>> = requests.collect();
        let moved = self.emptying.step(&self.driver, &self.relocator, view, &requests).await;
        let moved = moved.into_iter().sum::<Result<u64, SweepError>>()?;
        let step = if requests.is_empty() { JobsStep::Idle } else { JobsStep::More };
        self.driver.charge(moved);
        if is_delicate && moved > 0 {
            self.rebalance.next_step = self.driver.elapsed() + REPORT_DELAY;
        }
        let spreading: Vec<u64> = moves::misplaced(view).map(|group| group.bytes).collect();
        let has_moves = !(transfers.is_empty() && spreading.is_empty() && self.rebalance.moving.is_empty());
        let (held, done) = (self.emptying.held(), job.report.done_bytes + moved + copied);
        if !(has_moves || is_busy || held.is_empty()) && done > attempt.done && attempt.retries < RETRIES_MAX
        {
            self.emptying.release();
            self.rebalance.attempt = Some(Attempt { retries: attempt.retries + 1, done, ..attempt });
            return Ok(JobsStep::More);
        }
        let obstacle = if has_moves || is_busy { None } else { balance::obstacle(view, &held) };
        let waits_for = match obstacle {
            None if is_busy && !has_moves => Some("rebuilds and drains go first".to_owned()),
            obstacle => obstacle.map(|obstacle| explain(view, obstacle)),
        };
        let is_done = !has_moves && waits_for.is_none();
        let uneven = if is_done { 0 } else { balance::excess(view) };
        let remaining = uneven + spreading.iter().sum::<u64>();
        self.driver.note_progress(job.id(), Progress { done, remaining, cursor: None, waits_for }).await?;
        // Attempts that move nothing do not end a stall.
        let (now, is_stuck) =
            (self.driver.elapsed(), matches!(obstacle, Some(Obstacle::NoSpace | Obstacle::Immovable)));
        let stalled = &mut self.rebalance.stalled;
        stalled.take_if(|(id, _)| *id != job.id() || moved > 0 || !is_stuck && transfers.is_empty());
        let end = if is_stuck && now >= stalled.get_or_insert((job.id(), now)).1 + PATIENCE {
            (JobState::Failed, obstacle.map(|obstacle| explain(view, obstacle)))
        } else if is_done {
            let rest = balance::large_spread(view).map(|points| {
                let allowed = if held.is_empty() { "" } else { " that the placement of the volumes allows" };
                format!("the usage of the disks still differs by {points} percentage points, which no move{allowed} would reduce")
            });
            (JobState::Done, rest)
        } else {
            return Ok(step);
        };
        self.rebalance.disks_at_end = Some(disks_in_use(view));
        self.driver.end_job(job.id(), end.0, end.1).await?;
        Ok(step)
    }
}
