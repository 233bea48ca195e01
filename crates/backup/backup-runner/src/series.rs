//! The tasks that write or maintain a series: backups, expiry, the renewal of locks, and the daily verification.
//!
//! Whatever deletes objects of a plan's series holds that plan's lock. Renewal and verification do not, because a backup may run for
//! days.

use std::time::Duration;

use backup::upkeep::{self, Live, Probed, Swept, Verification};
use backup::{ErrorKind, Job};
use backup_calendar::Calendar;
use backup_format::{ManifestName, SeriesId};
use backup_plans::protocol::{Finished, Maintenance, PlanRef, Survey, Taken, Usage};
use namespace::backup_plans::PlanId;
use status::problem::Problem;
use status::volume_backup::{LastBackup, SERIES_MAX, SavedClaim, TargetSpec};
use tokio::sync::watch;
use types::{Schedule, VolumeId};

use crate::meter::Meter;
use crate::problems::{of_backup, yielded};
use crate::runner::Context;
use crate::targets::Target;
use crate::verification;

impl Context {
    pub(crate) async fn probe(&self, spec: &TargetSpec) -> Result<Probed, Problem> {
        let ((store, key), lock) =
            (self.stores.access(spec).await?, spec.lock_seconds.map(Duration::from_secs));
        let warning = key.warning().map(|warning| format!("the backup key {warning}"));
        let mut probed = upkeep::probe(store, key, lock, spec.read_only, self.site.clock.now())
            .await
            .map_err(of_backup)?;
        probed.warnings.extend(warning);
        Ok(probed)
    }

    pub(crate) async fn survey(&self, spec: &TargetSpec) -> Result<Finished, Problem> {
        let Probed { existed, is_read_only, mut warnings, danger } = self.probe(spec).await?;
        if let Some(path) = spec.store.credentials.clone() {
            // The file may be on a mount that this very process serves.
            let read = tokio::task::spawn_blocking(move || object_s3::credential_warnings(&path));
            warnings.extend(read.await.unwrap_or_default());
        }
        let mut survey =
            Survey { is_writable: !is_read_only, was_empty: !existed, danger, warnings, ..Survey::default() };
        if is_read_only {
            return Ok(Finished::Surveyed(survey));
        }
        let upkeep = self.stores.open(spec, &self.site).await?.upkeep;
        match upkeep.renew_marker().await {
            Ok(until) => survey.locked_until = until.map(types::Nanos::unix_secs),
            // Backups without that lock are better than none.
            Err(error) => survey.problem = Some(of_backup(error)),
        }
        let mut series = upkeep.series().await.map_err(of_backup)?;
        if series.len() > SERIES_MAX {
            tracing::warn!(
                backup_target = spec.name,
                "only {SERIES_MAX} series are verified and kept locked; delete old backups"
            );
            series.truncate(SERIES_MAX);
        }
        Ok(Finished::Surveyed(Survey { series, ..survey }))
    }

    pub(crate) async fn back_up(
        &self,
        target: &Target,
        plan: &PlanRef,
        request: Option<u64>,
        claims: Vec<(u32, SavedClaim)>,
        verification: &Verification,
        meter: &Meter,
    ) -> Result<Finished, Problem> {
        let _lock = self.plan_lock(&plan.name).lock_owned().await;
        let claim =
            |(volume, claim)| Some((VolumeId(volume), serde_json::to_value::<SavedClaim>(claim).ok()?));
        let job = Job {
            plan: row(plan),
            cluster: self.cluster.clone(),
            is_manual: request.is_some(),
            claims: claims.into_iter().filter_map(claim).collect(),
            damaged_packs: verification.damaged_packs.clone(),
        };
        let report = |progress: backup::Progress| {
            meter.advance(progress.read_bytes, progress.total_bytes.unwrap_or(0))
        };
        let began = self.site.clock.elapsed();
        let stop = watch::Sender::new(false);
        let taken =
            meter.in_turns(backup::take(&self.site, &target.repository, &job, &report, &stop), Some(&stop));
        let taken = taken.await.ok_or_else(yielded)?;
        let seconds = self.site.clock.elapsed().saturating_sub(began).as_secs();
        // Expiry also makes room in a target that is full.
        let expired = match &taken {
            Err(error) if error.kind != ErrorKind::TargetFull => Ok(Swept::default()),
            _ => self.expire(target, plan, &verification.damaged_backups).await,
        };
        let backup::Taken {
            name,
            manifest,
            is_resumed,
            uploaded_bytes,
            hidden_packs: hidden_objects,
            warnings,
        } = taken.map_err(of_backup)?;
        let usage = expired.as_ref().ok().and_then(|swept| {
            Some(Usage { stored_bytes: swept.stored_bytes?, expired_bytes: swept.waiting_bytes })
        });
        let warnings = warnings.iter().map(ToString::to_string);
        let warnings: Vec<_> = warnings
            .chain(expired.err().map(|why| format!("cannot delete expired backups: {why}")))
            .collect();
        let warning = Some(warnings.join("; ")).filter(|text| !text.is_empty());
        let unreadable_files = manifest.volumes.iter().map(|volume| volume.unreadable_files).sum();
        let unflushed = manifest.is_unflushed;
        if unflushed {
            tracing::warn!(plan = plan.name, id = %name.id, "a mount did not respond or could not store data, so the backup lacks its unsynced writes");
        }
        tracing::info!(plan = plan.name, id = %name.id, seconds, uploaded_bytes, unreadable_files, warning, "took a volume backup");
        let backup = LastBackup {
            id: name.id.to_string(),
            taken: name.time,
            seconds,
            uploaded_bytes,
            unreadable_files,
            unflushed,
        };
        let (series, is_manual) = (name.id.series, manifest.is_manual);
        Ok(Finished::BackedUp(Taken {
            backup,
            series,
            is_manual,
            is_resumed,
            request,
            warning,
            hidden_objects,
            usage,
        }))
    }

    /// Deletes the expired backups of a plan. The caller holds its lock.
    async fn expire(
        &self,
        target: &Target,
        plan: &PlanRef,
        damaged: &[ManifestName],
    ) -> Result<Swept, Problem> {
        let Some(newest) = self.newest(plan).await? else { return Ok(Swept::default()) };
        let (schedule, calendar, in_use) = (schedule(plan), calendar(Some(plan)), self.in_use.lock().clone());
        let live =
            Live { newest: &newest, schedule: &schedule, calendar: &calendar, in_use: &in_use, damaged };
        target.upkeep.expire(&live).await.map_err(of_backup)
    }

    pub(crate) async fn maintain(&self, target: &Target, work: &Maintenance) -> Result<Finished, Problem> {
        let Maintenance { series, renews, is_daily, verification: ref last, .. } = *work;
        let (mut locked_until, mut verification, mut expired_bytes, mut problem) = (None, None, None, None);
        let (plan, damaged) = (work.plan.as_ref(), &last.damaged_backups);
        let newest = self.newest_in(series, plan).await?;
        let (schedule, in_use) = (plan.map(schedule).unwrap_or_default(), self.in_use.lock().clone());
        let calendar = calendar(plan);
        let live = newest.as_ref().map(|newest| Live {
            newest,
            calendar: &calendar,
            schedule: &schedule,
            in_use: &in_use,
            damaged,
        });
        if renews {
            let renewed = match live {
                None if work.is_begun => target.upkeep.renew_begun(series).await,
                _ => target.upkeep.renew(series, live.as_ref()).await,
            };
            locked_until = renewed.map_err(of_backup)?.map(types::Nanos::unix_secs);
        }
        if is_daily {
            let swept = match plan.filter(|_| newest.is_some()) {
                // A running backup ends with its own expiry.
                Some(plan) => match self.plan_lock(&plan.name).try_lock_owned() {
                    Ok(_lock) => self.expire(target, plan, damaged).await.map(Some),
                    Err(_) => Ok(None),
                },
                None => tidy(target, work).await.map(Some).map_err(of_backup),
            };
            expired_bytes = swept.as_ref().ok().and_then(|swept| Some(swept.as_ref()?.waiting_bytes));
            problem = swept.err();
            let now = self.site.clock.now();
            if let Err(error) = target.repository.repair_label(series, newest.is_some(), now).await {
                tracing::warn!(%error, %series, "cannot update the label by which a series is found");
            }
            let mut found =
                target.upkeep.verify(series, live.as_ref(), Some(last)).await.map_err(of_backup)?;
            if !found.damaged_backups.is_empty() {
                let kept = verification::kept(&target.repository, Some(series)).await?;
                let newest = self.newest_in(series, plan).await?;
                // The others have expired meanwhile.
                found.damaged_backups.retain(|name| kept.contains(name) || Some(*name) == newest);
            }
            verification = Some(found);
        }
        Ok(Finished::Maintained { locked_until, verification, expired_bytes, problem })
    }

    async fn newest(&self, plan: &PlanRef) -> Result<Option<ManifestName>, Problem> {
        match backup::newest(self.site.service.as_ref(), &row(plan)).await {
            // The row goes with the plan's last volume.
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            newest => newest.map_err(of_backup),
        }
    }

    /// The newest backup of a plan, if it still writes this series.
    pub(crate) async fn newest_in(
        &self,
        series: SeriesId,
        plan: Option<&PlanRef>,
    ) -> Result<Option<ManifestName>, Problem> {
        let Some(plan) = plan else { return Ok(None) };
        Ok(self.newest(plan).await?.filter(|newest| newest.id.series == series))
    }
}

/// Finishes the deletions in a series that no plan of this cluster writes.
async fn tidy(target: &Target, work: &Maintenance) -> Result<Swept, backup::Error> {
    let Maintenance { series, is_discarded, is_abandoned, expires_through, .. } = *work;
    // Its first backup may have been completed while its plan was being deleted.
    if is_discarded && target.repository.manifests(Some(series)).await?.is_empty() {
        return match target.upkeep.delete_series(series).await {
            Err(error) if error.kind != ErrorKind::NotFound => Err(error),
            _ => Ok(Swept::default()),
        };
    }
    if let Some(through) = expires_through {
        target.upkeep.expire_all(series, through).await?;
    }
    if is_abandoned {
        target.upkeep.release_base(series).await?;
    }
    target.upkeep.tidy(series).await
}

fn row(plan: &PlanRef) -> PlanId {
    PlanId { home: VolumeId(plan.home), name: plan.name.clone().into_bytes() }
}

/// A schedule that cannot be parsed expires nothing.
fn schedule(plan: &PlanRef) -> Schedule {
    Schedule::stored(&plan.schedule).unwrap_or_default()
}

fn calendar(plan: Option<&PlanRef>) -> Calendar {
    Calendar::of_stored(
        plan.and_then(|plan| plan.at.as_deref()),
        plan.and_then(|plan| plan.time_zone.as_deref()),
    )
}
