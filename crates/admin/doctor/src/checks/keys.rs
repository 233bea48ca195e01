//! Encrypted volumes whose keys cannot be rotated, keys that are not used, and the KMS.

use status::admin::Policy;
use status::finding::Severity::{Failure, Warning};
use status::problem::Code;
use status::text::shell_word;
use types::{Encryption, VolumeOptions};

use super::Draft;
use crate::Facts;

pub(super) fn keys(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    found.extend(unused(facts));
    found.extend(kms(facts));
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

/// The claims that get a key Secret, and are not encrypted.
fn unused(facts: &Facts<'_>) -> Option<Draft> {
    let with_secret = &facts.kubernetes?.claims_with_secret;
    let claims = facts.claims(|claim| {
        claim.policy.as_ref().is_some_and(|policy| policy.encryption == Encryption::None.as_str())
            && with_secret.contains(&claim.title())
    });
    let command = facts.holdfast(&format!("policy get {}", shell_word(claims.first()?)));
    Some(Draft {
        code: Code::NotEncrypted,
        severity: Failure,
        summary: "some claims have a key Secret, but their files are stored in plaintext".into(),
        cause: "they were created without the parameter encryption".into(),
        advice:
            "move each claim with `holdfast migrate` to a StorageClass that has `encryption: aes-256-gcm`"
                .into(),
        command,
        claims,
    })
}

fn kms_key(policy: &Policy) -> Option<&String> {
    policy.options.as_ref()?.get(VolumeOptions::KMS_KEY)
}

/// The operator's problem with the KMS, or else the keys that are not where their option says.
fn kms(facts: &Facts<'_>) -> Option<Draft> {
    let claims =
        |matches: fn(&Policy) -> bool| facts.claims(|claim| claim.policy.as_ref().is_some_and(matches));
    if let Some(kubernetes) = facts.kubernetes
        && let Some(cause) =
            kubernetes.clusters.iter().flatten().find_map(|cluster| cluster.kms_problem.clone())
    {
        return Some(Draft {
            code: Code::KmsFailing,
            severity: Warning,
            summary: "the operator cannot use the KMS for all volumes".into(),
            cause,
            advice: "running mounts are not affected, but new ones may wait; keep all old keys until this is solved".into(),
            command: kubernetes.kubectl("describe clusters.holdfast.io"),
            claims: claims(|policy| kms_key(policy).is_some() || policy.wrapped_by.is_some()),
        });
    }
    let moving = claims(|policy| {
        let has_key = policy.key_version.is_some() || policy.wrapped_by.is_some();
        has_key && kms_key(policy) != policy.wrapped_by.as_ref()
    });
    let command = facts.holdfast(&format!("key list {}", shell_word(moving.first()?)));
    Some(Draft {
        code: Code::KmsFailing,
        severity: Warning,
        summary: "some keys have not followed the option kmsKey yet".into(),
        cause: "the operator moves them within a minute, if it has a KMS".into(),
        advice: "keep the old master key; if this lasts, check the chart value kms.provider".into(),
        command,
        claims: moving,
    })
}
