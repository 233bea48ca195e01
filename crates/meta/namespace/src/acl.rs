//! POSIX access control lists (ACLs): acl(5), POSIX 1003.1e draft 17.
//!
//! An ACL is an extended attribute in the format that Linux passes to filesystems
//! (include/uapi/linux/posix_acl_xattr.h): `version u32 = 2`, then entries of `tag u16, permissions u16, id u32`, all
//! little-endian. The kernel enforces ACLs. This module validates them, keeps them consistent with the mode, and
//! implements inheritance.

use alloc::vec::Vec;
use types::{Errno, Ino};

use crate::command::Cred;
use crate::footprint;
use crate::keys;
use crate::query::FileKind;
use crate::row::inode::Inode;
use crate::row::names::Xattr;
use crate::tx::{Outcome, Tx};

/// The name of the extended attribute that contains a file's access control list.
pub const ACCESS_ACL: &[u8] = b"system.posix_acl_access";

/// The name of the extended attribute with a directory's default ACL, which new files in it inherit.
pub(crate) const DEFAULT: &[u8] = b"system.posix_acl_default";

const VERSION: u32 = 2;
const HEADER: usize = 4;
const ENTRY: usize = 8;

/// The largest ACL, 511 entries. The kernel reads ACLs into a buffer of one page, and accepts no longer ones.
const BYTES_MAX: usize = 4096;

const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// The id of entries without a user or group.
const NO_ID: u32 = u32::MAX;

/// `r`, `w` and `x` of all three classes.
const PERMISSIONS: u32 = 0o777;

/// Whether an extended attribute is an access control list.
pub(crate) fn is_acl(name: &[u8]) -> bool {
    name == ACCESS_ACL || name == DEFAULT
}

/// Whether an access list grants all of the `wanted` bits (4, 2 and 1) to a user who does not own the file. `gid` is the file's
/// group. This is the algorithm of acl(5); an invalid list grants nothing.
fn acl_allows(list: &[u8], gid: u32, uid: u32, is_in: &dyn Fn(u32) -> bool, wanted: u16) -> bool {
    let Ok(Some(Acl(entries))) = Acl::read(list) else { return false };
    let grants = |entry: &Entry| entry.permissions & wanted == wanted;
    let tagged = |tag| entries.iter().filter(move |entry| entry.tag == tag);
    let mut matching: Vec<&Entry> = tagged(USER).filter(|entry| entry.id == uid).collect();
    if matching.is_empty() {
        matching.extend(tagged(GROUP_OBJ).filter(|_| is_in(gid)));
        matching.extend(tagged(GROUP).filter(|entry| is_in(entry.id)));
    }
    match matching.is_empty() {
        true => tagged(OTHER).any(grants),
        false => matching.into_iter().any(grants) && tagged(MASK).all(grants),
    }
}

impl crate::Attr {
    /// Whether the mode and the access list grant all of the `wanted` bits to a user without privileges.
    pub fn allows(&self, acl: Option<&[u8]>, uid: u32, is_in: &dyn Fn(u32) -> bool, wanted: u16) -> bool {
        let class = match acl {
            _ if uid == self.uid => self.mode >> 6,
            // Linux ignores an ACL whose mask has no permissions.
            Some(acl) if self.mode & 0o070 != 0 => return acl_allows(acl, self.gid, uid, is_in, wanted),
            _ if is_in(self.gid) => self.mode >> 3,
            _ => self.mode,
        };
        class & u32::from(wanted) == u32::from(wanted)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Entry {
    tag: u16,
    id: u32,
    permissions: u16,
}

/// An ACL that is valid as `acl_valid(3)` defines it. Entries are sorted by tag, and no user or group occurs twice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Acl(Vec<Entry>);

impl Acl {
    /// Parses an ACL. Returns `None` if it has no entries, which means "no ACL", and `EINVAL` if it is invalid.
    pub(crate) fn read(bytes: &[u8]) -> Result<Option<Acl>, Errno> {
        let (version, entries) = bytes.split_first_chunk::<HEADER>().ok_or(Errno::EINVAL)?;
        if u32::from_le_bytes(*version) != VERSION {
            return Err(Errno::EOPNOTSUPP);
        }
        let (entries, rest) = entries.as_chunks::<ENTRY>();
        if !rest.is_empty() {
            return Err(Errno::EINVAL);
        }
        if entries.is_empty() {
            return Ok(None);
        }
        let mut acl: Vec<Entry> = entries
            .iter()
            .map(|[t0, t1, p0, p1, id @ ..]| Entry {
                tag: u16::from_le_bytes([*t0, *t1]),
                id: u32::from_le_bytes(*id),
                permissions: u16::from_le_bytes([*p0, *p1]),
            })
            .collect();
        // Linux may pass the entries of named users and groups in any order.
        acl.sort_unstable();
        let acl = Acl(acl);
        if acl.is_valid() { Ok(Some(acl)) } else { Err(Errno::EINVAL) }
    }

    fn is_valid(&self) -> bool {
        let count = |tag| self.0.iter().filter(|entry| entry.tag == tag).count();
        let named = count(USER) + count(GROUP) > 0;
        let once = [USER_OBJ, GROUP_OBJ, OTHER].into_iter().all(|tag| count(tag) == 1);
        let masked = count(MASK) == 1 || (count(MASK) == 0 && !named);
        let each = self.0.iter().all(|entry| {
            let has_id = matches!(entry.tag, USER | GROUP);
            let known = [USER_OBJ, USER, GROUP_OBJ, GROUP, MASK, OTHER].contains(&entry.tag);
            known && entry.permissions <= 7 && (entry.id != NO_ID || !has_id)
        });
        let apart = self.0.windows(2).all(|pair| (pair[0].tag, pair[0].id) != (pair[1].tag, pair[1].id));
        once && masked && each && apart
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER + self.0.len() * ENTRY);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        for entry in &self.0 {
            let id = if matches!(entry.tag, USER | GROUP) { entry.id } else { NO_ID };
            bytes.extend_from_slice(&entry.tag.to_le_bytes());
            bytes.extend_from_slice(&entry.permissions.to_le_bytes());
            bytes.extend_from_slice(&id.to_le_bytes());
        }
        bytes
    }

    /// The permissions of the three entries that correspond to the mode: owner, group and others. If the ACL has a
    /// mask, the mask stands for the group.
    fn classes(&mut self) -> [Option<&mut u16>; 3] {
        let masked = self.0.iter().any(|entry| entry.tag == MASK);
        let group = if masked { MASK } else { GROUP_OBJ };
        let (mut user, mut shared, mut other) = (None, None, None);
        for Entry { tag, permissions, .. } in &mut self.0 {
            match *tag {
                USER_OBJ => user = Some(permissions),
                OTHER => other = Some(permissions),
                tag if tag == group => shared = Some(permissions),
                _ => {}
            }
        }
        [user, shared, other]
    }

    /// The permission bits that stat(2) reports for a file with this access ACL.
    pub(crate) fn mode(&self) -> u32 {
        self.clone().classes().into_iter().flatten().fold(0, |mode, bits| mode << 3 | u32::from(*bits))
    }

    /// Whether the ACL has only the three basic entries, so that the mode expresses all of it.
    fn is_minimal(&self) -> bool {
        self.0.len() == 3
    }

    /// Applies chmod(2) to the entries of the owner, the group or mask, and others. Named entries stay, limited by the
    /// mask.
    fn set_mode(&mut self, mode: u32) {
        for (bits, shift) in self.classes().into_iter().flatten().zip([6, 3, 0]) {
            *bits = (mode >> shift & 7) as u16;
        }
    }

    /// Turns a default ACL into a new file's access ACL, by limiting each class to the creation `mode`. Returns the
    /// file's permissions.
    fn inherit(&mut self, mode: u32) -> u32 {
        let allowed = self.mode() & mode;
        self.set_mode(allowed);
        allowed
    }
}

/// Reads an inode's access ACL or default ACL, depending on `name`.
fn stored(tx: &mut Tx<'_, '_>, ino: Ino, name: &[u8]) -> Outcome<Option<Acl>> {
    if tx.inode(ino)?.xattr_bytes == 0 {
        return Ok(None);
    }
    let Some(row) = tx.get::<Xattr>(&keys::xattr(tx.id, ino, name))? else { return Ok(None) };
    // An invalid stored ACL is treated as absent. Fsck reports it.
    Ok(Acl::read(&row.value).ok().flatten())
}

/// Validates an ACL from setxattr(2). Returns the value to store, or `None` if the attribute is to be removed instead.
/// An access ACL also sets the permission bits of the mode.
///
/// As with chmod(2), set-group-ID is cleared unless the caller is root or in the file's group. Commands carry only the
/// caller's primary group, so a member through a supplementary group has to set the bit again.
pub(crate) fn accept(
    tx: &mut Tx<'_, '_>,
    ino: Ino,
    name: &[u8],
    value: &[u8],
    cred: Cred,
) -> Outcome<Option<Vec<u8>>> {
    let inode = tx.inode(ino)?;
    if inode.kind == FileKind::Symlink {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if value.len() > BYTES_MAX {
        return Err(Errno::E2BIG.into());
    }
    let acl = Acl::read(value)?;
    if name == DEFAULT {
        let is_dir = inode.is_dir();
        return match acl {
            Some(_) if !is_dir => Err(Errno::EACCES.into()),
            acl => Ok(acl.map(|acl| acl.write())),
        };
    }
    let Some(acl) = acl else { return Ok(None) };
    let is_outside_group = cred.uid != 0 && cred.gid != inode.gid;
    let now = tx.now;
    let inode = tx.edit(ino)?;
    inode.mode = inode.mode & !PERMISSIONS | acl.mode();
    if is_outside_group {
        inode.mode &= !0o2000;
    }
    inode.touch_ctime(now);
    Ok((!acl.is_minimal()).then(|| acl.write()))
}

/// Updates the inode's access ACL to match its mode, after chmod(2).
pub(crate) fn follow_mode(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
    let Some(mut acl) = stored(tx, ino, ACCESS_ACL)? else { return Ok(()) };
    let mode = tx.inode(ino)?.mode;
    acl.set_mode(mode);
    // The ACL keeps its length, so no byte count needs an update.
    let key = keys::xattr(tx.id, ino, ACCESS_ACL);
    tx.put(key, &Xattr { value: acl.write() });
    Ok(())
}

/// The ACLs that a new inode inherits from its directory.
#[derive(Default)]
pub(crate) struct Inherited {
    access: Option<Vec<u8>>,
    default: Option<Vec<u8>>,
}

impl Inherited {
    /// Computes the ACLs and the mode of a file that is created in `parent` with the mode `asked`. The umask applies
    /// only if the directory has no default ACL.
    pub(crate) fn of(tx: &mut Tx<'_, '_>, parent: Ino, asked: u32, umask: u32) -> Outcome<(Inherited, u32)> {
        let Some(mut acl) = stored(tx, parent, DEFAULT)? else {
            return Ok((Inherited::default(), asked & !umask));
        };
        let default = Some(acl.write());
        let mode = asked & !PERMISSIONS | acl.inherit(asked & PERMISSIONS);
        let access = (!acl.is_minimal()).then(|| acl.write());
        Ok((Inherited { access, default }, mode))
    }

    /// Stores the inherited ACLs as extended attributes of the new inode.
    pub(crate) fn store(self, tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
        let is_dir = tx.inode(ino)?.is_dir();
        let default = self.default.filter(|_| is_dir);
        for (name, value) in [(ACCESS_ACL, self.access), (DEFAULT, default)] {
            if let Some(value) = value {
                tx.edit(ino)?.xattr_bytes += (name.len() + value.len()) as u32;
                tx.attributes_added += footprint::of_row(name.len() + value.len());
                let key = keys::xattr(tx.id, ino, name);
                tx.put(key, &Xattr { value });
            }
        }
        Ok(())
    }
}

/// For fsck: whether a stored ACL is valid, and consistent with the inode's type and mode.
pub(crate) fn is_sound(inode: &Inode, name: &[u8], value: &[u8]) -> bool {
    match Acl::read(value) {
        Ok(Some(acl)) if name == ACCESS_ACL => !acl.is_minimal() && acl.mode() == inode.mode & PERMISSIONS,
        Ok(Some(_)) => inode.is_dir(),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
