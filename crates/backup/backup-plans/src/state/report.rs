//! The status of targets, plans and restores.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use status::problem::{Code, Problem};
use status::text::{count, listed, span};
use status::volume_backup::{
    Coverage, DamagedFile, NamespaceSeries, PlanReport, PlanSpec, PlanState, Progress, RestoreReport,
    RestoreState, TargetReport, TargetState, VolumeBackupsReport,
};

use super::{Cause, Retry, Running, State, Time};
use crate::protocol::{Subject, Wait};
use crate::records::{Phase, PlanRecord, RestoreRecord, TargetRecord};

/// How many restores that have ended are in the status.
const ENDED_LISTED: usize = 32;

/// For how many namespaces a target reports its series.
const NAMESPACES_LISTED: usize = 16;

/// The most seconds for which a change of a target excuses short locks.
const FIRST_RENEWAL_MAX: u64 = 3_600;

const NO_WORKER: &str = "no process runs volume backups; start `holdfast replicator` of this release";
const NO_WORKER_POD: &str =
    "no process runs volume backups; run `kubectl describe` on the replicator's pod in Holdfast's namespace";
const DRILL: &str = "this installation is a drill, which takes no backups";
const UNWRITABLE: &str = "its credentials allow no uploads, so it can only be used for restores";

impl State {
    /// The refusal of a request that needs the worker.
    pub(crate) fn no_worker(&self) -> Problem {
        Problem::new(Code::NoBackupWorker, self.no_worker_message())
    }

    /// Only the operator gives targets an owner, and it also starts the replicator.
    fn no_worker_message(&self) -> &'static str {
        let is_kubernetes = self.records.targets.values().any(|target| target.spec.owner.is_some());
        if is_kubernetes { NO_WORKER_POD } else { NO_WORKER }
    }

    pub(crate) fn report(&self, now: Time) -> VolumeBackupsReport {
        let records = &self.records;
        let mut restores: Vec<&RestoreRecord> = records.restores.values().collect();
        restores.sort_by_key(|restore| Reverse(restore.ended.unwrap_or(u64::MAX)));
        restores.truncate(restores.partition_point(|restore| restore.ended.is_none()) + ENDED_LISTED);
        restores.sort_by_key(|restore| &restore.spec.name);
        let brief = |restore| RestoreReport {
            damaged_files: Vec::new(),
            path_policies: Vec::new(),
            ..self.restore_report(restore, now)
        };
        VolumeBackupsReport {
            worker: self.active_worker(now).map(|worker| worker.node.clone()),
            targets: records.targets.values().map(|target| self.target_report(target, now)).collect(),
            plans: records.plans.values().map(|plan| self.plan_report(plan, now)).collect(),
            restores: restores.into_iter().map(brief).collect(),
        }
    }

    /// What belongs among the problems of the whole installation: one of each kind at most.
    pub(crate) fn problems(&self, report: &VolumeBackupsReport, now: Time) -> Vec<Problem> {
        let plans = |is_meant: fn(&PlanReport) -> bool| -> Vec<String> {
            report
                .plans
                .iter()
                .filter(|plan| is_meant(plan))
                .map(|plan| format!("plan {}", plan.spec.name))
                .collect()
        };
        let (overdue, mut at_risk) = (plans(|plan| plan.overdue), plans(|plan| plan.at_risk.is_some()));
        let targets = report.targets.iter().filter(|target| target.is_at_risk());
        at_risk.extend(targets.map(|target| format!("target {}", target.spec.name)));
        let is_needed =
            !report.plans.is_empty() || report.targets.iter().any(|one| one.spec.lock_seconds.is_some());
        let summary = |code, what: &str, names: Vec<String>| {
            let message = format!("volume backups are {what} ({}); see `holdfast doctor`", listed(&names));
            (!names.is_empty()).then(|| Problem::new(code, message))
        };
        [
            (is_needed && !self.is_drill && self.lacks_worker(now)).then(|| self.no_worker()),
            summary(Code::VolumeBackupOverdue, "overdue", overdue),
            summary(Code::VolumeBackupAtRisk, "at risk", at_risk),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    pub(crate) fn target_report(&self, target: &TargetRecord, now: Time) -> TargetReport {
        let (name, is_read_only) = (&target.spec.name, self.is_read_only(target));
        let series = || self.records.series_of(name);
        let mut subjects = series().map(|(name, _)| Subject::Series(name.clone()));
        let failure =
            self.target_failure(target).or_else(|| subjects.find_map(|subject| self.failure(&subject)));
        let state = match (&failure, target.surveyed) {
            (Some(_), _) => TargetState::Failing,
            (None, Some(_)) => TargetState::Ready,
            (None, None) => TargetState::Untested,
        };
        let damaged_backups =
            series().map(|(_, series)| series.verification.damaged_backups.len() as u64).sum();
        let locks = series().filter_map(|(_, series)| series.locked_until).chain(target.locked_until);
        let locked_until = locks.min().filter(|_| target.spec.lock_seconds.is_some());
        let mut problems = Vec::new();
        let mut add = |code, message: String| problems.push(Problem::new(code, message).about(name));
        if damaged_backups > 0 {
            let damaged = count(damaged_backups, "damaged backup");
            // The bucket of a read-only target has no report of the packs to read.
            let full = if target.is_writable { "" } else { " --full" };
            add(
                Code::VolumeBackupAtRisk,
                format!("target {name} has {damaged}; `holdfast backup verify{full}` names the files"),
            );
        }
        if let Some(danger) = &target.danger {
            add(Code::VolumeBackupAtRisk, format!("target {name}: {danger}"));
        }
        if let Some(tampering) = &target.tampering {
            let advice = format!(
                "find out who or what did that, and then run `holdfast backup verify --target {name}`"
            );
            add(Code::VolumeBackupAtRisk, format!("in target {name}, {tampering}; {advice}"));
        }
        if self.is_lapsing(target, locked_until, now) {
            let cause = failure.as_deref().unwrap_or(if self.lacks_worker(now) {
                self.no_worker_message()
            } else {
                "it is under way"
            });
            add(
                Code::VolumeBackupAtRisk,
                format!("the renewal of the locks in target {name} is late: {cause}"),
            );
        }
        if target.spec.lock_seconds.is_none() && !is_read_only {
            let message =
                format!("target {name} has no Object Lock, so stolen credentials can delete its backups");
            add(Code::VolumeBackupUnlocked, message);
        }
        let usages = || series().filter_map(|(_, series)| series.usage);
        TargetReport {
            spec: target.spec.clone(),
            state,
            message: failure.or_else(|| self.lack_of_worker(now).filter(|_| target.surveyed.is_none())),
            last_verified: series().filter_map(|(_, series)| series.verified).max(),
            damaged_backups,
            locked_until,
            stored_bytes: usages().map(|usage| usage.stored_bytes).reduce(u64::saturating_add),
            expired_bytes: usages().map(|usage| usage.expired_bytes).sum(),
            series: series().count() as u64,
            series_by_namespace: most_frequent(
                series().filter_map(|(_, series)| series.namespace.as_deref()),
            ),
            problems,
            warnings: target.warnings.clone(),
        }
    }

    /// Why a target has not passed its last test.
    fn target_failure(&self, target: &TargetRecord) -> Option<String> {
        let is_unwritable = target.surveyed.is_some() && !target.is_writable && !self.is_read_only(target);
        let failure = self.failure(&Subject::Target(target.spec.name.clone()));
        failure.or_else(|| is_unwritable.then(|| UNWRITABLE.to_owned()))
    }

    /// Whether less remains of a lock than the target promises.
    fn is_lapsing(&self, target: &TargetRecord, locked_until: Option<u64>, now: Time) -> bool {
        let lock = target.spec.lock_seconds.filter(|_| !self.is_drill);
        lock.zip(locked_until).is_some_and(|(lock, until)| {
            // A lock that was just lengthened needs time for its first renewal.
            let is_new = now.secs().abs_diff(target.changed / 1_000) < (lock / 2).min(FIRST_RENEWAL_MAX);
            until < now.secs() + if is_new { 0 } else { lock }
        })
    }

    pub(crate) fn plan_report(&self, plan: &PlanRecord, now: Time) -> PlanReport {
        let (spec, subject) = (&plan.spec, Subject::Plan(plan.spec.name.clone()));
        let (running, target) = (self.running_task(&subject, now), self.records.targets.get(&spec.target));
        let of_target =
            target.filter(|target| !target.is_writable).and_then(|target| self.target_failure(target));
        let failure =
            of_target.map(|why| format!("target {}: {why}", spec.target)).or_else(|| self.failure(&subject));
        let waiting = self.waiting(&subject, running);
        let is_due = self.backup_due_since(plan, now.secs()).is_some();
        let is_active = !self.is_drill && !self.is_stopped(plan);
        let (state, message) = match running {
            _ if self.is_drill => (PlanState::Paused, Some(DRILL.to_owned())),
            _ if !is_active => {
                let stay = spec.keep_after_deletion_seconds.map(|keep| format!(" for {}", span(keep)));
                (
                    PlanState::Stopped,
                    Some(format!("its volumes are deleted; its backups stay{}", stay.unwrap_or_default())),
                )
            }
            Some(running) if running.waiting.is_some() => (PlanState::Waiting, waiting),
            // An attempt that has transferred nothing yet may well end as the last one did.
            Some(running) if failure.is_none() && waiting.is_none() || running.progress.done_bytes > 0 => {
                (PlanState::Running, None)
            }
            _ if is_due && self.lacks_worker(now) => (PlanState::Waiting, self.lack_of_worker(now)),
            _ if is_due && failure.is_some() => (PlanState::Failing, failure),
            _ if is_due => (PlanState::Waiting, waiting),
            _ if spec.paused => (PlanState::Paused, None),
            _ => (PlanState::Idle, None),
        };
        let name = |(id, name): (&u32, &String)| {
            self.volumes.get(id).cloned().flatten().unwrap_or_else(|| name.clone())
        };
        let volumes = || plan.volume_ids.iter().zip(&spec.volumes);
        let deleted: Vec<_> =
            volumes().filter(|(id, _)| self.is_deleted(**id)).map(|(_, name)| name).collect();
        let omitted = (is_active && !deleted.is_empty())
            .then(|| format!("it omits deleted volumes: {}", listed(deleted)));
        PlanReport {
            spec: PlanSpec {
                name: spec.name.clone(),
                target: spec.target.clone(),
                volumes: volumes().map(name).collect(),
                schedule: spec.schedule.clone(),
                at: spec.at.clone(),
                time_zone: spec.time_zone.clone(),
                keep_after_deletion_seconds: spec.keep_after_deletion_seconds,
                paused: spec.paused,
                claims: BTreeMap::new(),
                owner: spec.owner.clone(),
            },
            state,
            message,
            progress: running.map(|running| running.progress),
            last_complete: plan.last_complete.clone(),
            interval_seconds: plan.interval(),
            next: plan.next(now.secs()).filter(|_| is_active),
            overdue: self.is_overdue(plan, now),
            at_risk: self.risk(plan, now),
            warning: plan.warning.clone().or(omitted),
            manual: plan.manual,
            manual_backup: plan.manual_backup.clone(),
        }
    }

    fn is_overdue(&self, plan: &PlanRecord, now: Time) -> bool {
        !self.is_drill && !self.is_stopped(plan) && plan.is_overdue(now.secs())
    }

    fn risk(&self, plan: &PlanRecord, now: Time) -> Option<String> {
        let (newest, target) = (plan.newest.as_ref()?, self.records.targets.get(&plan.spec.target)?);
        let locked_until = self.records.series_of_plan(plan).and_then(|series| series.locked_until);
        if self.is_newest_damaged(plan) {
            Some(format!("its newest backup, {}, is damaged", newest.id))
        } else if newest.unreadable_files > 0 {
            let files = count(newest.unreadable_files, "file");
            Some(format!(
                "its newest backup, {}, lacks {files} that could not be read; see `holdfast fsck`",
                newest.id
            ))
        } else {
            self.is_lapsing(target, locked_until, now).then(|| "the renewal of its locks is late".to_owned())
        }
    }

    pub(crate) fn restore_report(&self, restore: &RestoreRecord, now: Time) -> RestoreReport {
        let subject = Subject::Restore(restore.spec.name.clone());
        let (running, failure) = (self.running_task(&subject, now), self.failure(&subject));
        let waiting = self.waiting(&subject, running);
        let (state, message) = match (restore.phase, running) {
            (Phase::Done, _) => (RestoreState::Done, restore.message.clone()),
            (Phase::Failed, _) => (RestoreState::Failed, restore.message.clone()),
            (Phase::Copying, Some(running)) if failure.is_none() || running.progress.done_bytes > 0 => {
                (RestoreState::Running, waiting.filter(|_| running.waiting.is_some()))
            }
            (Phase::Finishing, _) => (RestoreState::Running, failure),
            (Phase::Locating | Phase::Copying, _) => {
                (RestoreState::Waiting, self.lack_of_worker(now).or(failure).or(waiting))
            }
            _ => (RestoreState::Waiting, failure),
        };
        let source = restore.source.as_ref();
        let total_bytes = source.map(|source| source.used_bytes);
        let done_bytes =
            total_bytes.filter(|_| matches!(restore.phase, Phase::Finishing | Phase::Done)).unwrap_or(0);
        let file = |path: &String| {
            let source = source?;
            Some(DamagedFile {
                backup: source.manifest.id.to_string(),
                volume: source.volume.clone(),
                path: path.clone(),
            })
        };
        RestoreReport {
            spec: restore.spec.clone(),
            state,
            message,
            volume_id: restore.volume,
            started: restore.id / 1_000,
            progress: running.map_or(Progress { done_bytes, total_bytes }, |running| running.progress),
            damaged: restore.damaged,
            damaged_files: restore.damaged_paths.iter().filter_map(file).collect(),
            path_policies: source.map(|source| source.path_policies.clone()).unwrap_or_default(),
        }
    }

    /// The plans of each volume that has any, by its ID.
    pub(crate) fn coverage(&self, now: Time) -> BTreeMap<u32, Coverage> {
        let mut all = BTreeMap::<u32, Coverage>::new();
        for plan in self.records.plans.values() {
            let (taken, is_overdue) =
                (plan.last_complete.as_ref().map(|last| last.taken), self.is_overdue(plan, now));
            for volume in &plan.volume_ids {
                let coverage = all.entry(*volume).or_default();
                coverage.plans.push(plan.spec.name.clone());
                coverage.last_complete = coverage.last_complete.max(taken);
                coverage.overdue |= is_overdue;
            }
        }
        all
    }

    fn running_task(&self, subject: &Subject, now: Time) -> Option<&Running> {
        self.active_worker(now).and(self.running.get(subject))
    }

    /// What a subject's task is waiting for, or was waiting for when it yielded.
    fn waiting(&self, subject: &Subject, running: Option<&Running>) -> Option<String> {
        let present = running.and_then(|running| Some((running.wait, running.waiting.as_ref()?)));
        let (wait, message) = present.or_else(|| match self.retries.get(subject)? {
            Retry { cause: Cause::Wait(wait), message, .. } => Some((Some(*wait), message)),
            Retry { cause: Cause::Turn, message, .. } if running.is_none() => Some((None, message)),
            _ => None,
        })?;
        let nodes = listed(&self.offline_nodes);
        Some(match (wait, self.offline_nodes.len()) {
            (Some(Wait::Cluster), 1) => format!("node {nodes} is offline, and {message}"),
            (Some(Wait::Cluster), 2..) => format!("nodes {nodes} are offline, and {message}"),
            _ => message.clone(),
        })
    }

    fn lack_of_worker(&self, now: Time) -> Option<String> {
        self.lacks_worker(now).then(|| self.no_worker_message().to_owned())
    }
}

/// Counts the namespaces, and keeps those that occur most often.
fn most_frequent<'a>(namespaces: impl Iterator<Item = &'a str>) -> Vec<NamespaceSeries> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for namespace in namespaces {
        *counts.entry(namespace).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let listed = counts.into_iter().take(NAMESPACES_LISTED);
    listed.map(|(name, series)| NamespaceSeries { namespace: name.to_owned(), series }).collect()
}
