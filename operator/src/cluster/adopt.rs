//! Adoption: recreates the Volume resource of a volume that still has a PersistentVolume, for example after its
//! namespace was deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::{Quantity, Volume, VolumeSpec};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use kube::api::PostParams;
use parking_lot::{Mutex, MutexGuard};

use crate::api::ApiError;
use crate::gateway::samba::is_alias;
use crate::metadata_client::MetadataClient;
use crate::{Operator, handle};

/// How long a listing of the volumes is reused while no Volume resource is deleted. Only a command that bypasses Kubernetes
/// can make it wrong meanwhile.
const REUSED_FOR: Duration = Duration::from_secs(300);

/// The volumes that had neither a Volume resource nor a PersistentVolume at the last listing.
#[derive(Default)]
pub struct Unmanaged(Mutex<Option<Listing>>);

struct Listing {
    at: Instant,
    /// The count of deletions of Volume resources before the listing.
    removals: u64,
    volumes: Vec<volume_api::Volume>,
}

impl Unmanaged {
    fn last(&self) -> MutexGuard<'_, Option<Listing>> {
        self.0.lock()
    }
}

/// Creates the missing resources of volumes that have a PersistentVolume, so that they can be expanded and deleted again. Returns
/// the names of the other volumes without a resource, or `None` if the metadata service is unavailable.
pub async fn sync(
    resources: &[Arc<Volume>],
    service: Option<&Arc<MetadataClient>>,
    operator: &Operator,
) -> Result<Option<Vec<String>>, ApiError> {
    // An outage ends the reuse, because the service may return from a backup.
    let (last, removals) = (operator.unmanaged.last().take(), operator.caches.volumes.removals());
    let Some(service) = service else { return Ok(None) };
    let mut listing = match last.filter(|last| last.removals == removals && last.at.elapsed() < REUSED_FOR) {
        Some(last) => last,
        None => match service.volumes().await {
            Ok(volumes) => Listing { at: Instant::now(), removals, volumes },
            Err(_) => return Ok(None),
        },
    };
    listing.volumes = without_resource(listing.volumes, resources);
    if !listing.volumes.is_empty() {
        // A claim that was provisioned during the listing is not in `resources`, and needs no adoption.
        listing.volumes =
            without_resource(listing.volumes, &operator.caches.volumes.cached().unwrap_or_default());
        let cached = operator.caches.persistent_volumes.all().await?;
        let claimed = by_volume(&cached, &service.cluster().to_string());
        if listing.volumes.iter().any(|volume| claimed.contains_key(&volume.id)) {
            let Some(others) = adopt(service, operator).await? else { return Ok(None) };
            listing.volumes = others;
        }
    }
    let names = listing.volumes.iter().map(|volume| volume.name.clone()).collect();
    *operator.unmanaged.last() = Some(listing);
    Ok(Some(names))
}

/// Adopts volumes, and returns those without a PersistentVolume. It uses nothing cached, because a new resource would take
/// a volume that was deleted meanwhile out of the trash.
async fn adopt(
    service: &MetadataClient,
    operator: &Operator,
) -> Result<Option<Vec<volume_api::Volume>>, ApiError> {
    // The resources come first: a volume is deleted before its resource.
    let resources = operator.caches.volumes.read_all().await?;
    let Ok(volumes) = service.volumes().await else { return Ok(None) };
    let all = operator.caches.persistent_volumes.read_all().await?;
    let (claimed, mut others) = (by_volume(&all, &service.cluster().to_string()), Vec::new());
    for volume in without_resource(volumes, &resources) {
        let Some(resource) = claimed.get(&volume.id).and_then(|of| resource(of, volume.id)) else {
            others.push(volume);
            continue;
        };
        let name = resource.name_any();
        match operator.api().create(&PostParams::default(), &resource).await {
            Ok(_) => tracing::info!(name, "recreated the missing Volume resource for a claim"),
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(why) => return Err(ApiError::new::<Volume>("create", &name, why)),
        }
    }
    Ok(Some(others))
}

fn without_resource(volumes: Vec<volume_api::Volume>, resources: &[Arc<Volume>]) -> Vec<volume_api::Volume> {
    if volumes.is_empty() {
        return volumes;
    }
    let known: BTreeSet<i64> = resources.iter().filter_map(|one| one.number()).collect();
    let pending: BTreeSet<&str> = resources.iter().filter_map(|one| one.metadata.name.as_deref()).collect();
    let is_unmanaged = |one: &&volume_api::Volume| {
        !known.contains(&i64::from(one.id)) && !pending.contains(one.name.as_str())
    };
    volumes.iter().filter(is_unmanaged).cloned().collect()
}

/// The first PersistentVolume of each volume of the cluster, by volume ID.
fn by_volume<'a>(all: &'a [Arc<PersistentVolume>], cluster: &str) -> BTreeMap<u32, &'a PersistentVolume> {
    let usable = all.iter().rev().filter(|pv| pv.metadata.deletion_timestamp.is_none() && !is_alias(pv));
    let entry = |pv: &'a Arc<PersistentVolume>| {
        let (id, _) = handle::parse(cluster, &pv.spec.as_ref()?.csi.as_ref()?.volume_handle).ok()?;
        Some((id, pv.as_ref()))
    };
    usable.filter_map(entry).collect()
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
