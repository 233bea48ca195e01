//! Adoption: recreates the Volume resource of a volume that still has a PersistentVolume, for example after its
//! namespace was deleted.

use k8s_api::{Quantity, Volume, VolumeSpec};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use uuid::Uuid;

use crate::Operator;
use crate::api::ApiError;
use crate::cluster::metadata_volumes;
use crate::gateway::samba::is_alias;

/// Creates the missing resources of volumes that have a PersistentVolume, so that they can be expanded and deleted again. Returns
/// the names of the other volumes.
pub async fn claimed(
    operator: &Operator,
    id: Uuid,
    unmanaged: Vec<volume_api::Volume>,
) -> Result<Vec<String>, ApiError> {
    if unmanaged.is_empty() {
        return Ok(Vec::new());
    }
    let api: Api<Volume> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let mut claimed = metadata_volumes::of_cluster(operator, id).await?;
    claimed.retain(|volume| !is_alias(volume));
    let mut others = Vec::new();
    for volume in unmanaged {
        let Some(resource) = claimed.iter().find_map(|of| resource(of, volume.id)) else {
            others.push(volume.name);
            continue;
        };
        let name = resource.name_any();
        match api.create(&PostParams::default(), &resource).await {
            Ok(_) => tracing::info!(name, "recreated the missing Volume resource for a claim"),
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(why) => return Err(ApiError::new::<Volume>("create", &name, why)),
        }
    }
    Ok(others)
}

/// A resource for the volume `number`, if this is its PersistentVolume.
fn resource(volume: &PersistentVolume, number: u32) -> Option<Volume> {
    let spec = volume.spec.as_ref()?;
    let handle = &spec.csi.as_ref()?.volume_handle;
    if handle.rsplit('.').next()?.parse() != Ok(number) {
        return None;
    }
    let claim = spec.claim_ref.as_ref();
    let claim =
        claim.and_then(|claim| Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?)));
    let capacity = spec.capacity.as_ref()?.get("storage").map(|size| Quantity::Text(size.0.clone()))?;
    let spec = VolumeSpec { capacity, claim, volume_id: Some(number.into()), ..VolumeSpec::default() };
    Some(Volume::new(&volume.name_any(), spec))
}

#[cfg(test)]
mod tests {
    use super::resource;
    use k8s_openapi::api::core::v1::PersistentVolume;
    use serde_json::json;

    #[test]
    fn a_claims_volume_gets_the_resource_that_it_had() {
        let volume: PersistentVolume = serde_json::from_value(json!({
            "metadata": {"name": "pvc-1"},
            "spec": {
                "capacity": {"storage": "10Gi"},
                "csi": {"driver": "csi.holdfast.io", "volumeHandle": "v1.c.17"},
                "claimRef": {"namespace": "apps", "name": "data"},
            },
        }))
        .expect("a volume");
        let made = resource(&volume, 17).expect("it is its own");
        assert_eq!((made.spec.volume_id, made.spec.claim.as_deref()), (Some(17), Some("apps/data")));
        assert_eq!(made.spec.capacity.to_string(), "10Gi");
        assert!(resource(&volume, 7).is_none());
    }
}
