//! The check of stretch mode.

use status::finding::Severity::Warning;

use super::Draft;
use crate::Facts;

pub(super) fn stretch(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(report) = facts.leader().and_then(|report| report.placement.as_ref()?.stretch.as_ref()) else {
        return;
    };
    found.extend(report.weaknesses().into_iter().map(|weakness| Draft {
        code: weakness.code,
        severity: Warning,
        summary: weakness.summary,
        cause: format!("in stretch mode, this means that {}", weakness.effect),
        advice: weakness.advice,
        command: facts.holdfast(weakness.command),
        claims: facts.all_claims(),
    }));
}
