//! The tasks of a restore. The leader gives a restore up after any error other than [`Code::Unavailable`].

use backup::DAMAGED_PACKS_MAX;
use backup::restore::{self, Job, RestoreError};
use backup_format::{Damage, ManifestName};
use backup_plans::protocol::{Finding, Finished, Source};
use status::problem::{Code, Problem};
use status::volume_backup::TargetSpec;

use crate::meter::Meter;
use crate::problems::{of_format, yielded};
use crate::runner::Context;
use crate::targets::Target;
use crate::truncate;

/// The most bytes of each list in the leader's record of a restore.
const LIST_BYTES: usize = 8 << 10;

impl Context {
    pub(crate) async fn locate(
        &self,
        targets: &[TargetSpec],
        backup: &str,
        volume: Option<&str>,
    ) -> Result<Finished, Problem> {
        let (target, name, manifest) = self.find(targets, backup).await?;
        let saved = manifest.volume(volume).map_err(of_format)?;
        let mut path_policies = saved.path_policies.clone();
        truncate(&mut path_policies, LIST_BYTES);
        Ok(Finished::Located(Source {
            target: target.name,
            manifest: name,
            volume: saved.name.clone(),
            size_bytes: saved.size,
            used_bytes: saved.used,
            is_encrypted: saved.is_encrypted,
            unreadable_files: saved.unreadable_files,
            options: saved.options.clone(),
            path_policies,
        }))
    }

    pub(crate) async fn restore(
        &self,
        spec: &TargetSpec,
        name: &ManifestName,
        volume: &str,
        job: Job,
        meter: &Meter,
    ) -> Result<Finished, Problem> {
        // Credentials that have stopped working can be replaced, and must not cost what is restored already.
        let target = self.open_patiently(spec, meter).await;
        let target = target.map_err(|problem| Problem::new(Code::Unavailable, problem.message))?;
        let report = |progress: restore::Progress| {
            if progress.waiting.is_none() {
                meter.advance(progress.bytes, progress.total_bytes);
            }
            meter.set_lack(progress.waiting);
        };
        let copy = async {
            let manifest = target.repository.manifest(name).await?;
            let (saved, reader) = (manifest.volume(Some(volume))?, target.repository.reader(name.id.series));
            restore::check_room(&self.site, &reader, &manifest.packs, saved, &job).await?;
            let copied = restore::run(&self.site, &reader, saved, &job, &report).await;
            // What a partial backup never had is no damage.
            let is_damaged = match &copied {
                Ok(outcome) => outcome.damaged_files > saved.unreadable_files,
                Err(error) => error.is_damage() && saved.unreadable_files == 0,
            };
            record(
                &target,
                name,
                &target.repository.take_damage(name.id.series, is_damaged.then_some(*name)),
                meter,
            )
            .await;
            copied
        };
        let copy = meter.in_turns(copy, None);
        let copied = if target.is_read_only { copy.await } else { target.upkeep.holding(name, copy).await };
        let copied = copied.ok_or_else(yielded)?;
        let restore::Outcome { damaged_files, damaged: mut paths } = copied.map_err(|error| {
            // The message appears in the status, where viewers must not see file names.
            let error = if let RestoreError::Incomplete(_) = error {
                RestoreError::Incomplete("some files".into())
            } else {
                error
            };
            let code = match error {
                RestoreError::NoRoom { .. } => Code::Full,
                _ if error.is_transient() => Code::Unavailable,
                _ => Code::RestoreFailed,
            };
            Problem::new(code, error.to_string())
        })?;
        truncate(&mut paths, LIST_BYTES);
        Ok(Finished::Restored { damaged: damaged_files, paths })
    }
}

/// Tells the leader and the bucket about the damage that a restore has met.
async fn record(target: &Target, name: &ManifestName, damage: &Damage, meter: &Meter) {
    if damage.is_empty() {
        return;
    }
    *meter.finding.lock() = Some(Finding {
        target: target.name.clone(),
        series: name.id.series,
        backups: damage.backups.iter().copied().collect(),
        packs: damage.packs.iter().rev().take(DAMAGED_PACKS_MAX).copied().collect(),
        hidden_objects: 0,
        is_whole: false,
    });
    if !target.is_read_only
        && let Err(error) = target.repository.report_damage(name.id.series, damage).await
    {
        tracing::warn!(%error, backup = %name.id, "cannot record damage in the bucket");
    }
}
