//! The status of a `BackupPlan`, and the events that follow from its changes.

use k8s_api::{BackupPlan, BackupPlanStatus, Condition};
use status::volume_backup::{PlanReport, PlanState};

use super::claims::CLAIM_PENDING;
use crate::api::{set, timestamp};
use crate::workload::{Obstacle, set_readiness};

const BACKED_UP: &str = "BackedUp";

/// The reason of [`BACKED_UP`] until the first backup is complete or overdue. It needs no warning.
const NO_BACKUP_YET: &str = "NoBackupYet";

/// Whether the status does not describe the current spec.
pub fn is_outdated(plan: &BackupPlan) -> bool {
    plan.status.as_ref().is_none_or(|status| status.observed_generation != plan.metadata.generation)
}

/// Computes the new status. Without a report, the last backup stays as it was.
pub fn of(plan: &BackupPlan, actual: Option<&PlanReport>, obstacle: Option<Obstacle>) -> BackupPlanStatus {
    let mut status = plan.status.clone().unwrap_or_default();
    status.observed_generation = plan.metadata.generation;
    status.claims = plan.spec.volumes.split_first().map(|(first, others)| {
        let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        format!("{}/{}{others}", first.namespace, first.claim)
    });
    status.state = actual.map(|actual| actual.state.to_string());
    if let Some(actual) = actual {
        status.last_backup = actual.last_complete.as_ref().map(|backup| backup.id.clone());
        status.last_backup_time = actual.last_complete.as_ref().and_then(|backup| timestamp(backup.taken));
    }
    let danger = actual.and_then(danger);
    let (is_backed_up, Obstacle { reason, message }) = match &danger {
        Some(danger) => (false, danger.clone()),
        None if actual.is_some_and(|actual| actual.last_complete.is_some()) => {
            (true, Obstacle::new("Current", "the newest complete backup is current"))
        }
        None => (false, Obstacle::new(NO_BACKUP_YET, "no complete backup is known")),
    };
    set(&mut status.conditions, BACKED_UP, is_backed_up, reason.into(), message);
    let obstacle = obstacle.or_else(|| failure(actual?));
    status.message = set_readiness(&mut status.conditions, obstacle, "the spec is in effect")
        .or(danger.map(|danger| danger.message))
        .or_else(|| actual?.warning.clone());
    status
}

fn danger(actual: &PlanReport) -> Option<Obstacle> {
    let overdue = || Obstacle::new("Overdue", "there is no complete backup from the last two intervals");
    actual.at_risk.as_ref().map(|why| Obstacle::new("AtRisk", why)).or(actual.overdue.then(overdue))
}

/// Why the leader takes no backups of a plan.
pub fn failure(actual: &PlanReport) -> Option<Obstacle> {
    let reason = match actual.state {
        PlanState::Failing => "Failing",
        PlanState::Stopped => "Stopped",
        _ => return None,
    };
    Some(Obstacle::new(
        reason,
        actual.message.clone().unwrap_or_else(|| format!("the plan is {}", actual.state)),
    ))
}

/// The reasons and messages of the conditions that have become false, or are false for another reason.
pub fn warnings(plan: &BackupPlan, new: &BackupPlanStatus) -> Vec<(String, String)> {
    let old = plan.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let is_new =
        |one: &&Condition| old.iter().all(|old| old.r#type != one.r#type || old.reason != one.reason);
    let failed = new
        .conditions
        .iter()
        .filter(|one| one.status == "False" && !matches!(one.reason.as_str(), NO_BACKUP_YET | CLAIM_PENDING));
    failed.filter(is_new).map(|one| (one.reason.clone(), one.message.clone())).collect()
}

/// The ID of the backup that only the `new` status shows.
pub fn new_backup<'a>(plan: &BackupPlan, new: &'a BackupPlanStatus) -> Option<&'a String> {
    let old = plan.status.as_ref().and_then(|status| status.last_backup.as_ref());
    new.last_backup.as_ref().filter(|id| old != Some(id))
}
