//! Carries out `spec.erase` of a Volume, unless a PersistentVolume (PV) still needs the data.
//!
//! Such a request is withdrawn instead of kept waiting. Otherwise it would delete the volume much later, when the PV goes.

use std::sync::Arc;

use k8s_api::{Volume, VolumePhase};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Resource, ResourceExt};
use serde_json::json;
use volume_api::{ErrorCode, Request};

use crate::api::{ApiError, delete, patch_observed};
use crate::gateway::samba::is_alias;
use crate::metadata_client::{MetadataError, VolumeService};
use crate::provisioner::references::{claim_of, is_in_use};
use crate::{Operator, events, handle, trash};

/// What became of a request.
#[derive(Debug)]
pub enum Outcome {
    /// The resource was deleted, or `spec.erase` was removed.
    Settled,
    /// The metadata service has refused, or has not answered.
    Failed(MetadataError),
}

/// Moves the volume `id` to the trash and deletes the resource. `id` is `None` if the resource never had a volume.
pub async fn run(
    volume: &Volume,
    id: Option<u32>,
    service: &impl VolumeService,
    operator: &Operator,
) -> Result<Outcome, ApiError> {
    if let Some(id) = id {
        let handle = handle::format(&service.cluster_id(), id, None);
        let pvs = operator.references.of(&operator.caches.persistent_volumes, &handle).await?;
        if let Some(pv) = keeper(volume, &pvs) {
            return withdraw(volume, pv, operator).await.map(|()| Outcome::Settled);
        }
        match service.request(&Request::Delete { volume: id }).await {
            Ok(_) => {
                let last = pvs.iter().map(Arc::as_ref).find(|pv| !is_alias(pv) && claim_of(pv).is_some());
                trash::record(volume, id, last, operator).await?;
            }
            Err(error) if error.kind() == Some(ErrorCode::NotFound) => {}
            Err(error) => return Ok(Outcome::Failed(error)),
        }
    }
    delete(&operator.api::<Volume>(), &volume.name_any()).await.map(|()| Outcome::Settled)
}

/// The PV for whose sake the volume must stay.
///
/// That includes a released PV with the policy `Retain` if the deletion has failed before, and no other PV asks for it. Its
/// policy was then changed to rescue the volume.
fn keeper<'a>(volume: &Volume, pvs: &'a [Arc<PersistentVolume>]) -> Option<&'a PersistentVolume> {
    let with_policy = |policy: &str| {
        pvs.iter().filter(|pv| !is_alias(pv)).find(|pv| {
            pv.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some(policy)
        })
    };
    let has_failed = volume.status.as_ref().is_some_and(|status| status.phase == VolumePhase::Deleting);
    let rescued = with_policy("Retain").filter(|_| has_failed && with_policy("Delete").is_none());
    pvs.iter().find(|pv| is_in_use(pv)).or(rescued).map(Arc::as_ref)
}

async fn withdraw(volume: &Volume, pv: &PersistentVolume, operator: &Operator) -> Result<(), ApiError> {
    patch_observed(operator, volume, json!({"erase": null})).await?;
    let (name, pv) = (volume.name_any(), pv.name_any());
    tracing::warn!(name, pv, "removed spec.erase from a Volume that still has a PersistentVolume");
    let message = format!(
        "spec.erase was removed, because PersistentVolume {pv} still refers to the volume; to delete the data, \
         delete that PersistentVolume and its claim first"
    );
    events::warn(&operator.client, volume.object_ref(&()), "EraseWithdrawn", message).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use k8s_api::Volume;
    use serde_json::{Value, json};
    use volume_api::Request;

    use super::run;
    use crate::mock_api::{Change, MockApi};
    use crate::mock_service::MockService;

    fn pv(phase: &str, policy: &str) -> Value {
        let spec = json!({
            "csi": {"driver": crate::DRIVER, "volumeHandle": "v1.c.7"},
            "claimRef": {"namespace": "shop", "name": "data"},
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": "fast",
        });
        json!({"metadata": {"name": format!("{phase}-{policy}")}, "spec": spec, "status": {"phase": phase}})
    }

    /// Erases a Volume in this phase. Returns whether the data was deleted, and the changes in Kubernetes.
    async fn erase(phase: &str, pvs: Value) -> (bool, Vec<Change>) {
        let ((api, operator), service) = (MockApi::start().await, MockService::default());
        let resource = json!({
            "metadata": {"name": "a", "namespace": "storage", "uid": "u"},
            "spec": {"capacity": "1Gi", "erase": true, "claim": "velero/temporary"},
            "status": {"phase": phase, "volumeID": 7},
        });
        api.list("persistentvolumes", pvs);
        api.reply("PATCH volumes/a", resource.clone());
        api.reply("DELETE volumes/a", resource.clone());
        let volume: Volume = serde_json::from_value(resource).expect("a Volume");
        run(&volume, Some(7), &service, &operator).await.expect("an outcome");
        (matches!(service.changes()[..], [Request::Delete { volume: 7 }]), api.changes())
    }

    #[tokio::test]
    async fn a_volume_is_not_erased_under_a_persistent_volume_that_needs_it() {
        let mut terminating = pv("Bound", "Delete");
        terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        for (phase, pvs) in [
            ("Deleting", json!([pv("Bound", "Retain")])),
            ("Deleting", json!([pv("Released", "Retain")])),
            ("Ready", json!([pv("Available", "Retain")])),
            ("Ready", json!([pv("Released", "Delete"), pv("Bound", "Retain")])),
            ("Ready", json!([terminating])),
        ] {
            let (is_deleted, changes) = erase(phase, pvs.clone()).await;
            assert!(!is_deleted, "{pvs}");
            assert_eq!(changes[0].body, json!({"metadata": {"uid": "u"}, "spec": {"erase": null}}));
            assert_eq!((changes.len(), &changes[1].body["reason"]), (2, &json!("EraseWithdrawn")));
        }
    }

    #[tokio::test]
    async fn a_volume_that_nothing_needs_is_erased() {
        for (phase, pvs) in [
            ("Deleting", json!([])),
            ("Deleting", json!([pv("Released", "Delete"), pv("Released", "Retain")])),
            ("Ready", json!([pv("Released", "Retain")])),
        ] {
            let (is_deleted, changes) = erase(phase, pvs.clone()).await;
            assert!(is_deleted && changes[1].what == "DELETE volumes/a", "{pvs}");
        }
    }

    #[tokio::test]
    async fn the_trash_record_names_the_last_claim_and_its_class() {
        let (_, changes) = erase("Ready", json!([pv("Released", "Delete")])).await;
        let data = &changes[0].body["data"];
        assert_eq!([&data["claim"], &data["storageClass"]], ["shop/data", "fast"]);
    }
}
