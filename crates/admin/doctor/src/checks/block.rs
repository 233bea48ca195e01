//! Checks of the loop devices through which pods use block volumes.

use status::finding::Severity::Warning;
use status::overview::Claim;
use status::problem::{Code, code_in};

use super::Draft;
use super::workloads::{claims_waiting_on, errors_by_node};
use crate::Facts;

/// The name of the check.
pub(super) const NAME: &str = "block-devices";

pub(super) fn is_about_loop_devices(message: &str) -> bool {
    code_in(message) == Code::NoLoop
}

pub(super) fn devices(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(kubernetes) = facts.kubernetes else { return };
    for (node, (severity, error)) in errors_by_node(kubernetes, is_about_loop_devices) {
        found.push(Draft {
            code: Code::NoLoop,
            severity,
            summary: format!("{node} cannot attach block volumes without loop devices"),
            cause: error.into(),
            advice: "load the kernel module, and add it to /etc/modules-load.d; Kubernetes then retries"
                .into(),
            command: facts.on_node(node, "modprobe loop"),
            claims: claims_waiting_on(kubernetes, node),
        });
    }
    // After an error, the pods of a claim may only be unknown.
    if facts.overview.errors.is_empty() {
        facts.overview.claims.iter().for_each(|claim| held(facts, claim, found));
    }
}

/// Kubelet creates no event if it cannot unstage a volume, so the only sign is a mount that has outlived all pods.
fn held(facts: &Facts<'_>, claim: &Claim, found: &mut Vec<Draft>) {
    let is_block = claim.details.as_ref().is_some_and(|volume| volume.block);
    if !is_block || claim.namespace.is_none() || !claim.pods.is_empty() {
        return;
    }
    // A silent node reports no figures, and has a finding of its own.
    for mount in claim.mounts.iter().filter(|mount| mount.stats.is_some()) {
        found.push(Draft {
            code: Code::DeviceHeld,
            severity: Warning,
            summary: format!("{} still has the device of {}, which no pod uses", mount.node, claim.title()),
            cause: "something on the node keeps it open, such as LVM after it has activated a guest's volume group".into(),
            advice: "find what is stacked on the loop device, and deactivate or unmount it; the driver's log names the device"
                .into(),
            command: facts.on_node(&mount.node, "lsblk"),
            claims: vec![claim.title()],
        });
    }
}
