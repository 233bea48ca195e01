//! The job that gives all extents of a volume the redundancy that the volume asks for.
//!
//! It ends with a pass over the volume's extents that finds nothing to move, begun after the mounts have had time to notice
//! the change. Extents of a mount that was even slower are found by the sweep, which starts another job.
//!
//! The pass of a clone includes the extents of its sources, which it only ever gives a higher redundancy. Only the owner's job lowers
//! one, and only after all its clones have labeled what they need. Each extent goes to a group that its owner's placement favors.

use std::time::Duration;

use extents::Rule;
use futures_util::future::join_all;
use namespace::{ExtentRow, PlacementChange, PlacementQuery, VolumeInfo};
use status::admin::JobState;
use types::{Errno, ExtentId, Redundancy, SessionId, VolumeId};

use super::labels::Labeling;
use super::{Jobs, JobsStep, STEP_BYTES};
use crate::admin::space::{FILLED_MAX_PERCENT, room_for_copies, stored_size};
use crate::cleanup::SweepError;
use crate::copies::fragments;
use crate::demand::Pool;
use crate::destinations::{Destinations, groups_at_once};
use crate::driver::{BY_CLUSTER, Driver, DriverError, Progress};
use crate::extent_policy::{ExtentPolicies, ExtentPolicy};
use crate::family::Family;
use crate::plan::targets::{first_apart, roomiest_among};
use crate::records::{Goal, Job, RATE_LIMIT};
use crate::relocate::{Relocated, footprint};
use crate::view::{GroupView, View};

/// Extent rows that are read per step.
const LOOK: u32 = 2_048;

/// Up to this many groups receive extents at a time, and more in a large cluster.
const TARGETS_MIN: usize = 32;

/// The time that mounts get to notice the change, and to commit what they wrote before.
pub(super) const MOUNTS_FOLLOW: Duration = Duration::from_secs(10);

/// After a job has found unreadable extents, none starts by itself for this many seconds.
const AFTER_LOSS: u64 = 86_400;

/// The current pass of a job.
#[derive(Default)]
pub(super) struct Pass {
    /// The generation of the volume's path policies, and since when this leader runs the job for it.
    since: Option<(u32, Duration)>,
    /// Whether the job ends after this pass, provided that the pass finds nothing to move.
    is_final: bool,
    lost: usize,
    deferred: usize,
    labeling: Labeling,
}

/// What one step has done.
struct Moved {
    relocated: Relocated,
    /// The cursor of the next step; `None` at the end of the pass.
    next: Option<ExtentId>,
    /// Why nothing could be moved.
    obstacle: Option<String>,
}

impl Driver {
    /// Starts a job that changes no policy. The caller holds `changing`.
    pub(super) async fn start_correction(
        &self,
        volume: &VolumeInfo,
        redundancy: Redundancy,
    ) -> Result<(), DriverError> {
        let goal = Goal::Redundancy { volume: volume.id.0, from: redundancy, to: redundancy };
        let started =
            (BY_CLUSTER, "started: some extents do not have the redundancy of their policy".to_owned());
        self.start_job(goal, String::from_utf8_lossy(&volume.name).into(), 0, started).await.map(drop)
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
            // Lost extents may have reappeared since the last job. But if that job was already a retry and moved
            // nothing, another retry is pointless.
            let is_needed = last.is_none_or(|Job { goal, report, .. }| {
                let is_retry = matches!(goal, Goal::Redundancy { from, to, .. } if from == to);
                let was_in_vain = is_retry && report.done_bytes == 0 && report.message.is_some();
                let ago = self.driver.wall().abs_diff(report.history.last().map_or(0, |event| event.at));
                !report.state.is_active() && (!was_in_vain || ago >= AFTER_LOSS)
            });
            if let Some(wanted) = volume.options.redundancy.filter(|_| is_needed) {
                self.driver.start_correction(&volume, wanted).await?;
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
        let Some(family) = self.driver.family(volume) else { return Ok(JobsStep::Idle) };
        let (generation, now) = (self.driver.paths_of(volume).generation, self.driver.elapsed());
        let pass = self.passes.entry(job.id()).or_default();
        let since = pass.since.filter(|(seen, _)| *seen == generation).map_or(now, |(_, since)| since);
        pass.since = Some((generation, since));
        let have_mounts_followed = now.saturating_sub(since) >= MOUNTS_FOLLOW;
        if let Some(walk) = pass.labeling.next(&family.walks) {
            pass.is_final &= !walk.is_target;
            if !have_mounts_followed {
                return Ok(JobsStep::Idle);
            }
            // Clear the flag first: the step may fail after it has changed labels.
            let was_final = std::mem::take(&mut pass.is_final);
            pass.is_final = !pass.labeling.step(&self.driver, walk).await? && was_final;
            return Ok(JobsStep::More);
        }
        // The job of a source lowers labels before it raises them again for its clones.
        let is_of_source = |other: &Job| {
            other.goal.volume().is_some_and(|id| id != volume && family.owners.contains_key(&id))
        };
        if let Some(other) =
            self.driver.active_jobs().into_iter().find(is_of_source).filter(|_| pass.is_final)
        {
            let (id, source) = (other.id(), other.report.target);
            let why = format!("waiting for job {id} of volume {source}, whose data this volume shares");
            self.note(job, 0, None, Some(why)).await?;
            return Ok(JobsStep::Idle);
        }

        let Moved { relocated, next, obstacle } = self.move_next(view, job, volume, &family).await?;
        self.driver.charge(relocated.bytes);
        let pass = self.passes.entry(job.id()).or_default();
        let is_blocked = obstacle.is_some();
        pass.is_final &= relocated.bytes == 0 && relocated.deferred == 0 && !is_blocked;
        (pass.lost, pass.deferred) = (pass.lost + relocated.lost, pass.deferred + relocated.deferred);
        let (is_end, is_final, lost) = (next.is_none() && !is_blocked, pass.is_final, pass.lost);
        let away = (is_end && pass.deferred > 0).then(|| "some extents are on unavailable disks".to_owned());
        let is_sought = is_end && lost > 0 && self.driver.is_restoring();
        let away = away.or(is_sought.then(|| "the job `restore` has not found all extents yet".to_owned()));
        if is_end {
            (pass.is_final, pass.lost, pass.deferred) = (have_mounts_followed, 0, 0);
        }
        self.note(job, relocated.bytes, if is_blocked { job.cursor() } else { next }, obstacle.or(away))
            .await?;
        if is_end && is_final && !is_sought {
            let why = format!(
                "{lost} extents have no readable copy, and all others are converted; `holdfast fsck` lists their files"
            );
            let state = if lost > 0 { JobState::Failed } else { JobState::Done };
            self.driver.end_job(job.id(), state, (lost > 0).then_some(why)).await?;
        }
        Ok(if is_end || is_blocked { JobsStep::Idle } else { JobsStep::More })
    }

    /// Adds the bytes of a step to the progress of a job that walks over a volume.
    pub(super) async fn note(
        &self,
        job: &Job,
        moved: u64,
        cursor: Option<ExtentId>,
        waits_for: Option<String>,
    ) -> Result<(), DriverError> {
        let done = job.report.done_bytes + moved;
        let remaining = job.report.total_bytes.saturating_sub(done);
        self.driver.note_progress(job.id(), Progress { done, remaining, cursor, waits_for }).await
    }

    /// Moves those of the next extents that have the wrong redundancy. A pass goes through the owners in the order of their IDs.
    async fn move_next(
        &self,
        view: &View,
        job: &Job,
        volume: VolumeId,
        family: &Family,
    ) -> Result<Moved, DriverError> {
        let mut owners = family.owners.range(job.cursor().map_or(VolumeId(0), |cursor| cursor.volume)..);
        let Some((&owner, rules)) = owners.next() else {
            return Ok(Moved { relocated: Relocated::default(), next: None, obstacle: None });
        };
        let after = job.cursor().filter(|cursor| cursor.volume == owner);
        let query = PlacementQuery::Extents { volume: owner, after, look: LOOK };
        let (mut rows, next) = self.driver.ask(query).await?.into_extents()?;
        // No extent has the counter 0.
        let before_first =
            |(volume, _): (&VolumeId, _)| ExtentId { volume: *volume, session: SessionId(0), counter: 0 };
        let mut next = next.or(owners.next().map(before_first));
        let scheme_of = |row: &ExtentRow| rules.scheme(row.codec.label()).for_extent(row.stored_len);
        let has = |row: &ExtentRow| self.driver.group(row.group).map(|group| group.redundancy());
        rows.retain(|row| {
            let differs = |has: Redundancy| match owner == volume {
                true => has != scheme_of(row),
                false => has.tolerated() < scheme_of(row).tolerated(),
            };
            !row.is_offloaded()
                && has(row).is_none_or(|has| differs(has) && !self.driver.is_cold_scheme(row, has))
        });
        // A page may have small extents, which become copies, and large ones, and extents of several classes. Each step moves only
        // those that are like its first.
        let mut policies = ExtentPolicies::new(&self.driver);
        let kind_of = |row: &ExtentRow| {
            let policy = policies.of(row);
            let is_cold = view.find_group(row.group).is_some_and(|from| policy.is_cold(&from.place));
            (scheme_of(row), row.codec.class(), is_cold)
        };
        let kinds: Vec<_> = rows.iter().map(kind_of).collect();
        let other = kinds.iter().position(|kind| *kind != kinds[0]).map(|at| rows[at - 1].id);
        let alike = rows.into_iter().zip(&kinds).filter(|(_, kind)| **kind == kinds[0]);
        let rows: Vec<ExtentRow> = alike.map(|(row, _)| row).collect();
        let Some(first) = rows.first() else {
            return Ok(Moved { relocated: Relocated::default(), next, obstacle: None });
        };
        let (scheme, policy) = (scheme_of(first), policies.of(first));
        let grows = rows
            .iter()
            .any(|row| has(row).is_some_and(|has| stored_size(row, has) < stored_size(row, scheme)));
        let most = if self.driver.record::<u64>(RATE_LIMIT).is_some() {
            1
        } else {
            groups_at_once(view).max(TARGETS_MIN)
        };
        let (mut destinations, mut has_targets) = (Destinations::new(view), false);
        let (mut batches, mut rest) = (Vec::new(), rows.as_slice());
        for rule in rules_for(view, &policy, first, scheme) {
            let favored = destinations.favored(&rule);
            for (to, room) in first_apart(view, &favored, most) {
                let limits = to.disks().filter(|_| grows).map(|disk| room_for_copies(&view.disks[disk]));
                let batch;
                (batch, rest) =
                    rest.split_at(count_within(rest, scheme, limits.fold(room.min(STEP_BYTES), u64::min)));
                batches.extend((!batch.is_empty()).then(|| (batch, view.joined(to))));
                has_targets = true;
            }
            if batches.is_empty()
                && !grows
                && let Some((count, to)) = exchange(view, &favored, rest, scheme)
            {
                batches.push((&rest[..count], view.joined(to)));
                rest = &rest[count..];
            }
            if !batches.is_empty() {
                break;
            }
        }
        let class = policy.class().map(|class| format!(" on {class} disks")).unwrap_or_default();
        let unit = if view.is_cluster { "nodes" } else { "disks" };
        let obstacle = (batches.is_empty() && !rest.is_empty()).then(|| match grows && has_targets {
            true => format!(
                "no space for the additional copies{class}, which may fill a disk to {FILLED_MAX_PERCENT}%; add disks, free \
                 space, or change the policy back"
            ),
            false => format!("{} need {} available {unit} with free space{class}", fragments(scheme), scheme.width()),
        });
        if let Some((batch, _)) = batches.last().filter(|_| !rest.is_empty()) {
            next = batch.last().map(|row| row.id);
        }
        let moves = join_all(batches.iter().map(|(batch, to)| self.relocator.relocate(batch, to))).await;
        let relocated = moves.into_iter().sum::<Result<Relocated, DriverError>>()?;
        Ok(Moved { relocated, next: [next, other].into_iter().flatten().min(), obstacle })
    }

    /// Sets the volume's redundancy to `wanted`, in case the leader that started the job did not. Returns `false` if
    /// the job has ended.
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
            Err(error) => Err(error),
            Ok(()) => self.driver.learn_schemes().await.map(|()| true),
        }
    }
}

/// The rules under which an extent gets a redundancy, best first. The redundancy goes before a class with too few nodes for it,
/// which a clone may ask for.
fn rules_for(view: &View, policy: &ExtentPolicy, row: &ExtentRow, scheme: Redundancy) -> Vec<Rule> {
    let mut rules = policy.required_rules(scheme, view.find_group(row.group).map(|from| &from.place));
    let is_short = view.is_short(Pool { scheme, class: policy.class() });
    rules.extend(is_short.then(|| policy.last_resort(scheme)));
    rules
}

/// For full disks: how many leading rows can move, and to which group, by reusing the space that their old fragments
/// free.
fn exchange<'a>(
    view: &View,
    favored: &[&'a GroupView],
    rows: &[ExtentRow],
    scheme: Redundancy,
) -> Option<(usize, &'a GroupView)> {
    let from = view.find_group(rows.first()?.group)?;
    let frees = |row: &&ExtentRow| {
        row.group == from.id && footprint(row, scheme) <= footprint(row, from.redundancy())
    };
    let (to, room) = roomiest_among(view, favored.iter().copied(), |disk| from.has_disk(disk))?;
    let count = count_within(&rows[..rows.iter().take_while(frees).count()], scheme, room.min(STEP_BYTES));
    (count > 0).then_some((count, to))
}

/// How many of the rows fit into `bytes`.
fn count_within(rows: &[ExtentRow], scheme: Redundancy, bytes: u64) -> usize {
    let totals = rows.iter().scan(0, |total, row| {
        *total += footprint(row, scheme);
        Some(*total)
    });
    totals.take_while(|total| *total <= bytes).count()
}
