//! Keeps a rollback of the chart from starting a release that refuses the metadata.
//!
//! Within the leader's rollback window, the older release still works. Just before the window ends, the operator *pins* its image
//! in `spec.image`. Every release obeys that field, and Helm leaves it alone because the chart does not set it. An operator that
//! supports the pinned feature level ignores the pin, and moves it to its own image.

use k8s_api::{Cluster, Condition};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use types::FEATURE_LEVEL;

use crate::Operator;
use crate::api::{MANAGER, reason, set};
use crate::cluster::report::Report;

/// The annotation `LEVEL IMAGE`. If `spec.image` is another image, the user has chosen it.
const PIN: &str = "holdfast.io/pinned-image";

/// The condition that only an upgraded cluster has.
const POSSIBLE: &str = "RollbackPossible";

/// The pin is set this long before the level rises, which is several reconciles.
const AHEAD_SECONDS: u64 = 120;

/// Whether `spec.image` is a pin that this release can do without.
fn has_needless_pin(cluster: &Cluster) -> bool {
    cluster.annotations().get(PIN).and_then(|pin| pin.split_once(' ')).is_some_and(|(level, image)| {
        cluster.spec.image.as_deref() == Some(image)
            && level.parse().is_ok_and(|level: u32| level <= FEATURE_LEVEL)
    })
}

/// The Cluster from which this operator builds pods.
pub fn without_pin(cluster: &Cluster) -> Cluster {
    let mut effective = cluster.clone();
    effective.spec.image.take_if(|_| has_needless_pin(cluster));
    effective
}

/// Sets or moves the pin, if that is due.
pub async fn pin(cluster: &Cluster, report: &Report, operator: &Operator) {
    let Some(patch) = patch(cluster, report, &operator.settings.image) else { return };
    let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
    if let Err(error) =
        operator.api::<Cluster>().patch(&cluster.name_any(), &params, &Patch::Merge(patch)).await
    {
        tracing::warn!(error = reason(&error), "cannot pin the image against a rollback; will retry");
    }
}

fn patch(cluster: &Cluster, report: &Report, image: &str) -> Option<Value> {
    let (metadata, pin) = (report.metadata.as_ref()?, format!("{FEATURE_LEVEL} {image}"));
    let is_final = metadata.supported_level == FEATURE_LEVEL
        && (metadata.feature_level == FEATURE_LEVEL
            || metadata.rollback_seconds.is_some_and(|left| left <= AHEAD_SECONDS));
    let is_due = match cluster.spec.image {
        None => was_upgraded(&cluster.status.as_ref()?.conditions),
        Some(_) => has_needless_pin(cluster) && cluster.annotations().get(PIN) != Some(&pin),
    };
    // The version protects an image that the user has just set.
    let own = json!({"resourceVersion": cluster.resource_version(), "annotations": {PIN: pin}});
    (is_final && is_due).then(|| json!({"metadata": own, "spec": {"image": image}}))
}

/// Whether the cluster has run a release with a lower feature level.
pub fn was_upgraded(conditions: &[Condition]) -> bool {
    conditions.iter().any(|condition| condition.r#type == POSSIBLE)
}

/// Says whether the previous release can still open the metadata.
pub fn set_condition(conditions: &mut Vec<Condition>, report: &Report) {
    let Some(metadata) = &report.metadata else { return };
    if metadata.supported_level >= FEATURE_LEVEL
        && metadata.rollback_seconds.is_none()
        && !was_upgraded(conditions)
    {
        return;
    }
    let level = metadata.feature_level;
    let (reason, message) = match metadata.rollback_seconds {
        _ if level >= FEATURE_LEVEL => {
            ("LevelRaised", format!("the pods need a release that supports feature level {level}"))
        }
        Some(_) => {
            ("WithinWindow", format!("the feature level stays {level} until spec.rollbackWindow has passed"))
        }
        None => ("Upgrading", format!("the feature level stays {level} during the upgrade")),
    };
    set(conditions, POSSIBLE, level < FEATURE_LEVEL, reason.to_owned(), message);
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Cluster, FEATURE_LEVEL, PIN, ResourceExt, patch, set_condition, without_pin};

    const OLD: u32 = FEATURE_LEVEL - 1;

    /// Reconciles with this image, and a leader's committed level, supported level and window. Returns whether that pins.
    fn pins(cluster: &mut Cluster, image: &str, (level, supported, left): (u32, u32, Option<u64>)) -> bool {
        let metadata =
            json!({"feature_level": level, "supported_level": supported, "rollback_seconds": left});
        let report =
            from_value(json!({"version": "1", "state": "ready", "metadata": metadata})).expect("a report");
        set_condition(&mut cluster.status.get_or_insert_default().conditions, &report);
        let Some(patch) = patch(cluster, &report, image) else { return false };
        *cluster = Cluster { status: cluster.status.take(), ..from_value(patch).expect("a Cluster") };
        true
    }

    const RAISED: (u32, u32, Option<u64>) = (FEATURE_LEVEL, FEATURE_LEVEL, None);

    #[test]
    fn an_upgrade_is_pinned_before_its_level_rises_and_later_upgrades_proceed() {
        let mut cluster = Cluster::default();
        for leader in [(OLD, OLD, None), (OLD, FEATURE_LEVEL, None), (OLD, FEATURE_LEVEL, Some(600))] {
            assert!(!pins(&mut cluster, "new", leader), "{leader:?}");
        }
        assert!(pins(&mut cluster.clone(), "new", RAISED), "without a window");
        assert!(
            pins(&mut cluster, "new", (OLD, FEATURE_LEVEL, Some(100))) && !pins(&mut cluster, "new", RAISED)
        );
        assert_eq!((cluster.spec.image.as_deref(), without_pin(&cluster).spec.image), (Some("new"), None));
        assert!(pins(&mut cluster, "newer", RAISED));

        let mut chosen = cluster.clone();
        chosen.spec.image = Some("mine".into());
        cluster.annotations_mut().insert(PIN.into(), format!("{} newer", FEATURE_LEVEL + 1));
        for mut obeyed in [chosen, cluster] {
            assert!(!pins(&mut obeyed, "new", RAISED) && without_pin(&obeyed) == obeyed);
        }
    }

    #[test]
    fn a_new_cluster_is_not_pinned() {
        let mut cluster = Cluster::default();
        assert!(!pins(&mut cluster, "new", (0, FEATURE_LEVEL, None)) && !pins(&mut cluster, "new", RAISED));
    }
}
