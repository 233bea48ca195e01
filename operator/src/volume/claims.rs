//! Keeps `spec.claim` of each Volume equal to the claim that is bound to it.
//!
//! Backup tools and importers provision a volume for a temporary claim, and then bind it to the real one. The partition of a
//! namespace's next volume depends on the field.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_api::Volume;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;

use crate::Operator;
use crate::api::patch_observed;
use crate::gateway::samba::is_alias;
use crate::provisioner::references::{claim_of, handle_of, is_bound};

/// How often the caches are compared. This needs no request.
const INTERVAL: Duration = Duration::from_secs(10);

/// Updates the Volumes whose claim has changed. Never returns.
pub async fn follow(operator: &Operator) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let caches = &operator.caches;
        if let Some((volumes, pvs)) = caches.volumes.cached().zip(caches.persistent_volumes.cached()) {
            update(&volumes, &pvs, operator).await;
        }
    }
}

async fn update(volumes: &[Arc<Volume>], pvs: &[Arc<PersistentVolume>], operator: &Operator) {
    let mut bound: HashMap<&str, Vec<String>> = HashMap::new();
    for pv in pvs.iter().filter(|pv| is_bound(pv) && !is_alias(pv)) {
        if let Some((handle, claim)) = handle_of(pv).zip(claim_of(pv)) {
            bound.entry(handle).or_default().push(claim);
        }
    }
    for volume in volumes {
        let handle = volume.status.as_ref().and_then(|status| status.volume_handle.as_deref());
        // With several PersistentVolumes, any of their claims is right.
        if let Some(claims) = handle.and_then(|handle| bound.get(handle))
            && volume.spec.claim.as_ref().is_none_or(|claim| !claims.contains(claim))
            && let Err(error) = patch_observed(operator, volume.as_ref(), json!({"claim": claims[0]})).await
        {
            tracing::warn!(%error, "cannot record the new claim of a Volume; will retry");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};

    use super::update;
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_volume_names_the_claim_that_is_bound_to_it() {
        let (api, operator) = MockApi::start().await;
        let volume = json!({
            "metadata": {"name": "a"},
            "spec": {"capacity": "1Gi", "claim": "velero/data"},
            "status": {"volumeHandle": "v1.c.7"},
        });
        api.reply("PATCH volumes/a", volume.clone());
        let volumes = [Arc::new(from_value(volume).expect("a Volume"))];
        let pv = |namespace: &str, phase: &str, label: &str| {
            let spec = json!({
                "csi": {"driver": crate::DRIVER, "volumeHandle": "v1.c.7"},
                "claimRef": {"namespace": namespace, "name": "data"},
            });
            let pv = json!({"metadata": {"labels": {label: "7"}}, "spec": spec, "status": {"phase": phase}});
            Arc::new(from_value(pv).expect("a PersistentVolume"))
        };
        for (pvs, expected) in [
            (vec![pv("shop", "Bound", "app")], Some("shop/data")),
            (vec![pv("shop", "Available", "app")], None),
            (vec![pv("storage", "Bound", "holdfast.io/alias")], None),
            (vec![pv("shop", "Bound", "app"), pv("velero", "Bound", "app")], None),
        ] {
            update(&volumes, &pvs, &operator).await;
            let changes = api.changes();
            assert_eq!(changes.first().and_then(|change| change.body["spec"]["claim"].as_str()), expected);
        }
    }
}
