//! Read caches whose disks fail, hang or have no space. A cache that has reached its size is no finding.

use status::activity::{CacheState, ReadCacheReport};
use status::finding::Severity::Warning;
use status::members::MemberRole;
use status::problem::{Code, Problem};
use types::ByteSize;

use super::Draft;
use crate::Facts;

pub(super) const NAME: &str = "read-cache";

/// A cache that its filesystem keeps below this part of its size is a finding.
const USEFUL_PART: u64 = 10;

pub(super) fn caches(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for (member, stats) in facts.reporting() {
        let Some(cache) = &stats.read_cache else { continue };
        let Some(problem) = cache.problem().or_else(|| lack_of_space(cache)) else { continue };
        let (advice, look) = match cache.state {
            CacheState::DiskFull => {
                ("free space on that filesystem, or give the cache a directory on another one", "df -h")
            }
            CacheState::Hung => {
                ("repair or replace that disk; the cache holds nothing that must be saved", KERNEL_LOG)
            }
            _ => (
                "repair the disk or the directory, or give the cache another one; it holds nothing that must be saved",
                KERNEL_LOG,
            ),
        };
        let node = &member.node;
        let (owner, command) = match member.role {
            // A gateway has a name of its own, and its machine is not known.
            MemberRole::Gateway => (node.clone(), facts.holdfast(&format!("doctor --check {NAME}"))),
            MemberRole::Standalone => (node.clone(), facts.on_node(node, look)),
            role => (format!("the {role} on {node}"), facts.on_node(node, look)),
        };
        let is_mounted = |volume: &String| stats.mounts.iter().any(|mount| mount.volume == *volume);
        found.push(Draft {
            code: problem.code,
            severity: Warning,
            summary: format!("reads bypass the cache of {owner}, and may be slow"),
            cause: problem.message,
            advice: advice.into(),
            command,
            claims: facts.claims(|claim| is_mounted(&claim.volume)),
        });
    }
}

fn lack_of_space(cache: &ReadCacheReport) -> Option<Problem> {
    (cache.state == CacheState::DiskFull && cache.used_bytes < cache.size_bytes / USEFUL_PART).then(|| {
        let (dir, used, size) = (cache.dir.display(), ByteSize(cache.used_bytes), ByteSize(cache.size_bytes));
        let why = "its filesystem is nearly full, and the cache leaves part of it free";
        Problem::new(Code::ReadCacheNoSpace, format!("the read cache in {dir} holds {used} of {size}: {why}"))
    })
}

const KERNEL_LOG: &str = "dmesg --level=err,warn";
