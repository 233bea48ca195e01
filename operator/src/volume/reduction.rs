//! Applies the compression, deduplication and tier of a Volume, and shows them, the encryption and the stored bytes in its status.
//!
//! A field that is not set leaves the volume as it is.

use k8s_api::{Volume, VolumeStatus};
use status::admin::{AdminAnswer, AdminRequest, Policy};
use types::{Compression, VolumeOptions};

use crate::metadata_client::{AdminError, MetadataClient};

/// Changes the volume named `name` where it differs from its spec, and records the result. Returns whether to retry soon.
pub async fn sync(volume: &Volume, name: &str, service: &MetadataClient, status: &mut VolumeStatus) -> bool {
    // Without an answer, the status keeps what it had.
    let Ok(AdminAnswer::Policy(mut policy)) =
        service.admin(AdminRequest::Policy { volume: name.to_owned() }).await
    else {
        return false;
    };
    let (compression, dedupe) = changes(volume, &policy);
    let mut is_pending = compression.is_some() || dedupe.is_some();
    if is_pending {
        let set =
            AdminRequest::SetReduction { volume: name.to_owned(), compression: compression.clone(), dedupe };
        match service.admin(set).await {
            Ok(_) => {
                policy.compression = compression.unwrap_or(policy.compression);
                (policy.dedupe, is_pending) = (dedupe.unwrap_or(policy.dedupe), false);
            }
            Err(AdminError::Refused(why)) => (status.message, status.next_action) = (Some(why), None),
            Err(AdminError::Unavailable(_)) => {}
        }
    }
    is_pending |= sync_tier(volume, name, service, &policy, status).await;
    let Policy { compression, encryption, dedupe, key_version, data_size, .. } = policy;
    if let Some(size) = data_size {
        status.stored = Some(types::ByteSize(size.stored_bytes).to_string());
    }
    if volume.spec.options().is_ok_and(|options| options.is_encrypted())
        && encryption == types::Encryption::None.as_str()
    {
        let why = "the volume is not encrypted, although spec.encryption asks for it: it existed before this resource";
        crate::api::set_ready(&mut status.conditions, false, "NotEncrypted".into(), why.into());
        (status.phase, status.volume_handle, status.message) =
            (k8s_api::VolumePhase::Pending, None, Some(why.into()));
        status.next_action = Some("create a Volume with another name, and copy the files".into());
    }
    (status.compression, status.dedupe) = (Some(compression), Some(dedupe));
    (status.encryption, status.key_version) = (Some(encryption), key_version.map(i64::from));
    is_pending
}

/// Whether the volume has what its spec asks for, and its status shows that.
pub fn is_current(volume: &Volume, status: &VolumeStatus, policy: &Policy) -> bool {
    let stored = policy.data_size.map(|size| types::ByteSize(size.stored_bytes).to_string());
    changes(volume, policy) == (None, None)
        && wanted_tier(volume, policy) == tier_of(policy)
        && (status.tier.clone(), status.cold_redundancy.clone()) == tier_of(policy)
        && status.compression.as_ref() == Some(&policy.compression)
        && status.dedupe == Some(policy.dedupe)
        && status.encryption.as_ref() == Some(&policy.encryption)
        && status.key_version == policy.key_version.map(i64::from)
        && (stored.is_none() || stored == status.stored)
}

/// The compression and the deduplication of the spec, where the volume differs.
fn changes(volume: &Volume, policy: &Policy) -> (Option<String>, Option<bool>) {
    let wanted =
        volume.spec.compression.as_deref().and_then(Compression::parse).map(|method| method.to_string());
    let compression = wanted.filter(|wanted| *wanted != policy.compression);
    (compression, volume.spec.dedupe.filter(|wanted| *wanted != policy.dedupe))
}

/// The volume's tier and cold redundancy.
fn tier_of(policy: &Policy) -> (Option<String>, Option<String>) {
    (Some(policy.tier.clone()).filter(|tier| !tier.is_empty()), policy.cold_redundancy.clone())
}

/// The tier and the cold redundancy that the volume should have.
fn wanted_tier(volume: &Volume, policy: &Policy) -> (Option<String>, Option<String>) {
    let (spec, (tier, cold)) = (&volume.spec, tier_of(policy));
    let Ok(wanted) = spec.options() else { return (tier, cold) };
    (
        spec.tier.as_ref().map_or(tier, |_| Some(wanted.tier.to_string())),
        spec.cold_redundancy.as_ref().map_or(cold, |_| wanted.get(VolumeOptions::COLD_REDUNDANCY)),
    )
}

/// Like [`sync`], for `spec.tier` and `spec.coldRedundancy`.
async fn sync_tier(
    volume: &Volume,
    name: &str,
    service: &MetadataClient,
    policy: &Policy,
    status: &mut VolumeStatus,
) -> bool {
    (status.tier, status.cold_redundancy) = tier_of(policy);
    let (tier, cold) = wanted_tier(volume, policy);
    if (&tier, &cold) == (&status.tier, &status.cold_redundancy) {
        return false;
    }
    let set = AdminRequest::SetTier {
        volume: name.to_owned(),
        tier: volume.spec.tier.clone(),
        cold_redundancy: volume.spec.cold_redundancy.clone(),
    };
    let answer = service.admin(set).await;
    match &answer {
        Ok(_) => (status.tier, status.cold_redundancy) = (tier, cold),
        Err(AdminError::Refused(why)) => (status.message, status.next_action) = (Some(why.clone()), None),
        Err(AdminError::Unavailable(_)) => {}
    }
    answer.is_err()
}
