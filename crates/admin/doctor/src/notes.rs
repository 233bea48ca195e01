//! Explanations of slowness that is intended, or that ends by itself. They are no findings, because nobody has to act.

use std::cmp::Reverse;

use status::ReplicaReport;
use status::overview::{Claim, Overview};
use types::{ByteSize, OptionKind, VOLUME_OPTIONS};

/// So many volumes are named, and the others are counted.
const NOTES_MAX: usize = 10;

/// A sentence for each volume that is at a limit, the most throttled first.
pub fn notes(overview: &Overview) -> Vec<String> {
    let mut limited: Vec<&Claim> =
        overview.claims.iter().filter(|claim| !claim.at_limits().is_empty()).collect();
    limited.sort_by_key(|claim| Reverse(claim.traffic.throttled_microseconds_per_second));
    let rest = limited.len().saturating_sub(NOTES_MAX);
    let rest = (rest > 0).then(|| {
        format!("other volumes at their limits: {rest}; `holdfast top --sort throttled` lists them")
    });
    limited.into_iter().take(NOTES_MAX).map(at_limit).chain(rest).collect()
}

/// A sentence for each metadata replica that is behind, but not stuck.
pub fn replica_notes(overview: &Overview) -> Vec<String> {
    let replicas = overview.report.iter().flat_map(|report| &report.metadata).flat_map(|all| &all.replicas);
    let note = |replica: &ReplicaReport| {
        let lag = replica.lag.filter(|lag| !lag.is_stuck())?;
        Some(format!(
            "the metadata replica at {} is {lag}; restart no replica until it has caught up",
            replica.address
        ))
    };
    replicas.filter_map(note).collect()
}

fn at_limit(claim: &Claim) -> String {
    let limits: Vec<String> = claim.at_limits().into_iter().map(|name| setting(claim, name)).collect();
    format!(
        "{} is at its limit ({}), so its requests wait; raise the limit if it is too slow",
        claim.title(),
        limits.join(", ")
    )
}

/// The name of an option, and its value if that is known.
fn setting(claim: &Claim, name: &str) -> String {
    let option = VOLUME_OPTIONS.iter().find(|option| option.name == name);
    let Some((option, policy)) = option.zip(claim.policy.as_ref()) else { return name.to_owned() };
    let value = policy.value(option);
    match (option.kind, value.parse::<ByteSize>()) {
        (OptionKind::Rate, Ok(size)) => format!("{name}: {size}/s"),
        _ => format!("{name}: {value}"),
    }
}
