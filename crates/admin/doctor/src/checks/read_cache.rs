//! Read caches whose disks fail or hang. A full cache is no finding.

use status::activity::CacheState;
use status::finding::Severity::Warning;
use status::members::MemberRole;

use super::Draft;
use crate::Facts;

pub(super) const NAME: &str = "read-cache";

pub(super) fn caches(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for (member, stats) in facts.reporting() {
        let Some(cache) = &stats.read_cache else { continue };
        let Some(problem) = cache.problem() else { continue };
        let node = &member.node;
        let (owner, command) = match member.role {
            // A gateway has a name of its own, and its machine is not known.
            MemberRole::Gateway => (node.clone(), facts.holdfast(&format!("doctor --check {NAME}"))),
            MemberRole::Standalone => (node.clone(), facts.on_node(node, KERNEL_LOG)),
            role => (format!("the {role} on {node}"), facts.on_node(node, KERNEL_LOG)),
        };
        let is_mounted = |volume: &String| stats.mounts.iter().any(|mount| mount.volume == *volume);
        found.push(Draft {
            code: problem.code,
            severity: Warning,
            summary: format!("reads bypass the cache of {owner}, and may be slow"),
            cause: problem.message,
            advice: match cache.state {
                CacheState::Hung => "repair or replace that disk; the cache holds nothing that must be saved",
                _ => "repair the disk or the directory, or give the cache another one; it holds nothing that must be saved",
            }
            .into(),
            command,
            claims: facts.claims(|claim| is_mounted(&claim.volume)),
        });
    }
}

const KERNEL_LOG: &str = "dmesg --level=err,warn";
