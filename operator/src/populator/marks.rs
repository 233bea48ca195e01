//! The annotations that prove that no pod has used a populated volume. Without that proof, it is never erased.
//!
//! A missing status or PersistentVolume proves nothing: Velero and `kubectl apply` create resources again, in any order.

use k8s_api::Volume;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::api::ApiError;

/// The UID that the resource had while its claim still waited. A copy of the resource has another.
const AWAITED: &str = "holdfast.io/awaited-as";

/// It is set before the PersistentVolume is created.
const HANDED_OVER: &str = "holdfast.io/handed-over";

fn is_awaited(volume: &Volume) -> bool {
    volume.metadata.uid.is_some() && volume.annotations().get(AWAITED) == volume.metadata.uid.as_ref()
}

/// Whether the volume is not older than this resource, and has never been given to its claim.
pub fn is_unused(volume: &Volume) -> bool {
    is_awaited(volume) && !volume.annotations().contains_key(HANDED_OVER)
}

/// Records that the claim still waits for this very resource.
pub async fn mark_awaited(api: &Api<Volume>, volume: &Volume) -> Result<(), ApiError> {
    match volume.uid().filter(|_| !is_awaited(volume)) {
        Some(uid) => annotate(api, volume, AWAITED, &uid).await,
        None => Ok(()),
    }
}

/// Records that pods may use the volume from now on.
pub async fn mark_handed_over(api: &Api<Volume>, volume: &Volume) -> Result<(), ApiError> {
    annotate(api, volume, HANDED_OVER, "true").await
}

async fn annotate(api: &Api<Volume>, volume: &Volume, key: &str, value: &str) -> Result<(), ApiError> {
    let (name, patch) =
        (volume.name_any(), json!({"metadata": {"uid": volume.uid(), "annotations": {key: value}}}));
    let patched = api.patch_metadata(&name, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.map(drop).map_err(|why| ApiError::new::<Volume>("annotate", &name, why))
}
