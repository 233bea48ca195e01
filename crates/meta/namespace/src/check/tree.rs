//! Checks the back-pointers, extended attributes and symlink targets of inodes, and their link counts.

use types::Ino;

use super::files::{Inodes, Seen, Window};
use super::{Check, Fault};
use crate::acl;
use crate::encrypted_values::ValueKind;
use crate::keys::{self, KeyReader, kind};
use crate::query::FileKind;
use crate::row;
use crate::row::names::{Dentry, Target, Xattr};
use crate::row::volume::Volume;
use crate::rows::RowsError;

/// The first two numbers after a key's prefix, such as an inode number and a cookie.
pub(super) fn numbers(key: &[u8]) -> (u64, u64) {
    let Some((_, _, mut rest)) = KeyReader::open(key) else { return (0, 0) };
    (rest.u64().unwrap_or(0), rest.u64().unwrap_or(0))
}

impl Check<'_> {
    /// Checks back-pointers, extended attributes and symlink targets, and the inode fields that count them and the
    /// directory entries.
    pub(super) fn attributes(
        &mut self,
        volume: &Volume,
        window: &Window,
        inodes: &mut Inodes,
    ) -> Result<(), RowsError> {
        let id = self.id;
        let mut lost = None;
        self.each_in(&window.keys(id, kind::PARENT), |check, key, _: row::Empty| {
            let (ino, dir) = numbers(key);
            let dentry = check.one::<Dentry>(&keys::dentry(id, Ino(dir), keys::last_u64(key)));
            match (dentry, inodes.get_mut(&ino)) {
                (Ok(Some(dentry)), Some(seen)) if dentry.ino == Ino(ino) => seen.pointers += 1,
                (Ok(_), _) => check.problem(key, Fault::NoSuchName),
                (Err(error), _) => lost = Some(error),
            }
        })?;
        self.each_in(&window.keys(id, kind::XATTR), |check, key, row: Xattr| {
            match inodes.get_mut(&numbers(key).0) {
                Some(seen) => {
                    let name = &key[keys::PREFIX + 8..];
                    seen.xattrs += 1;
                    let len = volume.plain_len(ValueKind::Xattr(name), &row.value);
                    seen.xattr_bytes += (name.len() + len) as u64;
                    if acl::is_acl(name) && !acl::is_sound(&seen.inode, name, &row.value) {
                        check.problem(key, Fault::WrongAcl);
                    }
                }
                None => check.problem(key, Fault::NoInode),
            }
        })?;
        self.each_in(&window.keys(id, kind::SYMLINK), |check, key, row: Target| {
            match inodes.get_mut(&keys::last_u64(key)) {
                Some(seen) if seen.inode.kind == FileKind::Symlink => {
                    seen.target = true;
                    if seen.inode.size != volume.plain_len(ValueKind::LinkTarget, &row.path) as u64 {
                        check.problem(key, Fault::WrongLength);
                    }
                }
                _ => check.problem(key, Fault::NoInode),
            }
        })?;
        for (ino, seen) in inodes.iter() {
            self.counts(Ino(*ino), seen);
        }
        lost.map_or(Ok(()), Err)
    }

    fn counts(&mut self, ino: Ino, seen: &Seen) {
        let key = keys::inode(self.id, ino);
        let nlink = u64::from(seen.inode.nlink);
        if seen.inode.is_dir() {
            let named = u64::from(ino == Ino::ROOT || seen.names > 0);
            let counted = if named == 0 { 0 } else { 2 + u64::from(seen.subdirs) };
            self.compare(&key, "nlink", nlink, counted);
            if seen.names > 1 || (ino == Ino::ROOT && seen.names > 0) {
                self.problem(&key, Fault::NameTwice);
            }
        } else {
            self.compare(&key, "nlink", nlink, u64::from(seen.names));
            let pointers = if nlink > 1 { nlink } else { 0 };
            self.compare(&key, "back-pointers", pointers, u64::from(seen.pointers));
        }
        if (seen.inode.kind == FileKind::Symlink) != seen.target {
            self.problem(&key, Fault::WrongLength);
        }
        if nlink == 0 && seen.pinned == seen.condemned {
            let why = if seen.pinned {
                "is both open and queued for reclaim"
            } else {
                "is neither open nor queued for reclaim"
            };
            self.problem(&key, Fault::Nameless(why));
        }
    }
}
