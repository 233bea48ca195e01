//! The damage and the deletions that anybody has seen in a target.

use status::problem::Problem;
use status::text::{count, time};
use status::volume_backup::Verified;

use super::Registry;
use crate::protocol::{Finding, Subject};
use crate::records::{SeriesRecord, TargetRecord, series_name};

impl Registry {
    /// Adds what a restore or a verification on request has found. The daily verification then follows at once. It finds the other
    /// backups that the damage affects, recovers hidden objects, and forgets damage that is gone.
    pub(super) async fn note_finding(&self, finding: &Finding) -> Result<(), Problem> {
        let name = series_name(&finding.target, finding.series);
        let is_maintained =
            self.get::<TargetRecord>(&finding.target).is_some_and(|target| target.is_writable);
        let had_damage = self.get::<SeriesRecord>(&name).is_some_and(|series| series.has_damage());
        let is_clean = finding.backups.is_empty() && finding.packs.is_empty() && finding.hidden_objects == 0;
        if !is_maintained || is_clean && !had_damage {
            return Ok(());
        }
        self.note_hidden(&name, finding.hidden_objects).await?;
        // A running verification would replace this result by one that has not seen the damage.
        self.update(|state| state.restart(&Subject::Series(name.clone())));
        let add = |series: &mut SeriesRecord| {
            series.verification.damaged_backups.extend(&finding.backups);
            series.verification.damaged_packs.extend(&finding.packs);
            series.maintained = 0;
        };
        self.change_series(&name, add).await
    }

    /// Records that somebody has deleted or overwritten so many objects of the series with this record.
    pub(super) async fn note_hidden(&self, name: &str, objects: u64) -> Result<(), Problem> {
        let Some((target, series)) = name.split_once('/').filter(|_| objects > 0) else { return Ok(()) };
        let what = format!(
            "{} of series {series} had been deleted or overwritten; Holdfast recovers the old versions",
            count(objects, "object")
        );
        self.note_tampering(target, &what).await
    }

    /// Only the first sign is kept.
    pub(super) async fn note_tampering(&self, name: &str, what: &str) -> Result<(), Problem> {
        let Some(target) = self.get::<TargetRecord>(name).filter(|target| target.tampering.is_none()) else {
            return Ok(());
        };
        tracing::error!(backup_target = name, "{what}");
        let tampering = Some(format!("it was found at {} that {what}", time(self.now().secs())));
        self.put(name, TargetRecord { tampering, ..target }).await
    }

    /// Ends the reports of tampering, once a user's verification of one target or of all has found nothing hidden.
    pub(super) async fn forget_tampering(
        &self,
        only: Option<&str>,
        verified: &Verified,
    ) -> Result<(), Problem> {
        let is_cleared = |target: &&TargetRecord| {
            let name = target.spec.name.as_str();
            target.tampering.is_some()
                && verified.hidden_objects == 0
                && only.is_none_or(|only| only == name)
                && verified.problems.iter().all(|problem| problem.subject.as_deref() != Some(name))
        };
        let cleared: Vec<_> =
            self.state.lock().records.targets.values().filter(is_cleared).cloned().collect();
        for target in cleared {
            self.put(&target.spec.name.clone(), TargetRecord { tampering: None, ..target }).await?;
        }
        Ok(())
    }
}
