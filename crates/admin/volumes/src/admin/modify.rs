//! Modifies a volume. This module changes the size and the settings of snapshots and the trash; the placement driver changes all
//! other options.

use anyhow::ensure;
use namespace::VolumeInfo;
use status::admin::AdminAnswer;
use status::modify::ModifyVolume;
use status::problem::Code;
use status::volume::VolumeReport;
use types::{ByteSize, NewSize, OptionStorage, VolumeChanges, VolumeOptions};
use volume_api::Settings;

use super::{MANAGED, NO_KMS, VolumeAdmin, check_name, errors};
use crate::block;
use crate::size::set_size;
use crate::snapshots::catalog::Entry;
use crate::snapshots::trash;

/// Changes that have passed all checks.
pub(super) struct Checked {
    entry: Entry,
    settings: Settings,
    /// The new size in bytes, and whether the user chose that number.
    size: Option<(u64, bool)>,
}

impl VolumeAdmin<'_> {
    /// Carries out a request by the user `by`. `set_options` passes the same request to the placement driver, which checks its part
    /// before it changes anything. It runs after the checks here and before the changes here, so a refusal changes nothing.
    pub async fn modify(
        &self,
        by: &str,
        request: &ModifyVolume,
        set_options: impl Future<Output = AdminAnswer>,
    ) -> AdminAnswer {
        let changes = match request.validate() {
            Ok(changes) => changes,
            Err(error) => return AdminAnswer::coded(Code::Invalid, error.to_string()),
        };
        let names_kms_key = changes.get(VolumeOptions::KMS_KEY).is_some_and(|key| key != "none");
        if names_kms_key && !self.installation.is_kubernetes {
            return AdminAnswer::coded(Code::Invalid, NO_KMS);
        }
        if changes.size.is_none() && changes.stored_in(OptionStorage::Retention).is_empty() {
            return set_options.await;
        }
        if self.installation.is_kubernetes && !request.bypass_kubernetes {
            return AdminAnswer::refused(MANAGED);
        }
        let modified = async {
            let checked = self.check(&request.volume, &changes).await?;
            let answer = set_options.await;
            if !matches!(answer, AdminAnswer::Refused { .. }) {
                self.apply(checked).await?;
                tracing::info!(volume = request.volume, by, changes = ?request.changes, "changed a volume on request");
            }
            anyhow::Ok(answer)
        };
        modified.await.unwrap_or_else(|error| errors::refusal(&error))
    }

    pub(super) async fn check(&self, name: &str, changes: &VolumeChanges) -> anyhow::Result<Checked> {
        check_name(name)?;
        let volume = self.find(name).await?;
        let size = match changes.size {
            Some(NewSize(bytes)) => {
                block::check_size(&volume.options, bytes)?;
                let size = self.size(bytes, &changes.applied_to(&volume.options)).await?;
                self.check_shrinking(&volume, size).await?;
                Some((size, bytes.is_some()))
            }
            None => None,
        };
        Ok(Checked {
            entry: Entry::by_id(self.service, volume.id).await?,
            settings: Settings::among(changes),
            size,
        })
    }

    async fn check_shrinking(&self, volume: &VolumeInfo, size: u64) -> anyhow::Result<()> {
        let VolumeReport { name, size_bytes, used_bytes, mounted_on, .. } = self.report(volume).await?;
        if size >= size_bytes {
            return Ok(());
        }
        let what = format!("cannot shrink volume {name} from {} to {}", ByteSize(size_bytes), ByteSize(size));
        ensure!(
            !volume.options.is_block(),
            "{what}: a block volume would lose the end of its device; copy the data to a smaller volume instead"
        );
        ensure!(size >= used_bytes, "{what}: its files use {}; delete some first", ByteSize(used_bytes));
        // An exclusive mount would accept writes up to the size that it knows.
        ensure!(
            mounted_on.is_empty(),
            "{what} while it is mounted on {}; unmount it first, or limit it with `holdfast quota set`",
            mounted_on.join(", ")
        );
        Ok(())
    }

    pub(super) async fn apply(&self, Checked { entry, settings, size }: Checked) -> anyhow::Result<()> {
        // The settings come first, because they are refused at feature level 0.
        trash::modify(self.service, &entry, &settings).await?;
        let Some((bytes, is_chosen)) = size else { return Ok(()) };
        // If the process dies between these steps, the next start does not undo a chosen size.
        self.fix_size(entry.volume.id, is_chosen)?;
        set_size(self.service, entry.volume.id, bytes).await
    }
}
