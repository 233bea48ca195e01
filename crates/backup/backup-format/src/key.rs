//! The keys of the index.
//!
//! A key begins with its section, and the sections have the order of a full replication stream. So a full backup appends to the
//! tree, and a restore is one scan.

use namespace::Owner;
use types::Ino;

/// The first byte of a key.
pub(crate) mod section {
    pub(crate) const INODE: u8 = 1;
    pub(crate) const NAME: u8 = 2;
    pub(crate) const RANGE: u8 = 3;
    pub(crate) const LOGGED: u8 = 4;
    pub(crate) const QUOTA: u8 = 5;
    pub(crate) const OWNER_QUOTA: u8 = 6;
}

/// What follows the inode number in the first section.
pub(crate) mod part {
    pub(crate) const ATTRIBUTES: u8 = 0;
    pub(crate) const INLINE: u8 = 1;
    pub(crate) const XATTR: u8 = 2;
}

/// The most bytes of a key: that of an extended attribute with the longest name.
pub(crate) const KEY_MAX: usize = 265;

/// The position of an entry in the index. Keys are ordered by their bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Key(pub Vec<u8>);

impl Key {
    fn of(section: u8, ino: Ino, rest: &[u8]) -> Key {
        Key([&[section], &ino.0.to_be_bytes()[..], rest].concat())
    }

    /// The attributes of an inode.
    pub fn inode(ino: Ino) -> Key {
        Key::of(section::INODE, ino, &[part::ATTRIBUTES])
    }

    /// The inline bytes of a file.
    pub fn inline(ino: Ino) -> Key {
        Key::of(section::INODE, ino, &[part::INLINE])
    }

    /// An extended attribute.
    pub fn xattr(ino: Ino, name: &[u8]) -> Key {
        Key::of(section::INODE, ino, &[&[part::XATTR], name].concat())
    }

    /// A name in a directory.
    pub fn name(dir: Ino, name: &[u8]) -> Key {
        Key::of(section::NAME, dir, name)
    }

    /// The range whose last byte is at `last`. The first key at or after that of an offset therefore belongs to the range that
    /// contains the offset, if any does.
    pub fn range(ino: Ino, last: u64) -> Key {
        Key::of(section::RANGE, ino, &last.to_be_bytes())
    }

    /// A logged write.
    pub fn logged(ino: Ino, sequence: u64) -> Key {
        Key::of(section::LOGGED, ino, &sequence.to_be_bytes())
    }

    /// The quota of a directory.
    pub fn quota(dir: Ino) -> Key {
        Key::of(section::QUOTA, dir, &[])
    }

    /// The quota of a user or group.
    pub fn owner_quota(owner: Owner) -> Key {
        Key([&[section::OWNER_QUOTA, owner.kind as u8], &owner.id.to_be_bytes()[..]].concat())
    }

    /// The smallest key that is greater.
    pub(crate) fn successor(&self) -> Key {
        Key([&self.0[..], &[0]].concat())
    }
}

/// A range of keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Keys {
    /// The first key.
    pub start: Key,
    /// The key after the last one.
    pub end: Key,
}

impl Keys {
    /// All keys.
    pub fn all() -> Keys {
        Keys { start: Key::default(), end: Key(vec![u8::MAX]) }
    }

    /// All keys that are greater than this one.
    pub fn after(key: &Key) -> Keys {
        Keys { start: key.successor(), ..Keys::all() }
    }

    /// One key.
    pub fn only(key: Key) -> Keys {
        Keys { end: key.successor(), start: key }
    }

    /// The attributes, inline bytes and extended attributes of an inode.
    pub fn inode(ino: Ino) -> Keys {
        Keys::of(section::INODE, ino)
    }

    /// The names in a directory.
    pub fn names(dir: Ino) -> Keys {
        Keys::of(section::NAME, dir)
    }

    /// The ranges of a file.
    pub fn ranges(ino: Ino) -> Keys {
        Keys::of(section::RANGE, ino)
    }

    /// The ranges of a file that end after `offset`.
    pub fn ranges_from(ino: Ino, offset: u64) -> Keys {
        Keys { start: Key::range(ino, offset), ..Keys::ranges(ino) }
    }

    /// The logged writes of a file.
    pub fn logged(ino: Ino) -> Keys {
        Keys::of(section::LOGGED, ino)
    }

    /// The attributes, inline bytes and extended attributes of all inodes.
    pub fn all_inodes() -> Keys {
        Keys::section(section::INODE)
    }

    /// The names in all directories.
    pub fn all_names() -> Keys {
        Keys::section(section::NAME)
    }

    /// The ranges of all files.
    pub fn all_ranges() -> Keys {
        Keys::section(section::RANGE)
    }

    /// The logged writes of all files.
    pub fn all_logged() -> Keys {
        Keys::section(section::LOGGED)
    }

    /// Whether the key is in the range.
    pub fn contains(&self, key: &Key) -> bool {
        self.start <= *key && *key < self.end
    }

    fn section(section: u8) -> Keys {
        Keys { start: Key(vec![section]), end: Key(vec![section + 1]) }
    }

    fn of(section: u8, ino: Ino) -> Keys {
        let end =
            ino.0.checked_add(1).map_or(Key(vec![section + 1]), |next| Key::of(section, Ino(next), &[]));
        Keys { start: Key::of(section, ino, &[]), end }
    }
}

/// A set of keys, as ascending ranges that do not touch.
pub(crate) struct KeySet(Vec<Keys>);

impl KeySet {
    pub(crate) fn new(mut ranges: Vec<Keys>) -> KeySet {
        ranges.retain(|keys| keys.start < keys.end);
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let is_joined = next.start <= kept.end;
            if is_joined && next.end > kept.end {
                kept.end = std::mem::take(&mut next.end);
            }
            is_joined
        });
        KeySet(ranges)
    }

    /// The first range that ends after the key.
    fn first_after(&self, key: &Key) -> Option<&Keys> {
        self.0.get(self.0.partition_point(|keys| keys.end <= *key))
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.first_after(key).is_some_and(|keys| keys.start <= *key)
    }

    pub(crate) fn overlaps(&self, other: &Keys) -> bool {
        self.first_after(&other.start).is_some_and(|keys| keys.start < other.end)
    }

    pub(crate) fn covers(&self, other: &Keys) -> bool {
        self.first_after(&other.start).is_some_and(|keys| keys.start <= other.start && other.end <= keys.end)
    }
}
