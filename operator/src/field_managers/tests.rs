use k8s_api::Cluster;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use serde_json::{Value, from_value, json};

use super::{MANAGER, of_metadata, overruled, release, without};
use crate::mock_api::MockApi;

/// The entry of a manager of these fields of `spec.scrub`.
fn entry(manager: &str, operation: &str, names: &[&str]) -> ManagedFieldsEntry {
    let fields: Value = names.iter().map(|name| (format!("f:{name}"), json!({}))).collect();
    let entry =
        json!({"manager": manager, "operation": operation, "fieldsV1": {"f:spec": {"f:scrub": fields}}});
    from_value(entry).expect("an entry")
}

fn helm(names: &[&str]) -> ManagedFieldsEntry {
    entry("helm", "Apply", names)
}

fn ours(names: &[&str]) -> ManagedFieldsEntry {
    entry(MANAGER, "Update", names)
}

#[test]
fn changed_fields_return_to_their_managers_or_get_none() {
    let status =
        |names| ManagedFieldsEntry { subresource: Some("status".into()), ..entry(MANAGER, "Apply", names) };
    for (earlier, current, wanted, tool) in [
        (vec![helm(&["window"])], vec![helm(&["window"]), ours(&["paused"])], vec![helm(&["window"])], None),
        (
            vec![helm(&["window", "paused"])],
            vec![helm(&["window"]), ours(&["paused"])],
            vec![helm(&["window", "paused"])],
            Some("Helm"),
        ),
        (vec![helm(&["paused"])], vec![ours(&["paused"])], vec![helm(&["paused"])], Some("Helm")),
        // An older release has kept a field, and a controller has written the status meanwhile.
        (
            vec![ours(&["window"]), status(&["a"])],
            vec![ours(&["window", "paused"]), status(&["b"])],
            vec![status(&["b"])],
            None,
        ),
    ] {
        assert_eq!(without(MANAGER, &current, &earlier), wanted);
        assert_eq!(without(MANAGER, &wanted, &earlier), wanted);
        assert_eq!(overruled(&earlier, &current), tool);
    }
}

#[test]
fn a_new_object_keeps_one_entry_without_its_fields() {
    let wanted = without(MANAGER, &[ours(&["paused"])], &[]);
    assert!(wanted.len() == 1 && json!(wanted[0])["fieldsV1"].get("f:spec").is_none());
    assert_eq!(without(MANAGER, &wanted, &[]), wanted);
}

#[test]
fn a_successor_inherits_only_the_applied_metadata() {
    let labels = json!({"f:labels": {"f:app": {}}});
    let entries: Vec<ManagedFieldsEntry> = from_value(json!([
        {"manager": "helm", "operation": "Apply", "fieldsV1": {"f:metadata": labels, "f:spec": {"f:volumeName": {}}}},
        {"manager": "kube-controller-manager", "operation": "Update", "fieldsV1": {"f:metadata": labels}},
        helm(&["paused"]),
    ]))
    .expect("entries");
    let wanted = json!([{"manager": "helm", "operation": "Apply", "fieldsV1": {"f:metadata": labels}}]);
    assert_eq!(json!(of_metadata(&entries)), wanted);
}

#[tokio::test]
async fn only_the_version_that_was_read_is_rewritten() {
    let (api, operator) = MockApi::start().await;
    for (current, requests) in [(vec![helm(&["window"]), ours(&["paused"])], 1), (vec![helm(&["window"])], 0)]
    {
        api.reply(
            "PATCH clusters/hf",
            json!({"metadata": {"resourceVersion": "7", "managedFields": current}}),
        );
        release(&operator.api::<Cluster>(), "hf", &[]).await;
        let bodies: Vec<Value> = api.changes().into_iter().map(|change| change.body).collect();
        let wanted = json!({"metadata": {"resourceVersion": "7", "managedFields": [helm(&["window"])]}});
        assert_eq!(bodies, vec![wanted; requests]);
    }
}
