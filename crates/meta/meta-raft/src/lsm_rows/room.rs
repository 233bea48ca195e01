//! Compaction that fits the free space. A merge needs room for its output before it frees its input, and a sync that runs
//! out of space stops the replica.

use std::sync::Arc;

use lsm_tree::compaction::{Choice, CompactionStrategy, Leveled, PullDown};
use lsm_tree::{AbstractTree, AnyTree, Guard, Result, SeqNo};

/// The manifest stores the number of runs of a level in one byte, and each flush adds a run to level 0.
const RUNS_MAX: usize = 200;

/// The number of runs at which level 0 is merged on its own if the regular compaction does not fit.
const RUNS_MERGED: usize = 4;

/// Room for a new manifest, and for the fixed parts of a table.
const MANIFEST_BYTES: u64 = 256 << 10;

/// The size of the tables that a compaction writes, as in [`Leveled`].
const TABLE_BYTES: u64 = 64 << 20;

/// An upper bound on the table space that a row needs in addition to its key and value.
const ROW_BYTES: u64 = 16;

/// The free space that a sync finds on its filesystem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    /// There is enough space to flush and compact.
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

/// Estimates the disk space that flushing the memtable needs.
pub(super) fn flush_bytes(tree: &AnyTree) -> u64 {
    let rows = tree.active_memtable().size();
    rows + rows / 8 + MANIFEST_BYTES
}

/// Whether level 0 can take another run.
pub(super) fn takes_a_run(tree: &AnyTree) -> bool {
    tree.l0_run_count() < RUNS_MAX
}

/// Runs the next regular compaction if it writes at most `budget` bytes. Otherwise it keeps level 0 short.
pub(super) fn compact(tree: &AnyTree, budget: u64, watermark: SeqNo) -> Result<()> {
    let (version, regular) = (tree.current_version(), Leveled::default());
    let bytes = match regular.choose(&version, tree.tree_config(), &Default::default()) {
        Choice::Merge(input) => {
            let tables = version.iter_tables().filter(|table| input.table_ids.contains(&table.id()));
            tables.map(|table| table.metadata.file_size).sum()
        }
        Choice::DoNothing => return Ok(()),
        Choice::Move(_) | Choice::Drop(_) => 0,
    };
    if bytes + MANIFEST_BYTES <= budget {
        return tree.compact(Arc::new(regular), watermark);
    }
    let top = version.l0().size();
    if version.l0().run_count() < RUNS_MERGED || top + MANIFEST_BYTES > budget {
        return Ok(());
    }
    // A level 0 that grew beyond the budget could never be merged again, so a large one moves to the lowest empty level
    // that lies above all other tables.
    let empty = version.iter_levels().skip(1).take_while(|level| level.is_empty()).count() as u8;
    let to = if top > budget.min(2 * TABLE_BYTES) / 4 { empty } else { 0 };
    tree.compact(Arc::new(PullDown(0, to)), watermark)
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

/// Rewrites the store without its deleted rows, if the others fit in `budget` bytes. Returns whether they did.
pub(super) fn rewrite(tree: &AnyTree, budget: u64, flushed: SeqNo, watermark: SeqNo) -> Result<bool> {
    let mut bytes = MANIFEST_BYTES;
    for row in tree.iter(flushed, None) {
        let (key, value) = row.into_inner()?;
        bytes += (key.len() + value.len()) as u64 + ROW_BYTES;
        if bytes + bytes / 16 > budget {
            return Ok(false);
        }
    }
    tree.major_compact(TABLE_BYTES, watermark).map(|()| true)
}

#[cfg(test)]
mod tests;
