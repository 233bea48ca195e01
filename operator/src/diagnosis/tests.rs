//! The gathering of facts from a mock API server.

use serde_json::json;

use super::gather;
use crate::DRIVER;
use crate::mock_api::MockApi;

#[tokio::test]
async fn only_current_problems_of_our_claims_are_gathered() {
    let (api, operator) = MockApi::start().await;
    let named = |name: &str| json!({"namespace": "apps", "name": name, "uid": name, "creationTimestamp": "2020-01-01T00:00:00Z"});
    let volume = |name: &str, driver: &str| json!({"metadata": {"name": name}, "spec": {"csi": {"driver": driver, "volumeHandle": "h"}, "claimRef": named("data")}});
    let mut keyed = volume("keyed", DRIVER);
    keyed["spec"]["csi"]["nodeStageSecretRef"] = json!({"name": "keys"});
    keyed["spec"]["claimRef"] = named("keyed");
    api.list("persistentvolumes", json!([volume("ours", DRIVER), volume("theirs", "other"), keyed]));
    let (mut events, mut pods) = (Vec::new(), Vec::new());
    for (pod, phase, message) in [
        ("waiting", "Pending", "volume \"ours\" : no engine"),
        ("recovered", "Running", "volume \"ours\" : no engine"),
        ("lost", "Running", "volume \"ours\" : this pod's mount of the volume is lost"),
        ("tagged", "Running", "volume \"ours\" : any words [holdfast:mount-lost]"),
        ("ended", "Failed", "volume \"ours\" : this pod's mount of the volume is lost"),
        ("foreign", "Pending", "volume \"theirs\" : no engine"),
        ("not-by-kubelet", "Pending", "volume \"ours\" : no engine"),
        ("without-the-claim", "Running", "volume \"ours\" : this pod's mount of the volume is lost"),
    ] {
        let source = json!({"component": if pod == "not-by-kubelet" { "tenant" } else { "kubelet" }});
        let claim = json!({"claimName": if pod == "without-the-claim" { "other" } else { "data" }});
        let spec = json!({"nodeName": "n", "containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": claim}]});
        events.push(
            json!({"metadata": {}, "involvedObject": named(pod), "message": message, "source": source}),
        );
        pods.push(json!({"metadata": named(pod), "spec": spec, "status": {"phase": phase}}));
    }
    api.list("events", json!(events));
    api.list("namespaces/apps/pods", json!(pods));
    let claims = [("asked", Some(DRIVER)), ("other", Some("other")), ("unused", None)].map(|(name, provisioner)| {
        let mut metadata = named(name);
        metadata["annotations"] = json!(provisioner.map(|name| json!({"volume.kubernetes.io/storage-provisioner": name})));
        json!({"metadata": metadata, "spec": {"storageClassName": "holdfast"}, "status": {"phase": "Pending"}})
    });
    api.list("persistentvolumeclaims", json!(claims));
    api.fail("GET pods");

    let facts = gather(&operator.client, "storage").await;
    let mounts: Vec<_> =
        facts.failed_mounts.iter().map(|one| (&*one.pod, &*one.claim, one.is_lost)).collect();
    assert_eq!(
        mounts,
        [("lost", "apps/data", true), ("tagged", "apps/data", true), ("waiting", "apps/data", false)]
    );
    assert_eq!(Vec::from_iter(&facts.claims_with_secret), ["apps/keyed"]);
    assert_eq!(facts.pending_claims.iter().map(|claim| &claim.name).collect::<Vec<_>>(), ["asked"]);
    assert_eq!((facts.pods, facts.errors[0].as_str()), (None, "cannot list pods: InternalError"));
}
