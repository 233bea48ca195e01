//! Decides which claims a Gateway may export. A refused claim does not affect the others.

use k8s_api::{Export, Protocol, Volume};
use kube::ResourceExt;

use super::Context;
use crate::api::get;
use crate::claim::{self, Bound};
use crate::metadata_client::VolumeService;
use crate::workload::{Obstacle, SyncError, require_secret};

const BUCKET_NAME_MIN: usize = 3;
const NAME_MAX: usize = 63;

/// A claim that is exported.
#[derive(Clone, Debug)]
pub struct Exported {
    /// The name that clients use.
    pub name: String,
    /// Its volume.
    pub bound: Bound,
    /// The Secret in the operator's namespace from which the gateway reads the volume's keys.
    pub key_secret: Option<String>,
}

/// The outcome for each entry of `spec.exports`. Fails if one cannot be decided now, so that an outage removes no export.
pub(super) async fn resolve(
    context: Context<'_>,
    service: &impl VolumeService,
) -> Result<Vec<Result<Exported, Obstacle>>, SyncError> {
    let (exports, mut all) = (&context.gateway.spec.exports, Vec::new());
    for (index, export) in exports.iter().enumerate() {
        all.push(match resolve_one(context, service, export, &exports[..index], &all).await {
            Err(SyncError::Blocked(obstacle)) => Err(obstacle),
            resolved => Ok(resolved?),
        });
    }
    Ok(all)
}

async fn resolve_one(
    context: Context<'_>,
    service: &impl VolumeService,
    export: &Export,
    earlier: &[Export],
    resolved: &[Result<Exported, Obstacle>],
) -> Result<Exported, SyncError> {
    let (Context { gateway, operator, .. }, Export { namespace, claim, .. }) = (context, export);
    let unusable =
        |why: &str| Err(SyncError::blocked("ClaimUnusable", format!("claim {namespace}/{claim} {why}")));
    if earlier.iter().any(|other| other.namespace == *namespace && other.claim == *claim) {
        return unusable("is listed twice; remove one entry");
    }
    if earlier.iter().any(|other| other.name() == export.name()) {
        return unusable("has the same name as an earlier export; set its name");
    }
    if !is_valid_name(export.name(), gateway.spec.protocol) {
        return unusable(&format!(
            "cannot be exported as {}; set a name of 3 to 63 letters, digits and hyphens",
            export.name()
        ));
    }
    let is_smb = gateway.spec.protocol == Protocol::Smb;
    if is_smb && let Err(why) = format!("{}=/", export.name()).parse::<smb_gateway::Share>() {
        return unusable(&format!("cannot be exported under its name: {why}"));
    }
    let consent = format!("gateway.holdfast.io/{}", gateway.name_any());
    let bound = claim::find(operator, service, (namespace, claim), &consent).await?;
    if bound.spec.volume_mode == crate::static_pv::volume_mode(true) {
        return unusable("is a block volume, which has no files to export; remove its entry");
    }
    let shared = bound.csi.volume_attributes.as_ref().and_then(|all| all.get(volume_api::SHARED));
    if shared.is_none_or(|shared| shared != "true") {
        return unusable("is for one node; clone it to a ReadWriteMany claim");
    }
    let is_writable = bound.spec.access_modes.iter().flatten().any(|mode| mode == "ReadWriteMany")
        && bound.csi.read_only != Some(true);
    if !is_writable && !gateway.spec.read_only {
        return unusable("is read-only; set readOnly");
    }
    // The kubelet passes the keys to Samba's mounts.
    let mut secret = bound.csi.node_stage_secret_ref.as_ref().filter(|_| !is_smb);
    // A PersistentVolume cannot drop its Secret when the key moves to the KMS.
    if secret.is_some() {
        let status = get::<Volume>(&operator.api(), &bound.volume).await?.and_then(|volume| volume.status);
        let is_in_kms = |status: k8s_api::VolumeStatus| {
            status.wrapped_by.is_some() && crate::static_pv::has_kms_key(&status.fields)
        };
        secret = secret.filter(|_| !status.is_some_and(is_in_kms));
    }
    // The pod would have two volumes of the same name.
    if (is_smb || secret.is_some()) && resolved.iter().flatten().any(|other| other.bound.id == bound.id) {
        return unusable("has the same volume as an earlier export; remove one entry");
    }
    let key_secret = match (secret, &export.key_secret) {
        (None, _) => None,
        (Some(_), Some(copy)) => Some(copy.clone()),
        (Some(secret), None) if secret.namespace == gateway.namespace() => secret.name.clone(),
        (Some(_), None) => {
            return unusable(
                "has its keys in another namespace; copy that Secret to this one, and set keySecret",
            );
        }
    };
    if let Some(secret) = &key_secret {
        require_secret(operator, secret, &[]).await?;
    }
    Ok(Exported { name: export.name().to_owned(), bound, key_secret })
}

/// Whether the server accepts a name, which the schema has already limited to a DNS name.
fn is_valid_name(name: &str, protocol: Protocol) -> bool {
    let shortest = if protocol == Protocol::S3 { BUCKET_NAME_MIN } else { 1 };
    (shortest..=NAME_MAX).contains(&name.len()) && !name.contains('.')
}
