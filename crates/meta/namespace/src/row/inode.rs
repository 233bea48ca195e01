//! Inode rows (`I`).

use types::{Dseq, Grant, Ino, Nanos};

use crate::owners::Owner;
use crate::query::{Attr, FileKind};
use crate::wire::wire_struct;

/// Inode flag: an inline row (`N`) holds the file's first bytes.
pub(crate) const INLINE: u32 = 1;
/// Inode flag: some map rows were truncated away but are not deleted yet. A tail row says which.
pub(crate) const TAIL: u32 = 2;

/// An inode as it is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Inode {
    pub(crate) kind: FileKind,
    /// The permission, set-ID and sticky bits (0o7777).
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) rdev: u32,
    pub(crate) nlink: u32,
    pub(crate) size: u64,
    /// Allocated bytes: the 4 KiB blocks that each map row touches, plus one block for an inline row.
    pub(crate) allocated: u64,
    pub(crate) atime: Nanos,
    pub(crate) mtime: Nanos,
    pub(crate) ctime: Nanos,
    pub(crate) btime: Nanos,
    pub(crate) change: u64,
    /// With `cookie`, the directory entry of a directory, or of a file whose `nlink` is 1. Otherwise 0: a file with
    /// several links has a back-pointer row (`P`) for each.
    pub(crate) parent: Ino,
    pub(crate) cookie: u64,
    /// The latest write grant for this file. Commits under older grants are refused.
    pub(crate) grant: Grant,
    /// The sequence number of the last write under `grant` that is committed.
    pub(crate) applied: Dseq,
    /// A combination of [`INLINE`] and [`TAIL`].
    pub(crate) flags: u32,
    /// The generation of map rows written from now on; see [`super::reclaim::Tail`].
    pub(crate) map_gen: u32,
    /// The total length of the names and values of its extended attributes.
    pub(crate) xattr_bytes: u32,
    /// The project label: the nearest enclosing directory with a quota, which may be the inode itself, or 0. The inode
    /// counts toward that quota.
    pub(crate) project: Ino,
}
wire_struct!(Inode {
    kind,
    mode,
    uid,
    gid,
    rdev,
    nlink,
    size,
    allocated,
    atime,
    mtime,
    ctime,
    btime,
    change,
    parent,
    cookie,
    grant,
    applied,
    flags,
    map_gen,
    xattr_bytes,
    project
});

impl Inode {
    pub(crate) fn attr(&self, ino: Ino) -> Attr {
        Attr {
            ino,
            kind: self.kind,
            mode: self.mode,
            nlink: self.nlink,
            uid: self.uid,
            gid: self.gid,
            rdev: self.rdev,
            size: self.size,
            allocated: self.allocated,
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            btime: self.btime,
            change: self.change,
            grant: self.grant,
            applied: self.applied,
            project: self.project,
        }
    }

    pub(crate) fn owners(&self) -> [Owner; 2] {
        Owner::both(self.uid, self.gid)
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.kind == FileKind::Directory
    }

    pub(crate) fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// Whether the inode may have map rows. It has none if an inline row explains all its allocated bytes and no
    /// truncated rows are waiting for reclaim.
    pub(crate) fn may_have_map(&self) -> bool {
        let inline = if self.has(INLINE) { types::BLOCK } else { 0 };
        self.allocated != inline || self.has(TAIL)
    }

    pub(crate) fn set(&mut self, flag: u32, on: bool) {
        if on {
            self.flags |= flag;
        } else {
            self.flags &= !flag;
        }
    }

    /// Updates the ctime and the change counter, after a change of attributes.
    pub(crate) fn touch_ctime(&mut self, now: Nanos) {
        self.ctime = now;
        // Only a corrupt row has the largest value. Wrapping still shows that the inode has changed.
        self.change = self.change.wrapping_add(1);
    }

    /// Updates the mtime, the ctime and the change counter, after a change of a file's data or a directory's entries.
    pub(crate) fn touch_mtime(&mut self, now: Nanos) {
        self.mtime = now;
        self.touch_ctime(now);
    }
}
