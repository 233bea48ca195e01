//! The requests about targets, and what the worker finds in them.

use std::collections::BTreeSet;

use backup::DAMAGED_PACKS_MAX;
use backup::upkeep::Verification;
use futures_util::future::join_all;
use status::problem::{Code, Problem};
use status::text::listed;
use status::volume_backup::{TargetSpec, VolumeBackupAnswer as Answer};

use super::{Registry, not_found, step};
use crate::protocol::{Subject, Survey};
use crate::records::{PlanRecord, SeriesRecord, TargetRecord, series_name};
use crate::require;
use crate::state::{State, shortened};
use crate::validate::{self, TARGETS_MAX};

/// The most damaged backups that the record of a series names.
const DAMAGED_MAX: usize = 256;

impl Registry {
    pub(super) async fn put_target(
        &self,
        by: &str,
        spec: TargetSpec,
        replace: bool,
    ) -> Result<Answer, Problem> {
        validate::target(&spec)?;
        self.require_level().await?;
        self.require_calendars(spec.bandwidth_bytes.is_some()).await?;
        let _turn = self.turn().await?;
        let (name, known) = (spec.name.clone(), self.get::<TargetRecord>(&spec.name));
        if known.as_ref().is_none_or(|known| known.spec != spec) {
            require(
                replace || known.is_none(),
                Code::Exists,
                format!("target {name} already exists with other settings"),
            )?;
            check_change(&self.state.lock(), &spec)?;
            match known {
                // A restart would discard the uploads since the last checkpoint.
                Some(known)
                    if TargetSpec {
                        owner: spec.owner.clone(),
                        bandwidth_bytes: spec.bandwidth_bytes,
                        ..known.spec.clone()
                    } == spec =>
                {
                    let has_new_rate = known.spec.bandwidth_bytes != spec.bandwidth_bytes;
                    let outdate = |state: &mut State| {
                        if has_new_rate {
                            outdate_backups(state, &name);
                        }
                    };
                    self.put_and(&name, TargetRecord { spec, ..known }, outdate).await?
                }
                known => {
                    let same_place = known
                        .as_ref()
                        .filter(|known| validate::is_same_prefix(&known.spec.store, &spec.store));
                    let tampering = same_place.and_then(|known| known.tampering.clone());
                    if known.is_some_and(|known| {
                        !validate::is_same_prefix(&known.spec.store, &spec.store) || spec.read_only
                    }) {
                        self.forget_series(&name, &BTreeSet::new()).await?;
                    }
                    self.change_locks(&name, spec.lock_seconds).await?;
                    let record =
                        TargetRecord { spec, changed: self.number(), tampering, ..TargetRecord::default() };
                    self.put_and(&name, record, |state| restart_tasks(state, &name)).await?;
                }
            }
            tracing::info!(by, name, "stored the settings of a backup target");
        }
        let target = self.target(&name)?;
        Ok(Answer::Target(Box::new(self.state.lock().target_report(&target, self.now()))))
    }

    pub(super) async fn remove_target(&self, by: &str, name: &str) -> Result<Answer, Problem> {
        let _turn = self.turn().await?;
        if self.get::<TargetRecord>(name).is_some() {
            require_unused(&self.state.lock(), name, true)?;
            self.update(|state| restart_tasks(state, name));
            self.forget_series(name, &BTreeSet::new()).await?;
            self.delete::<TargetRecord>(name).await?;
            tracing::info!(by, name, "removed a backup target");
        }
        Ok(Answer::Done)
    }

    pub(super) fn target(&self, name: &str) -> Result<TargetRecord, Problem> {
        self.get(name).ok_or_else(|| not_found("target", name, "target list"))
    }

    /// Records a successful test of a target, and the series that it has.
    pub(super) async fn note_survey(&self, name: &str, survey: &Survey) -> Result<(), Problem> {
        let &Survey { is_writable, locked_until, was_empty, .. } = survey;
        let had_backups = self
            .state
            .lock()
            .records
            .series_of(name)
            .any(|(_, series)| series.usage.is_some_and(|usage| usage.stored_bytes > 0));
        if was_empty && had_backups {
            self.note_tampering(name, "all objects under its prefix were gone").await?;
        }
        let mut present: BTreeSet<String> =
            survey.series.iter().map(|series| series_name(name, *series)).collect();
        // A plan's series stays even if all its objects are gone, so that its verification reports that.
        let plans = |state: &State| -> Vec<_> {
            state
                .records
                .plans
                .values()
                .filter(|plan| plan.spec.target == name)
                .filter_map(|plan| plan.series)
                .collect()
        };
        let written = plans(&self.state.lock());
        present.extend(written.into_iter().map(|series| series_name(name, series)));
        // A target that cannot be changed is not maintained.
        if is_writable {
            self.forget_series(name, &present).await?;
            for series in present.iter().filter(|series| self.get::<SeriesRecord>(series).is_none()) {
                self.put(series, SeriesRecord::default()).await?;
            }
            if locked_until.is_some() {
                self.note_first_backups(name).await?;
            }
        }
        let surveyed = Some(self.now().secs());
        let danger = survey.danger.as_deref().map(shortened);
        let warnings = survey.warnings.iter().map(|warning| shortened(warning)).collect();
        self.put(
            name,
            TargetRecord { surveyed, is_writable, locked_until, danger, warnings, ..self.target(name)? },
        )
        .await
    }

    /// Records in which of a target's series a plan is taking the first backup. Only the plans' rows know that.
    async fn note_first_backups(&self, target: &str) -> Result<(), Problem> {
        let rows: Vec<_> = {
            let state = self.state.lock();
            state
                .records
                .plans
                .values()
                .filter(|plan| plan.spec.target == target)
                .map(PlanRecord::row)
                .collect()
        };
        let (mut begun, mut is_complete) = (BTreeSet::new(), true);
        // All at once, so that a partition that is down costs one timeout.
        let read =
            |row| step(async move { Ok(backup::unfinished_series(self.service.as_ref(), &row).await) });
        let reads: Vec<_> = rows.into_iter().map(read).collect();
        for read in join_all(reads).await {
            match read {
                Ok(Ok(series)) => begun.extend(series.map(|series| series_name(target, series))),
                Ok(Err(error)) if error.kind == backup::ErrorKind::NotFound => {}
                _ => is_complete = false,
            }
        }
        let changes = self.state.lock().records.first_backup_changes(target, &begun, is_complete);
        for (name, is_begun) in changes {
            self.change_series(&name, |series| series.is_begun = is_begun).await?;
        }
        Ok(())
    }

    /// Makes the next renewal of each series early enough for the objects that are written with this lock.
    async fn change_locks(&self, target: &str, lock: Option<u64>) -> Result<(), Problem> {
        let names: Vec<_> =
            self.state.lock().records.series_of(target).map(|(name, _)| name.clone()).collect();
        let now = self.now().secs();
        for name in &names {
            self.change_series(name, |series| series.change_lock(lock, now)).await?;
        }
        Ok(())
    }

    /// Deletes the records of a target's series, except those with these names.
    async fn forget_series(&self, target: &str, kept: &BTreeSet<String>) -> Result<(), Problem> {
        let names: Vec<_> =
            self.state.lock().records.series_of(target).map(|(name, _)| name.clone()).collect();
        for name in names.iter().filter(|name| !kept.contains(*name)) {
            self.delete::<SeriesRecord>(name).await?;
        }
        Ok(())
    }

    /// Changes the record of a series, which is created if it is missing.
    pub(super) async fn change_series(
        &self,
        name: &str,
        change: impl FnOnce(&mut SeriesRecord),
    ) -> Result<(), Problem> {
        let before = self.get::<SeriesRecord>(name);
        let mut series = before.clone().unwrap_or_default();
        change(&mut series);
        let Verification { damaged_backups, damaged_packs, .. } = &mut series.verification;
        // The newest backup must stay in the list, because its damage starts a repair.
        damaged_backups.sort();
        damaged_backups.dedup();
        damaged_backups.drain(..damaged_backups.len().saturating_sub(DAMAGED_MAX));
        *damaged_packs = damaged_packs.iter().rev().take(DAMAGED_PACKS_MAX).copied().collect();
        if before.as_ref() == Some(&series) { Ok(()) } else { self.put(name, series).await }
    }
}

/// Whether a target may get these settings.
fn check_change(state: &State, spec: &TargetSpec) -> Result<(), Problem> {
    let (name, targets) = (&spec.name, &state.records.targets);
    let mut others = targets.values().map(|target| &target.spec).filter(|other| other.name != *name);
    require(
        others.clone().count() < TARGETS_MAX,
        Code::Refused,
        format!("there are {TARGETS_MAX} targets already"),
    )?;
    if let Some(twin) = others.find(|other| validate::is_same_place(&other.store, &spec.store)) {
        return Err(Problem::new(
            Code::Exists,
            format!("{} is already target {}", spec.store.bucket, twin.name),
        ));
    }
    match targets.get(name) {
        Some(known) if !validate::is_same_prefix(&known.spec.store, &spec.store) => {
            require_unused(state, name, true)
        }
        Some(_) if spec.read_only => require_unused(state, name, false),
        _ => Ok(()),
    }
}

/// Fails if a plan uses the target, or, with `by_restores`, a restore does.
fn require_unused(state: &State, target: &str, by_restores: bool) -> Result<(), Problem> {
    let plans = state.records.plans.values().filter(|plan| plan.spec.target == target);
    let restores = state.records.restores.values().filter(|restore| restore.ended.is_none());
    let restores = restores.filter(|restore| by_restores && restore.target() == Some(target));
    let users: Vec<String> = plans
        .map(|plan| format!("plan {}", plan.spec.name))
        .chain(restores.map(|restore| format!("the restore of {}", restore.spec.name)))
        .collect();
    let message =
        format!("target {target} is used by {}; end that first, which deletes no backup", listed(&users));
    require(users.is_empty(), Code::InUse, message)
}

/// Ends the tasks that have a target's former settings, and their pauses.
fn outdate_backups(state: &mut State, target: &str) {
    for (subject, task) in &mut state.running {
        let Subject::Plan(name) = subject else { continue };
        task.is_outdated |= state.records.plans.get(name).is_some_and(|plan| plan.spec.target == target);
    }
}

fn restart_tasks(state: &mut State, target: &str) {
    let subjects = state.running.keys().chain(state.retries.keys());
    let subjects: Vec<_> =
        subjects.filter(|subject| state.target_name(subject) == Some(target)).cloned().collect();
    subjects.iter().for_each(|subject| state.restart(subject));
}
