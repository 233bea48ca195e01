//! Groups findings by their cause. A finding is replaced only if the facts tie it to a cause, so independent faults stay apart.
//!
//! | module | has |
//! |---|---|
//! | `outage` | what an outage is called, and the safest step |
//! | `impact` | the findings and the claims that an outage explains |
//! | `maintenance` | the words for nodes that an administrator has drained or removed |
//! | `classes` | a device class that is full, or is on too few nodes |
//! | `resources` | full disks, an unreachable bucket or backup target, and the disk of a metadata replica |

mod classes;
mod impact;
mod maintenance;
mod outage;
mod resources;

use std::collections::BTreeSet;

use status::finding::{Finding, Severity, Symptom};
use status::problem::Code;
use status::{ReplicaState, Report};

use super::data::is_unavailable;
use super::{Draft, Observation, capacity_warning, outages};
use crate::Facts;

/// The problems of a status document that are a cause, or have one.
const OF_CAUSES: [Code; 4] =
    [Code::BucketBehind, Code::MetadataDiskHung, Code::VolumeBackupFailing, Code::ZoneDown];

/// As warnings, these name all claims but affect none yet.
const RISKS: [Code; 4] = [Code::ReplicaAway, Code::ZoneBehind, Code::ZoneDegraded, Code::ZoneDown];

/// An event, with the findings that follow from it.
struct Cause {
    check: &'static str,
    /// Its own finding. The severity and the claims of the symptoms are added to it.
    draft: Draft,
    effects: Vec<String>,
    /// The positions of the findings that it replaces, each with whether `draft` or `effects` describe it already.
    symptoms: Vec<(usize, bool)>,
}

impl Cause {
    /// Makes the finding at `at` the cause of those that match.
    fn at(observed: &[Observation], at: usize, explains: impl Fn(&Observation) -> bool) -> Cause {
        let others = (0..observed.len()).filter(|other| *other != at && explains(&observed[*other]));
        let symptoms = [(at, true)].into_iter().chain(others.map(|other| (other, false))).collect();
        Cause { check: observed[at].check, draft: observed[at].draft.clone(), effects: Vec::new(), symptoms }
    }

    fn into_finding(self, observed: &[Observation]) -> Finding {
        let Cause { check, mut draft, mut effects, symptoms } = self;
        let mut kinds = Vec::new();
        // For each code, the distinct summaries that are still to be told.
        let mut untold: Vec<(Code, BTreeSet<&str>)> = Vec::new();
        for (at, is_described) in symptoms {
            let Observation { check, draft: symptom, .. } = &observed[at];
            draft.severity = draft.severity.max(symptom.severity);
            let kind = Symptom { check: (*check).to_owned(), code: symptom.code };
            if !kinds.contains(&kind) {
                kinds.push(kind);
            }
            if is_described {
                continue;
            }
            if symptom.severity != Severity::Warning || !RISKS.contains(&symptom.code) {
                draft.claims.extend(symptom.claims.iter().cloned());
            }
            match untold.iter_mut().find(|(code, _)| *code == symptom.code) {
                Some((_, summaries)) => summaries.extend([symptom.summary.as_str()]),
                None => untold.push((symptom.code, [symptom.summary.as_str()].into())),
            }
        }
        effects.extend(untold.into_iter().filter_map(|(_, mut summaries)| {
            let first = summaries.pop_first()?;
            Some(match summaries.len() {
                0 => first.to_owned(),
                more => format!("{first} (and {more} more like it)"),
            })
        }));
        Finding { effects, symptoms: kinds, ..draft.into_finding(check) }
    }
}

/// One finding for each cause, and the findings that none explains.
pub(super) fn group(facts: &Facts<'_>, observed: Vec<Observation>) -> Vec<Finding> {
    let outages = outages::all(facts);
    let of_outages = outages.iter().filter_map(|one| outage::describe(facts, one, &observed));
    let causes: Vec<Cause> =
        of_outages.chain(resources::all(facts, &observed)).chain(classes::all(facts, &observed)).collect();
    let explained: BTreeSet<usize> = causes.iter().flat_map(|one| &one.symptoms).map(|(at, _)| *at).collect();
    let mut findings: Vec<Finding> = causes.into_iter().map(|one| one.into_finding(&observed)).collect();
    let rest = observed.into_iter().enumerate().filter(|(at, _)| !explained.contains(at));
    findings.extend(rest.map(|(_, one)| one.draft.into_finding(one.check)));
    findings
}

/// Whether the status of a leader shows signs of a cause. If not, `holdfast status` need not gather the facts.
pub fn shows_cause(report: &Report) -> bool {
    let mut replicas = report.metadata.iter().flat_map(|metadata| &metadata.replicas);
    let free = report.usable_disks().map(|disk| disk.free_bytes).sum();
    let all = report.usable_disks().map(|disk| disk.data_bytes).sum();
    report.placement.is_some()
        && (report.disks.iter().any(|disk| is_unavailable(&disk))
            || replicas.any(|replica| replica.state == ReplicaState::Away)
            || capacity_warning(free, all).is_some()
            || report.problems.iter().any(|problem| OF_CAUSES.contains(&problem.code)))
}
