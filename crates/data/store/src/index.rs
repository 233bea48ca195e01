//! The in-memory index from fragment IDs to disk locations. It performs no I/O.
//!
//! The index is split into 256 shards by a hash of the extent ID. Each shard is an ordered map with its own
//! lock, so a checkpoint can copy one shard while puts continue in the others. An ID starts with its
//! placement group, so a group's fragments are contiguous within a shard.
//!
//! Readers *pin* the blocks that they read. If a pinned fragment is removed, its last reader frees the
//! blocks.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use heat::Heat;
use parking_lot::{Mutex, MutexGuard};
use types::{BLOCK, Epoch, FragmentId, GroupId};

use crate::bytes::{array_at, put, u32_at};
use crate::fragments::{FragmentInfo, GroupUsage};
use crate::header::{STORED_MAX, blocks_of};

/// How many shards an index has.
pub const SHARDS: usize = 256;
/// The size in bytes of an entry and its ID in a checkpoint.
pub const ENTRY_BYTES: usize = 48;
/// The length of an index key: the bytes of an encoded fragment ID without its zero padding.
const KEY: usize = 26;

/// An index entry: a fragment's location, and the values that its header must match.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The disk block of the fragment's header. It fits in 48 bits.
    pub block: u64,
    /// The fragment's length in bytes, from 1 to [`STORED_MAX`].
    pub stored_len: u32,
    /// The CRC-32C of the fragment's header block.
    pub header_crc: u32,
    /// The placement group's epoch when the fragment was written.
    pub epoch: Epoch,
    /// The fragment's read statistics ([`Heat`]). Only checkpoints persist them.
    pub heat: u32,
}

impl Entry {
    /// Returns whether the fields are in range. This does not check that the blocks lie in the data region.
    pub(crate) fn is_sound(&self) -> bool {
        self.block < 1 << 48 && (1..=STORED_MAX).contains(&self.stored_len)
    }

    /// Returns the disk blocks that the fragment occupies.
    pub fn run(&self) -> Run {
        Run { block: self.block, blocks: blocks_of(self.stored_len) }
    }
}

/// A contiguous range of blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The number of the first block.
    pub block: u64,
    /// The number of blocks.
    pub blocks: u32,
}

type Key = [u8; KEY];

fn key_of(id: &FragmentId) -> Key {
    array_at(&id.to_bytes(), 0)
}

fn id_of(key: &Key) -> FragmentId {
    let mut bytes = [0; 32];
    bytes[..KEY].copy_from_slice(key);
    FragmentId::from_bytes(&bytes).expect("only ids are made into keys")
}

/// The bytes of an entry in a checkpoint: `id[0..26] | block u48 | stored_len, header_crc, epoch, heat u32`.
pub fn encode_entry(id: &FragmentId, entry: &Entry) -> [u8; ENTRY_BYTES] {
    let mut bytes = [0; ENTRY_BYTES];
    put(&mut bytes, 0, &key_of(id));
    put(&mut bytes, 26, &entry.block.to_le_bytes()[..6]);
    for (n, number) in [entry.stored_len, entry.header_crc, entry.epoch.0, entry.heat].iter().enumerate() {
        put(&mut bytes, 32 + n * 4, &number.to_le_bytes());
    }
    bytes
}

/// Reads what [`encode_entry`] wrote; `None` if a field is out of range.
pub fn decode_entry(bytes: &[u8; ENTRY_BYTES]) -> Option<(FragmentId, Entry)> {
    let mut id = [0; 32];
    id[..KEY].copy_from_slice(&bytes[..KEY]);
    let mut block = [0; 8];
    block[..6].copy_from_slice(&bytes[26..32]);
    let entry = Entry {
        block: u64::from_le_bytes(block),
        stored_len: u32_at(bytes, 32),
        header_crc: u32_at(bytes, 36),
        epoch: Epoch(u32_at(bytes, 40)),
        heat: u32_at(bytes, 44),
    };
    FragmentId::from_bytes(&id).filter(|_| entry.is_sound()).map(|id| (id, entry))
}

/// The shard that an id belongs to. Nothing on disk depends on it.
fn shard_of(id: &FragmentId) -> usize {
    let mixed = (id.extent.counter ^ id.extent.session.0.rotate_left(24))
        .wrapping_add(u64::from(id.extent.volume.0) << 7)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 56) as usize
}

#[derive(Default)]
struct Shard {
    tree: BTreeMap<Key, Entry>,
    pins: HashMap<u64, Pin>,
}

struct Pin {
    readers: u32,
    freed: Option<Run>,
}

/// Tells the caller what to do with the blocks of a fragment that was removed from the index or replaced.
#[must_use]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Left {
    /// The ID was not in the index, so there is nothing to free.
    Nothing,
    /// The blocks are not being read: the caller frees them.
    Free(Run),
    /// The blocks are being read. The last reader frees them.
    Pinned,
}

/// The fragments of a disk.
pub(crate) struct Index {
    shards: Vec<Mutex<Shard>>,
    count: AtomicU64,
    /// The totals of each placement group that has fragments. Lock order: a shard first, then this.
    usage: Mutex<BTreeMap<GroupId, GroupUsage>>,
}

impl Index {
    pub(crate) fn new() -> Index {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Index { shards, count: AtomicU64::new(0), usage: Mutex::default() }
    }

    fn shard(&self, shard: usize) -> MutexGuard<'_, Shard> {
        self.shards[shard].lock()
    }

    /// Returns the number of fragments.
    pub(crate) fn len(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// The groups that have fragments, in ascending order.
    pub(crate) fn usage(&self) -> Vec<GroupUsage> {
        self.usage.lock().values().copied().collect()
    }

    /// Updates the totals of a group in which `new` has replaced `old`.
    fn account(&self, group: GroupId, old: Option<Entry>, new: Option<Entry>) {
        let bytes = |entry: Option<Entry>| entry.map_or(0, |entry| u64::from(entry.run().blocks) * BLOCK);
        let mut all = self.usage.lock();
        let usage = all.entry(group).or_insert(GroupUsage { group, fragments: 0, bytes: 0 });
        usage.fragments = usage.fragments + u64::from(new.is_some()) - u64::from(old.is_some());
        usage.bytes = usage.bytes + bytes(new) - bytes(old);
        if usage.fragments == 0 {
            all.remove(&group);
        }
    }

    pub(crate) fn get(&self, id: &FragmentId) -> Option<Entry> {
        self.shard(shard_of(id)).tree.get(&key_of(id)).copied()
    }

    /// Changes the heat of a fragment, and returns the new one.
    pub(crate) fn update_heat(&self, id: &FragmentId, update: impl FnOnce(Heat) -> Heat) -> Option<Heat> {
        let mut shard = self.shard(shard_of(id));
        let entry = shard.tree.get_mut(&key_of(id))?;
        entry.heat = update(Heat(entry.heat)).0;
        Some(Heat(entry.heat))
    }

    /// Looks up a fragment, and prevents its blocks from being reused until [`Index::unpin`].
    pub(crate) fn pin(&self, id: &FragmentId) -> Option<Entry> {
        let mut shard = self.shard(shard_of(id));
        let entry = *shard.tree.get(&key_of(id))?;
        shard.pins.entry(entry.block).or_insert(Pin { readers: 0, freed: None }).readers += 1;
        Some(entry)
    }

    /// Releases a reader's pin. Returns the blocks to free if this was the last reader of a removed fragment.
    pub(crate) fn unpin(&self, id: &FragmentId, entry: &Entry) -> Option<Run> {
        let mut shard = self.shard(shard_of(id));
        let pin = shard.pins.get_mut(&entry.block).expect("an unpinned run was pinned");
        pin.readers -= 1;
        if pin.readers > 0 {
            return None;
        }
        shard.pins.remove(&entry.block).and_then(|pin| pin.freed)
    }

    /// Inserts or replaces an entry, and returns what to do with the replaced fragment's blocks.
    pub(crate) fn insert(&self, id: &FragmentId, entry: Entry) -> Left {
        let mut shard = self.shard(shard_of(id));
        let old = shard.tree.insert(key_of(id), entry);
        if old.is_none() {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        self.account(id.group, old, Some(entry));
        leave(&mut shard, old)
    }

    pub(crate) fn remove(&self, id: &FragmentId) -> Left {
        let mut shard = self.shard(shard_of(id));
        let old = shard.tree.remove(&key_of(id));
        if old.is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
            self.account(id.group, old, None);
        }
        leave(&mut shard, old)
    }

    /// Lists up to `max` fragments of a placement group with IDs greater than `after`, in ID order.
    pub(crate) fn list(&self, group: GroupId, after: Option<&FragmentId>, max: usize) -> Vec<FragmentInfo> {
        let mut first = [0; KEY];
        put(&mut first, 0, &group.0.to_be_bytes());
        let mut last = [0xff; KEY];
        put(&mut last, 0, &group.0.to_be_bytes());
        let after = after.map(key_of).filter(|after| *after >= first);
        let mut found: Vec<(Key, Entry)> = Vec::new();
        if max == 0 || after.is_some_and(|after| after >= last) {
            return Vec::new();
        }
        let from = after.map_or(std::ops::Bound::Included(first), std::ops::Bound::Excluded);
        for shard in 0..SHARDS {
            let shard = self.shard(shard);
            // Once `max` entries have been found, keys after the last of them cannot be in the result.
            let bound = if found.len() < max { None } else { found.last().map(|(key, _)| *key) };
            let range = shard.tree.range((from, std::ops::Bound::Included(last)));
            let fresh = range.take(max).take_while(|(key, _)| bound.is_none_or(|bound| **key < bound));
            let before = found.len();
            found.extend(fresh.map(|(key, entry)| (*key, *entry)));
            if found.len() > before {
                found.sort_unstable_by_key(|(key, _)| *key);
                found.truncate(max);
            }
        }
        let info = |(key, entry): &(Key, Entry)| FragmentInfo {
            id: id_of(key),
            stored_len: entry.stored_len,
            epoch: entry.epoch,
        };
        found.iter().map(info).collect()
    }

    /// A copy of one shard.
    pub(crate) fn copy_shard(&self, shard: usize) -> Vec<(FragmentId, Entry)> {
        self.shard(shard).tree.iter().map(|(key, entry)| (id_of(key), *entry)).collect()
    }
}

fn leave(shard: &mut Shard, old: Option<Entry>) -> Left {
    let Some(old) = old else { return Left::Nothing };
    match shard.pins.get_mut(&old.block) {
        None => Left::Free(old.run()),
        Some(pin) => {
            pin.freed = Some(old.run());
            Left::Pinned
        }
    }
}

#[cfg(test)]
mod tests;
