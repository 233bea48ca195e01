//! What users and writers decide about backups: to keep, hold, delete or withdraw them. Each decision is a mark in the bucket.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use backup_format::{
    BackupId, HOLD_SECONDS, ManifestName, Mark, Repository, SeriesId, Standing, hold_object,
};
use futures_util::future::{Either, select};
use object::{Depth, ObjectError};
use types::Nanos;

use super::survey::Survey;
use super::sweep::{Orders, is_allowed};
use super::{PARALLEL, Upkeep};
use crate::{Error, ErrorKind};

/// The result of a deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deleted {
    /// Whether it is gone from the bucket. A lock, a restore or a writer that builds on it delays that until a later sweep.
    pub is_gone: bool,
    /// When the lock ends that delays it.
    pub locked_until: Option<Nanos>,
}

/// Removes a manifest on which no backup builds, and marks it. Because of the mark, a later sweep removes the manifest if that is
/// denied now, or if a killed worker's upload of it is still on its way.
#[border::boxed]
pub async fn withdraw(repository: &Repository, name: &ManifestName) -> Result<(), Error> {
    for copy in name.objects() {
        is_allowed(repository.store().purge(&copy).await)?;
    }
    // The time need only exceed those of the other marks.
    let mut marks = repository.marks(name.id.series).await?;
    Ok(repository.mark(&mut marks, name, Mark::Withdrawn, Nanos::default()).await?)
}

fn not_found(what: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::NotFound, format!("there is no {what} in the target; see `holdfast backup list`"))
}

/// Whether a mark could not be written because the bucket is full. Deleting is the way out of that, so it goes on.
fn lacks_room(marked: Result<(), backup_format::Error>) -> Result<bool, Error> {
    match marked {
        Ok(()) => Ok(false),
        Err(backup_format::Error::Store(ObjectError::Full(_))) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

impl Upkeep {
    /// The manifest with this ID or full name. Unlike [`Repository::find`], it also finds one that is damaged or missing.
    pub async fn find(&self, text: &str) -> Result<ManifestName, Error> {
        let error = match self.repository.find(text).await {
            Ok((name, _)) => return Ok(name),
            Err(error) if error.is_damage() => error,
            Err(error @ backup_format::Error::NotFound(_)) => {
                let missing = self.repository.find_missing(text).await?;
                return missing.ok_or_else(|| error.into());
            }
            Err(error) => return Err(error.into()),
        };
        if let Ok(name) = text.parse() {
            return Ok(name);
        }
        let id: BackupId = text.parse()?;
        let listed = self.repository.manifests(Some(id.series)).await?;
        listed.iter().map(|listed| listed.name).find(|name| name.id == id).ok_or_else(|| error.into())
    }

    /// Exempts a backup from expiry, or ends that exemption. It also revives an expired or deleted backup that still exists.
    #[border::boxed]
    pub async fn keep(&self, name: &ManifestName, is_kept: bool) -> Result<(), Error> {
        let (id, now) = (name.id, self.clock.now());
        let manifest = match self.repository.manifest(name).await {
            Err(backup_format::Error::Missing { .. }) => return Err(not_found(format!("backup {id}"))),
            manifest => manifest?,
        };
        let mut marks = self.repository.marks(id.series).await?;
        if !is_kept {
            if manifest.is_manual {
                let why = format!("backup {id} is manual, so no schedule expires it; delete it instead");
                return Err(Error::new(ErrorKind::Refused, why));
            }
            return Ok(self.repository.mark(&mut marks, name, Mark::Unkept, now).await?);
        }
        self.repository.mark(&mut marks, name, Mark::Kept, now).await?;
        // A removal that has missed the mark has deleted the first copy by now.
        if !self.complete_copies(name).await? {
            return Err(Error::new(
                ErrorKind::NotFound,
                format!("backup {id} has just expired or been deleted"),
            ));
        }
        let ends = [Mark::Expired, Mark::Deleted, Mark::Withdrawn];
        if ends.into_iter().any(|mark| marks.has(name, mark)) || marks.deleted_through().is_some() {
            self.renew_backup(name).await?;
        }
        Ok(())
    }

    /// Deletes a backup, even a kept or manual one. `base` is the last confirmed backup, if a plan of this cluster writes the series.
    /// Otherwise the series goes with its last backup.
    #[border::boxed]
    pub async fn delete(&self, name: &ManifestName, base: Option<&ManifestName>) -> Result<Deleted, Error> {
        let mut survey = self.survey(name.id.series, false).await?;
        let mark = match self.repository.manifest(name).await {
            // An earlier attempt was interrupted.
            Err(backup_format::Error::Missing { .. }) if survey.gone.contains(name) => Mark::Deleted,
            Err(backup_format::Error::Missing { .. }) => {
                if !self.repository.missing(name.id.series).await?.contains(name) {
                    return Err(not_found(format!("backup {}", name.id)));
                }
                Mark::Deleted
            }
            Err(error) if !error.is_damage() => return Err(error.into()),
            read => {
                survey.present.entry(*name).or_default();
                if read.is_ok() { Mark::Deleted } else { Mark::Withdrawn }
            }
        };
        let mut is_full = lacks_room(self.repository.mark(&mut survey.marks, name, mark, survey.now).await)?;
        survey.unwritten.extend(is_full.then_some((*name, mark)));
        // The sweep removes only the marks that were listed.
        self.repository.refresh_marks(&mut survey.marks, name).await?;
        if base.is_none() && self.has_only_ended(&mut survey).await? {
            is_full |= self.mark_series(&mut survey).await?;
        }
        self.finish(survey, base, is_full, Some(*name)).await
    }

    /// Deletes all backups of a series, and the packs of its unfinished ones. No plan of this cluster may write it.
    #[border::boxed]
    pub async fn delete_series(&self, series: SeriesId) -> Result<Deleted, Error> {
        self.delete_through(series, u64::MAX).await
    }

    /// As [`Upkeep::delete_series`], but refuses a series with a backup above `through` that has neither expired nor been deleted.
    #[border::boxed]
    pub async fn delete_through(&self, series: SeriesId, through: u64) -> Result<Deleted, Error> {
        if !self.series().await?.contains(&series) {
            return Err(not_found(format!("series {series}")));
        }
        let mut survey = self.survey(series, false).await?;
        if through < u64::MAX
            && !self.has_only_ended(&mut survey).await?
            && survey.retained().iter().any(|name| name.id.number > through)
        {
            let why = format!("series {series} has backups now; see `holdfast backup list`");
            return Err(Error::new(ErrorKind::Refused, why));
        }
        let is_full = self.mark_series(&mut survey).await?;
        self.finish(survey, None, is_full, None).await
    }

    /// Deletes a series whose plan is deleted, if its last backup was deleted before that and has stayed only as the plan's base.
    /// [`Upkeep::tidy`] then removes it.
    #[border::boxed]
    pub async fn release_base(&self, series: SeriesId) -> Result<(), Error> {
        let mut survey = self.survey(series, false).await?;
        let Some(newest) = survey.newest() else { return Ok(()) };
        if survey.marks.deleted_through() < Some(newest.id.number) && self.has_only_ended(&mut survey).await?
        {
            self.mark_series(&mut survey).await?;
        }
        Ok(())
    }

    /// Lets the scheduled backups of a series expire whose volumes are gone; [`Upkeep::release_base`] and [`Upkeep::tidy`] then remove
    /// them. Manual and kept ones stay. So do all if one has a number above `through`, because a copy of the cluster then writes it.
    #[border::boxed]
    pub async fn expire_all(&self, series: SeriesId, through: u64) -> Result<(), Error> {
        let mut survey = self.survey(series, false).await?;
        if survey.newest().is_some_and(|newest| newest.id.number > through) {
            return Ok(());
        }
        let mut ordinary = Vec::from_iter(survey.retained());
        ordinary.retain(|name| survey.marks.standing(name) == Standing::Ordinary);
        for batch in ordinary.chunks(PARALLEL) {
            for (name, manifest) in self.read_manifests(&survey, batch).await? {
                match manifest {
                    Ok(manifest) if !manifest.is_manual => {
                        self.try_mark(&mut survey, &name, Mark::Expired).await?
                    }
                    Err(error) if !error.is_damage() => return Err(error.into()),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Whether all backups of a series have expired or are deleted, including those that the listing has omitted.
    async fn has_only_ended(&self, survey: &mut Survey) -> Result<bool, Error> {
        if let Some(newest) = survey.newest().filter(|_| survey.retained().is_empty()) {
            match self.follow(survey, &newest).await {
                Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
                // A damaged manifest names no backup.
                _ => {}
            }
        }
        Ok(survey.retained().is_empty())
    }

    /// Returns whether the bucket is too full for the mark.
    async fn mark_series(&self, survey: &mut Survey) -> Result<bool, Error> {
        let through = survey.present.keys().next_back().map_or(0, |newest| newest.id.number);
        lacks_room(self.repository.mark_series(&mut survey.marks, through, survey.now).await)
    }

    /// Sweeps after the deletion of one backup, or with `None` of the series.
    async fn finish(
        &self,
        mut survey: Survey,
        base: Option<&ManifestName>,
        is_full: bool,
        deleted: Option<ManifestName>,
    ) -> Result<Deleted, Error> {
        let swept = async {
            if let Some(base) = base {
                self.follow(&mut survey, base).await?;
            }
            self.sweep(&mut survey, &Orders { base: base.copied(), ..Orders::default() }).await
        };
        match swept.await {
            // The deletion is recorded. Another backup is damaged, and the user may be about to delete that too.
            Err(error) if error.kind != ErrorKind::Unavailable && !is_full => {
                tracing::warn!(%error, "a deleted backup still takes space");
            }
            swept => drop(swept?),
        }
        let left = survey.present.keys().rfind(|name| deleted.is_none_or(|deleted| deleted == **name));
        if survey.is_removed || (deleted.is_some() && left.is_none()) {
            return Ok(Deleted { is_gone: true, locked_until: None });
        }
        if is_full {
            let why = "the target is too full to record the deletion, and a lock, a restore or the next backup still needs the backup";
            return Err(Error::new(
                ErrorKind::TargetFull,
                format!("{why}; raise the quota, or delete another backup"),
            ));
        }
        let locked_until = match left {
            Some(left) => self.manifest_lock(left).await.filter(|until| *until > survey.now),
            None => None,
        };
        Ok(Deleted { is_gone: false, locked_until })
    }

    /// When the lock of a manifest ends, as far as the store tells.
    async fn manifest_lock(&self, name: &ManifestName) -> Option<Nanos> {
        let [first, _] = name.objects();
        let versions = self.store().list(&first, Depth::All).await.ok()?.versions;
        let oldest = versions.iter().find(|version| !version.is_delete_marker)?;
        self.store().locked_until(&oldest.name, oldest.id.as_deref()?).await.ok()?
    }

    /// Runs `work` while a hold keeps every cluster from removing the backup. If the hold cannot be written, as with read-only
    /// credentials, `work` runs without it. A hold that is not released ends by itself.
    pub async fn holding<T>(&self, name: &ManifestName, work: impl Future<Output = T>) -> T {
        let object = hold_object(name, SeriesId::random().0);
        self.hold(&object).await;
        let done = match select(pin!(work), pin!(self.renew_hold(&object))).await {
            Either::Left((done, _)) => done,
            Either::Right((never, _)) => match never {},
        };
        _ = self.store().purge(&object).await;
        done
    }

    async fn renew_hold(&self, object: &str) -> Infallible {
        loop {
            self.clock.sleep(Duration::from_secs(HOLD_SECONDS as u64 / 4)).await;
            self.hold(object).await;
        }
    }

    async fn hold(&self, object: &str) {
        if let Err(error) = self.store().put(object, b"a restore reads this backup".to_vec()).await {
            tracing::info!(%error, "cannot hold the backup, so another cluster may expire it during the restore");
        }
    }
}
