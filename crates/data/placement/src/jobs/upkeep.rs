//! Keeps path policies and the data in agreement where no request does.
//!
//! A rollback, a clone of an old snapshot, or a job of release 0.2 can leave files with fewer copies than their policy says. So each
//! leader reviews the volumes in which that is possible: once, and again after a change of their policies, a rollback, or a
//! replicated move. A mount that has stalled during a change can commit data with the old policy at any later time, so the review of a
//! volume with path policies is repeated, at growing intervals.
//!
//! It also removes the policies of deleted directories and files.

use std::collections::BTreeMap;
use std::time::Duration;

use meta_client::VolumeWatch;
use namespace::{Answer, PlacementChange, Query, SnapshotAnswer, SnapshotQuery, VolumeInfo};
use types::VolumeId;

use super::labels::{self, Position, START};
use super::{Jobs, JobsStep};
use crate::driver::{Driver, DriverError};
use crate::family::Walk;
use crate::paths::Paths;

/// The time between two searches for the policies of deleted paths.
const PRUNE_EVERY: Duration = Duration::from_secs(5);

/// The pause before a review is repeated: this many times the age of the policies, within these limits.
const REPEAT_FACTOR: u32 = 3;
const REPEAT_MIN: Duration = Duration::from_secs(60);
const REPEAT_MAX: Duration = Duration::from_secs(86_400);

#[derive(Default)]
pub(super) struct State {
    /// The version of the volumes' options from which `walks` was derived.
    version: Option<u64>,
    walks: BTreeMap<VolumeId, Walk>,
    /// The walks that are not done.
    pending: BTreeMap<VolumeId, Position>,
    /// Since when this leader knows the present walk of each volume.
    since: BTreeMap<VolumeId, Duration>,
    /// When the walks that are done begin again.
    repeats: BTreeMap<VolumeId, Duration>,
    watch: VolumeWatch,
    next_prune: Duration,
}

impl Jobs {
    /// Reviews a page of one volume, and starts a job if its files have too few copies.
    pub(super) async fn review_policies(&mut self) -> Result<JobsStep, DriverError> {
        let (driver, state) = (&self.driver, &mut self.upkeep);
        let (now, version) = (driver.elapsed(), driver.schemes().version);
        if state.version.replace(version) != Some(version) {
            let old = std::mem::replace(&mut state.walks, driver.reviews());
            let changed = state.walks.iter().filter(|(volume, walk)| old.get(volume) != Some(walk));
            for (volume, _) in changed {
                state.pending.insert(*volume, START);
                state.since.insert(*volume, now);
            }
            state.since.retain(|volume, _| state.walks.contains_key(volume));
        }
        state.repeats.retain(|volume, due| {
            if *due <= now {
                state.pending.entry(*volume).or_insert(START);
            }
            *due > now
        });
        // A review that has begun ends first, so that frequent requests cannot starve it.
        driver.hints().to_review.retain(|volume| *state.pending.entry(*volume).or_insert(START) != START);
        state.pending.retain(|volume, _| state.walks.contains_key(volume));

        // A job of the volume or of a source is changing the labels.
        let busy: Vec<VolumeId> = driver.active_jobs().iter().filter_map(|job| job.goal.volume()).collect();
        let is_ready = |walk: &Walk| {
            driver.service().is_reachable(walk.volume) && !busy.iter().any(|id| walk.owners.contains_key(id))
        };
        let mut pending = state.pending.iter().map(|(volume, from)| (&state.walks[volume], *from));
        let Some((walk, from)) = pending.find(|(walk, _)| is_ready(walk)) else { return Ok(JobsStep::Idle) };
        if is_rolling_back(driver, walk.volume).await? {
            return Ok(JobsStep::Idle);
        }
        let (corrections, next) = labels::corrections(driver, walk, from).await?;
        if !corrections.is_empty() {
            let _changing = driver.lock_changes().await;
            let Answer::Volume(volume) = driver.service().read(Query::Volume { volume: walk.volume }).await?
            else {
                return Ok(JobsStep::Idle);
            };
            if !driver.active_jobs().iter().any(|job| job.goal.volume() == Some(volume.id)) {
                driver.start_correction(&volume, volume.options.redundancy.unwrap_or(walk.rules.own)).await?;
            }
        }
        match next.filter(|_| corrections.is_empty()) {
            Some(next) => state.pending.insert(walk.volume, next),
            None => {
                if walk.rules.paths.generation > 0 {
                    let age = now.saturating_sub(state.since.get(&walk.volume).copied().unwrap_or(now));
                    state
                        .repeats
                        .insert(walk.volume, now + (age * REPEAT_FACTOR).clamp(REPEAT_MIN, REPEAT_MAX));
                }
                state.pending.remove(&walk.volume)
            }
        };
        Ok(JobsStep::More)
    }

    /// Removes the policies of deleted paths that no snapshot contains, so that their redundancy needs no groups any more.
    pub(super) async fn prune_policies(&mut self) -> Result<JobsStep, DriverError> {
        let (driver, state) = (&self.driver, &mut self.upkeep);
        if driver.elapsed() < state.next_prune {
            return Ok(JobsStep::Idle);
        }
        state.next_prune = driver.elapsed() + PRUNE_EVERY;
        if driver.schemes().volumes.values().all(|options| options.paths.generation == 0) {
            return Ok(JobsStep::Idle);
        }
        let mut outcome = Ok(JobsStep::Idle);
        for (id, volume) in state.watch.changed(driver.service()).await? {
            let volume = volume.filter(|volume| volume.holds_data() && volume.options.paths.generation > 0);
            let pruned = match volume {
                Some(_) if !driver.service().is_reachable(id) || !driver.can_query_snapshots(id) => continue,
                Some(volume) => prune(driver, &volume).await,
                None => Ok(()),
            };
            match pruned {
                Ok(()) => state.watch.done(id),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

async fn prune(driver: &Driver, volume: &VolumeInfo) -> Result<(), DriverError> {
    if driver.deleted_paths(volume.id).await?.iter().all(|path| path.snapshot.is_some()) {
        return Ok(());
    }
    let _changing = driver.lock_changes().await;
    let policies = Paths::of(driver, volume.id).await?.in_use().await?.into_iter().collect();
    driver.change(PlacementChange::SetPathPolicies { volume: volume.id, policies }).await?;
    let name = String::from_utf8_lossy(&volume.name);
    tracing::info!(volume = %name, "removed the policies of deleted paths");
    driver.learn_schemes().await
}

async fn is_rolling_back(driver: &Driver, volume: VolumeId) -> Result<bool, DriverError> {
    let answer = driver.service().read(Query::Snapshots(SnapshotQuery::Catalog(volume))).await?;
    Ok(matches!(answer, Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) if catalog.is_rolling_back))
}
