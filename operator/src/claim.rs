//! Finds the volume of a claim that a resource in the operator's namespace wants to use.
//!
//! The claim must consent with a label, which only those with rights in its namespace can set.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
};
use kube::{Api, ResourceExt};
use volume_api::{Answer, ErrorCode, Request};

use crate::api::get;
use crate::metadata_client::{MetadataError, VolumeService};
use crate::workload::{Obstacle, SyncError};
use crate::{DRIVER, Operator, handle};

/// The value of a label that gives consent.
const ALLOW: &str = "allow";

/// Why a claim is [`unusable`] if the metadata service does not have its volume.
pub const VOLUME_DELETED: &str = "is bound to a deleted volume";

/// A claim that is bound to a volume of this cluster.
#[derive(Clone, Debug)]
pub struct Bound {
    /// The volume's ID.
    pub id: u32,
    /// The volume's name in the metadata service.
    pub volume: String,
    /// The spec of the PersistentVolume.
    pub spec: PersistentVolumeSpec,
    /// Its CSI part.
    pub csi: CSIPersistentVolumeSource,
}

/// Looks up the claim `namespace/name`, which must have the label `consent`.
pub async fn find(
    operator: &Operator,
    service: &impl VolumeService,
    (namespace, name): (&str, &str),
    consent: &str,
) -> Result<Bound, SyncError> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(operator.client.clone(), namespace);
    let (title, claim) = ((namespace, name), get(&claims, name).await?);
    let claim = consenting(claim.as_ref(), title, consent).map_err(SyncError::Blocked)?;
    let volume = match volume_name(claim) {
        Some(volume) => get(&Api::<PersistentVolume>::all(operator.client.clone()), volume).await?,
        None => None,
    };
    let id = volume_id(claim, title, volume.as_ref(), &service.cluster_id()).map_err(SyncError::Blocked)?;
    let spec = volume.and_then(|volume| volume.spec).unwrap_or_default();
    let csi = spec.csi.clone().unwrap_or_default();
    match service.request(&Request::Volume { volume: id }).await {
        Ok(Answer::Volume(volume)) => Ok(Bound { id, volume: volume.name, spec, csi }),
        Ok(_) => Err(MetadataError::unexpected().into()),
        Err(error) if error.kind() == Some(ErrorCode::NotFound) => {
            Err(SyncError::Blocked(unusable(title, VOLUME_DELETED)))
        }
        Err(error) => Err(error.into()),
    }
}

/// The claim `namespace/name`, if it exists and has the label `consent`.
pub fn consenting<'a>(
    claim: Option<&'a PersistentVolumeClaim>,
    (namespace, name): (&str, &str),
    consent: &str,
) -> Result<&'a PersistentVolumeClaim, Obstacle> {
    // One message for both cases, so that it does not reveal which claims exist.
    claim.filter(|claim| claim.labels().get(consent).is_some_and(|value| value == ALLOW)).ok_or_else(|| {
        let command = format!("kubectl -n {namespace} label pvc {name} {consent}={ALLOW}");
        let message =
            format!("claim {namespace}/{name} does not exist, or its owner has not run `{command}`");
        Obstacle::new("ClaimNotAllowed", message)
    })
}

/// The name of the PersistentVolume of a claim that is bound.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"))?;
    claim.spec.as_ref()?.volume_name.as_deref()
}

/// The ID of a claim's volume in the cluster with the ID `cluster`. `volume` is the PersistentVolume that the claim names.
pub fn volume_id(
    claim: &PersistentVolumeClaim,
    title: (&str, &str),
    volume: Option<&PersistentVolume>,
    cluster: &str,
) -> Result<u32, Obstacle> {
    // Anybody can name any volume in a claim. Only the volume's reference proves the binding.
    let spec = volume.and_then(|volume| volume.spec.as_ref());
    let spec = spec.filter(|spec| spec.claim_ref.as_ref().is_some_and(|bound| bound.uid == claim.uid()));
    let foreign = || unusable(title, "is not a volume of this Holdfast cluster");
    let spec = spec.ok_or_else(|| unusable(title, "is not bound to a volume"))?;
    let csi = spec.csi.as_ref().filter(|csi| csi.driver == DRIVER).ok_or_else(foreign)?;
    Ok(handle::parse(cluster, &csi.volume_handle).map_err(|_| foreign())?.0)
}

/// The obstacle for a claim that consents, but cannot be used.
pub fn unusable((namespace, name): (&str, &str), why: &str) -> Obstacle {
    Obstacle::new("ClaimUnusable", format!("claim {namespace}/{name} {why}"))
}
