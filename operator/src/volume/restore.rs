//! Carries out `spec.restoreFrom` of a Volume, and gives the restored volume to the claim that waits for it.
//!
//! The metadata leader creates the volume and keeps a record of the restore. Only that record proves that a volume has the content
//! of the backup, so a volume is never adopted or erased just because it has the resource's name.

#[cfg(test)]
mod tests;

use k8s_api::{RestoreSource, Volume, VolumeStatus};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, SecretReference};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::PostParams;
use kube::{Api, Resource as _, ResourceExt};
use status::admin::{AdminAnswer, AdminRequest};
use status::volume_backup::{
    RestoreReport, RestoreSpec, RestoreState, VolumeBackupAnswer, VolumeBackupRequest,
};
use types::{Encryption, OptionStorage, Redundancy, VolumeOption, VolumeOptions};
use volume_api::{ErrorCode, PartitionChoice, Refusal};

use super::{default_copies, find, is_new, own_cluster, partition};
use crate::admin::objects::{own_classes, parameter};
use crate::api::{ApiError, get, set, string_map};
use crate::metadata_client::{MetadataClient, MetadataError, VolumeService as _};
use crate::provisioner::references::handle_of;
use crate::static_pv::{self, Binding, ClaimName};
use crate::volume_backup::service::BackupService;
use crate::{DRIVER, Operator, PROVISIONED_BY, events, handle, namespace_limits, populator};

/// The condition that exists, and is false, while a restored volume lacks the PersistentVolume for its claim.
const BOUND: &str = "Bound";

fn later(why: impl ToString) -> MetadataError {
    Refusal::new(ErrorCode::Later, why).into()
}

/// Starts or follows the restore. Until it is done, the error says how far it has come.
pub async fn run(
    volume: &Volume,
    source: &RestoreSource,
    bytes: u64,
    service: &MetadataClient,
    operator: &Operator,
) -> Result<volume_api::Volume, MetadataError> {
    let name = volume.name_any();
    let report = match record(volume, service).await? {
        Some(report) => report,
        None => {
            if volume.spec.options().is_ok_and(|options| options.is_encrypted())
                && !static_pv::has_kms_key(&volume.spec.fields)
            {
                check_class_secret(volume, &key_secret(operator)?, operator).await?;
            }
            namespace_limits::admit_volume(volume, service, operator).await?;
            let mut spec = request(volume, source, bytes, partition::choose(volume, operator).await?);
            let cluster = own_cluster(&service.cluster_id(), operator).await?;
            if let Some(class) = cluster.as_ref().and_then(|cluster| cluster.spec.device_class.clone()) {
                spec.options.entry(VolumeOptions::DEVICE_CLASS.to_owned()).or_insert(class);
            }
            if volume.spec.redundancy().is_none() {
                // If this cluster has too few nodes for the backup's redundancy, the leader would fall back to one copy.
                let copies = match volume.spec.is_strict() {
                    true => Redundancy::copies(1),
                    false => Redundancy::copies(default_copies(cluster.as_ref())?),
                };
                spec.options.insert(VolumeOptions::REDUNDANCY.to_owned(), copies.to_string());
            }
            start(spec, service).await?
        }
    };
    require_done(&report)?;
    let Some(actual) = find(service, &name).await? else {
        service.backups(VolumeBackupRequest::CancelRestore { name }).await?;
        return Err(later("the restored volume was deleted; restoring it again"));
    };
    let secret = match service.admin(AdminRequest::Policy { volume: name }).await {
        Ok(AdminAnswer::Policy(policy)) if policy.encryption == Encryption::None.as_str() => None,
        Ok(AdminAnswer::Policy(policy))
            if policy.options.as_ref().is_some_and(|all| all.contains_key(VolumeOptions::KMS_KEY)) =>
        {
            None
        }
        Ok(AdminAnswer::Policy(_)) => Some(key_secret(operator)?),
        Ok(_) => return Err(MetadataError::unexpected()),
        Err(error) => return Err(later(error)),
    };
    hand_over(volume, &actual, secret, service, operator).await?;
    if report.damaged > 0 {
        let message = format!(
            "{} files were not restored in full; see `kubectl holdfast backup restores`",
            report.damaged
        );
        events::warn(&operator.client, volume.object_ref(&()), "RestoredPartially", message).await;
    }
    Ok(actual)
}

/// Gives a new volume to the claim that waits for it. `secret` has the key of a restored volume.
pub async fn hand_over(
    volume: &Volume,
    actual: &volume_api::Volume,
    secret: Option<SecretReference>,
    service: &MetadataClient,
    operator: &Operator,
) -> Result<(), MetadataError> {
    let volume_handle = Some(handle::format(&service.cluster_id(), actual.id, None));
    let mut status = VolumeStatus { volume_handle, ..VolumeStatus::default() };
    status.set_block(actual.is_block);
    status.set_strict_node(actual.node.as_deref());
    bind(volume, status, secret, operator).await
}

/// Ends the restore of a Volume that is being erased. Returns whether it was done, so that the volume of this name is its result.
pub async fn cancel(volume: &Volume, service: &impl BackupService) -> Result<bool, MetadataError> {
    let Some(report) = record(volume, service).await? else { return Ok(false) };
    service.backups(VolumeBackupRequest::CancelRestore { name: volume.name_any() }).await?;
    Ok(report.state == RestoreState::Done)
}

/// The leader's record of this resource's restore. A restore of other content under the same name does not count.
async fn record(
    volume: &Volume,
    service: &impl BackupService,
) -> Result<Option<RestoreReport>, MetadataError> {
    let report = match service.backups(VolumeBackupRequest::ShowRestore { name: volume.name_any() }).await {
        Ok(VolumeBackupAnswer::Restore(report)) => *report,
        Ok(_) => return Err(MetadataError::unexpected()),
        Err(error) if error.kind() == Some(ErrorCode::NotFound) => return Ok(None),
        Err(error) => return Err(error),
    };
    let is_same = |source: &RestoreSource| {
        source.backup == report.spec.backup
            && (source.volume.is_none() || source.volume == report.spec.volume)
    };
    Ok(volume.spec.restore_from.as_ref().is_some_and(is_same).then_some(report))
}

fn request(
    volume: &Volume,
    source: &RestoreSource,
    bytes: u64,
    partition: Option<PartitionChoice>,
) -> RestoreSpec {
    let options = VolumeOption::stored_in(OptionStorage::Volume).filter_map(|option| {
        Some((option.name.to_owned(), option.parse(volume.spec.fields.get(option.name)?).ok()?))
    });
    let mut spec = RestoreSpec {
        name: volume.name_any(),
        target: Some(source.target.clone()),
        backup: source.backup.clone(),
        volume: source.volume.clone(),
        bytes: Some(bytes),
        options: options.collect(),
        allow_unencrypted: source.allow_unencrypted,
        partial: source.partial,
        owner: Some(format!("Volume/{}", volume.name_any())),
        ..RestoreSpec::default()
    };
    match partition {
        Some(PartitionChoice::Beside(id)) => spec.beside = Some(id),
        Some(PartitionChoice::Key(key)) => spec.partition_key = Some(key),
        Some(PartitionChoice::Spread) | None => {}
    }
    spec
}

async fn start(spec: RestoreSpec, service: &impl BackupService) -> Result<RestoreReport, MetadataError> {
    match service.backups(VolumeBackupRequest::Restore(spec)).await {
        Ok(VolumeBackupAnswer::Restore(report)) => Ok(*report),
        Ok(_) => Err(MetadataError::unexpected()),
        // The target may be about to be added.
        Err(error) if error.kind() == Some(ErrorCode::NotFound) => Err(later(error)),
        Err(error) => Err(error),
    }
}

fn require_done(report: &RestoreReport) -> Result<(), MetadataError> {
    // Whole percents, because each change of the status triggers another reconcile.
    let total = report.progress.total_bytes.filter(|total| *total > 0);
    let percent = total.map(|total| (report.progress.done_bytes.saturating_mul(100) / total).min(99));
    match (report.state, &report.message) {
        (RestoreState::Done, _) => Ok(()),
        (RestoreState::Failed, why) => {
            let why =
                format!("the restore has failed: {}", why.as_deref().unwrap_or("the reason is unknown"));
            Err(Refusal::new(ErrorCode::Invalid, why).into())
        }
        (RestoreState::Waiting, Some(why)) => Err(later(format!("the restore is waiting: {why}"))),
        _ => Err(later(format!("restoring: {} %", percent.unwrap_or(0)))),
    }
}

/// The Secret with the keys that encrypt restored volumes. Mounts need this very one.
fn key_secret(operator: &Operator) -> Result<SecretReference, MetadataError> {
    let installation = operator.installation.borrow();
    let installation = installation.as_ref().ok_or_else(|| later("waiting for the Cluster"))?;
    let name = installation.cluster.spec.replicator.as_ref().and_then(|settings| settings.key_secret.clone());
    let name = name.ok_or_else(|| {
        later("the volume is encrypted; set the chart value cluster.replicator.keySecret to a Secret with this cluster's keys, or use a StorageClass with a kmsKey")
    })?;
    Ok(SecretReference { name: Some(name), namespace: Some(operator.settings.namespace.clone()) })
}

/// Refuses a restore for a claim whose class names another Secret than `used`, because its keys would not protect the volume.
async fn check_class_secret(
    volume: &Volume,
    used: &SecretReference,
    operator: &Operator,
) -> Result<(), MetadataError> {
    let Some((_, claim)) = waiting_claim(volume, operator).await? else { return Ok(()) };
    let Some(class) = own_class(&claim, operator).await? else { return Ok(()) };
    let named = populator::secret(&class, &claim, &static_pv::pv_name(&volume.name_any())).map_err(later)?;
    let Some(named) = named.filter(|named| named != used) else { return Ok(()) };
    let [named, used] = [&named, used].map(|SecretReference { namespace, name }| {
        format!("{}/{}", namespace.as_deref().unwrap_or_default(), name.as_deref().unwrap_or_default())
    });
    // Without its claim, the Volume would be restored after all. The populator erases its own.
    let erase = match populator::is_populated(volume) {
        true => String::new(),
        false => format!("set spec.erase of Volume {}, ", volume.name_any()),
    };
    let why = format!(
        "StorageClass {} names the Secret {named}, but a restore can encrypt only with {used}, which is \
         cluster.replicator.keySecret; {erase}delete the claim, and restore it with a class that names that Secret or a kmsKey",
        class.name_any()
    );
    Err(Refusal::new(ErrorCode::Invalid, why).into())
}

/// The claim in `spec.claim`, if it waits for this volume.
async fn waiting_claim(
    volume: &Volume,
    operator: &Operator,
) -> Result<Option<(ClaimName, PersistentVolumeClaim)>, MetadataError> {
    let Some(name) = volume.spec.claim.as_ref().and_then(|claim| claim.parse::<ClaimName>().ok()) else {
        return Ok(None);
    };
    let pv_name = static_pv::pv_name(&volume.name_any());
    let claims = Api::<PersistentVolumeClaim>::namespaced(operator.client.clone(), &name.namespace);
    let waits = |claim: &PersistentVolumeClaim| {
        claim.spec.as_ref().is_some_and(|spec| spec.volume_name.as_ref() == Some(&pv_name))
            || populator::waits_for(claim, volume)
    };
    let claim = get(&claims, &name.name).await.map_err(later)?.filter(waits);
    Ok(claim.map(|claim| (name, claim)))
}

fn class_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default()
}

/// The StorageClass of a claim, if it is Holdfast's.
async fn own_class(
    claim: &PersistentVolumeClaim,
    operator: &Operator,
) -> Result<Option<StorageClass>, MetadataError> {
    let classes = own_classes(operator).await.map_err(|error| later(error.why))?;
    Ok(classes.into_iter().find(|class| class.name_any() == class_name(claim)))
}

/// Creates the PersistentVolume, if the claim in `spec.claim` waits for it. No other claim can get it.
///
/// `status` has the restored volume's handle, mode and node.
async fn bind(
    volume: &Volume,
    status: VolumeStatus,
    secret: Option<SecretReference>,
    operator: &Operator,
) -> Result<(), MetadataError> {
    let Some((name, claim)) = waiting_claim(volume, operator).await? else { return Ok(()) };
    let pv_name = static_pv::pv_name(&volume.name_any());
    let class = own_class(&claim, operator).await?.ok_or_else(|| {
        let class = class_name(&claim);
        later(format!(
            "the data is restored, but Holdfast has no StorageClass {class:?} for claim {name}; create it"
        ))
    })?;
    // An empty volume gets its key at its first mount, like any other of its class.
    let secret = match volume.spec.restore_from {
        Some(_) => secret,
        None => populator::secret(&class, &claim, &pv_name).map_err(later)?,
    };
    let binding = Binding { claim: name, class: class.name_any() };
    let (mut pv, _) = static_pv::objects(
        &volume.name_any(),
        &Volume { status: Some(status), ..volume.clone() },
        secret,
        binding,
    )
    .map_err(later)?;
    make_dynamic(&mut pv, &claim, &class);
    if populator::is_populated(volume) {
        populator::mark_handed_over(&operator.api(), volume).await.map_err(later)?;
    }
    let api = Api::<PersistentVolume>::all(operator.client.clone());
    match api.create(&PostParams::default(), &pv).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 409 => {
            let existing = get(&api, &pv_name).await.map_err(later)?;
            match existing.as_ref().and_then(handle_of) == handle_of(&pv) {
                true => Ok(()),
                false => Err(later(format!("PersistentVolume {pv_name} already exists for other data"))),
            }
        }
        Err(why) => Err(later(ApiError::new::<PersistentVolume>("create", &pv_name, why))),
    }
}

/// Whether the restore has ended without a claim that waited for it, and no PersistentVolume has been seen since.
pub fn is_unbound(status: &VolumeStatus) -> bool {
    status.conditions.iter().any(|condition| condition.r#type == BOUND)
}

/// Says in the new `status` of a ready volume if its restore has left it without a PersistentVolume, until it gets one.
pub async fn show_unbound(
    volume: &Volume,
    status: &mut VolumeStatus,
    operator: &Operator,
) -> Result<(), ApiError> {
    let has_just_ended =
        is_new(volume) && (status.restored_from.is_some() || populator::is_populated(volume));
    if !has_just_ended && !is_unbound(status) {
        return Ok(());
    }
    let (name, pvs) = (volume.name_any(), Api::<PersistentVolume>::all(operator.client.clone()));
    let has_pv = get(&pvs, &static_pv::pv_name(&name)).await?.is_some();
    let claim = volume.spec.claim.as_ref().and_then(|claim| claim.parse::<ClaimName>().ok());
    let Some(claim) = claim.filter(|_| !has_pv) else {
        status.conditions.retain(|condition| condition.r#type != BOUND);
        return Ok(());
    };
    let message = format!(
        "the volume has no PersistentVolume, because claim {claim} was not waiting for it when the restore ended"
    );
    set(&mut status.conditions, BOUND, false, "NoClaim".to_owned(), message.clone());
    status.message = Some(message);
    status.next_action = Some(format!(
        "run `kubectl holdfast operator pv {name} --claim {claim} | kubectl apply --filename -`, or set spec.erase"
    ));
    Ok(())
}

/// Makes a PersistentVolume behave as if `class` had provisioned it for `claim`.
fn make_dynamic(pv: &mut PersistentVolume, claim: &PersistentVolumeClaim, class: &StorageClass) {
    pv.metadata.annotations = Some(string_map([(PROVISIONED_BY, DRIVER)]));
    let spec = pv.spec.get_or_insert_default();
    spec.claim_ref = Some(claim.object_ref(&()));
    spec.persistent_volume_reclaim_policy =
        Some(class.reclaim_policy.clone().unwrap_or_else(|| "Delete".into()));
    spec.mount_options.clone_from(&class.mount_options);
    spec.volume_attributes_class_name =
        claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.clone());
    static_pv::set_backups(pv, |name| parameter(class, name));
}
