//! Directories that are in memory, disk files that cannot grow or should be enlarged, and slow disks.

use status::disk_file;
use status::finding::Severity::{Failure, Warning};
use status::problem::Code;

use super::Draft;
use crate::Facts;

pub(super) fn filesystems(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    found.extend(small_files(facts));
    for (member, stats) in facts.reporting() {
        let node = &member.node;
        for problem in &stats.filesystem_problems {
            let (severity, summary, advice, claims) = match problem.code {
                Code::VolatileStorage => (
                    Warning,
                    format!("a reboot of {node} erases what Holdfast stores there"),
                    "move the directory to a disk; see docs/install/directories.md#move-a-directory",
                    facts.all_claims(),
                ),
                Code::DiskCannotGrow => (
                    Failure,
                    format!("the disk file on {node} cannot grow, so writes that need it fail"),
                    "free space on its filesystem, or keep less free; see docs/install/directories.md#the-disk-file",
                    Vec::new(),
                ),
                _ => continue,
            };
            found.push(Draft {
                code: problem.code,
                severity,
                summary,
                cause: problem.message.clone(),
                advice: advice.into(),
                command: facts.on_node(node, "df -hT"),
                claims,
            });
        }
    }
}

/// The disk files that are nearly full, although their filesystems have room.
pub(super) fn small_files(facts: &Facts<'_>) -> Option<Draft> {
    let problems = facts.reporting().flat_map(|(member, stats)| {
        stats.filesystem_problems.iter().map(|problem| (member.node.as_str(), problem))
    });
    let (nodes, gib) = disk_file::of_nodes(problems)?;
    let (advice, command) = match facts.kubernetes {
        Some(kubernetes) => (
            "enlarge the files; the size applies to every storage node, so check that it fits on the others too".to_owned(),
            kubernetes.helm_set(&format!("{}={gib}Gi", disk_file::CHART_VALUE)),
        ),
        None if facts.is_standalone() => {
            (format!("restart `holdfast up` with --capacity {gib}GiB"), "systemctl edit --full holdfast".to_owned())
        }
        None => (
            format!("restart these agents with --capacity {gib}GiB, one at a time"),
            "ssh -t NODE systemctl edit --full holdfast-agent".to_owned(),
        ),
    };
    Some(Draft {
        code: Code::DiskFileSmall,
        severity: Warning,
        summary: format!(
            "the disk file on {nodes} is nearly full, but its filesystem has room for {gib} GiB"
        ),
        cause: "by default, the file takes only half of the space that was free when it was created".into(),
        advice: format!("{advice}; see docs/install/directories.md#enlarge-the-disk-file"),
        command,
        claims: Vec::new(),
    })
}

pub(super) fn slow_disks(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for (member, stats) in facts.reporting() {
        let slow = stats.filesystem_problems.iter().filter(|problem| problem.code == Code::DiskSlow);
        found.extend(slow.map(|problem| Draft {
            code: problem.code,
            severity: Warning,
            summary: format!("on {}, {}", member.node, problem.message),
            cause: "the device is throttled, failing or used by other programs; writes with a copy on it wait for it".into(),
            advice: format!("remove the cause, or move its data away with `{}`", facts.holdfast("disk drain DISK")),
            command: facts.on_node(&member.node, "iostat -x 1 5"),
            claims: Vec::new(),
        }));
    }
}

/// Whether [`filesystems`] already explains why the disk file of a node is full.
pub(super) fn is_explained(facts: &Facts<'_>, node: &str) -> bool {
    let own = facts.reporting().filter(|(member, _)| member.node == node);
    own.flat_map(|(_, stats)| &stats.filesystem_problems)
        .any(|problem| matches!(problem.code, Code::DiskCannotGrow | Code::DiskFileSmall))
}
