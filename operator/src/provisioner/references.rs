//! Finds a PersistentVolume that still uses a volume which is about to be deleted.
//!
//! A stale cache cannot prove that there is none, so each deletion needs a view of all PersistentVolumes from after it was
//! requested. Concurrent deletions share that view.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use tokio::sync::Mutex;

use crate::api::ApiError;
use crate::cache::Cache;

/// The PersistentVolumes of each volume handle.
type View = HashMap<String, Vec<Arc<PersistentVolume>>>;

/// The last view, and when it was requested.
#[derive(Default)]
pub struct Shared(Mutex<Option<(Instant, View)>>);

impl Shared {
    /// All PersistentVolumes with this volume handle.
    pub async fn of(
        &self,
        cache: &Cache<PersistentVolume>,
        handle: &str,
    ) -> Result<Vec<Arc<PersistentVolume>>, ApiError> {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        if last.as_ref().is_none_or(|(began, _)| *began <= asked) {
            let (began, mut view) = (Instant::now(), View::new());
            for pv in cache.current().await? {
                if let Some(handle) = handle_of(&pv).map(str::to_owned) {
                    view.entry(handle).or_default().push(pv);
                }
            }
            *last = Some((began, view));
        }
        Ok(last.as_ref().and_then(|(_, view)| view.get(handle).cloned()).unwrap_or_default())
    }

    /// The name of a PersistentVolume that uses this volume handle.
    pub async fn find(
        &self,
        cache: &Cache<PersistentVolume>,
        handle: &str,
    ) -> Result<Option<String>, ApiError> {
        Ok(self.of(cache, handle).await?.iter().find(|pv| is_in_use(pv)).map(|pv| pv.name_any()))
    }
}

/// The likely name of a volume's resource: that of a cached PersistentVolume with its ID.
pub fn likely_name(cache: &Cache<PersistentVolume>, number: u32) -> Option<String> {
    let (all, suffix) = (cache.cached()?, format!(".{number}"));
    all.iter().find_map(|pv| {
        pv.spec.as_ref()?.csi.as_ref()?.volume_handle.ends_with(&suffix).then(|| pv.name_any())
    })
}

/// The handle of the Holdfast volume that a PersistentVolume references.
pub fn handle_of(pv: &PersistentVolume) -> Option<&str> {
    Some(&pv.spec.as_ref()?.csi.as_ref().filter(|csi| csi.driver == crate::DRIVER)?.volume_handle)
}

/// The claim that a PersistentVolume has, had or is reserved for, as `namespace/name`.
pub fn claim_of(pv: &PersistentVolume) -> Option<String> {
    let claim = pv.spec.as_ref()?.claim_ref.as_ref()?;
    Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))
}

fn phase(pv: &PersistentVolume) -> Option<&str> {
    pv.status.as_ref()?.phase.as_deref()
}

/// Whether a PersistentVolume has a claim.
pub fn is_bound(pv: &PersistentVolume) -> bool {
    phase(pv) == Some("Bound")
}

/// Whether a PersistentVolume has a claim or can get one. A deleted one stays in use until its claim is gone.
pub fn is_in_use(pv: &PersistentVolume) -> bool {
    is_bound(pv)
        || pv.metadata.deletion_timestamp.is_none() && !matches!(phase(pv), Some("Released" | "Failed"))
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use serde_json::json;

    use super::Shared;
    use crate::mock_api::{MockApi, until};
    use crate::provisioner::Provisioner;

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
            let found = shared.find(&operator.caches.persistent_volumes, "v1.c.7").await.expect("a list");
            assert_eq!(found.as_deref(), is_used.then_some("a"), "{handle} {phase}");
        }
    }

    #[tokio::test]
    async fn the_provisioner_checks_what_its_cache_says() {
        let (api, operator) = MockApi::start().await;
        let provisioner = Provisioner::new(operator.client, operator.settings.namespace);
        let cache = &provisioner.persistent_volumes;
        let pv = |name: &str, phase: &str| {
            let spec = json!({"csi": {"driver": crate::DRIVER, "volumeHandle": "v1.c.7"}});
            json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": phase}})
        };
        api.list("persistentvolumes", json!([pv("a", "Released")]));
        api.list("volumes", json!([]));
        let checks = async {
            until(|| cache.cached().is_some()).await;
            api.reads();
            for (label, is_found, reads) in [("7", true, 1), ("8", false, 2)] {
                let metadata = json!({"name": "a", "labels": {"holdfast.io/volume": label}});
                api.reply("GET volumes/a", json!({"metadata": metadata, "spec": {"capacity": "1Gi"}}));
                let found = provisioner.find(7).await.expect("a reply");
                assert_eq!((found.is_some(), api.reads().len()), (is_found, reads));
            }
            api.list("persistentvolumes", json!([pv("a", "Released"), pv("unseen", "Bound")]));
            let other = provisioner.references.find(cache, "v1.c.7").await.expect("a list");
            assert_eq!(other.as_deref(), Some("unseen"));
        };
        tokio::select! {
            () = cache.keep() => unreachable!(),
            () = checks => {}
        }
    }

    #[tokio::test]
    async fn deletions_that_wait_for_a_list_share_the_next_one() {
        let ((api, operator), shared) = (MockApi::start().await, Shared::default());
        api.list("persistentvolumes", json!([]));
        let all = join_all((0..16).map(|_| shared.find(&operator.caches.persistent_volumes, "v1.c.7"))).await;
        assert!(all.iter().all(Result::is_ok));
        assert_eq!(api.reads().len(), 2);
    }
}
