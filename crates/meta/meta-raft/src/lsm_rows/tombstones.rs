//! Chooses the kind of tombstone for a deleted row.
//!
//! A scan passes every tombstone in its range, and an ordinary one stays until it reaches the last level. In a large
//! store that takes days, so the ranges that serve as queues, such as intents and dead extents, would get ever slower.
//!
//! A *weak* tombstone vanishes with the versions that it first meets in a flush or a merge. That would uncover any older
//! version elsewhere. It is therefore used only if one memtable or table has all versions of the row: these stay
//! together in every later merge.

use std::sync::Arc;

use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, AnyTree, Memtable, SeqNo};

use super::merges::DEEP;

/// Whether a weak tombstone is safe and useful for `key`. The caller keeps the active memtable from joining the
/// `sealed` ones.
pub(super) fn may_be_weak(tree: &AnyTree, sealed: &[Arc<Memtable>], key: &[u8]) -> bool {
    let has_key = |memtable: &Memtable| usize::from(memtable.get(key, SeqNo::MAX).is_some());
    let mut places =
        has_key(&tree.active_memtable()) + sealed.iter().map(|rows| has_key(rows)).sum::<usize>();
    let (version, hash) = (tree.current_version(), Builder::get_hash(key));
    for (level, runs) in version.iter_levels().enumerate() {
        // An old row is not worth the reads: its tombstone has to sink to it anyway.
        if places > 1 || places == 0 && level >= DEEP {
            return false;
        }
        for table in runs.iter().filter_map(|run| run.get_for_key(key)) {
            // An ordinary tombstone is always right, and a damaged table is reported by its next reader.
            let Ok(found) = table.get(key, SeqNo::MAX, hash) else { return false };
            places += usize::from(found.is_some());
        }
    }
    places == 1
}
