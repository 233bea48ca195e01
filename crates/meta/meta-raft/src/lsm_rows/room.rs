//! Compaction that fits the free space. A merge needs room for its output before it frees its input.

use lsm_tree::{AbstractTree, AnyTree, Guard, Result, SeqNo};

use super::merges::{MANIFEST_BYTES, TABLE_BYTES};

/// The manifest stores the number of runs of a level in one byte, and each flush adds a run to level 0.
const RUNS_MAX: usize = 200;

/// The room that merges in the background leave for the flushes beside them.
const FLUSHES_BYTES: u64 = 512 << 20;

/// An upper bound on the table space that a row needs in addition to its key and value.
const ROW_BYTES: u64 = 16;

/// The free space that a sync finds on its filesystem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    /// There is enough space to flush and compact. The sync waits for both.
    Plenty,
    /// There is enough space to flush. Compaction is postponed.
    Short,
    /// A measured amount. If the changes do not fit, the sync is deferred: they stay in memory and in the log.
    Measured {
        /// Free bytes.
        free: u64,
        /// Bytes that compaction must leave free.
        keep: u64,
        /// Also give back the space of deleted rows. This may read the whole store.
        shrink: bool,
    },
}

impl Room {
    /// This measurement, with the request to shrink that came with an earlier one.
    pub(super) fn with_request_of(mut self, earlier: Room) -> Room {
        if let (Room::Measured { shrink, .. }, Room::Measured { shrink: true, .. }) = (&mut self, earlier) {
            *shrink = true;
        }
        self
    }

    /// The bytes that merges may write while syncs continue. With less room they run within a sync, which measures the
    /// space before each.
    pub(super) fn background_budget(self, unsynced: u64) -> u64 {
        match self {
            Room::Measured { free, keep, shrink: false } => {
                free.saturating_sub(keep).saturating_sub(flush_bytes(unsynced) + FLUSHES_BYTES) / 2
            }
            Room::Measured { .. } | Room::Plenty | Room::Short => 0,
        }
    }
}

/// Estimates the disk space that flushing `rows` bytes of memtables needs.
pub(super) fn flush_bytes(rows: u64) -> u64 {
    rows + rows / 8 + MANIFEST_BYTES
}

/// Whether level 0 can take another run.
pub(super) fn takes_a_run(tree: &AnyTree) -> bool {
    tree.l0_run_count() < RUNS_MAX
}

/// Removes the tables that contain only deleted rows, which needs no free space.
///
/// `flushed` must show exactly the rows in the tables: a row that is deleted only in memory is needed after a crash.
pub(super) fn drop_dead_tables(tree: &AnyTree, flushed: SeqNo) -> Result<()> {
    let version = tree.current_version();
    for table in version.iter_tables() {
        let keys = &table.metadata.key_range;
        // `drop_range` removes every table within the range. A tombstone must stay, because it may hide a row elsewhere.
        let mut dropped =
            version.iter_tables().filter(|other| keys.contains_range(&other.metadata.key_range));
        if dropped.any(|other| other.tombstone_count() > 0) {
            continue;
        }
        let range = keys.min().to_vec()..=keys.max().to_vec();
        match tree.range(range.clone(), flushed, None).next() {
            Some(live) => drop(live.key()?),
            None => tree.drop_range(range)?,
        }
    }
    Ok(())
}

/// Rewrites the store without its deleted rows, if the others fit in `budget` bytes.
pub(super) fn rewrite(tree: &AnyTree, budget: u64, flushed: SeqNo, watermark: SeqNo) -> Result<()> {
    let mut bytes = MANIFEST_BYTES;
    for row in tree.iter(flushed, None) {
        let (key, value) = row.into_inner()?;
        bytes += (key.len() + value.len()) as u64 + ROW_BYTES;
        if bytes + bytes / 16 > budget {
            return Ok(());
        }
    }
    tree.major_compact(TABLE_BYTES, watermark)
}

#[cfg(test)]
mod tests;
