//! `holdfast metadata backup`: writes a point-in-time copy of all metadata to one file.
//!
//! A running server streams it to the command; for a stopped one, the rows are read here. The backup is written
//! under a temporary name, synced, verified against its checksums, and then renamed, so a file with the final name is
//! complete.

pub mod protection;

use std::cell::Cell;
use std::fs::{self, File, OpenOptions};
use std::io::{IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clock::{Clock, SystemClock};
use daemon::admin_client::is_served;
use daemon::data_dir::{DataDir, admin_socket, sync_dir};
use daemon::routes;
use daemon::runtime::on_this_thread;
use metadata::{Backup, Head, Headroom, Offline, ReadError, Reader, Totals, last_backup};
use recovery::backup_file::{STANDARD_STREAM, verify};
use status::Report;
use status::api::BackupFile;
use tokio::runtime::Runtime;
use types::ByteSize;
use uuid::Uuid;

use crate::args::{BackupArgs, ServerArg};
use crate::confirm::Question;
use crate::output::{note, print, print_line};
use crate::progress::StatusLine;
use crate::server::{Server, print_json};
use crate::table::Table;
use crate::terminal::Stdio;
use crate::text::time;

/// More than the head of a backup.
const HEAD_MAX: usize = 4096;

/// Where a backup comes from.
pub(crate) enum Source {
    /// A route of a running server.
    Served(Server, String),
    Stopped {
        dir: Box<DataDir>,
        /// [`Offline::is_alone`], once the metadata has been read.
        is_alone: Cell<bool>,
    },
}

impl Source {
    /// The current metadata of a cluster, or of a running or stopped data directory.
    pub(crate) fn current(server: &ServerArg, runtime: &Runtime) -> anyhow::Result<Source> {
        if let Some(data) = server.data()
            && !runtime.block_on(is_served(&admin_socket(data)))
        {
            return Ok(Source::Stopped {
                dir: Box::new(DataDir::open_whole(data)?),
                is_alone: Cell::new(false),
            });
        }
        Ok(Source::Served(Server::of(server)?, routes::BACKUP.to_owned()))
    }

    fn of(args: &BackupArgs, runtime: &Runtime) -> anyhow::Result<Source> {
        let Some(name) = &args.scheduled else { return Source::current(&args.server, runtime) };
        let server = Server::of(&args.server)?;
        let all: Vec<BackupFile> = runtime.block_on(server.fetch(routes::BACKUPS))?;
        let Some(found) = all.iter().find(|one| name == "latest" || one.name == *name) else {
            bail!("scheduled backup {name} not found; {} lists them", server.command("metadata backups"));
        };
        Ok(Source::Served(server, format!("{}{}", routes::BACKUP_FILE, found.name)))
    }

    /// Passes the backup to `take` in parts, and shows the progress. Returns its head.
    pub(crate) fn read(
        &self,
        runtime: &Runtime,
        mut take: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> anyhow::Result<Head> {
        let (line, mut begin, mut bytes) = (StatusLine::start(), Vec::new(), 0);
        let mut take = |part: &[u8]| {
            begin.extend(part.iter().take(HEAD_MAX - begin.len()));
            bytes += part.len() as u64;
            line.show(&format!("{} read", ByteSize(bytes)));
            take(part)
        };
        match self {
            Source::Served(server, route) => runtime.block_on(server.read(route, &mut take))?,
            Source::Stopped { dir, is_alone } => {
                let offline = Offline::open(dir.path()).context("cannot read the metadata")?;
                is_alone.set(offline.is_alone());
                of_stopped(dir, offline)?
                    .write(&mut |part| take(&part))
                    .context("cannot write the backup")?;
            }
        }
        Ok(*Reader::open(begin.as_slice())?.head())
    }

    /// Records a new backup, so that the status shows its age.
    fn record(&self, runtime: &Runtime, head: &Head, file: &Path, bytes: u64) -> anyhow::Result<()> {
        match self {
            Source::Stopped { dir, .. } => last_backup::write(dir.path(), head, file),
            Source::Served(_, route) if route != routes::BACKUP => Ok(()),
            Source::Served(Server::Local(data), _) => last_backup::write(data, head, file),
            Source::Served(server, _) => {
                let (name, created) = (file.display().to_string(), head.made.secs() as u64);
                let stored = BackupFile {
                    name,
                    created,
                    entry: head.position.index,
                    bytes,
                    protection_id: None,
                    fault: None,
                };
                runtime
                    .block_on(server.call(routes::BACKUPS, &stored))
                    .context("the backup is complete, but the leader has not recorded it")
            }
        }
    }
}

/// Backs up the metadata of a cluster, or of a running or stopped data directory.
pub fn run(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    let runtime = on_this_thread()?;
    if args.file == Path::new(STANDARD_STREAM) {
        return to_standard_output(args, &runtime);
    }
    if let Some(question) = question_if_mistaken(&args.file) {
        question.ask(false)?;
        note("writing a backup to the file `list`; to list backups, run `holdfast metadata list-backups`");
    }
    let (target, source) = (Target::check(&args.file)?, Source::of(args, &runtime)?);
    if let Source::Served(server @ Server::Local(_), _) = &source {
        target.not_within(&runtime.block_on(server.report())?)?;
    }
    let headroom = args.server.data().map(|data| target.headroom(data)).transpose()?;
    target.write(|out| {
        let take = |part: &[u8]| {
            headroom.iter().try_for_each(|headroom| headroom.check(part.len()))?;
            out.write_all(part)
        };
        source.read(&runtime, take).map(drop)
    })?;
    let replaced = File::open(&target.file).ok().and_then(|file| Some(*Reader::open(file).ok()?.head()));
    let (head, totals) = target.finish()?;
    let protected = source.protect(&runtime, &head, &target.file, args.protect_days);
    if let Some(replaced) = replaced.filter(|old| old.cluster == head.cluster && old.taken() != head.taken())
    {
        source.unprotect(&runtime, &replaced);
    }
    source.record(&runtime, &head, &target.file, totals.bytes)?;
    print_line(format_args!(
        "{}: backed up {} rows up to log entry {}, {}",
        args.file.display(),
        totals.rows,
        head.position.index,
        ByteSize(totals.bytes)
    ))?;
    protected.map_or(Ok(()), print_line)?;
    Ok(ExitCode::SUCCESS)
}

/// `metadata backup list` is more likely an attempt to list the backups than to write one.
fn question_if_mistaken(file: &Path) -> Option<Question> {
    let text =
        "To list backups, run `holdfast metadata list-backups`.\nWrite a new backup to the file `list`?";
    (file == Path::new("list")).then(|| Question::new(text))
}

/// Streams a backup to a pipe. It cannot be read back, so the receiver has to verify it.
fn to_standard_output(args: &BackupArgs, runtime: &Runtime) -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    ensure!(!out.is_terminal(), "a backup is binary data; redirect standard output to a file");
    let (source, mut bytes) = (Source::of(args, runtime)?, 0);
    let head = source.read(runtime, |part| {
        bytes += part.len() as u64;
        out.write_all(part)
    })?;
    out.flush().context("cannot write the backup")?;
    source.protect(runtime, &head, &args.file, args.protect_days);
    source.record(runtime, &head, &args.file, bytes)?;
    Ok(ExitCode::SUCCESS)
}

/// `holdfast metadata backups`: lists the scheduled backups.
pub fn list(server: &ServerArg, json: bool) -> anyhow::Result<ExitCode> {
    let all: Vec<BackupFile> = on_this_thread()?.block_on(Server::of(server)?.fetch(routes::BACKUPS))?;
    let mut table = Table::new(&["BACKUP", "TAKEN", "LOG ENTRY", "SIZE", "PROTECTED"]);
    for BackupFile { name, created, entry, bytes, protection_id, fault } in all.clone() {
        let protected = match (protection_id, fault) {
            (None, _) => "no".to_owned(),
            (Some(id), None) => format!("yes, ID {id}"),
            (Some(id), Some(fault)) => format!("ID {id}, but kept data is {}", fault.phrase()),
        };
        table.row([name, time(created), entry.to_string(), ByteSize(bytes).to_string(), protected]);
    }
    if json { print_json(&all) } else { print(table) }.map(|()| ExitCode::SUCCESS)
}

/// `holdfast metadata verify`: reads a whole backup and prints what it is.
pub fn describe(file: &Path) -> anyhow::Result<ExitCode> {
    let (head, totals) = verify(file, &Stdio)?;
    print_line(format_args!(
        "{}: intact backup of cluster {}, taken {}; {} rows up to log entry {}, {}",
        file.display(),
        Uuid::from_bytes(head.cluster),
        head.time(),
        totals.rows,
        head.position.index,
        ByteSize(totals.bytes)
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// The backup of a data directory that no process uses.
fn of_stopped(dir: &DataDir, offline: Offline) -> anyhow::Result<Backup> {
    let backup = Backup::of_stopped(offline, *dir.identity().cluster.as_bytes(), SystemClock::new().now());
    backup.with_context(|| {
        format!(
            "the metadata log in {} has lost all of its entries; restore it from a backup",
            dir.meta().display()
        )
    })
}

/// Where a backup goes.
struct Target {
    /// The full path.
    file: PathBuf,
    /// The temporary name, which is removed on drop.
    partial: PathBuf,
}

impl Target {
    /// Checks that a backup can be written to `file`. An existing file is overwritten only if it is empty or a backup.
    fn check(file: &Path) -> anyhow::Result<Target> {
        let full = std::path::absolute(file)
            .with_context(|| format!("cannot resolve the path {}", file.display()))?;
        let (Some(parent), Some(name)) = (full.parent(), full.file_name()) else {
            bail!("{} is not a file name; specify a file for the backup", file.display());
        };
        ensure!(
            parent.is_dir(),
            "cannot create {}: its directory does not exist; create the directory first",
            file.display()
        );
        match fs::metadata(&full) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot access {}", file.display())),
            Ok(found) if found.is_dir() => {
                bail!("{} is a directory; specify a file name for the backup", file.display())
            }
            Ok(found) => ensure!(
                found.is_file() && is_backup(&full)?,
                "{} exists and is not a backup, so it was not overwritten; choose another name",
                file.display()
            ),
        }
        let partial = format!(".{}.{}.partial", name.to_string_lossy(), std::process::id());
        Ok(Target { partial: parent.join(partial), file: full })
    }

    /// Rejects a location inside the filesystem being backed up, where the backup would be lost with it.
    fn not_within(&self, report: &Report) -> anyhow::Result<()> {
        match report.mounts.iter().find(|mount| self.file.starts_with(&mount.dir)) {
            Some(mount) => bail!(
                "{} is inside {}, which is part of the filesystem being backed up; choose a location on \
                 another disk",
                self.file.display(),
                mount.dir.display()
            ),
            None => Ok(()),
        }
    }

    /// The space that the backup must leave to the metadata in `data`.
    fn headroom(&self, data: &Path) -> anyhow::Result<Headroom> {
        let dir = self.file.parent().context("the backup path has no parent directory")?;
        Headroom::for_manual_backup(data, dir)
            .with_context(|| format!("cannot get the free space of {}", dir.display()))
    }

    /// Writes the backup under the temporary name and syncs it.
    fn write(&self, write: impl FnOnce(&mut File) -> anyhow::Result<()>) -> anyhow::Result<()> {
        // Owner only: a backup contains all file names and the contents of small files.
        let open = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&self.partial);
        let mut file = open.with_context(|| format!("cannot create {}", self.partial.display()))?;
        write(&mut file)?;
        file.sync_all().with_context(|| format!("cannot sync {}", self.partial.display()))
    }

    /// Verifies the backup and durably renames it to its final name.
    fn finish(&self) -> anyhow::Result<(Head, Totals)> {
        let found = verify(&self.partial, &Stdio)?;
        fs::rename(&self.partial, &self.file)
            .with_context(|| format!("cannot rename the backup to {}", self.file.display()))?;
        sync_dir(self.file.parent().context("the backup path has no parent directory")?)?;
        Ok(found)
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        // After a successful rename, the temporary file no longer exists.
        let _ = fs::remove_file(&self.partial);
    }
}

fn is_backup(path: &Path) -> anyhow::Result<bool> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut begin = Vec::new();
    file.take(HEAD_MAX as u64)
        .read_to_end(&mut begin)
        .with_context(|| format!("cannot read {}", path.display()))?;
    // An empty file is what mktemp makes.
    Ok(begin.is_empty() || !matches!(Reader::open(begin.as_slice()), Err(ReadError::Foreign)))
}

#[cfg(test)]
mod tests;
