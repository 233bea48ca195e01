//! All that the leader knows: the records, and what it keeps in memory only. Nothing here does I/O.
//!
//! | module | has |
//! |---|---|
//! | `dispatch` | which tasks are due, and which of them may start |
//! | `tasks` | what the worker is told about a task |
//! | `report` | the status |

mod dispatch;
mod report;
mod tasks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use status::problem::Problem;
use status::volume_backup::{Operation, Outcome, Progress};
use types::Backoff;
use uuid::Uuid;

pub(crate) use self::tasks::target_of;
use crate::protocol::{Assignment, CheckIn, Finding, Finished, Subject, TaskId, TaskReport, Wait};
use crate::records::{PlanRecord, Records, TargetRecord};

/// After this long without a check-in, the worker counts as gone, and another may take over.
pub(crate) const SILENT: Duration = Duration::from_secs(10);

/// The pauses before a failed task is repeated.
const RETRIES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// The most characters of a worker's message. There may be one for each plan in the status.
const MESSAGE_MAX: usize = 400;

/// One reading of both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    /// Since 1970.
    pub(crate) millis: u64,
    /// Since this process became the leader, by a monotonic clock.
    pub(crate) elapsed: Duration,
}

impl Time {
    pub(crate) fn secs(self) -> u64 {
        self.millis / 1_000
    }
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) records: Records,
    /// This installation is a copy that must not change any bucket.
    pub(crate) is_drill: bool,
    /// The present names of the volumes of plans, or `None` for those that are deleted. It may lack volumes.
    pub(crate) volumes: BTreeMap<u32, Option<String>>,
    /// The last worker that was heard, and has not stopped.
    pub(crate) worker: Option<Worker>,
    /// When any worker was last heard.
    pub(crate) last_heard: Duration,
    pub(crate) running: BTreeMap<Subject, Running>,
    /// The nodes whose disks are in use and cannot be reached.
    pub(crate) offline_nodes: BTreeSet<String>,
    /// The subjects whose last attempt has failed or yielded.
    pub(crate) retries: BTreeMap<Subject, Retry>,
    pub(crate) operations: BTreeMap<Uuid, Call>,
    /// The number of each target's last task.
    last_started: BTreeMap<String, u64>,
    last_number: u64,
}

pub(crate) struct Worker {
    pub(crate) node: String,
    pub(crate) has_master_key: bool,
    slots: usize,
}

/// A task that the worker has, or is about to get.
#[derive(Default)]
pub(crate) struct Running {
    pub(crate) number: u64,
    pub(crate) progress: Progress,
    pub(crate) waiting: Option<String>,
    pub(crate) wait: Option<Wait>,
    pub(crate) has_yielded: bool,
    /// The bandwidth of its target has changed since it began.
    pub(crate) is_outdated: bool,
    pub(crate) finding: Option<Finding>,
    /// Its result, until that is recorded.
    pub(crate) result: Option<Result<Finished, Problem>>,
}

pub(crate) struct Retry {
    pub(crate) message: String,
    cause: Cause,
    at: Duration,
    pauses: Backoff,
}

/// Why an attempt has ended without success.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Error,
    /// It has yielded while it was waiting.
    Wait(Wait),
    /// It has yielded at the end of its turn.
    Turn,
}

/// An operation that a caller waits for.
pub(crate) struct Call {
    /// `None` if only the worker has told this leader about it so far.
    pub(crate) operation: Option<Operation>,
    /// When the caller last asked.
    pub(crate) asked: Duration,
    pub(crate) result: Option<Result<Outcome, Problem>>,
}

impl State {
    pub(crate) fn new(records: Records, is_drill: bool) -> State {
        State { records, is_drill, ..State::default() }
    }

    /// A new number. Numbers follow the clock, so that the next leader does not repeat one.
    pub(crate) fn number(&mut self, now: Time) -> u64 {
        self.last_number = now.millis.max(self.last_number + 1);
        self.last_number
    }

    pub(crate) fn active_worker(&self, now: Time) -> Option<&Worker> {
        self.worker.as_ref().filter(|_| now.elapsed < self.last_heard + SILENT)
    }

    /// Whether no worker runs. A new leader does not know that until a worker has had time to find it.
    pub(crate) fn lacks_worker(&self, now: Time) -> bool {
        self.active_worker(now).is_none() && (now.elapsed >= SILENT || !self.last_heard.is_zero())
    }

    /// Takes note of a worker's report, unless another worker is active.
    pub(crate) fn check_in(&mut self, node: &str, report: CheckIn, now: Time) {
        if self.active_worker(now).is_some_and(|worker| worker.node != node) {
            return;
        }
        if self.worker.as_ref().is_none_or(|worker| worker.node != node) {
            self.running.clear();
            report.tasks.iter().for_each(|task| self.adopt(&task.id, now));
        }
        for TaskReport { id, progress, waiting, wait, has_yielded, finding, result } in report.tasks {
            if let Some(running) =
                self.running.get_mut(&id.subject).filter(|running| running.number == id.number)
            {
                (running.progress, running.waiting) = (progress, waiting.as_deref().map(shortened));
                (running.wait, running.has_yielded, running.finding) = (wait, has_yielded, finding);
                running.result = running.result.take().or(result);
            }
        }
        let (has_master_key, slots) = (report.has_master_key, report.slots.clamp(1, 16));
        let worker = Worker { node: node.to_owned(), has_master_key, slots };
        (self.worker, self.last_heard) = (Some(worker).filter(|_| !report.is_stopping), now.elapsed);
    }

    /// Lets a task of an earlier leader continue, unless the settings have changed since it began.
    fn adopt(&mut self, TaskId { subject, number }: &TaskId, now: Time) {
        let records = &self.records;
        let changed = match subject {
            Subject::Target(name) => records.targets.get(name).map(|target| target.changed),
            Subject::Series(name) => records.series.get(name).map(|_| 0),
            Subject::Plan(name) => records.plans.get(name).map(|plan| plan.changed),
            Subject::Restore(name) => {
                records.restores.get(name).filter(|restore| restore.ended.is_none()).map(|restore| restore.id)
            }
            Subject::Operation(id) => {
                self.operations.entry(*id).or_insert(Call {
                    operation: None,
                    asked: now.elapsed,
                    result: None,
                });
                Some(0)
            }
        };
        let target = self.target_name(subject).and_then(|name| self.records.targets.get(name));
        if changed.is_some_and(|changed| *number >= changed.max(target.map_or(0, |target| target.changed))) {
            self.running.insert(subject.clone(), Running { number: *number, ..Running::default() });
        }
    }

    /// Starts the tasks that are due, and says what the worker on `node`, which has the tasks `reported`, is to do.
    pub(crate) fn assign(&mut self, node: &str, reported: &[TaskId], now: Time) -> Assignment {
        let Some(worker) = self.active_worker(now).filter(|worker| worker.node == node) else {
            return Assignment::default();
        };
        let contended = self.start_due_tasks(worker.slots, now);
        let (mut assignment, mut obsolete) = (Assignment { contended, ..Assignment::default() }, Vec::new());
        for (subject, running) in &self.running {
            let id = TaskId { subject: subject.clone(), number: running.number };
            if reported.contains(&id) {
                assignment.outdated.extend(running.is_outdated.then(|| id.clone()));
                assignment.keep.push(id);
            } else if running.result.is_none() {
                match self.task(id, now) {
                    Some(task) => assignment.start.push(task),
                    None => obsolete.push(subject.clone()),
                }
            }
        }
        self.running.retain(|subject, _| !obsolete.contains(subject));
        let restores = self.records.restores.values().filter(|restore| restore.ended.is_none());
        assignment.restoring = restores.clone().filter_map(|restore| restore.volume).collect();
        assignment.in_use =
            restores.filter_map(|restore| Some(restore.source.as_ref()?.manifest.id)).collect();
        assignment
    }

    /// Ends a subject's task, and lets the next one start without a pause.
    pub(crate) fn restart(&mut self, subject: &Subject) {
        self.running.remove(subject);
        self.retries.remove(subject);
    }

    /// Notes that an attempt has failed, and delays the next one.
    pub(crate) fn fail(&mut self, subject: Subject, message: &str, now: Time) {
        let message = shortened(message);
        if self.retries.get(&subject).is_none_or(|retry| retry.message != message) {
            tracing::warn!(?subject, error = message, "a task of volume backups has failed; retrying");
        }
        self.retry(subject, Cause::Error, message, now);
    }

    /// Ends a task that has given its slot away. It goes to the end of the queue, and pauses first if it was waiting.
    pub(crate) fn requeue(&mut self, subject: Subject, now: Time) {
        let Some(Running { waiting, wait, .. }) = self.running.remove(&subject) else { return };
        match wait.zip(waiting) {
            Some((wait, message)) => self.retry(subject, Cause::Wait(wait), message, now),
            None => {
                let message =
                    "it has had its turn, and continues after the tasks that were waiting".to_owned();
                self.retries
                    .insert(subject, Retry { message, cause: Cause::Turn, at: now.elapsed, pauses: RETRIES });
            }
        }
    }

    fn retry(&mut self, subject: Subject, cause: Cause, message: String, now: Time) {
        let mut pauses = self.retries.remove(&subject).map_or(RETRIES, |retry| retry.pauses);
        self.retries.insert(subject, Retry { message, cause, at: now.elapsed + pauses.next_pause(), pauses });
    }

    /// Why a subject's last attempt has failed, unless it has only yielded.
    fn failure(&self, subject: &Subject) -> Option<String> {
        self.retries
            .get(subject)
            .filter(|retry| retry.cause == Cause::Error)
            .map(|retry| retry.message.clone())
    }

    /// Whether a subject has no task, and is not pausing after a failure.
    pub(crate) fn is_free(&self, subject: &Subject, now: Time) -> bool {
        !self.running.contains_key(subject)
            && self.retries.get(subject).is_none_or(|retry| retry.at <= now.elapsed)
    }

    pub(crate) fn is_read_only(&self, target: &TargetRecord) -> bool {
        target.spec.read_only || self.is_drill
    }

    /// Whether a target has passed its test, and may be changed.
    fn is_writable(&self, target: &str) -> bool {
        self.records
            .targets
            .get(target)
            .is_some_and(|target| target.is_writable && !self.is_read_only(target))
    }

    fn is_deleted(&self, volume: u32) -> bool {
        self.volumes.get(&volume) == Some(&None)
    }

    /// Whether all volumes of a plan are deleted.
    pub(crate) fn is_stopped(&self, plan: &PlanRecord) -> bool {
        plan.volume_ids.iter().all(|volume| self.is_deleted(*volume))
    }
}

/// A text of bounded length without control characters.
pub(crate) fn shortened(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MESSAGE_MAX).collect()
}
