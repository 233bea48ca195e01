//! Applies the changeable options in a Volume's spec, and shows the volume's options and stored bytes in its status.
//!
//! A field that is not set leaves the volume as it is. The redundancy and the settings of snapshots and the trash have modules of their
//! own, because only an edit changes them.

use std::collections::BTreeMap;

use k8s_api::{OptionFields, Volume, VolumeStatus};
use status::admin::{AdminAnswer, AdminRequest, Policy};
use types::{OptionStorage, VolumeOption, VolumeOptions};

use crate::api::set;
use crate::metadata_client::{AdminError, MetadataClient};

/// The condition that is present, and false, while the leader refuses an option of the spec.
pub const APPLIED: &str = "OptionsApplied";

/// The condition that is present, and false, while a rotation of the volume's key would have to wait.
const ROTATABLE: &str = "KeyRotatable";

/// The options in the status that this module writes.
fn shown_options() -> impl Iterator<Item = &'static VolumeOption> {
    let elsewhere = [VolumeOptions::REDUNDANCY, VolumeOptions::CONSISTENCY];
    VolumeOption::stored_in(OptionStorage::Volume).filter(move |option| !elsewhere.contains(&option.name))
}

/// Changes the volume named `name` where it differs from its spec, and records the result. Returns whether to retry soon.
pub async fn sync(volume: &Volume, name: &str, service: &MetadataClient, status: &mut VolumeStatus) -> bool {
    // Without an answer, the status keeps what it had.
    let Ok(AdminAnswer::Policy(policy)) =
        service.admin(AdminRequest::Policy { volume: name.to_owned() }).await
    else {
        return false;
    };
    status.fields = shown(&policy);
    super::growth::show(&policy, status);
    let is_pending = apply(changes(volume, &policy), |changes| service.modify(name, changes), status).await;
    if let Some(size) = policy.data_size {
        status.stored = Some(types::ByteSize(size.stored_bytes).to_string());
    }
    if volume.spec.options().is_ok_and(|options| options.is_encrypted())
        && policy.encryption == types::Encryption::None.as_str()
    {
        let why = "the volume is not encrypted, although spec.encryption asks for it: it existed before this resource";
        crate::api::set_ready(&mut status.conditions, false, "NotEncrypted".into(), why.into());
        (status.phase, status.volume_handle, status.message) =
            (k8s_api::VolumePhase::Pending, None, Some(why.into()));
        status.next_action = Some("create a Volume with another name, and copy the files".into());
    }
    status.key_version = policy.key_version.map(i64::from);
    status.wrapped_by.clone_from(&policy.wrapped_by);
    match policy.rotation_blocker {
        Some(blocker) => set(&mut status.conditions, ROTATABLE, false, "Waiting".into(), blocker.message),
        None => status.conditions.retain(|condition| condition.r#type != ROTATABLE),
    }
    is_pending
}

/// Sends the changes with `modify`, and records the result. Returns whether any is still pending.
async fn apply<F: Future<Output = Result<AdminAnswer, AdminError>>>(
    changes: BTreeMap<String, String>,
    modify: impl Fn(BTreeMap<String, String>) -> F,
    status: &mut VolumeStatus,
) -> bool {
    let (mut batches, mut refusal) = (Vec::from_iter((!changes.is_empty()).then_some(changes)), None);
    while let Some(batch) = batches.pop() {
        match modify(batch.clone()).await {
            Ok(_) => {
                for (name, value) in &batch {
                    status.fields.set(name, Some(value.as_str()).filter(|value| !is_absent(name, value)));
                }
            }
            // A spec stays until someone edits it, so one refused option must not hold back the others.
            Err(AdminError::Refused(_)) if batch.len() > 1 => {
                batches.extend(batch.into_iter().map(|change| BTreeMap::from([change])));
            }
            Err(AdminError::Refused(why)) => refusal = Some(why),
            Err(AdminError::Unavailable(_)) => return true,
        }
    }
    let Some(why) = refusal else {
        status.conditions.retain(|condition| condition.r#type != APPLIED);
        return false;
    };
    set(&mut status.conditions, APPLIED, false, "Refused".into(), why.clone());
    (status.message, status.next_action) = (Some(why), None);
    true
}

fn is_absent(name: &str, value: &str) -> bool {
    VolumeOption::named(name).is_some_and(|option| option.kind.is_absent(value))
}

/// Whether the status shows that an option has this canonical value.
pub fn shows(status: &VolumeStatus, name: &str, value: &str) -> bool {
    status.fields.get(name).map_or_else(|| is_absent(name, value), |shown| shown == value)
}

/// Whether the volume has what its spec asks for, and its status shows that.
pub fn is_current(volume: &Volume, status: &VolumeStatus, policy: &Policy) -> bool {
    let stored = policy.data_size.map(|size| types::ByteSize(size.stored_bytes).to_string());
    changes(volume, policy).is_empty()
        && status.fields == shown(policy)
        && status.key_version == policy.key_version.map(i64::from)
        && status.wrapped_by == policy.wrapped_by
        && status.conditions.iter().any(|condition| condition.r#type == ROTATABLE)
            == policy.rotation_blocker.is_some()
        && (stored.is_none() || stored == status.stored)
}

fn shown(policy: &Policy) -> OptionFields {
    let values = shown_options().map(|option| (option.name, policy.value(option)));
    values.filter(|(name, value)| !is_absent(name, value)).collect()
}

/// The changeable options of the spec, where the volume differs. An invalid value is among them, so that its refusal is reported.
fn changes(volume: &Volume, policy: &Policy) -> BTreeMap<String, String> {
    let change = |option: &VolumeOption| {
        let text = volume.spec.fields.get(option.name)?;
        let differs = *option.read(text).as_ref().unwrap_or(text) != policy.value(option)
            || (option.name == VolumeOptions::TIER && policy.needs_tier);
        differs.then(|| (option.name.to_owned(), option.parse(text).unwrap_or_else(|_| text.clone())))
    };
    // The leader moves a volume with preferred locality to its pod, so its `spec.node` counts only at creation.
    let follows_pod = policy
        .options
        .as_ref()
        .and_then(|options| options.get(VolumeOptions::LOCALITY))
        .is_some_and(|locality| locality == "preferred");
    // Without a node in the spec, the leader chooses one.
    let ignores_node = follows_pod || volume.spec.options().is_ok_and(|options| options.node().is_none());
    let is_applied = |option: &&VolumeOption| {
        option.fixed.is_none() && !(ignores_node && option.name == VolumeOptions::NODE)
    };
    shown_options().filter(is_applied).filter_map(change).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, from_value, json};

    use super::{AdminAnswer, AdminError, VolumeStatus, apply, shows};

    #[test]
    fn the_tier_local_is_sent_while_the_leader_waits_for_a_choice() {
        let is_sent = |tier: Value, needs_tier: bool| {
            let volume = json!({"metadata": {}, "spec": {"capacity": "1Gi", "tier": tier}});
            let policy = json!({
                "redundancy": "replica:1", "compression": "none", "encryption": "none", "dedupe": false, "tier": "local",
                "needs_tier": needs_tier,
            });
            super::changes(&from_value(volume).expect("a Volume"), &from_value(policy).expect("a policy"))
                .contains_key("tier")
        };
        assert!(is_sent(json!("local"), true));
        assert!(!is_sent(json!("local"), false) && !is_sent(Value::Null, true));
    }

    #[tokio::test]
    async fn a_refused_option_is_reported_and_does_not_hold_back_the_others() {
        let leader = |changes: BTreeMap<String, String>| {
            let is_refused = changes.contains_key("tier");
            std::future::ready(if is_refused {
                Err(AdminError::Refused("no bucket".into()))
            } else {
                Ok(AdminAnswer::Done)
            })
        };
        let changes = [("coldRedundancy", "none"), ("compression", "lz4"), ("tier", "mirror")];
        let mut status = VolumeStatus::default();
        status.fields.set("coldRedundancy", Some("ec:4+2"));
        assert!(
            apply(changes.map(|(name, value)| (name.into(), value.into())).into(), leader, &mut status).await
        );
        assert_eq!(changes.map(|(name, value)| shows(&status, name, value)), [true, true, false]);
        assert_eq!((status.conditions.len(), status.message.as_deref()), (1, Some("no bucket")));
        assert!(!apply(BTreeMap::new(), leader, &mut status).await && status.conditions.is_empty());
    }
}
