//! Sets of the 4 KiB blocks of an extent's stored bytes, or of one of its fragments.

use core::ops::BitOr;

use crate::BLOCK;

/// Enough for the largest extent, with its encoding and the padding of its shards.
const BYTES: usize = 40;

/// A set of block numbers. Block `n` is bit `n % 8` of byte `n / 8`; a fragment's header has no number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockSet(pub [u8; BYTES]);

impl BlockSet {
    /// No block.
    pub const EMPTY: BlockSet = BlockSet([0; BYTES]);

    /// The number of blocks that `len` bytes take.
    pub const fn count(len: u32) -> u32 {
        len.div_ceil(BLOCK as u32)
    }

    /// All blocks of `len` bytes.
    pub fn whole(len: u32) -> BlockSet {
        (0..BlockSet::count(len)).collect()
    }

    /// Whether it has this block.
    pub fn contains(&self, block: u32) -> bool {
        self.0.get(block as usize / 8).is_some_and(|byte| byte >> (block % 8) & 1 == 1)
    }

    /// Whether it has no block.
    pub fn is_empty(&self) -> bool {
        *self == BlockSet::EMPTY
    }

    /// Whether `other` has all of its blocks.
    pub fn is_subset(&self, other: &BlockSet) -> bool {
        *self | *other == *other
    }

    /// Its blocks, in order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        (0..8 * BYTES as u32).filter(|block| self.contains(*block))
    }
}

impl Default for BlockSet {
    fn default() -> BlockSet {
        BlockSet::EMPTY
    }
}

impl BitOr for BlockSet {
    type Output = BlockSet;

    fn bitor(self, other: BlockSet) -> BlockSet {
        BlockSet(core::array::from_fn(|at| self.0[at] | other.0[at]))
    }
}

/// Ignores numbers that no extent has.
impl Extend<u32> for BlockSet {
    fn extend<I: IntoIterator<Item = u32>>(&mut self, blocks: I) {
        for block in blocks {
            if let Some(byte) = self.0.get_mut(block as usize / 8) {
                *byte |= 1 << (block % 8);
            }
        }
    }
}

impl FromIterator<u32> for BlockSet {
    fn from_iter<I: IntoIterator<Item = u32>>(blocks: I) -> BlockSet {
        let mut set = BlockSet::EMPTY;
        set.extend(blocks);
        set
    }
}
