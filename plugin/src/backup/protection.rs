//! The protection of backups: setting it for a new file, listing and releasing it, and its line in the status.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use local_server::runtime::on_this_thread;
use metadata_backup::Head;
use status::admin::{AdminAnswer, AdminRequest, FileFault};
use status::backup::{BackupProtection, BackupRequest, ProtectedBackups};
use status::text::count;
use tokio::runtime::Runtime;
use types::{ByteSize, Feature};

use super::Source;
use crate::args::{ReleaseArgs, ServerArg};
use crate::confirm::Question;
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, time};

async fn ask(server: &Server, request: BackupRequest) -> anyhow::Result<ProtectedBackups> {
    match server.ask(AdminRequest::Backups(request)).await? {
        AdminAnswer::Backups(answer) => Ok(answer),
        _ => bail!(UNEXPECTED),
    }
}

impl Source<'_> {
    /// Protects a backup that was stored in `file`. Returns a sentence about that, or warns that it is not protected.
    pub(super) fn protect(&self, runtime: &Runtime, head: &Head, file: &Path, days: u16) -> Option<String> {
        match self.keep(runtime, head, &file.display().to_string(), days) {
            _ if days == 0 => None,
            Ok(how) => Some(format!(
                "protected from compaction and deduplication for {}{how}",
                count(days.into(), "day")
            )),
            Err(error) => {
                note(format_args!(
                    "warning: the backup is not protected, so compaction and deduplication may free data that it needs: \
                     {error:#}"
                ));
                None
            }
        }
    }

    /// Ends the protection of a backup whose file is gone. If that fails, the protection expires.
    pub fn unprotect(&self, runtime: &Runtime, head: &Head) {
        if let Err(error) = self.keep(runtime, head, "", 0) {
            tracing::debug!(error = format!("{error:#}"), "cannot release a backup");
        }
    }

    /// Returns the end of the sentence of [`Source::protect`].
    fn keep(&self, runtime: &Runtime, head: &Head, name: &str, days: u16) -> anyhow::Result<String> {
        ensure!(
            Feature::BackupHolds.is_in(head.level),
            "it was taken below feature level 2; take a new one once the upgrade has finished"
        );
        match self {
            Source::Served(server, _) => {
                let request = BackupRequest::Keep { taken: head.taken(), name: name.to_owned(), days };
                let kept = runtime.block_on(ask(server, request))?;
                Ok(kept
                    .backups
                    .first()
                    .map(|backup| format!(", with the ID {}", backup.id))
                    .unwrap_or_default())
            }
            Source::Stopped(directory) => directory.protect(head, name, days).map(|()| String::new()),
        }
    }
}

/// `holdfast metadata backups --protected`.
pub fn list(server: &ServerArg, json: bool) -> anyhow::Result<ExitCode> {
    let all = on_this_thread()?.block_on(ask(&Server::of(server)?, BackupRequest::List))?;
    if json {
        return print_json(&all).map(|()| ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["ID", "TAKEN", "PROTECTED UNTIL", "DAMAGE", "FILE"]);
    for backup in &all.backups {
        let until = if backup.scheduled { "it is rotated out".to_owned() } else { time(backup.until) };
        let damage = backup.fault.map_or("-", FileFault::phrase).to_owned();
        table.row([backup.id.to_string(), time(backup.created), until, damage, escaped(&backup.name)]);
    }
    print(table)?;
    let protection = BackupProtection { backups: all.backups.len() as u64, ..all.protection };
    summary(protection).map_or(Ok(()), print_line).map(|()| ExitCode::SUCCESS)
}

/// `holdfast metadata release`.
pub fn release(args: &ReleaseArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    let backups = if args.all { "all backups".to_owned() } else { count(args.ids.len() as u64, "backup") };
    let effect = "Data that a restore would need may then be freed. This cannot be undone.";
    Question::new(format!("End the protection of {backups}? {effect}")).ask(args.yes)?;
    let request = BackupRequest::Release { ids: (!args.all).then(|| args.ids.clone()) };
    let released = on_this_thread()?.block_on(ask(&server, request))?;
    print_line(format_args!(
        "released {}; compaction and deduplication may now free data that a restore would need",
        count(released.backups.len() as u64, "backup")
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// The space that protected backups hold, in a line. `None` if there are none.
pub fn summary(protection: BackupProtection) -> Option<String> {
    let BackupProtection { backups, held_bytes, limit_bytes, rewrites_paused } = protection;
    let paused = "; compaction and repacking of their data are paused until there is room, or `holdfast metadata release` ends their protection";
    (backups > 0 || held_bytes > 0).then(|| {
        format!(
            "{}: {} of rewritten data is kept for them, of at most {}{}",
            count(backups, "protected metadata backup"),
            ByteSize(held_bytes),
            ByteSize(limit_bytes),
            if rewrites_paused { paused } else { "" }
        )
    })
}
