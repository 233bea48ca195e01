//! `holdfast backup extract`.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use backup_format::{ExtractOptions, Extracted, Index, Repository, unfinished};
use daemon::signals::Signals;
use status::text::shell_word;
use status::volume_backup::VolumeBackupRequest;
use tokio::sync::oneshot;
use types::ByteSize;

use super::choice::{Chosen, choose_with};
use super::source::{Bucket, Source, read_key, with_progress};
use super::{targets, warn};
use crate::args::{BackupFilesArgs, BackupName};
use crate::output::print_line;
use crate::server::{Server, print_json};
use crate::text::{count, escaped};

/// Returns whether every file is complete.
pub(super) async fn extract(
    source: &Source,
    args: &BackupFilesArgs,
    to: &Path,
    is_partial: bool,
    json: bool,
) -> anyhow::Result<bool> {
    let place = match source {
        Source::Bucket(bucket, _) => Some(bucket.location.clone()),
        Source::Cluster { target, .. } => target.clone(),
    };
    let request = format!("{:?}", (place, &args.backup, &args.volume, &args.path));
    let chosen = choose_or_continue(source, args, to, &request).await?;
    let volume = chosen.volume(args.volume.as_deref())?;
    let progress = Arc::new(backup_format::Progress::default());
    let repository =
        backup_runner::patient(open_repository(source, &chosen.backup.target, "extract").await?, &progress);
    let (name, manifest) = repository.find(&chosen.backup.id).await?;
    let index = repository.reader(manifest.series).index(manifest.volume(Some(&volume.name))?.root);
    let options = ExtractOptions { is_partial, request: request.clone(), backup: chosen.backup.id.clone() };
    let extracted = copy(index, &args.path, to, options, progress).await;
    let has_met_damage = match &extracted {
        Ok(extracted) => !extracted.is_complete(),
        Err(error) => error.downcast_ref().is_some_and(backup_format::Error::is_damage),
    };
    report_damage(
        source,
        &chosen.backup.target,
        &repository,
        (has_met_damage && !manifest.is_partial()).then_some(name),
    )
    .await;
    for left in unfinished(to) {
        let directory = left.directory.display();
        if left.request == request {
            warn(format_args!(
                "{directory} keeps what was fetched; repeat the command to continue, or delete it"
            ));
        } else {
            warn(format_args!("{directory} is an unfinished extraction of backup {}", left.backup));
        }
    }
    let extracted = extracted?;
    report(&extracted, to, json)?;
    Ok(extracted.is_complete())
}

/// If the same request is unfinished in `to`, its backup is chosen, even if `latest` is a newer one by now.
async fn choose_or_continue(
    source: &Source,
    args: &BackupFilesArgs,
    to: &Path,
    request: &str,
) -> anyhow::Result<Chosen> {
    let Some(earlier) = unfinished(to).into_iter().find(|earlier| earlier.request == request) else {
        return choose_with(source, &args.backup, args.volume.as_deref()).await;
    };
    let (id, directory) = (earlier.backup, earlier.directory.display());
    warn(format_args!("continuing with backup {id}; to start anew, delete {directory}"));
    let latest_of = match &args.backup {
        BackupName::Id(_) => None,
        BackupName::Latest(of) => of.clone(),
        BackupName::At(of, _) => Some(of.clone()),
    };
    Ok(Chosen { latest_of, ..choose_with(source, &BackupName::Id(id), args.volume.as_deref()).await? })
}

/// Runs an extraction until it ends, or a signal arrives.
async fn copy(
    index: Index,
    path: &Path,
    to: &Path,
    options: ExtractOptions,
    progress: Arc<backup_format::Progress>,
) -> anyhow::Result<Extracted> {
    let (path, to, counted) = (path.to_owned(), to.to_owned(), progress.clone());
    let (mut signals, (cancel, canceled)) = (Signals::take()?, oneshot::channel::<()>());
    // It blocks on file I/O, so it needs a thread of its own for the progress line to move.
    let work = tokio::task::spawn_blocking(move || {
        let extraction = backup_format::extract(&index, path.as_os_str().as_bytes(), &to, &options, &counted);
        tokio::runtime::Handle::current().block_on(async {
            // An extraction that is dropped stores its checkpoint.
            tokio::select! {
                extracted = extraction => extracted.map_err(anyhow::Error::from),
                _ = canceled => Err(anyhow::anyhow!("the extraction was interrupted")),
            }
        })
    });
    let interrupted_twice = async {
        signals.next().await;
        drop(cancel);
        signals.next().await;
    };
    tokio::select! {
        ended = with_progress("extracting", &progress, work) => ended?,
        // The runtime would wait for the sync. The previous checkpoint is valid.
        () = interrupted_twice => std::process::exit(1),
    }
}

/// The backups of a bucket, or of the cluster's target with this name, for a `command` that reads them in this process.
pub(super) async fn open_repository(
    source: &Source,
    target: &str,
    command: &str,
) -> anyhow::Result<Repository> {
    let Bucket { store, key, .. } = match source {
        Source::Bucket(bucket, _) => bucket.clone(),
        Source::Cluster { server, .. } => open_target(server, target, command).await?,
    };
    Ok(Repository::open(store, key).await?)
}

/// Records the damage that a command has met in the bucket, so that the next backup does not build on it. A cluster then finds all
/// backups that it affects.
pub(super) async fn report_damage(
    source: &Source,
    target: &str,
    repository: &Repository,
    backup: Option<backup_format::ManifestName>,
) {
    let mut all = repository.damaged_series();
    all.extend(backup.map(|name| name.id.series));
    if all.is_empty() {
        return;
    }
    let report = async {
        let Source::Cluster { server, .. } = source else {
            return anyhow::Ok(repository.report_met_damage(backup).await.map(|()| false)?);
        };
        anyhow::ensure!(!targets::find(server, target).await?.spec.read_only, "the target is read-only");
        repository.report_met_damage(backup).await?;
        let mut is_checked = true;
        for series in all {
            let request =
                VolumeBackupRequest::CheckSeries { target: target.to_owned(), series: series.to_string() };
            is_checked &= super::ask(server, request).await.is_ok();
        }
        Ok(is_checked)
    };
    match report.await {
        Ok(true) => {}
        Ok(false) => {
            warn(format_args!("other backups may share the damage; {} finds them", source.command("verify")))
        }
        Err(error) => warn(format_args!(
            "cannot record the damage in the bucket, so run `holdfast backup verify --full` on the cluster: {error}"
        )),
    }
}

/// Opens a target with the files that its settings name.
async fn open_target(server: &Server, name: &str, command: &str) -> anyhow::Result<Bucket> {
    let spec = targets::find(server, name).await?.spec;
    let advice = || {
        let endpoint = spec.store.endpoint.iter().map(|url| format!(" --s3-endpoint {}", shell_word(url)));
        let region = spec.store.region.iter().map(|region| format!(" --s3-region {}", shell_word(region)));
        format!(
            "this machine lacks the secrets of target {name}; run `holdfast backup {command}` with --bucket {}{} \
             --s3-credentials FILE --backup-key FILE instead",
            shell_word(&spec.store.bucket),
            endpoint.chain(region).collect::<String>()
        )
    };
    // The paths are those of a pod, and mean nothing on this machine.
    anyhow::ensure!(server.kubernetes().is_none(), advice());
    let key = read_key(&spec.key_file).with_context(advice)?;
    Ok(Bucket { location: spec.store.bucket.clone(), store: backup_runner::store(&spec.store)?, key })
}

fn report(extracted: &Extracted, to: &Path, json: bool) -> anyhow::Result<()> {
    extracted.warnings.iter().for_each(warn);
    extracted.damaged.iter().for_each(|file| warn(format_args!("incomplete: {file}")));
    if extracted.damaged_files > 0 {
        warn(format_args!("{} could not be extracted in full", count(extracted.damaged_files, "file")));
    }
    if extracted.is_index_damaged {
        warn("the backup's index is damaged, so files may be missing that are not named here");
    }
    if json {
        return print_json(extracted);
    }
    let (files, bytes) = (count(extracted.files, "file"), ByteSize(extracted.bytes));
    print_line(format_args!("extracted {files} with {bytes} to {}", escaped(&to.to_string_lossy())))
}
