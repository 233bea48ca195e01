//! What the worker is told about a task. It is taken from the records as they are when the task is sent.

use status::volume_backup::{Operation, TargetSpec};

use super::{State, Time};
use crate::protocol::{Maintenance, PlanRef, Subject, Task, TaskId, Work};
use crate::records::{Phase, PlanRecord, backup_id, split_series_name};

impl State {
    /// `None` if the subject needs no task any more.
    pub(super) fn task(&self, id: TaskId, now: Time) -> Option<Task> {
        let work = self.work(&id.subject, now)?;
        let targets = match &work {
            Work::Operation { operation: Operation::Probe { spec }, .. } => vec![spec.as_ref()],
            _ => {
                let (all, only) = (self.records.targets.values(), self.target_name(&id.subject));
                all.map(|target| &target.spec)
                    .filter(|spec| only.is_none_or(|name| spec.name == name))
                    .collect()
            }
        };
        let restricted =
            |spec: &TargetSpec| TargetSpec { read_only: spec.read_only || self.is_drill, ..spec.clone() };
        Some(Task { id, targets: targets.into_iter().map(restricted).collect(), work })
    }

    fn work(&self, subject: &Subject, now: Time) -> Option<Work> {
        let records = &self.records;
        Some(match subject {
            Subject::Target(name) => records.targets.get(name).map(|_| Work::Survey)?,
            Subject::Series(name) => {
                let ((_, series), (renews, is_daily)) =
                    (split_series_name(name)?, self.series_work(name, now));
                let record = records.series.get(name)?;
                let plan = records.writer_of(series).map(reference);
                let ending = record.ending.as_ref().filter(|ending| ending.is_over() && plan.is_none());
                Work::Maintain(Maintenance {
                    series,
                    plan,
                    expires_through: ending.map(|ending| ending.through),
                    is_begun: record.is_begun,
                    renews,
                    // A renewal has its own slots, and must not occupy them with a verification.
                    is_daily: is_daily && !renews,
                    is_discarded: record.is_discarded,
                    is_abandoned: record.is_abandoned,
                    verification: record.verification.clone(),
                })
            }
            Subject::Plan(name) => {
                let plan = records
                    .plans
                    .get(name)
                    .filter(|plan| self.backup_due_since(plan, now.secs()).is_some())?;
                let volumes = plan.volume_ids.iter().zip(&plan.spec.volumes);
                Work::Backup {
                    plan: reference(plan),
                    request: plan.request(),
                    claims: volumes
                        .filter_map(|(id, name)| Some((*id, plan.spec.claims.get(name)?.clone())))
                        .collect(),
                    verification: records
                        .series_of_plan(plan)
                        .map(|one| one.verification.clone())
                        .unwrap_or_default(),
                }
            }
            Subject::Restore(name) => {
                let restore = records.restores.get(name)?;
                match (restore.phase, &restore.source) {
                    (Phase::Locating, _) => Work::Locate {
                        backup: restore.spec.backup.clone(),
                        volume: restore.spec.volume.clone(),
                    },
                    (Phase::Copying, Some(source)) => Work::Restore {
                        id: restore.id,
                        manifest: source.manifest,
                        volume: source.volume.clone(),
                        is_partial: restore.spec.partial,
                    },
                    _ => return None,
                }
            }
            Subject::Operation(id) => {
                let operation = self.operations.get(id)?.operation.clone()?;
                let deleted = match &operation {
                    Operation::Delete { backup, .. } => backup_id(backup),
                    _ => None,
                };
                let plan = deleted.and_then(|backup| records.writer_of(backup.series));
                Work::Operation { operation, plan: plan.map(reference) }
            }
        })
    }

    /// The target of a subject's tasks; `None` if they use all targets.
    pub(crate) fn target_name<'a>(&'a self, subject: &'a Subject) -> Option<&'a str> {
        match subject {
            Subject::Target(name) => Some(name),
            Subject::Series(name) => Some(name.split_once('/')?.0),
            Subject::Plan(name) => Some(&self.records.plans.get(name)?.spec.target),
            Subject::Restore(name) => self.records.restores.get(name)?.target(),
            Subject::Operation(id) => target_of(self.operations.get(id)?.operation.as_ref()?),
        }
    }
}

/// The target that an operation names.
pub(crate) fn target_of(operation: &Operation) -> Option<&str> {
    match operation {
        Operation::Probe { spec } => Some(&spec.name),
        Operation::DeleteSeries { target, .. } => Some(target),
        Operation::List { target, .. }
        | Operation::Files { target, .. }
        | Operation::Verify { target, .. }
        | Operation::Keep { target, .. }
        | Operation::Delete { target, .. } => target.as_deref(),
    }
}

fn reference(PlanRecord { spec, home, .. }: &PlanRecord) -> PlanRef {
    let schedule = if spec.paused { "none" } else { &spec.schedule };
    PlanRef {
        name: spec.name.clone(),
        home: *home,
        schedule: schedule.to_owned(),
        at: spec.at.clone(),
        time_zone: spec.time_zone.clone(),
    }
}
