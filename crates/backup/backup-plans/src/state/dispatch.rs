//! Which tasks are due, and which of them may start.
//!
//! Each class of tasks has its own number of slots, so a restore never waits for backups. A free slot goes to the target with the
//! fewest tasks of that class, and among those to the one that has waited longest. An unreachable target may fill all slots with
//! tasks that wait for timeouts. A target without a task, and a manual backup, may therefore use as many slots again, and so may
//! any target while the slots are held by tasks that wait for another.
//!
//! While backups or restores lack a slot, the running ones are *contended*. The worker then has each yield at a checkpoint, if it is
//! waiting itself or has had its turn. Those that have yielded or failed take turns, after all tasks that have not run yet.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use status::volume_backup::Operation;

use super::{Cause, Running, State, Time};
use crate::protocol::{Subject, TaskId, Wait};
use crate::records::{Phase, PlanRecord, SeriesRecord, TargetRecord};

const DAY: u64 = 86_400;

/// The pause between two tests of a target whose credentials do not allow uploads, to which a backup fails, or that is in danger.
const DOUBTFUL_AGAIN: u64 = 300;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Backup,
    Restore,
    /// The renewal of locks and the tests of targets, which must not wait for long verifications.
    Renewal,
    Maintenance,
    Verification,
    /// What takes a few requests.
    Lookup,
}

impl Class {
    fn slots(self, of_backups: usize) -> usize {
        match self {
            Class::Backup | Class::Restore => of_backups,
            Class::Renewal | Class::Maintenance => 2,
            Class::Verification => 1,
            Class::Lookup => 4,
        }
    }
}

/// The order of a target's due tasks: the least comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    is_routine: bool,
    /// When its pause has ended, if it has run before.
    resumed: Option<Duration>,
    /// Since when it has been due.
    since: u64,
    subject: Subject,
}

/// The tasks of one class and one target.
#[derive(Default)]
struct Queue {
    running: usize,
    /// How many of those wait for the target.
    stalled: usize,
    due: BinaryHeap<Reverse<Due>>,
}

impl State {
    /// Returns the tasks that are contended.
    pub(super) fn start_due_tasks(&mut self, backup_slots: usize, now: Time) -> Vec<TaskId> {
        let mut classes = BTreeMap::<Class, BTreeMap<String, Queue>>::new();
        let running = self.running.keys().map(|subject| (subject.clone(), None));
        let due = self.due(now).filter(|(subject, _)| self.is_free(subject, now));
        for (subject, since) in running.chain(due.map(|(subject, since)| (subject, Some(since)))) {
            let target = self.target_name(&subject).unwrap_or_default().to_owned();
            let queue = classes.entry(self.class(&subject, now)).or_default().entry(target).or_default();
            let Some(since) = since else {
                queue.running += 1;
                queue.stalled += usize::from(self.running[&subject].wait == Some(Wait::Target));
                continue;
            };
            let is_manual = |name| self.records.plans.get(name).is_some_and(|plan| plan.request().is_some());
            let retry = self.retries.get(&subject);
            let is_routine = !matches!(&subject, Subject::Plan(name) if is_manual(name))
                || retry.is_some_and(|retry| retry.cause != Cause::Error);
            queue.due.push(Reverse(Due { is_routine, resumed: retry.map(|retry| retry.at), since, subject }));
        }
        let mut contended = Vec::new();
        for (class, mut queues) in classes {
            while let Some((target, subject)) = self.take_next(&mut queues, class.slots(backup_slots)) {
                let number = self.number(now);
                self.last_started.insert(target, number);
                self.running.insert(subject, Running { number, ..Running::default() });
            }
            let is_blocked = |queue: &Queue| queue.stalled == 0 && !queue.due.is_empty();
            if matches!(class, Class::Backup | Class::Restore) && queues.values().any(is_blocked) {
                let own = self.running.iter().filter(|(subject, _)| self.class(subject, now) == class);
                contended.extend(
                    own.map(|(subject, task)| TaskId { subject: subject.clone(), number: task.number }),
                );
            }
        }
        self.last_started.retain(|target, _| self.records.targets.contains_key(target));
        contended
    }

    /// Takes the task that may start next out of its queue.
    fn take_next(&self, queues: &mut BTreeMap<String, Queue>, slots: usize) -> Option<(String, Subject)> {
        let total: usize = queues.values().map(|queue| queue.running).sum();
        let busy = total - queues.values().map(|queue| queue.stalled).sum::<usize>();
        let may_start = |queue: &Queue| {
            queue.due.peek().is_some_and(|Reverse(first)| {
                let may_exceed =
                    queue.running == 0 || !first.is_routine || queue.stalled == 0 && busy < slots;
                total < slots || total < 2 * slots && may_exceed
            })
        };
        let ready = queues.iter_mut().filter(|(_, queue)| may_start(queue));
        let (target, queue) =
            ready.min_by_key(|(target, queue)| (queue.running, self.last_started.get(*target)))?;
        queue.running += 1;
        Some((target.clone(), queue.due.pop()?.0.subject))
    }

    fn class(&self, subject: &Subject, now: Time) -> Class {
        match subject {
            Subject::Plan(_) => Class::Backup,
            Subject::Target(_) => Class::Renewal,
            Subject::Series(name) => match self.series_work(name, now) {
                (true, _) => Class::Renewal,
                _ => Class::Maintenance,
            },
            Subject::Restore(name) => match self.records.restores.get(name).map(|restore| restore.phase) {
                Some(Phase::Locating) => Class::Lookup,
                _ => Class::Restore,
            },
            Subject::Operation(id) => {
                match self.operations.get(id).and_then(|call| call.operation.as_ref()) {
                    Some(Operation::Verify { .. }) => Class::Verification,
                    _ => Class::Lookup,
                }
            }
        }
    }

    /// The subjects that need a task, each with the time since when.
    fn due(&self, now: Time) -> impl Iterator<Item = (Subject, u64)> {
        let records = &self.records;
        let targets = records.targets.iter().filter(move |(_, target)| self.needs_survey(target, now.secs()));
        let series =
            records.series.iter().filter(move |(name, _)| self.series_work(name, now) != (false, false));
        let plans = records.plans.iter().filter_map(move |(name, plan)| {
            Some((Subject::Plan(name.clone()), self.backup_due_since(plan, now.secs())?))
        });
        let restores =
            records.restores.iter().filter(|(_, one)| matches!(one.phase, Phase::Locating | Phase::Copying));
        let calls =
            self.operations.iter().filter(|(_, call)| call.operation.is_some() && call.result.is_none());
        targets
            .map(|(name, _)| (Subject::Target(name.clone()), 0))
            .chain(series.map(|(name, series)| (Subject::Series(name.clone()), series.maintained)))
            .chain(plans)
            .chain(restores.map(|(name, restore)| (Subject::Restore(name.clone()), restore.id)))
            .chain(calls.map(|(id, _)| (Subject::Operation(*id), 0)))
            .filter(|(subject, _)| match subject {
                Subject::Plan(_) => self.target_name(subject).is_some_and(|target| self.is_writable(target)),
                _ => true,
            })
    }

    pub(crate) fn needs_survey(&self, target: &TargetRecord, now: u64) -> bool {
        let has_failed = |subject: &Subject| {
            matches!(subject, Subject::Plan(_))
                && self.target_name(subject) == Some(target.spec.name.as_str())
                && self.retries[subject].cause == Cause::Error
        };
        let works = self.is_read_only(target)
            || target.is_writable && target.danger.is_none() && !self.retries.keys().any(has_failed);
        let pause = if works { DAY } else { DOUBTFUL_AGAIN };
        target.surveyed.is_none_or(|surveyed| surveyed.abs_diff(now) >= pause)
            || self.is_writable(&target.spec.name) && needs_renewal(target, target.locked_until, now)
    }

    /// Whether a series needs its locks renewed, and whether it needs its daily work.
    pub(crate) fn series_work(&self, name: &str, now: Time) -> (bool, bool) {
        let target = name.split_once('/').map(|(target, _)| target).filter(|target| self.is_writable(target));
        match (target.and_then(|target| self.records.targets.get(target)), self.records.series.get(name)) {
            (Some(target), Some(SeriesRecord { locked_until, maintained, .. })) => {
                (needs_renewal(target, *locked_until, now.secs()), maintained.abs_diff(now.secs()) >= DAY)
            }
            _ => (false, false),
        }
    }

    /// Since when a plan has needed a backup. A damaged newest backup is replaced without waiting for the schedule.
    pub(super) fn backup_due_since(&self, plan: &PlanRecord, now: u64) -> Option<u64> {
        let scheduled = plan.next(now).map(|next| if self.is_newest_damaged(plan) { 0 } else { next });
        let due = plan.request().map(|number| number / 1_000).or(scheduled.filter(|next| *next <= now));
        due.filter(|_| !self.is_stopped(plan) && !self.is_drill)
    }

    pub(super) fn is_newest_damaged(&self, plan: &PlanRecord) -> bool {
        let series = self.records.series_of_plan(plan);
        series.zip(plan.newest.as_ref()).is_some_and(|(series, newest)| series.is_damaged(&newest.id))
    }
}

/// Objects are locked for twice the target's duration. They are renewed when half of the spare time has passed.
fn needs_renewal(target: &TargetRecord, locked_until: Option<u64>, now: u64) -> bool {
    target
        .spec
        .lock_seconds
        .is_some_and(|lock| locked_until.is_none_or(|until| until < now + lock + lock / 2))
}
