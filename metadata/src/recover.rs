//! Recovery from the loss of a quorum: one replica goes on alone.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use clock::{Clock, SystemClock};
use device::Backend;
use meta_raft::{Executor, JournalLog, LogError, LsmRows, Position, RowStore};
use namespace::{Command, Entry, Envelope, RowsError};
use types::{Epoch, Nanos};

use crate::folder::{CreateError, Folder, Header, OpenError, draw_id};
use crate::offline::{OfflineError, Replayed};
use crate::partitions::local;
use crate::service::{GROUP, Service};

/// Why a replica is not the only one now. It can be tried again.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// It cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// It lacks the rows of a partition, or they cannot be read.
    #[error(
        "partition {partition} is missing or damaged here; replace meta/partitions/{partition} with a copy from a \
         stopped replica that has it, and run the command again"
    )]
    Partition {
        /// Which.
        partition: u8,
        /// Why.
        source: OfflineError,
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

/// Makes the stopped replica in a data directory the only one of its group in every partition, with all that its logs have; answers
/// the last entry of partition 0. Durable on return. What others had committed without it is lost.
///
/// It gets another number: should one of the others come back all the same, it finds none that it knows. The numbers that
/// it gives out go on above those that the others can have given out without it: disks know these, and refuse them from
/// new mounts. Mounts that were open have seen what is lost, so their sessions end.
///
/// This also abandons a restore: the epochs and the generation continue above those of the restored replicas, and a
/// superseded replica may start again.
///
/// # Errors
/// As opening the service; also if it is running.
pub fn recover(data: &Path) -> Result<Position, RecoverError> {
    // Nothing is changed unless this directory has the rows of every partition that is in use.
    let partitions = namespace::partitions(&Replayed::open(data)?).map_err(OfflineError::from)?;
    for partition in 1..partitions.count {
        check_rows(data, partition).map_err(|source| RecoverError::Partition { partition, source })?;
    }
    for path in (1..partitions.wanted).map(|partition| local::directory(data, partition)) {
        match Service::exists(&path).then(|| recover_partition(&path)) {
            None | Some(Ok(_) | Err(RecoverError::Blank { .. })) => {}
            Some(Err(error)) => return Err(error),
        }
    }
    recover_partition(data)
}

fn check_rows(data: &Path, partition: u8) -> Result<(), OfflineError> {
    match namespace::partitions(&Replayed::open(&local::directory(data, partition))?)?.own == partition {
        true => Ok(()),
        false => Err(RowsError("its directory is empty, or belongs to another partition".into()).into()),
    }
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
