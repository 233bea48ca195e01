//! The `Volume` controller. It creates, clones, restores, recovers and expands volumes, and deletes a volume when `spec.erase` is set.

pub mod claims;
mod deletion;
pub mod growth;
pub mod health;
pub mod options;
mod partition;
pub mod restore;
mod rollback;
pub mod settings;
pub mod small_writes;
mod survey;

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::{Cluster, Volume, VolumePhase, VolumeStatus};
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use serde_json::json;
use types::{ByteSize, Consistency, DeviceClass, Feature, Redundancy, VolumeOptions, copies};
use volume_api::{Answer, ErrorCode, Refusal, Request};

use crate::api::{ApiError, get, reason, set, set_ready, set_status};
use crate::metadata_client::{MetadataClient, MetadataError, VolumeService};
use crate::redundancy::{self, Outcome};
use crate::{Operator, handle, idle, namespace_limits, populator, trash};

/// The requeue delay for a volume that is not Ready.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The refresh interval of `status.used` and the other figures of a Ready volume.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

/// The requeue delay while a change of the redundancy waits or the redundancy is unknown, and after a refused deletion.
const CHANGE_INTERVAL: Duration = Duration::from_secs(10);

/// The condition that is false if the disks may fill up before the volume does.
const CAPACITY_OK: &str = "CapacityOK";

/// The label that contains the volume ID. The provisioner uses it to find the Volume resource.
pub const NUMBER: &str = "holdfast.io/volume";

impl idle::Resource for Volume {
    const SURVEY_INTERVAL: Duration = RESYNC_INTERVAL;

    async fn reconcile(self: Arc<Self>, operator: Arc<Operator>) -> Result<Action, ApiError> {
        reconcile(self, operator).await
    }

    fn is_settled(&self) -> bool {
        survey::is_settled(self)
    }

    fn shows_progress(&self) -> bool {
        redundancy::is_copying(self)
    }

    fn retain_changing(settled: &mut Vec<Arc<Self>>, operator: &Operator) {
        let limit = growth::limit(operator);
        settled.retain(|volume| growth::is_behind(volume, limit));
    }

    async fn survey(
        settled: Vec<Arc<Self>>,
        service: &MetadataClient,
        operator: &Operator,
    ) -> Result<Vec<Arc<Self>>, MetadataError> {
        survey::outdated(settled, service, growth::limit(operator)).await
    }
}

async fn reconcile(volume: Arc<Volume>, operator: Arc<Operator>) -> Result<Action, ApiError> {
    operator.metrics.reconciled();
    let api: Api<Volume> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    if volume.metadata.deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    let name = volume.name_any();
    // The cache may still show a request that was withdrawn, or an earlier resource of this name.
    let is_same = |now: Volume| now.uid() == volume.uid() && now.spec.erase;
    if volume.spec.erase && !get(&api, &name).await?.is_some_and(is_same) {
        return Ok(Action::await_change());
    }
    let done = match operator.issuer.metadata_client() {
        None => Err(MetadataError::unavailable("the cluster has not been created yet, or its CA is missing")),
        Some(service) if volume.spec.erase => match id_of(&volume, &service).await {
            Ok(id) => match deletion::run(&volume, id, service.as_ref(), &operator).await? {
                deletion::Outcome::Settled => return Ok(Action::await_change()),
                deletion::Outcome::Failed(error) => Err(error),
            },
            Err(error) => Err(error),
        },
        Some(service) => provision(&volume, &service, &operator).await,
    };
    if let Ok(actual) = &done
        && volume.labels().get(NUMBER) != Some(&actual.id.to_string())
    {
        // Set the label first: the provisioner waits for the status and then looks the volume up by label.
        let patch = json!({"metadata": {"labels": {NUMBER: actual.id.to_string()}}});
        let labelled = api.patch_metadata(&name, &PatchParams::default(), &Patch::Merge(patch)).await;
        labelled.map_err(|why| ApiError::new::<Volume>("label", &name, why))?;
    }
    let service = operator.issuer.metadata_client();
    let node = done.as_ref().ok().and_then(|actual| actual.node.as_deref());
    let cluster = service.as_ref().map(|service| ClusterInfo {
        cluster: service.cluster().to_string(),
        free: service.free_bytes(node, &device_classes(&volume)),
    });
    let outcome = match (&done, &service) {
        (Ok(actual), Some(service)) => {
            redundancy::sync(&volume, &actual.name, growth::limit(&operator), service).await
        }
        _ => Outcome::Unknown,
    };
    let redundancy = redundancy::actual(&volume, &outcome);
    let mut status = status(&volume, &done, redundancy, cluster.as_ref());
    if done.is_ok() {
        restore::show_unbound(&volume, &mut status, &operator).await?;
    }
    redundancy::record(&mut status, &volume, &outcome);
    let mut is_busy = false;
    if let (Ok(actual), Some(service)) = (&done, service.as_deref()) {
        is_busy |= settings::sync(&volume, actual.id, service, &mut status).await;
        is_busy |= options::sync(&volume, &actual.name, service, &mut status).await;
        is_busy |= rollback::sync(&volume, actual.id, service, &mut status, Timestamp::now()).await;
        rollback::show_saved(&volume, &status, &operator).await?;
        health::show(actual.id, is_new(&volume), &mut status, &operator.health);
    }
    set_status(&api, volume.as_ref(), &operator.known_status("Volume", &status).await).await?;
    let is_changing = status.target_redundancy.is_some() || status.redundancy.is_none();
    Ok(match done {
        Ok(_) if is_busy => Action::requeue(RETRY_INTERVAL),
        Ok(_) if matches!(outcome, Outcome::Changing(_)) => {
            Action::requeue(operator.progress_checks.schedule(Instant::now()))
        }
        Ok(_) if is_changing => Action::requeue(CHANGE_INTERVAL),
        Ok(_) if survey::is_settled(&Volume { status: Some(status), ..Volume::clone(&volume) }) => {
            Action::await_change()
        }
        Ok(_) => Action::requeue(RESYNC_INTERVAL),
        // Each attempt writes a barrier.
        Err(error) if volume.spec.erase && !error.is_temporary() => Action::requeue(CHANGE_INTERVAL),
        Err(_) => Action::requeue(RETRY_INTERVAL),
    })
}

/// Creates, recovers or expands the volume to match the spec.
async fn provision(
    volume: &Volume,
    service: &MetadataClient,
    operator: &Operator,
) -> Result<volume_api::Volume, MetadataError> {
    let invalid = |why: String| MetadataError::Refused(Refusal::new(ErrorCode::Invalid, why));
    let wanted = volume.spec.capacity.bytes();
    let bytes = wanted.ok_or_else(|| {
        invalid(format!(
            "spec.capacity {:?} is not a valid size; use a value such as 10Gi",
            volume.spec.capacity.to_string()
        ))
    })?;
    let actual = match volume.number().and_then(|id| u32::try_from(id).ok()) {
        Some(id) => adopt(volume, id, service, operator).await?,
        None => {
            let options = volume.spec.options().map_err(|error| invalid(error.to_string()))?;
            if volume.spec.is_strict() && volume.spec.access_modes.iter().any(|mode| mode.is_of_many_nodes())
            {
                return Err(invalid(crate::static_pv::STRICT_IS_NOT_SHARED.to_owned()));
            }
            // A restore passes here until it is done, and is checked only before it begins.
            if volume.spec.restore_from.is_none() {
                volume.spec.fields.check().map_err(|error| invalid(error.to_string()))?;
                namespace_limits::admit_volume(volume, service, operator).await?;
            }
            match (&volume.spec.source, &volume.spec.restore_from) {
                (None, None) => {
                    let actual = create(volume, bytes, options, service, operator).await?;
                    if populator::is_populated(volume) {
                        restore::hand_over(volume, &actual, None, service, operator).await?;
                    }
                    actual
                }
                (None, Some(source)) => restore::run(volume, source, bytes, service, operator).await?,
                (Some(source), _) => {
                    let (source, snapshot) = handle::parse(&service.cluster_id(), source)?;
                    let options = with_default_class(
                        options,
                        own_cluster(&service.cluster_id(), operator).await?.as_ref(),
                    );
                    let (name, claim, access_modes) = (volume.name_any(), None, Vec::new());
                    let request =
                        Request::Clone { source, snapshot, name, bytes, options, claim, access_modes };
                    volume_in(service.request(&request).await?)?
                }
            }
        }
    };
    check_mode(volume, &actual)?;
    if actual.bytes >= bytes.next_multiple_of(types::BLOCK) {
        return Ok(actual);
    }
    volume_in(service.send(&Request::Grow { volume: actual.id, bytes }).await?)
}

/// Refuses an adopted or restored volume that does not have the mode that the spec names.
fn check_mode(volume: &Volume, actual: &volume_api::Volume) -> Result<(), Refusal> {
    let Some(wanted) = volume.spec.block().filter(|wanted| *wanted != actual.is_block) else { return Ok(()) };
    let (id, mode) = (actual.id, types::block::mode(actual.is_block));
    let why =
        format!("spec.block is {wanted}, but volume {id} is a {mode} volume; leave the field out to use it");
    Err(Refusal::new(ErrorCode::Invalid, why))
}

/// Creates an empty volume.
async fn create(
    volume: &Volume,
    bytes: u64,
    mut options: VolumeOptions,
    service: &MetadataClient,
    operator: &Operator,
) -> Result<volume_api::Volume, MetadataError> {
    if volume.spec.is_strict() {
        options.redundancy.get_or_insert(Redundancy::copies(1));
    }
    let cluster = own_cluster(&service.cluster_id(), operator).await?;
    if options.redundancy.is_none() {
        options.redundancy = Some(Redundancy::copies(default_copies(cluster.as_ref())?));
    }
    let options = with_default_class(options, cluster.as_ref());
    if !options.extensions().is_empty() {
        require_level(service.feature_level().await?)?;
    }
    let (name, partition) = (volume.name_any(), partition::choose(volume, operator).await?);
    // Only the resource stores the claim and the access modes.
    let (claim, access_modes) = (None, Vec::new());
    let request = Request::Create { name: name.clone(), bytes, options, claim, access_modes, partition };
    match service.send(&request).await {
        // A volume with this name outlived its resource, so adopt it.
        Err(MetadataError::Refused(refusal)) if refusal.kind == ErrorCode::Exists => {
            Ok(find(service, &name).await?.ok_or(refusal)?)
        }
        made => volume_in(made?),
    }
}

/// Looks up the volume `id`. A new resource takes it out of the trash; one that had it before does not undo its deletion.
async fn adopt(
    volume: &Volume,
    id: u32,
    service: &MetadataClient,
    operator: &Operator,
) -> Result<volume_api::Volume, MetadataError> {
    let found = service.send(&Request::Volume { volume: id }).await;
    let is_missing = found.as_ref().is_err_and(|error| error.kind() == Some(ErrorCode::NotFound));
    if !is_missing || !is_new(volume) || !Feature::Snapshots.is_in(service.feature_level().await?) {
        return volume_in(found?);
    }
    let name = volume.name_any();
    let recovered = volume_in(service.send(&Request::Undelete { volume: id, name: name.clone() }).await?)?;
    tracing::info!(name, id, "recovered a volume from the trash");
    trash::forget(id, operator).await;
    Ok(recovered)
}

/// Whether the resource has never had a volume.
fn is_new(volume: &Volume) -> bool {
    volume.status.as_ref().is_none_or(|status| status.volume_id.is_none())
}

/// Fails below feature level 1, where a leader of release 0.1 could create the volume and ignore its options. At level 1 no
/// such replica can lead again.
fn require_level(level: u32) -> Result<(), Refusal> {
    let why = "cannot create a volume with these options yet: the cluster is at feature level 0; the \
               volume will be created when the upgrade has finished";
    if Feature::Policies.is_in(level) { Ok(()) } else { Err(Refusal::new(ErrorCode::Later, why)) }
}

/// The Cluster with this ID, which has the defaults of new volumes.
async fn own_cluster(id: &str, operator: &Operator) -> Result<Option<Cluster>, MetadataError> {
    let api: Api<Cluster> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let all = api.list(&ListParams::default()).await.map_err(|why| {
        MetadataError::unavailable(format!(
            "the defaults of new volumes are unknown: cannot list the Clusters: {}",
            reason(&why)
        ))
    })?;
    Ok(all.items.into_iter().find(|cluster| has_id(cluster, id)))
}

fn has_id(cluster: &Cluster, id: &str) -> bool {
    cluster.status.as_ref().is_some_and(|status| status.cluster_id.as_deref() == Some(id))
}

/// The default number of copies. While it is unknown no volume is created, because the metadata service knows neither the spec nor
/// the nodes whose agents have yet to start.
fn default_copies(cluster: Option<&Cluster>) -> Result<u8, MetadataError> {
    let default = cluster.and_then(|cluster| {
        copies(cluster.spec.redundancy.as_ref().or(cluster.status.as_ref()?.redundancy.as_ref())?)
    });
    default.ok_or_else(|| {
        MetadataError::unavailable(
            "its default redundancy is unknown: the Cluster has no storage nodes yet".to_owned(),
        )
    })
}

/// Adds the Cluster's device class to options that name none, not even `any`.
fn with_default_class(mut options: VolumeOptions, cluster: Option<&Cluster>) -> VolumeOptions {
    let default = cluster.and_then(|cluster| DeviceClass::parse(cluster.spec.device_class.as_deref()?));
    if let Some(class) = default.filter(|_| options.get(VolumeOptions::DEVICE_CLASS).is_none()) {
        options.set(VolumeOptions::DEVICE_CLASS, class.as_str()).expect("every class is a valid value");
    }
    options
}

async fn find(service: &MetadataClient, name: &str) -> Result<Option<volume_api::Volume>, MetadataError> {
    Ok(service.volumes().await?.into_iter().find(|volume| volume.name == name))
}

fn volume_in(answer: Answer) -> Result<volume_api::Volume, MetadataError> {
    match answer {
        Answer::Volume(volume) => Ok(volume),
        _ => Err(MetadataError::unexpected()),
    }
}

/// The ID of the volume of a resource that is being erased, if it has one. An unfinished restore is canceled.
async fn id_of(volume: &Volume, service: &MetadataClient) -> Result<Option<u32>, MetadataError> {
    let may_have_volume = volume.spec.restore_from.is_none() || restore::cancel(volume, service).await?;
    match volume.number().and_then(|id| u32::try_from(id).ok()) {
        Some(id) => Ok(Some(id)),
        None if !may_have_volume => Ok(None),
        // The operator may have crashed between creating the volume and updating the status.
        None => Ok(find(service, &volume.name_any()).await?.map(|actual| actual.id)),
    }
}

/// The facts about the cluster that a Volume's status needs.
struct ClusterInfo {
    cluster: String,
    /// Raw free bytes, before replication, of the disks that the volume may use.
    free: u64,
}

/// Warns if the disks can fill up before the volume does. Volumes are thin-provisioned, so they can overcommit the
/// disks. `left` is the unused part of the volume's capacity.
fn capacity_warning(left: u64, redundancy: Option<&str>, free: u64) -> Option<String> {
    let redundancy = redundancy.and_then(|text| text.parse().ok()).unwrap_or(Redundancy::copies(1));
    let room = free / redundancy.width() as u64 * redundancy.needed() as u64;
    (left > room).then(|| {
        format!(
            "the volume can store {} more, but the disks have room for {}; writes will fail when the \
             disks are full",
            ByteSize(left),
            ByteSize(room)
        )
    })
}

/// The classes that take a volume's new data; none if it may use any disk. The spec counts only until the status shows the class.
fn device_classes(volume: &Volume) -> Vec<DeviceClass> {
    let class = |option: &str| {
        let shown = volume.status.as_ref().and_then(|status| status.fields.get(option));
        DeviceClass::parse(shown.or(volume.spec.fields.get(option))?)
    };
    let cold = class(VolumeOptions::COLD_DEVICE_CLASS);
    class(VolumeOptions::DEVICE_CLASS).map_or_else(Vec::new, |own| [own].into_iter().chain(cold).collect())
}

/// Whether data that does not fit on the disks moves to the bucket.
fn offloads(volume: &Volume) -> bool {
    volume.spec.options().is_ok_and(|options| options.tier.offloads())
}

/// Computes the new status. Fields that are currently unknown keep their previous value.
fn status(
    volume: &Volume,
    done: &Result<volume_api::Volume, MetadataError>,
    redundancy: Option<String>,
    cluster: Option<&ClusterInfo>,
) -> VolumeStatus {
    let mut status = volume.status.clone().unwrap_or_default();
    if status.observed_generation != volume.metadata.generation {
        // If the leader does not answer now, the provisioner must not take an old refusal for that of the new spec.
        status.conditions.retain(|condition| condition.r#type != options::APPLIED);
    }
    status.observed_generation = volume.metadata.generation;
    status.redundancy = redundancy;
    let (reason, message) = match done {
        Ok(actual) => {
            status.phase = VolumePhase::Ready;
            status.volume_id = Some(actual.id.into());
            status.volume_handle = cluster.map(|cluster| handle::format(&cluster.cluster, actual.id, None));
            status.capacity_bytes = i64::try_from(actual.bytes).ok();
            status.used = Some(ByteSize(actual.used).to_string());
            let (offloads, left) = (offloads(volume), actual.bytes.saturating_sub(actual.used));
            let warning = cluster
                .filter(|_| !offloads)
                .and_then(|cluster| capacity_warning(left, status.redundancy.as_deref(), cluster.free));
            let (reason, text) = match &warning {
                None if offloads => {
                    ("Room", "data that does not fit on the disks moves to the bucket".to_owned())
                }
                None => ("Room", "the disks have room for the volume's full capacity".to_owned()),
                Some(why) => ("LargerThanDisks", why.clone()),
            };
            set(&mut status.conditions, CAPACITY_OK, warning.is_none(), reason.to_owned(), text);
            status.next_action =
                warning.as_ref().map(|_| "add nodes or disks, or create a smaller volume".to_owned());
            status.message = warning;
            // In the same write as the handle, so that no PersistentVolume is made without its node affinity or its mode.
            status.set_block(actual.is_block);
            status.set_strict_node(actual.node.as_deref());
            record_consistency(&mut status, volume, actual);
            record_source(&mut status, volume);
            ("Serving".to_owned(), "the volume is ready to mount".to_owned())
        }
        Err(error) => {
            let waiting = Some("check the cluster's status: kubectl get clusters.holdfast.io -A");
            let next = error.kind().map_or(waiting, next_action);
            if volume.spec.erase {
                status.phase = VolumePhase::Deleting;
            } else if status.phase == VolumePhase::Deleting {
                status.phase = if is_new(volume) { VolumePhase::Pending } else { VolumePhase::Ready };
            }
            (status.message, status.next_action) = (Some(error.to_string()), next.map(str::to_owned));
            (error.reason(), error.to_string())
        }
    };
    let is_ready = status.phase == VolumePhase::Ready && done.is_ok();
    set_ready(&mut status.conditions, is_ready, reason, message);
    status
}

/// Shows the volume's consistency, and warns if an adopted volume has another mode than the spec asks for.
fn record_consistency(status: &mut VolumeStatus, volume: &Volume, actual: &volume_api::Volume) {
    let mode = actual.consistency.as_deref().unwrap_or(Consistency::default().as_str());
    status.consistency = Some(mode.to_owned());
    // All block volumes have the same consistency, whatever their StorageClass says.
    let wanted = volume.spec.fields.get(VolumeOptions::CONSISTENCY).filter(|_| !actual.is_block);
    let wanted = wanted.and_then(|text| text.parse::<Consistency>().ok());
    if let Some(wanted) = wanted.filter(|wanted| wanted.as_str() != mode && status.message.is_none()) {
        status.message =
            Some(format!("the volume has consistency {mode}, although spec.consistency is {wanted}"));
        status.next_action = Some(format!("to use {wanted}, create a new volume and copy the files"));
    }
}

/// Shows the source of a clone or a restore. An operator that does not know its field ignores it, and creates an empty volume.
fn record_source(status: &mut VolumeStatus, volume: &Volume) {
    let backup = volume.spec.restore_from.as_ref().map(|source| source.backup.clone());
    if is_new(volume) {
        (status.source, status.restored_from) = (volume.spec.source.clone(), backup);
    } else if status.source != volume.spec.source || status.restored_from != backup {
        let field = if backup.is_some() { "restoreFrom" } else { "source" };
        status.message =
            Some(format!("the volume was created empty, by an operator that does not support spec.{field}"));
        status.next_action = Some("erase this Volume and create it again".to_owned());
    }
}

fn next_action(kind: ErrorCode) -> Option<&'static str> {
    match kind {
        ErrorCode::InUse => Some("delete the pods that mount this volume, or end its replication"),
        ErrorCode::Invalid => Some("correct the problem in the message and create a new Volume"),
        ErrorCode::NotFound => Some(
            "delete this resource, and create it again without spec.volumeID or with another spec.source",
        ),
        ErrorCode::Full => Some(
            "unless the message names a limit of the namespace, add nodes or disks, or create a new Volume with a lower redundancy or capacity",
        ),
        ErrorCode::Exists | ErrorCode::Later | ErrorCode::Failed => None,
    }
}

#[cfg(test)]
mod tests;
