//! What the leader does without a request: it records the results of tasks, takes its steps of restores, and follows the volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{Answer, Query, VolumeInfo};
use status::problem::{Code, Problem};
use tokio::time::{sleep, timeout};
use types::{Errno, Feature, VolumeId};

use super::{Registry, operations, step};
use crate::protocol::{Finished, Subject, Usage, Wait};
use crate::records::{Phase, Records, RestoreRecord, SeriesRecord, TargetRecord};
use crate::state::State;
use crate::unavailable;

/// The pause between two looks at the volumes, and before a failed step is looked at again.
const TICK: Duration = Duration::from_secs(2);

/// The pause between two comparisons of the rows with the records, and after one that has failed.
const TIDY_EVERY: Duration = Duration::from_secs(600);
const TIDY_AGAIN: Duration = Duration::from_secs(30);

impl Registry {
    /// Never returns. It may be dropped at any time: the next leader repeats what was interrupted.
    #[border::boxed]
    pub async fn run(&self) {
        tokio::join!(self.record_results(), self.take_steps(), self.follow_volumes(), self.tidy());
    }

    async fn record_results(&self) {
        let mut changes = self.changes.subscribe();
        loop {
            let finished = |state: &State| -> Vec<Subject> {
                state
                    .running
                    .iter()
                    .filter(|(_, task)| task.result.is_some())
                    .map(|(subject, _)| subject.clone())
                    .collect()
            };
            let subjects = finished(&self.state.lock());
            for subject in subjects {
                let _turn = self.turn.lock().await;
                // A request may have ended the task meanwhile.
                let task = self.state.lock().running.get(&subject).and_then(|task| {
                    Some((task.number, task.result.clone()?, task.has_yielded, task.finding.clone()))
                });
                let Some((number, result, has_yielded, finding)) = task else { continue };
                if let Some(finding) = finding
                    && let Err(error) = self.note_finding(&finding).await
                {
                    tracing::warn!(%error, "cannot record the damage that a restore has met");
                }
                if has_yielded && result.is_err() {
                    self.update(|state| state.requeue(subject, self.now()));
                    continue;
                }
                let recorded = self.record_result(&subject, number, result).await;
                self.update(|state| match recorded {
                    Ok(()) => state.restart(&subject),
                    Err(problem) => {
                        state.running.remove(&subject);
                        state.fail(subject, &problem.message, self.now());
                    }
                });
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// An error means that the task is to be repeated.
    async fn record_result(
        &self,
        subject: &Subject,
        number: u64,
        result: Result<Finished, Problem>,
    ) -> Result<(), Problem> {
        match (subject, result) {
            (Subject::Operation(id), result) => {
                let result = match result {
                    Ok(Finished::Answered { mut outcome, findings, remaining, stored }) => {
                        if let Some((target, series, bytes)) = stored
                            && let Err(error) = self.note_stored(&target, series, bytes).await
                        {
                            tracing::warn!(%error, "cannot record the size of a series");
                        }
                        if let Err(error) = self.note_outcome(*id, &mut outcome, &findings, remaining).await {
                            tracing::warn!(%error, "cannot record what an operation on backups has found");
                        }
                        Ok(outcome)
                    }
                    Ok(_) => Err(unexpected()),
                    // The caller would repeat a temporary refusal for as long as the bucket is unreachable.
                    Err(problem) if problem.code == Code::Unavailable => {
                        Err(Problem::new(Code::VolumeBackupFailing, problem.message))
                    }
                    Err(problem) => Err(problem),
                };
                if let Some(call) = self.state.lock().operations.get_mut(id) {
                    call.result = Some(result);
                }
                Ok(())
            }
            (Subject::Target(name), Ok(Finished::Surveyed(survey))) => {
                self.note_survey(name, &survey).await?;
                survey.problem.map_or(Ok(()), Err)?;
                let target: TargetRecord = self.target(name)?;
                require_progress(self.state.lock().needs_survey(&target, self.now().secs()))
            }
            (
                Subject::Series(name),
                Ok(Finished::Maintained { locked_until, verification, expired_bytes, problem }),
            ) => {
                let now = self.now();
                self.note_hidden(name, verification.as_ref().map_or(0, |found| found.hidden_objects)).await?;
                let update = |series: &mut SeriesRecord| {
                    series.locked_until = locked_until.or(series.locked_until);
                    if let Some(verification) = verification {
                        let maintained = if verification.is_widening { 0 } else { now.secs() };
                        let expired_bytes = expired_bytes.or(series.usage.map(|usage| usage.expired_bytes));
                        series.usage = Some(Usage {
                            stored_bytes: verification.stored_bytes,
                            expired_bytes: expired_bytes.unwrap_or(0).min(verification.stored_bytes),
                        });
                        (series.verification, series.verified, series.maintained) =
                            (verification, Some(now.secs()), maintained);
                    }
                };
                self.change_series(name, update).await?;
                problem.map_or(Ok(()), Err)?;
                require_progress(locked_until.is_some() && self.state.lock().series_work(name, now).0)
            }
            (Subject::Plan(name), Ok(Finished::BackedUp(taken))) => {
                self.note_backup(name, &taken, number).await
            }
            (Subject::Restore(name), Ok(Finished::Located(source))) => {
                self.advance(RestoreRecord { source: Some(source), ..self.restore(name)? }, Phase::Creating)
                    .await
            }
            (Subject::Restore(name), Ok(Finished::Restored { damaged, paths })) => {
                let restore = RestoreRecord { damaged, damaged_paths: paths, ..self.restore(name)? };
                self.advance(restore, Phase::Finishing).await
            }
            (Subject::Restore(name), Err(problem)) if problem.code != Code::Unavailable => {
                let mut restore = self.restore(name)?;
                // It has copied nothing, so its owner may soon try again.
                restore.volume.take_if(|_| problem.code == Code::Full);
                self.give_up(restore, &problem.message).await
            }
            (_, Ok(_)) => Err(unexpected()),
            (_, Err(problem)) => Err(problem),
        }
    }

    async fn take_steps(&self) {
        let mut changes = self.changes.subscribe();
        loop {
            let due = |state: &State| -> Vec<String> {
                let is_due = |(name, restore): &(&String, &RestoreRecord)| {
                    matches!(
                        restore.phase,
                        Phase::Creating | Phase::Preparing | Phase::Finishing | Phase::Discarding
                    ) && state.is_free(&Subject::Restore((*name).clone()), self.now())
                };
                state.records.restores.iter().filter(is_due).map(|(name, _)| name.clone()).collect()
            };
            let names = due(&self.state.lock());
            for name in names {
                let _turn = self.turn.lock().await;
                if self.get::<RestoreRecord>(&name).is_some()
                    && let Err(problem) = self.take_step(&name).await
                {
                    self.state.lock().fail(Subject::Restore(name), &problem.message, self.now());
                }
            }
            // Without a change, a pause may have ended.
            let _ = timeout(TICK, changes.changed()).await;
        }
    }

    async fn follow_volumes(&self) {
        loop {
            operations::forget_abandoned(&mut self.state.lock(), self.now());
            if let Err(error) = step(self.read_volumes()).await {
                tracing::debug!(%error, "cannot read the volumes of backup plans; retrying");
            }
            self.find_offline_nodes().await;
            sleep(TICK).await;
        }
    }

    /// Finds the nodes that tasks may be waiting for.
    async fn find_offline_nodes(&self) {
        let is_needed = {
            let state = self.state.lock();
            !state.retries.is_empty() || state.running.values().any(|task| task.wait == Some(Wait::Cluster))
        };
        let mut offline = BTreeSet::new();
        if is_needed && let Ok(disks) = self.driver.disk_nodes().await {
            let groups = self.driver.snapshot();
            let slots = groups.iter().flat_map(|group| &group.slots);
            let away: BTreeSet<_> = slots.filter(|slot| slot.store.is_none()).map(|slot| slot.disk).collect();
            let (absent, present): (Vec<_>, Vec<_>) = disks
                .into_iter()
                .filter(|(.., has_slot)| *has_slot)
                .partition(|(disk, ..)| away.contains(disk));
            offline.extend(absent.into_iter().filter_map(|(_, node, _)| node));
            for node in present.into_iter().filter_map(|(_, node, _)| node) {
                offline.remove(&node);
            }
        }
        self.state.lock().offline_nodes = offline;
    }

    /// Finds out what the volumes of the plans are called, and which are deleted.
    async fn read_volumes(&self) -> Result<(), Problem> {
        let planned: BTreeSet<u32> = {
            let Records { plans, series, .. } = &self.state.lock().records;
            let ending =
                series.values().filter_map(|series| series.ending.as_ref()).map(|ending| &ending.volume_ids);
            plans.values().map(|plan| &plan.volume_ids).chain(ending).flatten().copied().collect()
        };
        if planned.is_empty() {
            return Ok(());
        }
        let name = |volume: &VolumeInfo| {
            (!volume.is_deleted()).then(|| String::from_utf8_lossy(&volume.name).into_owned())
        };
        let all = volumes::sessions::volumes(self.service.as_ref()).await.map_err(unavailable)?;
        let mut names: BTreeMap<_, _> = all
            .iter()
            .filter(|volume| planned.contains(&volume.id.0))
            .map(|volume| (volume.id.0, name(volume)))
            .collect();
        // The list lacks the deleted volumes, but may also lack a partition. Mistaking those would hide that a plan is overdue.
        for id in planned {
            if names.contains_key(&id) {
                continue;
            }
            let was_deleted = self.state.lock().volumes.get(&id) == Some(&None);
            let read = || self.service.read(Query::Volume { volume: VolumeId(id) });
            match if was_deleted { Ok(Answer::Failed(Errno::ENOENT)) } else { read().await } {
                Ok(Answer::Failed(Errno::ENOENT)) => _ = names.insert(id, None),
                Ok(Answer::Volume(volume)) => _ = names.insert(id, name(&volume)),
                _ => {}
            }
        }
        self.state.lock().volumes = names;
        Ok(())
    }

    async fn tidy(&self) {
        loop {
            let tidied = async {
                // A leader of another partition that runs release 0.2 cannot decode the query.
                if self.driver.has(Feature::VolumeBackups) {
                    self.forget_restores().await?;
                    self.match_rows().await?;
                    step(self.read_volumes()).await?;
                    self.advance_endings().await?;
                }
                Ok::<(), Problem>(())
            };
            let tidied = tidied
                .await
                .inspect_err(|error| tracing::debug!(%error, "cannot tidy the backup plans; retrying"));
            sleep(if tidied.is_ok() { TIDY_EVERY } else { TIDY_AGAIN }).await;
        }
    }
}

/// Fails if a renewal that has just succeeded is due again, so that it is not repeated without a pause.
fn require_progress(is_still_due: bool) -> Result<(), Problem> {
    crate::require(
        !is_still_due,
        Code::ClockSkew,
        "the renewed locks end too soon; check the clock of the backup worker",
    )
}

fn unexpected() -> Problem {
    Problem::new(
        Code::Failed,
        "the worker's result does not match its task; check that it runs the same release",
    )
}
