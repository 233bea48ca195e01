//! The tasks of a restore. The leader gives a restore up after any error other than [`Code::Unavailable`].

use backup::restore::{self, Job, RestoreError};
use backup_format::ManifestName;
use backup_plans::protocol::{Finished, Source};
use status::problem::{Code, Problem};
use status::volume_backup::TargetSpec;

use crate::problems::of_format;
use crate::runner::{Context, Meter};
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
        let target = self.stores.open(spec, &self.site).await;
        let target = target.map_err(|problem| Problem::new(Code::Unavailable, problem.message))?;
        let report = |progress: restore::Progress| {
            meter.set(progress.bytes, progress.total_bytes);
            *meter.waiting.lock() = progress.waiting;
        };
        let copy = async {
            let manifest = target.repository.manifest(name).await?;
            let saved = manifest.volume(Some(volume))?;
            restore::run(&self.site, &target.repository.reader(name.id.series), saved, &job, &report).await
        };
        let copied = if target.is_read_only { copy.await } else { target.upkeep.holding(name, copy).await };
        let restore::Outcome { damaged_files, damaged: mut paths } = copied.map_err(|error| {
            // The message appears in the status, where viewers must not see file names.
            let error = if let RestoreError::Incomplete(_) = error {
                RestoreError::Incomplete("some files".into())
            } else {
                error
            };
            Problem::new(
                if error.is_transient() { Code::Unavailable } else { Code::RestoreFailed },
                error.to_string(),
            )
        })?;
        truncate(&mut paths, LIST_BYTES);
        Ok(Finished::Restored { damaged: damaged_files, paths })
    }
}
