//! Reconciles one `Replication`: a group of claims that are replicated together.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_api::{ReplicatedClaim, Replication, SiteRole};
use kube::{Resource as _, ResourceExt};
use status::replication::{
    RPO_SECONDS, ReplicationChange as Change, ReplicationReport, ReplicationRequest, ReplicationRole,
    ReplicationSpec, ReplicationState, SitesReport,
};

use super::{Resources, ask};
use crate::api::{ApiError, set_status};
use crate::metadata_client::MetadataClient;
use crate::workload::{Obstacle, SyncError};
use crate::{Operator, claim, events};

const DEFAULT_RPO: &str = "5m";

/// How long the consent of claims is relied on.
const CLAIMS_VALID: Duration = Duration::from_secs(60);

const ROLES: [(SiteRole, ReplicationRole); 4] = [
    (SiteRole::Primary, ReplicationRole::Primary),
    (SiteRole::Secondary, ReplicationRole::Secondary),
    (SiteRole::Arbiter, ReplicationRole::Arbiter),
    (SiteRole::Member, ReplicationRole::Member),
];

/// The volumes of the claims that were recently looked up, by the UID of their Replication.
#[derive(Default)]
pub struct Claims(BTreeMap<Option<String>, (Instant, Vec<String>)>);

impl Claims {
    async fn volumes(
        &mut self,
        operator: &Operator,
        service: &MetadataClient,
        group: &Replication,
    ) -> Result<Vec<String>, SyncError> {
        self.0.retain(|_, (since, _)| since.elapsed() < CLAIMS_VALID);
        if let Some((_, volumes)) = self.0.get(&group.uid()) {
            return Ok(volumes.clone());
        }
        let (consent, mut volumes) = (format!("replication.holdfast.io/{}", group.name_any()), Vec::new());
        for one in &group.spec.volumes {
            volumes
                .push(claim::find(operator, service, (&one.namespace, &one.claim), &consent).await?.volume);
        }
        self.0.insert(group.uid(), (Instant::now(), volumes.clone()));
        Ok(volumes)
    }
}

/// Passes the spec to the metadata leader, updates the status, and creates events for what has changed.
pub async fn reconcile(
    operator: &Operator,
    service: &MetadataClient,
    (group, resources): (&Replication, &Resources),
    report: &Result<SitesReport, Obstacle>,
    claims: &mut Claims,
) -> Result<(), ApiError> {
    let find = |report: &SitesReport| {
        report.replications.iter().find(|one| one.spec.name == group.name_any()).cloned()
    };
    let (site, mut actual) = (&group.spec.site, report.as_ref().ok().and_then(find));
    let (requests, mut obstacle) = match report {
        Err(obstacle) => (Vec::new(), Some(obstacle.clone())),
        Ok(_) if resources.is_backup_only => plan(group, actual.as_ref(), Err(super::replicator::disabled())),
        Ok(_) if !resources.has_site(site) => plan(
            group,
            actual.as_ref(),
            Err(Obstacle::new("NoSite", format!("Site {site} does not exist; create it"))),
        ),
        Ok(_) => match claims.volumes(operator, service, group).await {
            Ok(volumes) => plan(group, actual.as_ref(), Ok(volumes)),
            Err(SyncError::Blocked(obstacle)) => plan(group, actual.as_ref(), Err(obstacle)),
            Err(error) => (Vec::new(), Some(error.into_obstacle()?)),
        },
    };
    for request in requests {
        match ask(service, request).await {
            Ok(report) => actual = find(&report),
            Err(refusal) => obstacle = Some(refusal),
        }
    }
    let status = super::status::of(group, actual.as_ref(), obstacle);
    set_status(&operator.api(), group, &operator.known_status("Replication", &status).await).await?;
    for Obstacle { reason, message } in super::status::warnings(group, &status) {
        events::warn(&operator.client, group.object_ref(&()), reason, message).await;
    }
    Ok(())
}

/// The requests that bring the leader's state closer to the spec, and what prevents more.
///
/// `volumes` are those of the claims, or the reason why nothing may be transferred.
pub fn plan(
    group: &Replication,
    actual: Option<&ReplicationReport>,
    volumes: Result<Vec<String>, Obstacle>,
) -> (Vec<ReplicationRequest>, Option<Obstacle>) {
    let (name, spec, rpo) = (group.name_any(), &group.spec, rpo(group));
    let Some(actual) = actual else {
        return match volumes.and_then(|volumes| create(group, volumes, rpo?)) {
            Ok(request) => (vec![request], None),
            Err(obstacle) => (Vec::new(), Some(obstacle)),
        };
    };
    let is_other = actual.spec.site != spec.site
        || volumes.as_ref().is_ok_and(|all| !has_volumes(&actual.spec, group, all));
    let forbidden = volumes.err().or(is_other.then(|| {
        let command = format!("kubectl holdfast replication delete {name}");
        Obstacle::new(
            "Mismatch",
            format!("replication {name} has another site, other volumes or other pairs; to start over, run `{command}`"),
        )
    }));
    let rpo_seconds = rpo.clone().ok().filter(|seconds| *seconds != actual.spec.rpo_seconds);
    let paused = Some(spec.paused || forbidden.is_some()).filter(|paused| *paused != actual.spec.paused);
    let set = (rpo_seconds.is_some() || paused.is_some()).then_some(Change::Set { rpo_seconds, paused });
    let changes = set.into_iter().chain(role_change(group, actual).filter(|_| !is_other));
    (
        changes.map(|change| ReplicationRequest::Change { name: name.clone(), change }).collect(),
        forbidden.or(rpo.err()),
    )
}

/// Whether a replication has the volumes of the group's claims, each in its pair.
fn has_volumes(actual: &ReplicationSpec, group: &Replication, volumes: &[String]) -> bool {
    if actual.pair_names.is_empty() {
        return actual.volumes == volumes;
    }
    let names = pair_names(group);
    BTreeMap::from_iter(names.iter().zip(volumes))
        == BTreeMap::from_iter(actual.pair_names.iter().zip(&actual.volumes))
}

/// The names under which the claims are paired. The names of their volumes never match between the sites.
fn pair_names(group: &Replication) -> Vec<String> {
    let claims = &group.spec.volumes;
    let name = |one: &ReplicatedClaim| match &one.pair_name {
        Some(name) => name.clone(),
        None if claims.iter().any(|other| other.claim == one.claim && other.namespace != one.namespace) => {
            format!("{}/{}", one.namespace, one.claim)
        }
        None => one.claim.clone(),
    };
    claims.iter().map(name).collect()
}

fn rpo(group: &Replication) -> Result<u64, Obstacle> {
    let seconds = types::spelling::seconds(group.spec.rpo.as_deref().unwrap_or(DEFAULT_RPO));
    let invalid = || Obstacle::new("Invalid", "rpo must be a duration from 30s to 7d, for example 5m");
    seconds.filter(|seconds| RPO_SECONDS.contains(seconds)).ok_or_else(invalid)
}

fn create(
    group: &Replication,
    volumes: Vec<String>,
    rpo_seconds: u64,
) -> Result<ReplicationRequest, Obstacle> {
    if group.status.as_ref().is_some_and(|status| status.epoch.is_some()) {
        return Err(Obstacle::new(
            "Missing",
            "the replication no longer exists; delete this resource, or create it again",
        ));
    }
    let k8s_api::ReplicationSpec { site, paused, role, .. } = group.spec.clone();
    let (_, role) = ROLES.into_iter().find(|(ours, _)| *ours == role).expect("all roles are listed");
    Ok(ReplicationRequest::Create {
        spec: ReplicationSpec {
            name: group.name_any(),
            site,
            volumes,
            pair_names: pair_names(group),
            rpo_seconds,
            paused,
        },
        role,
    })
}

/// A role changes only after an edit, so the controller never undoes a command whose edit is still on its way.
fn role_change(group: &Replication, actual: &ReplicationReport) -> Option<Change> {
    let spec = &group.spec;
    let if_current = |epoch: Option<i64>| u64::try_from(epoch?).ok().filter(|epoch| *epoch == actual.epoch);
    if let Some(epoch) = if_current(spec.resync_epoch)
        && actual.state == ReplicationState::SplitBrain
        && spec.role == SiteRole::Secondary
    {
        return Some(Change::Resync { epoch });
    }
    let observed = group.status.as_ref().and_then(|status| status.observed_role.clone());
    match (target_role(actual)?, spec.role) {
        _ if observed == Some(spec.role.to_string()) => None,
        (SiteRole::Primary, SiteRole::Secondary) => Some(Change::Demote),
        (SiteRole::Secondary, SiteRole::Primary) => {
            Some(Change::Promote { force_epoch: if_current(spec.force_epoch) })
        }
        _ => None,
    }
}

/// The role that a site has now, unless only a later release knows it.
pub fn role(actual: &ReplicationReport) -> Option<SiteRole> {
    ROLES.into_iter().find(|(_, theirs)| *theirs == actual.role).map(|(ours, _)| ours)
}

/// The role that a site has once its demotion or promotion is complete.
pub fn target_role(actual: &ReplicationReport) -> Option<SiteRole> {
    match actual.state {
        ReplicationState::Demoting => Some(SiteRole::Secondary),
        ReplicationState::Promoting => Some(SiteRole::Primary),
        _ => role(actual),
    }
}
