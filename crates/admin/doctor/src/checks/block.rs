//! Checks of the loop devices through which pods use block volumes.

use status::finding::Severity::{Failure, Warning};
use status::overview::Claim;
use status::problem::{Code, code_in};

use super::Draft;
use super::claims::remount;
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
    facts.overview.claims.iter().for_each(|claim| held(facts, claim, found));
}

/// The finding for a device that has lost writes, although its mount works.
pub(super) fn failed(facts: &Facts<'_>, claim: &Claim, node: &str) -> Draft {
    let (advice, command) = match claim.namespace {
        Some(_) => remount(facts, claim, node),
        None => (
            "unmount the device, detach it, and attach it again".into(),
            facts.on_node(node, "losetup --list"),
        ),
    };
    Draft {
        code: Code::WritesLost,
        severity: Failure,
        summary: format!("the device of {} on {node} returns errors", claim.title()),
        cause:
            "it has lost unflushed writes, usually because the node was fenced; all flushed data is intact"
                .into(),
        advice,
        command,
        claims: vec![claim.title()],
    }
}

/// Kubelet creates no event if it cannot unstage a volume, so the only sign is a mount that has outlived the pods of its node.
fn held(facts: &Facts<'_>, claim: &Claim, found: &mut Vec<Draft>) {
    if !claim.details.as_ref().is_some_and(|volume| volume.block) {
        return;
    }
    // A silent node reports no figures, and has a finding of its own.
    for mount in claim.mounts.iter().filter(|mount| mount.stats.is_some() && mount.has_pod == Some(false)) {
        found.push(Draft {
            code: Code::DeviceHeld,
            severity: Warning,
            summary: format!("{} still has the device of {}, which no pod there uses", mount.node, claim.title()),
            cause: "unless a pod has just ended, something on the node keeps it open, such as LVM after it has activated a \
                    guest's volume group"
                .into(),
            advice: "find what is stacked on the loop device, and deactivate or unmount it; the driver's log names the device"
                .into(),
            command: facts.on_node(&mount.node, "lsblk"),
            claims: vec![claim.title()],
        });
    }
}
