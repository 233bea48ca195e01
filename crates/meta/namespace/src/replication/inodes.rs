//! How an inode differs between two snapshots, apart from its names and its map.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{Ino, VolumeId};

use super::changed::Pair;
use super::{Attributes, Record};
use crate::keys::{self, kind};
use crate::row::data::Inline;
use crate::row::inode::{self, Inode};
use crate::row::names::{Target, Xattr};
use crate::rows::{Rows, RowsError};
use crate::{FileKind, NewKind, row};

/// An inode that is linked in the later snapshot, with its state in both snapshots.
pub(crate) struct Survivor {
    pub(crate) ino: Ino,
    /// The inode in the earlier snapshot, or `None` if the receiver has to create it.
    pub(crate) old: Option<Inode>,
    pub(crate) new: Inode,
}

impl Survivor {
    pub(crate) fn of(ino: Ino, (old, new): (Option<Inode>, Option<Inode>)) -> Option<Survivor> {
        let new = new.filter(is_named)?;
        // An inode number can change its type: both sites of a split brain allocate the same numbers, and a rollback
        // can lead from one history to the other.
        Some(Survivor { ino, old: old.filter(|old| is_named(old) && old.kind == new.kind), new })
    }

    pub(crate) fn read(pair: &Pair<'_>, ino: Ino) -> Result<Option<Survivor>, RowsError> {
        let key = keys::inode(pair.volume, ino);
        Ok(Survivor::of(ino, (row::get(&pair.old, &key)?, row::get(&pair.new, &key)?)))
    }

    pub(super) fn records(&self, pair: &Pair<'_>) -> Result<Vec<Record>, RowsError> {
        let ino = self.ino;
        let old = self.old.as_ref().map(|old| Shown::read(&pair.old, pair.volume, ino, old)).transpose()?;
        let (old, new) = (old.unwrap_or_default(), Shown::read(&pair.new, pair.volume, ino, &self.new)?);
        let mut records = Vec::new();
        if new.attributes != old.attributes {
            records.extend(new.attributes.map(|attributes| Record::Inode { ino, attributes }));
        }
        if new.inline != old.inline {
            records.push(Record::Inline { ino, bytes: new.inline });
        }
        // Remove old attribute values first, so that the total never exceeds the limit for an inode.
        let removed = old.xattrs.iter().filter(|(name, value)| new.xattrs.get(*name) != Some(value));
        records.extend(removed.map(|(name, _)| Record::Xattr { ino, name: name.clone(), value: None }));
        let added = new.xattrs.into_iter().filter(|(name, value)| old.xattrs.get(name) != Some(value));
        records.extend(added.map(|(name, value)| Record::Xattr { ino, name, value: Some(value) }));
        Ok(records)
    }
}

/// Whether the inode is linked. Files that are open but unlinked are not replicated.
pub(super) fn is_named(inode: &Inode) -> bool {
    inode.nlink > 0
}

/// The replicated state of an inode in one snapshot: its attributes, inline bytes and extended attributes.
#[derive(Default)]
struct Shown {
    attributes: Option<Attributes>,
    inline: Vec<u8>,
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Shown {
    fn read(rows: &dyn Rows, volume: VolumeId, ino: Ino, inode: &Inode) -> Result<Shown, RowsError> {
        let key = |kind| keys::of_inode(volume, kind, ino);
        let kind = match inode.kind {
            FileKind::File => NewKind::File,
            FileKind::Directory => NewKind::Directory,
            FileKind::Symlink => NewKind::Symlink(
                row::get::<Target>(rows, &key(kind::SYMLINK))?.map_or(Vec::new(), |row| row.path),
            ),
            FileKind::Fifo => NewKind::Fifo,
            FileKind::Socket => NewKind::Socket,
            FileKind::CharDevice => NewKind::CharDevice(inode.rdev),
            FileKind::BlockDevice => NewKind::BlockDevice(inode.rdev),
        };
        let Inode { mode, uid, gid, size, atime, mtime, ctime, btime, .. } = *inode;
        let attributes = Some(Attributes { kind, mode, uid, gid, size, atime, mtime, ctime, btime });
        let mut shown = Shown { attributes, ..Shown::default() };
        if inode.has(inode::INLINE) {
            shown.inline = row::get::<Inline>(rows, &key(kind::INLINE))?.map_or(Vec::new(), |row| row.bytes);
        }
        if inode.xattr_bytes > 0 {
            let prefix = key(kind::XATTR);
            row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, Xattr { value }| {
                shown.xattrs.insert(key[prefix.len()..].to_vec(), value);
                true
            })?;
        }
        Ok(shown)
    }
}
