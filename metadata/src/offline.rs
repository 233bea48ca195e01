//! Reads a service that does not run, for `fsck` and `dump`. Nothing on its disk changes.

pub(crate) mod copies;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use device::Backend;
use meta_raft::{
    Executor, FormatError, JournalLog, LsmRows, Members, Payload, Position, Record, Recovered, RowStore,
};
use namespace::{Combined, Merged, Rows, RowsError, Write};

use self::copies::MissingPartition;
use crate::folder::{Folder, OpenError};
use crate::partitions::Stored;

/// Why a folder cannot be looked at.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// It cannot be opened, or is damaged.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The rows cannot be linked into a scratch folder, where they are read.
    #[error("{}: {source}", .path.display())]
    Scratch {
        /// Which file or folder.
        path: PathBuf,
        /// How.
        source: io::Error,
    },
    /// The rows cannot be read, or are not those of their partition.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// Partitions that are in use have no copy here.
    #[error(
        "this directory lacks {}; run the command on the running leader, or on a copy of this directory to which you have \
         added the missing meta/partitions/N from stopped servers",
        copies::listed(.0)
    )]
    Missing(Vec<MissingPartition>),
    /// The directory is that of a server without partition 0.
    #[error("{} has no partition 0, because its server is not in the first set; use the directory of a server of the first set", .path.display())]
    Further {
        /// The data directory.
        path: PathBuf,
    },
    /// A restore or a recovery lies between two directories.
    #[error("{} and {} are from before and after a restore or recovery; give only directories of one history", .other.display(), .data.display())]
    OtherHistory {
        /// The directory that was to supply partitions.
        other: PathBuf,
        /// The directory with partition 0.
        data: PathBuf,
    },
    /// An entry of the log cannot be applied.
    #[error("cannot apply log entry {index}: {source}")]
    Apply {
        /// Which.
        index: u64,
        /// Why.
        source: RowsError,
    },
}

/// One record of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRecord {
    /// Where its batch begins.
    pub lsn: u64,
    /// Its group and what it says.
    pub record: Result<(u32, Record), FormatError>,
}

/// What was found in the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogReport {
    /// Records of all kinds.
    pub records: u64,
    /// The last entry in the durable rows.
    pub synced: Option<Position>,
    /// The last entry in the log.
    pub last: Option<Position>,
    /// Entries that the rows did not hold yet, and that were applied to look at them.
    pub replayed: u64,
}

/// The rows of all partitions of a service, as its next start would have them.
pub struct Offline(Combined<Replayed>);

/// The rows of one partition: the durable ones, and over them what the log adds.
pub(crate) struct Replayed {
    base: LsmRows,
    over: BTreeMap<Vec<u8>, Write>,
    report: LogReport,
    /// The last membership in its log.
    members: Members,
    /// The replica's number.
    id: u64,
    _scratch: tempfile::TempDir,
}

impl Offline {
    /// Opens the service of a data directory to look at it. Blocks; the changes that the log adds are held in memory.
    ///
    /// # Errors
    /// As opening the service itself; also if it is running.
    pub fn open(data: &Path) -> Result<Offline, OfflineError> {
        let (main, mut others) = (Replayed::open(data)?, BTreeMap::new());
        copies::find(data, &main, &[], &mut |copy, rows| {
            others.insert(copy.partition, rows);
        })?;
        let other = |partition: u8| Ok(others.remove(&partition).expect("each partition in use was found"));
        Combined::open(main, other).map(Offline)
    }

    /// What was found in the log of partition 0.
    pub fn report(&self) -> &LogReport {
        &self.0.main().report
    }

    /// Whether it has no other replicas and no other partitions, so that no mount is served before its next start is complete.
    pub fn is_alone(&self) -> bool {
        let main = self.0.main();
        main.members.nodes.len() <= 1 && namespace::partitions(main).is_ok_and(|row| row.count == 1)
    }

    /// Every record of the log of partition 0, in order. The rows are not looked at.
    ///
    /// # Errors
    /// As opening the service's log; also if it is running.
    pub fn log(data: &Path) -> Result<impl Iterator<Item = LogRecord> + use<>, OfflineError> {
        let (.., records) = read_log(data)?;
        Ok(records
            .into_iter()
            .map(|found| LogRecord { lsn: found.lsn, record: Record::decode(found.kind, &found.body) }))
    }
}

impl Replayed {
    pub(crate) fn open(data: &Path) -> Result<Replayed, OfflineError> {
        let folder = Folder::of(data);
        let (uuid, id, records) = read_log(data)?;
        let (scratch, rows) = linked(&folder.rows_now().map_err(OpenError::from)?)?;
        let base = LsmRows::open(rows.as_path(), uuid).map_err(OpenError::from)?;
        let entries =
            meta_raft::entries(base.applied().position, base.installed(), 0, records.iter().cloned())
                .map_err(|source| OpenError::Partition { path: folder.path.clone(), source })?;
        let report = LogReport {
            records: records.len() as u64,
            synced: base.applied().position,
            last: entries.last().map(|(position, _)| *position).or(base.applied().position),
            replayed: entries.len() as u64,
        };
        let members = base.applied().members.clone();
        let mut replayed = Replayed { base, over: BTreeMap::new(), report, members, id, _scratch: scratch };
        for (position, payload) in entries {
            if let Payload::Members(members) = &payload {
                replayed.members = members.clone();
            }
            let Payload::Commands(bytes) = payload else { continue };
            let apply = |source| OfflineError::Apply { index: position.index, source };
            let entry =
                namespace::decode_entry(&bytes).map_err(|error| apply(RowsError(error.to_string())))?;
            let (batch, _) = namespace::apply(&replayed, &entry).map_err(apply)?;
            replayed.over.extend(batch);
        }
        Ok(replayed)
    }
}

/// The folder of a data directory, unless that belongs to a server without partition 0.
pub(crate) fn main_folder(data: &Path) -> Result<Folder, OfflineError> {
    match Stored::path(data).exists() {
        true => Err(OfflineError::Further { path: data.to_owned() }),
        false => Ok(Folder::of(data)),
    }
}

/// The UUID of a log, the number of its replica, and its records.
fn read_log(data: &Path) -> Result<([u8; 16], u64, Vec<Recovered>), OfflineError> {
    let folder = main_folder(data)?;
    let (disk, shape, id) = folder.open_log(Backend::Threads)?;
    let records = Executor::new(0)
        .run(JournalLog::read(disk, shape))
        .map_err(|source| OpenError::Log { path: folder.log(), source })?;
    Ok((shape.uuid, id, records))
}

/// A scratch folder that shows the rows: opening them tidies up, and that must not touch the originals. Manifests are
/// copied, tables linked.
fn linked(rows: &Path) -> Result<(tempfile::TempDir, PathBuf), OfflineError> {
    let failed = |path: &Path| {
        let path = path.to_path_buf();
        move |source| OfflineError::Scratch { path, source }
    };
    let scratch = tempfile::tempdir().map_err(failed(&std::env::temp_dir()))?;
    let rows = fs::canonicalize(rows).map_err(failed(rows))?;
    let shown = scratch.path().join("rows");
    daemon::private::create_dir(&shown).map_err(failed(&shown))?;
    for entry in fs::read_dir(&rows).map_err(failed(&rows))? {
        let path = entry.map_err(failed(&rows))?.path();
        let Some(name) = path.file_name() else { continue };
        let to = shown.join(name);
        if path.is_dir() {
            fs::create_dir(&to).map_err(failed(&to))?;
            for table in fs::read_dir(&path).map_err(failed(&path))? {
                let table = table.map_err(failed(&path))?;
                symlink(table.path(), to.join(table.file_name())).map_err(failed(&to))?;
            }
        } else {
            fs::copy(&path, &to).map_err(failed(&to))?;
        }
    }
    Ok((scratch, shown))
}

impl Rows for Offline {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.0.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.0.scan(from, to, backward, each)
    }
}

impl Rows for Replayed {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        Merged { stored: &self.base.view(), changes: &self.over }.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        Merged { stored: &self.base.view(), changes: &self.over }.scan(from, to, backward, each)
    }
}
