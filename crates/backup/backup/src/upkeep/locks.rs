//! Renews the locks of everything that kept backups need.
//!
//! Objects are locked for twice the target's lock time. A round of renewal extends all of them to that again, and is due after half
//! the lock time. That leaves another half to finish it before any backup has less than the lock time left. So each object costs one
//! request per round, however many backups are taken or share it.
//!
//! A lock belongs to a version. Where someone has added versions, the one whose hash fits is renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use backup_format::{MARKER, ManifestName, Mark, PackId, PackInfo, Repository, SeriesId, Standing};
use futures_util::future::try_join_all;
use object::{Depth, ObjectError, Version};
use types::Nanos;

use super::survey::{Needs, is_unfinished, last_unfinished};
use super::{Live, PARALLEL, Upkeep, after};
use crate::{Error, ErrorKind};

/// The sizes that a manifest or the marker can have.
pub(super) const SMALL: RangeInclusive<u64> = 1..=16 << 20;

/// The most packs that are read at once to find their true versions.
const READS_MAX: usize = 4;

/// Tells whether bytes are those that were written.
pub(super) type IsRight<'a> = &'a (dyn Fn(&[u8]) -> bool + Sync);

impl Upkeep {
    /// Whether a round of renewal is due. `locked_until` is the earliest result of the last whole round, if there was one.
    pub fn is_renewal_due(&self, locked_until: Option<Nanos>) -> bool {
        self.lock.is_some_and(|lock| locked_until < Some(after(self.clock.now(), lock.saturating_mul(3) / 2)))
    }

    /// Replaces the target's marker if it is lost, renews its lock, and returns when that ends.
    pub async fn renew_marker(&self) -> Result<Option<Nanos>, Error> {
        let (now, repository) = (self.clock.now(), &self.repository);
        let until = self.lock_end(now);
        Repository::create(repository.store().clone(), repository.key().clone(), until).await?;
        if let Some(until) = until {
            let versions = self.store().list(MARKER, Depth::All).await?.versions;
            self.renew_object(MARKER, &versions, SMALL, &|bytes| repository.is_marker(bytes), until).await?;
        }
        super::probe::remove_leftovers(self.store(), now).await?;
        Ok(until)
    }

    /// Renews the locks of all backups in a series that are neither expired nor deleted, and returns when they end. `live` is given
    /// if a plan of this cluster writes the series.
    #[border::boxed]
    pub async fn renew(&self, series: SeriesId, live: Option<&Live<'_>>) -> Result<Option<Nanos>, Error> {
        self.renew_series(series, live, live.is_some()).await
    }

    /// The same for a series whose first backup a plan of this cluster has begun. Its packs stay locked however long it stalls.
    #[border::boxed]
    pub async fn renew_begun(&self, series: SeriesId) -> Result<Option<Nanos>, Error> {
        self.renew_series(series, None, true).await
    }

    async fn renew_series(
        &self,
        series: SeriesId,
        live: Option<&Live<'_>>,
        has_writer: bool,
    ) -> Result<Option<Nanos>, Error> {
        let (Some(lock), Some(until)) = (self.lock, self.lock_end(self.clock.now())) else { return Ok(None) };
        let (mut survey, mut expired) = (self.survey(series, false).await?, BTreeSet::new());
        if let Some(live) = live {
            // A full bucket has no room for the marks of expired backups, and must not stay locked because of that.
            let beyond = async {
                self.follow(&mut survey, live.newest).await?;
                self.beyond_schedule(&survey, live).await
            };
            match beyond.await {
                Err(error) if error.kind != ErrorKind::Unavailable => {}
                beyond => expired = beyond?,
            }
        }
        let mut backups = &survey.retained() - &expired;
        // The next backup needs the packs of its base, even if that is deleted.
        backups.extend(live.map(|live| *live.newest));

        let packs = self.packs(series).await?;
        self.renew_backups(series, &backups, &packs, until).await?;
        for name in backups.iter().filter(|name| survey.marks.standing(name) == Standing::Kept) {
            if let Some(version) = survey.marks.version(name, Mark::Kept) {
                self.extend(version, until).await?;
            }
        }

        // A backup may take longer than the locks of its first packs last.
        let newest = live.map(|live| *live.newest).or(survey.newest());
        let is_recent = last_unfinished(&packs, newest).is_some_and(|last| after(last, lock) > survey.now);
        if has_writer || (is_recent && survey.marks.deleted_through().is_none()) {
            let unfinished = packs.iter().filter(|(pack, _)| is_unfinished(**pack, newest));
            let oldest =
                unfinished.filter_map(|(_, all)| all.iter().find(|version| !version.is_delete_marker));
            let oldest: Vec<&Version> = oldest.collect();
            self.extend_all(&oldest, until).await?;
        }
        Ok(Some(until))
    }

    /// Renews the locks of one backup outside a round.
    pub(super) async fn renew_backup(&self, name: &ManifestName) -> Result<(), Error> {
        let Some(until) = self.lock_end(self.clock.now()) else { return Ok(()) };
        let packs = self.packs(name.id.series).await?;
        self.renew_backups(name.id.series, &BTreeSet::from([*name]), &packs, until).await
    }

    async fn renew_backups(
        &self,
        series: SeriesId,
        backups: &BTreeSet<ManifestName>,
        packs: &BTreeMap<PackId, Vec<Version>>,
        until: Nanos,
    ) -> Result<(), Error> {
        let mut needs = Needs::default();
        self.add_needs(&mut needs, backups, false).await?;
        let (mut certain, mut doubtful) = (Vec::new(), Vec::new());
        for (&pack, &info) in &needs.packs {
            let versions = packs.get(&pack).map_or(&[][..], Vec::as_slice);
            match versions {
                [only] if !only.is_delete_marker => certain.push(only),
                _ => doubtful.push((pack.object(series), info, versions)),
            }
        }
        self.extend_all(&certain, until).await?;
        for batch in doubtful.chunks(READS_MAX) {
            let mut renewals = Vec::new();
            for (object, info, versions) in batch {
                renewals.push(self.renew_pack(object, *info, versions, until));
            }
            try_join_all(renewals).await?;
        }
        let manifests = self.store().list(&series.manifests_prefix(), Depth::All).await?.versions;
        for name in backups {
            for copy in name.objects() {
                self.renew_object(&copy, &manifests, SMALL, &|bytes| name.matches(bytes), until).await?;
            }
        }
        Ok(())
    }

    async fn renew_pack(
        &self,
        object: &str,
        info: PackInfo,
        listed: &[Version],
        until: Nanos,
    ) -> Result<(), Error> {
        self.renew_object(object, listed, info.size..=info.size, &|bytes| info.matches(bytes), until).await
    }

    /// Renews the true version of an object among those `listed`. If none is intact, the oldest may still have useful parts.
    async fn renew_object(
        &self,
        object: &str,
        listed: &[Version],
        sizes: RangeInclusive<u64>,
        is_right: IsRight<'_>,
        until: Nanos,
    ) -> Result<(), Error> {
        let uploads = uploads(object, listed);
        let Some(&oldest) = uploads.first() else {
            return match self.store().get(object, Some(0..1)).await {
                // Verification reports the loss.
                Err(ObjectError::NotFound | ObjectError::Unreadable(_)) => Ok(()),
                Err(error) => Err(error.into()),
                Ok(_) => Err(Error::new(
                    ErrorKind::Unavailable,
                    format!("cannot renew the lock of {object}, because the store's listing omits it"),
                )),
            };
        };
        let is_certain = uploads.iter().all(|other| !other.etag.is_empty() && other.etag == oldest.etag);
        let found = if is_certain { None } else { self.true_version(&uploads, sizes, is_right).await? };
        self.extend(found.map_or(oldest, |(version, _)| version), until).await
    }

    /// The oldest of these versions that is intact, with its bytes.
    pub(super) async fn true_version<'a>(
        &self,
        uploads: &[&'a Version],
        sizes: RangeInclusive<u64>,
        is_right: IsRight<'_>,
    ) -> Result<Option<(&'a Version, Vec<u8>)>, Error> {
        for &version in uploads {
            if sizes.contains(&version.size) {
                match self.store().read(version, None).await {
                    Ok(bytes) if is_right(&bytes) => return Ok(Some((version, bytes))),
                    Ok(_) | Err(ObjectError::NotFound | ObjectError::Unreadable(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(None)
    }

    async fn extend_all(&self, versions: &[&Version], until: Nanos) -> Result<(), Error> {
        for batch in versions.chunks(PARALLEL) {
            let mut extensions = Vec::new();
            for version in batch {
                extensions.push(self.extend(version, until));
            }
            try_join_all(extensions).await?;
        }
        Ok(())
    }

    async fn extend(&self, version: &Version, until: Nanos) -> Result<(), Error> {
        let Some(id) = &version.id else {
            let why = "cannot renew locks, because versions cannot be listed; grant s3:ListBucketVersions";
            return Err(Error::new(ErrorKind::Refused, why));
        };
        match self.store().extend_lock(&version.name, id, until).await {
            // Another cluster has removed it.
            Ok(()) | Err(ObjectError::NotFound) => Ok(()),
            // The lock may end later already.
            Err(denied @ ObjectError::Denied(_)) => match self.store().locked_until(&version.name, id).await?
            {
                Some(end) if end >= until => Ok(()),
                _ => Err(Error::new(
                    ErrorKind::Refused,
                    format!("cannot renew the lock of {}: {denied}", version.name),
                )),
            },
            Err(error) => Err(error.into()),
        }
    }
}

/// The versions of one object in a sorted listing, without delete markers.
pub(super) fn uploads<'a>(object: &str, listed: &'a [Version]) -> Vec<&'a Version> {
    let from = &listed[listed.partition_point(|version| version.name.as_str() < object)..];
    from.iter()
        .take_while(|version| version.name == object)
        .filter(|version| !version.is_delete_marker)
        .collect()
}
