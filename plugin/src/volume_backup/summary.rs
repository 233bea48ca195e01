//! Volume backups in the output of `holdfast status` and `holdfast volume show`.

use status::problem::Code;
use status::text::listed;
use status::volume_backup::{Coverage, PlanState, RestoreState, VolumeBackupsReport};

use super::progress_text;
use crate::text::{count, escaped, time};

/// The lines of `holdfast status`. Overdue plans and damage are part of the report's `why`.
pub(crate) fn status_text(report: &VolumeBackupsReport) -> String {
    let (plans, targets) =
        (count(report.plans.len() as u64, "plan"), count(report.targets.len() as u64, "target"));
    let taken = report.plans.iter().map(|plan| plan.last_complete.as_ref().map(|last| last.taken));
    let age = match (taken.clone().filter(Option::is_none).count(), taken.flatten().min()) {
        (0, None) => String::new(),
        (0, Some(oldest)) => format!(", each with a backup from {} or later", time(oldest)),
        (lacking, _) => format!(", {} without a complete backup", count(lacking as u64, "plan")),
    };
    let stored = report.targets.iter().filter_map(|target| target.stored_bytes).reduce(u64::saturating_add);
    let size = stored.map(|bytes| format!(" with {}", types::ByteSize(bytes))).unwrap_or_default();
    let mut lines =
        vec![format!("volume backups: {targets}{size}, {plans}{age}; see `holdfast backup plan list`")];
    for state in [PlanState::Failing, PlanState::Stopped, PlanState::Paused] {
        let names =
            listed(report.plans.iter().filter(|plan| plan.state == state).map(|plan| &plan.spec.name));
        lines.extend((!names.is_empty()).then(|| format!("{state} backup plans: {names}")));
    }
    for target in &report.targets {
        lines.extend(target.message.iter().map(|why| format!("backup target {}: {why}", target.spec.name)));
        let unlocked = target.problems.iter().filter(|problem| problem.code == Code::VolumeBackupUnlocked);
        lines.extend(unlocked.map(ToString::to_string));
    }
    for restore in report.restores.iter().filter(|restore| restore.state != RestoreState::Done) {
        let detail = restore.message.clone().unwrap_or_else(|| progress_text(&restore.progress));
        lines.push(format!("restore of {}: {}, {detail}", restore.spec.name, restore.state));
    }
    lines.iter().map(|line| escaped(line) + "\n").collect()
}

/// The field `backups` of `holdfast volume show`.
pub(crate) fn coverage_text(coverage: &Coverage) -> String {
    if coverage.plans.is_empty() {
        return "none; no backup plan covers this volume".to_owned();
    }
    let last =
        coverage.last_complete.map_or("none is complete".to_owned(), |at| format!("last {}", time(at)));
    let overdue = if coverage.overdue { ", overdue" } else { "" };
    format!("{last}{overdue} (plan {})", listed(&coverage.plans))
}
