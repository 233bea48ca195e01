//! Recovery from the loss of a quorum: one replica goes on alone.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use clock::{Clock, SystemClock};
use device::Backend;
use meta_raft::{Executor, JournalLog, LogError, LsmRows, Position, RowStore};
use namespace::{Command, Entry, Envelope, Partitions};
use types::{ByteSize, Epoch, Nanos};

use crate::backup::headroom::bytes_below;
use crate::folder::{CreateError, Folder, Header, OpenError, Options, draw_id, sync_all};
use crate::offline::copies::{self, MissingPartition, PartitionCopy};
use crate::offline::{OfflineError, Replayed};
use crate::partitions::{Table, local};
use crate::service::{GROUP, Service};

/// Why a replica is not the only one now. It can be tried again.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// It cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// No directory has a usable copy of these partitions.
    #[error(
        "there is no usable copy of {}; for each, add --partitions-from with the data directory of a stopped server that has \
         it, or restore a backup if none is left",
        copies::listed(.0)
    )]
    Missing(Vec<MissingPartition>),
    /// The filesystem has no room for the partitions of the other directories.
    #[error("the filesystem of {} has {free} free, but the other partitions need {needed}; free up space, or move the directory", .path.display())]
    NoRoom {
        /// The data directory.
        path: PathBuf,
        /// The free space.
        free: ByteSize,
        /// The space that they need.
        needed: ByteSize,
    },
    /// A partition cannot be copied into the directory.
    #[error("cannot copy to {}: {source}; fix the cause and run the command again", .path.display())]
    Copy {
        /// Where to.
        path: PathBuf,
        /// How.
        source: io::Error,
    },
    /// The rows of partition 0 cannot be read.
    #[error(transparent)]
    Rows(#[from] OfflineError),
    /// There are no random numbers for it.
    #[error(transparent)]
    Random(#[from] CreateError),
    /// It never belonged to a group.
    #[error("{} is empty; use the directory of another replica", .path.display())]
    Blank {
        /// Its folder.
        path: PathBuf,
    },
    /// Its log cannot be written.
    #[error("{}: {source}", .path.display())]
    Log {
        /// The file.
        path: PathBuf,
        /// How.
        source: LogError,
    },
    /// The log's header cannot be written.
    #[error("{}: {source}", .path.display())]
    Header {
        /// The file.
        path: PathBuf,
        /// How.
        source: device::IoError,
    },
    /// It was superseded, and the time of day cannot be right.
    #[error(
        "the system clock is not set correctly, and abandoning a restore derives new epochs from it; set the clock"
    )]
    Clock,
    /// The file that marks it as superseded cannot be deleted.
    #[error("cannot delete {}: {source}; fix the cause and run the command again", .path.display())]
    Marker {
        /// The file.
        path: PathBuf,
        /// How.
        source: io::Error,
    },
}

/// A recovery for which every partition has been found. Nothing is changed until [`Recovery::run`].
pub struct Recovery {
    data: PathBuf,
    /// The number of partitions, including those that are not in use yet.
    wanted: u8,
    copies: Vec<PartitionCopy>,
    gathered: Option<u8>,
}

impl Recovery {
    /// Plans to recover the stopped replica in `data`. Each other partition comes from the directory with its longest log,
    /// which is `data` or one of `others`. Those are only read, and must be of the same cluster.
    ///
    /// # Errors
    /// As opening the service; also if it is running, if a partition is missing, or if there is no room for the copies.
    pub fn plan(data: &Path, others: &[PathBuf], options: &Options) -> Result<Recovery, RecoverError> {
        let (main, mut found) = (Replayed::open(data)?, Vec::new());
        let Partitions { count, wanted, .. } =
            match copies::find(data, &main, others, &mut |copy, _| found.push(copy)) {
                Ok(partitions) => partitions,
                Err(OfflineError::Missing(missing)) => return Err(RecoverError::Missing(missing)),
                Err(error) => return Err(error.into()),
            };
        let foreign = found.iter().filter(|copy| copy.data != data);
        let bytes: u64 = foreign.map(|copy| bytes_below(&local::directory(&copy.data, copy.partition))).sum();
        if bytes > 0 {
            let (path, needed) = (data.to_owned(), bytes + options.read_only_below);
            let free = options
                .free
                .free(data)
                .map_err(|source| RecoverError::Copy { path: path.clone(), source })?;
            if free < needed {
                return Err(RecoverError::NoRoom { path, free: ByteSize(free), needed: ByteSize(needed) });
            }
        }
        let table = Table::read(&main).map_err(OfflineError::from)?;
        let gathered = table.filter(|table| !table.sets.is_empty()).map(|_| count);
        Ok(Recovery { data: data.to_owned(), wanted, copies: found, gathered })
    }

    /// The number of partitions, if the cluster has further sets of servers. The recovery makes it forget those.
    pub fn gathered(&self) -> Option<u8> {
        self.gathered
    }

    /// Where the partitions other than 0 come from.
    pub fn copies(&self) -> &[PartitionCopy] {
        &self.copies
    }

    /// Makes the replica the only one of its group in every partition, with all that their logs have, and returns the last
    /// entry of partition 0. Durable on return. What others had committed without it is lost.
    ///
    /// It gets another number: should one of the others come back all the same, it finds none that it knows. The numbers
    /// that it gives out go on above those that the others can have given out without it: disks know these, and refuse
    /// them from new mounts. Mounts that were open have seen what is lost, so their sessions end.
    ///
    /// This also abandons a restore: the epochs and the generation continue above those of the restored replicas, and a
    /// superseded replica may start again. In the new generation, the cluster has only this server's set.
    ///
    /// # Errors
    /// If a file cannot be written. The recovery can then be planned and run again.
    pub fn run(self) -> Result<Position, RecoverError> {
        for partition in 1..self.wanted {
            let path = local::directory(&self.data, partition);
            match self.copies.iter().find(|copy| copy.partition == partition && copy.data != self.data) {
                Some(copy) => take_over(&local::directory(&copy.data, partition), &path)?,
                None if Service::exists(&path) => match recover_partition(&path) {
                    Ok(_) | Err(RecoverError::Blank { .. }) => {}
                    Err(error) => return Err(error),
                },
                None => {}
            }
        }
        // Last, so that an interrupted recovery still finds the old table and generation.
        recover_partition(&self.data)
    }
}

/// Replaces a partition's directory with a recovered copy of another server's. The copy gets its place only after it has lost
/// that server's Raft ID, so that two replicas never have the same.
fn take_over(from: &Path, to: &Path) -> Result<(), RecoverError> {
    let failed = |source| RecoverError::Copy { path: to.to_owned(), source };
    let (new, old) = (to.with_extension("new"), to.with_extension("deleted"));
    let remove = |path: &Path| if path.exists() { fs::remove_dir_all(path) } else { Ok(()) };
    remove(&new).and_then(|()| copy_all(from, &new)).and_then(|()| sync_all(&new)).map_err(failed)?;
    recover_partition(&new)?;
    let replace = || {
        remove(&old)?;
        if to.exists() {
            fs::rename(to, &old)?;
        }
        fs::rename(&new, to)?;
        to.ancestors().skip(1).take(2).try_for_each(|parent| File::open(parent)?.sync_all())?;
        remove(&old)
    };
    replace().map_err(failed)
}

fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy_all(&from, &to)? } else { fs::copy(from, to).map(drop)? }
    }
    Ok(())
}

fn recover_partition(data: &Path) -> Result<Position, RecoverError> {
    let folder = Folder::of(data);
    let (disk, shape, _) = folder.open_log(Backend::Threads)?;
    let installed = LsmRows::open(&folder.rows(), shape.uuid).map_err(OpenError::from)?.installed();
    let (now, marker) = (SystemClock::new().now(), folder.superseded());
    let epoch = match namespace::epoch_by_clock(now) {
        Some(epoch) => epoch,
        None if marker.exists() => return Err(RecoverError::Clock),
        // The margin of the command is enough after the loss of a quorum.
        None => Epoch(0),
    };
    let (path, id) = (folder.log(), draw_id()?);
    let failed = |source| RecoverError::Log { path: path.clone(), source };
    let last = Executor::new(0).run(async {
        let (mut log, records) = JournalLog::open(disk.clone(), shape).await.map_err(failed)?;
        let made = meta_raft::make_only(&mut log, GROUP, records, installed, id, pass_over(now, epoch));
        made.await.map_err(failed)
    })?;
    let last = last.ok_or_else(|| RecoverError::Blank { path: folder.path.clone() })?;
    // After the log: until then it is one that its group does not know, and does not serve.
    let header = Header::read(&disk, &path)?.numbered(id);
    header.write(&disk).map_err(|source| RecoverError::Header { path, source })?;
    if marker.exists() {
        let removed = fs::remove_file(&marker).and_then(|()| File::open(&folder.path)?.sync_all());
        removed.map_err(|source| RecoverError::Marker { path: marker, source })?;
    }
    Ok(last)
}

/// A log entry that passes over numbers, as after a restore from a backup. No disk can be asked here, so `epoch` and the
/// margins of that command have to be enough.
fn pass_over(time: Nanos, epoch: Epoch) -> Vec<u8> {
    let keep_until = Nanos(time.0.saturating_add(placement::KEPT_AFTER_RESTORE.as_nanos() as i64));
    let command = Command::Restored { epoch, sessions: Vec::new(), keep_until };
    namespace::encode_entry(&Entry { time, commands: vec![Envelope { slot: None, command }] })
}

/// Recovers a directory that has all its partitions.
#[cfg(test)]
pub(crate) fn recover(data: &Path) -> Result<Position, RecoverError> {
    Recovery::plan(data, &[], &Options::default())?.run()
}
