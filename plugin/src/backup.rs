//! `holdfast metadata backup`: writes a point-in-time copy of all metadata to one file.
//!
//! A running server streams it to the command; for a stopped one, a [`Directory`] reads the rows. The backup is written
//! under a temporary name, synced, verified against its checksums, and then renamed, so a file with the final name is
//! complete.

pub mod protection;

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{IsTerminal, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use admin_api::routes;
use anyhow::{Context, bail, ensure};
use local_server::admin_client::is_served;
use local_server::data_dir::{admin_socket, sync_dir};
use local_server::runtime::on_this_thread;
use metadata_backup::{Head, ReadError, Reader, STANDARD_STREAM, Totals};
use status::Report;
use status::api::BackupFile;
use tokio::runtime::Runtime;
use types::ByteSize;
use uuid::Uuid;

use crate::args::{BackupArgs, ServerArg};
use crate::confirm::Question;
use crate::output::{note, print, print_line};
use crate::progress::{Progress, StatusLine};
use crate::server::{Server, print_json};
use crate::table::Table;
use crate::text::time;

/// More than the head of a backup.
const HEAD_MAX: usize = 4096;

/// The mode of a backup file. It contains all file names, the contents of small files, and the bucket's data keys.
const OWNER_ONLY: u32 = 0o600;

/// Fails if a backup may not write this many more bytes.
pub type RoomCheck = Box<dyn Fn(usize) -> std::io::Result<()>>;

/// The data directory of `--data`. Only `holdfast` can read one.
pub trait Directory {
    /// Locks it. Its server must have stopped.
    fn open(&self) -> anyhow::Result<()>;

    /// Passes a backup of the opened directory to `take`, in parts.
    fn read(&self, take: &mut dyn FnMut(&[u8]) -> std::io::Result<()>) -> anyhow::Result<()>;

    /// Has the next start protect a backup that was read.
    fn protect(&self, head: &Head, name: &str, days: u16) -> anyhow::Result<()>;

    /// Records a new backup, so that the status shows its age.
    fn record(&self, head: &Head, file: &Path) -> anyhow::Result<()>;

    /// Guards the free space of the metadata against a backup into `dir`.
    fn room_check(&self, dir: &Path) -> std::io::Result<RoomCheck>;
}

/// Where a backup comes from.
pub enum Source<'a> {
    /// A route of a running server.
    Served(Server, String),
    /// A data directory that no process uses.
    Stopped(&'a dyn Directory),
}

impl<'a> Source<'a> {
    /// The current metadata of a cluster, or of a running or stopped data directory.
    pub fn current(
        server: &ServerArg,
        directory: Option<&'a dyn Directory>,
        runtime: &Runtime,
    ) -> anyhow::Result<Source<'a>> {
        if let Some((data, directory)) = server.data().zip(directory)
            && !runtime.block_on(is_served(&admin_socket(data)))
        {
            directory.open()?;
            return Ok(Source::Stopped(directory));
        }
        Ok(Source::Served(Server::of(server)?, routes::BACKUP.to_owned()))
    }

    fn of(
        args: &BackupArgs,
        directory: Option<&'a dyn Directory>,
        runtime: &Runtime,
    ) -> anyhow::Result<Source<'a>> {
        let Some(name) = &args.scheduled else { return Source::current(&args.server, directory, runtime) };
        let server = Server::of(&args.server)?;
        let all: Vec<BackupFile> = runtime.block_on(server.fetch(routes::BACKUPS))?;
        let Some(found) = all.iter().find(|one| name == "latest" || one.name == *name) else {
            bail!("scheduled backup {name} not found; {} lists them", server.command("metadata backups"));
        };
        Ok(Source::Served(server, format!("{}{}", routes::BACKUP_FILE, found.name)))
    }

    /// Passes the backup to `take` in parts, and shows the progress. Returns its head.
    pub fn read(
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
            Source::Stopped(directory) => directory.read(&mut take)?,
        }
        Ok(*Reader::open(begin.as_slice())?.head())
    }

    /// Records a new backup, so that the status shows its age.
    fn record(
        &self,
        runtime: &Runtime,
        directory: Option<&dyn Directory>,
        head: &Head,
        file: &Path,
        bytes: u64,
    ) -> anyhow::Result<()> {
        match (self, directory) {
            (Source::Stopped(directory), _) => directory.record(head, file),
            (Source::Served(_, route), _) if route != routes::BACKUP => Ok(()),
            (Source::Served(..), Some(directory)) => directory.record(head, file),
            (Source::Served(server, _), None) => {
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
pub fn run(args: &BackupArgs, directory: Option<&dyn Directory>) -> anyhow::Result<ExitCode> {
    let runtime = on_this_thread()?;
    if args.file == Path::new(STANDARD_STREAM) {
        return to_standard_output(args, directory, &runtime);
    }
    if let Some(question) = question_if_mistaken(&args.file) {
        question.ask(false)?;
        note("writing a backup to the file `list`; to list backups, run `holdfast metadata list-backups`");
    }
    let (target, source) = (Target::check(&args.file)?, Source::of(args, directory, &runtime)?);
    if let Source::Served(server @ Server::Local(_), _) = &source {
        target.not_within(&runtime.block_on(server.report())?)?;
    }
    let room_check = directory.map(|directory| target.room_check(directory)).transpose()?;
    target.write(|out| {
        let take = |part: &[u8]| {
            room_check.iter().try_for_each(|check| check(part.len()))?;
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
    source.record(&runtime, directory, &head, &target.file, totals.bytes)?;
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
fn to_standard_output(
    args: &BackupArgs,
    directory: Option<&dyn Directory>,
    runtime: &Runtime,
) -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    ensure!(!out.is_terminal(), "a backup is binary data; redirect standard output to a file");
    // Not an error: the file may belong to another user, or its filesystem may have no modes.
    if let Err(error) = restrict_to_owner(out.as_fd()) {
        note(format_args!(
            "warning: cannot keep other users out of the backup file: {error}; run `chmod go-rwx` on it as its owner"
        ));
    }
    let (source, mut bytes) = (Source::of(args, directory, runtime)?, 0);
    let head = source.read(runtime, |part| {
        bytes += part.len() as u64;
        out.write_all(part)
    })?;
    out.flush().context("cannot write the backup")?;
    source.protect(runtime, &head, &args.file, args.protect_days);
    source.record(runtime, directory, &head, &args.file, bytes)?;
    Ok(ExitCode::SUCCESS)
}

/// Gives a regular file the mode of a backup, because a shell creates the target of `>` with its umask.
fn restrict_to_owner(out: BorrowedFd<'_>) -> std::io::Result<()> {
    let file = File::from(out.try_clone_to_owned()?);
    if file.metadata()?.is_file() {
        file.set_permissions(Permissions::from_mode(OWNER_ONLY))?;
    }
    Ok(())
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
    let (head, totals) = verify(file)?;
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

fn verify(file: &Path) -> anyhow::Result<(Head, Totals)> {
    let mut progress = Progress::new("bytes verified");
    metadata_backup::verify(file, &mut |done, all| progress.at(done, all))
        .with_context(|| file.display().to_string())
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

    fn room_check(&self, directory: &dyn Directory) -> anyhow::Result<RoomCheck> {
        let dir = self.file.parent().context("the backup path has no parent directory")?;
        directory.room_check(dir).with_context(|| format!("cannot get the free space of {}", dir.display()))
    }

    /// Writes the backup under the temporary name and syncs it.
    fn write(&self, write: impl FnOnce(&mut File) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let open =
            OpenOptions::new().write(true).create(true).truncate(true).mode(OWNER_ONLY).open(&self.partial);
        let mut file = open.with_context(|| format!("cannot create {}", self.partial.display()))?;
        write(&mut file)?;
        file.sync_all().with_context(|| format!("cannot sync {}", self.partial.display()))
    }

    /// Verifies the backup and durably renames it to its final name.
    fn finish(&self) -> anyhow::Result<(Head, Totals)> {
        let found = verify(&self.partial)?;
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
