//! Chooses the next compaction.
//!
//! Every flush contains the applied position, which has the lowest key, and rows of the volumes in use. It therefore
//! overlaps most of the store, however small it is. lsm-tree's leveled compaction would rewrite its first level, up to
//! 256 MiB, after every four flushes.
//!
//! So levels 1 and 2 are *buffers* that collect small flushes. Each is merged into the next level as a whole, once it
//! is large enough to pay for rewriting that level. The leveled compaction manages the levels below them.
//!
//! | level | is merged down when it has |
//! |---|---|
//! | 0 | four tables, or 1 MiB under a light load |
//! | 1 | 1 MiB |
//! | 2 | 24 MiB |
//! | the first one in use from 3 on | 256 MiB, and each further one ten times as much |
//!
//! In a small store the buffers are smaller, so that deleted rows soon reach the last level, which drops them.

use std::sync::Arc;

use lsm_tree::compaction::{Choice, CompactionStrategy, Leveled, MoveDown, PullDown};
use lsm_tree::{AbstractTree, AnyTree, Result, SeqNo};

/// The number of tables at which level 0 is merged.
const TOP_TABLES: u8 = 4;

/// The most bytes in levels 1 and 2.
const BUFFER_BYTES: [u64; 2] = [1 << 20, 24 << 20];

/// A buffer holds at most this fraction of what the next level may hold.
const BUFFER_DIVISOR: u64 = 8;

/// The first level below the buffers, and the last level.
pub(super) const DEEP: usize = 3;
const LAST: usize = 6;

/// The size of the tables that a compaction writes.
pub(super) const TABLE_BYTES: u64 = 64 << 20;

/// The size of the first deep level, as [`Leveled`] calculates it, and the factor from each to the next.
const BASE_BYTES: u64 = TABLE_BYTES * TOP_TABLES as u64;
const GROWTH: u8 = 10;

/// Room for a new manifest, and for the fixed parts of a table.
pub(super) const MANIFEST_BYTES: u64 = 256 << 10;

/// How often the store is flushed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// More flushes will soon share the cost of a merge.
    Busy,
    /// What a burst has left in level 0 would wait long for them.
    Light,
}

/// A compaction that is due.
pub(super) struct Merge {
    strategy: Arc<dyn CompactionStrategy>,
    /// The most disk space that it needs before it frees its input.
    pub(super) bytes: u64,
}

impl Merge {
    fn new(strategy: impl CompactionStrategy + 'static, input_bytes: u64) -> Merge {
        Merge { strategy: Arc::new(strategy), bytes: input_bytes + MANIFEST_BYTES }
    }

    /// Only one merge may run at a time. Flushes may run beside it.
    pub(super) fn run(self, tree: &AnyTree, watermark: SeqNo) -> Result<()> {
        tree.compact(self.strategy, watermark)
    }
}

/// The first compaction that is due and needs at most `budget` bytes. Lower levels come first, so that each merge finds
/// its destination within its limit.
pub(super) fn next(tree: &AnyTree, load: Load, budget: u64) -> Option<Merge> {
    let version = tree.current_version();
    let mut levels = Levels([0; LAST + 1]);
    levels.0.iter_mut().zip(version.iter_levels()).for_each(|(bytes, level)| *bytes = level.size());
    let is_due = |level: &usize| match level {
        0 => {
            version.l0().table_count() >= TOP_TABLES.into()
                || load == Load::Light && levels.0[0] > BUFFER_BYTES[0]
        }
        _ => levels.0[*level] > levels.buffer_limit(*level),
    };
    let is_one_run = |level| version.level(level).is_some_and(|level| level.is_disjoint());
    let whole = (0..DEEP).rev().filter(is_due).map(|level| levels.merge_down(level, is_one_run(level)));
    leveled(tree, &levels).into_iter().chain(whole).find(|merge| merge.bytes <= budget)
}

/// Keeps level 0 short when no merge that is due fits. A level that grew beyond the budget could never be merged again,
/// so rows move to empty levels while there are any. No flush may run beside it: a merge within level 0 would hide the
/// newer rows.
pub(super) fn last_resort(tree: &AnyTree, budget: u64) -> Option<Merge> {
    let version = tree.current_version();
    let lowest_empty_below = |level: usize| {
        level + version.iter_levels().skip(level + 1).take_while(|next| next.is_empty()).count()
    };
    let (buffer, bytes) = (DEEP - 1, version.l0().size());
    let can_move =
        version.level(buffer).is_some_and(|level| level.is_disjoint()) && lowest_empty_below(buffer) > buffer;
    let merge = if can_move {
        Merge::new(MoveDown(buffer as u8, lowest_empty_below(buffer) as u8), 0)
    } else if version.l0().run_count() >= TOP_TABLES.into() {
        let is_large = bytes > budget.min(2 * TABLE_BYTES) / 4;
        Merge::new(PullDown(0, if is_large { lowest_empty_below(0) as u8 } else { 0 }), bytes)
    } else {
        return None;
    };
    Some(merge).filter(|merge| merge.bytes <= budget)
}

/// What the leveled compaction would do among the deep levels. It may also move a flush that overlaps nothing, which
/// makes a load of sorted rows cheap.
fn leveled(tree: &AnyTree, levels: &Levels) -> Option<Merge> {
    // It counts levels from the first one in use. A ratio of 1 for each buffer keeps the limits of the deep ones.
    let buffers = (1..DEEP).find(|level| levels.0[*level] > 0).map_or(0, |first| levels.first_deep() - first);
    let ratios = std::iter::repeat_n(1.0, buffers).chain([GROWTH.into()]).collect();
    let strategy = Leveled::default()
        .with_l0_threshold(TOP_TABLES)
        .with_table_target_size(TABLE_BYTES)
        .with_level_ratio_policy(ratios);
    let version = tree.current_version();
    let (input, is_move) = match strategy.choose(&version, tree.tree_config(), &Default::default()) {
        Choice::Merge(input) => (input, false),
        Choice::Move(input) => (input, true),
        Choice::DoNothing | Choice::Drop(_) => return None,
    };
    let mut bytes = 0;
    for (level, runs) in version.iter_levels().enumerate() {
        let tables = runs.iter().flat_map(|run| run.iter());
        for table in tables.filter(|table| input.table_ids.contains(&table.id())) {
            if level < DEEP && !(level == 0 && is_move) {
                return None;
            }
            bytes += table.metadata.file_size;
        }
    }
    Some(Merge::new(strategy, if is_move { 0 } else { bytes }))
}

/// The bytes in each level.
struct Levels([u64; LAST + 1]);

impl Levels {
    /// The deep level that the buffers are merged into. A further one comes into use when the last level outgrows them.
    fn first_deep(&self) -> usize {
        let holds_last =
            |first: &usize| BASE_BYTES * u64::from(GROWTH).pow((LAST - first) as u32) >= self.0[LAST];
        let needed = (DEEP..=LAST).rev().find(holds_last).unwrap_or(DEEP);
        (DEEP..needed).find(|level| self.0[*level] > 0).unwrap_or(needed)
    }

    fn buffer_limit(&self, level: usize) -> u64 {
        let below = if level + 1 < DEEP { self.buffer_limit(level + 1) } else { self.0[DEEP..].iter().sum() };
        BUFFER_BYTES[level - 1].min(below / BUFFER_DIVISOR)
    }

    /// Empties a level into the next one, and skips empty buffers that could not hold it.
    fn merge_down(&self, from: usize, is_one_run: bool) -> Merge {
        let takes_it = |to: &usize| self.0[*to] > 0 || self.0[from] <= self.buffer_limit(*to);
        let to = (from + 1..DEEP).find(takes_it).unwrap_or_else(|| self.first_deep());
        // Level 0 can gain a run at any time, and the last level must drop the tombstones.
        match self.0[to] == 0 && is_one_run && from > 0 && to < LAST {
            true => Merge::new(MoveDown(from as u8, to as u8), 0),
            false => Merge::new(PullDown(from as u8, to as u8), self.0[from] + self.0[to]),
        }
    }
}

#[cfg(test)]
mod tests;
