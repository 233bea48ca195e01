//! Inode attributes: chmod(2), chown(2), utimensat(2), and the side effects of reads and writes on attributes.
//!
//! These commands check no permissions. The kernel has done so with the caller's groups and capabilities, which
//! commands do not carry.

use types::{Dseq, Errno, Feature, Grant, Ino, Nanos};

use crate::acl;
use crate::command::{Reply, SetAttr, SetTime};
use crate::row::inode::Inode;
use crate::tx::{Outcome, Tx};
use crate::{intent, owners, truncate, xattrs};

const S_ISUID: u32 = 0o4000;
const S_ISGID: u32 = 0o2000;
const S_IXGRP: u32 = 0o0010;

/// The age in nanoseconds (one day) from which relatime always updates the atime.
const RELATIME: i64 = 24 * 60 * 60 * 1_000_000_000;

/// Applies a `SetAttr` command, which may also truncate the file.
pub(crate) fn set_attr(
    tx: &mut Tx<'_, '_>,
    ino: Ino,
    set: &SetAttr,
    kill: bool,
    applied: Option<(Grant, Dseq)>,
) -> Outcome<Reply> {
    let former = tx.inode(ino)?.owners();
    if let Some(size) = set.size {
        if let Some((grant, dseq)) = applied {
            let inode = tx.edit(ino)?;
            if inode.grant != grant {
                return Err(Errno::ESTALE.into());
            }
            let before = inode.applied;
            inode.applied = before.max(dseq);
            intent::retire(tx, ino, before, dseq)?;
        }
        let inode = tx.inode(ino)?;
        // Only its buffered writes made the file longer. Logged ones have reserved their blocks.
        let drops_reserved = applied.is_some() && inode.size == size && inode.allocated > size;
        truncate::truncate(tx, ino, size)?;
        if drops_reserved && tx.has(Feature::LoggedWrites)? {
            truncate::free_from(tx, ino, size)?;
        }
    }
    let now = tx.now;
    if *set != SetAttr::default() {
        let inode = tx.edit(ino)?;
        change(inode, set, now);
        if set.size.is_none() {
            inode.touch_ctime(now);
        }
    }
    owners::transfer(tx, ino, former)?;
    if set.mode.is_some() {
        acl::follow_mode(tx, ino)?;
    }
    if kill {
        kill_priv(tx, ino)?;
    }
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

fn change(inode: &mut Inode, set: &SetAttr, now: Nanos) {
    let time = |set: SetTime| match set {
        SetTime::Now => now,
        SetTime::To(time) => time,
    };
    inode.mode = set.mode.map_or(inode.mode, |mode| mode & 0o7777);
    inode.uid = set.uid.unwrap_or(inode.uid);
    inode.gid = set.gid.unwrap_or(inode.gid);
    inode.atime = set.atime.map_or(inode.atime, time);
    inode.mtime = set.mtime.map_or(inode.mtime, time);
}

/// Clears set-user-ID and the file capabilities after a write by an unprivileged caller. Set-group-ID is cleared only
/// if the group may execute the file; otherwise it marks mandatory locking (Linux: `setattr_should_drop_suidgid`).
pub(crate) fn kill_priv(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
    let now = tx.now;
    let inode = tx.inode(ino)?;
    if inode.is_dir() {
        return Ok(());
    }
    let mode = without_set_id(inode.mode);
    let changed = mode != inode.mode;
    if changed {
        let inode = tx.edit(ino)?;
        inode.mode = mode;
        inode.touch_ctime(now);
    }
    xattrs::drop_capability(tx, ino)
}

/// Whether a read updates the atime under the rules of relatime: the atime is not after the mtime or ctime, or is a day
/// old.
pub fn is_due_for_touch(atime: Nanos, mtime: Nanos, ctime: Nanos, now: Nanos) -> bool {
    atime <= mtime || atime <= ctime || now.0.saturating_sub(atime.0) >= RELATIME
}

/// Updates the atime after a read, if it is due. The change counter stays the same, so that no cache becomes stale.
pub(crate) fn touch(tx: &mut Tx<'_, '_>, ino: Ino, at: Nanos) -> Outcome<Reply> {
    let at = at.min(tx.now);
    let is_read_only = tx.volume.is_read_only();
    let inode = tx.inode(ino)?;
    if !is_read_only && at > inode.atime && is_due_for_touch(inode.atime, inode.mtime, inode.ctime, at) {
        tx.edit(ino)?.atime = at;
    }
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

/// A file's mode after a write by a caller who may not keep its set-ID bits.
pub(crate) fn without_set_id(mode: u32) -> u32 {
    let cleared = if mode & S_IXGRP != 0 { S_ISUID | S_ISGID } else { S_ISUID };
    mode & !cleared
}
