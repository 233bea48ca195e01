//! `holdfast metadata backup`: writes a point-in-time copy of all metadata to one file.
//!
//! A running server streams it over the admin socket; for a stopped one, the rows are read here. The backup is written
//! under a temporary name, synced, verified against its checksums, and then renamed, so a file with the final name is
//! complete.

use std::fs::{self, File, OpenOptions};
use std::io::{BufReader, IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clock::{Clock, SystemClock};
use daemon::admin_client::{self, is_served};
use daemon::data_dir::{DataDir, admin_socket, sync_dir};
use daemon::routes;
use daemon::runtime::on_this_thread;
use metadata::{Backup, Head, Offline, ReadError, Reader, Totals, last_backup};
use status::Report;
use types::ByteSize;
use uuid::Uuid;

use crate::args::BackupArgs;
use crate::output::print_line;
use crate::progress::Progress;

/// The file name that stands for standard input or output.
pub const STANDARD_STREAM: &str = "-";

/// More than the head of a backup.
const HEAD_MAX: usize = 4096;

/// Backs up the metadata of a running or stopped data directory.
pub fn run(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    if args.file == Path::new(STANDARD_STREAM) {
        return to_standard_output(&args.data);
    }
    let target = Target::check(&args.file)?;
    let runtime = on_this_thread()?;
    let socket = admin_socket(&args.data);
    let mut progress = Progress::new("bytes");
    if runtime.block_on(is_served(&socket)) {
        target.not_within(&runtime.block_on(crate::status::ask(&args.data))?)?;
        target.write(|out| {
            let mut got = 0;
            runtime.block_on(admin_client::read(&socket, routes::BACKUP, &mut |part| {
                got += part.len() as u64;
                progress.at(got, got);
                out.write_all(part)
            }))
        })
    } else {
        let dir = DataDir::open_whole(&args.data)?;
        let backup = of_stopped(&dir)?;
        target.write(|out| {
            let mut got = 0;
            let written = backup.write(&mut |part| {
                got += part.len() as u64;
                progress.at(got, got);
                out.write_all(&part)
            });
            written.map(|_| ()).context("cannot write the backup")
        })
    }?;
    drop(progress);
    let (head, totals) = target.finish()?;
    last_backup::write(&args.data, &head, &target.file)?;
    print_line(format_args!(
        "{}: backed up {} rows up to log entry {}, {}",
        args.file.display(),
        totals.rows,
        head.position.index,
        ByteSize(totals.bytes)
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Streams a backup to a pipe. It cannot be read back, so the receiver has to verify it.
fn to_standard_output(data: &Path) -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    ensure!(!out.is_terminal(), "a backup is binary data; redirect standard output to a file");
    let mut begin = Vec::new();
    let mut send = |part: &[u8]| {
        begin.extend(part.iter().take(HEAD_MAX - begin.len()));
        out.write_all(part)
    };
    let (runtime, socket) = (on_this_thread()?, admin_socket(data));
    if runtime.block_on(is_served(&socket)) {
        runtime.block_on(admin_client::read(&socket, routes::BACKUP, &mut send))?;
    } else {
        let dir = DataDir::open_whole(data)?;
        of_stopped(&dir)?.write(&mut |part| send(&part)).context("cannot write the backup")?;
    }
    out.flush().context("cannot write the backup")?;
    let head = *Reader::open(begin.as_slice())?.head();
    last_backup::write(data, &head, Path::new(STANDARD_STREAM))?;
    Ok(ExitCode::SUCCESS)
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

fn of_stopped(dir: &DataDir) -> anyhow::Result<Backup> {
    let offline = Offline::open(dir.path()).context("cannot read the metadata")?;
    let backup = Backup::of_stopped(offline, *dir.identity().cluster.as_bytes(), SystemClock::new().now());
    backup.with_context(|| {
        format!(
            "the metadata log in {} has lost all of its entries; restore it from a backup",
            dir.meta().display()
        )
    })
}

/// Reads a whole backup and verifies its checksums.
pub fn verify(path: &Path) -> anyhow::Result<(Head, Totals)> {
    let read = |path: &Path| -> Result<(Head, Totals), ReadError> {
        let mut reader = Reader::open(BufReader::with_capacity(1 << 20, File::open(path)?))?;
        let mut progress = Progress::new("bytes verified");
        let all = fs::metadata(path)?.len();
        while reader.chunk()?.is_some() {
            progress.at(reader.totals().bytes, all);
        }
        Ok((*reader.head(), reader.totals()))
    };
    read(path).with_context(|| path.display().to_string())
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
