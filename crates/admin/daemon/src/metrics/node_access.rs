//! Metrics of the limits of nodes to their volumes.

use status::Report;

use super::Gauges;

/// Registers them. They have samples only on a leader that limits nodes.
pub(super) fn register(gauges: &mut Gauges<'_>, report: &Report) {
    let access = report.metadata.as_ref().and_then(|metadata| metadata.node_access.as_deref());
    let help =
        "Pairs of a node and a volume that lacked a grant in the last hour; the mode audit has served them";
    gauges.each("node_access_refusals", help, None, "mode", access.as_slice(), |access| {
        (if access.is_audit() { "audit" } else { "enforce" }.to_owned(), access.refused)
    });
}
