//! `holdfast backup restore`, `restores` and `cancel-restore`.

use anyhow::{Context, bail, ensure};
use status::text::{listed, shell_word};
use status::volume_backup::{
    BackedUpVolume, BackupEntry, RestoreReport, RestoreSpec, RestoreState, VolumeBackupAnswer,
    VolumeBackupRequest,
};
use types::VolumeOptions;

use super::choice::choose_with;
use super::source::{Source, ask_again};
use super::{ask, kubernetes, progress_text, report, warn};
use crate::args::BackupRestoreArgs;
use crate::job::Watch;
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{count, escaped, time};
use crate::volume;

/// Returns whether all files are complete.
pub(super) async fn run(server: &Server, source: &Source, args: &BackupRestoreArgs) -> anyhow::Result<bool> {
    let has_options = args.size.is_some()
        || args.partition.is_some()
        || args.options.values.keys().any(|name| name != VolumeOptions::NODE);
    match server.kubernetes() {
        Some(_) => {
            ensure!(!has_options, "a claim gets its options from its class; choose one with --storage-class")
        }
        None => {
            ensure!(!args.claim.is_given(), "--to-namespace and --storage-class apply only on Kubernetes")
        }
    }
    let chosen = choose_with(source, &args.backup, args.volume.as_deref()).await?;
    let volumes = match args.name {
        Some(_) => vec![chosen.volume(args.volume.as_deref())?],
        None => chosen.volumes(args.volume.as_deref())?,
    };
    if let Some(tunnel) = server.kubernetes() {
        return kubernetes::restore(server, tunnel, &chosen.backup, &volumes, args).await;
    }
    let specs = Vec::from_iter(volumes.iter().map(|volume| spec(&chosen.backup, volume, args)));
    let mut restores = Vec::new();
    for request in requests(server, specs).await? {
        restores.push(restore_in(ask(server, request).await?)?);
    }
    if !args.no_wait {
        for restore in &mut restores {
            wait(server, restore).await?;
        }
    }
    print_result(server, &restores, args.json)
}

fn spec(backup: &BackupEntry, volume: &BackedUpVolume, args: &BackupRestoreArgs) -> RestoreSpec {
    let mut options = args.options.values.clone();
    options.extend(args.unencrypted.then(|| (VolumeOptions::ENCRYPTION.to_owned(), "none".to_owned())));
    RestoreSpec {
        name: args.name.clone().unwrap_or_else(|| volume.name.clone()),
        target: Some(backup.target.clone()),
        backup: backup.id.clone(),
        volume: Some(volume.name.clone()),
        partition: args.partition,
        beside: None,
        partition_key: None,
        bytes: args.size.map(|size| size.0),
        options,
        allow_unencrypted: args.unencrypted,
        partial: args.partial,
        owner: None,
    }
}

/// The requests that begin the restores, or rejoin those of an interrupted command. Refuses if any name is taken, so that a group
/// is not restored in part.
async fn requests(server: &Server, specs: Vec<RestoreSpec>) -> anyhow::Result<Vec<VolumeBackupRequest>> {
    let known = report(server).await?.restores;
    let state = |spec: &RestoreSpec| {
        known
            .iter()
            .find(|old| old.spec.name == spec.name && old.spec.backup == spec.backup)
            .map(|old| old.state)
    };
    let is_unfinished = specs.iter().filter_map(state).any(|state| state != RestoreState::Done);
    let flags = if specs.len() > 1 { "--volume and --as" } else { "--as" };
    let mut requests = Vec::new();
    for spec in specs {
        let name = spec.name.clone();
        requests.push(match (volume::find(server, &name).await?, state(&spec)) {
            (Some(_), Some(RestoreState::Done)) if is_unfinished => VolumeBackupRequest::ShowRestore { name },
            (Some(_), Some(RestoreState::Done)) => {
                bail!("volume {name} was restored from this backup already; choose another name with {flags}")
            }
            (Some(_), None) => {
                bail!(
                    "volume {name} exists, and a restore replaces no volume; choose another name with {flags}"
                )
            }
            _ => VolumeBackupRequest::Restore(spec),
        });
    }
    Ok(requests)
}

pub(super) fn restore_in(answer: VolumeBackupAnswer) -> anyhow::Result<RestoreReport> {
    let VolumeBackupAnswer::Restore(restore) = answer else { bail!(UNEXPECTED) };
    Ok(*restore)
}

/// Updates `restore` until it has ended.
async fn wait(server: &Server, restore: &mut RestoreReport) -> anyhow::Result<()> {
    let request = VolumeBackupRequest::ShowRestore { name: restore.spec.name.clone() };
    let mut watch = Watch::start();
    while !matches!(restore.state, RestoreState::Done | RestoreState::Failed) {
        watch.line.show(&format!("restoring {}: {}", restore.spec.name, progress_text(&restore.progress)));
        watch.explain(restore.message.take());
        let answer = watch.poll(async || ask_again(server, request.clone()).await).await;
        *restore =
            restore_in(answer.context("lost track of the restore, which continues in the background")??)?;
    }
    Ok(())
}

fn print_result(server: &Server, restores: &[RestoreReport], json: bool) -> anyhow::Result<bool> {
    let mut is_whole = true;
    for restore in restores {
        let RestoreSpec { name, backup, .. } = &restore.spec;
        let line = match restore.state {
            RestoreState::Failed => {
                let why = restore.message.as_deref().unwrap_or_default();
                let cancel = server.command(&format!("backup cancel-restore {}", shell_word(name)));
                warn(format_args!("the restore of {name} has failed: {why}"));
                warn(format_args!("repeat the command once that is solved, or give up with {cancel}"));
                is_whole = false;
                continue;
            }
            RestoreState::Done => format!("{name}: restored from backup {backup}"),
            _ => format!("{name}: restoring; {} shows the progress", server.command("backup restores")),
        };
        if !json {
            print_line(escaped(&line))?;
        }
        is_whole &= outcome(restore)?;
    }
    if json {
        print_json(&restores)?;
    }
    Ok(is_whole)
}

/// Prints notes on what a restore has left out. Returns whether all files are complete.
pub(super) fn outcome(restore: &RestoreReport) -> anyhow::Result<bool> {
    let name = &restore.spec.name;
    restore.message.iter().for_each(warn);
    if !restore.path_policies.is_empty() {
        let paths = listed(&restore.path_policies);
        warn(format_args!("these path policies of {name} were not restored: {paths}"));
    }
    restore.damaged_files.iter().for_each(|file| warn(format_args!("incomplete: {name}:{}", file.path)));
    if restore.damaged > 0 {
        warn(format_args!("{} of {name} could not be restored in full", count(restore.damaged, "file")));
    }
    Ok(restore.damaged == 0)
}

pub(super) async fn list(server: &Server, json: bool) -> anyhow::Result<()> {
    let restores = report(server).await?.restores;
    if json {
        return print_json(&restores);
    }
    let mut table = Table::new(&["VOLUME", "BACKUP", "STARTED", "STATE", "COPIED", "NOTE"]);
    for restore in &restores {
        let damage = (restore.damaged > 0).then(|| count(restore.damaged, "incomplete file"));
        table.row([
            restore.spec.name.clone(),
            restore.spec.backup.clone(),
            time(restore.started),
            restore.state.to_string(),
            progress_text(&restore.progress),
            restore.message.clone().or(damage).unwrap_or("-".to_owned()),
        ]);
    }
    print(server.with_claims(table, restores.iter().map(|restore| &restore.spec.name)).await?)
}

pub(super) async fn cancel(server: &Server, name: &str) -> anyhow::Result<()> {
    let restore = restore_in(ask(server, VolumeBackupRequest::ShowRestore { name: name.to_owned() }).await?)?;
    ensure!(
        restore.state != RestoreState::Done,
        "the restore of {name} is done; delete the volume if you do not need it"
    );
    ask(server, VolumeBackupRequest::CancelRestore { name: name.to_owned() }).await?;
    print_line(format_args!("{}: restore canceled", escaped(name)))
}
