//! The check of the Gateway resources.

use status::finding::Severity::Warning;
use status::problem::Code;
use status::text::shell_word;

use super::Draft;
use crate::Facts;
use crate::kubernetes::{Kubernetes, Unready};

pub(super) fn gateways(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(kubernetes) = facts.kubernetes else { return };
    found.extend(kubernetes.unready_gateways.iter().map(|one| not_ready(kubernetes, "Gateway", one)));
}

/// Passes on the operator's reason why a resource of this kind is not ready, or degraded.
pub(super) fn not_ready(kubernetes: &Kubernetes, kind: &str, resource: &Unready) -> Draft {
    let Unready { name, is_degraded, reason, message, claims } = resource;
    let state = if *is_degraded { "degraded" } else { "not ready" };
    Draft {
        code: Code::ResourceNotReady,
        severity: Warning,
        summary: format!("the {kind} {name} is {state}"),
        cause: format!("{reason}: {message}"),
        advice: "remove the cause; the operator retries by itself".into(),
        command: kubernetes.kubectl(&format!(
            "describe {}s.holdfast.io {}",
            kind.to_lowercase(),
            shell_word(name)
        )),
        claims: claims.clone(),
    }
}
