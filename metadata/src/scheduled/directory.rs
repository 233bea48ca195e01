//! The directory of scheduled backups: atomic writes, verification, retention and free space.

use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use daemon::data_dir::sync_dir;
use types::Nanos;

use super::BackupSchedule;
use crate::{Backup, FreeSpace, Head, Headroom, ReadError, Reader};

const PREFIX: &str = "holdfast-metadata-";
const SUFFIX: &str = ".backup";

/// The prefix of a backup that is being written.
const PARTIAL: &str = ".holdfast-partial-";

/// A partial file that has not changed for this long was left by a crash. A newer one may be another replica's.
const ABANDONED: Duration = Duration::from_secs(600);

/// The directory of one schedule.
pub(super) struct Directory {
    pub(super) schedule: BackupSchedule,
    pub(super) cluster: [u8; 16],
    /// The replica's data directory.
    pub(super) data: PathBuf,
    pub(super) free: Arc<dyn FreeSpace>,
}

impl Directory {
    /// The time until the next backup is due, or `None` if it is due now.
    pub(super) fn due_in(&self, now: Nanos) -> anyhow::Result<Option<Duration>> {
        let newest = self.backups(now)?.into_iter().next();
        let age = newest.map(|(head, _)| Duration::from_nanos(now.0.abs_diff(head.made.0)));
        Ok(age.and_then(|age| self.schedule.interval.checked_sub(age)).filter(|wait| !wait.is_zero()))
    }

    /// Writes, syncs and verifies a backup, gives it its name, and deletes the oldest ones. Returns its path.
    pub(super) fn add(&self, backup: Backup) -> anyhow::Result<PathBuf> {
        let (dir, head) = (&self.schedule.dir, *backup.head());
        // Also before the write, so that lowering `keep` makes room in a full directory.
        self.prune(&head)?;
        let cannot = || format!("cannot write a backup to {}", dir.display());
        // Only the owner can read the file, and it is removed unless it is renamed.
        let mut partial = tempfile::Builder::new().prefix(PARTIAL).tempfile_in(dir).with_context(cannot)?;
        let headroom =
            Headroom::for_schedule(&self.data, dir, Arc::clone(&self.free)).with_context(cannot)?;
        let written = backup.compressed().write(&mut |part| {
            headroom.check(part.len())?;
            partial.write_all(&part)
        });
        written.with_context(cannot)?;
        partial.as_file().sync_all().with_context(cannot)?;
        verify(partial.path()).with_context(|| format!("cannot verify the backup in {}", dir.display()))?;
        let path = self.path_of(&head);
        partial.persist(&path).map_err(|failed| failed.error).with_context(cannot)?;
        sync_dir(dir)?;
        self.prune(&head)?;
        Ok(path)
    }

    /// Where a backup is once it is complete.
    pub(super) fn path_of(&self, head: &Head) -> PathBuf {
        self.schedule.dir.join(format!("{PREFIX}{}{SUFFIX}", head.time()))
    }

    /// Deletes abandoned partial files, and the backups beyond `keep`.
    ///
    /// A backup with a later log entry than `current` stays. It belongs to a history that was lost or rolled back, so it
    /// may be the one that is needed.
    fn prune(&self, current: &Head) -> anyhow::Result<()> {
        let is_old = |path: &PathBuf| {
            let changed = fs::metadata(path).and_then(|found| found.modified());
            changed.is_ok_and(|changed| changed.elapsed().is_ok_and(|age| age > ABANDONED))
        };
        let abandoned = files(&self.schedule.dir, PARTIAL, "")?.into_iter().filter(is_old);
        let backups = self.backups(current.made)?.into_iter();
        let surplus = backups.filter(|(head, _)| head.position.index <= current.position.index);
        for path in surplus.skip(self.schedule.keep.max(1)).map(|(_, path)| path).chain(abandoned) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("cannot remove {}", path.display()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The scheduled backups of this cluster, newest first. Those from after `now` are left out, so that a clock that was
    /// ahead does not suspend the schedule.
    pub(super) fn backups(&self, now: Nanos) -> anyhow::Result<Vec<(Head, PathBuf)>> {
        backups_in(&self.schedule.dir, &self.cluster, now)
    }
}

/// The scheduled backups of a cluster in `dir` that were made up to a time, newest first.
pub(crate) fn backups_in(
    dir: &Path,
    cluster: &[u8; 16],
    until: Nanos,
) -> anyhow::Result<Vec<(Head, PathBuf)>> {
    let with_head = |path: PathBuf| Some((*Reader::open(File::open(&path).ok()?).ok()?.head(), path));
    let mut all: Vec<_> = files(dir, PREFIX, SUFFIX)?.into_iter().filter_map(with_head).collect();
    all.retain(|(head, _)| head.cluster == *cluster && head.made <= until);
    all.sort_by_key(|(head, _)| std::cmp::Reverse(head.made));
    Ok(all)
}

/// Lists files by their names. Creates the directory if it is missing.
fn files(dir: &Path, prefix: &str, suffix: &str) -> anyhow::Result<Vec<PathBuf>> {
    let list = || -> io::Result<Vec<PathBuf>> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut files = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry
                .file_name()
                .to_str()
                .is_some_and(|name| name.starts_with(prefix) && name.ends_with(suffix))
            {
                files.push(entry.path());
            }
        }
        Ok(files)
    };
    list().with_context(|| format!("cannot use the backup directory {}", dir.display()))
}

/// The [`Head::taken`] of those of these backups whose files are certainly gone.
pub(super) fn gone(backups: Vec<(Head, PathBuf)>) -> Vec<u64> {
    let is_gone = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
    backups.into_iter().filter(|(_, path)| is_gone(path)).map(|(head, _)| head.taken()).collect()
}

fn verify(path: &Path) -> Result<(), ReadError> {
    let mut reader = Reader::open(BufReader::with_capacity(1 << 20, File::open(path)?))?;
    while reader.chunk()?.is_some() {}
    Ok(())
}
