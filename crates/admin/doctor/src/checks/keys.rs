//! Encrypted volumes whose keys cannot be rotated.

use status::finding::Severity::Warning;
use status::problem::Code;
use status::text::shell_word;

use super::Draft;
use crate::Facts;

pub(super) fn keys(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for claim in &facts.overview.claims {
        let blocker = claim.policy.as_ref().and_then(|policy| policy.rotation_blocker.as_ref());
        // The wait for a feature level ends by itself.
        found.extend(blocker.filter(|blocker| blocker.code == Code::TooManyKeys).map(|blocker| Draft {
            code: blocker.code,
            severity: Warning,
            summary: format!("the key of {} cannot be rotated", claim.title()),
            cause: "the volume has no room for another earlier key".into(),
            advice: "keep the old master key; check that a new mount can read the files, then delete some earlier keys".into(),
            command: facts.holdfast(&format!("key list {}", shell_word(&claim.title()))),
            claims: vec![claim.title()],
        }));
    }
}
