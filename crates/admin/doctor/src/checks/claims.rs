//! Checks of single claims: their mounts, their free space, and their provisioning.

use status::finding::Severity::{Failure, Hint, Warning};
use status::members::{MountStats, STALLED_SECONDS};
use status::overview::Claim;
use status::problem::Code;
use status::text::{count, listed, shell_word, span};
use types::ByteSize;

use super::block::is_about_loop_devices;
use super::workloads::{is_about_fuse, is_about_kubelet_dir};
use super::{Draft, failure_if, leases, percent};
use crate::Facts;
use crate::commands::kubectl;

/// A claim is nearly full at the first percentage, and full at the second.
const NEARLY_FULL: u128 = 90;
const FULL: u128 = 99;

/// Provisioning may take this many seconds.
const PENDING_SECONDS_MAX: u64 = 60;

/// So many calls must have waited for durability before that is worth a hint.
const SYNC_WAITS_MIN: u64 = 100;

pub(super) fn sync_method(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for claim in &facts.overview.claims {
        for mount in &claim.mounts {
            let waits = mount.stats.as_ref().map_or(0, |stats| stats.sync_waits);
            if waits < SYNC_WAITS_MIN {
                continue;
            }
            let advice = match claim.namespace {
                Some(_) => {
                    "once the feature level is raised, stop all pods of the claim on that node and start them again; if the \
                            hint returns, load the node's loop module"
                }
                None => {
                    "stop `holdfast up` there and start it again, as root and with access to loop devices"
                }
            };
            found.push(Draft {
                code: Code::SlowSyncMethod,
                severity: Hint,
                summary: format!("small files of {} on {} are slower than they could be", claim.title(), mount.node),
                cause: format!(
                    "sync does not reach this mount, because it was made before the upgrade to release 0.5 was complete, without \
                     root, or without a loop device; so it uses the sync method close, and {waits} calls have waited until their \
                     change was durable"
                ),
                advice: advice.into(),
                command: facts.on_node(&mount.node, "findmnt -t fuse.holdfast"),
                claims: vec![claim.title()],
            });
        }
    }
}

pub(super) fn mounts(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for claim in &facts.overview.claims {
        for mount in &claim.mounts {
            found.extend(mount.stats.as_ref().and_then(|stats| of_mount(facts, claim, &mount.node, stats)));
        }
    }
    let failed = facts.kubernetes.iter().flat_map(|kubernetes| &kubernetes.failed_mounts);
    let has_own_check = |message: &str| {
        is_about_fuse(message) || is_about_kubelet_dir(message) || is_about_loop_devices(message)
    };
    for mount in failed.filter(|mount| !has_own_check(&mount.message)) {
        let (what, advice, verb) = match mount.is_lost {
            true => ("has lost its mount", "delete the pod; its replacement gets a new mount", "delete"),
            false => {
                ("cannot mount its volume", "remove the cause; Kubernetes retries the mount", "describe")
            }
        };
        // The pod's owner can forge the event, but not the figures of the node's engine.
        let claims = facts.overview.claims.iter().filter(|claim| claim.title() == mount.claim);
        let is_served = claims.flat_map(|claim| &claim.mounts).any(|served| {
            served.node == mount.node && served.stats.as_ref().is_some_and(|stats| !stats.session_lost)
        });
        found.push(Draft {
            code: if mount.is_lost { Code::MountLost } else { Code::MountFailed },
            severity: failure_if(mount.is_lost && !is_served),
            summary: format!("pod {}/{} on {} {what}", mount.namespace, mount.pod, mount.node),
            cause: format!("an event of the pod says: {}", mount.message),
            advice: advice.into(),
            command: kubectl(&mount.namespace, &format!("{verb} pod {}", shell_word(&mount.pod))),
            claims: vec![mount.claim.clone()],
        });
    }
}

fn of_mount(facts: &Facts<'_>, claim: &Claim, node: &str, stats: &MountStats) -> Option<Draft> {
    let mount = format!("the mount of {} on {node}", claim.title());
    if stats.session_lost {
        fenced(facts, claim, node)
    } else if stats.device_failed {
        Some(super::block::failed(facts, claim, node))
    } else if stats.oldest_request_seconds >= STALLED_SECONDS {
        let is_data_away =
            facts.leader().is_some_and(|report| report.data.copies_now + report.data.damaged_copies == 0);
        let (cause, advice, command) = match is_data_away {
            false if leases::waits_for_another(facts, claim, node) => (
                "another node has not returned its lease on a file of this volume",
                "look at that node, not at this one",
                facts.holdfast(&format!("doctor --check {}", leases::NAME)),
            ),
            true => (
                "some data has no reachable copy",
                "bring the disks back",
                facts.holdfast("doctor --check copies"),
            ),
            false => (
                "a disk is slow, the node cannot reach an agent, or its engine hangs",
                "look for slow calls in the client's log; restarting the engine keeps the mounts",
                match facts.kubernetes {
                    Some(_) => facts.restart("client", node),
                    None if facts.is_standalone() => "systemctl reload holdfast".into(),
                    None => facts.on_node(node, "systemctl reload holdfast-client"),
                },
            ),
        };
        let summary =
            format!("a request to {mount} has been waiting for {}", span(stats.oldest_request_seconds));
        let (cause, advice) = (cause.into(), advice.into());
        Some(Draft {
            code: Code::MountStalled,
            severity: Failure,
            summary,
            cause,
            advice,
            command,
            claims: vec![claim.title()],
        })
    } else {
        let (advice, command) = remount(facts, claim, node);
        (stats.lost_files > 0).then(|| Draft {
            code: Code::WritesLost,
            severity: Warning,
            summary: format!("{mount} has lost unsynced writes to {}", count(stats.lost_files, "file")),
            cause: "the data could not be stored; the client's log says why".into(),
            advice: format!("check the application's files; to clear this finding, {advice}"),
            command,
            claims: vec![claim.title()],
        })
    }
}

fn fenced(facts: &Facts<'_>, claim: &Claim, node: &str) -> Option<Draft> {
    // An event about the same mount is more exact, because it names the pod.
    let mut events = facts.kubernetes.iter().flat_map(|kubernetes| &kubernetes.failed_mounts);
    let (advice, command) = remount(facts, claim, node);
    (!events.any(|mount| mount.is_lost && mount.node == node && mount.claim == claim.title())).then(|| Draft {
        code: Code::MountLost,
        severity: Failure,
        summary: format!("the mount of {} on {node} returns errors", claim.title()),
        cause: "its session has ended: the node was fenced while it was out of contact, or the session was evicted".into(),
        advice,
        command,
        claims: vec![claim.title()],
    })
}

/// The advice and the command that give a node a new mount of a claim.
pub(super) fn remount(facts: &Facts<'_>, claim: &Claim, node: &str) -> (String, String) {
    let Some(namespace) = &claim.namespace else {
        return ("mount the volume again".into(), facts.restart("client", node));
    };
    match &claim.pods[..] {
        [pod] if claim.mounts.iter().all(|mount| mount.node == node) => (
            "delete the pod; its replacement gets a new mount".into(),
            kubectl(namespace, &format!("delete pod {}", shell_word(pod))),
        ),
        pods => (
            format!("delete those of the claim's pods ({}) that run on {node}", listed(pods)),
            kubectl(namespace, &format!("get pods --field-selector spec.nodeName={}", shell_word(node))),
        ),
    }
}

pub(super) fn full(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for claim in &facts.overview.claims {
        // A device can be overwritten, however much of it is allocated.
        let Some(volume) = claim.details.as_ref().filter(|volume| !volume.read_only && !volume.block) else {
            continue;
        };
        let (bytes, inodes) =
            (percent(volume.used_bytes, volume.limit_bytes), percent(volume.inodes, volume.limit_inodes));
        let (used, title) = (bytes.max(inodes), claim.title());
        if used < NEARLY_FULL {
            continue;
        }
        let larger_mib = volume.limit_bytes.max(volume.used_bytes).div_ceil(1 << 20) * 2;
        let quota = |limit: String| {
            facts.holdfast(&format!("quota set --volume {limit} --in {}", shell_word(&title)))
        };
        let (advice, command) = match (&claim.namespace, &claim.claim) {
            _ if inodes > bytes => (
                "delete files, or raise the limit",
                quota(format!("--inodes {}", volume.inodes.saturating_mul(2))),
            ),
            _ if volume.limit_bytes < volume.size_bytes => {
                ("delete files, or remove the volume's byte quota", quota("--bytes none".into()))
            }
            (Some(namespace), Some(name)) => {
                let patch = serde_json::json!({"spec": {"resources": {"requests": {"storage": format!("{larger_mib}Mi")}}}});
                let words =
                    format!("patch pvc {} --patch {}", shell_word(name), shell_word(&patch.to_string()));
                ("delete files, or expand the claim", kubectl(namespace, &words))
            }
            _ => (
                "delete files, or enlarge the volume",
                facts.holdfast(&format!("volume resize {} --size {larger_mib}MiB", shell_word(&title))),
            ),
        };
        found.push(Draft {
            code: Code::VolumeFull,
            // A tenant that fills its own claim is no failure of the cluster.
            severity: failure_if(used >= FULL && claim.namespace.is_none()),
            summary: format!("{title} is {used}% full"),
            cause: match inodes > bytes {
                true => format!("it has {} of at most {} inodes", volume.inodes, volume.limit_inodes),
                false => format!(
                    "its files use {} of {}",
                    ByteSize(volume.used_bytes),
                    ByteSize(volume.limit_bytes)
                ),
            },
            advice: advice.into(),
            command,
            claims: vec![title],
        });
    }
}

pub(super) fn pending(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(kubernetes) = facts.kubernetes else { return };
    let stopped = ["csi-controller", "operator"].into_iter().find(|component| kubernetes.lacks(component));
    for claim in &kubernetes.pending_claims {
        let on_claim =
            |verb: &str| kubectl(&claim.namespace, &format!("{verb} pvc {}", shell_word(&claim.name)));
        let (cause, advice, command) = match (stopped, &claim.error) {
            (Some(component), _) => {
                (format!("holdfast-{component} has no pod"), "start it", kubernetes.scale_up(component))
            }
            (None, Some(error)) => (
                error.clone(),
                "remove the cause; if the claim itself is wrong, delete it and create it again",
                on_claim("describe"),
            ),
            (None, None) if claim.seconds > PENDING_SECONDS_MAX => (
                "the CSI controller has not answered".into(),
                "restart the controller; mounted volumes are not affected",
                kubernetes.kubectl("rollout restart deployment/holdfast-csi-controller"),
            ),
            (None, None) => continue,
        };
        let title = format!("{}/{}", claim.namespace, claim.name);
        let summary = format!("{title} has been Pending for {}", span(claim.seconds));
        found.push(Draft {
            code: Code::ClaimPending,
            severity: Warning,
            summary,
            cause,
            advice: advice.into(),
            command,
            claims: vec![title],
        });
    }
}
