//! What follows from an outage: the claims that suffer, and the findings that it explains.

use std::collections::{BTreeMap, BTreeSet};

use status::LateCause;
use status::admin::{FileFault, NodeState};
use status::damage::Condition;
use status::finding::Severity::Warning;
use status::members::MemberRole;
use status::overview::Claim;
use status::problem::Code;
use status::text::listed;
use types::{ByteSize, VolumeOptions};

use super::maintenance::nodes_in;
use crate::Facts;
use crate::checks::data::is_unavailable;
use crate::checks::leases::late_holders;
use crate::checks::outages::{Outage, Scope, stretch, zone_of};
use crate::checks::{Draft, Observation, Part, redundancy};

/// An outage, and the titles of the claims that it affects.
pub(super) struct Impact<'a> {
    facts: &'a Facts<'a>,
    outage: &'a Outage<'a>,
    /// Some of their data is only on its disks.
    waiting: BTreeSet<String>,
    /// Of these, the ones that wait in vain, because its nodes were removed.
    lost: BTreeSet<String>,
    /// They can be read, but too few nodes are left for their writes.
    unwritable: BTreeSet<String>,
    /// They only lack copies.
    degraded: BTreeSet<String>,
    /// They are mounted by its clients.
    mounted: BTreeSet<String>,
    /// Its clients keep their other mounts waiting.
    blocked: BTreeSet<String>,
    /// They ask for one of its nodes, or for a class that has too few disks without it.
    displaced: BTreeSet<String>,
}

impl<'a> Impact<'a> {
    pub(super) fn of(facts: &'a Facts<'a>, outage: &'a Outage<'a>) -> Impact<'a> {
        let titles = |matches: &dyn Fn(&Claim) -> bool| BTreeSet::from_iter(facts.claims(matches));
        let with_disks: BTreeSet<&str> =
            outage.disks.iter().filter_map(|disk| disk.node.as_deref()).collect();
        let lacks_copies = |claim: &Claim| {
            let nodes = claim.away_nodes();
            claim.lacks_copies
                && !outage.disks.is_empty()
                && (nodes.is_empty() || nodes.iter().any(|node| with_disks.contains(node)))
        };
        let has_client =
            |node: &str| outage.roles.contains(&MemberRole::Client) && outage.nodes.contains(&node);
        let holders = late_holders(facts).iter();
        let held: BTreeSet<&String> = holders
            .filter(|holder| {
                holder.cause == LateCause::Silent && outage.nodes.contains(&holder.node.as_str())
            })
            .map(|holder| &holder.volume)
            .collect();
        let left_of = |class: &str| {
            redundancy::places(facts, |disk| disk.class_name() == class && !is_unavailable(&disk))
        };
        let classes: BTreeSet<&str> = outage.disks.iter().map(|disk| disk.class_name()).collect();
        let left: BTreeMap<&str, usize> = classes.into_iter().map(|class| (class, left_of(class))).collect();
        let is_removed = !nodes_in(facts, outage, NodeState::Removed).is_empty();
        let is_lost = |claim: &Claim| {
            let stored = claim.policy.as_ref().and_then(|policy| policy.stored.as_ref());
            is_removed && stored.is_some_and(|stored| stored.condition == Some(Condition::Lost))
        };
        let too_few = if outage.disks.is_empty() { BTreeSet::new() } else { redundancy::unwritable(facts) };
        let unwritable = titles(&|claim| !claim.waits_for_disks() && too_few.contains(&claim.title()));
        Impact {
            facts,
            outage,
            waiting: titles(&|claim| lacks_copies(claim) && claim.waits_for_disks()),
            lost: titles(&|claim| lacks_copies(claim) && claim.waits_for_disks() && is_lost(claim)),
            degraded: &titles(&|claim| lacks_copies(claim) && !claim.waits_for_disks()) - &unwritable,
            unwritable,
            mounted: titles(&|claim| claim.mounts.iter().any(|mount| has_client(&mount.node))),
            blocked: titles(&|claim| held.contains(&claim.volume)),
            displaced: titles(&|claim| {
                claim.option(VolumeOptions::NODE).is_some_and(|node| with_disks.contains(node))
                    || claim
                        .option(VolumeOptions::DEVICE_CLASS)
                        .and_then(|class| left.get(class))
                        .is_some_and(|left| {
                            *left < redundancy::of(claim).map_or(1, |redundancy| redundancy.width())
                        })
            }),
        }
    }

    pub(super) fn has_waiting_claims(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn has_degraded_claims(&self) -> bool {
        !self.degraded.is_empty() || !self.unwritable.is_empty()
    }

    pub(super) fn has_lost(&self, claim: &Claim) -> bool {
        self.lost.contains(&claim.title())
    }

    pub(super) fn claims(&self) -> Vec<String> {
        [&self.waiting, &self.unwritable, &self.degraded, &self.mounted, &self.blocked]
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    /// The effects on claims and copies, the worst first. `copies` is the finding of that check, if the outage explains it.
    pub(super) fn effects(&self, copies: Option<&Draft>) -> Vec<String> {
        let about = |claims: &BTreeSet<String>, one: &str, several: &str| {
            (!claims.is_empty())
                .then(|| format!("{} {}", listed(claims), if claims.len() == 1 { one } else { several }))
        };
        let wholly = BTreeSet::from_iter(
            self.facts.claims(|claim| self.has_lost(claim) && claim.has_strict_locality()),
        );
        let mut effects = Vec::from_iter(about(&wholly, "is lost", "are lost"));
        effects.extend(about(
            &(&self.lost - &wholly),
            "has lost some of its data",
            "have lost some of their data",
        ));
        effects.extend(about(
            &(&self.waiting - &self.lost),
            "cannot reach some of its data, so its applications wait",
            "cannot reach some of their data, so their applications wait",
        ));
        // The data may be that of a volume in the trash.
        let is_unnamed = |copies: &&Draft| match copies.code {
            Code::DataUnavailable => self.waiting.is_empty(),
            _ => !self.has_degraded_claims() && self.waiting.is_empty(),
        };
        effects.extend(copies.filter(is_unnamed).map(|copies| copies.summary.clone()));
        effects.extend(about(
            &self.unwritable,
            "can be read, but its writes wait",
            "can be read, but their writes wait",
        ));
        let damaged = BTreeSet::from_iter(self.facts.claims(|claim| {
            let stored = claim.policy.as_ref().and_then(|policy| policy.stored.as_ref());
            stored.and_then(|stored| stored.damage.as_ref()).is_some_and(|damage| damage.files > 0)
        }));
        effects.extend(about(
            &(&self.degraded & &damaged),
            "has unreadable files, and fewer copies of the others",
            "have unreadable files, and fewer copies of the others",
        ));
        effects.extend(about(
            &(&self.degraded - &damaged),
            "keeps working with fewer copies",
            "keep working with fewer copies",
        ));
        if let Some(data) =
            self.facts.leader().map(|report| &report.data).filter(|_| self.has_degraded_claims())
        {
            if data.groups_on_last_copy > 0 {
                effects.push("some files are down to their last copy, so stop no other node".into());
            }
            if data.slots_filling > 0 {
                let (done, total) = (ByteSize(data.fill_done_bytes), ByteSize(data.fill_total_bytes));
                effects.push(format!("the rebuild has copied {done} of {total}"));
            } else if data.slots_stuck > 0 {
                effects.push("no other node or disk can take over the missing copies".into());
            }
        }
        effects.extend(about(&self.mounted, "is mounted there", "are mounted there"));
        effects
    }

    /// Whether a finding follows from the outage.
    pub(super) fn explains(&self, found: &Observation) -> bool {
        let Outage { nodes, roles, disks, replicas, .. } = self.outage;
        match &found.part {
            Some(Part::Node(node)) => nodes.contains(&node.as_str()),
            Some(Part::Disk(id)) => disks.iter().any(|disk| disk.uuid.as_u128() == *id),
            Some(Part::Replica(id)) => replicas.iter().any(|replica| replica.id == *id),
            Some(Part::Pod { node, component }) => {
                nodes.contains(&node.as_str()) && roles.iter().any(|role| role.to_string() == *component)
            }
            None => {
                self.explains_for_claims(&found.draft)
                    || (!disks.is_empty() && self.explains_for_disks(&found.draft))
                    || self.explains_for_processes(found)
            }
        }
    }

    fn explains_for_claims(&self, draft: &Draft) -> bool {
        let names = |claims: &BTreeSet<String>| draft.claims.iter().any(|claim| claims.contains(claim));
        let waits = || names(&self.waiting) || names(&self.unwritable);
        match draft.code {
            Code::MountStalled | Code::LateLeaseHolder => waits() || names(&self.blocked),
            Code::MountFailed | Code::VolumeBackupOverdue | Code::VolumeBackupFailing => names(&self.waiting),
            Code::JobStalled => waits() || names(&self.displaced),
            Code::Misplaced => names(&self.displaced),
            _ => false,
        }
    }

    fn explains_for_disks(&self, draft: &Draft) -> bool {
        let Some(report) = self.facts.leader() else { return false };
        let is_own = |claim: &String| {
            [&self.waiting, &self.unwritable, &self.degraded].iter().any(|all| all.contains(claim))
        };
        match draft.code {
            Code::DataAtRisk | Code::TrashUnavailable => true,
            Code::DataUnavailable => {
                self.has_waiting_claims() || !self.facts.overview.claims.iter().any(Claim::waits_for_disks)
            }
            // Data that is lost or missing is a failure, and stays so when the disks return.
            Code::DataUnreadable => draft.severity == Warning && draft.claims.iter().all(is_own),
            Code::BackupDamaged => {
                let mut backups = report.data.readability.iter().flat_map(|all| &all.backups);
                backups.all(|backup| backup.fault == FileFault::Unavailable)
            }
            Code::ScrubIncomplete => {
                report.scrub.as_ref().is_some_and(|scrub| scrub.skipped_disks > 0 && !scrub.paused)
            }
            // A disk is slow before it hangs.
            Code::DiskSlow => {
                let is_hung = |node: &str| {
                    self.outage.disks.iter().any(|disk| disk.hung && disk.node.as_deref() == Some(node))
                };
                self.facts.reporting().all(|(member, stats)| {
                    is_hung(&member.node)
                        || stats.filesystem_problems.iter().all(|problem| problem.code != Code::DiskSlow)
                })
            }
            _ => false,
        }
    }

    fn explains_for_processes(&self, found: &Observation) -> bool {
        let (Outage { scope, nodes, roles, replicas, .. }, facts) = (self.outage, self.facts);
        let is_in = |zone: &str| nodes.iter().any(|node| zone_of(facts, node) == Some(zone));
        match found.draft.code {
            // Without a leader, only the pods show which replicas are down.
            Code::NoQuorum | Code::ReplicaAway => facts.kubernetes.is_some_and(|kubernetes| {
                kubernetes.pods_of("metadata").any(|pod| nodes.contains(&pod.node.as_str()))
            }),
            Code::NoBackupWorker | Code::VolumeBackupOverdue => {
                let backups = facts.leader().and_then(|report| report.volume_backups.as_ref());
                roles.contains(&MemberRole::Replicator)
                    && backups.is_some_and(|backups| backups.worker.is_none())
            }
            Code::ZoneDown => self.is_down_zone(),
            Code::ResourceNotReady => {
                let mut clusters = facts.kubernetes.into_iter().flat_map(|all| all.clusters.iter().flatten());
                found.check == "cluster"
                    && self.is_down_zone()
                    && clusters.any(|cluster| cluster.reason == "ZoneDown")
            }
            Code::ZoneDegraded | Code::ZoneBehind => stretch(facts).is_some_and(|stretch| {
                let mut short =
                    stretch.zones.iter().filter(|zone| !zone.is_down() && zone.shortage().is_some());
                let lacks_replica = !replicas.is_empty() && !matches!(scope, Scope::Zone(_));
                short.any(|zone| is_in(&zone.name) || (lacks_replica && zone.replicas_online < zone.replicas))
            }),
            _ => false,
        }
    }

    /// Whether the outage is that of a data center or of the witness, in stretch mode.
    fn is_down_zone(&self) -> bool {
        let is_witness_down =
            stretch(self.facts).is_some_and(|all| all.witness.replicas_online < all.witness.replicas);
        matches!(self.outage.scope, Scope::Zone(_)) || (is_witness_down && !self.outage.replicas.is_empty())
    }
}
