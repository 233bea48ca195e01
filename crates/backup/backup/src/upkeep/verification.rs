//! The daily verification: it checks that all packs of the kept backups exist, and reads one part of them in turn.

use std::collections::BTreeSet;

use backup_format::{Depth, ManifestName, PackId, Progress, SeriesId};
use object::ObjectError;
use serde::{Deserialize, Serialize};

use super::locks::{SMALL, uploads};
use super::{Live, Upkeep, withdraw};
use crate::{Error, ErrorKind};

/// The number of verifications in which every pack is read once.
const PARTS: u64 = 100;

/// The result for one series.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verification {
    /// Counts the verifications, and so decides which part was read.
    pub round: u64,
    /// The packs that the kept backups need.
    pub packs: u64,
    /// How many of them were read.
    pub packs_read: u64,
    /// Their bytes.
    pub bytes_read: u64,
    /// The bytes of the others.
    pub bytes_not_read: u64,
    /// The missing and corrupt packs, which the next backup must not reuse.
    pub damaged_packs: BTreeSet<PackId>,
    /// The backups that cannot be restored in full.
    pub damaged_backups: Vec<ManifestName>,
}

impl Upkeep {
    /// Verifies the backups of a series that are neither expired nor deleted. The packs that `last` has found damaged are read again,
    /// so damage is reported until it is repaired or no backup needs the pack.
    ///
    /// Without `live` it only reads. With it, it also replaces a lost copy of a manifest.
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
        let listed = self.packs(series).await?.into_keys();
        let mut read: BTreeSet<PackId> = listed.filter(|pack| pack.random % PARTS == round % PARTS).collect();
        read.extend(last.iter().flat_map(|last| &last.damaged_packs));

        let (backups, progress) = (Vec::from_iter(backups), Progress::default());
        let found = backup_format::verify(&self.repository, &backups, Depth::Packs(read), &progress).await?;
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
        Ok(Verification {
            round,
            packs: found.packs,
            packs_read: found.packs_read,
            bytes_read: found.bytes_read,
            bytes_not_read: found.bytes_not_read,
            damaged_packs: found.damaged_packs.iter().map(|damaged| damaged.pack).collect(),
            damaged_backups: found
                .backups
                .iter()
                .filter(|backup| backup.is_damaged)
                .map(|backup| backup.name)
                .collect(),
        })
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
