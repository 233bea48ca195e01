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
use crate::workload::SyncError;
use crate::{DRIVER, Operator, handle};

/// The value of a label that gives consent.
const ALLOW: &str = "allow";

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
    let unusable = |why: &str| SyncError::blocked("ClaimUnusable", format!("claim {namespace}/{name} {why}"));
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(operator.client.clone(), namespace);
    // One message for both cases, so that it does not reveal which claims exist.
    let is_allowed =
        |claim: &PersistentVolumeClaim| claim.labels().get(consent).is_some_and(|value| value == ALLOW);
    let claim = get(&claims, name).await?.filter(is_allowed).ok_or_else(|| {
        let command = format!("kubectl -n {namespace} label pvc {name} {consent}={ALLOW}");
        let message =
            format!("claim {namespace}/{name} does not exist, or its owner has not run `{command}`");
        SyncError::blocked("ClaimNotAllowed", message)
    })?;
    let volumes: Api<PersistentVolume> = Api::all(operator.client.clone());
    let spec = match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()) {
        Some(volume) if is_bound(&claim) => get(&volumes, volume).await?.and_then(|volume| volume.spec),
        _ => None,
    };
    // Anybody can name any volume in a claim. Only the volume's reference proves the binding.
    let spec = spec.filter(|spec| spec.claim_ref.as_ref().is_some_and(|bound| bound.uid == claim.uid()));
    let spec = spec.ok_or_else(|| unusable("is not bound to a volume"))?;
    let foreign = || unusable("is not a volume of this Holdfast cluster");
    let csi = spec.csi.clone().filter(|csi| csi.driver == DRIVER).ok_or_else(foreign)?;
    let (id, _) = handle::parse(&service.cluster_id(), &csi.volume_handle).map_err(|_| foreign())?;
    match service.request(&Request::Volume { volume: id }).await {
        Ok(Answer::Volume(volume)) => Ok(Bound { id, volume: volume.name, spec, csi }),
        Ok(_) => Err(MetadataError::unexpected().into()),
        Err(error) if error.kind() == Some(ErrorCode::NotFound) => {
            Err(unusable("is bound to a deleted volume"))
        }
        Err(error) => Err(error.into()),
    }
}

fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"))
}
