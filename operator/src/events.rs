//! Kubernetes events, as `kubectl describe` shows them.

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client, Resource, ResourceExt};

use crate::api::{MANAGER, with_timeout};

/// A reference to a pod.
pub fn of_pod(pod: &Pod) -> ObjectReference {
    pod.object_ref(&())
}

/// A reference to the owner of a pod.
pub fn of_owner(owner: &OwnerReference, pod: &Pod) -> ObjectReference {
    ObjectReference {
        api_version: Some(owner.api_version.clone()),
        kind: Some(owner.kind.clone()),
        name: Some(owner.name.clone()),
        namespace: pod.namespace(),
        uid: Some(owner.uid.clone()),
        ..ObjectReference::default()
    }
}

/// Completes the `claimRef` of a PersistentVolume. One that a user has written may lack the kind, by which `kubectl describe` selects
/// events.
pub fn of_claim(claim: &ObjectReference) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        ..claim.clone()
    }
}

/// A reference to a node. `kubectl describe node` finds events whose UID is the node's name.
pub fn of_node(name: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Node".to_owned()),
        name: Some(name.to_owned()),
        uid: Some(name.to_owned()),
        ..ObjectReference::default()
    }
}

/// Creates a Warning event.
pub async fn warn(client: &Client, object: ObjectReference, reason: &str, message: String) {
    create(client, object, "Warning", reason, message).await;
}

/// Creates a Normal event.
pub async fn inform(client: &Client, object: ObjectReference, reason: &str, message: String) {
    create(client, object, "Normal", reason, message).await;
}

/// Creates an event. A failure is only logged, because the event is informational.
async fn create(client: &Client, object: ObjectReference, severity: &str, reason: &str, message: String) {
    // Events for cluster-scoped objects go in the default namespace.
    let namespace = object.namespace.clone().unwrap_or_else(|| "default".to_owned());
    let now = Timestamp::now();
    let name = format!("{}.{:x}", object.name.as_deref().unwrap_or_default(), now.as_nanosecond());
    let event = Event {
        metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
        involved_object: object,
        reason: Some(reason.to_owned()),
        message: Some(message),
        type_: Some(severity.to_owned()),
        first_timestamp: Some(Time(now)),
        last_timestamp: Some(Time(now)),
        count: Some(1),
        source: Some(EventSource { component: Some(MANAGER.to_owned()), host: None }),
        ..Event::default()
    };
    let api: Api<Event> = Api::namespaced(client.clone(), &namespace);
    if let Err(error) = with_timeout(api.create(&PostParams::default(), &event)).await {
        tracing::debug!(%error, reason, "cannot create an event");
    }
}
