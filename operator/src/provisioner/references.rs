//! Finds a PersistentVolume that still uses a volume which is about to be deleted.
//!
//! No cache and no read of a single object can prove that there is none, so each deletion needs a list that began after it
//! was requested. Concurrent deletions share that list.

use std::collections::HashMap;
use std::time::Instant;

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use tokio::sync::Mutex;

use crate::cache::list;

/// When the last list began, and the name of a PersistentVolume for each volume handle in it.
#[derive(Default)]
pub struct Shared(Mutex<Option<(Instant, HashMap<String, String>)>>);

impl Shared {
    /// The name of a PersistentVolume that uses this volume handle.
    pub async fn find(&self, client: &Client, handle: &str) -> kube::Result<Option<String>> {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        if last.as_ref().is_none_or(|(began, _)| *began <= asked) {
            let (began, mut names) = (Instant::now(), HashMap::new());
            let note = |volume: PersistentVolume| {
                names.extend(used_handle(&volume).map(|handle| (handle.to_owned(), volume.name_any())));
            };
            list::for_each(&Api::all(client.clone()), ListParams::default(), note).await?;
            *last = Some((began, names));
        }
        Ok(last.as_ref().and_then(|(_, names)| names.get(handle).cloned()))
    }
}

/// The Holdfast volume that a PersistentVolume references, unless it is released or being deleted.
fn used_handle(volume: &PersistentVolume) -> Option<&str> {
    let csi = volume.spec.as_ref()?.csi.as_ref().filter(|csi| csi.driver == crate::DRIVER)?;
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let is_used =
        volume.metadata.deletion_timestamp.is_none() && !matches!(phase, Some("Released" | "Failed"));
    is_used.then_some(&csi.volume_handle)
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use serde_json::json;

    use super::Shared;
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_volume_that_another_persistent_volume_has_is_in_use() {
        let ((api, operator), shared) = (MockApi::start().await, Shared::default());
        for (driver, handle, phase, is_used) in [
            ("csi.holdfast.io", "v1.c.7", "Released", false),
            ("csi.holdfast.io", "v1.c.7", "Bound", true),
            ("csi.holdfast.io", "v1.c.7", "Available", true),
            ("csi.holdfast.io", "v1.c.17", "Bound", false),
            ("csi.example.com", "v1.c.7", "Bound", false),
        ] {
            let spec = json!({"csi": {"driver": driver, "volumeHandle": handle}});
            api.list(
                "persistentvolumes",
                json!([{"metadata": {"name": "a"}, "spec": spec, "status": {"phase": phase}}]),
            );
            let found = shared.find(&operator.client, "v1.c.7").await.expect("a list");
            assert_eq!(found.as_deref(), is_used.then_some("a"), "{handle} {phase}");
        }
    }

    #[tokio::test]
    async fn deletions_that_wait_for_a_list_share_the_next_one() {
        let ((api, operator), shared) = (MockApi::start().await, Shared::default());
        api.list("persistentvolumes", json!([]));
        let all = join_all((0..16).map(|_| shared.find(&operator.client, "v1.c.7"))).await;
        assert!(all.iter().all(Result::is_ok));
        assert_eq!(api.reads().len(), 2);
    }
}
