//! A batch of changes to an index.
//!
//! A batch consists of removals, which apply to the old index, and of new entries, which apply after them. A later call corrects the
//! new entries of earlier ones, so no call needs to read the index. What depends on the old index is resolved for the whole batch at
//! once: the parts of old ranges that survive beside a new one, and the files that have shrunk.

use std::collections::BTreeMap;
use std::ops::Range;

use namespace::NewKind;
use types::Ino;

use crate::index::Item;
use crate::key::KeySet;
use crate::{Entry, Error, Index, Key, Keys};

/// The memory of one change without its names and values, in bytes.
const CHANGE_BYTES: usize = 256;

/// Changes that wait in memory for [`Index::apply`]. Later calls override earlier ones.
#[derive(Default, Debug)]
pub struct Changes {
    entries: BTreeMap<Key, Entry>,
    /// The old entries to remove, except for ranges.
    removed: Vec<Keys>,
    /// The parts of files whose old ranges are removed: the end of each, by file and start. They do not touch.
    punched: BTreeMap<(Ino, u64), u64>,
    /// The first size that the batch gives each file.
    sizes: BTreeMap<Ino, u64>,
    bytes: usize,
}

impl Changes {
    /// Adds or replaces an entry. A range replaces whatever it overlaps.
    ///
    /// An inode whose size is smaller than before loses its ranges beyond that size. As in a replication stream, it must precede the
    /// new ranges of its file.
    pub fn put(&mut self, entry: Entry) {
        let key = entry.key();
        match &entry {
            &Entry::Range { ino, offset, len, .. } => self.punch(ino, offset..offset.saturating_add(len)),
            Entry::Inode { ino, attributes } if attributes.kind == NewKind::File => {
                self.sizes.entry(*ino).or_insert(attributes.size);
                if self.entries.get(&key).and_then(size_of_file).is_some_and(|old| attributes.size < old) {
                    self.punch(*ino, attributes.size..u64::MAX);
                }
            }
            Entry::Inode { attributes, .. } => {
                if let NewKind::Symlink(target) = &attributes.kind {
                    self.bytes += target.len();
                }
            }
            Entry::Xattr { value, .. } => self.bytes += value.len(),
            _ => {}
        }
        self.bytes += CHANGE_BYTES + 2 * key.0.len();
        self.entries.insert(key, entry);
    }

    /// Removes the entry with this key, if there is one. For ranges, use [`Changes::punch`].
    pub fn remove(&mut self, key: Key) {
        self.remove_all(Keys::only(key));
    }

    /// Makes a part of a file a hole. It does not change inline bytes.
    pub fn punch(&mut self, ino: Ino, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let overlaps = |entry: &Entry| matches!(*entry, Entry::Range { ino: file, offset, .. } if file == ino && offset < range.end);
        let later = self.entries.range(Key::range(ino, range.start)..);
        let cut: Vec<Key> =
            later.take_while(|(_, entry)| overlaps(entry)).map(|(key, _)| key.clone()).collect();
        for key in cut {
            let entry = self.entries.remove(&key);
            for rest in [0..range.start, range.end..u64::MAX] {
                let part = entry.as_ref().and_then(|entry| entry.clip(ino, rest));
                self.entries.extend(part.map(|part| (part.key(), part)));
            }
        }
        self.punch_old(ino, range);
    }

    /// Removes the logged writes of a file.
    pub fn drop_logged(&mut self, ino: Ino) {
        self.remove_all(Keys::logged(ino));
    }

    /// Removes an inode with its content, extended attributes and quota. Its names must be removed one by one.
    pub fn remove_inode(&mut self, ino: Ino) {
        self.remove_all(Keys::inode(ino));
        self.punch(ino, 0..u64::MAX);
        self.drop_logged(ino);
        self.remove(Key::quota(ino));
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether nothing has been changed.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    fn remove_all(&mut self, keys: Keys) {
        let pending: Vec<Key> =
            self.entries.range(&keys.start..&keys.end).map(|(key, _)| key.clone()).collect();
        for key in pending {
            self.entries.remove(&key);
        }
        self.bytes += CHANGE_BYTES + 2 * keys.start.0.len();
        self.removed.push(keys);
    }

    /// Removes a part of a file from the old index only.
    fn punch_old(&mut self, ino: Ino, Range { mut start, mut end }: Range<u64>) {
        while let Some((&(_, from), &to)) =
            self.punched.range((ino, 0)..=(ino, end)).next_back().filter(|(_, to)| **to >= start)
        {
            self.punched.remove(&(ino, from));
            (start, end) = (start.min(from), end.max(to));
        }
        self.punched.insert((ino, start), end);
        self.bytes += CHANGE_BYTES;
    }

    /// The new items in order, and the keys to remove from `old` before them.
    pub(crate) async fn resolve(mut self, old: &Index) -> Result<(Vec<Item>, KeySet), Error> {
        let files: Vec<Key> = self.sizes.keys().map(|ino| Key::inode(*ino)).collect();
        let before = old.get_all(&files).await?;
        for ((ino, size), before) in std::mem::take(&mut self.sizes).into_iter().zip(before) {
            if before.as_ref().and_then(size_of_file).is_some_and(|before| size < before) {
                self.punch_old(ino, size..u64::MAX);
            }
        }
        // An old range can survive in part only if it contains an edge of a punched part.
        let mut edges = Vec::new();
        for (&(ino, start), &end) in &self.punched {
            edges.extend(
                [start, end]
                    .into_iter()
                    .filter(|at| !matches!(*at, 0 | u64::MAX))
                    .map(|at| Key::range(ino, at)),
            );
            self.removed.push(Keys { start: Key::range(ino, start), end: Key::range(ino, end) });
        }
        let mut at_edges = old.ceilings(&edges).await?;
        at_edges.dedup();
        for entry in at_edges.iter().flatten() {
            self.keep_survivors(entry);
        }
        let items: Result<Vec<Item>, Error> = self.entries.into_iter().map(item).collect();
        Ok((items?, KeySet::new(self.removed)))
    }

    /// Adds the parts of an old range that are not punched. The last part replaces the old entry, unless that is removed anyway.
    fn keep_survivors(&mut self, old: &Entry) {
        let &Entry::Range { ino, offset, len, .. } = old else { return };
        let parts = self.punched.range((ino, 0)..(ino, offset + len)).rev();
        let (mut gaps, mut end) = (Vec::new(), u64::MAX);
        for (&(_, from), &to) in parts.take_while(|(_, to)| **to > offset) {
            gaps.push(to..end);
            end = from;
        }
        if !gaps.is_empty() {
            gaps.push(0..end);
        }
        self.entries
            .extend(gaps.into_iter().filter_map(|gap| old.clip(ino, gap)).map(|part| (part.key(), part)));
    }
}

fn size_of_file(entry: &Entry) -> Option<u64> {
    match entry {
        Entry::Inode { attributes, .. } if attributes.kind == NewKind::File => Some(attributes.size),
        _ => None,
    }
}

/// Encodes an entry, unless readers would refuse it or read something else.
fn item((key, entry): (Key, Entry)) -> Result<Item, Error> {
    let value = entry.encode();
    if Entry::decode(&key, &value).as_ref() != Some(&entry) {
        return Err(Error::Invalid(format!("cannot back up the invalid entry {}", hex::encode(&key.0))));
    }
    Ok(Item { key, value })
}
