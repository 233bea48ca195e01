//! Refuses an empty volume for a claim that was created with a data source.
//!
//! The API server silently drops a `dataSource` that is neither a claim nor a VolumeSnapshot, and a `dataSourceRef` with a namespace.
//! It records who set which field before that, so `metadata.managedFields` still shows that the claim asked for data.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use volume_api::{ErrorCode, Refusal};

/// The annotation that accepts an empty volume. `dataSource: {}` leaves the same record as a source that was dropped.
const START_EMPTY: &str = "holdfast.io/start-empty";

/// The label of the claims that Velero restores. It removes their source but not its record, and fills the volume itself.
const VELERO_RESTORE: &str = "velero.io/restore-name";

/// Checks a claim that is about to get an empty volume.
pub(super) fn check(claim: &PersistentVolumeClaim) -> Result<(), Refusal> {
    let Some(advice) = correction(claim) else { return Ok(()) };
    let why = format!(
        "the claim would be empty, because Kubernetes has dropped its data source; create it again {advice}, or annotate it \
         with {START_EMPTY}=true for an empty volume"
    );
    Err(Refusal::new(ErrorCode::Invalid, why))
}

/// How to write the claim so that it keeps its source, if it has lost one.
fn correction(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    if claim.annotations().get(START_EMPTY).is_some_and(|value| value == "true")
        || claim.labels().contains_key(VELERO_RESTORE)
    {
        return None;
    }
    let was_set = |field: &str| {
        let mut records = claim.managed_fields().iter().filter_map(|entry| entry.fields_v1.as_ref());
        records.any(|fields| fields.0.pointer(field).is_some())
    };
    if was_set("/f:spec/f:dataSourceRef/f:name") {
        Some("with a dataSourceRef that has no namespace")
    } else {
        was_set("/f:spec/f:dataSource").then_some("with dataSourceRef in place of dataSource")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use volume_api::ErrorCode;

    use super::check;

    /// The records are those of Kubernetes 1.34.
    #[test]
    fn a_claim_whose_source_was_dropped_gets_no_empty_volume() {
        let source = || json!({"f:dataSource": {}});
        let elsewhere =
            json!({"f:dataSourceRef": {"f:apiGroup": {}, "f:kind": {}, "f:name": {}, "f:namespace": {}}});
        for (fields, mut metadata, refusal) in [
            (source(), json!({}), Some(ErrorCode::Invalid)),
            (elsewhere, json!({}), Some(ErrorCode::Invalid)),
            (json!({"f:accessModes": {}, "f:dataSourceRef": {}}), json!({}), None),
            (source(), json!({"annotations": {"holdfast.io/start-empty": "true"}}), None),
            (source(), json!({"labels": {"velero.io/restore-name": "r"}}), None),
        ] {
            metadata["managedFields"] =
                json!([{"fieldsV1": {"f:metadata": {}}}, {"fieldsV1": {"f:spec": fields}}]);
            let claim = serde_json::from_value(json!({"metadata": metadata, "spec": {}})).expect("a claim");
            let checked = check(&claim);
            assert_eq!(checked.err().map(|refusal| refusal.kind), refusal, "{metadata}");
        }
    }
}
