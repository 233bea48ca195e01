//! Records which claim each volume in the trash belonged to.
//!
//! The metadata service does not know claims, and the `Volume` resource goes with its volume. So the operator keeps a
//! ConfigMap for each volume in the trash, from which users take the ID to recover it. It also tells the leader
//! which of them share a namespace, so that a namespace that fills the trash pushes out only its own volumes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::{AccessMode, Volume};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, ObjectMeta, PostParams};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::json;
use status::admin::{AdminAnswer, AdminRequest};
use status::kubernetes::DeletedClaim;
use status::volume::VolumeRequest;
use types::Period;

use crate::Operator;
use crate::api::{ApiError, delete, string_map};
use crate::cache::list::trimmed;
use crate::provisioner::references::claim_of;

/// The label of the records. Its value is the volume's ID.
const LABEL: &str = "holdfast.io/deleted-volume";

/// How often the records of purged volumes are removed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// How often the namespaces are checked for a change, and how often they are sent without one, for a new leader.
const OWNERS_INTERVAL: Duration = Duration::from_secs(1);
const OWNERS_REPEAT: Duration = Duration::from_secs(10);

/// The namespace of each volume that has a record, by ID.
#[derive(Default)]
pub struct Owners(Mutex<BTreeMap<u32, String>>);

impl Owners {
    /// Notes the claim of a volume, as `namespace/name`.
    pub fn insert(&self, id: u32, claim: &str) {
        self.0.lock().extend(claim.split_once('/').map(|(namespace, _)| (id, namespace.to_owned())));
    }

    /// A copy of all entries.
    pub fn all(&self) -> BTreeMap<u32, String> {
        self.0.lock().clone()
    }

    /// The IDs of each namespace's volumes.
    fn grouped(&self) -> Vec<Vec<u32>> {
        let mut groups = BTreeMap::<String, Vec<u32>>::new();
        for (id, namespace) in self.all() {
            groups.entry(namespace).or_default().push(id);
        }
        groups.into_values().collect()
    }

    /// Reads the records. Those that are created meanwhile stay.
    async fn refresh(&self, operator: &Operator) -> Result<(), ApiError> {
        let before = self.all();
        let records = claims(operator.client.clone(), &operator.settings.namespace).await?;
        self.0.lock().retain(|id, _| !before.contains_key(id));
        records.iter().for_each(|record| self.insert(record.volume_id, &record.claim));
        Ok(())
    }
}

/// Keeps the leader informed of the namespaces of the volumes in the trash. Never returns.
pub async fn report_owners(operator: &Operator) {
    let (mut refreshed, mut sent) = (None::<Instant>, None::<(Instant, Vec<Vec<u32>>)>);
    loop {
        tokio::time::sleep(OWNERS_INTERVAL).await;
        if refreshed.is_none_or(|at| at.elapsed() >= PRUNE_INTERVAL) {
            if let Err(error) = operator.trash.refresh(operator).await {
                tracing::debug!(%error, "cannot read the records of the trash; will retry");
            }
            refreshed = Some(Instant::now());
        }
        let owners = operator.trash.grouped();
        let is_known =
            sent.as_ref().is_some_and(|(at, sent)| *sent == owners && at.elapsed() < OWNERS_REPEAT);
        let Some(service) = operator.issuer.metadata_client().filter(|_| owners.len() > 1 && !is_known)
        else {
            continue;
        };
        let request = AdminRequest::Volume(VolumeRequest::TrashOwners { owners: owners.clone() });
        if let Err(error) = service.admin(request).await {
            tracing::debug!(%error, "cannot tell the leader the namespaces in the trash; will retry");
        }
        sent = Some((Instant::now(), owners));
    }
}

fn records(operator: &Operator) -> Api<ConfigMap> {
    Api::namespaced(operator.client.clone(), &operator.settings.namespace)
}

fn name(id: u32) -> String {
    format!("holdfast-deleted-volume-{id}")
}

/// Records the volume `id`, which has just been deleted. An existing record stays: a repeated deletion knows no claim.
///
/// `last` is its released PersistentVolume, which knows the claim even if that has changed a moment ago.
pub async fn record(
    volume: &Volume,
    id: u32,
    last: Option<&PersistentVolume>,
    operator: &Operator,
) -> Result<(), ApiError> {
    let (spec, name) = (&volume.spec, name(id));
    let retention = volume.status.as_ref().and_then(|status| status.trash_retention.as_ref());
    if spec.read_only || retention.is_some_and(|period| period.parse() == Ok(Period(0))) {
        return Ok(());
    }
    let modes =
        if spec.access_modes.is_empty() { &[AccessMode::ReadWriteOnce][..] } else { &spec.access_modes };
    let claim = last.and_then(claim_of).or(spec.claim.clone());
    let class = last.and_then(|pv| pv.spec.as_ref()?.storage_class_name.as_deref());
    let data = string_map([
        ("volumeID", &id.to_string()),
        ("name", &volume.name_any()),
        ("claim", claim.as_deref().unwrap_or_default()),
        ("storageClass", class.unwrap_or_default()),
        ("capacity", &spec.capacity.to_string()),
        ("accessModes", &json!(modes).to_string()),
        ("deleted", &format!("{:.0}", Timestamp::now())),
    ]);
    let labels = Some(string_map([(LABEL, &id.to_string())]));
    let metadata = ObjectMeta { name: Some(name.clone()), labels, ..ObjectMeta::default() };
    let record = ConfigMap { metadata, data: Some(data), ..ConfigMap::default() };
    match records(operator).create(&PostParams::default(), &record).await {
        Ok(_) => {
            operator.trash.insert(id, claim.as_deref().unwrap_or_default());
            Ok(())
        }
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        Err(why) => match ApiError::new::<ConfigMap>("create", &name, why) {
            // A quota or a policy must not block the deletion.
            error if error.is_refusal() => {
                tracing::warn!(%error, id, claim, "cannot record a deleted volume");
                Ok(())
            }
            error => Err(error),
        },
    }
}

/// The access modes that the volume `id` had before its deletion. Empty without a record.
pub async fn access_modes(id: u32, operator: &Operator) -> Result<Vec<AccessMode>, ApiError> {
    // The operator may list ConfigMaps, but not get them.
    let found = labeled(&records(operator), &format!("{LABEL}={id}")).await?;
    Ok(found.into_iter().find_map(|record| modes_in(&record.data?)).unwrap_or_default())
}

fn modes_in<T: DeserializeOwned>(record: &BTreeMap<String, String>) -> Option<Vec<T>> {
    serde_json::from_str(record.get("accessModes")?).ok()
}

/// Removes the record of a volume that was recovered. After a failure, [`prune`] removes it.
pub async fn forget(id: u32, operator: &Operator) {
    if let Err(error) = delete(&records(operator), &name(id)).await {
        tracing::debug!(%error, "cannot remove the record of a recovered volume");
    }
}

/// The former claim of each volume in the trash that had one.
pub async fn claims(client: kube::Client, namespace: &str) -> Result<Vec<DeletedClaim>, ApiError> {
    let all = labeled(&Api::namespaced(client, namespace), LABEL).await?;
    let claim = |mut data: BTreeMap<String, String>| {
        let access_modes = modes_in(&data).unwrap_or_default();
        let mut field = |name: &str| data.remove(name).filter(|value| !value.is_empty());
        Some(DeletedClaim {
            volume_id: field("volumeID")?.parse().ok()?,
            claim: field("claim")?,
            storage_class: field("storageClass"),
            access_modes,
        })
    };
    Ok(all.into_iter().filter_map(|record| claim(record.data?)).collect())
}

/// Removes all records.
pub async fn forget_all(operator: &Operator) -> Result<(), ApiError> {
    remove_except(operator, list(operator).await?, &[]).await
}

/// Removes the records of volumes that have left the trash. Never returns.
pub async fn prune(operator: Arc<Operator>) {
    loop {
        tokio::time::sleep(PRUNE_INTERVAL).await;
        if let Err(error) = prune_once(&operator).await {
            tracing::debug!(%error, "cannot remove the records of purged volumes; will retry");
        }
    }
}

async fn prune_once(operator: &Operator) -> anyhow::Result<()> {
    // The records are listed first, because a volume enters the trash before it is recorded.
    let records = list(operator).await?;
    let Some(service) = operator.issuer.metadata_client().filter(|_| !records.is_empty()) else {
        return Ok(());
    };
    if let AdminAnswer::Volumes { volumes } =
        service.admin(AdminRequest::Volume(VolumeRequest::ListDeleted)).await?
    {
        let trashed = volumes.iter().filter(|volume| volume.trash_seconds_left.is_some());
        remove_except(operator, records, &trashed.map(|volume| name(volume.id)).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

async fn list(operator: &Operator) -> Result<Vec<String>, ApiError> {
    Ok(labeled(&records(operator), LABEL).await?.iter().map(ResourceExt::name_any).collect())
}

async fn labeled(records: &Api<ConfigMap>, selector: &str) -> Result<Vec<ConfigMap>, ApiError> {
    let found = trimmed(records, ListParams::default().labels(selector)).await;
    found.map_err(|why| ApiError::new::<ConfigMap>("list", "objects in this namespace", why))
}

async fn remove_except(operator: &Operator, names: Vec<String>, kept: &[String]) -> Result<(), ApiError> {
    for name in names.iter().filter(|name| !kept.contains(name)) {
        delete(&records(operator), name).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use k8s_api::{Volume, VolumeSpec};

    use super::record;
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_record_names_the_claim_of_a_volume_that_can_be_recovered() {
        let (api, operator) = MockApi::start().await;
        let spec =
            VolumeSpec { capacity: "1Gi".into(), claim: Some("apps/data".into()), ..VolumeSpec::default() };
        let mut volume = Volume::new("pvc-1", spec);
        record(&volume, 17, None, &operator).await.expect("recorded");
        let data = &api.changes()[0].body["data"];
        assert_eq!(
            [&data["volumeID"], &data["claim"], &data["accessModes"]],
            ["17", "apps/data", "[\"ReadWriteOnce\"]"]
        );
        let listed = |id: &str, claim: &str| serde_json::json!({"metadata": {}, "data": {"volumeID": id, "claim": claim}});
        assert_eq!(operator.trash.grouped(), [vec![17]]);
        api.list(
            "configmaps",
            serde_json::json!([listed("1", "a/x"), listed("2", "b/x"), listed("3", "a/y")]),
        );
        operator.trash.refresh(&operator).await.expect("the records");
        assert_eq!(operator.trash.grouped(), [vec![1, 3], vec![2]]);
        api.fail("POST configmaps");
        record(&volume, 17, None, &operator).await.expect_err("to be repeated");
        volume.spec.read_only = true;
        record(&volume, 17, None, &operator).await.expect("no record is needed");
    }
}
