//! Proves that the cache of PersistentVolumes (PVs) is current, without a list.
//!
//! A barrier is a random annotation on one PV. A watch delivers the changes of all PVs in order, so when the barrier arrives,
//! the cache has every change that was made before it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use uuid::Uuid;

use super::{Cache, Trim};
use crate::api::ApiError;
use crate::cluster::CLUSTER_LABEL;

pub(super) const ANNOTATION: &str = "holdfast.io/watch-barrier";

/// A caller that falls behind by more than this many barriers lists instead.
pub(super) const BACKLOG: usize = 64;

/// The wait for a barrier. It leaves time for a list before a CSI call times out after 30 s.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Cache<PersistentVolume> {
    /// Holdfast's PVs at an instant that is not before the call. It lists them only if a barrier fails.
    pub async fn current(&self) -> Result<Vec<Arc<PersistentVolume>>, ApiError> {
        self.current_within(TIMEOUT).await
    }

    pub(super) async fn current_within(
        &self,
        timeout: Duration,
    ) -> Result<Vec<Arc<PersistentVolume>>, ApiError> {
        let error = match tokio::time::timeout(timeout, self.after_barrier()).await {
            Ok(Ok(all)) => return Ok(all),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the watch did not catch up within {timeout:?}"),
        };
        tracing::info!(error, "cannot confirm that the cached PersistentVolumes are current; listing them");
        self.read_all().await
    }

    async fn after_barrier(&self) -> anyhow::Result<Vec<Arc<PersistentVolume>>> {
        let name = self.barrier_target()?;
        let (token, mut arrived) = (Uuid::new_v4().to_string(), self.barriers.subscribe());
        let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: token}}}));
        let patched = self.api.patch(&name, &PatchParams::default(), &patch).await;
        patched.map_err(|why| ApiError::new::<PersistentVolume>("annotate", &name, why))?;
        while arrived.recv().await? != token {}
        // If the watch has restarted meanwhile, its list is newer than the barrier.
        self.cached().context("the watch has failed")
    }

    /// The PV of a metadata replica. Changing that of a claim could make csi-provisioner repeat its call.
    fn barrier_target(&self) -> anyhow::Result<String> {
        let all = self.cached().context("the cache is not in sync")?;
        let found = all.iter().find(|pv| pv.labels().contains_key(CLUSTER_LABEL));
        Ok(found.context("no metadata replica has a PersistentVolume")?.name_any())
    }
}

/// Whether two versions of a PV agree in all cached fields, apart from barriers.
pub fn is_unchanged(before: &PersistentVolume, now: &PersistentVolume) -> bool {
    let content = |pv: &PersistentVolume| {
        let mut pv = pv.clone();
        pv.metadata.resource_version = None;
        pv.annotations_mut().remove(ANNOTATION);
        pv.trim();
        pv
    };
    content(before) == content(now)
}
