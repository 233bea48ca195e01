//! Causes that a check reports itself: full disks, an unreachable bucket or backup target, and the disk of a metadata replica.

use std::collections::BTreeSet;

use status::admin::JobState;
use status::finding::Severity::Failure;
use status::overview::Claim;
use status::problem::Code;
use status::text::listed;
use status::volume_backup::{PlanReport, PlanState, VolumeBackupsReport};
use status::{MetadataReport, ReplicaReport, Report};
use types::{DeviceClass, VolumeOptions};

use super::Cause;
use crate::Facts;
use crate::checks::data::is_unavailable;
use crate::checks::{Observation, Part};

pub(super) fn all(facts: &Facts<'_>, observed: &[Observation]) -> Vec<Cause> {
    let Some(report) = facts.leader() else { return Vec::new() };
    let replicas = report.metadata.as_ref().map(MetadataReport::all_servers).unwrap_or_default();
    let cause_at = |at: usize| match observed[at].draft.code {
        Code::LowSpace => Some(full_disks(facts, report, observed, at)),
        Code::BucketBehind => Some(bucket(facts, report, observed, at)),
        Code::VolumeBackupFailing => backup_target(facts, report.volume_backups.as_ref()?, observed, at),
        Code::MetadataDiskHung => Some(hung_metadata_disk(&replicas, observed, at)),
        Code::ReplicaShortOfSpace => {
            let is_reason = replicas.iter().all(|replica| replica.short_of_space || !replica.is_stuck());
            Some(Cause::at(observed, at, |found| is_reason && found.draft.code == Code::ReplicaStuck))
        }
        _ => None,
    };
    (0..observed.len()).filter_map(cause_at).collect()
}

/// Whether a finding names claims, and only these.
pub(super) fn names_only(found: &Observation, claims: &BTreeSet<String>) -> bool {
    !found.draft.claims.is_empty() && found.draft.claims.iter().all(|claim| claims.contains(claim))
}

fn full_disks(facts: &Facts<'_>, report: &Report, observed: &[Observation], at: usize) -> Cause {
    let is_full = observed[at].draft.severity == Failure;
    let capacity: u64 = report.usable_disks().map(|disk| disk.data_bytes).sum();
    // More space in other classes would not help a volume whose class has no disks.
    let classes: BTreeSet<&str> = report.disks.iter().map(|disk| disk.class_name()).collect();
    let with_disks = BTreeSet::from_iter(facts.claims(|claim| {
        let wanted =
            [VolumeOptions::DEVICE_CLASS, VolumeOptions::COLD_DEVICE_CLASS].map(|name| claim.option(name));
        wanted
            .into_iter()
            .flatten()
            .all(|class| DeviceClass::parse(class).is_none() || classes.contains(class))
    }));
    let as_large_as_disks = BTreeSet::from_iter(facts.claims(|claim| fills_disks(claim, capacity)));
    let mut jobs = report.placement.iter().flat_map(|placement| &placement.jobs);
    let is_any_paused = jobs.any(|job| job.state == JobState::Paused);
    let has_all_disks = !report.disks.iter().any(|disk| is_unavailable(&disk));
    let mut cause = Cause::at(observed, at, |found| match found.draft.code {
        Code::DiskCannotGrow | Code::DiskFileSmall | Code::CompactionPaused => true,
        Code::ClassFull => names_only(found, &with_disks),
        Code::VolumeFull => names_only(found, &as_large_as_disks),
        Code::Misplaced => is_full && names_only(found, &with_disks),
        Code::JobStalled => is_full && !is_any_paused,
        Code::DataAtRisk => is_full && has_all_disks && report.data.slots_filling > 0,
        _ => false,
    });
    let with = |code: Code| observed.iter().map(|found| &found.draft).filter(move |draft| draft.code == code);
    // These are the reason for the lack of space, and not its effect.
    if let Some(first) = with(Code::DiskCannotGrow).next() {
        let files = listed(with(Code::DiskCannotGrow).map(|draft| &draft.summary));
        cause.draft.cause = format!("{files}: {}; {}", first.cause, cause.draft.cause);
        (cause.draft.advice, cause.draft.command) = (first.advice.clone(), first.command.clone());
        for (at, is_described) in &mut cause.symptoms {
            *is_described |= observed[*at].draft.code == Code::DiskCannotGrow;
        }
    }
    if with(Code::CompactionPaused).next().is_some() && !facts.has_away_disks() {
        cause.draft.advice += "; `holdfast metadata release` frees what old metadata backups hold";
    }
    cause
}

/// Whether the files of a claim take most of the disks, so that a larger claim would not help.
fn fills_disks(claim: &Claim, capacity: u64) -> bool {
    claim.details.as_ref().is_some_and(|volume| {
        let copies = types::copies(&volume.redundancy).map_or(1, u64::from);
        volume.used_bytes.saturating_mul(copies) >= capacity / 4 * 3
    })
}

/// Reads of data that is only in the bucket wait for it, and so do backups of that data.
fn bucket(facts: &Facts<'_>, report: &Report, observed: &[Observation], at: usize) -> Cause {
    let is_failing = report.bucket.as_ref().is_some_and(|bucket| bucket.error.is_some());
    let offloaded = BTreeSet::from_iter(facts.claims(|claim| {
        let is_tiered = |tier: &str| !matches!(tier, "local" | "mirror");
        is_failing && claim.policy.as_ref().is_some_and(|policy| is_tiered(&policy.tier))
    }));
    Cause::at(observed, at, |found| match found.draft.code {
        Code::MountStalled | Code::JobStalled => names_only(found, &offloaded),
        Code::VolumeBackupFailing | Code::VolumeBackupOverdue => names_only(found, &offloaded),
        _ => false,
    })
}

/// `None` unless the finding at `at` is that of a target that does not work.
fn backup_target(
    facts: &Facts<'_>,
    backups: &VolumeBackupsReport,
    observed: &[Observation],
    at: usize,
) -> Option<Cause> {
    let own = &observed[at].draft;
    let failing = backups.targets.iter().filter(|_| own.claims.is_empty());
    // Targets in one store fail with the same words. Their findings are in the order of the targets.
    let is_alike = |found: &&Observation| found.draft.code == own.code && found.draft.cause == own.cause;
    let earlier =
        observed[..at].iter().filter(is_alike).filter(|found| found.draft.claims.is_empty()).count();
    let target = failing.filter(|target| target.message.as_ref() == Some(&own.cause)).nth(earlier)?;
    let is_blocked = |plan: &PlanReport| {
        plan.spec.target == target.spec.name && !matches!(plan.state, PlanState::Paused | PlanState::Stopped)
    };
    let is_well = |plan: &PlanReport| {
        !plan.overdue && !matches!(plan.state, PlanState::Paused | PlanState::Stopped | PlanState::Failing)
    };
    let has_plan = |claim: &Claim, matches: &dyn Fn(&PlanReport) -> bool| {
        backups.plans.iter().any(|plan| matches(plan) && plan.covers(&claim.volume, claim.details.as_ref()))
    };
    // A finding names only the claims of its plan, so it stays if they have another plan in trouble.
    let claims = facts.claims(|claim| {
        has_plan(claim, &is_blocked) && !has_plan(claim, &|plan| !is_blocked(plan) && !is_well(plan))
    });
    let claims = BTreeSet::from_iter(claims);
    Some(Cause::at(observed, at, |found| {
        matches!(found.draft.code, Code::VolumeBackupFailing | Code::VolumeBackupOverdue)
            && names_only(found, &claims)
    }))
}

fn hung_metadata_disk(replicas: &[ReplicaReport], observed: &[Observation], at: usize) -> Cause {
    // The findings are in the order of the replicas.
    let earlier = observed[..at].iter().filter(|found| found.draft.code == Code::MetadataDiskHung).count();
    let replica = replicas.iter().filter(|replica| replica.has_hung_disk()).nth(earlier);
    let part = replica.map(|replica| Part::Replica(replica.id.clone()));
    Cause::at(observed, at, |found| part.is_some() && found.part == part)
}
