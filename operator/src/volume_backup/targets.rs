//! The Cluster's backup targets: their Secrets in the replicator's pod, and their records at the metadata leader.

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_api::{BackupTarget, Cluster, Replicator};
use k8s_openapi::api::core::v1::{ObjectReference, PodSpec, SecretVolumeSource, Volume};
use kube::{Resource as _, ResourceExt};
use status::volume_backup::{StoreSpec, TargetSpec, TargetState, VolumeBackupRequest, VolumeBackupsReport};

use super::service::BackupService;
use crate::api::ApiError;
use crate::cluster::add_web_identity_token;
use crate::workload::objects::{add_volume, volume_dir};
use crate::workload::{Obstacle, SyncError, require_secret};
use crate::{Operator, events};

/// The entries of a target's Secret, besides the access keys.
const KEY: &str = "backupKey";
const CA: &str = "ca.crt";
const PROXY_CREDENTIALS: &str = "proxyCredentials";

fn volume_name(target: &BackupTarget) -> String {
    format!("backup-{}", target.name)
}

/// Gives the replicator's pod the Secrets and the web identity of the targets.
pub fn add_to_pod(pod: &mut PodSpec, targets: &[BackupTarget], settings: &Replicator) {
    for target in targets {
        // The Secret is optional, so that its absence stops neither replication nor the other targets.
        let secret = SecretVolumeSource {
            secret_name: Some(target.secret_name.clone()),
            optional: Some(true),
            ..SecretVolumeSource::default()
        };
        add_volume(pod, Volume { name: volume_name(target), secret: Some(secret), ..Volume::default() });
    }
    if targets.iter().any(|target| target.web_identity) {
        add_web_identity_token(pod, settings.role_arn.as_deref(), settings.token_audience.as_deref());
    }
}

/// Fails unless the Cluster has a target with this name.
pub fn require(cluster: &Cluster, name: &str) -> Result<(), Obstacle> {
    if cluster.spec.backup_targets.iter().any(|target| target.name == name) {
        return Ok(());
    }
    let message =
        format!("backup target {name} does not exist; add it to the chart value cluster.backupTargets");
    Err(Obstacle::new("NoTarget", message))
}

/// The record of a target, with the paths in the replicator's pod.
pub fn spec(cluster: &Cluster, target: &BackupTarget) -> Result<TargetSpec, Obstacle> {
    let dir = PathBuf::from(volume_dir(&volume_name(target)));
    let invalid = || Obstacle::new("Invalid", "lock must be a duration such as 14d or 6mo");
    let lock = target.lock.as_deref().map(|lock| types::spelling::seconds(lock).ok_or_else(invalid));
    let bandwidth = target.bandwidth.as_deref().map(str::parse::<types::ByteSize>).transpose();
    let bandwidth = bandwidth.map_err(|error| Obstacle::new("Invalid", format!("bandwidth: {error}")))?;
    let store = StoreSpec {
        bucket: target.bucket.clone(),
        endpoint: target.endpoint.clone(),
        region: target.region.clone(),
        virtual_hosted: target.virtual_hosted && target.endpoint.is_some(),
        credentials: (!target.web_identity).then(|| dir.clone()),
        sts_endpoint: target.sts_endpoint.clone().filter(|_| target.web_identity),
        ca: target.private_ca.then(|| dir.join(CA)),
        proxy: target.proxy.clone(),
        proxy_credentials: (target.proxy_credentials && target.proxy.is_some())
            .then(|| dir.join(PROXY_CREDENTIALS)),
    };
    Ok(TargetSpec {
        name: target.name.clone(),
        store,
        key_file: dir.join(KEY),
        lock_seconds: lock.transpose()?,
        bandwidth_bytes: bandwidth.map(|rate| rate.0),
        read_only: target.read_only,
        owner: Some(format!("Cluster/{}", cluster.name_any())),
    })
}

/// Makes the leader's targets those of the Cluster. Returns why targets cannot be used, by name.
pub(super) async fn sync(
    operator: &Operator,
    cluster: &Cluster,
    service: &impl BackupService,
    report: &VolumeBackupsReport,
) -> Result<BTreeMap<String, Obstacle>, ApiError> {
    let mut obstacles = BTreeMap::new();
    for target in &cluster.spec.backup_targets {
        if let Err(error) = put(operator, cluster, target, service, report).await {
            let Obstacle { reason, message } = error.into_obstacle()?;
            let message = format!("backup target {}: {message}", target.name);
            obstacles.insert(target.name.clone(), Obstacle { reason, message });
        }
    }
    for TargetSpec { name, owner, .. } in report.targets.iter().map(|one| &one.spec) {
        if owner.is_some()
            && require(cluster, name).is_err()
            && report.plans.iter().all(|plan| plan.spec.target != *name)
            && let Err(error) =
                service.backups(VolumeBackupRequest::RemoveTarget { name: name.clone() }).await
        {
            tracing::debug!(%error, name, "cannot remove a backup target; will retry");
        }
    }
    Ok(obstacles)
}

async fn put(
    operator: &Operator,
    cluster: &Cluster,
    target: &BackupTarget,
    service: &impl BackupService,
    report: &VolumeBackupsReport,
) -> Result<(), SyncError> {
    let spec = spec(cluster, target).map_err(SyncError::Blocked)?;
    if report.targets.iter().all(|known| known.spec != spec) {
        let known = report.targets.iter().find(|known| known.spec.name == spec.name);
        check_lock(target, known.and_then(|known| known.spec.lock_seconds)).map_err(SyncError::Blocked)?;
        let put = service
            .backups(VolumeBackupRequest::PutTarget { spec: Box::new(spec.clone()), replace: true })
            .await;
        put.map_err(|error| SyncError::Blocked(super::plan::refused(&error)))?;
    }
    require_secrets(operator, cluster, target, &spec).await
}

/// Refuses a lock such as `6m`, unless these seconds are already in effect.
fn check_lock(target: &BackupTarget, in_effect: Option<u64>) -> Result<(), Obstacle> {
    let new = target.lock.as_deref().filter(|lock| types::spelling::seconds(lock) != in_effect);
    let checked = new.map(types::spelling::retention).transpose();
    checked.map(drop).map_err(|error| Obstacle::new("Invalid", format!("lock: {error}")))
}

/// Fails unless the Secrets exist that the replicator needs for a target, whose record is `spec`.
async fn require_secrets(
    operator: &Operator,
    cluster: &Cluster,
    target: &BackupTarget,
    spec: &TargetSpec,
) -> Result<(), SyncError> {
    let entries = [
        (KEY, true),
        ("AWS_ACCESS_KEY_ID", spec.store.credentials.is_some()),
        ("AWS_SECRET_ACCESS_KEY", spec.store.credentials.is_some()),
        (CA, spec.store.ca.is_some()),
        (PROXY_CREDENTIALS, spec.store.proxy_credentials.is_some()),
    ];
    let entries: Vec<&str> =
        entries.into_iter().filter_map(|(entry, is_needed)| is_needed.then_some(entry)).collect();
    require_secret(operator, &target.secret_name, &entries).await?;
    // Without this Secret, the replicator's pod is neither created nor updated.
    match cluster.spec.replicator.as_ref().and_then(|settings| settings.key_secret.as_ref()) {
        Some(secret) => require_secret(operator, secret, &[]).await,
        None => Ok(()),
    }
}

/// Marks the targets in the leader's report as failing that have a problem which only Kubernetes knows.
///
/// Standby operators also relay reports, so this cannot use the controller's results. If a Secret cannot be read, the leader's
/// verdict stays.
pub async fn correct_report(operator: &Operator, cluster: &Cluster, report: &mut VolumeBackupsReport) {
    for known in &mut report.targets {
        if let Err(SyncError::Blocked(obstacle)) = check(operator, cluster, &known.spec).await {
            (known.state, known.message) = (TargetState::Failing, Some(obstacle.message));
        }
    }
}

/// Fails unless the leader's record `known` agrees with the Cluster, and its Secrets exist.
async fn check(operator: &Operator, cluster: &Cluster, known: &TargetSpec) -> Result<(), SyncError> {
    let target =
        require_in_effect(operator, cluster, &known.name, Some(known)).map_err(SyncError::Blocked)?;
    require_secrets(operator, cluster, target, known).await
}

/// The Cluster's target `name`, if the leader's record `known` agrees with it.
pub fn require_in_effect<'a>(
    operator: &Operator,
    cluster: &'a Cluster,
    name: &str,
    known: Option<&TargetSpec>,
) -> Result<&'a BackupTarget, Obstacle> {
    let Some(target) = cluster.spec.backup_targets.iter().find(|target| target.name == name) else {
        let message = "it is not in the chart value cluster.backupTargets; add it, or end the plans and restores that use it";
        return Err(Obstacle::new("NoTarget", message));
    };
    if known != Some(&spec(cluster, target)?) {
        let namespace = &operator.settings.namespace;
        let message = format!(
            "its settings in the chart are not in effect; if that lasts, its BackupPlans or \
             `kubectl -n {namespace} get events --field-selector reason=BackupTargetUnusable` say why"
        );
        return Err(Obstacle::new("Refused", message));
    }
    Ok(target)
}

/// Creates an event of the Cluster for each obstacle that is new. A target may have no plan that would show it.
pub(super) async fn announce(
    operator: &Operator,
    cluster: &Cluster,
    old: &BTreeMap<String, Obstacle>,
    new: &BTreeMap<String, Obstacle>,
) {
    for (_, obstacle) in new.iter().filter(|(name, obstacle)| old.get(*name) != Some(obstacle)) {
        let namespace = Some(operator.settings.namespace.clone());
        let object = ObjectReference { namespace, ..cluster.object_ref(&()) };
        events::warn(&operator.client, object, "BackupTargetUnusable", obstacle.message.clone()).await;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_lock_with_a_bare_m_is_refused_unless_it_is_in_effect() {
        for (lock, in_effect, is_accepted) in [
            ("6m", None, false),
            ("6m", Some(86_400), false),
            ("6m", Some(360), true),
            ("6mo", Some(360), true),
            ("168h0m0s", None, true),
        ] {
            let target = k8s_api::BackupTarget { lock: Some(lock.into()), ..Default::default() };
            assert_eq!(super::check_lock(&target, in_effect).is_ok(), is_accepted, "{lock} {in_effect:?}");
        }
    }
}
