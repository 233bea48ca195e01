//! Keeps blocks out of allocation while they are holes of a growing disk file.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::{Allocator, pieces};

impl Allocator {
    /// Returns the number of blocks that are unavailable because they are not preallocated yet.
    pub(crate) fn held(&self) -> u64 {
        self.held.load(Ordering::Acquire)
    }

    /// Returns how many blocks may be allocated while `held` blocks are not preallocated. The reserve shrinks
    /// in proportion to the available blocks.
    pub(super) fn limit(&self, held: u64) -> u64 {
        self.blocks - held - self.reserve_with(held)
            + self.lent.load(Ordering::Relaxed).min(self.lendable(held))
    }

    fn reserve_with(&self, held: u64) -> u64 {
        (u128::from(self.reserve) * u128::from(self.blocks - held) / u128::from(self.blocks)) as u64
    }

    /// A quarter of the reserve always stays free, against fragmentation.
    fn lendable(&self, held: u64) -> u64 {
        self.reserve_with(held) / 4 * 3
    }

    /// Counts this many used blocks toward the reserve. Returns whether it has room for all of them.
    pub(crate) fn set_lent(&self, blocks: u64) -> bool {
        self.lent.store(blocks, Ordering::Relaxed);
        blocks <= self.lendable(self.held())
    }

    /// Returns how many blocks would be free if `more` additional blocks were preallocated.
    pub(crate) fn free_with(&self, more: u64) -> u64 {
        let held = self.held();
        self.limit(held - more.min(held)).saturating_sub(self.used())
    }

    /// Returns the block ranges for large and for small fragments. Each fills from its start, and the second
    /// may be empty.
    pub(crate) fn parts(&self) -> [Range<u64>; 2] {
        let large = self.shards.len() - self.small_shards();
        let border = (large as u64 * self.shard_words as u64 * 64).min(self.blocks);
        [0..border, border..self.blocks]
    }

    /// Returns the first run of free blocks in `range`, cut off at the range's end.
    pub(crate) fn next_free(&self, range: Range<u64>) -> Option<Range<u64>> {
        let first = |from: u64, inverted: u64| {
            pieces(from, range.end - from).find_map(|(word, mask)| {
                let bits = (self.words[word].load(Ordering::Relaxed) ^ inverted) & mask;
                (bits != 0).then(|| word as u64 * 64 + u64::from(bits.trailing_zeros()))
            })
        };
        let start = first(range.start, !0)?;
        Some(start..first(start + 1, 0).unwrap_or(range.end))
    }

    /// Returns the number of free blocks in one of the ranges from [`Allocator::parts`].
    pub(crate) fn free_in(&self, part: &Range<u64>) -> u64 {
        if part.is_empty() {
            return 0;
        }
        let shard_blocks = self.shard_words as u64 * 64;
        let shards = (part.start / shard_blocks) as usize..part.end.div_ceil(shard_blocks) as usize;
        self.shards[shards]
            .iter()
            .map(|shard| shard.blocks.saturating_sub(shard.used.load(Ordering::Relaxed)))
            .sum()
    }

    /// Makes free blocks unavailable. Returns `false`, and changes nothing, if any of them is allocated.
    pub(crate) fn hold_back(&self, run: &Range<u64>) -> bool {
        let blocks = run.end - run.start;
        if !self.take(run.start, blocks) {
            return false;
        }
        // They need pre-zeroing when they return.
        for (word, _) in pieces(run.start, blocks) {
            self.touched[word / 64].fetch_and(!(1 << (word % 64)), Ordering::Relaxed);
        }
        self.held.fetch_add(blocks, Ordering::AcqRel);
        true
    }

    /// Makes newly preallocated blocks available for allocation.
    pub(crate) fn let_go(&self, run: &Range<u64>) {
        let blocks = run.end - run.start;
        self.give_back(run.start, blocks);
        self.held.fetch_sub(blocks, Ordering::AcqRel);
    }
}
