//! Removes expired and deleted backups: first their manifests, then the packs that no manifest lists, then their marks.
//!
//! A mark stays for as long as the newest manifest names its backup. That tells a removed backup from one that someone else has deleted.
//!
//! Everything is deleted by version, which frees the space in a versioned bucket too. No upload has to succeed, so it works in a
//! full bucket. What a lock or a policy denies is left to a later sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backup_format::{BackupId, ManifestName, Mark, PackId, SeriesId, Standing};
use futures_util::future::try_join_all;
use object::{Depth, ObjectError, Version};
use types::Nanos;

use super::survey::{Needs, Survey, is_unfinished, last_unfinished};
use super::{Live, PARALLEL, Upkeep, after};
use crate::{Error, ErrorKind};

/// A series counts as being written for this long after a pack of an unfinished backup has arrived.
const WRITER_SILENCE: Duration = Duration::from_secs(3600);

/// What a sweep has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Swept {
    /// The backups that it has removed.
    pub backups: u64,
    /// The packs that it has removed.
    pub packs: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The bytes of the packs that no kept backup needs, but that could not be removed yet.
    pub waiting_bytes: u64,
    /// The bytes of all packs that remain; `None` if it has not listed them.
    pub stored_bytes: Option<u64>,
}

/// What the cluster knows about a series beyond its marks.
#[derive(Default)]
pub(super) struct Orders<'a> {
    /// The last confirmed backup, if a plan of this cluster writes the series.
    pub(super) base: Option<ManifestName>,
    pub(super) in_use: &'a [BackupId],
    /// The backups that expire now.
    pub(super) expired: BTreeSet<ManifestName>,
}

pub(super) fn bytes(versions: &[Version]) -> u64 {
    versions.iter().map(|version| version.size).sum()
}

fn is_being_written(
    packs: &BTreeMap<PackId, Vec<Version>>,
    newest: Option<ManifestName>,
    now: Nanos,
) -> bool {
    last_unfinished(packs, newest).is_some_and(|last| after(last, WRITER_SILENCE) > now)
}

/// Whether a deletion was allowed.
pub(super) fn is_allowed(deleted: Result<(), ObjectError>) -> Result<bool, Error> {
    match deleted {
        Ok(()) => Ok(true),
        Err(ObjectError::Denied(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl Upkeep {
    /// Applies the schedule to a series, and finishes earlier deletions.
    #[border::boxed]
    pub async fn expire(&self, live: &Live<'_>) -> Result<Swept, Error> {
        let mut survey = self.survey(live.newest.id.series, true).await?;
        self.follow(&mut survey, live.newest).await?;
        let expired = self.beyond_schedule(&survey, live).await?;
        self.sweep(&mut survey, &Orders { base: Some(*live.newest), in_use: live.in_use, expired }).await
    }

    /// Finishes the deletions in a series that no plan of this cluster writes. No backup expires.
    #[border::boxed]
    pub async fn tidy(&self, series: SeriesId) -> Result<Swept, Error> {
        let mut survey = self.survey(series, true).await?;
        // A mark outlasts the packs of its backup, so there is nothing to finish without one.
        let has_work = !survey.gone.is_empty()
            || !survey.marks.listed(None).is_empty()
            || survey.present.keys().any(|name| survey.is_ended(name));
        if !has_work {
            return Ok(Swept::default());
        }
        self.sweep(&mut survey, &Orders::default()).await
    }

    /// With [`Orders::base`], call [`Upkeep::follow`] first.
    pub(super) async fn sweep(&self, survey: &mut Survey, orders: &Orders<'_>) -> Result<Swept, Error> {
        let newest = survey.newest();
        let ends_series = orders.base.is_none() && self.ends_series(survey, newest).await?;
        let stays = |name: &ManifestName| {
            let is_base = !ends_series && [newest, orders.base].contains(&Some(*name));
            let is_doomed = survey.is_ended(name) || orders.expired.contains(name);
            is_base || !is_doomed || orders.in_use.contains(&name.id)
        };
        let (staying, doomed): (BTreeSet<_>, BTreeSet<_>) = survey.present.keys().copied().partition(stays);
        let mut needs = Needs::default();
        self.add_needs(&mut needs, &(&staying & &survey.lineage), true).await?;
        // What a second writer has left may be broken for good, and must not stop expiry.
        self.add_needs(&mut needs, &staying, false).await?;

        let mut swept = Swept::default();
        for name in doomed {
            // The newest manifest names the others, so it goes last.
            if Some(name) != newest || survey.present.keys().all(|other| *other >= name) {
                swept.backups += u64::from(self.remove_backup(survey, &name).await?);
            }
        }
        let arrived = self.relist(survey).await?;
        self.add_needs(&mut needs, &arrived, false).await?;

        let mut packs = self.packs(survey.series).await?;
        let is_empty = ends_series && survey.present.is_empty() && arrived.is_empty();
        // A writer has begun meanwhile, and may have seen its base before that was removed.
        if is_empty && is_being_written(&packs, newest, survey.now) {
            return Ok(swept);
        }
        let listed_bytes: u64 = packs.values().map(|versions| bytes(versions)).sum();
        packs.retain(|pack, _| is_empty || !is_unfinished(*pack, orders.base.or(newest)));
        packs.retain(|pack, _| !needs.packs.contains_key(pack));
        let unneeded_bytes: u64 = packs.values().map(|versions| bytes(versions)).sum();
        let remaining = survey.present.keys().copied().collect();
        self.add_needs(&mut needs, &remaining, false).await?;
        packs.retain(|pack, _| !needs.packs.contains_key(pack));
        let is_clean = self.remove_packs(survey, &packs, &mut swept).await?;
        (swept.waiting_bytes, swept.stored_bytes) =
            (unneeded_bytes - swept.bytes, Some(listed_bytes - swept.bytes));
        // The bucket may have room now.
        for (name, mark) in std::mem::take(&mut survey.unwritten) {
            if !is_empty && survey.gone.contains(&name) {
                self.try_mark(survey, &name, mark).await?;
            }
        }

        // In a series without a plan, only the marks make a later sweep come back for the rest.
        if is_clean || orders.base.is_some() {
            self.remove_rest(survey, is_empty).await?;
            survey.is_removed = is_empty;
        }
        Ok(swept)
    }

    /// Follows the newest backup of a series that no plan of this cluster writes, and returns whether that backup may go too.
    async fn ends_series(&self, survey: &mut Survey, newest: Option<ManifestName>) -> Result<bool, Error> {
        let followed = match &newest {
            Some(newest) => self.follow(survey, newest).await,
            None => Ok(()),
        };
        let ends_series = survey.marks.deleted_through() >= Some(newest.map_or(0, |newest| newest.id.number))
            && survey.retained().is_empty()
            && !is_being_written(&self.packs(survey.series).await?, newest, survey.now);
        match followed {
            Err(error) if !ends_series || error.kind == ErrorKind::Unavailable => Err(error),
            _ => Ok(ends_series),
        }
    }

    /// Marks a backup, removes its manifest, and returns whether that is gone. If a lock keeps it, the mark ends the lock's renewal.
    async fn remove_backup(&self, survey: &mut Survey, name: &ManifestName) -> Result<bool, Error> {
        let mut is_denied = survey.locked.contains(name);
        for copy in name.objects() {
            if is_denied {
                break;
            }
            self.repository.refresh_marks(&mut survey.marks, name).await?;
            if survey.marks.standing(name) == Standing::Kept || survey.marks.is_held(name, survey.now) {
                return Ok(false);
            }
            if !survey.is_ended(name) {
                self.try_mark(survey, name, Mark::Expired).await?;
            }
            is_denied = !is_allowed(self.store().purge(&copy).await)?;
        }
        if is_denied && !survey.is_ended(name) {
            self.try_mark(survey, name, Mark::Expired).await?;
        }
        if is_denied || self.exists(name).await? {
            return Ok(false);
        }
        survey.present.remove(name);
        survey.gone.insert(*name);
        Ok(true)
    }

    /// Marks a backup, unless the bucket is full or denies it.
    pub(super) async fn try_mark(
        &self,
        survey: &mut Survey,
        name: &ManifestName,
        mark: Mark,
    ) -> Result<(), Error> {
        match self.repository.mark(&mut survey.marks, name, mark, survey.now).await {
            Err(backup_format::Error::Store(ObjectError::Full(_))) => survey.unwritten.push((*name, mark)),
            Err(backup_format::Error::Store(ObjectError::Denied(_))) => {}
            marked => marked?,
        }
        Ok(())
    }

    /// Returns the manifests that have arrived since the survey, and removes the delete markers that have outlasted theirs.
    async fn relist(&self, survey: &Survey) -> Result<BTreeSet<ManifestName>, Error> {
        let versions = self.store().list(&survey.series.manifests_prefix(), Depth::All).await?.versions;
        let uploads = versions.iter().filter(|version| !version.is_delete_marker);
        let mut listed: BTreeSet<_> =
            uploads.filter_map(|version| ManifestName::of_object(&version.name)).collect();
        for version in &versions {
            if ManifestName::of_object(&version.name).is_some_and(|name| !listed.contains(&name)) {
                is_allowed(self.store().remove(version).await)?;
            }
        }
        listed.retain(|name| !survey.present.contains_key(name));
        Ok(listed)
    }

    /// Returns whether all of them are gone.
    async fn remove_packs(
        &self,
        survey: &Survey,
        packs: &BTreeMap<PackId, Vec<Version>>,
        swept: &mut Swept,
    ) -> Result<bool, Error> {
        let is_unlocked = |versions: &&[Version]| self.lock_end(versions[0].uploaded) <= Some(survey.now);
        let unlocked: Vec<&[Version]> = packs.values().map(Vec::as_slice).filter(is_unlocked).collect();
        for batch in unlocked.chunks(PARALLEL) {
            let mut removals = Vec::new();
            for versions in batch {
                removals.push(self.remove_versions(versions));
            }
            let removed = try_join_all(removals).await?;
            for (versions, _) in batch.iter().zip(removed).filter(|(_, is_gone)| *is_gone) {
                swept.packs += 1;
                swept.bytes += bytes(versions);
            }
        }
        Ok(swept.packs == packs.len() as u64)
    }

    /// Returns whether all of them are gone.
    async fn remove_versions(&self, versions: &[Version]) -> Result<bool, Error> {
        let mut is_gone = true;
        for version in versions {
            is_gone &= is_allowed(self.store().remove(version).await)?;
        }
        Ok(is_gone)
    }

    /// Removes the checkpoints, labels and damage reports of an empty series, the marks that [`backup_format::Repository::missing`]
    /// no longer needs, and the mark of the series once it concerns nothing. A recent withdrawal stays, because a late upload may
    /// bring its manifest back.
    async fn remove_rest(&self, survey: &Survey, is_empty: bool) -> Result<(), Error> {
        if is_empty {
            let checkpoints =
                self.store().list(&format!("checkpoints/{}/", survey.series), Depth::All).await?;
            self.remove_versions(&checkpoints.versions).await?;
            self.repository.remove_labels(survey.series).await?;
            self.remove_versions(&survey.marks.reports().listed).await?;
        }
        let newest = survey.present.keys().next_back();
        for name in &survey.gone {
            let is_needed = newest
                .is_some_and(|newest| survey.lineage.contains(name) || name.id.number > newest.id.number);
            let withdrawal = survey.marks.version(name, Mark::Withdrawn);
            let may_arrive = withdrawal.is_some_and(|mark| after(mark.uploaded, WRITER_SILENCE) > survey.now);
            if is_empty || !(may_arrive || is_needed) {
                self.remove_versions(survey.marks.listed(Some(*name))).await?;
            }
        }
        // A writer in another cluster may have continued the series.
        let oldest = survey.present.keys().chain(&survey.lineage).map(|name| name.id.number).min();
        if is_empty || oldest > survey.marks.deleted_through() {
            self.remove_versions(survey.marks.listed(None)).await?;
        }
        Ok(())
    }
}
