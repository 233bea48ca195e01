//! Restores a backup: it becomes the metadata of a data directory.

mod divide;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use device::FileDisk;
use journal::LogGeometry;
use meta_raft::{Applied, Executor, JournalLog, LogError, LsmRows, RowStore, RowsOpenError, SyncError};
use namespace::{Batch, NAMESPACE_TABLE, Rows, RowsError, RowsMut, Write};
use status::backup::PROTECTED_DAYS;
use types::{ByteSize, Feature, Nanos};

use crate::backup::{Head, ReadError, Reader};
use crate::folder::{CreateError, Folder, OpenError, Options, sync_all};
use crate::offline::OfflineError;
use crate::partitions::Table;
use crate::protection::deferred;
use crate::service::GROUP;

/// Where restored metadata lie below the data directory until they are whole: it looks like a data directory itself.
const UNFINISHED: &str = "restore.new";

/// Bytes of rows that are in memory before they are written.
const UNSYNCED: u64 = 16 << 20;

/// Why a backup was not restored. The metadata that were there are what they were, unless [`RestoreError::Between`].
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be used.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// It holds rows that no backup holds.
    #[error("the backup contains a row of unexpected table {table}")]
    Table {
        /// Which.
        table: u8,
    },
    /// The time of day cannot be right.
    #[error("the system clock is not set correctly, and a restore derives new IDs from it; set the clock")]
    Clock,
    /// The filesystem failed.
    #[error("{}: {source}", .path.display())]
    Io {
        /// Which file or folder.
        path: PathBuf,
        /// How.
        source: io::Error,
    },
    /// The folder for it was not made.
    #[error(transparent)]
    Create(#[from] CreateError),
    /// What was made cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The new rows cannot be opened.
    #[error(transparent)]
    RowsOpen(#[from] RowsOpenError),
    /// The new rows cannot be changed.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The new rows cannot be made durable.
    #[error(transparent)]
    Sync(#[from] SyncError),
    /// The new log cannot be written.
    #[error("cannot write the new log: {0}")]
    Log(#[from] LogError),
    /// The new rows cannot be read.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The filesystem has no room for the partitions.
    #[error(
        "the filesystem of {} has {free} free, but dividing the metadata into its {count} partitions needs {needed} more; \
         free up space and run the command again, or add --one-partition to keep all volumes in one partition for good",
        .path.display()
    )]
    NoRoom {
        /// The data directory.
        path: PathBuf,
        /// The number of partitions.
        count: u8,
        /// The free space.
        free: ByteSize,
        /// The space that they need.
        needed: ByteSize,
    },
    /// The partitions together do not have the rows from which they were made.
    #[error(
        "the metadata has changed while it was divided into partitions; run the command again, or add --one-partition"
    )]
    Divided,
    /// It was cut off between the old metadata and the new ones.
    #[error("{}: {source}; no metadata is in place now; run the restore again, or rename {} back", .to.display(), .replaced.display())]
    Between {
        /// What was to become the metadata.
        to: PathBuf,
        /// Where the old ones are.
        replaced: PathBuf,
        /// How it failed.
        source: io::Error,
    },
}

/// Metadata from a backup, beside those that a data directory has; not in use yet.
///
/// The folder is laid out as a data directory, so [`Service::open`](crate::Service::open) and
/// [`Offline::open`](crate::Offline::open) take its [`path`](Restored::path).
pub struct Restored {
    data: PathBuf,
    path: PathBuf,
    /// The backup and the time of the restore, if the backup is to be protected afterwards.
    to_protect: Option<(Head, Nanos)>,
    lost_partitions: Vec<u8>,
    /// Whether the cluster had several sets of servers.
    has_sets: bool,
}

/// Changes the rows of a backup before they are used.
pub type Amend<'a> = &'a mut dyn FnMut(&mut dyn RowsMut) -> Result<(), RowsError>;

/// A replica whose rows are written directly, because it belongs to no Raft group yet.
struct NewReplica {
    rows: LsmRows,
    disk: Arc<FileDisk>,
    shape: LogGeometry,
    id: u64,
}

impl NewReplica {
    /// It gets a number of its own: a group that knew what was here must not take it for that.
    fn create(data: &Path, options: &Options) -> Result<NewReplica, RestoreError> {
        Folder::create(data, options, true)?;
        let folder = Folder::of(data);
        let (disk, shape, id) = folder.open_log(options.backend)?;
        let rows = LsmRows::open(&folder.rows(), shape.uuid)?;
        folder.guard_level(&disk, &rows)?;
        Ok(NewReplica { rows, disk, shape, id })
    }

    /// Writes a last batch, and makes it the only voter of a log that continues after `position`. Durable on return.
    fn finish(self, last: Batch, position: crate::Position) -> Result<(), RestoreError> {
        let NewReplica { rows, disk, shape, id } = self;
        rows.commit(last, meta_raft::seeded(position, id))?;
        rows.sync()?;
        Executor::new(0).run(async {
            let (mut log, _) = JournalLog::open(disk, shape).await?;
            meta_raft::seed_log(&mut log, GROUP, position, id).await
        })?;
        Ok(())
    }
}

impl Rows for NewReplica {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.rows.view().get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.rows.view().scan(from, to, backward, each)
    }
}

impl RowsMut for NewReplica {
    fn write(&mut self, batch: Batch) -> Result<(), RowsError> {
        self.rows.commit(batch, Applied::default())?;
        if self.rows.unsynced_bytes() >= UNSYNCED {
            self.rows.sync().map_err(|error| RowsError(error.to_string()))?;
        }
        Ok(())
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoreError + use<> {
    let path = path.to_path_buf();
    |source| RestoreError::Io { path, source }
}

impl Restored {
    /// Makes new metadata from all rows of a backup, with a log that goes on behind its last entry. What an earlier
    /// restore left unfinished goes. `progress` is called with how many bytes of the backup have been read.
    pub fn build<R: Read>(
        data: &Path,
        options: &Options,
        backup: Reader<R>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Restored, RestoreError> {
        Restored::build_at(data, options, backup, None, &mut |_| Ok(()), progress)
    }

    /// Like [`Restored::build`], for a cluster, whose disks cannot tell which IDs are in use: see
    /// [`namespace::skip_used_numbers`]. [`namespace::Command::Restored`] must be applied before [`Restored::install`].
    pub fn build_for_cluster<R: Read>(
        data: &Path,
        options: &Options,
        backup: Reader<R>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Restored, RestoreError> {
        Restored::build_at(data, options, backup, Some(options.clock.now()), &mut |_| Ok(()), progress)
    }

    /// Like [`Restored::build_for_cluster`], and lets `amend` change the rows of the backup first.
    pub fn build_amended<R: Read>(
        data: &Path,
        options: &Options,
        backup: Reader<R>,
        amend: Amend<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Restored, RestoreError> {
        let built = Restored::build_at(data, options, backup, Some(options.clock.now()), amend, progress)?;
        // No backup file has the amended rows.
        Ok(Restored { to_protect: None, ..built })
    }

    fn build_at<R: Read>(
        data: &Path,
        options: &Options,
        mut backup: Reader<R>,
        skip_to: Option<Nanos>,
        amend: Amend<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Restored, RestoreError> {
        let path = data.join(UNFINISHED);
        match fs::remove_dir_all(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => return Err(failed(&path)(source)),
            _ => daemon::private::create_dir(&path).map_err(failed(&path))?,
        }
        let mut rows = NewReplica::create(&path, options)?;
        let last = backup.head().position;
        let position = crate::Position { term: last.term, index: last.index };
        while let Some(chunk) = backup.chunk()? {
            if let Some((key, _)) = chunk.iter().find(|(key, _)| key.first() != Some(&NAMESPACE_TABLE)) {
                return Err(RestoreError::Table { table: key.first().copied().unwrap_or(0) });
            }
            let batch: Batch = chunk.into_iter().map(|(key, value)| (key, Write::Put(value))).collect();
            rows.write(batch)?;
            progress(backup.totals().bytes);
        }
        amend(&mut rows)?;
        namespace::merge_partitions(&mut rows)?;
        let lost_partitions = (1..namespace::partitions(&rows)?.count).collect();
        rows.write(namespace::forget_partitions())?;
        // Only now: the changes of a recovery point apply to rows that have their holds.
        namespace::forget_backups(&mut rows)?;
        let has_sets = Table::read(&rows)?.is_some();
        let skipped = match skip_to {
            Some(now) => namespace::skip_used_numbers(&rows.rows.view(), now)?.ok_or(RestoreError::Clock)?,
            None => Batch::new(),
        };
        rows.finish(skipped, position)?;
        let to_protect = Some((*backup.head(), options.clock.now()))
            .filter(|(head, _)| Feature::BackupHolds.is_in(head.level));
        Ok(Restored { data: data.to_path_buf(), path, to_protect, lost_partitions, has_sets })
    }

    /// The partitions whose volumes are missing. Below feature level 2, a recovery point has only partition 0.
    pub fn lost_partitions(&self) -> &[u8] {
        &self.lost_partitions
    }

    /// Where they are until [`Restored::install`].
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Puts them in the place of the metadata that the data directory has, which are kept: answers where, if there
    /// were any. Durable on return. Neither may be open.
    ///
    /// A crash on the way leaves the old ones, the new ones, or none, and then [`Service::was_cut_off`] says so and
    /// the next restore does it all again.
    ///
    /// [`Service::was_cut_off`]: crate::Service::was_cut_off
    pub fn install(self) -> Result<Option<PathBuf>, RestoreError> {
        let (new, now) = (Folder::of(&self.path).path, Folder::of(&self.data).path);
        sync_all(&self.path).map_err(failed(&new))?;
        // These backups are of the metadata that is replaced.
        deferred::clear(&self.data).map_err(|error| failed(&self.data)(io::Error::other(error)))?;
        let sync = || File::open(&self.data).and_then(|data| data.sync_all());
        let mut replaced = None;
        if now.exists() {
            let aside = |n: u32| self.data.join(format!("meta.replaced-{n}"));
            let mut n = 1;
            while aside(n).exists() {
                n += 1;
            }
            let aside = aside(n);
            fs::rename(&now, &aside).map_err(failed(&now))?;
            replaced = Some(aside);
        }
        let installed = sync().and_then(|()| fs::rename(&new, &now)).and_then(|()| sync());
        if let Err(source) = installed {
            return Err(match replaced {
                Some(replaced) if !now.exists() => RestoreError::Between { to: now, replaced, source },
                _ => failed(&now)(source),
            });
        }
        if let Some((head, now)) = &self.to_protect
            && let Err(error) = deferred::add(&self.data, head, "(restored)", *now, PROTECTED_DAYS)
        {
            tracing::warn!(
                error = format!("{error:#}"),
                "the restored backup is not protected; take a new one"
            );
        }
        // It is empty. If it stays the next restore removes it.
        let _ = fs::remove_dir_all(&self.path);
        Ok(replaced)
    }
}

/// Whether a restore into a data directory ended between the old metadata and the new ones.
pub(crate) fn was_cut_off(data: &Path) -> bool {
    !Folder::of(data).path.exists() && Folder::of(&data.join(UNFINISHED)).path.exists()
}
