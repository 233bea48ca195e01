//! The requests about plans, and their rows in the partitions of their volumes.
//!
//! A row is created before its record, and deleted before it. [`Registry::match_rows`] repairs what an interruption leaves.

use std::collections::BTreeSet;

use namespace::backup_plans::{self, Action, PLANS_PER_VOLUME_MAX, PlanAnswer, PlanId, PlanQuery};
use namespace::{Command, Envelope, Reply, SnapshotAnswer};
use status::problem::{Code, Problem};
use status::volume_backup::{
    PLANNED_VOLUMES_MAX, PLANS_MAX, PlanChange, PlanSpec, VolumeBackupAnswer as Answer,
};
use types::{Errno, VolumeId};

use super::{Registry, not_found, step};
use crate::ending::Ending;
use crate::protocol::{Subject, Taken};
use crate::records::{PlanRecord, SeriesRecord, series_name, split_series_name};
use crate::state::{State, shortened};
use crate::{require, unavailable, validate};

impl Registry {
    pub(super) async fn put_plan(&self, by: &str, spec: PlanSpec, replace: bool) -> Result<Answer, Problem> {
        let spec = validate::plan(spec)?;
        self.require_level().await?;
        self.require_calendars(has_times(&spec)).await?;
        let volume_ids = step(self.volume_ids(&spec.volumes)).await?;
        let _turn = self.turn().await?;
        let (name, target, now) = (spec.name.clone(), self.target(&spec.target)?.spec, self.now().secs());
        require(!target.read_only, Code::Refused, format!("target {} is read-only", target.name))?;
        let known = self.get::<PlanRecord>(&name);
        if known.as_ref().is_some_and(|known| known.spec == spec && known.volume_ids == volume_ids) {
            return self.show_plan(&name);
        }
        require(
            replace || known.as_ref().is_none_or(|known| known.spec != spec),
            Code::Exists,
            format!(
                "plan {name} covers an earlier volume of the same name; name its volumes again with `holdfast backup plan set`"
            ),
        )?;
        require(
            replace || known.is_none(),
            Code::Exists,
            format!("plan {name} already exists with other settings"),
        )?;
        check_limits(&self.state.lock(), &name, volume_ids.len())?;
        let mut plan = known.unwrap_or_else(|| PlanRecord {
            spec: PlanSpec { name: name.clone(), target: target.name.clone(), ..PlanSpec::default() },
            home: volume_ids[0],
            changed: self.number(),
            ..PlanRecord::default()
        });
        let partition = |volume: u32| self.service.partition_of(VolumeId(volume));
        require(
            plan.spec.target == target.name && partition(plan.home) == partition(volume_ids[0]),
            Code::Refused,
            format!(
                "plan {name} cannot move to another target or metadata partition; delete it, and create it again"
            ),
        )?;
        if plan.volume_ids != volume_ids {
            self.change_row(plan.row(), set(&volume_ids)).await?;
            // The earlier backups lack the new volumes.
            if volume_ids.iter().any(|volume| !plan.volume_ids.contains(volume)) {
                (plan.scheduled, plan.last_complete, plan.since) = (None, None, now);
                self.update(|state| state.restart(&Subject::Plan(name.clone())));
            }
        }
        plan.set_schedule(spec.schedule.clone(), now);
        self.store_settings(PlanRecord { spec, volume_ids, ..plan }).await?;
        tracing::info!(by, name, "stored the settings of a backup plan");
        self.show_plan(&name)
    }

    /// The IDs of volumes, which must be in one partition.
    async fn volume_ids(&self, names: &[String]) -> Result<Vec<u32>, Problem> {
        let mut ids = Vec::<VolumeId>::new();
        for name in names {
            let found = volumes::volume_named(self.service.as_ref(), name).await.map_err(unavailable)?;
            let missing = || {
                Problem::new(
                    Code::NotFound,
                    format!("volume {name} does not exist; see `holdfast volume list`"),
                )
            };
            let id = found.filter(|volume| !volume.is_deleted()).ok_or_else(missing)?.id;
            require(
                ids.first()
                    .is_none_or(|first| self.service.partition_of(*first) == self.service.partition_of(id)),
                Code::Refused,
                format!(
                    "volumes {} and {name} are in different metadata partitions; give each its own plan",
                    names[0]
                ),
            )?;
            ids.push(id);
        }
        Ok(ids.into_iter().map(|id| id.0).collect())
    }

    pub(super) async fn change_plan(
        &self,
        by: &str,
        name: &str,
        change: PlanChange,
    ) -> Result<Answer, Problem> {
        match change {
            PlanChange::Show => return self.show_plan(name),
            PlanChange::Now => {
                self.plan(name)?;
                self.require_worker().await?;
            }
            _ => {}
        }
        let _turn = self.turn().await?;
        if change == PlanChange::Delete && self.get::<PlanRecord>(name).is_none() {
            return Ok(Answer::Done);
        }
        let (mut plan, subject) = (self.plan(name)?, Subject::Plan(name.to_owned()));
        match &change {
            PlanChange::Show => {}
            PlanChange::Set { schedule, paused } => {
                if let Some(schedule) = schedule {
                    plan.set_schedule(validate::schedule(schedule)?, self.now().secs());
                }
                plan.spec.paused = paused.unwrap_or(plan.spec.paused);
                validate::times(&plan.spec)?;
                self.store_settings(plan).await?;
            }
            PlanChange::SetTimes { at, time_zone, keep_after_deletion_seconds } => {
                (plan.spec.at, plan.spec.time_zone) = (at.clone(), time_zone.clone());
                plan.spec.keep_after_deletion_seconds = *keep_after_deletion_seconds;
                validate::times(&plan.spec)?;
                self.require_calendars(has_times(&plan.spec)).await?;
                self.store_settings(plan).await?;
            }
            PlanChange::Now => {
                check_can_run(&self.state.lock(), &plan)?;
                plan.manual.requested = self.number().max(plan.manual.requested + 1);
                let target = Subject::Target(plan.spec.target.clone());
                // The caller may just have corrected what made the last attempt fail.
                let end_pauses =
                    |state: &mut State| state.retries.retain(|one, _| *one != subject && *one != target);
                self.put_and(name, plan, end_pauses).await?;
            }
            PlanChange::Reset => {
                self.change_row(plan.row(), Action::Reset).await?;
                if plan.request().is_some() {
                    (plan.manual.finished, plan.manual_backup) = (plan.manual.requested, None);
                }
                plan.changed = self.number();
                self.put_and(name, plan, |state| state.restart(&subject)).await?;
            }
            PlanChange::Delete => self.delete_plan(&plan).await?,
        }
        tracing::info!(by, name, ?change, "changed a backup plan");
        if change == PlanChange::Delete { Ok(Answer::Done) } else { self.show_plan(name) }
    }

    async fn delete_plan(&self, plan: &PlanRecord) -> Result<(), Problem> {
        // A series without a backup is of no use without its plan. The row may be gone already.
        let row = plan.row();
        let unfinished =
            step(async { Ok(backup::unfinished_series(self.service.as_ref(), &row).await.ok().flatten()) })
                .await?;
        self.change_row(row, Action::Delete).await?;
        self.delete::<PlanRecord>(&plan.spec.name).await?;
        if let Some(series) = plan.series {
            let abandon = |series: &mut SeriesRecord| {
                (series.is_abandoned, series.maintained) = (true, 0);
                series.ending = Ending::of(plan, series.ending.as_ref());
            };
            let name = series_name(&plan.spec.target, series);
            // A running task still has the plan.
            self.update(|state| state.restart(&Subject::Series(name.clone())));
            self.change_series(&name, abandon).await?;
        }
        let Some(series) = unfinished else { return Ok(()) };
        let discard = |series: &mut SeriesRecord| {
            (series.is_begun, series.is_discarded, series.maintained) = (false, true, 0)
        };
        self.change_series(&series_name(&plan.spec.target, series), discard).await
    }

    /// Stores a plan. A running task would expire backups by the schedule that it was given, so a change of that restarts it.
    async fn store_settings(&self, mut plan: PlanRecord) -> Result<(), Problem> {
        let name = plan.spec.name.clone();
        let old = self.get::<PlanRecord>(&name).map(|old| old.spec);
        let has_moved = old
            .as_ref()
            .is_some_and(|old| (&old.at, &old.time_zone) != (&plan.spec.at, &plan.spec.time_zone));
        if has_moved && !plan.is_overdue(self.now().secs()) {
            // Its new times may be closer together than the old ones.
            plan.since = self.now().secs();
        }
        plan.reschedule();
        if !has_moved
            && old.is_none_or(|old| (&old.schedule, old.paused) == (&plan.spec.schedule, plan.spec.paused))
        {
            return self.put(&name, plan).await;
        }
        plan.changed = self.number();
        let series = plan.series.map(|series| Subject::Series(series_name(&plan.spec.target, series)));
        let subjects = series.into_iter().chain([Subject::Plan(name.clone())]);
        self.put_and(&name, plan, |state| subjects.for_each(|subject| state.restart(&subject))).await
    }

    fn plan(&self, name: &str) -> Result<PlanRecord, Problem> {
        self.get(name).ok_or_else(|| not_found("plan", name, "plan list"))
    }

    fn show_plan(&self, name: &str) -> Result<Answer, Problem> {
        let plan = self.plan(name)?;
        Ok(Answer::Plan(Box::new(self.state.lock().plan_report(&plan, self.now()))))
    }

    /// Records a backup of the task with this number.
    pub(super) async fn note_backup(&self, name: &str, taken: &Taken, number: u64) -> Result<(), Problem> {
        let (mut plan, now) = (self.plan(name)?, self.now().secs());
        let series = series_name(&plan.spec.target, taken.series);
        if plan.series != Some(taken.series) {
            // A running renewal may not have seen this backup.
            self.update(|state| state.restart(&Subject::Series(series.clone())));
        }
        let locked_until = self.state.lock().records.locked_until_with(&plan, taken);
        let is_new = self.get::<SeriesRecord>(&series).is_none();
        let has_news = plan.is_warning_new(taken) || taken.hidden_objects > 0;
        self.note_hidden(&series, taken.hidden_objects).await?;
        let namespace = plan.spec.claims.values().next().map(|claim| claim.namespace.clone());
        let update = |series: &mut SeriesRecord| {
            series.namespace = namespace;
            (series.locked_until, series.usage) = (locked_until, taken.usage.or(series.usage));
            if is_new {
                series.maintained = now;
            } else if series.has_damage() || has_news {
                // The damaged backups may have expired, or this backup may have met damage in earlier ones.
                series.maintained = 0;
            }
        };
        self.change_series(&series, update).await?;
        plan.note(taken, number / 1_000, now);
        plan.warning = plan.warning.as_deref().map(shortened);
        self.put(name, plan).await
    }

    /// Counts down the time of the series whose volumes are deleted. At its end, a plan that still exists is deleted too.
    pub(super) async fn advance_endings(&self) -> Result<(), Problem> {
        let changed: Vec<String> = {
            let (state, now) = (self.state.lock(), self.now().secs());
            let stopped = state.records.plans.values().filter(|plan| state.is_stopped(plan));
            let of_stopped = stopped.filter(|plan| plan.spec.keep_after_deletion_seconds.is_some());
            let of_stopped = of_stopped.filter_map(|plan| Some(series_name(&plan.spec.target, plan.series?)));
            let ending = state.records.series.iter().filter(|(_, series)| series.ending.is_some());
            let names: BTreeSet<String> = ending.map(|(name, _)| name.clone()).chain(of_stopped).collect();
            names.into_iter().filter(|name| next_ending(&state, name, now).is_some()).collect()
        };
        for name in changed {
            let _turn = self.turn().await?;
            let next = next_ending(&self.state.lock(), &name, self.now().secs());
            let Some((ending, plan)) = next else { continue };
            let is_over = ending.as_ref().is_some_and(Ending::is_over);
            let update = |series: &mut SeriesRecord| {
                series.ending = ending;
                series.maintained = if is_over { 0 } else { series.maintained };
            };
            self.change_series(&name, update).await?;
            if is_over {
                tracing::info!(
                    series = name,
                    "the backups of deleted volumes expire, as their plan has asked"
                );
                if let Some(plan) = plan {
                    self.delete_plan(&plan).await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the rows that have no record, and creates those that are missing.
    pub(super) async fn match_rows(&self) -> Result<(), Problem> {
        let _turn = self.turn().await?;
        let answer =
            step(async { self.service.read(PlanQuery::All.into()).await.map_err(unavailable) }).await?;
        let namespace::Answer::Snapshots(SnapshotAnswer::BackupPlan(PlanAnswer::All(rows))) = answer else {
            return Err(unavailable(format!("cannot list the rows of backup plans: {answer:?}")));
        };
        let (mut unknown, mut missing) = (BTreeSet::from_iter(rows), Vec::new());
        {
            let state = self.state.lock();
            for plan in state.records.plans.values() {
                if !unknown.remove(&plan.row()) && !state.is_stopped(plan) {
                    missing.push((plan.row(), set(&plan.volume_ids)));
                }
            }
        }
        for (row, action) in unknown.into_iter().map(|row| (row, Action::Delete)).chain(missing) {
            match self.change_row(row, action).await {
                Err(problem) if problem.code == Code::Unavailable => return Err(problem),
                // The plan's backups fail, and say why.
                _ => {}
            }
        }
        Ok(())
    }

    async fn change_row(&self, plan: PlanId, action: Action) -> Result<(), Problem> {
        let is_set = matches!(action, Action::Set(_));
        let envelope =
            Envelope { slot: None, command: Command::from(backup_plans::PlanChange { plan, action }) };
        // What frees space must work while the metadata is full.
        let call = if is_set { self.service.call(envelope) } else { self.service.call_promised(envelope) };
        match step(async { call.await.map_err(unavailable) }).await? {
            Reply::Done => Ok(()),
            Reply::Failed(Errno::ENOENT) if !is_set => Ok(()),
            Reply::Failed(Errno::ENOENT) => {
                Err(Problem::new(Code::NotFound, "the plan's volumes were deleted"))
            }
            Reply::Failed(Errno::E2BIG) => Err(Problem::new(
                Code::Refused,
                format!("a volume can be in at most {PLANS_PER_VOLUME_MAX} plans"),
            )),
            Reply::Failed(Errno::EAGAIN) => {
                Err(unavailable("a volume is being rolled back; try again when that is done"))
            }
            other => Err(unavailable(format!("cannot change the plan's row: {other:?}"))),
        }
    }
}

/// The new end of a series and its plan, unless nothing is to be done.
fn next_ending(state: &State, name: &str, now: u64) -> Option<(Option<Ending>, Option<PlanRecord>)> {
    let known = &state.records.series.get(name).filter(|_| !state.is_drill)?.ending;
    let plan = state.records.writer_of(split_series_name(name)?.1);
    let ending = match plan {
        Some(plan) => {
            Ending::of(plan, known.as_ref()).filter(|_| state.is_stopped(plan) && !plan.spec.paused)
        }
        None => known.clone(),
    };
    let ending = ending.map(|ending| ending.advance(&state.volumes, now));
    let ends_plan = plan.is_some() && ending.as_ref().is_some_and(Ending::is_over);
    (ending != *known || ends_plan).then(|| (ending, plan.cloned()))
}

fn has_times(spec: &PlanSpec) -> bool {
    spec.at.is_some() || spec.time_zone.is_some() || spec.keep_after_deletion_seconds.is_some()
}

fn set(volume_ids: &[u32]) -> Action {
    Action::Set(volume_ids.iter().copied().map(VolumeId).collect())
}

/// Whether there is room for the plan `name` with so many volumes.
fn check_limits(state: &State, name: &str, volumes: usize) -> Result<(), Problem> {
    let others = state.records.plans.values().filter(|plan| plan.spec.name != name);
    let (plans, volumes) =
        others.fold((1, volumes), |(plans, all), plan| (plans + 1, all + plan.volume_ids.len()));
    require(
        plans <= PLANS_MAX && volumes <= PLANNED_VOLUMES_MAX,
        Code::Refused,
        format!(
            "there can be at most {PLANS_MAX} plans with {PLANNED_VOLUMES_MAX} volumes in all; combine or delete some"
        ),
    )
}

fn check_can_run(state: &State, plan: &PlanRecord) -> Result<(), Problem> {
    require(!state.is_drill, Code::Refused, "this installation is a drill, which takes no backups")?;
    require(
        !state.is_stopped(plan),
        Code::Refused,
        format!("the volumes of plan {} are deleted", plan.spec.name),
    )
}

#[cfg(test)]
mod tests {
    use backup_format::SeriesId;
    use status::volume_backup::LastBackup;

    use super::next_ending;
    use crate::records::{PlanRecord, SeriesRecord, series_name};
    use crate::state::State;

    #[test]
    fn the_time_of_a_series_does_not_run_while_its_plan_is_paused() {
        for paused in [false, true] {
            let newest = Some(LastBackup { id: "0000000000000007-3".into(), ..LastBackup::default() });
            let mut plan = PlanRecord {
                newest,
                series: Some(SeriesId(7)),
                volume_ids: vec![1],
                ..PlanRecord::default()
            };
            (plan.spec.keep_after_deletion_seconds, plan.spec.paused) = (Some(86_400), paused);
            let (mut state, name) = (State::default(), series_name("vault", SeriesId(7)));
            state.records.plans.insert("main".into(), plan);
            state.records.series.insert(name.clone(), SeriesRecord::default());
            state.volumes.insert(1, None);
            assert_eq!(next_ending(&state, &name, 0).is_none(), paused);
        }
    }
}
