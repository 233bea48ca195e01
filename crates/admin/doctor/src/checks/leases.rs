//! Mounts of shared volumes that keep others waiting for a lease, or for the content of stalled files.

use status::members::STALLED_SECONDS;
use status::overview::Claim;
use status::problem::Code;
use status::text::{count, shell_word, span};
use status::{LateCause, LateHolderReport, LateOutcome};

use super::{Draft, failure_if};
use crate::Facts;

/// The name of the check.
pub(super) const NAME: &str = "lease-holders";

/// A wait that the mount itself has ended is reported if it took this many seconds.
const NOTABLE_SECONDS: u64 = 5;

pub(super) fn late_holders<'a>(facts: &Facts<'a>) -> &'a [LateHolderReport] {
    facts.metadata().map_or(&[], |metadata| &metadata.leases.late_holders)
}

/// Whether the mount of a claim on `node` may be waiting for another node.
pub(super) fn waits_for_another(facts: &Facts<'_>, claim: &Claim, node: &str) -> bool {
    let is_awaited = |holder: &LateHolderReport| holder.outcome.is_none() && holder.volume == claim.volume;
    late_holders(facts).iter().any(|holder| is_awaited(holder) && holder.node != node)
}

pub(super) fn holders(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let is_notable = |holder: &&LateHolderReport| {
        holder.seconds >= NOTABLE_SECONDS
            || !matches!(holder.outcome, Some(LateOutcome::Returned | LateOutcome::Closed))
    };
    found.extend(late_holders(facts).iter().filter(is_notable).map(|holder| problem(facts, holder)));
}

fn problem(facts: &Facts<'_>, holder: &LateHolderReport) -> Draft {
    let LateHolderReport { node, volume, seconds, .. } = holder;
    let claims = facts.claims(|claim| claim.volume == *volume);
    let (title, waited) = (claims.first().unwrap_or(volume), span(*seconds));
    let ago = span(holder.ended_seconds_ago.unwrap_or(0));
    let (files, has_stalled) = (count(holder.stalled_files, "file"), holder.stalled_files > 0);
    let summary = match holder.outcome {
        None if has_stalled => format!(
            "{node} has not stored its writes to {files} of {title} for {waited}; other nodes wait for their content"
        ),
        Some(LateOutcome::Fenced) if has_stalled => {
            format!("{node} was fenced {ago} ago, and lost any unsynced writes to {files} of {title}")
        }
        Some(LateOutcome::Closed) if has_stalled => format!(
            "the session of {node} ended {ago} ago, and may have lost unsynced writes to {files} of {title}"
        ),
        Some(_) if has_stalled => format!(
            "{node} could not store its writes to {title} for {waited}, until {ago} ago; nothing was lost"
        ),
        None => format!("{node} has kept other mounts of {title} waiting for {waited}"),
        Some(LateOutcome::Fenced) => {
            format!("{node} kept other mounts of {title} waiting for {waited}, and was fenced {ago} ago")
        }
        Some(_) => format!("{node} kept other mounts of {title} waiting for {waited}, until {ago} ago"),
    };
    let (cause, check) = match holder.cause {
        LateCause::Silent => (
            "no response: the node is down or cut off, or its engine hangs",
            "check the node and its network",
        ),
        LateCause::Stuck => (
            "the node reaches the metadata service, but stored none of its buffered writes",
            "check that the agents run and have free space, and that the node reaches them",
        ),
        LateCause::Flushing => (
            "the node's buffered writes are slow to store",
            "check the node's link to the agents, and their disks",
        ),
    };
    let is_stalled =
        holder.outcome.is_none() && *seconds >= STALLED_SECONDS && holder.cause != LateCause::Silent;
    let advice = match holder.outcome {
        None => {
            let evict = facts.holdfast(&format!("session evict {}", shell_word(&holder.session)));
            let delete = match has_stalled && !facts.has_away_disks() {
                true => {
                    "; to give up a file, end the programs on all nodes that have it open, and then delete it"
                }
                false => "",
            };
            format!("{check}{delete}; `{evict}` ends the wait at once, and loses the node's unsynced writes")
        }
        Some(_) => format!("{check}; this finding clears 10 minutes after the wait"),
    };
    let command = facts.holdfast("session list");
    Draft {
        code: Code::LateLeaseHolder,
        severity: failure_if(is_stalled),
        summary,
        cause: format!("{cause} (session {})", holder.session),
        advice,
        command,
        claims,
    }
}
