//! The status of a `Replication`, and the events that follow from its changes.

use k8s_api::{Replication, ReplicationStatus};
use status::replication::{ReplicationReport, ReplicationState};

use super::group::{role, target_role};
use super::timestamp;
use crate::api::{holds, set};
use crate::workload::{Obstacle, set_readiness};

const RPO_MET: &str = "RPOMet";
const SPLIT_BRAIN: &str = "SplitBrain";

/// Computes the new status. Without a report, the fields keep their values.
pub fn of(
    group: &Replication,
    actual: Option<&ReplicationReport>,
    obstacle: Option<Obstacle>,
) -> ReplicationStatus {
    let mut status = group.status.clone().unwrap_or_default();
    status.observed_generation = group.metadata.generation;
    let (reason, message) = match actual {
        None => ("Unknown", "the recovery point is unknown"),
        Some(actual) if actual.rpo_met => ("Met", "the recovery point is within the objective"),
        Some(actual) if actual.last_sync.is_none() => ("NotSynced", "the first transfer is not complete"),
        Some(actual) if actual.skipped_files > 0 => ("Missed", "the recovery point lacks skipped files"),
        Some(_) => ("Missed", "the recovery point is older than the objective"),
    };
    set(
        &mut status.conditions,
        RPO_MET,
        actual.is_some_and(|actual| actual.rpo_met),
        reason.into(),
        message.into(),
    );
    if let Some(actual) = actual {
        record(&mut status, group, actual);
    }
    let obstacle = obstacle.or_else(|| self::obstacle(group, actual?));
    status.message = set_readiness(&mut status.conditions, obstacle, "the spec is in effect")
        .or(status.conflicts.map(conflicts))
        .or_else(|| actual?.warning.clone());
    status
}

fn record(status: &mut ReplicationStatus, group: &Replication, actual: &ReplicationReport) {
    status.role = role(actual).map(|role| role.to_string());
    if target_role(actual) == Some(group.spec.role) {
        status.observed_role = Some(group.spec.role.to_string());
    }
    status.epoch = actual.epoch.try_into().ok();
    status.state = Some(actual.state.to_string());
    status.last_sync_time = actual.last_sync.and_then(timestamp);
    status.conflicts = actual.conflicts.try_into().ok().filter(|count| *count > 0);
    let is_split = actual.state == ReplicationState::SplitBrain;
    let (reason, message) = match is_split {
        true => ("Diverged", "the sites have diverged; resync one of them"),
        false => ("NotDetected", "the sites are not known to have diverged"),
    };
    set(&mut status.conditions, SPLIT_BRAIN, is_split, reason.into(), message.into());
}

fn obstacle(group: &Replication, actual: &ReplicationReport) -> Option<Obstacle> {
    let reason = match actual.state {
        ReplicationState::SplitBrain => SPLIT_BRAIN,
        ReplicationState::Stalled => "Stalled",
        ReplicationState::Degraded => "Degraded",
        ReplicationState::Demoting => "Demoting",
        ReplicationState::Promoting => "Promoting",
        _ if role(actual) == Some(group.spec.role) => return None,
        _ => {
            return Some(Obstacle::new(
                "RoleDiffers",
                format!("this site is the {}; set role to match", actual.role),
            ));
        }
    };
    Some(Obstacle::new(
        reason,
        actual.message.clone().unwrap_or_else(|| format!("the replication is {}", actual.state)),
    ))
}

fn conflicts(count: i64) -> String {
    format!("unresolved conflicts: {count}; see `kubectl holdfast conflict list`")
}

/// The events for the change from the resource's status to `new`.
pub fn warnings(group: &Replication, new: &ReplicationStatus) -> Vec<Obstacle> {
    let (old, mut all) = (group.status.clone().unwrap_or_default(), Vec::new());
    if new.conflicts > old.conflicts {
        all.extend(new.conflicts.map(|count| Obstacle::new("Conflict", conflicts(count))));
    }
    if holds(&new.conditions, SPLIT_BRAIN) && !holds(&old.conditions, SPLIT_BRAIN) {
        all.push(Obstacle::new(SPLIT_BRAIN, new.message.clone().unwrap_or_default()));
    }
    if let (Some(from), Some(to)) = (&old.role, &new.role)
        && from != to
    {
        all.push(Obstacle::new("RoleChanged", format!("this site has changed from {from} to {to}")));
    }
    all
}
