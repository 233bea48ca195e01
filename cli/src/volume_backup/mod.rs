//! The parts of `holdfast backup` that read a bucket in this process. [`plugin::volume_backup`] has the others.

mod files;
mod mount;

use std::process::ExitCode;
use std::sync::Arc;

use backup_format::Progress;
use daemon::runtime::on_workers;
use futures_util::future::LocalBoxFuture;
use object::{BackupStore, StoreSpec};
use plugin::args::{VolumeBackupArgs, VolumeBackupWhat as What};
use plugin::volume_backup::source::{self, Bucket, BucketAccess, Source};
use plugin::volume_backup::{ask, choice, report, targets, warn};
use status::problem::Problem;
use status::volume_backup::{Operation, Outcome};

/// Runs a subcommand of `backup`.
pub fn run(args: &VolumeBackupArgs) -> anyhow::Result<ExitCode> {
    let open = |flags| Source::of(&args.server, flags, Some(&Direct));
    let is_whole = match &args.what {
        What::Extract { files, to, partial, json } => on_workers()?
            .block_on(async { files::extract(&open(&files.source)?, files, to, *partial, *json).await })?,
        What::Mount(args) => {
            on_workers()?.block_on(async { mount::run(&open(&args.source)?, args).await })?;
            true
        }
        _ => return plugin::volume_backup::run(args, Some(&Direct)),
    };
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reads a bucket with the code of the cluster's worker.
struct Direct;

impl BucketAccess for Direct {
    fn open(&self, spec: &StoreSpec) -> Result<Arc<dyn BackupStore>, Problem> {
        backup_runner::store(spec)
    }

    fn inspect<'a>(
        &self,
        bucket: &'a Bucket,
        operation: &'a Operation,
        progress: &'a Progress,
    ) -> LocalBoxFuture<'a, Result<Outcome, Problem>> {
        let Bucket { location, store, key } = bucket;
        Box::pin(backup_runner::inspect(location, store.clone(), key.clone(), operation, progress))
    }
}
