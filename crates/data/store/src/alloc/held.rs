//! Blocks that are held back until they have room on the filesystem of their disk.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::{Allocator, pieces};

impl Allocator {
    /// Blocks that are held back.
    pub(crate) fn held(&self) -> u64 {
        self.held.load(Ordering::Acquire)
    }

    /// The most blocks that may be taken while `held` are held back: of the others the same part stays free.
    pub(super) fn limit(&self, held: u64) -> u64 {
        let there = self.blocks - held;
        there - (u128::from(self.reserve) * u128::from(there) / u128::from(self.blocks)) as u64
    }

    /// Blocks that claims could take if `more` of those that are held back were let go.
    pub(crate) fn free_with(&self, more: u64) -> u64 {
        let held = self.held();
        self.limit(held - more.min(held)).saturating_sub(self.used())
    }

    /// The two runs that fill from their first block on: for large fragments and for small ones. The second may be empty.
    pub(crate) fn parts(&self) -> [Range<u64>; 2] {
        let large = self.shards.len() - self.small_shards();
        let border = (large as u64 * self.shard_words as u64 * 64).min(self.blocks);
        [0..border, border..self.blocks]
    }

    /// The block behind the last one of a part that is taken; its start if none is.
    pub(crate) fn taken_end(&self, part: &Range<u64>) -> u64 {
        let words = (part.start / 64..part.end.div_ceil(64)).rev();
        let taken = words.map(|word| {
            // What lies behind the end is taken for good.
            let inside = if part.end - word * 64 < 64 { (1 << (part.end - word * 64)) - 1 } else { !0 };
            (word, self.words[word as usize].load(Ordering::Relaxed) & inside)
        });
        let mut last = taken.filter(|(_, bits)| *bits != 0);
        last.next().map_or(part.start, |(word, bits)| word * 64 + 64 - u64::from(bits.leading_zeros()))
    }

    /// Free blocks of one of [`Allocator::parts`].
    pub(crate) fn free_in(&self, part: &Range<u64>) -> u64 {
        if part.is_empty() {
            return 0;
        }
        let shard_blocks = self.shard_words as u64 * 64;
        let shards = (part.start / shard_blocks) as usize..part.end.div_ceil(shard_blocks) as usize;
        self.shards[shards].iter().map(|shard| shard.blocks - shard.used.load(Ordering::Relaxed)).sum()
    }

    /// Holds blocks back that are free, before anything is claimed.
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

    /// Lets claims take blocks that were held back.
    pub(crate) fn let_go(&self, run: &Range<u64>) {
        let blocks = run.end - run.start;
        self.give_back(run.start, blocks);
        self.held.fetch_sub(blocks, Ordering::AcqRel);
    }
}
