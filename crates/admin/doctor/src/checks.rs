//! The table of checks. docs/operate/doctor.md describes each of them, and the runbooks refer to their names.
//!
//! | module | has |
//! |---|---|
//! | `metadata` | whether the facts are complete, the quorum, backups |
//! | `metadata_sets` | no check: what `quorum` says about sets of servers |
//! | `replica_lag` | metadata replicas that do not catch up |
//! | `metadata_disks` | slow and hung disks under the metadata |
//! | `metadata_load` | partitions whose leader is the limit, and the setting to raise |
//! | `data` | copies, disks, space, corruption |
//! | `readability` | files and snapshots that cannot be read; data below its policy |
//! | `placement` | data on the wrong node or class; classes and nodes that are too full for their volumes |
//! | `stretch` | two data centers: outages, and a layout that would not survive one |
//! | `background` | the scrub, jobs, the bucket |
//! | `volume_backups` | backup targets, plans and restores; volumes without a plan |
//! | `replication` | other sites, recovery points, conflicts |
//! | `gateways` | Gateway resources that are not ready, or degraded |
//! | `nodes` | silent nodes, the storage network, certificates, versions, clocks, kernels |
//! | `node_access` | nodes that ask for volumes without a grant |
//! | `filesystems` | directories in memory; disk files that cannot grow, or should be enlarged |
//! | `claims` | mounts, full claims, pending claims |
//! | `keys` | encrypted volumes whose keys cannot be rotated |
//! | `block` | nodes without loop devices; devices that a node keeps open |
//! | `leases` | mounts of shared volumes that keep others waiting |
//! | `small_writes` | shared volumes that would be faster in the mode `cached` |
//! | `read_cache` | read caches whose disks fail, hang or have no space |
//! | `memory` | pods that use far more memory than they request |
//! | `workloads` | FUSE, kubelet's directory, Holdfast's pods, the Cluster resource |
//! | `outages` | no check: which zones, nodes, processes and disks are down |
//! | `redundancy` | no check: whether enough nodes are left for the copies of a claim |
//! | `causes` | no check: the findings that follow from one cause |

mod background;
mod block;
mod causes;
mod claims;
mod data;
mod filesystems;
mod gateways;
mod keys;
mod leases;
mod memory;
mod metadata;
mod metadata_disks;
mod metadata_load;
mod metadata_sets;
mod node_access;
mod nodes;
mod outages;
mod placement;
mod read_cache;
mod readability;
mod redundancy;
mod replica_lag;
mod replication;
mod small_writes;
mod stretch;
mod volume_backups;
mod workloads;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use status::finding::{Finding, Listing, Severity};
use status::problem::Code;

pub use self::causes::shows_cause;
pub use self::data::capacity_warning;
pub use self::small_writes::SmallWrites;
use crate::Facts;

/// The check that reports missing facts. While it has a finding, the silence of another check proves nothing.
pub const INCOMPLETE: &str = "api";

/// A check lists this many findings, and sums up the others in one more.
const FINDINGS_MAX: usize = 20;

/// A check.
pub struct Check {
    /// Its name, which does not change between releases.
    pub name: &'static str,
    /// Whether it applies only on Kubernetes.
    pub needs_kubernetes: bool,
    run: fn(&Facts<'_>, &mut Vec<Draft>),
    /// Its findings about single parts, which the outage of that part explains.
    run_on_parts: OnParts,
}

type OnParts = fn(&Facts<'_>) -> Vec<(Part, Draft)>;

impl Check {
    const fn and(self, run_on_parts: OnParts) -> Check {
        Check { run_on_parts, ..self }
    }
}

const fn everywhere(name: &'static str, run: fn(&Facts<'_>, &mut Vec<Draft>)) -> Check {
    Check { name, needs_kubernetes: false, run, run_on_parts: |_| Vec::new() }
}

const fn on_kubernetes(name: &'static str, run: fn(&Facts<'_>, &mut Vec<Draft>)) -> Check {
    Check { name, needs_kubernetes: true, run, run_on_parts: |_| Vec::new() }
}

/// All checks, in the order of their findings.
pub const CHECKS: &[Check] = &[
    everywhere("quorum", metadata::quorum).and(metadata::away_replicas),
    everywhere(INCOMPLETE, metadata::api),
    everywhere("replica-lag", replica_lag::stuck),
    everywhere("metadata-disks", metadata_disks::disks),
    everywhere("metadata-load", metadata_load::load),
    everywhere("stretch", stretch::stretch),
    everywhere("copies", data::copies),
    everywhere("readability", readability::readability),
    everywhere("disks", data::disks).and(data::unavailable_disks),
    everywhere("nodes", |_, _| {}).and(nodes::silent),
    everywhere("storage-network", nodes::storage_network),
    everywhere("space", data::space),
    everywhere("filesystems", filesystems::filesystems),
    everywhere("placement", placement::placement),
    everywhere("corruption", data::corruption),
    everywhere(leases::NAME, leases::holders),
    everywhere("mounts", claims::mounts),
    everywhere(small_writes::NAME, small_writes::small_writes),
    everywhere("sync-method", claims::sync_method),
    everywhere("full-claims", claims::full),
    everywhere(read_cache::NAME, read_cache::caches),
    everywhere("certificates", nodes::certificates),
    everywhere(node_access::NAME, node_access::node_access),
    everywhere("keys", keys::keys),
    everywhere("backup", metadata::backup),
    everywhere("volume-backups", volume_backups::volume_backups),
    everywhere("bucket", background::bucket),
    everywhere("replication", replication::replication),
    everywhere("scrub", background::scrub),
    everywhere("jobs", background::jobs),
    everywhere("versions", nodes::versions),
    everywhere("clocks", nodes::clocks),
    everywhere("kernels", nodes::kernels),
    on_kubernetes("fuse", workloads::fuse),
    on_kubernetes(block::NAME, block::devices),
    on_kubernetes("kubelet-dir", workloads::kubelet_dir),
    on_kubernetes("pending-claims", claims::pending),
    on_kubernetes("pods", workloads::pods).and(workloads::broken_pods),
    on_kubernetes("memory", memory::memory),
    on_kubernetes("gateways", gateways::gateways),
    on_kubernetes("cluster", workloads::cluster),
];

/// A [`Finding`] without the name of its check.
#[derive(Clone)]
struct Draft {
    code: Code,
    severity: Severity,
    summary: String,
    cause: String,
    advice: String,
    command: String,
    claims: Vec<String>,
}

impl Draft {
    fn into_finding(self, check: &str) -> Finding {
        let Draft { code, severity, summary, cause, advice, command, claims } = self;
        let claims = BTreeSet::from_iter(claims).into_iter().collect();
        let (check, effects, symptoms) = (check.to_owned(), Vec::new(), Vec::new());
        Finding { check, code, severity, summary, cause, advice, command, claims, effects, symptoms }
    }
}

/// The part of the cluster that a finding is about.
#[derive(Clone, PartialEq, Eq)]
enum Part {
    /// A node, or a process whose silence shows in no other way.
    Node(String),
    /// A data disk, by its ID.
    Disk(u128),
    /// A metadata replica, by its ID.
    Replica(String),
    /// A pod of Holdfast.
    Pod { node: String, component: String },
}

/// What a check has found.
struct Observation {
    check: &'static str,
    part: Option<Part>,
    draft: Draft,
}

/// Runs all checks. Failures come first, and hints last.
pub fn examine(facts: &Facts<'_>, listing: Listing) -> Vec<Finding> {
    let mut observed = Vec::new();
    for check in CHECKS {
        let mut drafts = Vec::new();
        (check.run)(facts, &mut drafts);
        let of_parts = (check.run_on_parts)(facts).into_iter().map(|(part, draft)| (Some(part), draft));
        let all = of_parts.chain(drafts.into_iter().map(|draft| (None, draft)));
        observed.extend(all.map(|(part, draft)| Observation { check: check.name, part, draft }));
    }
    let mut rest: Vec<Finding> = match listing {
        Listing::ByCheck => observed.into_iter().map(|one| one.draft.into_finding(one.check)).collect(),
        Listing::ByCause => causes::group(facts, observed),
    };
    let mut findings = Vec::new();
    for check in CHECKS {
        let own = rest.extract_if(.., |finding| finding.check == check.name).collect();
        findings.extend(shortened(facts, check.name, own));
    }
    findings.sort_by_key(|finding| (Reverse(finding.severity), finding.symptoms.is_empty()));
    findings
}

/// The worst findings of a check, and one that sums up the others.
fn shortened(facts: &Facts<'_>, check: &str, mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.sort_by_key(|finding| Reverse(finding.severity));
    if findings.len() > FINDINGS_MAX + 1 {
        let rest = findings.split_off(FINDINGS_MAX);
        let more = Draft {
            code: Code::MoreFindings,
            severity: rest[0].severity,
            summary: format!("this check has {} more findings", rest.len()),
            cause: format!("only the first {FINDINGS_MAX} are listed"),
            advice: "fix those, and run the check again".into(),
            command: facts.holdfast(&format!("doctor --check {check}")),
            claims: rest.into_iter().flat_map(|finding| finding.claims).collect(),
        };
        findings.push(more.into_finding(check));
    }
    findings
}

fn failure_if(is_failure: bool) -> Severity {
    if is_failure { Severity::Failure } else { Severity::Warning }
}

/// `part` as a percentage of `whole`, rounded down; 0 if `whole` is 0.
fn percent(part: u64, whole: u64) -> u128 {
    (u128::from(part) * 100).checked_div(u128::from(whole)).unwrap_or(0)
}
