//! The damage and the deletions that anybody has seen in a target.

use backup::upkeep::Verification;
use backup_format::SeriesId;
use status::problem::{Code, Problem};
use status::text::{count, time};
use status::volume_backup::{Verified, VolumeBackupAnswer as Answer};

use super::Registry;
use crate::protocol::{Finding, Subject};
use crate::records::{SeriesRecord, TargetRecord, series_name};
use crate::require;

impl Registry {
    /// Adds what a listing, a restore or a verification on request has found. The daily verification then follows at once. It finds
    /// the other backups that the damage affects, recovers hidden objects, and forgets damage that is gone. A read-only target has
    /// no daily verification, so there only a reading of all data forgets it.
    pub(super) async fn note_finding(&self, finding: &Finding) -> Result<(), Problem> {
        let Some(target) = self.get::<TargetRecord>(&finding.target) else { return Ok(()) };
        let name = series_name(&finding.target, finding.series);
        let had_damage = self.get::<SeriesRecord>(&name).is_some_and(|series| series.has_damage());
        let hidden_objects = if target.is_writable { finding.hidden_objects } else { 0 };
        if finding.backups.is_empty() && finding.packs.is_empty() && hidden_objects == 0 && !had_damage {
            return Ok(());
        }
        self.note_hidden(&name, hidden_objects).await?;
        // Repeated listings must not restart the verification that recovers the objects.
        if finding.backups.is_empty() && finding.packs.is_empty() && hidden_objects > 0 {
            return self.change_series(&name, |series| series.maintained = 0).await;
        }
        self.verify_now(&name, |verification| {
            if finding.is_whole && !target.is_writable {
                *verification = Verification::default();
            }
            verification.damaged_backups.extend(&finding.backups);
            verification.damaged_packs.extend(&finding.packs);
        })
        .await
    }

    /// A command has met damage in a series, and has reported it in the bucket.
    pub(super) async fn check_series(&self, target: &str, series: &str) -> Result<Answer, Problem> {
        let series =
            series.parse::<SeriesId>().map_err(|error| Problem::new(Code::Invalid, error.to_string()))?;
        let (name, _turn) = (series_name(target, series), self.turn().await?);
        let is_maintained = self.target(target)?.is_writable && self.get::<SeriesRecord>(&name).is_some();
        require(is_maintained, Code::NotFound, format!("this cluster does not maintain series {series}"))?;
        self.verify_now(&name, |_| ()).await.map(|()| Answer::Done)
    }

    /// Changes the result of a series' last verification, and makes the next one due.
    async fn verify_now(&self, name: &str, change: impl FnOnce(&mut Verification)) -> Result<(), Problem> {
        // A running verification would replace this result by one that has not seen the damage.
        self.update(|state| state.restart(&Subject::Series(name.to_owned())));
        self.change_series(name, |series| {
            change(&mut series.verification);
            series.maintained = 0;
        })
        .await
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

    /// Only the first sign is kept. It makes the verification of all series due, because a deletion seldom stops at one.
    pub(super) async fn note_tampering(&self, name: &str, what: &str) -> Result<(), Problem> {
        let Some(target) = self.get::<TargetRecord>(name).filter(|target| target.tampering.is_none()) else {
            return Ok(());
        };
        tracing::error!(backup_target = name, "{what}");
        let tampering = Some(format!("it was found at {} that {what}", time(self.now().secs())));
        let all = Vec::from_iter(self.state.lock().records.series_of(name).map(|(name, _)| name.clone()));
        for series in all {
            self.change_series(&series, |series| series.maintained = 0).await?;
        }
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
