//! Server-side apply, owner references, and status conditions.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use k8s_api::{Condition, set_condition};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions, ValidationDirective};
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::{Operator, field_managers};

/// The field manager of server-side apply: it owns the fields that the operator sets.
pub const MANAGER: &str = "holdfast-operator";

/// The timeout that [`with_timeout`] applies.
const SHORT_TIMEOUT: Duration = Duration::from_secs(4);

/// A failed request to the API server.
#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} {kind} {name}: {}", reason(.cause))]
pub struct ApiError {
    verb: &'static str,
    kind: String,
    name: String,
    cause: Box<kube::Error>,
}

impl ApiError {
    /// A failed request for one object, or for a list of them.
    pub fn new<K: Resource<DynamicType = ()>>(
        verb: &'static str,
        name: &str,
        cause: kube::Error,
    ) -> ApiError {
        ApiError { verb, kind: K::kind(&()).into_owned(), name: name.to_owned(), cause: Box::new(cause) }
    }

    /// Whether the object does not exist (404).
    pub fn is_missing(&self) -> bool {
        matches!(&*self.cause, kube::Error::Api(status) if status.code == 404)
    }

    /// Whether the API server could not parse a quantity. Only its message says so.
    pub fn is_about_quantity(&self) -> bool {
        reason(&self.cause).contains("quantit")
    }

    /// Whether the API server rejected the request itself, so that retrying it unchanged cannot succeed.
    pub fn is_refusal(&self) -> bool {
        // An invalid quantity is answered with 500, Internal Server Error.
        let is_refusal = |code, message: &str| {
            matches!(code, 400 | 403 | 422)
                || code == 500 && message.starts_with("failed to convert new object")
        };
        matches!(&*self.cause, kube::Error::Api(status) if is_refusal(status.code, &status.message))
    }
}

/// A one-line description of a failure. `kube::Error` prints the server's message twice, along with the whole `Status`.
pub fn reason(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        // Only the causes say why a connection has failed.
        kube::Error::Service(first) => std::iter::successors(first.source(), |&cause| cause.source())
            .fold(error.to_string(), |text, cause| format!("{text}: {cause}")),
        other => other.to_string(),
    }
}

/// Applies a short timeout. A connection to an API server on a failed node can hang for minutes.
pub async fn with_timeout<T>(request: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
    let timed_out = || kube::Error::Service(format!("timed out after {} s", SHORT_TIMEOUT.as_secs()).into());
    tokio::time::timeout(SHORT_TIMEOUT, request).await.unwrap_or_else(|_| Err(timed_out()))
}

/// Creates or updates an object with server-side apply, taking over fields from other managers. Unknown fields are an error.
pub async fn apply<K>(api: &Api<K>, object: &K) -> Result<K, ApiError>
where
    K: Resource<DynamicType = ()> + Clone + Serialize + DeserializeOwned + Debug,
{
    let name = object.name_any();
    let params = PatchParams {
        field_validation: Some(ValidationDirective::Strict),
        ..PatchParams::apply(MANAGER).force()
    };
    let applied = api.patch(&name, &params, &Patch::Apply(object)).await;
    applied.map_err(|cause| ApiError::new::<K>("apply", &name, cause))
}

/// A kind of object that the operator keeps in its own namespace.
pub trait Object:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Serialize + DeserializeOwned + Debug
{
}

impl<K> Object for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Serialize
        + DeserializeOwned
        + Debug
{
}

/// Applies an object that Kubernetes deletes together with `owner`.
pub async fn apply_owned<K: Object>(
    operator: &Operator,
    owner: &impl Object,
    object: K,
) -> Result<K, ApiError> {
    apply(&operator.api(), &owned_by(owner, object)).await
}

/// Merges fields into the spec of a resource, on behalf of `kubectl holdfast`.
pub async fn patch_spec<K: Object>(
    operator: &Operator,
    name: &str,
    spec: serde_json::Value,
) -> Result<(), ApiError> {
    let edited = field_managers::edit(&operator.api::<K>(), name, json!({"spec": spec})).await;
    edited.map(drop).map_err(|why| ApiError::new::<K>("edit", name, why))
}

/// Merges fields into the spec of this very resource. Fails if another one has its name by now.
pub async fn patch_observed<K: Object>(
    operator: &Operator,
    resource: &K,
    spec: serde_json::Value,
) -> Result<(), ApiError> {
    let (name, patch) = (resource.name_any(), json!({"metadata": {"uid": resource.uid()}, "spec": spec}));
    let patched = operator.api::<K>().patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.map(drop).map_err(|why| ApiError::new::<K>("edit", &name, why))
}

/// Reads an object, if it exists.
pub async fn get<K>(api: &Api<K>, name: &str) -> Result<Option<K>, ApiError>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    api.get_opt(name).await.map_err(|cause| ApiError::new::<K>("get", name, cause))
}

/// Deletes an object. Succeeds if the object does not exist.
pub async fn delete<K>(api: &Api<K>, name: &str) -> Result<(), ApiError>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    match api
        .delete(name, &DeleteParams::background())
        .await
        .map_err(|why| ApiError::new::<K>("delete", name, why))
    {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}

/// Deletes this very object. Succeeds if it is gone, or if another one has its name by now.
pub async fn delete_observed<K: Object>(api: &Api<K>, object: &K) -> Result<(), ApiError> {
    let (name, same) = (object.name_any(), Preconditions { uid: object.uid(), resource_version: None });
    match api.delete(&name, &DeleteParams::background().preconditions(same)).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        deleted => deleted.map(drop).map_err(|why| ApiError::new::<K>("delete", &name, why)),
    }
}

/// Sets an owner reference: Kubernetes garbage-collects the object with its owner.
pub fn owned_by<K: Resource>(owner: &impl Resource<DynamicType = ()>, mut object: K) -> K {
    object.meta_mut().owner_references = owner.controller_owner_ref(&()).map(|owner| vec![owner]);
    object
}

/// Builds a map of labels, annotations or ConfigMap data.
pub fn string_map<const N: usize>(entries: [(&str, &str); N]) -> BTreeMap<String, String> {
    entries.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Builds a map of resource quantities.
pub fn quantities<const N: usize>(entries: [(&str, &str); N]) -> BTreeMap<String, Quantity> {
    entries.map(|(name, value)| (name.to_owned(), Quantity(value.to_owned()))).into()
}

/// Applies the status subresource, unless it is unchanged.
pub async fn set_status<K>(api: &Api<K>, resource: &K, status: &impl Serialize) -> Result<(), ApiError>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Serialize,
{
    let (status, name) = (json!(status), resource.name_any());
    if json!(resource).get("status") == Some(&status) {
        return Ok(());
    }
    let document = json!({"apiVersion": K::api_version(&()), "kind": K::kind(&()), "status": status});
    let params = PatchParams::apply(MANAGER).force();
    let patched = api.patch_status(&name, &params, &Patch::Apply(document)).await;
    patched.map(drop).map_err(|cause| ApiError::new::<K>("set the status of", &name, cause))
}

/// Sets the condition `Ready`: whether the resource can be used.
pub fn set_ready(conditions: &mut Vec<Condition>, is_ready: bool, reason: String, message: String) {
    set(conditions, "Ready", is_ready, reason, message);
}

/// Sets the condition of the type `aspect`.
pub fn set(conditions: &mut Vec<Condition>, aspect: &str, is_so: bool, reason: String, message: String) {
    let now = json!(Time(Timestamp::now()));
    let condition = Condition {
        r#type: aspect.to_owned(),
        status: if is_so { "True" } else { "False" }.to_owned(),
        reason,
        message,
        last_transition_time: now.as_str().unwrap_or_default().to_owned(),
    };
    set_condition(conditions, condition);
}

/// Formats seconds since 1970 as RFC 3339.
pub fn timestamp(seconds: u64) -> Option<String> {
    Some(Timestamp::from_second(seconds.try_into().ok()?).ok()?.to_string())
}

/// Whether the condition of the type `aspect` is true.
pub fn holds(conditions: &[Condition], aspect: &str) -> bool {
    conditions.iter().any(|one| one.r#type == aspect && one.status == "True")
}
