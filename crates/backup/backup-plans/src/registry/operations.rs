//! The operations that callers wait for. They are kept in memory only, because their callers repeat them to a new leader.

use std::time::Duration;

use backup_format::SeriesId;
use status::problem::{Code, Problem};
use status::volume_backup::{BackupState, LastBackup, Operation, Outcome, VolumeBackupAnswer as Answer};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::{Registry, step};
use crate::protocol::{Finding, Subject, Usage};
use crate::records::{SeriesRecord, backup_id, is_named, series_name};
use crate::state::{Call, State, Time, target_of};
use crate::{require, unavailable, validate};

/// How long a request is held before it is answered as pending.
pub(super) const HOLD: Duration = Duration::from_secs(3);

/// An operation is forgotten when its caller has not asked for this long, and fails when the worker has been silent for as long.
const ABANDONED: Duration = Duration::from_secs(60);

/// The most operations, including those whose results are kept for a repeated request.
const CALLS_MAX: usize = 64;

impl Registry {
    pub(super) async fn run_operation(
        &self,
        by: &str,
        id: Uuid,
        operation: Operation,
    ) -> Result<Answer, Problem> {
        let is_known = self.state.lock().operations.get(&id).is_some_and(|call| call.operation.is_some());
        if !is_known {
            self.check_operation(&operation).await?;
            if let Operation::Keep { .. } | Operation::Delete { .. } | Operation::DeleteSeries { .. } =
                operation
            {
                tracing::info!(by, ?operation, "changing a volume backup");
            }
        }
        self.update(|state| ask(state, id, operation, self.now()))?;
        let (mut changes, deadline) = (self.changes.subscribe(), Instant::now() + HOLD);
        loop {
            let answer = answer(&self.state.lock(), id, self.now())?;
            if !matches!(answer, Answer::Pending(_)) || timeout_at(deadline, changes.changed()).await.is_err()
            {
                return Ok(answer);
            }
        }
    }

    async fn check_operation(&self, operation: &Operation) -> Result<(), Problem> {
        validate::operation(operation)?;
        match operation {
            // One machine would raise its feature level, which a test of settings must not do.
            Operation::Probe { .. } if self.installation.fixed_sizes.is_some() => {}
            Operation::Probe { .. } => self.require_level().await?,
            _ => self.require_targets(target_of(operation))?,
        }
        if let Operation::DeleteSeries { target, series, .. } = operation {
            let series =
                series.parse::<SeriesId>().map_err(|error| Problem::new(Code::Invalid, error.to_string()))?;
            step(self.require_unwritten(target, series)).await?;
        }
        self.require_worker().await
    }

    /// Fails if a plan writes the series. Until its first backup, only the plan's row knows that.
    async fn require_unwritten(&self, target: &str, series: SeriesId) -> Result<(), Problem> {
        let plans: Vec<_> = {
            let state = self.state.lock();
            let plans = state.records.plans.values().filter(|plan| plan.spec.target == target);
            plans.map(|plan| (plan.spec.name.clone(), plan.series, plan.row())).collect()
        };
        for (name, finished, row) in plans {
            let unfinished = match backup::unfinished_series(self.service.as_ref(), &row).await {
                Err(error) if error.kind == backup::ErrorKind::NotFound => None,
                read => read.map_err(unavailable)?,
            };
            require(
                ![finished, unfinished].contains(&Some(series)),
                Code::InUse,
                format!("plan {name} writes series {series}; delete the plan to free that data"),
            )?;
        }
        Ok(())
    }

    /// Fails unless this target exists, or any target if none is named.
    pub(super) fn require_targets(&self, name: Option<&str>) -> Result<(), Problem> {
        name.map(|name| self.target(name)).transpose()?;
        let has_any = !self.state.lock().records.targets.is_empty();
        require(
            has_any,
            Code::NotFound,
            "there is no backup target; add one with `holdfast backup target add`",
        )
    }

    /// Records what an operation has found or changed, and adds the known damage to a listing.
    pub(super) async fn note_outcome(
        &self,
        id: Uuid,
        outcome: &mut Outcome,
        findings: &[Finding],
        remaining: Option<LastBackup>,
    ) -> Result<(), Problem> {
        for finding in findings {
            self.note_finding(finding).await?;
        }
        let operation = self.state.lock().operations.get(&id).and_then(|call| call.operation.clone());
        match (operation, outcome) {
            (_, Outcome::Backups(list)) => {
                let state = self.state.lock();
                for entry in list.backups.iter_mut().filter(|entry| entry.state != BackupState::Deleted) {
                    let name = backup_id(&entry.id).map(|id| series_name(&entry.target, id.series));
                    let series = name.and_then(|name| state.records.series.get(&name));
                    if series.is_some_and(|series| series.is_damaged(&entry.id)) {
                        entry.state = BackupState::Damaged;
                    }
                }
                Ok(())
            }
            (Some(Operation::Verify { target, backup: None, .. }), Outcome::Verified(verified)) => {
                self.forget_tampering(target.as_deref(), verified).await
            }
            (Some(Operation::Delete { backup, .. }), _) => {
                self.forget_backup(&backup, remaining).await?;
                self.forget_damage(&backup).await
            }
            (Some(Operation::DeleteSeries { target, series, .. }), _) => {
                let name = series.parse().ok().map(|series| series_name(&target, series));
                let Some(name) = name.filter(|name| self.get::<SeriesRecord>(name).is_some()) else {
                    return Ok(());
                };
                self.change_series(&name, |series| series.verification.damaged_backups.clear()).await
            }
            _ => Ok(()),
        }
    }

    /// Records the size of a series after a deletion in it.
    pub(super) async fn note_stored(
        &self,
        target: &str,
        series: SeriesId,
        stored_bytes: u64,
    ) -> Result<(), Problem> {
        let name = series_name(target, series);
        let Some(mut record) = self.get::<SeriesRecord>(&name) else { return Ok(()) };
        let expired_bytes = record.usage.map_or(0, |usage| usage.expired_bytes).min(stored_bytes);
        record.usage = Some(Usage { stored_bytes, expired_bytes });
        self.put(&name, record).await
    }

    /// A deleted backup no longer counts as the last one of its plan.
    async fn forget_backup(&self, backup: &str, remaining: Option<LastBackup>) -> Result<(), Problem> {
        let Some(id) = backup_id(backup) else { return Ok(()) };
        let plan = self.state.lock().records.writer_of(id.series).cloned();
        let Some(mut plan) = plan else { return Ok(()) };
        if !plan.note_deletion(&id.to_string(), remaining) {
            return Ok(());
        }
        let name = plan.spec.name.clone();
        self.put(&name, plan).await
    }

    /// A damaged backup that is deleted no longer puts its target at risk.
    async fn forget_damage(&self, backup: &str) -> Result<(), Problem> {
        let has_it =
            |(name, series): (&String, &SeriesRecord)| series.is_damaged(backup).then(|| name.clone());
        let names: Vec<_> = self.state.lock().records.series.iter().filter_map(has_it).collect();
        for name in names {
            self.change_series(&name, |series| {
                series.verification.damaged_backups.retain(|one| !is_named(one, backup))
            })
            .await?;
        }
        Ok(())
    }
}

/// Adds an operation, or notes that its caller still waits.
fn ask(state: &mut State, id: Uuid, operation: Operation, now: Time) -> Result<(), Problem> {
    if state.operations.len() >= CALLS_MAX && !state.operations.contains_key(&id) {
        let finished = state.operations.iter().filter(|(_, call)| call.result.is_some());
        let oldest = finished.min_by_key(|(_, call)| call.asked).map(|(id, _)| *id);
        let busy = || {
            Problem::new(
                Code::Unavailable,
                format!("{CALLS_MAX} operations on backups are waiting; try again later"),
            )
        };
        state.operations.remove(&oldest.ok_or_else(busy)?);
    }
    let call =
        state.operations.entry(id).or_insert(Call { operation: None, asked: now.elapsed, result: None });
    // Otherwise a caller who may only list backups could fetch another caller's result.
    let is_same = call.operation.as_ref().is_none_or(|known| *known == operation);
    require(is_same, Code::Exists, "another operation has this ID")?;
    (call.operation, call.asked) = (Some(operation), now.elapsed);
    Ok(())
}

fn answer(state: &State, id: Uuid, now: Time) -> Result<Answer, Problem> {
    match state.operations.get(&id).and_then(|call| call.result.clone()) {
        Some(result) => result.map(|outcome| Answer::Finished { outcome }),
        None if now.elapsed > state.last_heard + ABANDONED => Err(state.no_worker()),
        None => {
            let running = state.running.get(&Subject::Operation(id));
            Ok(Answer::Pending(running.map(|running| running.progress).unwrap_or_default()))
        }
    }
}

/// Forgets the operations that nobody waits for, which cancels their tasks.
pub(super) fn forget_abandoned(state: &mut State, now: Time) {
    state.operations.retain(|_, call| now.elapsed < call.asked + ABANDONED);
    state.running.retain(
        |subject, _| !matches!(subject, Subject::Operation(id) if !state.operations.contains_key(id)),
    );
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use status::problem::Code;
    use status::volume_backup::{Operation, Outcome};
    use uuid::Uuid;

    use super::{ABANDONED, CALLS_MAX, answer, ask, forget_abandoned};
    use crate::protocol::CheckIn;
    use crate::state::{State, Time};

    fn at(elapsed: Duration) -> Time {
        Time { millis: elapsed.as_millis() as u64, elapsed }
    }

    fn verify(full: bool) -> Operation {
        Operation::Verify { target: None, backup: None, full }
    }

    #[test]
    fn an_operation_outlasts_a_short_silence_and_ends_when_the_worker_or_the_caller_is_gone() {
        let (mut state, id, start) = (State::default(), Uuid::nil(), at(Duration::ZERO));
        state.check_in("a", CheckIn::default(), start);
        ask(&mut state, id, verify(true), start).expect("accepted");
        assert_eq!(
            ask(&mut state, id, verify(false), start).map_err(|problem| problem.code),
            Err(Code::Exists)
        );
        assert_eq!(state.assign("a", &[], start).start.len(), 1);
        assert!(answer(&state, id, at(ABANDONED)).is_ok());
        assert!(
            answer(&state, id, at(2 * ABANDONED)).is_err_and(|problem| problem.code == Code::NoBackupWorker)
        );
        forget_abandoned(&mut state, at(ABANDONED));
        assert!(state.operations.is_empty() && state.running.is_empty());
    }

    #[test]
    fn a_new_operation_displaces_only_one_that_has_finished() {
        let (mut state, now) = (State::default(), at(Duration::ZERO));
        let accepted =
            (0..99).filter(|id| ask(&mut state, Uuid::from_u128(*id), verify(true), now).is_ok()).count();
        assert_eq!(accepted, CALLS_MAX);
        state.operations.get_mut(&Uuid::nil()).expect("the first").result = Some(Ok(Outcome::Done));
        assert!(ask(&mut state, Uuid::from_u128(99), verify(true), now).is_ok());
        assert_eq!(state.operations.len(), CALLS_MAX);
    }
}
