//! The mounts and the health of each volume.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use status::Report;
use status::admin::{FileFault, JobKind, Policy};
use status::damage::{Condition, StoredData};
use status::members::{Member, MemberRole, MountStats, STALLED_SECONDS, Traffic};
use status::overview::{Claim, ClaimMount, Health};
use status::problem::{self, Code, Problem};
use status::text::listed;
use status::volume::VolumeReport;
use types::{Redundancy, VolumeOptions};

use super::{Copies, is_down, partitions, verdict};
use crate::backend::safety::share;

/// What the leader's background check has found in a volume. The state of the groups already shows unavailable data.
fn stored_problem(stored: &StoredData) -> Option<(Health, Problem)> {
    match stored.damage.as_ref().filter(|damage| damage.fault != FileFault::Unavailable) {
        Some(damage) => {
            let health = if damage.files > 0 { Health::Failed } else { Health::Degraded };
            Some((health, Problem::new(Code::DataUnreadable, damage.to_string())))
        }
        None => stored.is_below_policy.then(|| {
            let message = "some of its data has a lower redundancy than its policy";
            (Health::Degraded, Problem::new(Code::BelowPolicy, message))
        }),
    }
}

/// Copies that the nodes allow, and that the cluster cannot add.
fn growth_problem(obstacle: &str) -> (Health, Problem) {
    let message = format!("it cannot get the copies that the nodes allow: {obstacle}");
    (Health::Degraded, Problem::new(Code::BelowPolicy, message))
}

/// Data that stays on the wrong node or class.
fn placement_problem(stored: &StoredData) -> Option<(Health, Problem)> {
    let message = stored.location.as_ref().filter(|location| location.is_stuck())?.misplacement()?;
    Some((Health::Degraded, Problem::new(Code::Misplaced, message)))
}

/// Narrows `guess`, which follows from all groups of a volume's redundancies, to the groups that the volume uses.
///
/// An outdated check may lack groups that were written since, so it does not clear a volume. The exception is the failure of a narrow
/// or strict volume: most groups are not its own, and one lost node would make all such volumes fail until the next check.
pub(super) fn narrowed(guess: Option<(Health, Problem)>, policy: &Policy) -> Option<(Health, Problem)> {
    let Some(stored) = &policy.stored else { return guess };
    let has = |name: &str, value: &str| {
        policy.options.as_ref().and_then(|options| options.get(name)).is_some_and(|has| has == value)
    };
    let is_confined = has(VolumeOptions::SPREAD, "narrow") || has(VolumeOptions::LOCALITY, "strict");
    let would_fail = matches!(guess, Some((Health::Failed, _)));
    let is_trusted = stored.is_current || is_confined && would_fail;
    let is_damaged = stored.damage.as_ref().is_some_and(|damage| damage.fault == FileFault::Lost);
    match stored.condition {
        Some(Condition::Unavailable) if !stored.away_nodes.is_empty() => {
            let message =
                format!("some of its data is only on unreachable disks, on {}", listed(&stored.away_nodes));
            Some((Health::Failed, Problem::new(Code::DataUnavailable, message)))
        }
        Some(Condition::Lost) if would_fail && !is_damaged && !stored.away_nodes.is_empty() => {
            let message = format!("data is lost with the removal of {}", listed(&stored.away_nodes));
            Some((Health::Failed, Problem::new(Code::DataUnavailable, message)))
        }
        Some(Condition::Healthy) if is_trusted => None,
        Some(Condition::Degraded) if is_trusted && would_fail => Some((
            Health::Degraded,
            Problem::new(Code::DataAtRisk, "some of its data or its snapshots lacks a copy"),
        )),
        _ => guess,
    }
}

/// What is known about the cluster, indexed for many volumes.
pub(super) struct Facts<'a> {
    report: &'a Report,
    /// By node.
    clients: HashMap<&'a str, &'a Member>,
    /// By volume and node, without those of silent nodes.
    mounts: HashMap<&'a str, BTreeMap<&'a str, &'a MountStats>>,
    /// By volume ID: the microseconds that its requests wait each second in agents and in the metadata service.
    queued: HashMap<u32, u64>,
    /// The fewest complete slots of any group with each redundancy.
    held: BTreeMap<Redundancy, usize>,
}

impl<'a> Facts<'a> {
    pub(super) fn new(report: &'a Report, members: &'a [Member], groups: &[Copies]) -> Facts<'a> {
        let (clients, mounts, queued, held) = Default::default();
        let mut facts = Facts { report, clients, mounts, queued, held };
        let reports = members.iter().filter(|member| !member.silent).flat_map(|member| &member.stats);
        for volume in reports.flat_map(|stats| &stats.queued) {
            let sum = facts.queued.entry(volume.id).or_default();
            *sum = sum.saturating_add(volume.microseconds_per_second);
        }
        for client in members.iter().filter(|one| {
            matches!(one.role, MemberRole::Client | MemberRole::Gateway | MemberRole::Standalone)
        }) {
            facts.clients.insert(&client.node, client);
            for mount in client.stats.iter().filter(|_| !client.silent).flat_map(|stats| &stats.mounts) {
                facts.mounts.entry(&mount.volume).or_default().insert(&client.node, mount);
            }
        }
        for Copies { redundancy, disks, .. } in groups {
            let held = facts.held.entry(*redundancy).or_insert(usize::MAX);
            *held = disks.len().min(*held);
        }
        facts
    }

    /// Describes a volume whose data has these redundancies.
    pub(super) fn claim(&self, details: VolumeReport, policy: Policy, schemes: &[Redundancy]) -> Claim {
        let mounts = self.mounts_of(&details);
        let mut problems = Vec::from_iter(narrowed(self.data_problem(&details.name, schemes), &policy));
        let lacks_copies = !problems.is_empty();
        problems.extend(policy.stored.as_ref().and_then(stored_problem));
        problems.extend(policy.growth_obstacle().map(growth_problem));
        problems.extend(policy.stored.as_ref().and_then(placement_problem));
        problems.extend(mounts.iter().filter_map(|mount| self.mount_problem(mount)));
        if self.report.is_read_only(details.partition) {
            problems
                .push((Health::Failed, Problem::new(Code::MetadataReadOnly, "the metadata is read-only")));
        }
        if partitions(self.report).get(usize::from(details.partition)).is_some_and(is_down) {
            let message = format!("its metadata partition {} is unavailable", details.partition);
            problems.push((
                Health::Failed,
                Problem::new(Code::PartitionUnavailable, message).about(details.partition),
            ));
        } else if details.unread || self.report.data.unread_partitions.contains(&details.partition) {
            let message = format!("its metadata partition {} cannot be read", details.partition);
            problems.push((
                Health::Unknown,
                Problem::new(Code::PartitionUnavailable, message).about(details.partition),
            ));
        }
        let (health, problems) = verdict(problems);
        let reported = || mounts.iter().flat_map(|mount| &mount.stats);
        let in_servers = Traffic {
            queued_microseconds_per_second: self.queued.get(&details.id).copied().unwrap_or(0),
            ..Traffic::default()
        };
        let traffic = reported().map(|stats| stats.traffic).chain([in_servers]).sum();
        let cached_bytes = reported().map(|stats| stats.cached_bytes).fold(0, u64::saturating_add);
        let copies =
            policy.stored.as_ref().filter(|stored| stored.is_current).and_then(|stored| stored.fewest_copies);
        Claim {
            health,
            why: problem::why(&problems),
            problems,
            lacks_copies,
            survival: self.report.survival().zip(copies).map(|(all, copies)| all.of_data(copies)),
            requested_bytes: details.size_bytes,
            used_bytes: details.used_bytes,
            stored_bytes: policy.data_size.map(|size| size.stored_bytes),
            reclaimable_bytes: details.held_bytes,
            cached_bytes,
            traffic,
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
            has_pod: None,
        });
        mounts.collect()
    }

    pub(super) fn data_problem(&self, volume: &str, schemes: &[Redundancy]) -> Option<(Health, Problem)> {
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
            true => {
                let message = "some of its data may be only on unreachable disks";
                (Health::Failed, Problem::new(Code::DataUnavailable, message))
            }
            false => {
                let message = format!("some of its data may have only {}", share(*held, *scheme));
                (Health::Degraded, Problem::new(Code::DataAtRisk, message))
            }
        })
    }

    fn mount_problem(&self, ClaimMount { node, stats, .. }: &ClaimMount) -> Option<(Health, Problem)> {
        if self.clients.get(node.as_str()).is_none_or(|client| client.silent) {
            let message = format!("it is mounted on {node}, which is silent");
            return Some((Health::Unknown, Problem::new(Code::NodeSilent, message).about(node)));
        }
        match stats.as_ref()? {
            MountStats { session_lost: true, .. } => {
                let message = format!("its mount on {node} has lost its session and returns errors");
                Some((Health::Failed, Problem::new(Code::MountLost, message).about(node)))
            }
            MountStats { device_failed: true, .. } => {
                let message = format!("its device on {node} has lost writes and returns errors");
                Some((Health::Failed, Problem::new(Code::WritesLost, message).about(node)))
            }
            MountStats { oldest_request_seconds: seconds @ STALLED_SECONDS.., .. } => {
                let message = format!("a request on {node} has been waiting for {seconds} s");
                Some((Health::Failed, Problem::new(Code::MountStalled, message).about(node)))
            }
            _ => None,
        }
    }
}
