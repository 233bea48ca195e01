//! Recovery from the loss of a quorum: one replica goes on alone.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clock::{Clock, SystemClock};
use device::Backend;
use meta_raft::{Executor, JournalLog, LogError, LsmRows, Position, RowStore};
use namespace::{Command, Entry, Envelope};
use types::{Epoch, Nanos};

use crate::folder::{CreateError, Folder, Header, OpenError, draw_id};
use crate::service::GROUP;

/// So long what only the others knew stays on the disks: one of them may be found again, with a longer log.
const KEEP: Duration = Duration::from_secs(24 * 3600);

/// Why a replica is not the only one now. It can be tried again.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// It cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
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
}

/// Makes the stopped replica in a data directory the only one of its group, with all that its log has; answers the
/// last entry. Durable on return. What others had committed without it is lost.
///
/// It gets another number: should one of the others come back all the same, it finds none that it knows. The numbers that
/// it gives out go on above those that the others can have given out without it: disks know these, and refuse them from
/// new mounts. Mounts that were open have seen what is lost, so their sessions end.
///
/// # Errors
/// As opening the service; also if it is running.
pub fn recover(data: &Path) -> Result<Position, RecoverError> {
    let folder = Folder::of(data);
    let (disk, shape, _) = folder.open_log(Backend::Threads)?;
    let installed = LsmRows::open(&folder.rows(), shape.uuid).map_err(OpenError::from)?.installed();
    let (path, id) = (folder.log(), draw_id()?);
    let failed = |source| RecoverError::Log { path: path.clone(), source };
    let last = Executor::new(0).run(async {
        let (mut log, records) = JournalLog::open(disk.clone(), shape).await.map_err(failed)?;
        let made = meta_raft::make_only(&mut log, GROUP, records, installed, id, pass_over());
        made.await.map_err(failed)
    })?;
    let last = last.ok_or_else(|| RecoverError::Blank { path: folder.path.clone() })?;
    // Last: until then it is one that its group does not know, and does not serve.
    let header = Header::read(&disk, &path)?.numbered(id);
    header.write(&disk).map_err(|source| RecoverError::Header { path, source })?;
    Ok(last)
}

/// A log entry that passes over numbers, as after a restore from a backup. No disk can be asked here, so the margin of
/// that command has to be enough.
fn pass_over() -> Vec<u8> {
    let time = SystemClock::new().now();
    let keep_until = Nanos(time.0.saturating_add(KEEP.as_nanos() as i64));
    let command = Command::Restored { epoch: Epoch(0), sessions: Vec::new(), keep_until };
    namespace::encode_entry(&Entry { time, commands: vec![Envelope { slot: None, command }] })
}
