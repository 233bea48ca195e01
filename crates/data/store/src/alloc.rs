//! The block allocator: a bitmap of the data region.
//!
//! The bitmap is never stored. Each open rebuilds it from the index, so a crash cannot leak blocks.
//!
//! # Allocation
//!
//! A fragment needs one contiguous run of blocks. An allocation (`claim`) first adds its size to the count of
//! used blocks, which enforces the reserve. It then searches the region shard by shard, starting at each
//! shard's cursor, and sets the bits of a free run word by word with compare-and-swap. If a concurrent
//! allocation wins a word, it clears the bits that it has set and searches again.
//!
//! Shards that are known to have no run of the wanted length are skipped (`longest`), so the cost of an allocation does
//! not grow with the size of a fragmented disk.
//!
//! If there are several shards, the last eighth of them is for small fragments, so that those do not break up
//! the free space for large ones. Either size overflows into the other's shards.
//!
//! # Set bits without a fragment
//!
//! A bit is also set for:
//!
//! - the positions past the end of the region in the last word;
//! - blocks that are *held back*, because a growing disk file has not preallocated them yet (`held`);
//! - blocks that are being pre-zeroed (`take_fresh`), which still count as free;
//! - bad blocks and the blocks of writes in flight, which count as used.

mod held;
mod longest;

use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crate::index::Run;
use longest::{Candidate, LONG, LongestRuns};

/// Fragments below this many blocks are small.
const SMALL_BLOCKS: u32 = 16;
/// One in this many shards is set aside for small fragments.
const SMALL_ONE_IN: usize = 8;

/// How far ahead of the small-fragment cursor blocks are pre-zeroed, in bitmap words of 64 blocks: 16 MiB.
const FRESH_AHEAD: usize = 64;
/// The maximum number of bitmap words whose blocks are pre-zeroed at once: 1 MiB.
const FRESH_ONCE: usize = 4;

/// The allocation state of a data region. Block numbers are relative to the start of the region.
pub(crate) struct Allocator {
    words: Vec<AtomicU64>,
    /// One bit for each bitmap word, set if any of its blocks has been allocated since the disk was opened.
    touched: Vec<AtomicU64>,
    shards: Vec<Shard>,
    longest: LongestRuns,
    shard_words: usize,
    blocks: u64,
    reserve: u64,
    used: AtomicU64,
    /// The number of blocks that are unavailable because the disk file has not preallocated them yet.
    held: AtomicU64,
    /// The used blocks that count toward the reserve.
    lent: AtomicU64,
    next: AtomicU32,
}

struct Shard {
    /// The bitmap word, relative to the shard, at which the next search starts.
    cursor: AtomicU32,
    used: AtomicU64,
    blocks: u64,
}

impl Allocator {
    /// Creates an allocator with `blocks` free blocks, of which `reserve` always stay free. Each shard covers
    /// `shard_blocks`, rounded up to a multiple of 64.
    pub(crate) fn new(blocks: u64, shard_blocks: u64, reserve: u64) -> Allocator {
        let shard_words = shard_blocks.div_ceil(64).max(1) as usize;
        let words: Vec<AtomicU64> = (0..blocks.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        // Permanently mark the bits of the last word that lie past the end of the region as allocated.
        if !blocks.is_multiple_of(64) {
            words[words.len() - 1].store(!0 << (blocks % 64), Ordering::Relaxed);
        }
        let touched = (0..words.len().div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        let shard_count = words.len().div_ceil(shard_words);
        let shards = (0..shard_count as u64)
            .map(|n| Shard {
                cursor: AtomicU32::new(0),
                used: AtomicU64::new(0),
                blocks: (blocks - n * shard_words as u64 * 64).min(shard_words as u64 * 64),
            })
            .collect();
        let (used, held, lent, next) = (0.into(), 0.into(), 0.into(), 0.into());
        let longest = LongestRuns::new(shard_count);
        Allocator { words, touched, shards, longest, shard_words, blocks, reserve, used, held, lent, next }
    }

    /// Returns the total number of blocks.
    pub(crate) fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Returns the number of blocks that allocations must leave free.
    pub(crate) fn reserve(&self) -> u64 {
        self.reserve
    }

    /// Returns the number of allocated blocks.
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns how many blocks can still be allocated, ignoring fragmentation.
    pub(crate) fn free(&self) -> u64 {
        self.limit(self.held()).saturating_sub(self.used())
    }

    /// Allocates `blocks` contiguous blocks and returns the first. Returns `None` if the region is full or
    /// has no free run of that length.
    pub(crate) fn claim(&self, blocks: u32) -> Option<u64> {
        assert!(blocks > 0, "a claim of no blocks");
        let limit = self.limit(self.held());
        self.used
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                Some(used + u64::from(blocks)).filter(|used| *used <= limit)
            })
            .ok()?;
        let found = self.order(blocks).find_map(|candidate| self.claim_in(candidate, blocks));
        if found.is_none() {
            self.used.fetch_sub(u64::from(blocks), Ordering::Relaxed);
        }
        found
    }

    /// Frees a run of blocks.
    pub(crate) fn free_run(&self, run: Run) {
        self.give_back(run.block, u64::from(run.blocks));
        self.used.fetch_sub(u64::from(run.blocks), Ordering::Relaxed);
    }

    /// Marks a specific run as allocated during recovery. Returns `false` if the run is outside the region or
    /// overlaps allocated blocks.
    pub(crate) fn mark(&self, run: Run) -> bool {
        let blocks = u64::from(run.blocks);
        if run.block.checked_add(blocks).is_none_or(|end| end > self.blocks) || !self.take(run.block, blocks)
        {
            return false;
        }
        self.used.fetch_add(blocks, Ordering::Relaxed);
        true
    }

    /// Finds the longest free run of each shard after recovery has marked the fragments, so that no put has to.
    pub(crate) fn measure_runs(&self) {
        for candidate in self.candidates(0..self.shards.len(), 1) {
            if let Err(longest) = self.find_run(self.blocks_of(candidate.shard), LONG) {
                self.longest.lower(candidate, longest);
            }
        }
    }

    /// Temporarily takes blocks for pre-zeroing: blocks just ahead of the small-fragment cursor that have not
    /// been used since the open. They still count as free, and must be returned with
    /// [`Allocator::give_back_fresh`]. Returns `None` if there are none, or if free space is low.
    pub(crate) fn take_fresh(&self) -> Option<Run> {
        let ahead = FRESH_AHEAD as u64 * 64;
        let shard = self.order(1).next().filter(|_| self.free() > 8 * ahead)?.shard;
        let first = shard * self.shard_words;
        let end = (first + self.shard_words).min(self.words.len());
        let cursor = first + self.shards[shard].cursor.load(Ordering::Relaxed) as usize;
        let window = cursor..end.min(cursor + FRESH_AHEAD);
        let is_fresh =
            |word: &usize| !self.is_touched(*word) && self.words[*word].load(Ordering::Relaxed) == 0;
        let from = window.clone().find(is_fresh)?;
        let words = (from..window.end).take(FRESH_ONCE).take_while(is_fresh).count();
        let run = Run { block: from as u64 * 64, blocks: words as u32 * 64 };
        self.take(run.block, u64::from(run.blocks)).then_some(run)
    }

    /// Returns the blocks that [`Allocator::take_fresh`] took for pre-zeroing.
    pub(crate) fn give_back_fresh(&self, run: Run) {
        self.give_back(run.block, u64::from(run.blocks));
    }

    fn is_touched(&self, word: usize) -> bool {
        self.touched[word / 64].load(Ordering::Relaxed) & (1 << (word % 64)) != 0
    }

    /// Returns whether every block of a run is allocated.
    pub(crate) fn is_taken(&self, run: Run) -> bool {
        run.block + u64::from(run.blocks) <= self.blocks
            && pieces(run.block, u64::from(run.blocks))
                .all(|(word, mask)| self.words[word].load(Ordering::Relaxed) & mask == mask)
    }

    /// Returns the shards to search for an allocation of this size, starting with those for its size class.
    fn order(&self, blocks: u32) -> impl Iterator<Item = Candidate> + '_ {
        let (count, small_count) = (self.shards.len(), self.small_shards());
        let small = blocks < SMALL_BLOCKS;
        let (own_at, own) = match (small, small_count) {
            (_, 0) => (0, count),
            (true, n) => (count - n, n),
            (false, n) => (0, count - n),
        };
        let other_at = if own_at == 0 { own } else { 0 };
        // Fill one shard before moving to the next, so that fragments written together are close on the disk.
        let first = own_at + self.next.load(Ordering::Relaxed) as usize % own.max(1);
        let parts = [first..own_at + own, own_at..first, other_at..other_at + count - own];
        parts.into_iter().flat_map(move |shards| self.candidates(shards, blocks.into()))
    }

    /// Returns those of some shards that may have a free run of `blocks`.
    fn candidates(&self, mut shards: Range<usize>, blocks: u64) -> impl Iterator<Item = Candidate> + '_ {
        std::iter::from_fn(move || {
            loop {
                let candidate = self.longest.find(shards.clone(), blocks)?;
                shards.start = candidate.shard + 1;
                let shard = &self.shards[candidate.shard];
                match shard.blocks.saturating_sub(shard.used.load(Ordering::Relaxed)) {
                    free if free < blocks => self.longest.lower(candidate, free),
                    _ => return Some(candidate),
                }
            }
        })
    }

    /// Returns the blocks of a shard. The last one includes the bits past the end of the region.
    fn blocks_of(&self, shard: usize) -> Range<u64> {
        let first = shard * self.shard_words;
        first as u64 * 64..(first + self.shard_words).min(self.words.len()) as u64 * 64
    }

    /// Returns how many shards at the end of the region are for small fragments.
    fn small_shards(&self) -> usize {
        let count = self.shards.len();
        if count > 1 { count.div_ceil(SMALL_ONE_IN) } else { 0 }
    }

    fn claim_in(&self, candidate: Candidate, blocks: u32) -> Option<u64> {
        let (shard, want) = (candidate.shard, u64::from(blocks));
        let all = self.blocks_of(shard);
        let cursor = all.start + u64::from(self.shards[shard].cursor.load(Ordering::Relaxed)) * 64;
        // Search from the cursor to the end, then the whole shard, because a free run may span the cursor.
        let found = self.search(cursor..all.end, want).or_else(|_| self.search(all.clone(), want));
        let found = found.inspect_err(|longest| self.longest.lower(candidate, *longest)).ok()?;
        debug_assert!(found + want <= self.blocks, "the bits past the region's end are set");
        let next = if found + want < all.end { (found + want - all.start) / 64 } else { 0 };
        self.shards[shard].cursor.store(next as u32, Ordering::Relaxed);
        if blocks >= SMALL_BLOCKS {
            self.next.store(shard as u32, Ordering::Relaxed);
        }
        Some(found)
    }

    /// Takes a free run of `want` blocks within a range. The error is that of [`Allocator::find_run`].
    fn search(&self, within: Range<u64>, want: u64) -> Result<u64, u64> {
        loop {
            let start = self.find_run(within.clone(), want)?;
            // A concurrent allocation may have taken part of the run.
            if self.take(start, want) {
                return Ok(start);
            }
        }
    }

    /// Finds the first free run of `want` blocks within a range of whole words. The error is the length of the longest one.
    fn find_run(&self, within: Range<u64>, want: u64) -> Result<u64, u64> {
        let (mut start, mut at, mut longest) = (within.start, within.start, 0);
        while at < within.end {
            #[cfg(test)]
            tests::WORDS_VISITED.set(tests::WORDS_VISITED.get() + 1);
            let rest = self.words[(at / 64) as usize].load(Ordering::Relaxed) >> (at % 64);
            let left = 64 - at % 64;
            let free = u64::from(rest.trailing_zeros()).min(left);
            at += free;
            longest = longest.max(at - start);
            if longest >= want {
                return Ok(start);
            }
            if free < left {
                at += u64::from((rest >> free).trailing_ones()).min(left - free);
                start = at;
            }
        }
        Err(longest)
    }

    /// Sets all bits of a run. If any is already set, undoes its changes and returns `false`.
    fn take(&self, block: u64, blocks: u64) -> bool {
        for (word, mask) in pieces(block, blocks) {
            let taken = self.words[word].fetch_update(Ordering::Acquire, Ordering::Relaxed, |old| {
                (old & mask == 0).then_some(old | mask)
            });
            if taken.is_err() {
                let done = (word as u64 * 64).max(block) - block;
                self.clear(block, done);
                return false;
            }
            let (at, bit) = (word / 64, 1 << (word % 64));
            if self.touched[at].load(Ordering::Relaxed) & bit == 0 {
                self.touched[at].fetch_or(bit, Ordering::Relaxed);
            }
        }
        for (shard, part) in self.by_shard(block, blocks) {
            self.shards[shard].used.fetch_add(part.end - part.start, Ordering::Relaxed);
        }
        true
    }

    fn give_back(&self, block: u64, blocks: u64) {
        // The count falls before the bits do, so that it never hides a free run.
        for (shard, part) in self.by_shard(block, blocks) {
            self.shards[shard].used.fetch_sub(part.end - part.start, Ordering::Relaxed);
        }
        self.clear(block, blocks);
    }

    fn clear(&self, block: u64, blocks: u64) {
        for (word, mask) in pieces(block, blocks) {
            let old = self.words[word].fetch_and(!mask, Ordering::Release);
            assert!(old & mask == mask, "blocks are freed that were not taken");
        }
        for (shard, part) in self.by_shard(block, blocks) {
            self.longest.raise(shard, || self.run_around(shard, part));
        }
    }

    /// Returns the length of the free run of a shard that includes `freed`, as far as it is below [`LONG`].
    fn run_around(&self, shard: usize, freed: Range<u64>) -> u64 {
        let all = self.blocks_of(shard);
        let (low, high) = (freed.start.saturating_sub(LONG).max(all.start), (freed.end + LONG).min(all.end));
        let taken = |(word, mask): (usize, u64)| {
            let bits = self.words[word].load(Ordering::Relaxed) & mask;
            (bits != 0).then_some((word as u64 * 64, bits))
        };
        let before = pieces(low, freed.start - low).rev().find_map(taken);
        let behind = pieces(freed.end, high - freed.end).find_map(taken);
        behind.map_or(high, |(at, bits)| at + u64::from(bits.trailing_zeros()))
            - before.map_or(low, |(at, bits)| at + 64 - u64::from(bits.leading_zeros()))
    }

    /// Splits a run at the borders of shards, which a run that is marked during recovery or held back may cross.
    fn by_shard(&self, block: u64, blocks: u64) -> impl Iterator<Item = (usize, Range<u64>)> + use<> {
        let (size, end) = (self.shard_words as u64 * 64, block + blocks);
        let parts = (block / size..end.div_ceil(size))
            .map(move |shard| (shard as usize, block.max(shard * size)..end.min((shard + 1) * size)));
        parts.filter(|(_, part)| !part.is_empty())
    }
}

/// Splits a run of blocks into bitmap word indexes, each with the mask of its bits.
fn pieces(block: u64, blocks: u64) -> impl DoubleEndedIterator<Item = (usize, u64)> {
    let end = block + blocks;
    let first = block / 64;
    let words = if blocks == 0 { 0 } else { end.div_ceil(64) - first };
    (first..first + words).map(move |word| {
        let low = block.max(word * 64) - word * 64;
        let high = end.min(word * 64 + 64) - word * 64;
        let ones = if high - low == 64 { !0 } else { (1 << (high - low)) - 1 };
        (word as usize, ones << low)
    })
}

#[cfg(test)]
mod tests;
