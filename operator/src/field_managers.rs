//! Changes objects on behalf of a user without becoming the manager of their fields.
//!
//! The API server gives each changed field to whoever changed it, and then refuses a server-side apply of another value, as Helm 4
//! sends. No single request avoids that, so a second one rewrites `metadata.managedFields`. The fields return to their earlier
//! managers. Those that had none get none, and anybody may apply them.

use std::fmt::Debug;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{FieldsV1, ManagedFieldsEntry};
use kube::api::{ObjectMeta, Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::{self, ApiError, reason};
use crate::events;

/// The field manager of the requests of commands and of the console.
pub const MANAGER: &str = "kubectl-holdfast";

/// How often the managers are rewritten again while controllers keep changing the object.
const RETRIES: usize = 10;

/// A kind of object, with or without a namespace.
pub trait Kind: Resource<DynamicType = ()> + Clone + Serialize + DeserializeOwned + Debug {}

impl<K> Kind for K where K: Resource<DynamicType = ()> + Clone + Serialize + DeserializeOwned + Debug {}

/// The parameters of a patch by [`MANAGER`].
pub fn patch_params() -> PatchParams {
    PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() }
}

/// Sends a merge patch. If that changes what a deployment tool has set, it logs a warning and records it as an event.
pub async fn edit<K: Kind>(api: &Api<K>, name: &str, patch: Value) -> kube::Result<K> {
    let earlier = managers(api, name).await;
    let edited = api.patch(name, &patch_params(), &Patch::Merge(patch)).await?;
    release(api, name, &earlier).await;
    if let Some(tool) = overruled(&earlier, edited.managed_fields()) {
        let message = format!(
            "{tool} has set another value in {} {name}, and will apply it again; make the same change in its values or manifests",
            K::kind(&())
        );
        tracing::warn!("{message}");
        events::warn(&api.clone().into_client(), edited.object_ref(&()), "ManagedElsewhere", message).await;
    }
    Ok(edited)
}

/// Creates or updates an object like [`api::apply`], but keeps none of its fields.
pub async fn apply<K: Kind>(api: &Api<K>, object: &K) -> Result<(), ApiError> {
    let name = object.name_any();
    let earlier = managers(api, &name).await;
    api::apply(api, object).await?;
    release_as(api::MANAGER, api, &name, &earlier).await;
    Ok(())
}

/// Gives up all fields of [`MANAGER`], also those of earlier commands, and lets the managers in `earlier` have theirs again.
///
/// A failure is only logged, because the change itself has succeeded.
pub async fn release<K: Kind>(api: &Api<K>, name: &str, earlier: &[ManagedFieldsEntry]) {
    release_as(MANAGER, api, name, earlier).await;
}

async fn release_as<K: Kind>(own: &str, api: &Api<K>, name: &str, earlier: &[ManagedFieldsEntry]) {
    let mut rewritten = rewrite(own, api, name, earlier).await;
    for _ in 0..RETRIES {
        if !matches!(&rewritten, Err(kube::Error::Api(status)) if status.code == 409) {
            break;
        }
        rewritten = rewrite(own, api, name, earlier).await;
    }
    if let Err(error) = rewritten {
        let (kind, why) = (K::kind(&()), reason(&error));
        tracing::warn!(
            "cannot give up the fields of {kind} {name}: {why}; if Helm reports a conflict with {own}, use --force-conflicts once"
        );
    }
}

async fn rewrite<K: Kind>(
    own: &str,
    api: &Api<K>,
    name: &str,
    earlier: &[ManagedFieldsEntry],
) -> kube::Result<()> {
    let ObjectMeta { managed_fields, resource_version, .. } = metadata(api, name).await?;
    let current = managed_fields.unwrap_or_default();
    let wanted = without(own, &current, earlier);
    if wanted != current {
        let patch = json!({"metadata": {"resourceVersion": resource_version, "managedFields": wanted}});
        api.patch_metadata(name, &patch_params(), &Patch::Merge(patch)).await?;
    }
    Ok(())
}

/// The managers of an object. If it cannot be read, the request that follows reports why.
async fn managers<K: Kind>(api: &Api<K>, name: &str) -> Vec<ManagedFieldsEntry> {
    metadata(api, name).await.ok().and_then(|metadata| metadata.managed_fields).unwrap_or_default()
}

/// Reads with a dry run of an empty patch, so that the permission to patch is enough.
async fn metadata<K: Kind>(api: &Api<K>, name: &str) -> kube::Result<ObjectMeta> {
    Ok(api.patch_metadata(name, &patch_params().dry_run(), &Patch::Merge(json!({}))).await?.metadata)
}

/// The entries that let the appliers of an object manage the labels and annotations of its successor.
///
/// They get no part of its spec, which differs and may be immutable: an applier removes each field that it manages and omits.
pub fn of_metadata(entries: &[ManagedFieldsEntry]) -> Vec<ManagedFieldsEntry> {
    let appliers = entries.iter().filter(|entry| entry.operation.as_deref() == Some("Apply"));
    let reduce = |entry: &ManagedFieldsEntry| {
        let fields = json!({"f:metadata": entry.fields_v1.as_ref()?.0.get("f:metadata")?});
        Some(ManagedFieldsEntry { fields_v1: Some(FieldsV1(fields)), time: None, ..entry.clone() })
    };
    appliers.filter_map(reduce).collect()
}

fn is_of_status(entry: &ManagedFieldsEntry) -> bool {
    entry.subresource.as_ref().is_some_and(|name| !name.is_empty())
}

fn is_same_manager(one: &ManagedFieldsEntry, other: &ManagedFieldsEntry) -> bool {
    (&one.manager, &one.operation, &one.subresource) == (&other.manager, &other.operation, &other.subresource)
}

/// The `current` entries without those of the manager `own`, and with the fields that the others had `earlier`.
fn without(
    own: &str,
    current: &[ManagedFieldsEntry],
    earlier: &[ManagedFieldsEntry],
) -> Vec<ManagedFieldsEntry> {
    let is_own = |entry: &ManagedFieldsEntry| entry.manager.as_deref() == Some(own) && !is_of_status(entry);
    let (ours, mut wanted): (Vec<_>, Vec<_>) = current.iter().cloned().partition(is_own);
    for old in earlier.iter().filter(|entry| !is_own(entry) && !is_of_status(entry)) {
        match wanted.iter_mut().find(|entry| is_same_manager(entry, old)) {
            Some(entry) => {
                if let Some((fields, more)) = entry.fields_v1.as_mut().zip(old.fields_v1.as_ref()) {
                    unite(&mut fields.0, &more.0);
                }
            }
            None => wanted.push(old.clone()),
        }
    }
    // Without any entry, the API server would give all fields to the manager `before-first-apply`. So claim one that does not exist.
    if wanted.is_empty() {
        let nothing = FieldsV1(json!({"f:metadata": {"f:annotations": {"f:holdfast.io/placeholder": {}}}}));
        wanted.extend(
            ours.into_iter().next().map(|one| ManagedFieldsEntry { fields_v1: Some(nothing), ..one }),
        );
    }
    wanted
}

/// Adds a set of fields to another. Both are trees of JSON objects.
fn unite(fields: &mut Value, more: &Value) {
    let Some(fields) = fields.as_object_mut() else { return };
    for (name, below) in more.as_object().into_iter().flatten() {
        unite(fields.entry(name.as_str()).or_insert_with(|| json!({})), below);
    }
}

/// The deployment tool that has lost a field between two lists of managers.
fn overruled(earlier: &[ManagedFieldsEntry], later: &[ManagedFieldsEntry]) -> Option<&'static str> {
    let is_intact = |old: &ManagedFieldsEntry| {
        later.iter().any(|entry| is_same_manager(entry, old) && entry.fields_v1 == old.fields_v1)
    };
    earlier.iter().filter(|old| !is_intact(old)).find_map(|old| match old.manager.as_deref()? {
        "helm" => Some("Helm"),
        "helm-controller" | "kustomize-controller" => Some("Flux"),
        "argocd-controller" | "argocd-application-controller" => Some("Argo CD"),
        _ => None,
    })
}

#[cfg(test)]
mod tests;
