//! Keeps one namespace from using up what all share.
//!
//! [`backups`] gives each a share of the backup plans and series. [`usage`] measures what a ResourceQuota can limit: inodes, which
//! [`inodes`] and [`clones`] enforce, and the data of snapshots. The shares of the trash are in [`crate::trash`].
//!
//! A refusal has the kind `Full`. The CSI sidecars and the populator turn it into an event, and try again later.

mod backups;
mod clones;
pub mod inodes;
#[cfg(test)]
mod tests;
pub mod usage;

use std::collections::BTreeSet;

use k8s_api::{Snapshot, Volume};
use kube::ResourceExt;
use types::ByteSize;
use volume_api::{ErrorCode, Refusal};

use self::usage::{INODES, Listings, SNAPSHOT_BYTES};
use crate::Operator;
use crate::metadata_client::{MetadataError, VolumeService};
use crate::static_pv::ClaimName;
use crate::volume_backup::service::BackupService;

/// What the leading operator remembers between two decisions.
#[derive(Default)]
pub struct State {
    backups: tokio::sync::Mutex<backups::Shares>,
    usage: usage::Recent,
    clones: clones::Admitted,
    uncapped: inodes::Uncapped,
    /// The PersistentVolumes whose claims have been told that their BackupPlan cannot be created.
    pub unplanned: parking_lot::Mutex<BTreeSet<String>>,
}

fn full(why: String) -> MetadataError {
    Refusal::new(ErrorCode::Full, why).into()
}

fn unknown(why: impl std::fmt::Display) -> MetadataError {
    Refusal::new(ErrorCode::Later, format!("cannot check the limits of the namespace: {why}")).into()
}

/// Fails if the namespace of a resource's claim may not have another volume.
pub async fn admit_volume(
    volume: &Volume,
    service: &(impl Listings + BackupService + VolumeService),
    operator: &Operator,
) -> Result<(), MetadataError> {
    // A read-only clone adds no inodes, and gets no backups.
    let claim = volume.spec.claim.as_ref().filter(|_| !volume.spec.read_only);
    let Some(claim) = claim.and_then(|claim| claim.parse::<ClaimName>().ok()) else { return Ok(()) };
    let (name, namespace) = (volume.name_any(), &claim.namespace);
    let mut checked = match (usage::reached(namespace, INODES, service, operator).await?, &volume.spec.source)
    {
        (Some((used, limit)), _) => Err(full(inodes::describe(namespace, used, limit))),
        (None, Some(source)) => clones::admit(&name, source, namespace, service, operator).await,
        (None, None) => Ok(()),
    };
    if checked.is_ok() {
        checked = backups::admit(&name, &claim, service, operator).await;
    }
    if checked.as_ref().is_err_and(|error| error.kind() == Some(ErrorCode::Full)) {
        // An earlier attempt may have created the volume, which a refusal would leave without a resource.
        if service.has_volume(&name).await? {
            return Ok(());
        }
        operator.metrics.refused_namespace();
    }
    checked
}

/// The namespace of the volumes of a resource that has yet to take its snapshots. A group's claims share one.
pub async fn namespace_of(snapshot: &Snapshot, operator: &Operator) -> Result<Option<String>, MetadataError> {
    let is_taken = snapshot.status.as_ref().is_some_and(|status| status.creation_time.is_some());
    let is_due = !is_taken && !snapshot.spec.erase && snapshot.spec.handle.is_none();
    let Some(id) = snapshot.spec.volumes.first().filter(|_| is_due) else { return Ok(None) };
    let volumes = operator.caches.volumes.all().await.map_err(unknown)?;
    let volume = volumes.iter().find(|volume| volume.number() == Some(*id));
    Ok(volume.and_then(|volume| usage::owner(volume)).map(str::to_owned))
}

/// Fails if `namespace` may not have another snapshot.
pub async fn admit_snapshot(
    snapshot: &Snapshot,
    namespace: &str,
    service: &(impl Listings + VolumeService),
    operator: &Operator,
) -> Result<(), MetadataError> {
    let Some((used, limit)) = usage::reached(namespace, SNAPSHOT_BYTES, service, operator).await? else {
        return Ok(());
    };
    // An earlier attempt may have taken it.
    if let Some(id) = snapshot.spec.volumes.first().and_then(|id| u32::try_from(*id).ok())
        && service.snapshot_named(id, &snapshot.name_any()).await?.is_some()
    {
        return Ok(());
    }
    operator.metrics.refused_namespace();
    Err(full(format!(
        "the snapshots of namespace {namespace} hold {}, and its ResourceQuota allows {} ({SNAPSHOT_BYTES}); delete some \
         snapshots, or ask an administrator to raise the quota",
        ByteSize(used),
        ByteSize(limit)
    )))
}
