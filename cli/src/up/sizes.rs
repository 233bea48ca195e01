//! Grows a mounted volume when its quota is set above its size, where the quota alone would have no effect.

use anyhow::{Context, bail};
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::quota::{QuotaRequest, What};
use status::volume::{VolumeChange, VolumeRequest};
use types::{ByteSize, Ino};
use volumes::{set_size, size_of, volume_named};

use crate::up::parts::Parts;

/// Grows the volume if `request` needs that. After an error, the quota must be left as it is.
pub async fn grow_for_quota(parts: &Parts, request: &QuotaRequest) -> anyhow::Result<()> {
    let What::Set { dir, bytes: Some(bytes), .. } = request.what else { return Ok(()) };
    let (name, service) = (&request.volume, parts.service.as_ref());
    let mounted = parts.mounts.all().into_iter().find(|one| one.name == *name);
    let Some(one) = mounted.filter(|_| Ino(dir) == Ino::ROOT && bytes < u64::MAX) else { return Ok(()) };
    let Some(size) = size_of(service, one.volume).await?.filter(|size| *size < bytes) else { return Ok(()) };
    // A block volume refuses the quota.
    if volume_named(service, name).await?.is_some_and(|volume| volume.options.is_block()) {
        return Ok(());
    }
    let what = format!("cannot grow volume {name} from {} to {}", ByteSize(size), ByteSize(bytes));
    if parts.is_kubernetes {
        bail!("{what}: Kubernetes manages its size; expand its PersistentVolumeClaim instead");
    }
    let Some(admin) = parts.admin() else {
        // Only a certificate with the role `operator` may do this.
        let grown = set_size(service, one.volume, bytes).await;
        return grown.with_context(|| {
            format!("{what} from this node; run `holdfast volume resize` on the metadata leader")
        });
    };
    let change = VolumeChange::Resize { bytes: Some(bytes) };
    let request = VolumeRequest::Change { name: name.clone(), change, bypass_kubernetes: false };
    match admin
        .call(AdminCall { by: "holdfast quota".to_string(), request: AdminRequest::Volume(request) })
        .await
    {
        AdminAnswer::Refused { why, .. } => bail!("{what}: {why}"),
        _ => Ok(()),
    }
}
