//! Finds the best copy of each partition other than 0 in the directories of stopped servers.

use std::fmt;
use std::path::{Path, PathBuf};

use namespace::{Partitions, Query, RowsError};
use types::Nanos;

use super::{OfflineError, Replayed};
use crate::partitions::{Stored, Table, local};
use crate::service::Service;

/// A stopped replica of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionCopy {
    /// The partition.
    pub partition: u8,
    /// The data directory that has it.
    pub data: PathBuf,
    /// The time of its last log entry.
    pub changed: Nanos,
}

/// A partition that is in use, and of which no directory has a usable copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingPartition {
    /// The partition.
    pub partition: u8,
    /// The addresses of its servers. Empty if it lives beside partition 0.
    pub servers: Vec<String>,
    /// Why each copy that exists is of no use.
    pub rejected: Vec<String>,
}

impl fmt::Display for MissingPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {}", self.partition)?;
        let home = (!self.servers.is_empty()).then(|| format!("it lives on {}", self.servers.join(", ")));
        let notes: Vec<&str> = home.iter().chain(&self.rejected).map(String::as_str).collect();
        if notes.is_empty() { Ok(()) } else { write!(f, " ({})", notes.join("; ")) }
    }
}

/// The missing partitions as text.
pub(crate) fn listed(missing: &[MissingPartition]) -> String {
    missing.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// What partition 0 knows of the others.
struct Search<'a> {
    data: &'a Path,
    main: &'a Replayed,
    table: Option<Table>,
}

/// Calls `take` with the copy of each partition that has the longest log, in the order of their numbers. `main` is partition 0
/// in `data`, and `others` are further data directories. A partition that is not in use yet is skipped if it has no copy.
pub(crate) fn find(
    data: &Path,
    main: &Replayed,
    others: &[PathBuf],
    take: &mut dyn FnMut(PartitionCopy, Replayed),
) -> Result<Partitions, OfflineError> {
    let generation = namespace::generation(main)?.0;
    for other in others {
        if generation_of(other)?.is_some_and(|theirs| theirs != generation) {
            return Err(OfflineError::OtherHistory { other: other.clone(), data: data.to_owned() });
        }
    }
    let (division, mut missing) = (namespace::partitions(main)?, Vec::new());
    let search = Search { data, main, table: Table::read(main)? };
    for partition in 1..division.wanted {
        let (mut best, mut rejected) = (None::<(PartitionCopy, Replayed)>, Vec::new());
        for dir in [data].into_iter().chain(others.iter().map(PathBuf::as_path)) {
            let path = local::directory(dir, partition);
            match Service::exists(&path).then(|| search.open(dir, partition)) {
                Some(Ok(found)) if best.as_ref().is_none_or(|best| end(&best.1) < end(&found.1)) => {
                    best = Some(found)
                }
                Some(Err(error)) => rejected.push(format!("{}: {error}", path.display())),
                Some(Ok(_)) | None => {}
            }
        }
        match best {
            Some((copy, rows)) => take(copy, rows),
            None if partition >= division.count => {}
            None => {
                let servers =
                    search.table.as_ref().map(|table| table.addresses(table.home(partition).set).to_vec());
                missing.push(MissingPartition { partition, servers: servers.unwrap_or_default(), rejected });
            }
        }
    }
    if missing.is_empty() { Ok(division) } else { Err(OfflineError::Missing(missing)) }
}

/// The generation of a data directory, unless its partition 0 is blank or damaged.
fn generation_of(data: &Path) -> Result<Option<u32>, OfflineError> {
    if Stored::path(data).exists() {
        return Ok(Some(Stored::read(data).map_err(|error| RowsError(format!("{error:#}")))?.generation));
    }
    let main = Replayed::open(data).ok().filter(|main| main.report.last.is_some());
    Ok(main.and_then(|main| namespace::generation(&main).ok()).map(|generation| generation.0))
}

/// Raft's order of logs: the greater one has all that was committed in the other.
fn end(rows: &Replayed) -> Option<(u64, u64)> {
    rows.report.last.map(|last| (last.term, last.index))
}

fn time(rows: &Replayed) -> Result<Nanos, RowsError> {
    namespace::query(rows, &Query::Time)?.into_time().map_err(RowsError::of_answer)
}

impl Search<'_> {
    fn open(&self, dir: &Path, partition: u8) -> Result<(PartitionCopy, Replayed), OfflineError> {
        let rows = Replayed::open(&local::directory(dir, partition))?;
        if namespace::partitions(&rows)?.own != partition {
            return Err(RowsError("it is empty, or belongs to another partition".into()).into());
        }
        let changed = time(&rows)?;
        // If the copy is newer than partition 0, it is the table that is out of date.
        if !self.is_at_home(dir, partition, &rows) && changed < time(self.main)? {
            return Err(RowsError("it is left from before the partition moved".into()).into());
        }
        Ok((PartitionCopy { partition, data: dir.to_owned(), changed }, rows))
    }

    /// Whether the table has the partition on the set of this replica, or on its way there.
    fn is_at_home(&self, dir: &Path, partition: u8, rows: &Replayed) -> bool {
        let Some(table) = &self.table else { return true };
        let address = rows.members.nodes.get(&rows.id);
        let is_first = dir == self.data || self.main.members.nodes.values().any(|one| Some(one) == address);
        let set = address.and_then(|address| table.set_of(address)).or(is_first.then_some(0));
        set.is_some_and(|set| table.home(partition).involves(set))
    }
}
