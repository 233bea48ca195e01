//! The folder `meta/`: how it is made, so that a power cut leaves all of it or nothing, and how it is found again.

mod level;

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use checksum::crc32c;
use clock::{Clock, SystemClock};
use device::{
    Backend, BlockDev, Durability, FileDisk, IoBuf, IoClass, OpenOptions, create_disk_file, open_disk,
};
use journal::{Log, LogGeometry};
use meta_raft::{
    CheckpointPolicy, Executor, JournalLog, LogError, LsmRows, ONLY, OnFailure, RowsOpenError, Stopped,
    rows_folder,
};
use namespace::FEATURE_LEVEL;
use types::{BLOCK, ByteOffset, ByteSize};

use crate::service::GROUP;
use crate::space::{Filesystem, FreeSpace};

/// The service's folder below the data directory. It gets this name when all in it is durable.
const FOLDER: &str = "meta";

/// What the folder is called until then.
const UNFINISHED: &str = "meta.new";

const MAGIC: &[u8; 8] = b"HFRLOG01";

/// The version of a log whose replica never had others, and has no number of its own.
const ALONE: u32 = 1;

/// The version with the replica's number.
const NUMBERED: u32 = 2;

/// The newest version that this program reads: with a feature level above 0. Release 0.1 refuses it.
const VERSION: u32 = 3;

/// Bytes before the log in its file: one copy of the header. Another is in the last block.
const LOG_AT: u64 = BLOCK;

/// How a service is run. The sizes of the log count only when it is created.
#[derive(Clone)]
pub struct Options {
    /// Where the time of commands comes from.
    pub clock: Arc<dyn Clock>,
    /// When rows become durable.
    pub checkpoint_policy: CheckpointPolicy,
    /// Bytes of the log.
    pub log_bytes: u64,
    /// Bytes of a segment of the log: a power of two.
    pub segment_bytes: u32,
    /// How the log's file is driven.
    pub backend: Backend,
    /// Bytes that are kept for the last sync before the filesystem is full.
    pub reserve_bytes: u64,
    /// With less free than this the service is read-only.
    pub read_only_below: u64,
    /// Measures free space.
    pub free: Arc<dyn FreeSpace>,
    /// Deleted files and spent sessions are reclaimed in the background.
    pub reclaim: bool,
    /// The service has been open before, so that it must hold something: that nothing is left of it is damage.
    pub used: bool,
    /// For tests: the other partitions are read over the network, as if they were on other servers.
    pub reads_remotely: bool,
    /// Called when the log cannot be written, before any waiting call gets an error.
    pub on_failure: OnFailure,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            clock: Arc::new(SystemClock::new()),
            checkpoint_policy: CheckpointPolicy::default(),
            log_bytes: 128 << 20,
            segment_bytes: 4 << 20,
            backend: Backend::Auto,
            reserve_bytes: 64 << 20,
            read_only_below: 64 << 20,
            free: Arc::new(Filesystem),
            reclaim: true,
            used: false,
            reads_remotely: false,
            on_failure: Arc::new(|_| ()),
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("beat", &self.checkpoint_policy)
            .field("log_bytes", &self.log_bytes)
            .finish_non_exhaustive()
    }
}

/// Why a service was not created. What was made of it goes at the next try.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// There is one already.
    #[error("{} already exists", .path.display())]
    Exists {
        /// Its folder.
        path: PathBuf,
    },
    /// The filesystem failed.
    #[error("{}: {source}", .path.display())]
    Io {
        /// Which file or folder.
        path: PathBuf,
        /// How.
        source: io::Error,
    },
    /// A file of a fixed size was not made.
    #[error(transparent)]
    File(#[from] device::CreateError),
    /// The log's file cannot be used as a disk.
    #[error(transparent)]
    Disk(#[from] device::OpenError),
    /// The log's file cannot be written.
    #[error("{}: {source}", .path.display())]
    Write {
        /// Which file.
        path: PathBuf,
        /// How.
        source: device::IoError,
    },
    /// The log cannot be formatted.
    #[error(transparent)]
    Log(#[from] journal::OpenError),
    /// The log cannot be written.
    #[error(transparent)]
    Begin(#[from] LogError),
    /// The rows cannot be made.
    #[error(transparent)]
    Rows(#[from] RowsOpenError),
    /// The system gives no random numbers.
    #[error("cannot generate a random ID: {0}")]
    Random(getrandom::Error),
}

/// Why a service was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// There is none in this data directory.
    #[error("{} does not exist", .path.display())]
    Missing {
        /// Its folder.
        path: PathBuf,
    },
    /// The log's file is not one of ours, or both copies of its header are damaged.
    #[error("{} is not a metadata log, or its header is damaged", .path.display())]
    Header {
        /// The file.
        path: PathBuf,
    },
    /// A later release wrote it.
    #[error("{} has format version {version}, but this release supports only up to {VERSION}; upgrade Holdfast", .path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: u32,
    },
    /// A later release has raised the feature level.
    #[error("{} is at feature level {level}, but this release supports only up to {FEATURE_LEVEL}; upgrade Holdfast", .path.display())]
    Level {
        /// The folder.
        path: PathBuf,
        /// Its level.
        level: u32,
    },
    /// The feature level of the rows cannot be read or recorded, or is not supported.
    #[error(transparent)]
    Guard(namespace::RowsError),
    /// The log's file cannot be used as a disk.
    #[error(transparent)]
    Disk(#[from] device::OpenError),
    /// The log's file cannot be read.
    #[error("{}: {source}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// How.
        source: device::IoError,
    },
    /// The rows cannot be opened.
    #[error(transparent)]
    Rows(#[from] RowsOpenError),
    /// The log cannot be opened.
    #[error("{}: {source}", .path.display())]
    Log {
        /// The file.
        path: PathBuf,
        /// How.
        source: LogError,
    },
    /// It has been open before, and nothing is left of it.
    #[error("{} has lost all its entries; restore {} from a backup or, if other replicas survive, start with an empty directory", .path.join("raft.log").display(), .path.display())]
    Empty {
        /// Its folder.
        path: PathBuf,
    },
    /// Rows and log do not fit each other, or the log cannot be replayed.
    #[error("{}: {source}", .path.display())]
    Partition {
        /// The folder.
        path: PathBuf,
        /// How.
        source: meta_raft::OpenError,
    },
    /// The thread ended before it was ready.
    #[error("the metadata service stopped during startup: {0}")]
    Stopped(Stopped),
    /// The system gives no thread.
    #[error("cannot start the metadata service thread: {0}")]
    Thread(io::Error),
}

/// The parts of a service's folder.
#[derive(Clone, Debug)]
pub(crate) struct Folder {
    pub(crate) path: PathBuf,
}

impl Folder {
    /// The folder of the service in a data directory.
    pub(crate) fn of(data: &Path) -> Folder {
        Folder { path: data.join(FOLDER) }
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.path.join("raft.log")
    }

    /// Where the first rows lie. A snapshot of another replica lies beside them.
    pub(crate) fn rows(&self) -> PathBuf {
        self.path.join("rows")
    }

    /// Where the rows lie now.
    pub(crate) fn rows_now(&self) -> Result<PathBuf, RowsOpenError> {
        rows_folder(&self.rows())
    }

    pub(crate) fn reserve(&self) -> PathBuf {
        self.path.join("reserve")
    }

    /// The file that keeps a superseded replica from starting. It contains the address of the newer replica.
    pub(crate) fn superseded(&self) -> PathBuf {
        self.path.join("superseded")
    }

    /// Makes the folder of a new service, durably. A crash leaves nothing or all of it. `has_others`: it gets a number that no
    /// other replica ever had.
    pub(crate) fn create(data: &Path, options: &Options, has_others: bool) -> Result<(), CreateError> {
        let finished = Folder::of(data);
        if finished.path.exists() {
            return Err(CreateError::Exists { path: finished.path });
        }
        let folder = Folder { path: data.join(UNFINISHED) };
        let io = |path: &Path| {
            let path = path.to_path_buf();
            move |source| CreateError::Io { path, source }
        };
        match fs::remove_dir_all(&folder.path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return Err(CreateError::Io { path: folder.path, source });
            }
            _ => daemon::private::create_dir(&folder.path).map_err(io(&folder.path))?,
        }
        let mut uuid = [0; 16];
        getrandom::fill(&mut uuid).map_err(CreateError::Random)?;
        let id = if has_others { draw_id()? } else { ONLY };
        let header =
            Header { uuid, segment_bytes: options.segment_bytes, log_bytes: options.log_bytes, id, level: 0 };
        header.format(&folder.log(), options.backend)?;
        LsmRows::create(&folder.rows(), uuid)?;
        if has_others {
            header.begin(&folder.log(), options.backend)?;
        }
        create_disk_file(&folder.reserve(), options.reserve_bytes.max(BLOCK))?;
        sync_all(&folder.path).map_err(io(&folder.path))?;
        fs::rename(&folder.path, &finished.path).map_err(io(&finished.path))?;
        File::open(data).and_then(|data| data.sync_all()).map_err(io(data))
    }

    /// Claims the log's file and finds the log in it, and the replica's number.
    pub(crate) fn open_log(&self, backend: Backend) -> Result<(Arc<FileDisk>, LogGeometry, u64), OpenError> {
        if !self.path.exists() {
            return Err(OpenError::Missing { path: self.path.clone() });
        }
        let path = self.log();
        let options = OpenOptions { backend, min_bytes: 2 * BLOCK, ..OpenOptions::default() };
        let disk = Arc::new(open_disk(&path, options)?);
        let header = Header::read(&disk, &path)?;
        if header.level > FEATURE_LEVEL {
            return Err(OpenError::Level { path: self.path.clone(), level: header.level });
        }
        Ok((disk, header.shape(), header.id))
    }

    /// Repairs damaged copies of the log's header, for a process that will write the log.
    pub(crate) fn mend_log(&self, disk: &FileDisk) -> Result<(), OpenError> {
        let path = self.log();
        if Header::read(disk, &path)?.mend(disk).map_err(|source| unread(&path, source))? {
            tracing::warn!(path = %path.display(), "repaired a damaged copy of the log header");
        }
        Ok(())
    }
}

/// A number that no other replica has: those that it could meet are a handful.
pub(crate) fn draw_id() -> Result<u64, CreateError> {
    let mut id = [0; 8];
    getrandom::fill(&mut id).map_err(CreateError::Random)?;
    // 0 is no replica, and 1 each that never had others.
    Ok(u64::from_le_bytes(id).max(ONLY + 1))
}

/// Makes everything below a folder durable, names and contents.
pub(crate) fn sync_all(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_all(&entry.path())?;
        } else {
            File::open(entry.path())?.sync_all()?;
        }
    }
    File::open(path)?.sync_all()
}

/// The header of the log's file (docs/FORMATS/raft-log.md).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    uuid: [u8; 16],
    segment_bytes: u32,
    log_bytes: u64,
    /// The replica's number.
    pub(crate) id: u64,
    /// The feature level that a program must support to open the folder. The rows are never at a higher one.
    level: u32,
}

impl Header {
    fn shape(&self) -> LogGeometry {
        let at = ByteOffset(LOG_AT);
        LogGeometry { at, bytes: self.log_bytes, uuid: self.uuid, segment_bytes: self.segment_bytes }
    }

    fn encode(&self) -> [u8; BLOCK as usize] {
        let mut block = [0; BLOCK as usize];
        block[..8].copy_from_slice(MAGIC);
        let version = match (self.level, self.id) {
            (0, ONLY) => ALONE,
            (0, _) => NUMBERED,
            _ => VERSION,
        };
        block[8..12].copy_from_slice(&version.to_le_bytes());
        block[16..32].copy_from_slice(&self.uuid);
        block[32..36].copy_from_slice(&self.segment_bytes.to_le_bytes());
        block[40..48].copy_from_slice(&self.log_bytes.to_le_bytes());
        if version != ALONE {
            block[48..56].copy_from_slice(&self.id.to_le_bytes());
        }
        block[56..60].copy_from_slice(&self.level.to_le_bytes());
        let crc = crc32c(&block);
        block[12..16].copy_from_slice(&crc.to_le_bytes());
        block
    }

    /// `None`: damaged or not ours. `Some(Err(version))`: from a later release.
    fn decode(block: &[u8]) -> Option<Result<Header, u32>> {
        let mut unsealed = block.to_vec();
        unsealed.get_mut(12..16)?.fill(0);
        let word = |at: usize| Some(u32::from_le_bytes(block.get(at..at + 4)?.try_into().ok()?));
        if block.len() != BLOCK as usize || !block.starts_with(MAGIC) || word(12)? != crc32c(&unsealed) {
            return None;
        }
        let version = word(8)?;
        let rest = match version {
            ALONE => 48,
            NUMBERED => 56,
            VERSION => 60,
            _ => return Some(Err(version)),
        };
        let number = |at: usize| Some(u64::from_le_bytes(block.get(at..at + 8)?.try_into().ok()?));
        let reserved = block[36..40].iter().chain(&block[rest..]).all(|byte| *byte == 0);
        let header = Header {
            uuid: block[16..32].try_into().ok()?,
            segment_bytes: word(32)?,
            log_bytes: number(40)?,
            id: if version == ALONE { ONLY } else { number(48)? },
            level: word(56)?,
        };
        reserved.then_some(Ok(header))
    }

    /// Makes the log's file with an empty log.
    fn format(&self, path: &Path, backend: Backend) -> Result<(), CreateError> {
        create_disk_file(path, LOG_AT + self.log_bytes + BLOCK)?;
        let disk = open_disk(path, OpenOptions { backend, ..OpenOptions::default() })?;
        let write = |source| CreateError::Write { path: path.to_path_buf(), source };
        Executor::new(0).run(async {
            Log::format(&disk, &self.shape()).await?;
            for at in [0, disk.geometry().bytes - BLOCK] {
                let mut block = IoBuf::zeroed(BLOCK as usize);
                block.copy_from_slice(&self.encode());
                let at = ByteOffset(at);
                disk.write(at, vec![block], Durability::Buffered, IoClass::Log).await.map_err(write)?;
            }
            disk.flush().await.map_err(write)
        })
    }

    /// Writes a first record into an empty log: one that lost all is then never taken for a new one.
    fn begin(&self, path: &Path, backend: Backend) -> Result<(), CreateError> {
        let disk = Arc::new(open_disk(path, OpenOptions { backend, ..OpenOptions::default() })?);
        Executor::new(0).run(async {
            let (mut log, _) = JournalLog::open(disk, self.shape()).await?;
            meta_raft::begin_log(&mut log, GROUP, self.id).await
        })?;
        Ok(())
    }

    /// Reads one of the two copies.
    pub(crate) fn read(disk: &FileDisk, path: &Path) -> Result<Header, OpenError> {
        let mut newer = None;
        for at in Header::places(disk) {
            match Header::decode(&Header::read_at(disk, at).map_err(|source| unread(path, source))?) {
                Some(Ok(header)) => return Ok(header),
                Some(Err(version)) => newer = Some(version),
                None => {}
            }
        }
        let path = path.to_path_buf();
        Err(newer
            .map_or(OpenError::Header { path: path.clone() }, |version| OpenError::Newer { path, version }))
    }

    /// Writes the copies anew that are damaged, durably: a header relies on the other copy.
    fn mend(&self, disk: &FileDisk) -> Result<bool, device::IoError> {
        let mut mended = false;
        for at in Header::places(disk) {
            if Header::decode(&Header::read_at(disk, at)?) != Some(Ok(*self)) {
                self.write_at(disk, at)?;
                mended = true;
            }
        }
        Ok(mended)
    }

    /// The same for a replica with another number.
    pub(crate) fn numbered(self, id: u64) -> Header {
        Header { id, ..self }
    }

    /// Writes both copies, one after the other. Durable on return; a crash between leaves two that differ, of which the first
    /// counts.
    pub(crate) fn write(&self, disk: &FileDisk) -> Result<(), device::IoError> {
        Header::places(disk).into_iter().try_for_each(|at| self.write_at(disk, at))
    }

    fn write_at(&self, disk: &FileDisk, at: ByteOffset) -> Result<(), device::IoError> {
        let block = IoBuf::from_bytes(&self.encode());
        Executor::new(0).run(async {
            disk.write(at, vec![block], Durability::Buffered, IoClass::Log).await?;
            disk.flush().await
        })
    }

    fn places(disk: &FileDisk) -> [ByteOffset; 2] {
        [ByteOffset(0), ByteOffset(disk.geometry().bytes - BLOCK)]
    }

    fn read_at(disk: &FileDisk, at: ByteOffset) -> Result<IoBuf, device::IoError> {
        let block = IoBuf::zeroed(BLOCK as usize);
        Executor::new(0).run(async { disk.read(at, block, IoClass::Log).await })
    }
}

fn unread(path: &Path, source: device::IoError) -> OpenError {
    OpenError::Read { path: path.to_path_buf(), source }
}

/// How much a new service takes of its filesystem before the first file is made.
impl Options {
    /// Bytes that [`Service::create`](crate::Service::create) reserves.
    pub fn created_bytes(&self) -> ByteSize {
        ByteSize(self.log_bytes + self.reserve_bytes + 2 * BLOCK)
    }
}

#[cfg(test)]
mod tests;
