//! Makes the metadata leader's plans agree with the `BackupPlan` resources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup_calendar::Calendar;
use k8s_api::BackupPlan;
use kube::ResourceExt;
use status::volume_backup::{
    DEFAULT_SCHEDULE, PlanChange, PlanReport, PlanSpec, PlanState, VolumeBackupAnswer, VolumeBackupRequest,
    VolumeBackupsReport,
};
use types::Schedule;

use super::claims::Member;
use super::service::BackupService;
use crate::metadata_client::MetadataError;
use crate::workload::Obstacle;

/// How long a plan outlives its resource, paused. Resources also vanish in a reinstallation, and a new plan would upload everything
/// again and never expire the old backups.
pub const GRACE: Duration = Duration::from_secs(3600);

const PAUSE: PlanChange = PlanChange::Set { schedule: None, paused: Some(true) };

/// What the operator remembers of the leader's plans, by name.
#[derive(Default)]
pub struct Plans {
    /// The last settings that were sent, and how the leader reported them. Reports leave out the claims.
    sent: BTreeMap<String, (PlanSpec, PlanSpec)>,
    /// Since when plans have had no resource.
    abandoned: BTreeMap<String, Instant>,
}

/// The obstacle for a request that has failed.
pub fn refused(error: &MetadataError) -> Obstacle {
    Obstacle::new(if error.is_temporary() { "ClusterUnavailable" } else { "Refused" }, error)
}

impl Plans {
    /// Makes the next round send all plans again.
    pub fn forget_sent(&mut self) {
        self.sent.clear();
    }

    /// Brings one plan closer to its resource. Returns its new state, and what prevents more.
    ///
    /// `members` are the volumes of its claims, or the reason why nothing may be backed up.
    pub async fn sync(
        &mut self,
        service: &impl BackupService,
        plan: &BackupPlan,
        actual: Option<&PlanReport>,
        members: Result<Vec<Member>, Obstacle>,
    ) -> (Option<PlanReport>, Option<Obstacle>) {
        let wanted = match members {
            Ok(members) => wanted(plan, members, actual),
            Err(obstacle) => return (pause(service, actual).await, Some(obstacle)),
        };
        let is_sent = |actual: &&PlanReport| {
            let sent = self.sent.get(&wanted.name);
            actual.state != PlanState::Stopped
                && sent.is_some_and(|(sent, shown)| *sent == wanted && *shown == actual.spec)
        };
        if let Some(actual) = actual.filter(is_sent) {
            return (Some(actual.clone()), None);
        }
        match put(service, &wanted, actual).await {
            Ok(report) => {
                self.sent.insert(wanted.name.clone(), (wanted, report.spec.clone()));
                (Some(report), None)
            }
            // The consent that was checked does not cover the volumes or the target that the plan still has.
            Err(error) if actual.is_some_and(|actual| !is_covered(&actual.spec, &wanted)) => {
                (pause(service, actual).await, Some(refused(&error)))
            }
            Err(error) => (actual.cloned(), Some(refused(&error))),
        }
    }

    /// Pauses the plans that have lost their resource, and ends them after [`GRACE`], or at once if their volumes are gone too.
    pub async fn end_abandoned(
        &mut self,
        service: &impl BackupService,
        report: &VolumeBackupsReport,
        resources: &[Arc<BackupPlan>],
        now: Instant,
    ) {
        let names: BTreeSet<String> = resources.iter().map(|plan| plan.name_any()).collect();
        self.sent.retain(|name, _| names.contains(name));
        let before = std::mem::take(&mut self.abandoned);
        for actual in
            report.plans.iter().filter(|one| one.spec.owner.is_some() && !names.contains(&one.spec.name))
        {
            let name = &actual.spec.name;
            let since = before.get(name).copied().unwrap_or(now);
            self.abandoned.insert(name.clone(), since);
            if actual.state == PlanState::Stopped || now - since >= GRACE {
                let error =
                    change(service, name, PlanChange::Delete).await.err().map(|error| error.to_string());
                tracing::info!(
                    name,
                    error,
                    "ending a backup plan whose resource was deleted; its backups stay"
                );
            } else {
                pause(service, Some(actual)).await;
            }
        }
    }
}

/// The schedule to send. One that is in effect keeps working, even if its spelling is refused in a new one.
fn schedule(text: &str, in_effect: Option<&str>) -> String {
    match in_effect.and_then(Schedule::stored) == Schedule::stored(text) {
        true => Schedule::respelled(text),
        false => text.to_owned(),
    }
}

fn wanted(plan: &BackupPlan, members: Vec<Member>, actual: Option<&PlanReport>) -> PlanSpec {
    let in_effect = actual.map(|actual| actual.spec.schedule.as_str());
    PlanSpec {
        name: plan.name_any(),
        target: plan.spec.target.clone(),
        volumes: members.iter().map(|(volume, _)| volume.clone()).collect(),
        schedule: schedule(plan.spec.schedule.as_deref().unwrap_or(DEFAULT_SCHEDULE), in_effect),
        at: plan.spec.at.clone(),
        time_zone: plan.spec.time_zone.clone(),
        keep_after_deletion_seconds: plan
            .spec
            .keep_after_deletion
            .as_deref()
            .and_then(types::spelling::seconds),
        paused: plan.spec.paused,
        claims: members.into_iter().collect(),
        owner: Some(format!("BackupPlan/{}", plan.name_any())),
    }
}

fn is_covered(actual: &PlanSpec, wanted: &PlanSpec) -> bool {
    actual.target == wanted.target && actual.volumes.iter().all(|volume| wanted.volumes.contains(volume))
}

/// Creates or changes a plan. One that cannot be changed into the `wanted` one is replaced, which starts a new series.
async fn put(
    service: &impl BackupService,
    wanted: &PlanSpec,
    actual: Option<&PlanReport>,
) -> Result<PlanReport, MetadataError> {
    let request = VolumeBackupRequest::PutPlan { spec: wanted.clone(), replace: true };
    // Volumes that have all been replaced, as by a restore, may be in another partition.
    let is_unrelated = |PlanReport { spec, .. }: &PlanReport| {
        spec.target != wanted.target || spec.volumes.iter().all(|volume| !wanted.volumes.contains(volume))
    };
    // A mistake in the settings must not cost the plan.
    let is_valid = wanted.schedule.parse::<Schedule>().is_ok()
        && Calendar::parse(wanted.at.as_deref(), wanted.time_zone.as_deref()).is_ok();
    let may_replace = actual.is_some_and(is_unrelated) && is_valid;
    let answer = match service.backups(request.clone()).await {
        Err(error) if may_replace && !error.is_temporary() => {
            change(service, &wanted.name, PlanChange::Delete).await?;
            service.backups(request).await?
        }
        answer => answer?,
    };
    match answer {
        VolumeBackupAnswer::Plan(report) => Ok(*report),
        _ => Err(MetadataError::unexpected()),
    }
}

/// Pauses a plan if it exists, and returns its state. After a failure, the next round tries again.
async fn pause(service: &impl BackupService, actual: Option<&PlanReport>) -> Option<PlanReport> {
    let actual = actual?;
    if !actual.spec.paused
        && let Ok(VolumeBackupAnswer::Plan(report)) = change(service, &actual.spec.name, PAUSE).await
    {
        return Some(*report);
    }
    Some(actual.clone())
}

async fn change(
    service: &impl BackupService,
    name: &str,
    change: PlanChange,
) -> Result<VolumeBackupAnswer, MetadataError> {
    service.backups(VolumeBackupRequest::Plan { name: name.to_owned(), change }).await
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_bare_m_is_respelled_only_in_the_schedule_that_is_in_effect() {
        let in_effect = [Some("30m:4"), Some("30min:4"), Some("1h:4"), None];
        assert_eq!(
            in_effect.map(|old| super::schedule("30m:4", old)),
            ["30min:4", "30min:4", "30m:4", "30m:4"]
        );
    }
}
