//! Keeps the last backup of a volume that is deleted or taken out of its plan. The plan's later backups would make it expire.

use backup_format::{BackupId, Mark};

use super::Worker;
use super::draft::{History, Previous};
use super::write::unless_damaged;
use crate::Error;

impl Worker<'_> {
    /// Exempts the newest backup of each of these volumes from expiry, and earlier ones up to one that has the volume whole. Returns
    /// them with the volumes' names.
    pub(super) async fn keep_last_backups(
        self,
        previous: &Previous,
        mut volumes: Vec<u32>,
    ) -> Result<Vec<(String, BackupId)>, Error> {
        let mut kept = Vec::new();
        if volumes.is_empty() {
            return Ok(kept);
        }
        let mut marks = self.repository.marks(previous.name.id.series).await?;
        for name in previous.manifest.kept.iter().chain([&previous.name]).rev() {
            if volumes.is_empty() {
                break;
            }
            if marks.standing(name).is_ended() {
                continue;
            }
            let Some(manifest) = unless_damaged(self.repository.manifest(name).await)? else { continue };
            let (history, before) = (History::of(&manifest).unwrap_or_default(), kept.len());
            for (saved, one) in manifest.volumes.iter().zip(&history.volumes) {
                if volumes.contains(&one.id) {
                    kept.push((saved.name.clone(), name.id));
                    if saved.unreadable_files == 0 && !marks.is_damaged(name) {
                        volumes.retain(|id| *id != one.id);
                    }
                }
            }
            if kept.len() > before && !manifest.is_manual {
                self.repository.mark(&mut marks, name, Mark::Kept, self.site.clock.now()).await?;
            }
        }
        Ok(kept)
    }
}
