//! Extended attributes: setxattr(2) and removexattr(2). ACLs are stored as extended attributes too.

use types::{Errno, Ino};

use crate::acl;
use crate::command::{Cred, Reply, XattrMode};
use crate::encrypted_values::ValueKind;
use crate::footprint;
use crate::keys;
use crate::limits::{XATTR_COUNT_MAX, XATTR_NAME_MAX, XATTR_VALUE_MAX, XATTRS_MAX};
use crate::row::names::Xattr;
use crate::rows::Rows;
use crate::tx::{Outcome, Tx};

/// File capabilities, see capabilities(7).
pub(crate) const CAPABILITY: &[u8] = b"security.capability";

/// Checks that `name` is a valid attribute name in a supported namespace.
pub(crate) fn check(name: &[u8]) -> Result<(), Errno> {
    if acl::is_acl(name) {
        return Ok(());
    }
    if name.len() > XATTR_NAME_MAX {
        return Err(Errno::ERANGE);
    }
    let namespaces: [&[u8]; 3] = [b"user.", b"trusted.", b"security."];
    let space = namespaces.iter().find(|space| name.starts_with(space)).ok_or(Errno::EOPNOTSUPP)?;
    if name.len() == space.len() || name.contains(&0) { Err(Errno::EINVAL) } else { Ok(()) }
}

/// `ENOSPC` if the volume encrypts attributes, and this would be one too many for the inode. Restores and replications do not
/// check that, because their source may have had no such limit.
pub(crate) fn check_count(tx: &mut Tx<'_, '_>, ino: Ino, name: &[u8], mode: XattrMode) -> Outcome<()> {
    const SHORTEST_NAME: usize = "user.a".len();
    if !tx.volume.encrypts_attributes()
        || matches!(mode, XattrMode::Replace)
        || (tx.inode(ino)?.xattr_bytes as usize) < XATTR_COUNT_MAX * SHORTEST_NAME
        || tx.get::<Xattr>(&keys::xattr(tx.id, ino, name))?.is_some()
    {
        return Ok(());
    }
    let (prefix, mut count) = (keys::of_inode(tx.id, keys::kind::XATTR, ino), 0);
    tx.over.scan(&prefix, &keys::after(&prefix), false, &mut |_, _| {
        count += 1;
        count < XATTR_COUNT_MAX
    })?;
    if count < XATTR_COUNT_MAX { Ok(()) } else { Err(Errno::ENOSPC.into()) }
}

/// setxattr(2).
pub(crate) fn set(
    tx: &mut Tx<'_, '_>,
    ino: Ino,
    name: &[u8],
    value: &[u8],
    mode: XattrMode,
    cred: Cred,
) -> Outcome<Reply> {
    check(name)?;
    let kind = ValueKind::Xattr(name);
    if tx.volume.checked_plain_len(kind, value)? > XATTR_VALUE_MAX {
        return Err(Errno::E2BIG.into());
    }
    let before = u64::from(tx.inode(ino)?.xattr_bytes);
    let key = keys::xattr(tx.id, ino, name);
    let old: Option<Xattr> = tx.get(&key)?;
    match (mode, &old) {
        (XattrMode::Create, Some(_)) => return Err(Errno::EEXIST.into()),
        (XattrMode::Replace, None) => return Err(Errno::ENODATA.into()),
        _ => {}
    }
    let value = if acl::is_acl(name) {
        match acl::accept(tx, ino, name, value, cred)? {
            Some(value) => value,
            None => {
                take(tx, ino, name)?;
                return Ok(Reply::Done);
            }
        }
    } else {
        value.to_vec()
    };
    let gone = old.map(|old| name.len() + tx.volume.plain_len(kind, &old.value));
    let added = name.len() + tx.volume.plain_len(kind, &value);
    let bytes = before.saturating_sub(gone.unwrap_or(0) as u64) + added as u64;
    if bytes > XATTRS_MAX {
        return Err(Errno::ENOSPC.into());
    }
    tx.attributes_added += footprint::of_row(added);
    tx.attributes_removed += gone.map_or(0, footprint::of_row);
    tx.put(key, &Xattr { value });
    let now = tx.now;
    let inode = tx.edit(ino)?;
    inode.xattr_bytes = bytes as u32;
    inode.touch_ctime(now);
    Ok(Reply::Done)
}

/// removexattr(2).
pub(crate) fn remove(tx: &mut Tx<'_, '_>, ino: Ino, name: &[u8]) -> Outcome<Reply> {
    check(name)?;
    tx.inode(ino)?;
    if take(tx, ino, name)? { Ok(Reply::Done) } else { Err(Errno::ENODATA.into()) }
}

/// Removes the file's capabilities, if it has any.
pub(crate) fn drop_capability(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
    if tx.inode(ino)?.xattr_bytes > 0 {
        take(tx, ino, CAPABILITY)?;
    }
    Ok(())
}

/// Removes an extended attribute. Returns whether it existed.
pub(crate) fn take(tx: &mut Tx<'_, '_>, ino: Ino, name: &[u8]) -> Outcome<bool> {
    let key = keys::xattr(tx.id, ino, name);
    let Some(old) = tx.get::<Xattr>(&key)? else { return Ok(false) };
    tx.over.delete(key);
    let gone = name.len() + tx.volume.plain_len(ValueKind::Xattr(name), &old.value);
    tx.attributes_removed += footprint::of_row(gone);
    let now = tx.now;
    let inode = tx.edit(ino)?;
    inode.xattr_bytes = inode.xattr_bytes.saturating_sub(gone as u32);
    inode.touch_ctime(now);
    Ok(true)
}
