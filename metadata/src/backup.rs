//! Backups: all rows of one moment in one file.

pub(crate) mod headroom;
mod merge;
#[cfg(test)]
mod tests;
mod write;

use std::io;

use metadata_backup::{columns, format};
use namespace::{NAMESPACE_TABLE, Rows, RowsError};
use types::{Feature, Nanos};

pub use headroom::Headroom;
pub(crate) use metadata_backup::taken_at;
pub use metadata_backup::{Head, ReadError, Reader, Row, Totals};
pub use write::BackupError;

use crate::Position;
use crate::offline::Offline;
use crate::partitions::source::Frozen;
use format::Encoding;
use write::Writer;

/// Called with each row, until it returns `false`.
type Each<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// Visits all rows of the namespace in key order.
type Visit = Box<dyn FnOnce(Each<'_>) -> Result<(), RowsError> + Send>;

/// The rows of one moment, to be written into a backup.
pub struct Backup {
    head: Head,
    encoding: Encoding,
    visit: Visit,
}

impl Backup {
    fn new(head: Head, visit: Visit) -> Backup {
        Backup { head, encoding: Encoding::Plain, visit }
    }

    /// Of rows that are frozen.
    pub(crate) fn of_frozen(head: Head, rows: meta_raft::FrozenRows) -> Backup {
        let visit = |each: Each<'_>| {
            for row in rows {
                let (key, value) = row?;
                if !each(&key, &value) {
                    break;
                }
            }
            Ok(())
        };
        Backup::new(head, Box::new(visit))
    }

    /// Of the frozen rows of all partitions, by number. It is the backup of a cluster with one partition.
    pub(crate) fn of_partitions(head: Head, partitions: Vec<Frozen>) -> Backup {
        Backup::new(head, Box::new(|each| merge::visit(partitions, each)))
    }

    /// The same for a recovery point, which keeps the partitions' cluster rows apart: see [`namespace::key_in_point`].
    pub(crate) fn of_point(head: Head, partitions: Vec<Frozen>) -> Backup {
        Backup::new(head, Box::new(|each| merge::visit_apart(partitions, each)))
    }

    /// Of a service that does not run, as its next start would find it; `None` if it never held anything.
    pub fn of_stopped(offline: Offline, cluster: [u8; 16], made: Nanos) -> Option<Backup> {
        let position = in_head(offline.report().last?);
        // If the row is unreadable, writing the backup fails on it too.
        let level = namespace::feature_level(&offline).unwrap_or(namespace::FEATURE_LEVEL);
        let visit = move |each: Each<'_>| offline.scan(&FIRST, &END, false, each);
        Some(Backup::new(Head { cluster, position, made, level }, Box::new(visit)))
    }

    /// A backup without rows.
    #[cfg(test)]
    pub(crate) fn empty(head: Head) -> Backup {
        Backup::new(head, Box::new(|_| Ok(())))
    }

    /// Has the rows compressed, unless a release that could not read them may still restore this backup.
    pub(crate) fn compressed(self) -> Backup {
        match Feature::CompressedBackups.is_in(self.head.level) {
            true => Backup { encoding: Encoding::Compressed, ..self },
            false => self,
        }
    }

    /// What it will be a backup of.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Gives the backup's bytes to `out`, at most about 1 MiB at a time. Blocks on the disk and as long as `out` does;
    /// holds one chunk in memory. The service goes on meanwhile.
    pub fn write(self, out: &mut dyn FnMut(Vec<u8>) -> io::Result<()>) -> Result<Totals, BackupError> {
        let mut writer = Writer::begin(&self.head, self.encoding, out)?;
        let mut failed = None;
        (self.visit)(&mut |key, value| {
            failed = writer.row(key, value).err();
            failed.is_none()
        })?;
        match failed {
            Some(error) => Err(error),
            None => Ok(writer.finish()?),
        }
    }
}

/// Where the rows of the namespace begin.
pub(crate) const FIRST: [u8; 1] = [NAMESPACE_TABLE];

/// The first key behind them.
pub(crate) const END: [u8; 1] = [NAMESPACE_TABLE + 1];

/// A position as the head of a backup has it.
pub(crate) fn in_head(Position { term, index }: Position) -> metadata_backup::Position {
    metadata_backup::Position { term, index }
}
