//! The in-memory index from fragment IDs to disk locations. It performs no I/O.
//!
//! Each slot of a placement group has an ordered tree (`tree`), so a listing costs what it returns, and the digest of a range
//! needs no listing. One lock covers all trees. Only the driver takes it exclusively, and no reader holds it for more than a page.
//!
//! Readers *pin* the blocks that they read. If a pinned fragment is removed, its last reader frees the
//! blocks.

mod tree;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use heat::Heat;
use parking_lot::{Mutex, MutexGuard, RwLock};
use types::{BLOCK, Epoch, FragmentId, FragmentKind, GroupId};

use crate::bytes::{put, u32_at};
use crate::digest::{DigestRequest, Digests, ExtentKey, SlotKey};
use crate::fragments::{FragmentInfo, GroupUsage};
use crate::header::{STORED_MAX, blocks_of};
use crate::metadata_copy::METADATA_COPY;
use tree::Tree;

/// The number of locks over which the pins are spread.
const PIN_SHARDS: usize = 61;
/// How many entries a walk over the index copies at a time.
const PAGE: usize = 1_024;
/// The size in bytes of an entry and its ID in a checkpoint.
pub const ENTRY_BYTES: usize = 48;
/// The length of an encoded fragment ID without its zero padding.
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

/// The bytes of an entry in a checkpoint: `id[0..26] | block u48 | stored_len, header_crc, epoch, heat u32`.
pub fn encode_entry(id: &FragmentId, entry: &Entry) -> [u8; ENTRY_BYTES] {
    let mut bytes = [0; ENTRY_BYTES];
    put(&mut bytes, 0, &id.to_bytes()[..KEY]);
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

/// The fragments of one slot.
#[derive(Default)]
struct Slot {
    tree: Tree,
    /// The blocks that they occupy.
    blocks: u64,
}

#[derive(Default)]
struct Slots {
    /// The slots that have fragments.
    all: BTreeMap<SlotKey, Slot>,
    is_being_copied: bool,
}

impl Slots {
    fn tree(&self, id: &FragmentId) -> Option<&Tree> {
        self.all.get(&SlotKey::of(id)).map(|slot| &slot.tree)
    }

    /// The slots of a group. A disk has several only while it holds strays.
    fn of_group(&self, group: GroupId) -> impl Iterator<Item = (&SlotKey, &Slot)> {
        let first = SlotKey { group, index: 0, kind: FragmentKind::Data };
        self.all.range(first..).take_while(move |(key, _)| key.group == group)
    }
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
    slots: RwLock<Slots>,
    /// The pins by their first block. Lock order: `slots` first, then one of these.
    pins: Vec<Mutex<HashMap<u64, Pin>>>,
    count: AtomicU64,
    /// See [`Index::checkpoint_len`].
    checkpoint_len: AtomicU64,
}

impl Index {
    pub(crate) fn new() -> Index {
        let pins = (0..PIN_SHARDS).map(|_| Mutex::default()).collect();
        Index { slots: RwLock::default(), pins, count: 0.into(), checkpoint_len: 0.into() }
    }

    fn pins(&self, entry: &Entry) -> MutexGuard<'_, HashMap<u64, Pin>> {
        self.pins[(entry.block % PIN_SHARDS as u64) as usize].lock()
    }

    /// Returns the number of fragments.
    pub(crate) fn len(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// The most entries that a checkpoint has now. One in progress may have copied entries that were removed since.
    pub(crate) fn checkpoint_len(&self) -> u64 {
        self.checkpoint_len.load(Ordering::Relaxed)
    }

    /// Notes that a checkpoint begins or has finished copying the index.
    pub(crate) fn set_being_copied(&self, is_being_copied: bool) {
        let mut slots = self.slots.write();
        slots.is_being_copied = is_being_copied;
        self.checkpoint_len.store(self.len(), Ordering::Relaxed);
    }

    /// What one group stores.
    pub(crate) fn usage_of(&self, group: GroupId) -> GroupUsage {
        let slots = self.slots.read();
        let sum = |of: fn(&Slot) -> u64| slots.of_group(group).map(|(_, slot)| of(slot)).sum();
        GroupUsage { group, fragments: sum(|slot| slot.tree.count()), bytes: sum(|slot| slot.blocks * BLOCK) }
    }

    /// The placement groups that have fragments, in ascending order.
    pub(crate) fn usage(&self) -> Vec<GroupUsage> {
        let mut groups: Vec<GroupUsage> = Vec::new();
        for (key, slot) in self.slots.read().all.iter().filter(|(key, _)| key.group != METADATA_COPY) {
            let (fragments, bytes) = (slot.tree.count(), slot.blocks * BLOCK);
            match groups.last_mut().filter(|last| last.group == key.group) {
                Some(last) => (last.fragments, last.bytes) = (last.fragments + fragments, last.bytes + bytes),
                None => groups.push(GroupUsage { group: key.group, fragments, bytes }),
            }
        }
        groups
    }

    pub(crate) fn get(&self, id: &FragmentId) -> Option<Entry> {
        self.slots.read().tree(id)?.get(ExtentKey::of(id))
    }

    /// Changes the heat of a fragment, and returns the new one.
    pub(crate) fn update_heat(&self, id: &FragmentId, update: impl Fn(Heat) -> Heat) -> Option<Heat> {
        self.slots.read().tree(id)?.update_heat(ExtentKey::of(id), update)
    }

    /// Looks up a fragment, and prevents its blocks from being reused until [`Index::unpin`].
    pub(crate) fn pin(&self, id: &FragmentId) -> Option<Entry> {
        // The lock is held until the pin exists, so that a removal sees it.
        let slots = self.slots.read();
        let entry = slots.tree(id)?.get(ExtentKey::of(id))?;
        self.pins(&entry).entry(entry.block).or_insert(Pin { readers: 0, freed: None }).readers += 1;
        Some(entry)
    }

    /// Releases a reader's pin. Returns the blocks to free if this was the last reader of a removed fragment.
    pub(crate) fn unpin(&self, entry: &Entry) -> Option<Run> {
        let mut pins = self.pins(entry);
        let pin = pins.get_mut(&entry.block).expect("an unpinned run was pinned");
        pin.readers -= 1;
        if pin.readers > 0 {
            return None;
        }
        pins.remove(&entry.block).and_then(|pin| pin.freed)
    }

    /// Inserts or replaces an entry, and returns what to do with the replaced fragment's blocks.
    pub(crate) fn insert(&self, id: &FragmentId, entry: Entry) -> Left {
        let mut slots = self.slots.write();
        let slot = slots.all.entry(SlotKey::of(id)).or_default();
        slot.blocks += u64::from(entry.run().blocks);
        let Some(old) = slot.tree.insert(ExtentKey::of(id), entry) else {
            self.count.fetch_add(1, Ordering::Relaxed);
            self.checkpoint_len.fetch_add(1, Ordering::Relaxed);
            return Left::Nothing;
        };
        slot.blocks -= u64::from(old.run().blocks);
        self.leave(old)
    }

    pub(crate) fn remove(&self, id: &FragmentId) -> Left {
        let mut slots = self.slots.write();
        let Some(slot) = slots.all.get_mut(&SlotKey::of(id)) else { return Left::Nothing };
        let Some(old) = slot.tree.remove(ExtentKey::of(id)) else { return Left::Nothing };
        slot.blocks -= u64::from(old.run().blocks);
        if slot.tree.count() == 0 {
            slots.all.remove(&SlotKey::of(id));
        }
        self.count.fetch_sub(1, Ordering::Relaxed);
        self.checkpoint_len.fetch_sub(u64::from(!slots.is_being_copied), Ordering::Relaxed);
        self.leave(old)
    }

    fn leave(&self, old: Entry) -> Left {
        match self.pins(&old).get_mut(&old.block) {
            None => Left::Free(old.run()),
            Some(pin) => {
                pin.freed = Some(old.run());
                Left::Pinned
            }
        }
    }

    /// Lists up to `max` fragments of a placement group with IDs greater than `after`, in ID order.
    pub(crate) fn list(&self, group: GroupId, after: Option<&FragmentId>, max: usize) -> Vec<FragmentInfo> {
        if after.is_some_and(|after| after.group > group) {
            return Vec::new();
        }
        let after = after.filter(|after| after.group == group).map(|id| (SlotKey::of(id), ExtentKey::of(id)));
        let mut pages = Vec::new();
        for (slot, Slot { tree, .. }) in self.slots.read().of_group(group) {
            let mut page = Vec::new();
            // In ID order, the same extent of a later slot follows the cursor.
            if let Some((_, key)) = after.filter(|(cursor, _)| cursor < slot) {
                page.extend(tree.get(key).map(|entry| (key, entry)));
            }
            tree.read(after.map(|(_, key)| key), max, &mut page);
            pages.push((*slot, page));
        }
        let mut listed = Vec::new();
        for (slot, page) in &pages {
            listed.extend(page.iter().map(|(key, Entry { stored_len, epoch, .. })| FragmentInfo {
                id: slot.fragment(*key),
                stored_len: *stored_len,
                epoch: *epoch,
            }));
        }
        if pages.len() > 1 {
            listed.sort_by_key(|info| info.id);
        }
        listed.truncate(max);
        listed
    }

    /// Answers a request for digests, with a few descents of the tree for each range.
    pub(crate) fn digests(&self, request: &DigestRequest) -> Digests {
        let (slots, empty) = (self.slots.read(), Tree::default());
        let tree = slots.all.get(&request.slot).map_or(&empty, |slot| &slot.tree);
        let in_group: u64 = slots.of_group(request.slot.group).map(|(_, slot)| slot.tree.count()).sum();
        let ranges = request.ranges(|last| tree.prefix(last), |rank| tree.select(rank));
        Digests { ranges, others: in_group - tree.count() }
    }

    /// All entries, slot by slot. No lock is held between them, and an entry that changes meanwhile appears at most once.
    pub(crate) fn entries(&self) -> Entries<'_> {
        Entries { index: self, cursor: None, page: Vec::new().into_iter() }
    }
}

/// The iterator of [`Index::entries`].
pub(crate) struct Entries<'a> {
    index: &'a Index,
    /// The slot and the last key of `page`.
    cursor: Option<(SlotKey, ExtentKey)>,
    page: std::vec::IntoIter<(ExtentKey, Entry)>,
}

impl Entries<'_> {
    /// Copies the next page. `None` at the end.
    fn turn_page(&mut self) -> Option<()> {
        let (slots, mut page) = (self.index.slots.read(), Vec::new());
        let rest = match self.cursor {
            Some((slot, _)) => slots.all.range(slot..),
            None => slots.all.range::<SlotKey, _>(..),
        };
        for (slot, Slot { tree, .. }) in rest {
            let after = self.cursor.filter(|(cursor, _)| cursor == slot).map(|(_, key)| key);
            tree.read(after, PAGE, &mut page);
            if let Some(&(last, _)) = page.last() {
                (self.cursor, self.page) = (Some((*slot, last)), page.into_iter());
                return Some(());
            }
        }
        None
    }
}

impl Iterator for Entries<'_> {
    type Item = (FragmentId, Entry);

    fn next(&mut self) -> Option<(FragmentId, Entry)> {
        if self.page.as_slice().is_empty() {
            self.turn_page()?;
        }
        let ((slot, _), (key, entry)) = self.cursor.zip(self.page.next())?;
        Some((slot.fragment(key), entry))
    }
}

#[cfg(test)]
mod tests;
