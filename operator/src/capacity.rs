//! Storage capacity tracking: the CSIStorageCapacity objects that keep the pods of new local claims off the nodes that would refuse
//! them.
//!
//! The scheduler provisions a `WaitForFirstConsumer` claim only on a node that some object of its class covers. csi-provisioner's
//! objects would cover only what it has measured. These cover every node that is not known to refuse ([`offers`]), so a report that is
//! old or missing blocks no claim.

mod offers;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use serde_json::json;
use uuid::Uuid;

use self::offers::{Offer, Storage};
use crate::Operator;
use crate::admin::quantity;
use crate::api::{ApiError, delete, string_map};
use crate::cache::Cache;
use crate::cluster::Report;

/// The label of the objects that this module has created, and may delete.
const LABEL: &str = "holdfast.io/capacity";

/// How often the objects are compared with the caches. This needs no request.
const TICK: Duration = Duration::from_secs(2);

/// The pause after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The age at which a report is ignored: a few rounds of the Cluster's controller.
const REPORT_AGE_MAX: Duration = Duration::from_secs(100);

/// The disks in the latest status report, and its time.
#[derive(Default)]
pub struct Observed(Mutex<Option<(Instant, Arc<Storage>)>>);

impl Observed {
    /// Records a report that has just arrived.
    pub fn set(&self, cluster: &Cluster, report: &Report) {
        *self.0.lock() = Some((Instant::now(), Arc::new(Storage::new(cluster, report))));
    }

    fn current(&self, now: Instant) -> Option<Arc<Storage>> {
        self.0.lock().clone().filter(|(at, _)| now < *at + REPORT_AGE_MAX).map(|(_, storage)| storage)
    }
}

/// Keeps the objects current. Never returns.
pub async fn publish(operator: &Operator) {
    let classes = Cache::<StorageClass>::new(Api::all(operator.client.clone()), None);
    let published = Cache::<CSIStorageCapacity>::new(operator.api(), Some(LABEL));
    let follow = async {
        loop {
            tokio::time::sleep(TICK).await;
            if let Err(error) = round(operator, &classes, &published).await {
                operator.metrics.failed();
                tracing::warn!(%error, "cannot publish the storage capacity for the scheduler; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    };
    tokio::join!(classes.keep(), published.keep(), follow);
}

async fn round(
    operator: &Operator,
    classes: &Cache<StorageClass>,
    published: &Cache<CSIStorageCapacity>,
) -> Result<(), ApiError> {
    let (classes, published) = (classes.all().await?, published.all().await?);
    let nodes = operator.caches.nodes.matching(|_| true).unwrap_or_default();
    let storage = operator.capacity.current(Instant::now());
    sync(operator, wanted(&classes, storage.as_deref(), &nodes), &published).await
}

/// The objects of all classes that the scheduler checks.
fn wanted(
    classes: &[Arc<StorageClass>],
    storage: Option<&Storage>,
    nodes: &[Arc<Node>],
) -> Vec<CSIStorageCapacity> {
    let mut all = Vec::new();
    for class in
        classes.iter().filter(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"))
    {
        all.extend(
            offers::of(class, storage, nodes).into_iter().map(|offer| object(class.name_any(), offer)),
        );
    }
    all
}

/// An object's nodes are immutable, so its name is a hash of its content.
fn object(class: String, Offer { nodes, bytes }: Offer) -> CSIStorageCapacity {
    let hash = Uuid::new_v5(&Uuid::NAMESPACE_OID, json!([class, nodes, bytes]).to_string().as_bytes());
    CSIStorageCapacity {
        metadata: ObjectMeta {
            name: Some(format!("holdfast-{}", hash.simple())),
            labels: Some(string_map([(LABEL, "true")])),
            ..ObjectMeta::default()
        },
        storage_class_name: class,
        node_topology: Some(nodes),
        // Not `maximumVolumeSize` alone: a scheduler that scores by capacity crashes without this field.
        capacity: Some(Quantity(quantity(bytes))),
        maximum_volume_size: None,
    }
}

/// Creates before it deletes, so that no node is uncovered in between.
async fn sync(
    operator: &Operator,
    wanted: Vec<CSIStorageCapacity>,
    published: &[Arc<CSIStorageCapacity>],
) -> Result<(), ApiError> {
    let api = operator.api::<CSIStorageCapacity>();
    let mut outdated = BTreeSet::from_iter(published.iter().map(|one| one.name_any()));
    for object in wanted {
        let name = object.name_any();
        if outdated.remove(&name) {
            continue;
        }
        match api.create(&PostParams::default(), &object).await {
            Ok(_) => {}
            // The cache does not show it yet.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(why) => return Err(ApiError::new::<CSIStorageCapacity>("create", &name, why)),
        }
    }
    for name in &outdated {
        delete(&api, name).await?;
    }
    Ok(())
}
