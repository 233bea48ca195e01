//! Uploads a sealed manifest, and detects other writers of the series.
//!
//! A copied machine or restored metadata has its own row, so no compare-and-set can fence it. Each writer lists the series before
//! and after it uploads a manifest. Of two that use the same number, at least one therefore sees the other. It withdraws its own
//! manifest, whose packs the other's expiry may delete, and starts a new series. It deletes no pack, because the writers may
//! share a checkpoint.

use backup_format::{Listed, ManifestName, SealedManifest};

use super::row::{Backup, Note, Row};
use super::write::unless_damaged;
use super::{Warning, Worker, checkpoints};
use crate::Error;

impl Worker<'_> {
    /// Makes `backup` the newest, or leads the row to the stage `Leaving`. It may also change nothing, and must then be repeated.
    pub(super) async fn publish(
        self,
        row: &mut Row<'_>,
        backup: Backup,
        checkpoint: &str,
    ) -> Result<(), Error> {
        let (name, series) = (backup.name, backup.name.id.series);
        let listed = self.repository.manifests(Some(series)).await?;
        if let Some(rival) = rival(&listed, &name) {
            return self.give_way(row, name, rival).await;
        }
        let copies = listed.iter().find(|one| one.name == name).map_or(0, |one| one.copies);
        if copies < 2 {
            let bytes = checkpoints::load(self.repository, checkpoint).await?;
            if copies == 0 && (bytes.is_none() || self.is_previous_gone(row, &listed).await?) {
                return row.leave(None, Warning::ManifestLost(series)).await;
            }
            if let Some(bytes) = bytes {
                let sealed = SealedManifest { name, bytes };
                self.repository.label(&sealed, &listed).await?;
                self.repository.put_manifest(&sealed).await?;
            }
        }
        let listed = self.repository.manifests(Some(series)).await?;
        if let Some(rival) = rival(&listed, &name) {
            return self.give_way(row, name, rival).await;
        }
        // Either somebody is deleting the series, or another worker has confirmed this backup and expired its predecessor.
        if self.is_previous_gone(row, &listed).await? && !self.has_all_packs(&name).await? {
            return row.leave((copies == 0).then_some(name), Warning::ManifestLost(series)).await;
        }
        row.record(Note { newest: Some(backup), stage: None }).await
    }

    /// Leaves the series to the writer of `rival`. The own manifest stays if that writer has built on it, which happens if the
    /// row was copied after it had named the manifest.
    async fn give_way(self, row: &mut Row<'_>, own: ManifestName, rival: ManifestName) -> Result<(), Error> {
        let is_withdrawn = match self.repository.manifest(&rival).await {
            Ok(manifest) => !manifest.kept.contains(&own),
            // The rival was withdrawn or has expired since the listing.
            Err(backup_format::Error::Missing { .. }) => return Ok(()),
            Err(error) if error.is_damage() => false,
            Err(error) => return Err(error.into()),
        };
        row.leave(is_withdrawn.then_some(own), Warning::ForeignWriter(own.id.series)).await
    }

    async fn is_previous_gone(self, row: &Row<'_>, listed: &[Listed]) -> Result<bool, Error> {
        let Some(Backup { name, .. }) = row.note.newest else { return Ok(false) };
        Ok(listed.iter().all(|one| one.name != name) && !self.exists(&name).await?)
    }

    /// Whether a manifest exists, even if it is damaged. It does not rely on a listing.
    pub(super) async fn exists(self, name: &ManifestName) -> Result<bool, Error> {
        match self.repository.manifest(name).await {
            Err(backup_format::Error::Missing { .. }) => Ok(false),
            result => unless_damaged(result).map(|_| true),
        }
    }

    async fn has_all_packs(self, name: &ManifestName) -> Result<bool, Error> {
        let Some(manifest) = unless_damaged(self.repository.manifest(name).await)? else { return Ok(false) };
        let packs = unless_damaged(self.repository.reader(manifest.series).pack_list(&manifest.packs).await)?;
        let intact = self.intact_packs(manifest.series, packs.as_ref()).await?;
        Ok(packs.is_some_and(|packs| intact.has_all(&packs)))
    }
}

/// The newest other manifest whose number is at least that of `own`. A rival of an earlier backup has come too late: its writer
/// has seen that backup, and withdraws.
fn rival(listed: &[Listed], own: &ManifestName) -> Option<ManifestName> {
    let others =
        listed.iter().map(|one| one.name).filter(|name| name != own && name.id.number >= own.id.number);
    others.max_by_key(|name| name.id.number)
}
