//! Checks of the nodes and their processes: silence, the storage network, certificates, versions, clocks and kernels.

use std::collections::{BTreeMap, BTreeSet};

use status::admin::NodeState;
use status::finding::Severity::{Hint, Warning};
use status::members::{Member, MemberRole};
use status::problem::{Code, MANUAL, Problem, RENEWAL};
use status::text::{listed, shell_word, span};
use status::{CertificateReport, released};

use super::{Draft, Part, failure_if, outages};
use crate::Facts;

/// A clock may differ from that of most processes by this many milliseconds.
const CLOCK_OFFSET_MAX: u64 = 10_000;

/// The oldest kernel that can mount a volume.
const KERNEL_MIN: (u32, u32) = (5, 10);
/// The oldest kernel with mount_setattr(2), which the CSI driver needs.
const KERNEL_MIN_KUBERNETES: (u32, u32) = (5, 12);
/// The oldest kernel with `MAP_SHARED` on a shared volume.
const KERNEL_SHARED_MAPS: (u32, u32) = (6, 6);

/// Reports NotReady nodes, and silent agents and clients. The check `quorum` reports the metadata replicas.
pub(super) fn silent(facts: &Facts<'_>) -> Vec<(Part, Draft)> {
    let (mut down, mut found) = (BTreeSet::<&String>::new(), Vec::new());
    if let Some(kubernetes) = facts.kubernetes {
        down.extend(
            kubernetes.pods.iter().flatten().map(|pod| &pod.node).filter(|node| kubernetes.is_down(node)),
        );
    }
    for node in &down {
        let draft = Draft {
            code: Code::NodeNotReady,
            severity: Warning,
            summary: format!("{node} is NotReady"),
            cause: "it is off or cut off, or its kubelet has stopped".into(),
            advice: format!("bring it back; if it is gone for good, run `kubectl delete node {node}`"),
            command: facts.on_node(node, "systemctl restart kubelet"),
            claims: facts.claims_on(node),
        };
        found.push((Part::Node((*node).clone()), draft));
    }
    for node in outages::without_agent(facts).filter(|node| down.iter().all(|other| other.as_str() != *node))
    {
        let (cause, advice, command) = match facts.node_state(node) {
            Some(NodeState::Removed) => (
                "its node was removed, but some data still depends on its disks",
                "follow the finding about the removal",
                facts.holdfast("doctor"),
            ),
            _ => (
                "it has stopped, or its node is off or cut off",
                "check the node and its network first, and otherwise restart the agent",
                facts.restart("agent", node),
            ),
        };
        let draft = Draft {
            code: Code::NodeSilent,
            severity: Warning,
            summary: format!("the agent on {node} does not answer"),
            cause: cause.into(),
            advice: advice.into(),
            command,
            claims: Vec::new(),
        };
        found.push((Part::Node(node.to_owned()), draft));
    }
    // A client without mounts may have been stopped on purpose.
    let clients = facts.overview.members().filter(|member| member.role == MemberRole::Client);
    // A client that was restarted with another role is listed twice for a while.
    let (silent, heard): (Vec<&Member>, Vec<&Member>) = clients.partition(|member| member.silent);
    let is_missed = |member: &&Member| {
        !down.contains(&member.node) && heard.iter().all(|other| other.node != member.node)
    };
    for member in silent.into_iter().filter(is_missed) {
        let claims = facts.claims_on(&member.node);
        let draft = (!claims.is_empty()).then(|| Draft {
            code: Code::NodeSilent,
            severity: Warning,
            summary: format!(
                "the client on {} has been silent for {}",
                member.node,
                span(member.age_seconds)
            ),
            cause: "it has stopped, hangs or is cut off, and it still has volumes open".into(),
            advice: "check the node's network first, and otherwise restart the client; if the node is gone for good, remove it".into(),
            command: facts.restart("client", &member.node),
            claims,
        });
        found.extend(draft.map(|draft| (Part::Node(member.node.clone()), draft)));
    }
    found
}

pub(super) fn storage_network(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let problems = facts.overview.report.iter().flat_map(|report| &report.problems);
    for problem in problems.filter(|problem| problem.code == Code::StorageNetwork) {
        let node = problem.subject.as_deref().unwrap_or_default();
        found.push(Draft {
            code: Code::StorageNetwork,
            severity: Warning,
            summary: format!("file data of {node} bypasses the storage network"),
            cause: problem.message.clone(),
            advice: "repair the network, and the data returns to it without a restart".into(),
            command: facts.on_node(node, "ip address"),
            claims: Vec::new(),
        });
    }
}

pub(super) fn certificates(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    // Silent processes count too: an expired certificate may be why they are silent.
    let of_members =
        facts.overview.members().filter_map(|member| member.stats.as_ref()?.certificate.as_ref());
    let own = facts.overview.report.iter().filter_map(|report| report.certificate.as_ref());
    let all: BTreeMap<&str, &CertificateReport> =
        of_members.chain(own).map(|one| (one.identity.as_str(), one)).collect();
    let (now, mut authority) = (facts.overview.at, None);
    let lifetime = |expires: u64| {
        expires.checked_sub(now).map_or("has expired".into(), |left| format!("expires in {}", span(left)))
    };
    for (identity, certificate) in all {
        let mut parts = identity.rsplit('/');
        let (node, role) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let (of_ca, mut causes): (Vec<Problem>, Vec<Problem>) = released::certificate_problems(certificate)
            .into_iter()
            .partition(|one| one.code == Code::CaExpiring);
        authority = authority.or(of_ca.into_iter().next().zip(certificate.ca_expires));
        if certificate.expires < now && causes.is_empty() {
            causes.push(Problem::new(Code::CertificateExpiring, "it was not renewed in time"));
        }
        if let Some(first) = causes.first() {
            let (advice, command) = match causes.iter().any(|cause| cause.field(RENEWAL) == Some(MANUAL)) {
                false => (
                    "let the process reach the leader or the operator; it keeps trying to renew, and a restart tries at once",
                    facts.restart(if role == "operator" { "client" } else { role }, node),
                ),
                true => (
                    "issue a new one into the process's --certs directory; see docs/operate/certificates.md#renew-copied-files",
                    format!(
                        "holdfast cert create DIR --ca CA --role {} --node {}",
                        shell_word(role),
                        shell_word(node)
                    ),
                ),
            };
            found.push(Draft {
                code: first.code,
                severity: failure_if(certificate.expires < now),
                summary: format!(
                    "the {role} certificate of {node} needs attention; it {}",
                    lifetime(certificate.expires)
                ),
                cause: causes.iter().map(Problem::to_string).collect::<Vec<_>>().join("; "),
                advice: advice.into(),
                command,
                claims: if matches!(role, "metadata" | "agent") {
                    facts.all_claims()
                } else {
                    facts.claims_on(node)
                },
            });
        } else if !certificate.handshake_failures.is_empty() {
            found.push(Draft {
                code: Code::HandshakeFailures,
                severity: Warning,
                summary: format!(
                    "TLS handshakes of the {role} process on {node} have failed in the last minute"
                ),
                cause: listed(&certificate.handshake_failures),
                advice: "renew the peer's certificate, or set its clock".into(),
                command: facts.holdfast("cert status"),
                claims: Vec::new(),
            });
        }
    }
    found.extend(authority.map(|(cause, expires)| Draft {
        code: Code::CaExpiring,
        severity: failure_if(expires < now),
        summary: format!("the cluster's CA {}", lifetime(expires)),
        cause: cause.message,
        advice: "rotate the CA; with copied certificates, see docs/operate/certificates.md#replace-the-ca-by-hand".into(),
        command: facts.holdfast("cert rotate-ca"),
        claims: facts.all_claims(),
    }));
}

pub(super) fn versions(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let heard = || facts.overview.members().filter(|member| !member.silent);
    let mut releases: BTreeMap<_, Vec<_>> = BTreeMap::new();
    // A process that has just started has sent no statistics yet. Release 0.1.0 never does.
    for member in heard().filter(|member| member.stats.is_some() || member.level == 0) {
        let version = member.stats.as_ref().map_or("0.1.0", |stats| &stats.version);
        releases.entry((member.level, numbers(version), version)).or_default().push(member);
    }
    let mut causes = Vec::new();
    releases.pop_last();
    for ((level, _, version), members) in &releases {
        let names = listed(members.iter().map(|member| format!("{} on {}", member.role, member.node)));
        causes.push(format!("release {version} with feature level {level} still runs as {names}"));
    }
    if causes.is_empty() {
        causes.extend(facts.metadata().iter().flat_map(|metadata| metadata.level_blockers.clone()));
    }
    if let Some(kubernetes) = facts.kubernetes {
        let pods =
            ["metadata", "agent", "client"].into_iter().flat_map(|component| kubernetes.pods_of(component));
        let images: BTreeSet<&String> = pods.map(|pod| &pod.image).collect();
        causes.extend((images.len() > 1).then(|| format!("the pods use the images {}", listed(images))));
    }
    if causes.is_empty() {
        return;
    }
    let old = || releases.values().flatten();
    // The order of the manual: metadata, agents, clients.
    let next =
        old().min_by_key(|member| (member.role != MemberRole::Metadata, member.role != MemberRole::Agent));
    let install =
        "install the new binary on each node, and upgrade one process at a time; see docs/operate/upgrade.md";
    let (advice, command) = match (facts.kubernetes, next) {
        (Some(kubernetes), _) => (
            "let the upgrade finish; the Cluster's message says what it waits for",
            kubernetes.kubectl("get clusters.holdfast.io --watch"),
        ),
        (None, Some(next)) if next.role == MemberRole::Client => {
            (install, facts.on_node(&next.node, "systemctl reload holdfast-client"))
        }
        (None, Some(next)) => (install, facts.restart(&next.role.to_string(), &next.node)),
        (None, None) => (install, facts.holdfast("status")),
    };
    let clients = old().filter(|member| member.role == MemberRole::Client);
    found.push(Draft {
        code: Code::UpgradeUnfinished,
        severity: Warning,
        summary: "an upgrade is unfinished, so new features may be unavailable".into(),
        cause: causes.join("; "),
        advice: advice.into(),
        command,
        claims: clients.flat_map(|member| facts.claims_on(&member.node)).collect(),
    });
}

/// The numbers at the start of a version such as `6.8.0-41-generic`.
fn numbers(version: &str) -> Vec<u32> {
    version.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok()).collect()
}

/// Compares clocks with the median, because the wrong one may be the leader's.
pub(super) fn clocks(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let mut offsets: Vec<(i64, &String)> =
        facts.reporting().filter_map(|(member, _)| Some((member.clock_offset_ms?, &member.node))).collect();
    offsets.sort_unstable();
    let middle = [offsets.len().saturating_sub(1) / 2, offsets.len() / 2];
    let middle = middle.into_iter().filter_map(|index| Some(offsets.get(index)?.0));
    let Some(median) = middle.min_by_key(|offset| offset.unsigned_abs()) else { return };
    let wrong = offsets.into_iter().filter(|(offset, _)| offset.abs_diff(median) > CLOCK_OFFSET_MAX);
    for (node, offset) in wrong.map(|(offset, node)| (node, offset)).collect::<BTreeMap<_, _>>() {
        let direction = if offset > median { "ahead of" } else { "behind" };
        found.push(Draft {
            code: Code::ClockSkew,
            severity: Warning,
            summary: format!(
                "the clock of {node} is {} {direction} the others",
                span(offset.abs_diff(median) / 1000)
            ),
            cause: "its time is not synchronized; files get wrong times, and certificates may be rejected"
                .into(),
            advice: "turn on NTP; clocks may be set while Holdfast runs".into(),
            command: facts.on_node(node, "timedatectl set-ntp true"),
            claims: facts.claims_on(node),
        });
    }
}

pub(super) fn kernels(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    old_kernels(facts, found);
    io_uring(facts, found);
}

/// Only data disks count. The pods of metadata replicas have a seccomp profile, which usually forbids io_uring.
fn io_uring(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for (member, stats) in facts.reporting() {
        let has_data_disks = matches!(member.role, MemberRole::Agent | MemberRole::Standalone);
        let Some(error) = stats.io_uring_error.as_ref().filter(|_| has_data_disks) else { continue };
        found.push(Draft {
            code: Code::NoIoUring,
            severity: Hint,
            summary: format!("the disks of {} are slower than they could be", member.node),
            cause: format!("io_uring is unavailable, so each disk has at most 8 requests in flight: {error}"),
            advice: "set kernel.io_uring_disabled to 0, allow io_uring in any seccomp profile, and restart the process that \
                     serves the disks"
                .into(),
            command: facts.on_node(&member.node, "sysctl kernel.io_uring_disabled"),
            claims: Vec::new(),
        });
    }
}

fn old_kernels(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let mut kernels = BTreeMap::new();
    if let Some(kubernetes) = facts.kubernetes {
        let nodes = kubernetes.pods.iter().flatten().filter_map(|pod| kubernetes.node(&pod.node));
        kernels.extend(nodes.map(|node| (&node.name, &node.kernel)));
    }
    let (oldest, requirement) = match facts.kubernetes {
        Some(_) => (KERNEL_MIN_KUBERNETES, "on Kubernetes, Holdfast needs Linux 5.12 or newer"),
        None => (KERNEL_MIN, "Holdfast needs Linux 5.10 or newer"),
    };
    let reported = facts.reporting().map(|(member, stats)| (&member.node, &stats.kernel));
    for (node, kernel) in kernels.into_iter().chain(reported).collect::<BTreeSet<_>>() {
        let [major, minor, ..] = numbers(kernel)[..] else { continue };
        let shared = facts
            .claims(|claim| claim.mounts.len() > 1 && claim.mounts.iter().any(|mount| mount.node == *node));
        let (cause, claims) = match (major, minor) {
            old if old < oldest => (requirement, facts.claims_on(node)),
            old if old < KERNEL_SHARED_MAPS && !shared.is_empty() => {
                ("before Linux 6.6, mmap with MAP_SHARED fails on shared volumes", shared)
            }
            _ => continue,
        };
        let has_disks = facts.overview.nodes.iter().any(|one| one.name == *node && one.storage.is_some());
        found.push(Draft {
            code: Code::OldKernel,
            severity: failure_if((major, minor) < oldest),
            summary: format!("{node} runs Linux {kernel}"),
            cause: cause.into(),
            advice: "take the node out of service, and boot it with a newer kernel".into(),
            command: match facts.kubernetes {
                Some(_) => format!("kubectl drain {} --ignore-daemonsets", shell_word(node)),
                None if facts.is_standalone() => "systemctl stop holdfast".into(),
                None if has_disks => facts.holdfast(&format!("node drain {} --wait", shell_word(node))),
                None => facts.on_node(node, "systemctl stop holdfast-client"),
            },
            claims,
        });
    }
}
