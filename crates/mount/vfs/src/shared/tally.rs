//! Counts the writes of a mount in the mode `strict`, to tell whether the mode `cached` would be faster.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use types::Ino;

use crate::node::Node;
use crate::op::{Handle, WriteFlags};
use crate::vfs::Vfs;

/// Up to this size, the time of a durable write depends little on its bytes.
const SMALL_MAX: usize = 64 << 10;

/// The number of files in the sample.
const FILES_MAX: usize = 16;

/// The number of tallies of a mount, so that the writers of different files seldom share a lock.
const SHARDS: usize = 64;

/// The writes since the last [`Vfs::take_write_tally`], divided by inode number.
pub(crate) struct Tallies([Mutex<WriteTally>; SHARDS]);

impl Default for Tallies {
    fn default() -> Tallies {
        Tallies(std::array::from_fn(|_| Mutex::default()))
    }
}

/// The writes of some period.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WriteTally {
    /// The small writes that the mode `cached` would have buffered.
    pub bufferable: u64,
    /// A bottom-k sample of the written files: the lowest hashes of their inode numbers, each with its writes. All mounts of all
    /// releases use the same hash, so their samples overlap if they write the same files.
    pub files: BTreeMap<u32, u64>,
}

impl WriteTally {
    /// Adds the writes of another period.
    pub fn add(&mut self, other: &WriteTally) {
        self.bufferable += other.bufferable;
        other.files.iter().for_each(|(hash, writes)| self.add_to_file(*hash, *writes));
    }

    fn note(&mut self, ino: Ino, is_bufferable: bool) {
        self.bufferable += u64::from(is_bufferable);
        self.add_to_file((ino.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32, 1);
    }

    fn add_to_file(&mut self, hash: u32, writes: u64) {
        *self.files.entry(hash).or_default() += writes;
        if self.files.len() > FILES_MAX {
            self.files.pop_last();
        }
    }
}

impl Vfs {
    /// The writes since the last call. Only a mount in the mode `strict` counts them.
    pub fn take_write_tally(&self) -> WriteTally {
        let mut sum = WriteTally::default();
        self.tallies.0.iter().for_each(|shard| sum.add(&std::mem::take(&mut *shard.lock())));
        sum
    }

    pub(crate) fn tally_write(&self, node: &Node, handle: Handle, len: usize, flags: WriteFlags) {
        if !self.is_strict() {
            return;
        }
        // No mode buffers inside a directory quota, and no program waits for the write-back of a mapping.
        let has_quota = node.state().attr().is_some_and(|attr| attr.project != Ino(0));
        let is_sync = handle.is_sync() || flags.sync;
        let shard = &self.tallies.0[node.ino.0 as usize % SHARDS];
        shard.lock().note(node.ino, len <= SMALL_MAX && !is_sync && !has_quota && !flags.write_back);
    }
}

#[cfg(test)]
mod tests {
    use super::{FILES_MAX, Ino, WriteTally};

    #[test]
    fn the_sample_is_bounded_and_does_not_depend_on_the_order_of_the_writes() {
        let (mut whole, mut merged) = (WriteTally::default(), WriteTally::default());
        (1..=1000).chain(1..=1000).for_each(|ino| whole.note(Ino(ino), ino <= 10));
        for ino in (1..=1000).rev() {
            let mut period = WriteTally::default();
            (0..2).for_each(|_| period.note(Ino(ino), ino <= 10));
            merged.add(&period);
        }
        assert_eq!(whole, merged);
        assert_eq!((whole.bufferable, Vec::from_iter(whole.files.into_values())), (20, vec![2; FILES_MAX]));
    }
}
