//! `holdfast backup`: dated backups of volumes in a bucket.
//!
//! | module | has |
//! |---|---|
//! | `targets`, `plans` | the settings, and a new key |
//! | `now` | a backup on request |
//! | `source` | operations on backups, through a cluster's worker or directly on a bucket |
//! | `choice` | which backup and which of its volumes a command means |
//! | `catalog` | `list`, `show`, `verify`, `keep` and `delete` |
//! | `present` | the backups of the volume that has a name now, and those of others that had it |
//! | `ls` | `ls`; `extract` and `mount` are in `cli` |
//! | `restore`, `kubernetes` | restores into volumes, and into claims |
//! | `restore_all` | the restore of whole namespaces, or of everything |
//! | `summary` | the lines in `holdfast status` and `holdfast volume show` |

mod catalog;
pub mod choice;
mod kubernetes;
mod ls;
mod now;
mod plans;
mod present;
mod restore;
mod restore_all;
pub mod source;
pub(crate) mod summary;
pub mod targets;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use anyhow::bail;
use local_server::admin_client::OldServer;
use local_server::runtime::on_workers;
use status::admin::{AdminAnswer, AdminRequest};
use status::volume_backup::{Progress, VolumeBackupAnswer, VolumeBackupRequest, VolumeBackupsReport};
use types::ByteSize;

use self::source::{BucketAccess, Source};
use crate::args::{VolumeBackupArgs, VolumeBackupWhat as What};
use crate::needs_holdfast;
use crate::output::{note, print};
use crate::server::{Server, UNEXPECTED};
use crate::text::escaped;

/// Runs a subcommand of `backup`. Without `access`, it cannot use `--bucket`.
pub fn run(args: &VolumeBackupArgs, access: Option<&'static dyn BucketAccess>) -> anyhow::Result<ExitCode> {
    // Reading a bucket decrypts and decompresses on all threads.
    let is_whole = on_workers()?.block_on(dispatch(args, access))?;
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns `false` if the command has printed a result that reports damage.
async fn dispatch(
    args: &VolumeBackupArgs,
    access: Option<&'static dyn BucketAccess>,
) -> anyhow::Result<bool> {
    let server = || Server::of(&args.server);
    let cluster =
        |target: &Option<String>| anyhow::Ok(Source::Cluster { server: server()?, target: target.clone() });
    let source = |flags| Source::of(&args.server, flags, access);
    match &args.what {
        What::Now { name, no_wait, json } => return now::run(&server()?, name, *no_wait, *json).await,
        What::List { name, all, source: flags, json } => {
            return catalog::list(&source(flags)?, name.as_deref(), *all, *json).await;
        }
        What::Verify { backup, full, source: flags, json } => {
            return catalog::verify(&source(flags)?, backup.as_ref(), *full, *json).await;
        }
        What::Extract { .. } => Err(needs_holdfast("backup extract")),
        What::Restore(args) => return restore::run(&server()?, &cluster(&args.target)?, args).await,
        What::RestoreAll(args) => return restore_all::run(&server()?, &cluster(&args.target)?, args).await,
        What::CreateKey { file } => targets::create_key(file),
        What::Target(what) => targets::run(&server()?, what).await,
        What::Plan(what) => plans::run(&server()?, what).await,
        What::Show { backup, source: flags, json } => catalog::show(&source(flags)?, backup, *json).await,
        What::Ls { files, json } => ls::list(&source(&files.source)?, files, *json).await,
        What::Mount(_) => Err(needs_holdfast("backup mount")),
        What::Restores { json } => restore::list(&server()?, *json).await,
        What::CancelRestore { name } => restore::cancel(&server()?, name).await,
        What::Keep { backup, undo, target } => catalog::keep(&cluster(target)?, backup, !undo).await,
        What::Delete { backups, series, target, yes } => {
            catalog::delete(&cluster(target)?, backups, *series, *yes).await
        }
    }?;
    Ok(true)
}

/// Sends a request about volume backups.
pub async fn ask(server: &Server, request: VolumeBackupRequest) -> anyhow::Result<VolumeBackupAnswer> {
    match server.ask(AdminRequest::VolumeBackup(request)).await {
        Ok(AdminAnswer::VolumeBackup(answer)) => Ok(answer),
        Ok(_) => bail!(UNEXPECTED),
        // An older release refuses a request that it cannot parse without a code, so only its version tells.
        Err(error) => match server.report().await {
            Ok(report) if lacks_backups(&report.version) => bail!(OldServer),
            _ => Err(error),
        },
    }
}

fn lacks_backups(version: &str) -> bool {
    ["0.1.", "0.2."].iter().any(|release| version.starts_with(release))
}

/// All targets, plans and restores.
pub async fn report(server: &Server) -> anyhow::Result<VolumeBackupsReport> {
    match ask(server, VolumeBackupRequest::Status).await? {
        VolumeBackupAnswer::Status(report) => Ok(report),
        _ => bail!(UNEXPECTED),
    }
}

fn progress_text(progress: &Progress) -> String {
    match progress.total_bytes.filter(|total| *total >= progress.done_bytes.max(1)) {
        Some(total) => format!("{} of {}", ByteSize(progress.done_bytes), ByteSize(total)),
        None => ByteSize(progress.done_bytes).to_string(),
    }
}

/// Prints a note that may contain text from a bucket or a server.
pub fn warn(text: impl ToString) {
    note(escaped(&text.to_string()));
}

fn warn_unflushed(id: &str) {
    warn(format_args!(
        "a mount did not respond or could not store data, so backup {id} lacks the writes that it had not synced"
    ));
}

/// Prints one line for each field that has a value.
fn print_fields<'a>(fields: impl IntoIterator<Item = (&'a str, String)>) -> anyhow::Result<()> {
    let line = |(name, value): (&str, String)| format!("{:<18} {}\n", format!("{name}:"), escaped(&value));
    print(fields.into_iter().filter(|(_, value)| !value.is_empty()).map(line).collect::<String>())
}
