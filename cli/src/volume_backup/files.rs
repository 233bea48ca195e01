//! `holdfast backup ls` and `extract`.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use backup_format::{ExtractOptions, Extracted, Repository};
use status::text::shell_word;
use status::volume_backup::{BackupFile, FileKind, Operation, Outcome};
use types::ByteSize;

use super::choice::choose_with;
use super::source::{Bucket, Source, read_key, with_progress};
use super::{targets, warn};
use crate::args::BackupFilesArgs;
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{count, escaped, time};

pub(super) async fn list(source: &Source, args: &BackupFilesArgs, json: bool) -> anyhow::Result<()> {
    let path =
        args.path.to_str().context("cannot list a path that is not valid UTF-8; extract it instead")?;
    let chosen = choose_with(source, &args.backup, args.volume.as_deref()).await?;
    let volume = chosen.volume(args.volume.as_deref())?;
    let (mut files, mut cursor) = (Vec::new(), None);
    loop {
        let operation = Operation::Files {
            target: Some(chosen.backup.target.clone()),
            backup: chosen.backup.id.clone(),
            volume: Some(volume.name.clone()),
            path: path.to_owned(),
            cursor,
        };
        let Outcome::Files(page) = source.run("listing the files", operation).await? else {
            bail!(UNEXPECTED)
        };
        files.extend(page.files);
        cursor = page.next;
        if cursor.is_none() {
            return if json { print_json(&files) } else { print(table(&files)) };
        }
    }
}

pub(super) fn table(files: &[BackupFile]) -> Table {
    let mut table = Table::new(&["MODE", "OWNER", "SIZE", "MODIFIED", "NAME"]);
    for file in files {
        let (size, suffix) = match (file.kind, &file.link) {
            (FileKind::File, _) => (ByteSize(file.size_bytes).to_string(), String::new()),
            (FileKind::Directory, _) => ("-".to_owned(), "/".to_owned()),
            (_, link) => {
                ("-".to_owned(), link.as_ref().map(|link| format!(" -> {link}")).unwrap_or_default())
            }
        };
        table.row([
            format!("{:04o}", file.mode & 0o7777),
            format!("{}:{}", file.uid, file.gid),
            size,
            u64::try_from(file.modified).map_or("before 1970".to_owned(), time),
            format!("{}{suffix}", file.name),
        ]);
    }
    table
}

/// Returns whether every file is complete.
pub(super) async fn extract(
    source: &Source,
    args: &BackupFilesArgs,
    to: &Path,
    is_partial: bool,
    json: bool,
) -> anyhow::Result<bool> {
    let chosen = choose_with(source, &args.backup, args.volume.as_deref()).await?;
    let volume = chosen.volume(args.volume.as_deref())?;
    let Bucket { store, key, .. } = match source {
        Source::Bucket(bucket) => bucket.clone(),
        Source::Cluster { server, .. } => open_target(server, &chosen.backup.target).await?,
    };
    let repository = Repository::open(store, key).await?;
    let (_, manifest) = repository.find(&chosen.backup.id).await?;
    let index = repository.reader(manifest.series).index(manifest.volume(Some(&volume.name))?.root);
    let progress = Arc::new(backup_format::Progress::default());
    let (path, dir, counted) = (args.path.clone(), to.to_owned(), progress.clone());
    // It blocks on file I/O, so it needs a thread of its own for the progress line to move.
    let work = tokio::task::spawn_blocking(move || {
        let (path, options) = (path.as_os_str().as_bytes(), ExtractOptions { is_partial });
        tokio::runtime::Handle::current()
            .block_on(backup_format::extract(&index, path, &dir, &options, &counted))
    });
    let extracted = with_progress("extracting", &progress, work).await??;
    report(&extracted, to, json)?;
    Ok(extracted.is_complete())
}

/// Opens a target with the files that its settings name.
async fn open_target(server: &Server, name: &str) -> anyhow::Result<Bucket> {
    let spec = targets::find(server, name).await?.spec;
    let advice = || {
        let endpoint = spec.store.endpoint.iter().map(|url| format!(" --s3-endpoint {}", shell_word(url)));
        let region = spec.store.region.iter().map(|region| format!(" --s3-region {}", shell_word(region)));
        format!(
            "this machine lacks the secrets of target {name}; run `holdfast backup extract` with --bucket {}{} \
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
