//! The daily verification: it checks that all packs of the kept backups exist, and reads one part of them in turn.
//!
//! It recovers the objects that somebody has deleted or overwritten in a versioned bucket, and rewrites the damage reports. Corruption
//! seldom stops at one pack, so for as long as a verification finds more of it, another follows at once and reads a larger part.

use std::collections::BTreeSet;

use backup_format::{Depth, ManifestName, PackId, Progress, SeriesId};
use object::ObjectError;
use serde::{Deserialize, Serialize};

use super::locks::{SMALL, uploads};
use super::survey::Survey;
use super::sweep::{bytes, is_allowed};
use super::{Live, Upkeep, withdraw};
use crate::{DAMAGED_PACKS_MAX, Error, ErrorKind};

/// The number of verifications in which every pack is read once. S3 Intelligent-Tiering can archive an object after 90 days
/// without a read.
pub(super) const PARTS: u64 = 80;

/// A widened verification reads at least so many parts, and so many packs.
const WIDENED_PARTS: u64 = 8;
const WIDENED_PACKS: u64 = 256;

/// The result for one series.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verification {
    /// The last part that was read, before the division by the number of parts.
    pub round: u64,
    /// The packs that the kept backups need.
    pub packs: u64,
    /// How many of them were read.
    pub packs_read: u64,
    /// Their bytes.
    pub bytes_read: u64,
    /// The bytes of the others.
    pub bytes_not_read: u64,
    /// The bytes of all versions of the series' packs, needed or not.
    pub stored_bytes: u64,
    /// The needed objects that somebody had deleted or overwritten, and whose true versions were still there.
    pub hidden_objects: u64,
    /// How many packs are known to be corrupt.
    pub corrupt_packs: u64,
    /// Whether that number has grown, so that the next verification is due at once and reads more.
    pub is_widening: bool,
    /// The missing, archived and corrupt packs, which the next backup must not reuse.
    pub damaged_packs: BTreeSet<PackId>,
    /// The backups that cannot be restored in full.
    pub damaged_backups: Vec<ManifestName>,
}

impl Upkeep {
    /// Verifies the backups of a series that are neither expired nor deleted. The packs that `last` has found damaged are read again,
    /// so damage is reported until it is repaired or no backup needs the pack.
    ///
    /// With `live`, it also replaces a lost copy of a manifest.
    #[border::boxed]
    pub async fn verify(
        &self,
        series: SeriesId,
        live: Option<&Live<'_>>,
        last: Option<&Verification>,
    ) -> Result<Verification, Error> {
        let survey = self.survey(series, false).await?;
        let mut backups = survey.retained();
        backups.extend(live.map(|live| *live.newest));
        backups.extend(self.repository.missing(series).await?);
        // Starting from the date, the parts rotate even if no result is ever passed back.
        let round = last.map_or(survey.now.secs().unsigned_abs() / 86_400, |last| last.round.wrapping_add(1));
        let listed = self.packs(series).await?;
        let parts = match last {
            Some(Verification { is_widening: true, .. }) => {
                (WIDENED_PACKS * PARTS).div_ceil(listed.len().max(1) as u64).clamp(WIDENED_PARTS, PARTS)
            }
            _ => 1,
        };
        let is_in_turn = |pack: &PackId| (pack.random % PARTS + PARTS - round % PARTS) % PARTS < parts;
        let stored_bytes = listed.values().map(|versions| bytes(versions)).sum();
        let mut read: BTreeSet<PackId> = listed.into_keys().filter(is_in_turn).collect();
        let corrupt = survey.marks.reports().damage.packs.clone();
        read.extend(last.iter().flat_map(|last| &last.damaged_packs));
        read.extend(corrupt.iter().rev().take(DAMAGED_PACKS_MAX));

        let (backups, progress) = (Vec::from_iter(backups), Progress::default());
        let found =
            backup_format::verify(&self.repository, &backups, Depth::Packs { read, corrupt }, &progress)
                .await?;
        self.recover(&survey, &found).await?;
        let damage = found.damage();
        match self.repository.replace_reports(series, survey.marks.reports(), &damage).await {
            Err(backup_format::Error::Store(error @ (ObjectError::Denied(_) | ObjectError::Full(_)))) => {
                tracing::warn!(%series, %error, "cannot record damage in the bucket");
            }
            replaced => replaced?,
        }
        for backup in &found.backups {
            if live.is_some() && !backup.problems.is_empty() {
                match self.complete_copies(&backup.name).await {
                    Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
                    Err(error) => {
                        tracing::warn!(backup = %backup.id, %error, "cannot replace a copy of a manifest")
                    }
                    Ok(_) => {}
                }
            }
        }
        let corrupt_packs = damage.packs.len() as u64;
        Ok(Verification {
            round: round.wrapping_add(parts - 1),
            stored_bytes,
            hidden_objects: found.hidden.len() as u64,
            corrupt_packs,
            is_widening: parts < PARTS && corrupt_packs > last.map_or(0, |last| last.corrupt_packs),
            packs: found.packs,
            packs_read: found.packs_read,
            bytes_read: found.bytes_read,
            bytes_not_read: found.bytes_not_read,
            damaged_packs: found.damaged_packs.iter().map(|damaged| damaged.pack).collect(),
            damaged_backups: damage.backups.into_iter().collect(),
        })
    }

    /// Makes the hidden objects and marks current again, as far as the store allows.
    async fn recover(&self, survey: &Survey, found: &backup_format::Verification) -> Result<(), Error> {
        self.repository.recover(&found.hidden).await?;
        for marker in survey.marks.delete_markers() {
            is_allowed(self.store().remove(marker).await)?;
        }
        Ok(())
    }

    /// Replaces a lost copy of a manifest from the other, and returns whether the manifest is intact.
    pub(super) async fn complete_copies(&self, name: &ManifestName) -> Result<bool, Error> {
        let [first, second] = name.objects();
        let (lost, other, bytes) =
            match (self.intact_copy(name, &first).await?, self.intact_copy(name, &second).await?) {
                (Some(_), Some(_)) => return Ok(true),
                (None, None) => return Ok(false),
                (Some(bytes), None) => (second, first, bytes),
                (None, Some(bytes)) => (first, second, bytes),
            };
        self.store().put_locked(&lost, bytes, self.lock_end(self.clock.now())).await?;
        // A removal may have deleted both copies before the upload, and then deletes the packs too.
        if self.intact_copy(name, &other).await?.is_none() {
            withdraw(&self.repository, name).await?;
            return Ok(false);
        }
        Ok(true)
    }

    async fn intact_copy(&self, name: &ManifestName, object: &str) -> Result<Option<Vec<u8>>, Error> {
        match self.store().get(object, None).await {
            Ok(bytes) if name.matches(&bytes) => return Ok(Some(bytes)),
            Ok(_) | Err(ObjectError::NotFound | ObjectError::Unreadable(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let listed = self.store().list(object, object::Depth::All).await?.versions;
        let found = self.true_version(&uploads(object, &listed), SMALL, &|bytes| name.matches(bytes)).await?;
        Ok(found.map(|(_, bytes)| bytes))
    }
}
