//! Reads from a Node whether it is about to be rebooted or removed.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

/// With this annotation set to `true`, a drain of the node does not wait. With `reboot`, it does not wait for data that cannot move.
pub const ALLOW_DRAIN: &str = "holdfast.io/allow-drain";

/// The taints with which the cluster autoscaler and Karpenter (v1 and v1beta1) mark a node before they drain it.
const REMOVAL_TAINTS: [&str; 3] =
    ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", "karpenter.sh/disruption"];

/// The taint with which Karpenter marks a node instead of cordoning it, before it drains the node for a reboot.
const REBOOT_TAINT: &str = "karpenter.sh/rebooting";

/// Whether a taint with this key announces a drain.
pub fn announces_drain(key: &str) -> bool {
    key == REBOOT_TAINT || REMOVAL_TAINTS.contains(&key)
}

/// What is about to happen to a node.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Departure {
    /// Nothing.
    #[default]
    Stays,
    /// It is cordoned, for a reboot or for its removal.
    Cordoned,
    /// It is not expected to return.
    Removal,
}

impl Departure {
    /// What the Node announces.
    pub fn of(node: &Node) -> Departure {
        let has_taint = |key: &str| {
            node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == key)
        };
        if node.metadata.deletion_timestamp.is_some() || REMOVAL_TAINTS.into_iter().any(has_taint) {
            Departure::Removal
        } else if has_taint(REBOOT_TAINT)
            || node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
        {
            Departure::Cordoned
        } else {
            Departure::Stays
        }
    }

    /// Whether the node is being drained.
    pub fn is_leaving(self) -> bool {
        self != Departure::Stays
    }
}

/// Whether the user allows a drain of the node, whatever it means for the data.
pub fn is_overridden(node: &Node) -> bool {
    node.annotations().get(ALLOW_DRAIN).is_some_and(|value| value == "true")
}

/// Whether the user says that the node returns from a drain with its disks. An announced removal overrules that.
pub fn will_return(node: &Node) -> bool {
    node.annotations().get(ALLOW_DRAIN).is_some_and(|value| value == "reboot")
        && Departure::of(node) != Departure::Removal
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Departure;

    #[test]
    fn cordons_removal_taints_and_deletions_announce_a_departure() {
        let tainted = |key: &str| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
        for (node, expected) in [
            (json!({}), Departure::Stays),
            (tainted("DeletionCandidateOfClusterAutoscaler"), Departure::Stays),
            (json!({"spec": {"unschedulable": true}}), Departure::Cordoned),
            (tainted("karpenter.sh/rebooting"), Departure::Cordoned),
            (tainted("ToBeDeletedByClusterAutoscaler"), Departure::Removal),
            (tainted("karpenter.sh/disrupted"), Departure::Removal),
            (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), Departure::Removal),
        ] {
            let parsed = serde_json::from_value(node.clone()).expect("a node");
            assert_eq!(Departure::of(&parsed), expected, "{node}");
        }
    }
}
