//! Directories that are in memory, disk files that cannot grow, and slow disks.

use status::finding::Severity::{Failure, Warning};
use status::problem::Code;

use super::Draft;
use crate::Facts;

pub(super) fn filesystems(facts: &Facts<'_>, found: &mut Vec<Draft>) {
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
pub(super) fn is_cramped(facts: &Facts<'_>, node: &str) -> bool {
    let own = facts.reporting().filter(|(member, _)| member.node == node);
    own.flat_map(|(_, stats)| &stats.filesystem_problems).any(|problem| problem.code == Code::DiskCannotGrow)
}
