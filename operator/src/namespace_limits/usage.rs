//! The limits that ResourceQuotas set, and what the volumes of each namespace use of them.
//!
//! Kubernetes accepts any qualified name in a quota, and ignores those that it cannot count.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::{Quantity, Volume};
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::ResourceExt;
use status::admin::{AdminAnswer, AdminRequest};
use status::snapshot::SnapshotRequest;
use status::volume::{VolumeReport, VolumeRequest};

use super::unknown;
use crate::Operator;
use crate::metadata_client::{MetadataClient, MetadataError};

/// The quota on the files, directories and other inodes of a namespace, including those in the trash.
pub const INODES: &str = "holdfast.io/inodes";

/// The quota on the data that only the snapshots of a namespace hold.
pub const SNAPSHOT_BYTES: &str = "holdfast.io/snapshot-bytes";

/// The label of a Snapshot resource with the namespace of its claims. A snapshot can outlive every other record of that.
pub const NAMESPACE: &str = "holdfast.io/namespace";

/// How long a measurement is used.
const FRESH: Duration = Duration::from_secs(10);

/// The leader's lists of volumes, as a trait so that tests can answer them.
pub trait Listings {
    /// Sends a request whose answer is a list of volumes.
    async fn list(&self, request: VolumeRequest) -> Result<Vec<VolumeReport>, MetadataError>;

    /// The inodes of the snapshot with this number, if the volume with this name has it.
    async fn snapshot_inodes(&self, volume: &str, number: u64) -> Result<Option<u64>, MetadataError>;

    /// Whether a volume with this name exists.
    async fn has_volume(&self, name: &str) -> Result<bool, MetadataError> {
        Ok(!self.list(VolumeRequest::Find { name: name.to_owned() }).await?.is_empty())
    }
}

impl Listings for MetadataClient {
    async fn list(&self, request: VolumeRequest) -> Result<Vec<VolumeReport>, MetadataError> {
        match self.admin(AdminRequest::Volume(request)).await.map_err(unknown)? {
            AdminAnswer::Volumes { volumes } => Ok(volumes),
            _ => Err(MetadataError::unexpected()),
        }
    }

    async fn snapshot_inodes(&self, volume: &str, number: u64) -> Result<Option<u64>, MetadataError> {
        let request = SnapshotRequest::List { volume: Some(volume.to_owned()) };
        match self.admin(AdminRequest::Snapshot(request)).await.map_err(unknown)? {
            AdminAnswer::Snapshots { snapshots } => {
                Ok(snapshots.iter().find(|one| one.number == number).map(|one| one.inodes))
            }
            _ => Err(MetadataError::unexpected()),
        }
    }
}

/// The value of a resource in one quota.
pub fn hard(quota: &ResourceQuota, resource: &str) -> Option<u64> {
    Quantity::Text(quota.spec.as_ref()?.hard.as_ref()?.get(resource)?.0.clone()).bytes()
}

/// The limit of each namespace that has one on `resource`. Of several, the lowest counts.
pub async fn limits(resource: &str, operator: &Operator) -> Result<BTreeMap<String, u64>, MetadataError> {
    let mut limits = BTreeMap::<String, u64>::new();
    for quota in operator.caches.quotas.all().await.map_err(unknown)? {
        if let Some((namespace, limit)) = quota.namespace().zip(hard(&quota, resource)) {
            let lowest = limits.entry(namespace).or_insert(limit);
            *lowest = limit.min(*lowest);
        }
    }
    Ok(limits)
}

/// What a namespace uses of `resource`, and its limit, if it has reached that.
pub async fn reached(
    namespace: &str,
    resource: &str,
    service: &impl Listings,
    operator: &Operator,
) -> Result<Option<(u64, u64)>, MetadataError> {
    let Some(limit) = limits(resource, operator).await?.remove(namespace) else { return Ok(None) };
    let used = operator.limits.usage.get(service, operator).await?.of(namespace, resource);
    Ok((used >= limit).then_some((used, limit)))
}

/// The namespace of a Volume's claim.
pub fn owner(volume: &Volume) -> Option<&str> {
    Some(volume.spec.claim.as_deref()?.split_once('/')?.0)
}

/// One measurement of all volumes.
#[derive(Default)]
pub struct Usage {
    /// The volumes that are not deleted, with their namespaces.
    pub volumes: Vec<(Option<String>, VolumeReport)>,
    /// The names of the deleted volumes, by ID.
    pub deleted: HashMap<u32, String>,
    inodes: HashMap<String, u64>,
    snapshot_bytes: HashMap<String, u64>,
}

impl Usage {
    /// What a namespace uses of [`INODES`] or [`SNAPSHOT_BYTES`].
    pub fn of(&self, namespace: &str, resource: &str) -> u64 {
        let all = if resource == INODES { &self.inodes } else { &self.snapshot_bytes };
        all.get(namespace).copied().unwrap_or(0)
    }

    async fn measure(service: &impl Listings, operator: &Operator) -> Result<Usage, MetadataError> {
        let (owners, mut usage) = (owners(operator).await?, Usage::default());
        for (request, is_deleted) in [(VolumeRequest::List, false), (VolumeRequest::ListDeleted, true)] {
            for volume in service.list(request).await? {
                let namespace = owners.get(&i64::from(volume.id)).cloned();
                if let Some(namespace) = &namespace {
                    // The inodes of a read-only clone are those of its source.
                    let inodes = if volume.read_only { 0 } else { volume.inodes };
                    *usage.inodes.entry(namespace.clone()).or_default() += inodes;
                    *usage.snapshot_bytes.entry(namespace.clone()).or_default() += volume.held_bytes;
                }
                if is_deleted {
                    usage.deleted.insert(volume.id, volume.name);
                } else {
                    usage.volumes.push((namespace, volume));
                }
            }
        }
        Ok(usage)
    }
}

/// The namespace of each volume by its ID. Later sources are more current.
async fn owners(operator: &Operator) -> Result<HashMap<i64, String>, MetadataError> {
    let mut owners = HashMap::new();
    for snapshot in operator.caches.snapshots.all().await.map_err(unknown)? {
        if let Some(namespace) = snapshot.labels().get(NAMESPACE) {
            owners.extend(snapshot.spec.volumes.iter().map(|id| (*id, namespace.clone())));
        }
    }
    owners.extend(operator.trash.all().into_iter().map(|(id, namespace)| (i64::from(id), namespace)));
    for volume in operator.caches.volumes.all().await.map_err(unknown)? {
        owners.extend(volume.number().zip(owner(&volume).map(str::to_owned)));
    }
    Ok(owners)
}

/// The last measurement, so that many new claims cost no more than one.
#[derive(Default)]
pub struct Recent(tokio::sync::Mutex<Option<(Instant, Arc<Usage>)>>);

impl Recent {
    /// Concurrent callers wait for the same measurement.
    pub async fn get(
        &self,
        service: &impl Listings,
        operator: &Operator,
    ) -> Result<Arc<Usage>, MetadataError> {
        let mut last = self.0.lock().await;
        if let Some((_, usage)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return Ok(Arc::clone(usage));
        }
        let usage = Arc::new(Usage::measure(service, operator).await?);
        *last = Some((Instant::now(), Arc::clone(&usage)));
        Ok(usage)
    }
}
