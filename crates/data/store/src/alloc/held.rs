//! Keeps blocks out of allocation until a growing disk file has preallocated them on its filesystem.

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
        let there = self.blocks - held;
        there - (u128::from(self.reserve) * u128::from(there) / u128::from(self.blocks)) as u64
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

    /// Returns the block after the last allocated block in `part`, or the start of `part` if none is
    /// allocated.
    pub(crate) fn taken_end(&self, part: &Range<u64>) -> u64 {
        let words = (part.start / 64..part.end.div_ceil(64)).rev();
        let taken = words.map(|word| {
            // Ignore the bits past the end of the region, which are always set.
            let inside = if part.end - word * 64 < 64 { (1 << (part.end - word * 64)) - 1 } else { !0 };
            (word, self.words[word as usize].load(Ordering::Relaxed) & inside)
        });
        let mut last = taken.filter(|(_, bits)| *bits != 0);
        last.next().map_or(part.start, |(word, bits)| word * 64 + 64 - u64::from(bits.leading_zeros()))
    }

    /// Returns the number of free blocks in one of the ranges from [`Allocator::parts`].
    pub(crate) fn free_in(&self, part: &Range<u64>) -> u64 {
        if part.is_empty() {
            return 0;
        }
        let shard_blocks = self.shard_words as u64 * 64;
        let shards = (part.start / shard_blocks) as usize..part.end.div_ceil(shard_blocks) as usize;
        self.shards[shards].iter().map(|shard| shard.blocks - shard.used.load(Ordering::Relaxed)).sum()
    }

    /// Makes free blocks unavailable because they are not preallocated. Call it before the first allocation.
    pub(crate) fn hold_back(&self, run: &Range<u64>) {
        let blocks = run.end - run.start;
        for (word, mask) in pieces(run.start, blocks) {
            let old = self.words[word].fetch_or(mask, Ordering::Relaxed);
            assert!(old & mask == 0, "blocks are held back that were taken");
        }
        self.count(run.start, blocks, |used, n| {
            used.fetch_add(n, Ordering::Relaxed);
        });
        self.held.fetch_add(blocks, Ordering::AcqRel);
    }

    /// Makes newly preallocated blocks available for allocation.
    pub(crate) fn let_go(&self, run: &Range<u64>) {
        let blocks = run.end - run.start;
        self.give_back(run.start, blocks);
        self.held.fetch_sub(blocks, Ordering::AcqRel);
    }
}
