//! The check of what can be read, and of how it is stored. It shows the results of the leader's background check.

use status::admin::FileFault;
use status::damage::{DamagedBackup, LOST_BACKUP_ADVICE};
use status::finding::Severity::Warning;
use status::problem::Code;
use status::text::{listed, shell_word};

use super::{Draft, failure_if};
use crate::Facts;

pub(super) fn readability(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    unreadable(facts, found);
    below_policy(facts, found);
    cannot_grow(facts, found);
}

fn unreadable(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(all) = facts.leader().and_then(|report| report.data.readability.as_ref()) else { return };
    for damage in &all.volumes {
        let (cause, advice) = match damage.fault {
            FileFault::Lost => (
                "no known disk has the data, nor any bucket: its last copy is lost or corrupt, or it was freed after a backup that was restored".into(),
                "list the files, and follow the advice at the end of the list",
            ),
            FileFault::Missing => (all.may_return.join("; "), "delete nothing, because the data may return; list the files"),
            _ => ("the disks that have the data do not answer".into(), "bring those disks back; list the files"),
        };
        found.push(Draft {
            code: Code::DataUnreadable,
            // The check `copies` reports unavailable disks as a failure already.
            severity: failure_if(damage.fault != FileFault::Unavailable),
            summary: damage.to_string(),
            cause,
            advice: advice.into(),
            command: facts.holdfast("fsck"),
            claims: facts.claims(|claim| claim.volume == damage.volume),
        });
    }
    for (fault, summary) in DamagedBackup::summaries(&all.backups) {
        let advice = match fault {
            FileFault::Lost => LOST_BACKUP_ADVICE,
            _ => "take a new metadata backup, which does not need that data",
        };
        found.push(Draft {
            code: Code::BackupDamaged,
            severity: Warning,
            summary,
            cause: "files were compacted or deduplicated after these backups, and their old copies cannot be read".into(),
            advice: advice.into(),
            command: facts.holdfast("metadata backups --protected"),
            claims: Vec::new(),
        });
    }
}

fn below_policy(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for claim in &facts.overview.claims {
        let stored = claim.policy.as_ref().and_then(|policy| policy.stored.as_ref());
        let Some(stored) = stored.filter(|stored| stored.is_below_policy) else { continue };
        let name = shell_word(&claim.title());
        found.push(Draft {
            code: Code::BelowPolicy,
            severity: Warning,
            summary: format!("some data of {} has a lower redundancy than its policy", claim.title()),
            cause: format!(
                "its data is stored as {}, and no job is converting it",
                listed(&stored.redundancies)
            ),
            advice: "finish any upgrade, and wait for the job that converts it; for a path, set its redundancy again"
                .into(),
            command: facts.holdfast(&format!("policy get {name}")),
            claims: vec![claim.title()],
        });
    }
}

fn cannot_grow(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let mut claims = facts.overview.claims.iter();
    let Some((first, obstacle)) =
        claims.find_map(|claim| Some((claim, claim.policy.as_ref()?.growth_obstacle()?)))
    else {
        return;
    };
    let claims =
        facts.claims(|claim| claim.policy.as_ref().is_some_and(|policy| policy.growth_obstacle().is_some()));
    found.push(Draft {
        code: Code::BelowPolicy,
        severity: Warning,
        summary: format!("{} cannot get the copies that the nodes allow", listed(&claims)),
        cause: format!("for {}, {obstacle}", first.title()),
        advice: "resolve that, and the cluster tries again by itself; to keep a volume as it is, set its redundancy".into(),
        command: facts.holdfast(&format!("policy get {}", shell_word(&first.title()))),
        claims,
    });
}
