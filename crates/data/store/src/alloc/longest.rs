//! An upper bound on the longest free run of each shard, so that an allocation searches only shards that may have room for it.
//!
//! Freeing blocks raises a bound, and a search that fails lowers it. The bounds are the leaves of a tree of maxima.

use std::ops::Range;

use parking_lot::Mutex;

/// Runs of this many blocks or more are not told apart. It exceeds the largest fragment.
pub(super) const LONG: u64 = 512;

/// A shard that may have room.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub(super) shard: usize,
    /// How often blocks of the shard had been freed when it was chosen.
    frees: u64,
}

/// The bounds of all shards.
pub(super) struct LongestRuns(Mutex<Bounds>);

struct Bounds {
    /// Node `n` is the maximum of nodes `2n` and `2n + 1`. The second half has the shards.
    tree: Vec<u16>,
    frees: Vec<u64>,
}

impl LongestRuns {
    /// Any of the shards may have a long run.
    pub(super) fn new(shards: usize) -> LongestRuns {
        let tree = vec![LONG as u16; 2 * shards.next_power_of_two()];
        LongestRuns(Mutex::new(Bounds { tree, frees: vec![0; shards] }))
    }

    /// The first of these shards that may have a free run of `blocks`.
    pub(super) fn find(&self, shards: Range<usize>, blocks: u64) -> Option<Candidate> {
        let bounds = self.0.lock();
        let shard = bounds.find(1, 0..bounds.tree.len() / 2, &shards, blocks.min(LONG) as u16)?;
        Some(Candidate { shard, frees: bounds.frees[shard] })
    }

    /// Notes the longest run that a search has seen, unless blocks of the shard were freed meanwhile.
    pub(super) fn lower(&self, Candidate { shard, frees }: Candidate, longest: u64) {
        let mut bounds = self.0.lock();
        if bounds.frees[shard] == frees {
            bounds.update(shard, |old| old.min(longest));
        }
    }

    /// Notes that blocks were freed. `run` measures the free run around them. It is called under the lock, so that of two
    /// threads that free adjacent blocks, the later one sees both.
    pub(super) fn raise(&self, shard: usize, run: impl FnOnce() -> u64) {
        let mut bounds = self.0.lock();
        bounds.frees[shard] += 1;
        bounds.update(shard, |old| if old < LONG { old.max(run()) } else { old });
    }
}

impl Bounds {
    /// The first of the `wanted` shards with at least this bound, under a node that `covers` some shards.
    fn find(&self, node: usize, covers: Range<usize>, wanted: &Range<usize>, blocks: u16) -> Option<usize> {
        if self.tree[node] < blocks || covers.end.min(wanted.end) <= covers.start.max(wanted.start) {
            return None;
        }
        if covers.len() == 1 {
            return Some(covers.start);
        }
        let middle = covers.start + covers.len() / 2;
        self.find(2 * node, covers.start..middle, wanted, blocks)
            .or_else(|| self.find(2 * node + 1, middle..covers.end, wanted, blocks))
    }

    fn update(&mut self, shard: usize, change: impl FnOnce(u64) -> u64) {
        let mut node = self.tree.len() / 2 + shard;
        self.tree[node] = change(self.tree[node].into()).min(LONG) as u16;
        while node > 1 {
            node /= 2;
            self.tree[node] = self.tree[2 * node].max(self.tree[2 * node + 1]);
        }
    }
}
