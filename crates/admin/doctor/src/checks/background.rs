//! Checks of background work: the scrub, jobs, and uploads to the bucket.

use status::admin::{JobKind, JobState, NodeState};
use status::bucket::BucketState;
use status::finding::Severity::Warning;
use status::partitions::PartitionState;
use status::problem::Code;
use status::text::{count, shell_word, span};

use super::{Draft, failure_if};
use crate::Facts;

/// The scrub is overdue after two periods and this many seconds.
const SCRUB_GRACE: u64 = 86_400;

pub(super) fn scrub(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some((report, scrub)) = facts.leader().and_then(|report| Some((report, report.scrub.as_ref()?)))
    else {
        return;
    };
    let age = scrub.last_pass.map_or(report.uptime_seconds, |at| facts.overview.at.saturating_sub(at));
    let (summary, cause, advice, words) = if scrub.paused {
        let advice = match facts.kubernetes {
            Some(_) => "resume it; if the chart value `cluster.scrub.paused` is set, change that instead",
            None => "resume it",
        };
        ("the scrub is not looking for corruption".into(), "it was paused", advice, "scrub resume")
    } else if scrub.period_seconds > 0 && age > 2 * scrub.period_seconds + SCRUB_GRACE {
        (
            format!(
                "no scrub has finished for {}, although its period is {}",
                span(age),
                span(scrub.period_seconds)
            ),
            "its window is too short or its intensity too low, or the cluster was off",
            "run a pass now, and review the settings with `holdfast scrub status`",
            "scrub start",
        )
    } else if scrub.skipped_disks > 0 {
        (
            format!("the last scrub skipped {}", count(scrub.skipped_disks, "disk")),
            "a disk was away or unreadable",
            "run another pass once all disks are back",
            "scrub start",
        )
    } else {
        return;
    };
    found.push(Draft {
        code: Code::ScrubIncomplete,
        severity: Warning,
        summary,
        cause: cause.into(),
        advice: advice.into(),
        command: facts.holdfast(words),
        claims: facts.all_claims(),
    });
}

pub(super) fn jobs(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(placement) = facts.leader().and_then(|report| report.placement.as_ref()) else { return };
    for job in &placement.jobs {
        let (cause, advice, verb) = match (job.state, &job.message) {
            (JobState::Paused, _) => ("it was paused", "resume it", "resume"),
            // A rebalance yields to all other work.
            (JobState::Running, Some(why))
                if job.remaining_seconds.is_none() && job.kind != JobKind::Rebalance =>
            {
                let advice = match job.kind {
                    // A canceled search starts again, and a change of redundancy cannot be canceled.
                    JobKind::Restore | JobKind::Redundancy => "provide what it waits for",
                    _ => "provide what it waits for, or cancel it",
                };
                (why.as_str(), advice, "show")
            }
            _ => continue,
        };
        found.push(Draft {
            code: Code::JobStalled,
            severity: Warning,
            summary: format!("job {} ({}) makes no progress", job.id, job.kind),
            cause: cause.into(),
            advice: advice.into(),
            command: facts.holdfast(&format!("job {verb} {}", job.id)),
            claims: facts.claims(|claim| claim.volume == job.target),
        });
    }
    for node in placement.nodes.iter().filter(|node| node.state == NodeState::Draining) {
        let name = shell_word(&node.name);
        found.push(Draft {
            code: Code::NodeDraining,
            severity: Warning,
            summary: format!("{} is draining, and must not be turned off yet", node.name),
            cause: node.message.clone().unwrap_or_else(|| "the data would not survive its loss".into()),
            advice: "wait, or add a node if there is no room; the command cancels the drain".into(),
            command: match facts.kubernetes {
                Some(_) => format!("kubectl uncordon {name}"),
                None => facts.holdfast(&format!("node undrain {name}")),
            },
            claims: Vec::new(),
        });
    }
}

fn lacks_partition(facts: &Facts<'_>) -> bool {
    let all = facts.metadata().and_then(|metadata| metadata.partitions.as_ref());
    all.is_some_and(|all| all.partitions.iter().any(|one| one.state == PartitionState::Unavailable))
}

pub(super) fn bucket(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(bucket) = facts.leader().and_then(|report| report.bucket.as_ref()) else { return };
    if let Some((cause, first)) = bucket.tier_warning().zip(bucket.without_tier.first()) {
        found.push(Draft {
            code: Code::BucketIncomplete,
            severity: Warning,
            summary: format!(
                "a rebuild from the bucket would lose the files of {}",
                count(bucket.volumes_without_tier, "volume")
            ),
            cause,
            advice: "give each volume the tier mirror to upload its data, or local to keep it out of the bucket; local is \
                     stored from feature level 4 on"
                .into(),
            command: facts.holdfast(&format!("policy set {} --tier mirror", shell_word(first))),
            claims: facts.claims(|claim| bucket.without_tier.contains(&claim.volume)),
        });
    }
    let check = match facts.kubernetes {
        Some(kubernetes) => kubernetes.kubectl("describe clusters.holdfast.io"),
        None => {
            format!(
                "holdfast bucket check --bucket {} --s3-endpoint https://HOST --s3-credentials PATH",
                shell_word(&bucket.location)
            )
        }
    };
    let mut add =
        |code: Code, is_failure: bool, summary: &str, cause: String, advice: &str, command: &str| {
            found.push(Draft {
                code,
                severity: failure_if(is_failure),
                summary: summary.into(),
                cause,
                advice: advice.into(),
                command: command.into(),
                claims: facts
                    .claims(|claim| claim.policy.as_ref().is_some_and(|policy| policy.tier != "local")),
            });
        };
    if let Some(cause) = bucket.delay_warning() {
        let summary = match (bucket.state, bucket.recovery_point_age_seconds) {
            (BucketState::Refused, _) => "nothing is written to the bucket".into(),
            (_, Some(age)) if age >= bucket.rpo_seconds => {
                format!("a rebuild from the bucket would lose the last {}", span(age))
            }
            _ => "the bucket is not kept up to date".into(),
        };
        let advice = match bucket.state {
            BucketState::Refused => "do what the cause says; see docs/operate/bucket-owner.md",
            _ if bucket.is_full => {
                "raise the bucket's quota, or delete files, whose data leaves it after a day"
            }
            _ if lacks_partition(facts) => {
                "bring back the metadata partition that is unavailable; the last recovery point stays in the bucket"
            }
            _ => "check the endpoint, the credentials and the network; uploads continue by themselves",
        };
        let is_refused = bucket.state == BucketState::Refused;
        let command = match !is_refused && !bucket.is_full && lacks_partition(facts) {
            true => facts.holdfast("metadata partitions"),
            false => check.clone(),
        };
        add(Code::BucketBehind, is_refused, &summary, cause, advice, &command);
    }
    let culprit = "stop whatever changes the objects, such as a lifecycle rule";
    match bucket.damage_warning() {
        Some(cause) if bucket.damaged_blobs > 0 => {
            let advice = "data that the disks have is uploaded again; put the other objects back, or list the files that lack data";
            add(
                Code::BucketDamaged,
                true,
                "data in the bucket is missing or damaged",
                cause,
                advice,
                &facts.holdfast("fsck"),
            );
        }
        Some(cause) => {
            add(Code::BucketDamaged, true, "a rebuild from the bucket may fail", cause, culprit, &check)
        }
        None => {}
    }
    if let Some(cause) = bucket.rule_warning() {
        let advice = "remove these rules, or limit them to other prefixes";
        add(Code::BucketDamaged, true, "data in the bucket will be lost", cause, advice, &check);
    }
    if let Some(cause) = bucket.deletion_warning() {
        let advice = "release the objects, or grant s3:DeleteObject; each deletion is tried again once a day";
        add(Code::BucketGarbage, false, "some garbage stays in the bucket", cause, advice, &check);
    }
    if let Some(cause) = bucket.lifecycle_doubt.clone() {
        let advice = "remove these rules, limit them to other prefixes, or let them move objects to a class such as STANDARD_IA";
        add(
            Code::BucketClassUnknown,
            false,
            "data in the bucket may become unreadable",
            cause,
            advice,
            &check,
        );
    }
}
