//! Directory entries: lookup, creation and hard links.
//!
//! A directory entry is keyed by its directory and its readdir *cookie*, and not by its name. Readdir must be able to
//! resume at a numeric position, however the directory has changed since. With this key, one row serves both lookups
//! and listings.
//!
//! The cookie is a keyed hash of the name, shifted left by 8 bits. Names with the same hash share those 256 cookies,
//! and a new name takes the lowest free one. An entry keeps its cookie as long as it exists. A lookup reads the first
//! cookie, and scans all 256 if the name is not there. The hash key is secret, so users cannot choose names that
//! collide.
//!
//! Every linked inode also points back at its entries, so that its path can be found:
//!
//! - A directory, or a file with one link, stores its parent and cookie in the inode.
//! - A file with several links stores 0 there, and has one back-pointer row (`P`) for each link.
//!
//! [`add_pointer`] and [`drop_pointer`] convert between the two forms when the link count passes between 1 and 2.

use alloc::format;
use alloc::vec::Vec;
use core::hash::Hasher;
use siphasher::sip::SipHasher24;
use types::{Errno, Ino, SessionId, VolumeId};

use crate::acl;
use crate::command::{Cred, NewKind, Reply};
use crate::encrypted_values::ValueKind;
use crate::footprint;
use crate::keys::{self, KeyReader};
use crate::limits::{NAME_MAX, SYMLINK_MAX};
use crate::projects;
use crate::query::FileKind;
use crate::row;
use crate::row::Empty;
use crate::row::inode::Inode;
use crate::row::names::{Dentry, Target};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};

/// The highest link count of an inode, which also limits a directory's subdirectories. XFS has the same limit.
const NLINK_MAX: u32 = i32::MAX as u32;

const S_ISGID: u32 = 0o2000;

/// Checks that `name` is a valid file name.
pub(crate) fn check(name: &[u8]) -> Result<(), Errno> {
    if name.len() > NAME_MAX {
        return Err(Errno::ENAMETOOLONG);
    }
    if name.is_empty() || name == b"." || name == b".." || name.iter().any(|c| matches!(c, b'/' | 0)) {
        return Err(Errno::EINVAL);
    }
    Ok(())
}

/// The first of the 256 cookies that belong to this name's hash.
pub(crate) fn first_cookie(volume: &Volume, name: &[u8]) -> u64 {
    let mut hasher = SipHasher24::new_with_key(&volume.hash_key);
    hasher.write(name);
    let bits = u32::from(volume.hash_bits).clamp(1, 55);
    // Avoid the hash 0, whose cookies are reserved for the start, `.` and `..`. Cookies stay below 2^63, so they are a
    // positive off_t.
    (hasher.finish() >> (64 - bits)).max(1) << 8
}

/// Looks up a name in a directory. Returns its cookie and its entry.
pub(crate) fn find(
    rows: &dyn Rows,
    id: VolumeId,
    volume: &Volume,
    dir: Ino,
    name: &[u8],
) -> Result<Option<(u64, Dentry)>, RowsError> {
    // An existing name is nearly always at the first cookie of its hash. Try that first, since a point read is much
    // cheaper than a scan.
    let first = first_cookie(volume, name);
    let dentry: Option<Dentry> = row::get(rows, &keys::dentry(id, dir, first))?;
    if let Some(dentry) = dentry.filter(|dentry| dentry.name == name) {
        return Ok(Some((first, dentry)));
    }
    Ok(search(rows, id, volume, dir, name)?.found)
}

/// The result of scanning the 256 cookies of a name's hash.
pub(crate) struct Search {
    /// The first cookie of the name's hash.
    pub(crate) first: u64,
    /// The name's cookie and entry, if it exists.
    pub(crate) found: Option<(u64, Dentry)>,
    /// The lowest free cookie of the hash. It is meaningful only if the name was not found.
    free: Option<u64>,
}

impl Search {
    /// The cookie to use for the new name. `ENOSPC` if 256 names already have the same hash.
    pub(crate) fn vacant(&self) -> Result<u64, Errno> {
        self.free.ok_or(Errno::ENOSPC)
    }
}

/// As [`find`], but also finds a free cookie, for a command that creates the name if it is missing.
pub(crate) fn search(
    rows: &dyn Rows,
    id: VolumeId,
    volume: &Volume,
    dir: Ino,
    name: &[u8],
) -> Result<Search, RowsError> {
    let first = first_cookie(volume, name);
    let (from, to) = (keys::dentry(id, dir, first), keys::dentry(id, dir, first + 256));
    let mut found = None;
    let mut free = first;
    row::scan(rows, &from, &to, false, &mut |key, dentry: Dentry| {
        let cookie = keys::last_u64(key);
        if cookie == free {
            free += 1;
        }
        if dentry.name == name {
            found = Some((cookie, dentry));
            return false;
        }
        true
    })?;
    Ok(Search { first, found, free: (free < first + 256).then_some(free) })
}

/// Looks up a name that must exist; `ENOENT` otherwise.
pub(crate) fn existing(tx: &Tx<'_, '_>, dir: Ino, name: &[u8]) -> Outcome<(u64, Dentry)> {
    Ok(find(tx.over, tx.id, &tx.volume, dir, name)?.ok_or(Errno::ENOENT)?)
}

/// Finds the cookie for a new name. `EEXIST` if the name exists.
fn vacant(tx: &Tx<'_, '_>, dir: Ino, name: &[u8]) -> Outcome<u64> {
    let search = search(tx.over, tx.id, &tx.volume, dir, name)?;
    if search.found.is_some() {
        return Err(Errno::EEXIST.into());
    }
    Ok(search.vacant()?)
}

/// Adds a directory entry, and returns its cookie. The caller updates timestamps and link counts.
pub(crate) fn place(tx: &mut Tx<'_, '_>, dir: Ino, name: &[u8], ino: Ino, kind: FileKind) -> Outcome<u64> {
    let cookie = vacant(tx, dir, name)?;
    place_at(tx, dir, cookie, name, ino, kind);
    Ok(cookie)
}

/// Stores a directory entry at a cookie that is free, or that already belongs to this name.
pub(crate) fn place_at(tx: &mut Tx<'_, '_>, dir: Ino, cookie: u64, name: &[u8], ino: Ino, kind: FileKind) {
    let key = keys::dentry(tx.id, dir, cookie);
    tx.put(key, &Dentry { ino, kind, name: name.to_vec() });
}

/// Increments a link count, for a new hard link or subdirectory. `EMLINK` at the limit.
pub(crate) fn raise_nlink(inode: &mut Inode) -> Result<(), Errno> {
    if inode.nlink >= NLINK_MAX {
        return Err(Errno::EMLINK);
    }
    inode.nlink += 1;
    Ok(())
}

/// Decrements a link count. It saturates, because a wrong count is for fsck to report and must not stop the replica.
pub(crate) fn lower_nlink(inode: &mut Inode) {
    inode.nlink = inode.nlink.saturating_sub(1);
}

/// The requested permissions of a new inode.
#[derive(Clone, Copy)]
pub(crate) struct NewMode {
    /// The mode that the caller passed.
    pub(crate) asked: u32,
    /// The caller's umask, which is ignored if the directory has a default ACL.
    pub(crate) umask: u32,
}

/// open(2) with `O_CREAT`, mkdir(2), mknod(2), symlink(2).
pub(crate) fn create(
    tx: &mut Tx<'_, '_>,
    parent: Ino,
    name: &[u8],
    kind: &NewKind,
    mode: NewMode,
    cred: Cred,
) -> Outcome<Reply> {
    check(name)?;
    tx.dir(parent)?;
    let cookie = vacant(tx, parent, name)?;
    let (file_kind, rdev) = kind_and_device(kind);
    let (inode, lists) = new_inode_in(tx, parent, file_kind, mode, cred)?;
    let mut inode = Inode { rdev, parent, cookie, ..inode };
    let now = tx.now;
    let dir = tx.edit(parent)?;
    dir.touch_mtime(now);
    if file_kind == FileKind::Directory {
        raise_nlink(dir)?;
        inode.nlink = 2;
    }
    if let NewKind::Symlink(path) = kind {
        inode.size = target_len(&tx.volume, path)? as u64;
    }
    let size = inode.size;
    let ino = tx.add_inode(inode)?;
    lists.store(tx, ino)?;
    place_at(tx, parent, cookie, name, ino, file_kind);
    if let NewKind::Symlink(path) = kind {
        let key = keys::of_inode(tx.id, keys::kind::SYMLINK, ino);
        tx.put(key, &Target { path: path.clone() });
        tx.attributes_added += footprint::of_row(size as usize);
    }
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

/// The type of a new inode, and its device number.
pub(crate) fn kind_and_device(kind: &NewKind) -> (FileKind, u32) {
    match kind {
        NewKind::File => (FileKind::File, 0),
        NewKind::Directory => (FileKind::Directory, 0),
        NewKind::Symlink(_) => (FileKind::Symlink, 0),
        NewKind::Fifo => (FileKind::Fifo, 0),
        NewKind::Socket => (FileKind::Socket, 0),
        NewKind::CharDevice(number) => (FileKind::CharDevice, *number),
        NewKind::BlockDevice(number) => (FileKind::BlockDevice, *number),
    }
}

/// Checks that `path` is a valid symlink target, and returns the size of its link. Whoever encrypts a target checks it for NULs.
pub(crate) fn target_len(volume: &Volume, path: &[u8]) -> Outcome<usize> {
    let len = volume.plain_len(ValueKind::LinkTarget, path);
    if len == 0 || (!volume.encrypts_attributes() && path.contains(&0)) {
        return Err(Errno::EINVAL.into());
    }
    if len > SYMLINK_MAX {
        return Err(Errno::ENAMETOOLONG.into());
    }
    Ok(len)
}

/// Builds a new inode with what it inherits from its directory: ACLs, the project label, and the group if the directory
/// is set-group-ID.
fn new_inode_in(
    tx: &mut Tx<'_, '_>,
    parent: Ino,
    kind: FileKind,
    mode: NewMode,
    cred: Cred,
) -> Outcome<(Inode, acl::Inherited)> {
    let dir = tx.dir(parent)?;
    let (dir_mode, dir_gid, project) = (dir.mode, dir.gid, dir.project);
    let (lists, mode) = match kind {
        FileKind::Symlink => (acl::Inherited::default(), 0o777),
        _ => acl::Inherited::of(tx, parent, mode.asked & 0o7777, mode.umask)?,
    };
    let (uid, gid) = (cred.uid, cred.gid);
    let mut inode = Inode { mode, uid, gid, project, ..Inode::new(kind, tx.now) };
    if dir_mode & S_ISGID != 0 {
        inode.gid = dir_gid;
        if inode.is_dir() {
            inode.mode |= S_ISGID;
        }
    }
    Ok((inode, lists))
}

/// open(2) with `O_TMPFILE`. The directory does not change.
pub(crate) fn create_nameless(
    tx: &mut Tx<'_, '_>,
    parent: Ino,
    mode: NewMode,
    cred: Cred,
    session: SessionId,
) -> Outcome<Reply> {
    let (inode, lists) = new_inode_in(tx, parent, FileKind::File, mode, cred)?;
    let ino = tx.add_inode(inode)?;
    lists.store(tx, ino)?;
    // Pin it only for this session, since no other can have it open.
    tx.keep_for(ino, Vec::from([session]))?;
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

/// link(2).
pub(crate) fn link(tx: &mut Tx<'_, '_>, ino: Ino, parent: Ino, name: &[u8]) -> Outcome<Reply> {
    check(name)?;
    let inode = tx.inode(ino)?;
    let kind = inode.kind;
    if inode.is_dir() {
        return Err(Errno::EPERM.into());
    }
    let label = tx.dir(parent)?.project;
    projects::link(tx, ino, label)?;
    let cookie = place(tx, parent, name, ino, kind)?;
    let now = tx.now;
    raise_nlink(tx.edit(ino)?)?;
    add_pointer(tx, ino, parent, cookie)?;
    tx.edit(ino)?.touch_ctime(now);
    tx.edit(parent)?.touch_mtime(now);
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

/// Records the back-pointer for a new link. The inode's `nlink` must include that link already.
pub(crate) fn add_pointer(tx: &mut Tx<'_, '_>, ino: Ino, dir: Ino, cookie: u64) -> Outcome<()> {
    let inode = tx.edit(ino)?;
    if inode.nlink == 1 {
        inode.parent = dir;
        inode.cookie = cookie;
        // The inode was unlinked and pinned until now. It no longer needs the pin.
        tx.over.delete(keys::of_inode(tx.id, keys::kind::PINNED, ino));
        return Ok(());
    }
    if inode.nlink == 2 {
        let (only_dir, only_cookie) = (inode.parent, inode.cookie);
        inode.parent = Ino(0);
        inode.cookie = 0;
        let key = keys::parent(tx.id, ino, only_dir, only_cookie);
        tx.put(key, &Empty);
    }
    let key = keys::parent(tx.id, ino, dir, cookie);
    tx.put(key, &Empty);
    tx.attributes_added += footprint::LINK;
    Ok(())
}

/// Removes the back-pointer of a removed link. The inode must not be a directory, and its `nlink` must be decremented
/// already and still be at least 1.
pub(crate) fn drop_pointer(tx: &mut Tx<'_, '_>, ino: Ino, dir: Ino, cookie: u64) -> Outcome<()> {
    tx.over.delete(keys::parent(tx.id, ino, dir, cookie));
    tx.attributes_removed += footprint::LINK;
    if tx.inode(ino)?.nlink > 1 {
        return projects::names_changed(tx, ino);
    }
    let prefix = keys::of_inode(tx.id, keys::kind::PARENT, ino);
    let last = tx.first::<Empty>(&prefix, &keys::after(&prefix))?;
    let (key, _) = last.ok_or_else(|| missing_back_pointer(ino))?;
    let mut parts = KeyReader::open(&key).ok_or_else(|| missing_back_pointer(ino))?.2;
    let (Some(_), Some(dir), Some(cookie)) = (parts.u64(), parts.u64(), parts.u64()) else {
        return Err(missing_back_pointer(ino).into());
    };
    tx.over.delete(key);
    let inode = tx.edit(ino)?;
    inode.parent = Ino(dir);
    inode.cookie = cookie;
    projects::names_changed(tx, ino)
}

fn missing_back_pointer(ino: Ino) -> RowsError {
    RowsError(format!("inode {ino} has a name without a back-pointer row"))
}

/// Updates the inode's back-pointer after a rename. `from` and `to` are each a directory and a cookie.
pub(crate) fn move_pointer(tx: &mut Tx<'_, '_>, ino: Ino, from: (Ino, u64), to: (Ino, u64)) -> Outcome<()> {
    let inode = tx.edit(ino)?;
    if inode.is_dir() || inode.nlink == 1 {
        inode.parent = to.0;
        inode.cookie = to.1;
        return projects::names_changed(tx, ino);
    }
    tx.over.delete(keys::parent(tx.id, ino, from.0, from.1));
    let key = keys::parent(tx.id, ino, to.0, to.1);
    tx.put(key, &Empty);
    projects::names_changed(tx, ino)
}
