//! Tells the metadata leader which volumes follow the Cluster's default redundancy, and up to how many copies.
//!
//! The leader adds the copies. The operator changes a redundancy only for `spec.redundancy`, which also ends the growth, so the two
//! never undo each other's work.

use k8s_api::{Volume, VolumeStatus};
use status::admin::{AdminRequest, Policy};
use status::growth::{COPIES_MAX, Growth, SetGrowth};
use status::modify::ModifyVolume;
use types::{VolumeOptions, copies};

use crate::Operator;
use crate::api::set;
use crate::metadata_client::VolumeService;

/// The condition that is present, and false, while the volume cannot get the copies that the nodes allow.
const GROWING: &str = "RedundancyGrowing";

/// The most copies of volumes that name no redundancy. `None` while the Cluster is not known.
pub fn limit(operator: &Operator) -> Option<u8> {
    let id = operator.issuer.metadata_client()?.cluster_id();
    let clusters = operator.caches.clusters.matching(|cluster| super::has_id(cluster, &id))?;
    Some(super::default_copies(clusters.first().map(AsRef::as_ref)).ok()?.min(COPIES_MAX))
}

/// Whether the volume names no redundancy, and has fewer copies than `limit`.
pub fn is_behind(volume: &Volume, limit: Option<u8>) -> bool {
    let Some(status) = &volume.status else { return false };
    status.redundancy.as_deref().and_then(copies).zip(limit).is_some_and(|(has, limit)| has < limit)
        && volume.spec.redundancy().is_none()
        && status.strict_node().is_none()
        && !volume.spec.read_only
}

/// What the leader has yet to be told about the volume named `name`.
pub fn request(volume: &Volume, name: &str, policy: &Policy, limit: Option<u8>) -> Option<AdminRequest> {
    let up_to = match (policy.growth.as_ref()?, volume.spec.redundancy()) {
        (Growth::Chosen, _) | (Growth::Copying { .. }, None) => return None,
        // The spec was set to what the status showed, which does not count as an edit. The leader may have added copies since.
        (Growth::Automatic { .. } | Growth::Copying { .. }, Some(wanted))
            if volume.status.as_ref().is_some_and(|status| status.redundancy.as_ref() == Some(wanted)) =>
        {
            let changes = [(VolumeOptions::REDUNDANCY.to_owned(), wanted.clone())].into();
            return Some(AdminRequest::ModifyVolume(ModifyVolume::new(name, changes)));
        }
        (_, Some(_)) => None,
        // The resource of an adopted volume does not say how that got its redundancy.
        (Growth::Unknown, None) if volume.spec.volume_id.is_some() => return None,
        (Growth::Unknown, None) => Some(limit?),
        (Growth::Automatic { up_to, .. }, None) => Some(limit.filter(|limit| limit != up_to)?),
    };
    let created = volume.metadata.creation_timestamp.as_ref();
    let created_at = created.and_then(|time| u64::try_from(time.0.as_second()).ok()).unwrap_or(0);
    Some(AdminRequest::SetGrowth(SetGrowth { volume: name.to_owned(), up_to, created_at }))
}

/// Shows why the volume does not get its copies.
pub fn show(policy: &Policy, status: &mut VolumeStatus) {
    let Some(obstacle) = policy.growth_obstacle() else {
        return status.conditions.retain(|condition| condition.r#type != GROWING);
    };
    let message = format!("cannot add the copies that the nodes allow: {obstacle}");
    set(&mut status.conditions, GROWING, false, "Waiting".into(), message.clone());
    status.message = Some(message);
    status.next_action = Some(format!(
        "resolve the problem in the message, or set spec.redundancy to {} to keep it",
        policy.redundancy
    ));
}

/// Whether the leader knows what the spec says, and the status shows an obstacle if there is one.
pub fn is_current(volume: &Volume, status: &VolumeStatus, policy: &Policy, limit: Option<u8>) -> bool {
    request(volume, "", policy, limit).is_none()
        && status.conditions.iter().any(|condition| condition.r#type == GROWING)
            == policy.growth_obstacle().is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{AdminRequest, Policy, Volume, is_behind, is_current, request, show};

    /// A Volume whose status shows one copy.
    fn volume(mut spec: Value) -> Volume {
        spec["capacity"] = json!("1Gi");
        let metadata = json!({"name": "a", "creationTimestamp": "1970-01-01T00:01:00Z"});
        serde_json::from_value(
            json!({"metadata": metadata, "spec": spec, "status": {"redundancy": "replica:1"}}),
        )
        .expect("a Volume")
    }

    fn policy(growth: &Value) -> Policy {
        let policy = json!({
            "redundancy": "replica:1", "compression": "none", "encryption": "none", "dedupe": false, "growth": growth,
        });
        serde_json::from_value(policy).expect("a policy")
    }

    #[test]
    fn the_leader_is_told_only_what_it_does_not_know() {
        let (unknown, chosen) = (json!({"state": "unknown"}), json!({"state": "chosen"}));
        let automatic = |up_to: u8| json!({"state": "automatic", "up_to": up_to});
        let copying = json!({"state": "copying", "from": "replica:1"});
        let (one, two) = (json!({"redundancy": "replica:1"}), json!({"redundancy": "replica:2"}));
        for (spec, growth, expected) in [
            (json!({}), unknown.clone(), "up to Some(3) since 60"),
            (json!({}), automatic(1), "up to Some(3) since 60"),
            (json!({}), automatic(3), ""),
            (json!({}), copying.clone(), ""),
            (json!({}), chosen.clone(), ""),
            (json!({}), Value::Null, ""),
            (json!({"volumeID": 7}), unknown.clone(), ""),
            (json!({"volumeID": 7}), automatic(1), "up to Some(3) since 60"),
            (one.clone(), unknown, "up to None since 60"),
            (one.clone(), automatic(3), "set replica:1"),
            (one.clone(), copying, "set replica:1"),
            (one, chosen, ""),
            (two, automatic(3), "up to None since 60"),
        ] {
            let told = match request(&volume(spec.clone()), "a", &policy(&growth), Some(3)) {
                Some(AdminRequest::SetGrowth(set)) => {
                    format!("up to {:?} since {}", set.up_to, set.created_at)
                }
                Some(AdminRequest::ModifyVolume(modify)) => format!("set {}", modify.changes["redundancy"]),
                other => other.map(|other| format!("{other:?}")).unwrap_or_default(),
            };
            assert_eq!(told, expected, "{spec} with {growth}");
        }
        assert_eq!(
            request(&volume(json!({})), "a", &policy(&automatic(1)), None),
            None,
            "the Cluster is unknown"
        );
    }

    #[test]
    fn only_a_volume_that_follows_a_higher_default_is_behind() {
        assert!(is_behind(&volume(json!({})), Some(3)) && !is_behind(&volume(json!({})), Some(1)));
        assert!(!is_behind(&volume(json!({"redundancy": "replica:1"})), Some(3)));
    }

    #[test]
    fn an_obstacle_is_shown_while_it_lasts() {
        let volume = volume(json!({}));
        let mut status = volume.status.clone().expect("a status");
        for obstacle in [Some("no space"), None] {
            let policy = policy(&json!({"state": "automatic", "up_to": 3, "obstacle": obstacle}));
            assert!(!is_current(&volume, &status, &policy, Some(3)));
            show(&policy, &mut status);
            assert!(is_current(&volume, &status, &policy, Some(3)));
        }
        assert!(status.message.is_some_and(|message| message.ends_with("no space")));
    }
}
