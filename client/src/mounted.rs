//! A volume with the mount that serves it.

use std::sync::Arc;

use anyhow::Context;
use meta_client::MetaService;
use namespace::{Query, VolumeInfo};
use tokio::sync::Mutex;
use types::VolumeId;

use crate::Mount;

/// A volume on its mount.
pub struct Mounted {
    /// The holder's number of the mount.
    pub number: u32,
    /// The volume's name.
    pub name: String,
    /// The volume.
    pub volume: VolumeId,
    /// The mount.
    pub mount: Mount,
    /// Held by the flush that a CSI driver has requested, which goes on after the request has timed out.
    pub(crate) flushing: Arc<Mutex<()>>,
}

impl Mounted {
    /// As [`Mount::rewrap`]. A failure is logged, and the mount works on with the key that it has.
    pub(crate) async fn rewrap(&self, master: &codec::MasterKeys) {
        if let Err(error) = self.mount.rewrap(master).await {
            request_id::warn_limited!(volume = self.name, %error, "the next mount of this volume will fail with these master keys; restore the previous ones");
        }
    }

    /// The volume's current metadata and usage.
    #[border::boxed]
    pub async fn volume(&self, service: &dyn MetaService) -> anyhow::Result<VolumeInfo> {
        service.read_volume(Query::Volume { volume: self.volume }).await.context("cannot look up the volume")
    }

    /// The bytes that count toward [`VolumeInfo::attribute_limit`].
    pub async fn attribute_bytes(&self, service: &dyn MetaService) -> anyhow::Result<u64> {
        const WHAT: &str = "cannot read the volume's attribute bytes";
        let rows = service.read_rows(namespace::attribute_bytes_of(self.volume)).await.context(WHAT)?;
        namespace::attribute_bytes(&rows).context(WHAT)
    }

    /// The stored bytes of unreferenced extents that are not reclaimed yet. It counts at most 10,000 extents.
    pub async fn dead_bytes(&self, service: &dyn MetaService) -> anyhow::Result<u64> {
        let query = Query::DeadExtents { volume: self.volume, max: 10_000 };
        let dead = service.read_extents(query).await.context("cannot list unreferenced extents")?;
        Ok(dead.iter().map(|row| u64::from(row.stored_len)).sum())
    }
}
