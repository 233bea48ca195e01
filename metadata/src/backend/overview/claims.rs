//! The mounts and the health of each volume.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use status::admin::{FileFault, JobKind, Policy};
use status::damage::StoredData;
use status::members::{Member, MemberRole, MountStats, STALLED_SECONDS};
use status::overview::{Claim, ClaimMount, Health};
use status::volume::VolumeReport;
use status::{Report, UpState};
use types::Redundancy;

use super::{Copies, is_down, partitions, verdict};
use crate::backend::safety::share;

/// What the leader's background check has found in a volume. The state of the groups already shows unavailable data.
fn stored_problem(stored: &StoredData) -> Option<(Health, String)> {
    match stored.damage.as_ref().filter(|damage| damage.fault != FileFault::Unavailable) {
        Some(damage) => {
            Some((if damage.files > 0 { Health::Failed } else { Health::Degraded }, damage.to_string()))
        }
        None => stored.is_below_policy.then(|| {
            (Health::Degraded, "some of its data has a lower redundancy than its policy".to_owned())
        }),
    }
}

/// What is known about the cluster, indexed for many volumes.
pub(super) struct Facts<'a> {
    report: &'a Report,
    /// By node.
    clients: HashMap<&'a str, &'a Member>,
    /// By volume and node, without those of silent nodes.
    mounts: HashMap<&'a str, BTreeMap<&'a str, &'a MountStats>>,
    /// The fewest complete slots of any group with each redundancy.
    held: BTreeMap<Redundancy, usize>,
}

impl<'a> Facts<'a> {
    pub(super) fn new(report: &'a Report, members: &'a [Member], groups: &[Copies]) -> Facts<'a> {
        let mut facts =
            Facts { report, clients: HashMap::new(), mounts: HashMap::new(), held: BTreeMap::new() };
        for client in members.iter().filter(|one| {
            matches!(one.role, MemberRole::Client | MemberRole::Gateway | MemberRole::Standalone)
        }) {
            facts.clients.insert(&client.node, client);
            for mount in client.stats.iter().filter(|_| !client.silent).flat_map(|stats| &stats.mounts) {
                facts.mounts.entry(&mount.volume).or_default().insert(&client.node, mount);
            }
        }
        for Copies { redundancy, disks } in groups {
            let held = facts.held.entry(*redundancy).or_insert(usize::MAX);
            *held = disks.len().min(*held);
        }
        facts
    }

    /// Describes a volume whose data has these redundancies.
    pub(super) fn claim(&self, details: VolumeReport, policy: Policy, schemes: &[Redundancy]) -> Claim {
        let mounts = self.mounts_of(&details);
        let mut problems = Vec::from_iter(self.data_problem(&details.name, schemes));
        let lacks_copies = !problems.is_empty();
        problems.extend(policy.stored.as_ref().and_then(stored_problem));
        problems.extend(mounts.iter().filter_map(|mount| self.mount_problem(mount)));
        if self.report.state == UpState::ReadOnly {
            problems.push((Health::Failed, "the metadata is read-only".to_owned()));
        }
        if partitions(self.report).get(usize::from(details.partition)).is_some_and(is_down) {
            problems.push((
                Health::Failed,
                format!("its metadata partition {} is unavailable", details.partition),
            ));
        }
        let (health, why) = verdict(problems);
        Claim {
            health,
            why,
            lacks_copies,
            requested_bytes: details.size_bytes,
            used_bytes: details.used_bytes,
            stored_bytes: policy.data_size.map(|size| size.stored_bytes),
            reclaimable_bytes: details.held_bytes,
            traffic: mounts.iter().flat_map(|mount| &mount.stats).map(|stats| stats.traffic).sum(),
            mounts,
            policy: Some(policy),
            details: Some(details.clone()),
            ..Claim::unknown(details.name)
        }
    }

    /// The nodes with a session, and those that still have a mount without one.
    fn mounts_of(&self, volume: &VolumeReport) -> Vec<ClaimMount> {
        let reported = self.mounts.get(volume.name.as_str());
        let lost =
            reported.into_iter().flatten().filter(|(_, stats)| stats.session_lost).map(|(node, _)| *node);
        let nodes: BTreeSet<&str> = volume.mounted_on.iter().map(String::as_str).chain(lost).collect();
        let mounts = nodes.into_iter().map(|node| ClaimMount {
            node: node.to_owned(),
            age_seconds: self.clients.get(node).map(|client| client.age_seconds),
            stats: reported.and_then(|reported| reported.get(node)).copied().cloned(),
        });
        mounts.collect()
    }

    pub(super) fn data_problem(&self, volume: &str, schemes: &[Redundancy]) -> Option<(Health, String)> {
        let mut jobs = self.report.placement.iter().flat_map(|placement| &placement.jobs);
        // Until a conversion ends, its data may have any redundancy.
        let is_converting = jobs.any(|job| job.kind == JobKind::Redundancy && job.target == volume);
        let lacking = self
            .held
            .iter()
            .filter(|(scheme, held)| **held < scheme.width() && (is_converting || schemes.contains(scheme)));
        let (scheme, held) =
            lacking.min_by_key(|(scheme, held)| (**held + 1).saturating_sub(scheme.needed()))?;
        Some(match *held < scheme.needed() {
            true => (Health::Failed, "some of its data may be only on unreachable disks".to_owned()),
            false => (Health::Degraded, format!("some of its data may have only {}", share(*held, *scheme))),
        })
    }

    fn mount_problem(&self, ClaimMount { node, stats, .. }: &ClaimMount) -> Option<(Health, String)> {
        if self.clients.get(node.as_str()).is_none_or(|client| client.silent) {
            return Some((Health::Unknown, format!("it is mounted on {node}, which is silent")));
        }
        match stats.as_ref()? {
            MountStats { session_lost: true, .. } => {
                Some((Health::Failed, format!("its mount on {node} has lost its session and returns errors")))
            }
            MountStats { oldest_request_seconds: seconds @ STALLED_SECONDS.., .. } => {
                Some((Health::Failed, format!("a request on {node} has been waiting for {seconds} s")))
            }
            _ => None,
        }
    }
}
