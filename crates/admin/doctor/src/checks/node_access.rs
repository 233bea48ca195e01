//! Nodes that ask for volumes without a grant, and clusters that only audit that.

use status::finding::Severity::{Hint, Warning};
use status::node_access::{AccessMode, Attempt, NodeAccessReport, UngrantedRequest};
use status::problem::Code;
use status::text::span;

use super::Draft;
use crate::Facts;
use crate::commands::selector;

/// The name of the check.
pub(super) const NAME: &str = "node-access";

/// The operator sends the grants several times within this many seconds.
const STALE_SECONDS: u64 = 120;

/// An enforced refusal is reported for this many seconds.
const RECENT_SECONDS: u64 = 300;

pub(super) fn node_access(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(access) = facts.metadata().and_then(|metadata| metadata.node_access.as_deref()) else { return };
    let recent = access.refusals.iter().filter(|one| access.is_audit() || one.age_seconds < RECENT_SECONDS);
    found.extend(recent.map(|refusal| refused(facts, access, refusal)));
    let Some(kubernetes) = facts.kubernetes else { return };
    if let Some(age) = access.grants_age_seconds.filter(|age| *age >= STALE_SECONDS)
        && access.mode == Some(AccessMode::Enforce)
    {
        found.push(Draft {
            code: Code::GrantsStale,
            severity: Warning,
            summary: "new pods may not get their volumes".into(),
            cause: format!("the operator has not told the metadata service about pods for {}", span(age)),
            advice:
                "running pods are not affected; check that the operator runs this release, and can watch pods"
                    .into(),
            command: kubernetes.kubectl(&format!("logs {}", selector("operator"))),
            claims: Vec::new(),
        });
    }
    if access.is_audit() && access.refused == 0 {
        let cause = match access.enforcement_waits_for {
            Some(wait) => format!("node access is only audited until {}, and is then enforced", wait.until()),
            None => "node access is only audited, and has recently found nothing to refuse".to_owned(),
        };
        found.push(Draft {
            code: Code::AccessNotEnforced,
            severity: Hint,
            summary: "any node can open any volume".into(),
            cause,
            advice: "limit each node to the volumes of its pods; see docs/operate/node-access.md".into(),
            command: kubernetes.helm_set("cluster.nodeAccess.mode=Enforce"),
            claims: Vec::new(),
        });
    }
}

fn refused(facts: &Facts<'_>, access: &NodeAccessReport, refusal: &UngrantedRequest) -> Draft {
    let outcome = match (access.is_audit(), refusal.attempt) {
        (true, _) => "that would be refused",
        (false, Attempt::Use | Attempt::Write) => "its mount waits",
        (false, Attempt::Open | Attempt::Unknown) => "that was refused",
    };
    let (cause, advice) = match access.limited.contains(&refusal.node) {
        true => (
            "the node's join token does not name the volume",
            "if the node should have the volume, let it join again with a token that names it",
        ),
        false => (
            "no pod on the node uses the volume's claim in that way",
            "if you do not expect this, the node may be compromised; otherwise run such a pod there, or add the node to \
             cluster.nodeAccess.exemptNodes; evicting a session loses its unsynced writes",
        ),
    };
    Draft {
        code: Code::NoGrant,
        severity: Warning,
        summary: format!("{refusal}; {outcome}"),
        cause: cause.into(),
        advice: advice.into(),
        command: facts.holdfast("session list"),
        claims: facts.claims(|claim| claim.volume == refusal.volume),
    }
}
