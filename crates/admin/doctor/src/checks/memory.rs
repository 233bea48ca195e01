//! Pods that use far more memory than they request.

use status::finding::Severity::Warning;
use status::members::{MemberRole, MemberStats};
use status::problem::Code;
use status::text::listed;
use types::ByteSize;

use super::Draft;
use crate::Facts;

/// A pod may use twice its request and this much more. With the default request, a client's smallest default budget fits.
const SLACK: u64 = 256 << 20;

/// The role of each component's process, the label of its pods, and its key in the chart.
const COMPONENTS: [(MemberRole, &str, &str); 3] = [
    (MemberRole::Metadata, "metadata", "metadata"),
    (MemberRole::Agent, "agent", "storage"),
    (MemberRole::Client, "client", "client"),
];

/// Accepted writes are in shared memory, which counts against the pod but is not in the resident set.
fn used_bytes(stats: &MemberStats) -> Option<u64> {
    let dirty = stats.mounts.iter().map(|mount| mount.dirty_bytes);
    Some(dirty.fold(stats.sizing?.resident_bytes, u64::saturating_add))
}

pub(super) fn memory(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(kubernetes) = facts.kubernetes else { return };
    for (role, component, key) in COMPONENTS {
        let members = facts.reporting().filter(|(member, _)| member.role == role);
        let above: Vec<_> = members
            .filter_map(|(member, stats)| {
                let pod = kubernetes.pods_of(component).find(|pod| pod.node == member.node)?;
                let (used, request) = (used_bytes(stats)?, pod.memory_request.unwrap_or(0));
                (used > request.saturating_mul(2).saturating_add(SLACK)).then_some((used, request, pod))
            })
            .collect();
        let Some((used, request, pod)) = above.iter().max_by_key(|(used, ..)| *used) else { continue };
        let requests = format!("cluster.{key}.resources.requests");
        let mut values = format!("{requests}.memory={}Mi", used.div_ceil(SLACK) * (SLACK >> 20));
        // Any value under `resources` replaces all default requests.
        values.extend(pod.cpu_request.iter().map(|cpu| format!(",{requests}.cpu={cpu}")));
        found.push(Draft {
            code: Code::MemoryAboveRequest,
            severity: Warning,
            summary: format!(
                "the {component} on {} uses far more memory than it requests",
                listed(above.iter().map(|(.., pod)| &pod.node))
            ),
            cause: format!(
                "pod {} uses {} and requests {}, so the scheduler may overcommit its node",
                pod.name,
                ByteSize(*used),
                ByteSize(*request)
            ),
            advice: format!(
                "raise the request, or lower the budget with the chart value `cluster.{key}.memory`"
            ),
            command: kubernetes.helm_set(&values),
            claims: Vec::new(),
        });
    }
}
