//! Finds the Volumes whose status is out of date, with one request to the metadata leader for all of them.

use std::collections::HashMap;
use std::sync::Arc;

use admin_api::{Call, parse, routes};
use k8s_api::{RollbackPhase, Volume, VolumeStatus};
use kube::ResourceExt;
use serde::Deserialize;
use status::admin::Policy;
use types::ByteSize;

use super::{CAPACITY_OK, NUMBER, capacity_warning, growth, offloads, options, restore, settings};
use crate::api::holds;
use crate::metadata_client::{MetadataClient, MetadataError};

/// A subset of [`status::overview::Overview`].
#[derive(Deserialize)]
struct Overview {
    claims: Vec<Actual>,
}

/// A subset of [`status::overview::Claim`].
#[derive(Deserialize)]
struct Actual {
    details: Details,
    policy: Policy,
}

/// A subset of [`status::volume::VolumeReport`].
#[derive(Deserialize)]
struct Details {
    id: u32,
    limit_bytes: u64,
    used_bytes: u64,
    #[serde(default)]
    unread: bool,
}

/// Whether the status shows a Ready volume with nothing pending for the current spec.
pub fn is_settled(volume: &Volume) -> bool {
    let Some(status) = &volume.status else { return false };
    status.observed_generation == volume.metadata.generation
        && holds(&status.conditions, "Ready")
        && !volume.spec.erase
        && !restore::is_unbound(status)
        && status.volume_id.is_some_and(|id| volume.labels().get(NUMBER) == Some(&id.to_string()))
        && status.redundancy.is_some()
        && status.target_redundancy.is_none()
        && status.rollback.as_ref().is_none_or(|rollback| rollback.phase != RollbackPhase::Running)
        && settings::wanted(&volume.spec) == settings::applied(status)
}

/// Those of the `settled` Volumes that a reconcile would change. `limit` is that of [`growth::limit`].
pub async fn outdated(
    mut settled: Vec<Arc<Volume>>,
    service: &MetadataClient,
    limit: Option<u8>,
) -> Result<Vec<Arc<Volume>>, MetadataError> {
    let overview = async { parse::<Overview>(service.forward(Call::get(routes::OVERVIEW)).await?).await };
    let overview = overview.await.map_err(|failure| MetadataError::unavailable(failure.why))?;
    let by_id: HashMap<i64, Actual> =
        overview.claims.into_iter().map(|actual| (actual.details.id.into(), actual)).collect();
    settled.retain(|volume| {
        let found = volume.status.as_ref().zip(volume.number().and_then(|id| by_id.get(&id)));
        !found.is_some_and(|(status, actual)| {
            (actual.details.unread || growth::is_current(volume, status, &actual.policy, limit))
                && is_current(
                    volume,
                    status,
                    actual,
                    service.free_bytes(status.strict_node(), &super::device_classes(volume)),
                )
        })
    });
    Ok(settled)
}

/// `free` is the raw free space of the disks that the volume may use, or `u64::MAX` if that is unknown.
fn is_current(volume: &Volume, status: &VolumeStatus, actual: &Actual, free: u64) -> bool {
    let Actual { details: Details { limit_bytes, used_bytes, unread, .. }, policy } = actual;
    if *unread {
        // The status keeps what it had.
        return true;
    }
    // Only the verdict counts. The free space in the warning changes with every write to any volume.
    let left = limit_bytes.saturating_sub(*used_bytes);
    let has_room = offloads(volume) || capacity_warning(left, status.redundancy.as_deref(), free).is_none();
    status.capacity_bytes == i64::try_from(*limit_bytes).ok()
        && status.used == Some(ByteSize(*used_bytes).to_string())
        && status.redundancy.as_deref() == Some(policy.grown_redundancy())
        && (free == u64::MAX || has_room == holds(&status.conditions, CAPACITY_OK))
        && options::is_current(volume, status, policy)
}

#[cfg(test)]
mod tests {
    use k8s_api::Volume;
    use serde_json::{Value, json};

    use super::{Actual, is_current, is_settled};

    const FREE: u64 = 1 << 40;

    fn volume() -> Value {
        let condition = |aspect: &str| json!({"type": aspect, "status": "True", "reason": "", "message": "", "lastTransitionTime": ""});
        json!({
            "metadata": {"name": "a", "generation": 2, "labels": {"holdfast.io/volume": "7"}},
            "spec": {"capacity": "1Gi"},
            "status": {
                "observedGeneration": 2, "phase": "Ready", "volumeID": 7, "capacityBytes": 1 << 30,
                "used": "1.0 MiB", "stored": "2.0 MiB", "redundancy": "replica:2", "compression": "none",
                "dedupe": false, "tier": "local", "encryption": "none", "block": false,
                "locality": "none", "spread": "wide", "deviceClass": "any", "coldDeviceClass": "none",
                "readCache": true,
                "conditions": [condition("Ready"), condition("CapacityOK")],
            },
        })
    }

    fn actual() -> Value {
        json!({
            "details": {"id": 7, "limit_bytes": 1 << 30, "used_bytes": 1 << 20},
            "policy": {
                "redundancy": "replica:2", "compression": "none", "encryption": "none", "dedupe": false,
                "tier": "local", "data_size": {"logical_bytes": 1 << 20, "stored_bytes": 2 << 20},
            },
        })
    }

    /// The document with one field replaced or added.
    fn with(mut document: Value, parent: &str, field: &str, value: Value) -> Value {
        document.pointer_mut(parent).expect("the parent")[field] = value;
        document
    }

    fn check(volume: Value, actual: Value, free: u64) -> bool {
        let volume: Volume = serde_json::from_value(volume).expect("a Volume");
        let actual: Actual = serde_json::from_value(actual).expect("a claim");
        is_current(&volume, volume.status.as_ref().expect("a status"), &actual, free)
    }

    #[test]
    fn only_a_volume_that_differs_from_its_status_is_refreshed() {
        assert!(check(volume(), actual(), FREE) && check(volume(), actual(), u64::MAX));
        assert!(!check(volume(), actual(), 1 << 20), "the disks have filled up");
        let unread = with(actual(), "/details", "unread", json!(true));
        assert!(check(volume(), with(unread, "/policy", "key_version", json!(2)), FREE));
        for (parent, field, value) in [
            ("/details", "used_bytes", json!(5 << 20)),
            ("/details", "limit_bytes", json!(1 << 29)),
            ("/policy", "redundancy", json!("replica:3")),
            ("/policy", "compression", json!("lz4")),
            ("/policy", "dedupe", json!(true)),
            ("/policy", "tier", json!("mirror")),
            ("/policy", "cold_redundancy", json!("ec:4+2")),
            ("/policy", "key_version", json!(2)),
            ("/policy", "wrapped_by", json!("volumes")),
            ("/policy", "rotation_blocker", json!({"code": "too-many-keys", "message": "no room"})),
            ("/policy/data_size", "stored_bytes", json!(0)),
        ] {
            assert!(!check(volume(), with(actual(), parent, field, value), FREE), "{field}");
        }
        for (field, value) in
            [("compression", json!("zstd")), ("dedupe", json!(true)), ("tier", json!("tier"))]
        {
            assert!(!check(with(volume(), "/spec", field, value), actual(), FREE), "spec.{field}");
        }
    }

    #[test]
    fn the_spec_does_not_take_back_a_node_that_the_leader_has_chosen() {
        let check = |locality: &str, wanted: &str| {
            let actual = with(actual(), "/policy", "options", json!({"locality": locality, "node": "b"}));
            let volume =
                with(with(volume(), "/status", "locality", json!(locality)), "/status", "node", json!("b"));
            check(with(volume, "/spec", "node", json!(wanted)), actual, FREE)
        };
        assert!(check("preferred", "a") && check("none", "none") && !check("none", "a"));
    }

    #[test]
    fn a_volume_with_unfinished_work_is_not_settled() {
        let check = |volume: Value| is_settled(&serde_json::from_value(volume).expect("a Volume"));
        assert!(check(volume()));
        let rollback = json!({"to": "a", "phase": "Running", "savedAs": "b", "startTime": ""});
        for (parent, field, value) in [
            ("", "status", Value::Null),
            ("/metadata", "generation", json!(3)),
            ("/metadata", "labels", json!({})),
            ("/spec", "erase", json!(true)),
            ("/spec", "trashRetention", json!("7d")),
            ("/status", "targetRedundancy", json!("replica:3")),
            ("/status", "redundancy", Value::Null),
            ("/status", "rollback", rollback),
            ("/status/conditions/0", "status", json!("False")),
            ("/status/conditions/1", "type", json!("Bound")),
        ] {
            assert!(!check(with(volume(), parent, field, value)), "{parent}/{field}");
        }
    }
}
