//! The check of volume backups: the worker, targets, plans, restores, and volumes without a plan.

use status::finding::Severity::{Failure, Warning};
use status::overview::Claim;
use status::problem::Code;
use status::text::{count, shell_word, span};
use status::volume_backup::{PlanReport, PlanState, RestoreReport, RestoreState, TargetReport};

use super::Draft;
use super::gateways::not_ready;
use crate::Facts;
use crate::commands::selector;

/// The reasons for which a BackupPlan only repeats what the leader reports.
const FROM_LEADER: [&str; 3] = ["NoWorker", "Failing", "Stopped"];

pub(super) fn volume_backups(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let mut unready = Vec::new();
    if let Some(kubernetes) = facts.kubernetes {
        let all = kubernetes.unready_backup_plans.iter();
        unready.extend(all.filter(|one| !FROM_LEADER.contains(&one.reason.as_str())));
        found.extend(unready.iter().map(|one| not_ready(kubernetes, "BackupPlan", one)));
    }
    let Some(report) = facts.leader().and_then(|leader| leader.volume_backups.as_ref()) else { return };
    found.extend(report.worker.is_none().then(|| no_worker(facts, &report.plans)));
    found.extend(report.targets.iter().flat_map(|target| of_target(facts, target)));
    found.extend(report.plans.iter().filter_map(|plan| at_risk(facts, plan)));
    // The operator pauses a plan whose claim has lost its label, and the advice to resume it would not help.
    let plans = report.plans.iter().filter(|plan| unready.iter().all(|one| one.name != plan.spec.name));
    found.extend(plans.filter_map(|plan| behind(facts, plan)));
    found.extend(report.restores.iter().filter_map(|restore| failed_restore(facts, restore)));
    // Without a target for backups, the administrator has not chosen to use them.
    if report.targets.iter().any(|target| !target.spec.read_only) {
        found.extend(uncovered(facts));
    }
}

fn no_worker(facts: &Facts<'_>, plans: &[PlanReport]) -> Draft {
    Draft {
        code: Code::NoBackupWorker,
        severity: Warning,
        summary: "no volume backup or restore can run".into(),
        cause: "the replicator, which does this work, is not running or is too old".into(),
        advice: "start `holdfast replicator`, or find out why it has stopped".into(),
        command: match facts.kubernetes {
            Some(kubernetes) => kubernetes.kubectl(&format!("describe pod {}", selector("replicator"))),
            None => facts.holdfast("backup plan list"),
        },
        claims: plans.iter().flat_map(|plan| claims(facts, plan)).collect(),
    }
}

fn of_target(facts: &Facts<'_>, target: &TargetReport) -> Vec<Draft> {
    let (name, word) = (&target.spec.name, shell_word(&target.spec.name));
    let draft = |code, cause: &String| {
        let (summary, advice, command) = match code {
            Code::VolumeBackupUnlocked => (
                "has no lock",
                "use a bucket with Object Lock, and give the target a lock",
                format!("backup target show {word}"),
            ),
            Code::VolumeBackupAtRisk => (
                "has backups at risk",
                "see what is damaged, and check who and which lifecycle rules can change the bucket",
                format!("backup verify --target {word}"),
            ),
            _ => (
                "does not work",
                "fix the cause; the worker keeps trying",
                format!("backup target show {word}"),
            ),
        };
        Draft {
            code,
            severity: Warning,
            summary: format!("backup target {name} {summary}"),
            cause: cause.clone(),
            advice: advice.into(),
            command: facts.holdfast(&command),
            claims: Vec::new(),
        }
    };
    let failing = target.message.iter().map(|why| draft(Code::VolumeBackupFailing, why));
    let others = target.problems.iter().filter(|problem| problem.code != Code::VolumeBackupFailing);
    failing.chain(others.map(|problem| draft(problem.code, &problem.message))).collect()
}

fn at_risk(facts: &Facts<'_>, plan: &PlanReport) -> Option<Draft> {
    Some(Draft {
        code: Code::VolumeBackupAtRisk,
        severity: Failure,
        cause: plan.at_risk.clone()?,
        summary: format!("the newest backup of plan {} is at risk", plan.spec.name),
        advice: "fix the cause, and take a new backup".into(),
        command: facts.holdfast(&format!("backup now {}", shell_word(&plan.spec.name))),
        claims: claims(facts, plan),
    })
}

/// A plan that takes no backups, or has taken none for too long.
fn behind(facts: &Facts<'_>, plan: &PlanReport) -> Option<Draft> {
    let (state, advice, verb) = match plan.state {
        PlanState::Paused if plan.spec.owner.is_some() => {
            ("is paused", "resume it in its BackupPlan", "show")
        }
        PlanState::Paused => ("is paused", "resume it", "resume"),
        PlanState::Stopped => ("has no volumes", "recover its volumes, or delete the plan", "show"),
        PlanState::Failing => ("is failing", "fix the cause; the backup is retried by itself", "show"),
        _ if plan.overdue => {
            ("", "check the worker and the speed of the bucket, or lengthen the interval", "show")
        }
        _ => return None,
    };
    let last = plan.last_complete.as_ref().map_or("it has no complete backup".to_owned(), |last| {
        format!("its last complete backup is {} old", span(facts.overview.at.saturating_sub(last.taken)))
    });
    Some(Draft {
        code: if plan.overdue { Code::VolumeBackupOverdue } else { Code::VolumeBackupFailing },
        severity: Warning,
        summary: format!(
            "backup plan {} {}; {last}",
            plan.spec.name,
            if plan.overdue { "is overdue" } else { state }
        ),
        cause: plan.message.clone().unwrap_or_else(|| format!("the plan is {}", plan.state)),
        advice: advice.into(),
        command: facts.holdfast(&format!("backup plan {verb} {}", shell_word(&plan.spec.name))),
        claims: claims(facts, plan),
    })
}

fn failed_restore(facts: &Facts<'_>, restore: &RestoreReport) -> Option<Draft> {
    (restore.state == RestoreState::Failed).then(|| Draft {
        code: Code::RestoreFailed,
        severity: Warning,
        summary: format!("the restore of {} has failed", restore.spec.name),
        cause: restore.message.clone().unwrap_or_else(|| "unknown".into()),
        advice: "fix the cause and repeat the restore, or cancel it".into(),
        command: facts.holdfast("backup restores"),
        claims: facts.claims(|claim| match restore.volume_id.zip(claim.details.as_ref()) {
            Some((id, volume)) => volume.id == id,
            None => claim.volume == restore.spec.name,
        }),
    })
}

/// The volumes that have data of their own and no plan.
fn uncovered(facts: &Facts<'_>) -> Option<Draft> {
    let is_uncovered = |claim: &Claim| {
        let volume = claim.details.as_ref().filter(|volume| !volume.read_only && volume.used_bytes > 0);
        volume.and_then(|volume| volume.backups.as_ref()).is_some_and(|backups| backups.plans.is_empty())
    };
    let first = shell_word(&facts.overview.claims.iter().find(|claim| is_uncovered(claim))?.volume);
    let claims = facts.claims(is_uncovered);
    let (noun, plan, command) = match facts.kubernetes {
        Some(kubernetes) => ("claim", "a BackupPlan", kubernetes.kubectl("explain backupplans.spec")),
        None => ("volume", "a plan", facts.holdfast(&format!("backup plan create {first} --volume {first}"))),
    };
    Some(Draft {
        code: Code::NoVolumeBackup,
        severity: Warning,
        summary: format!("no backup plan covers {}", count(claims.len() as u64, noun)),
        cause: "only volumes with a plan are backed up".into(),
        advice: format!("give each {plan}, with the schedule `none` if it needs no backups"),
        command,
        claims,
    })
}

fn claims(facts: &Facts<'_>, plan: &PlanReport) -> Vec<String> {
    facts.claims(|claim| plan.covers(&claim.volume, claim.details.as_ref()))
}
