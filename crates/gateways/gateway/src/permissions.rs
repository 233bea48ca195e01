//! The permission rules of Linux, as pure functions. A mount leaves these checks to the kernel.

use namespace::{Attr, FileKind, NewKind, SetAttr, SetTime};
use types::Errno;

use crate::caller::{Access, Caller};

const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;
const STICKY: u32 = 0o1000;
const GROUP_BITS: u32 = 0o070;
const GROUP_EXECUTE: u32 = 0o010;
const ANY_EXECUTE: u32 = 0o111;

/// The ID that chown(2) takes for "unchanged", and that no file can have.
pub(crate) const NO_ID: u32 = u32::MAX;

/// Whether an access control list could decide the caller's access.
pub(crate) fn depends_on_acl(who: &Caller, attr: &Attr) -> bool {
    !who.owns(attr) && attr.mode & GROUP_BITS != 0 && attr.kind != FileKind::Symlink
}

/// Whether the caller has all of `wanted`. `acl` is the access list, if there is one and [`depends_on_acl`].
pub(crate) fn allows(who: &Caller, attr: &Attr, acl: Option<&[u8]>, wanted: Access) -> bool {
    if who.is_root() {
        return !wanted.contains(Access::EXECUTE)
            || attr.kind == FileKind::Directory
            || attr.mode & ANY_EXECUTE != 0;
    }
    attr.allows(acl, who.uid, &|gid| who.is_in(gid), wanted.0)
}

/// Whether a directory lets the caller remove only what the caller owns.
pub(crate) fn is_sticky_for(who: &Caller, dir: &Attr) -> bool {
    dir.mode & STICKY != 0 && !who.owns(dir)
}

/// The mode of a new inode in `dir`, without the set-ID bits that the caller may not give it.
pub(crate) fn mode_of_new(who: &Caller, dir: &Attr, kind: &NewKind, mode: u32) -> u32 {
    let gets_foreign_group = dir.mode & SET_GID != 0 && !who.is_root() && !who.is_in(dir.gid);
    match kind {
        NewKind::Directory => mode & !(SET_UID | SET_GID),
        _ if gets_foreign_group && mode & GROUP_EXECUTE != 0 => mode & !SET_GID,
        _ => mode,
    }
}

/// Checks the changes that only an owner or root may make, and returns them as they are to be applied.
pub(crate) fn check_changes(who: &Caller, attr: &Attr, mut set: SetAttr) -> Result<SetAttr, Errno> {
    set.uid = set.uid.filter(|uid| *uid != NO_ID);
    set.gid = set.gid.filter(|gid| *gid != NO_ID);
    set.mode = set.mode.filter(|_| attr.kind != FileKind::Symlink);
    if who.is_root() {
        return Ok(set);
    }
    let sets_time = [set.atime, set.mtime].iter().any(|time| matches!(time, Some(SetTime::To(_))));
    let needs_owner = sets_time || set.mode.or(set.uid).or(set.gid).is_some();
    let gid = set.gid.unwrap_or(attr.gid);
    let gives_away = set.uid.is_some_and(|uid| uid != attr.uid) || gid != attr.gid && !who.is_in(gid);
    if gives_away || needs_owner && !who.owns(attr) {
        return Err(Errno::EPERM);
    }
    if !who.is_in(gid) {
        set.mode = set.mode.map(|mode| mode & !SET_GID);
    }
    Ok(set)
}

/// Whether a change of attributes removes set-ID bits and file capabilities.
pub(crate) fn drops_privileges(who: &Caller, set: &SetAttr) -> bool {
    set.uid.or(set.gid).is_some() || set.size.is_some() && !who.is_root()
}
