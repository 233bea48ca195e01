//! Caches against a mock API server.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::{Cache, Trim, barrier, list::PAGE};
use crate::DRIVER;
use crate::mock_api::{MockApi, until};

fn node(name: &str) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": "1"}})
}

async fn names<K: Trim>(cache: &Cache<K>) -> Vec<String> {
    cache.all().await.expect("objects").iter().map(|one| one.name_any()).collect()
}

/// Runs `checks` while the cache is kept.
async fn kept<K: Trim>(cache: &Cache<K>, checks: impl Future<Output = ()>) {
    tokio::select! {
        () = cache.keep() => unreachable!(),
        () = checks => {}
    }
}

#[tokio::test]
async fn a_cache_answers_only_while_its_watch_works() {
    let (api, operator) = MockApi::start().await;
    let cache = &operator.caches.nodes;
    api.list("nodes", json!([node("b")]));
    assert_eq!(names(cache).await, ["b"], "before the first list");
    kept(cache, async {
        until(|| cache.cached().is_some()).await;
        api.fail("GET nodes");
        api.event("nodes", "ADDED", node("a"));
        until(|| cache.cached().is_some_and(|all| all.len() == 2)).await;
        assert_eq!(names(cache).await, ["a", "b"]);

        api.fail("WATCH nodes");
        until(|| cache.cached().is_none()).await;
        cache.all().await.expect_err("the cache is cut off, and so is the list");
        api.list("nodes", json!([node("c")]));
        assert_eq!(names(cache).await, ["c"], "without the permission to watch");

        let removals = cache.removals();
        api.reply("WATCH nodes", Value::Null);
        until(|| cache.cached().is_some()).await;
        assert_eq!(names(cache).await, ["c"]);
        assert_ne!(cache.removals(), removals);
    })
    .await;
    assert!(cache.cached().is_none(), "nothing keeps it any more");
}

#[tokio::test]
async fn lists_are_paged_and_other_drivers_are_left_out() {
    let (api, operator) = MockApi::start().await;
    let cache = &operator.caches.persistent_volumes;
    let volume = |number: u32| {
        let driver = if number.is_multiple_of(2) { DRIVER } else { "other" };
        json!({"metadata": {"name": format!("{number:03}")}, "spec": {"csi": {"driver": driver, "volumeHandle": "h"}}})
    };
    api.list("persistentvolumes", (0..PAGE + 2).map(volume).collect());
    let expected: Vec<String> = (0..PAGE + 2).step_by(2).map(|number| format!("{number:03}")).collect();
    assert_eq!((names(cache).await, api.reads().len()), (expected.clone(), 2));
    kept(cache, async {
        until(|| cache.cached().is_some()).await;
        assert_eq!((names(cache).await, api.reads().len()), (expected, 2));
    })
    .await;
}

fn replica_pv(token: &Value) -> Value {
    json!({"metadata": {
        "name": "replica", "resourceVersion": "1",
        "labels": {"holdfast.io/cluster": "c"}, "annotations": {(barrier::ANNOTATION): token},
    }})
}

fn claim_pv(name: &str) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": "1"}, "spec": {"csi": {"driver": DRIVER, "volumeHandle": "h"}}})
}

#[tokio::test]
async fn a_barrier_waits_for_a_lagging_watch_and_lists_nothing() {
    let (api, operator) = MockApi::start().await;
    let cache = &operator.caches.persistent_volumes;
    api.list("persistentvolumes", json!([claim_pv("a"), replica_pv(&json!("old"))]));
    let deliver = async {
        let patch = loop {
            match api.changes().pop() {
                Some(change) => break change,
                None => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        };
        assert_eq!(patch.what, "PATCH persistentvolumes/replica");
        // Other processes write barriers before and after this one.
        api.event("persistentvolumes", "MODIFIED", replica_pv(&json!("earlier")));
        api.event("persistentvolumes", "ADDED", claim_pv("b"));
        until(|| cache.cached().is_some_and(|all| all.len() == 3)).await;
        api.event("persistentvolumes", "ADDED", claim_pv("c"));
        let token = &patch.body["metadata"]["annotations"][barrier::ANNOTATION];
        api.event("persistentvolumes", "MODIFIED", replica_pv(token));
        api.event("persistentvolumes", "MODIFIED", replica_pv(&json!("later")));
        std::future::pending::<()>().await;
    };
    kept(cache, async {
        until(|| cache.cached().is_some()).await;
        api.reads();
        let all = tokio::select! {
            all = cache.current_within(Duration::from_secs(120)) => all.expect("objects"),
            () = deliver => unreachable!(),
        };
        assert_eq!(all.len(), 4);
        assert!(api.reads().is_empty());
    })
    .await;
}

#[tokio::test]
async fn without_its_barrier_the_cache_is_not_trusted() {
    let (api, operator) = MockApi::start().await;
    let (cache, replica) = (&operator.caches.persistent_volumes, replica_pv(&json!("old")));
    api.list("persistentvolumes", json!([replica]));
    kept(cache, async {
        until(|| cache.cached().is_some()).await;
        api.list("persistentvolumes", json!([claim_pv("unseen"), replica]));
        let stalled = cache.current_within(Duration::from_millis(100)).await;
        assert_eq!(stalled.expect("a list").len(), 2);
        api.fail("PATCH persistentvolumes/replica");
        assert_eq!(cache.current().await.expect("a list").len(), 2);
        api.fail("GET persistentvolumes");
        cache.current().await.expect_err("only the stale cache is left");
    })
    .await;
}

#[test]
fn trimming_keeps_what_decisions_depend_on() {
    fn trimmed<K: Trim + serde::Serialize>(mut kept: Value, dropped: &[(&str, &str, Value)]) {
        let expected: K = serde_json::from_value(kept.clone()).expect("an object");
        for (parent, field, value) in dropped {
            kept.pointer_mut(parent).expect("the parent")[*field] = value.clone();
        }
        let mut object: K = serde_json::from_value(kept).expect("an object");
        assert_ne!(json!(object), json!(expected));
        object.trim();
        assert_eq!(json!(object), json!(expected));
    }
    let time = "2026-01-01T00:00:00Z";
    let metadata = json!({
        "name": "a", "uid": "u", "resourceVersion": "1", "creationTimestamp": time, "deletionTimestamp": time,
        "labels": {"any": "label"}, "annotations": {"holdfast.io/allow-drain": "true"},
    });
    let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": time});
    trimmed::<Node>(
        json!({
            "metadata": metadata,
            "spec": {"unschedulable": true, "taints": [{"key": "k", "effect": "NoSchedule"}]},
            "status": {"conditions": [ready]},
        }),
        &[
            ("/metadata", "managedFields", json!([{"manager": "kubelet"}])),
            ("/metadata/annotations", "other", json!("large")),
            ("/status", "images", json!([{"names": ["large"]}])),
            ("/status", "conditions", json!([{"type": "DiskPressure", "status": "False"}, ready])),
        ],
    );
    trimmed::<PersistentVolume>(
        json!({
            "metadata": metadata,
            "spec": {
                "accessModes": ["ReadWriteMany"],
                "capacity": {"storage": "1Gi"}, "claimRef": {"namespace": "n", "name": "c", "uid": "u"},
                "csi": {"driver": DRIVER, "volumeHandle": "h"}, "hostPath": {"path": "/p"},
                "mountOptions": ["ro"], "nodeAffinity": {"required": {"nodeSelectorTerms": []}},
            },
            "status": {"phase": "Bound"},
        }),
        &[("/spec/csi", "volumeAttributes", json!({"k": "v"})), ("/spec", "volumeMode", json!("Block"))],
    );
}
