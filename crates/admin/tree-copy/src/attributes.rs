//! Copies and verifies owners, modes, times, ACLs and other extended attributes.

use std::collections::BTreeMap;

use rustix::fs::FileType;
use rustix::io::Errno;

use crate::error::EntryError;
use crate::node::{Node, Stat, Time};

/// The label belongs to the mount or to the pod that uses it, and the container runtime sets it.
const SELINUX: &[u8] = b"security.selinux";

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";

/// The length of an ACL that says no more than the mode. Some filesystems show one, and others drop it.
const PLAIN_ACL_LEN: usize = 28;

type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Gives `target` the attributes of `source`, which has the status `wanted`. Call it after the last change of the content.
pub fn copy(source: Node<'_>, wanted: &Stat, target: Node<'_>, skipped: &[String]) -> Result<(), EntryError> {
    let xattrs = read_xattrs(source, skipped).map_err(EntryError::source)?;
    let found = target.stat().map_err(EntryError::target)?;
    let found_xattrs = read_xattrs(target, &[]).map_err(EntryError::target)?;
    if check(wanted, &found).is_ok() && xattrs == found_xattrs {
        return Ok(());
    }
    // The order matters: a new owner clears set-ID bits and capabilities, and an ACL changes the mode.
    if found.owner != wanted.owner {
        target.set_owner(wanted.owner).map_err(EntryError::target)?;
    }
    for key in found_xattrs.keys().filter(|key| !xattrs.contains_key(*key)) {
        match target.remove_xattr(key) {
            Ok(()) | Err(Errno::NODATA) => {}
            Err(error) => return Err(EntryError::target(error)),
        }
    }
    for (key, value) in &xattrs {
        target.set_xattr(key, value).map_err(|error| match error {
            Errno::NOTSUP | Errno::PERM | Errno::ACCESS | Errno::INVAL | Errno::RANGE | Errno::TOOBIG => {
                EntryError::Xattr { name: String::from_utf8_lossy(key).into_owned(), cause: error.into() }
            }
            other => EntryError::target(other),
        })?;
    }
    if found.kind != FileType::Symlink {
        target.set_mode(wanted.mode).map_err(EntryError::target)?;
    }
    target.set_times(storable(wanted.atime), storable(wanted.mtime)).map_err(EntryError::target)?;

    let has_xattrs = !xattrs.is_empty() || !found_xattrs.is_empty();
    if has_xattrs && read_xattrs(target, &[]).map_err(EntryError::target)? != xattrs {
        return Err(EntryError::Differs("extended attributes"));
    }
    check(wanted, &target.stat().map_err(EntryError::target)?)
}

/// Compares everything but the atime, which reading may change.
pub fn check(wanted: &Stat, found: &Stat) -> Result<(), EntryError> {
    let aspects = [
        ("type", wanted.kind == found.kind),
        ("size", wanted.size == found.size || wanted.kind != FileType::RegularFile),
        ("owner", wanted.owner == found.owner),
        ("mode", wanted.mode == found.mode || wanted.kind == FileType::Symlink),
        ("modification time", storable(wanted.mtime) == found.mtime),
    ];
    aspects
        .into_iter()
        .find(|(_, is_equal)| !is_equal)
        .map_or(Ok(()), |(what, _)| Err(EntryError::Differs(what)))
}

/// The nearest time that Holdfast can store. It counts nanoseconds in 64 bits, which spans the years 1677 to 2262.
fn storable(time: Time) -> Time {
    const SECONDS_MAX: i64 = i64::MAX / 1_000_000_000;
    time.clamp((-SECONDS_MAX, 0), (SECONDS_MAX, 0))
}

fn read_xattrs(node: Node<'_>, skipped: &[String]) -> Result<Xattrs, Errno> {
    let (names, mut all) = (node.xattr_names()?, Xattrs::new());
    for key in names.split(|byte| *byte == 0) {
        if key.is_empty() || key == SELINUX || skipped.iter().any(|name| name.as_bytes() == key) {
            continue;
        }
        match node.xattr(key) {
            Err(Errno::NODATA) => {}
            Ok(value) if key == ACCESS_ACL && value.len() <= PLAIN_ACL_LEN => {}
            value => drop(all.insert(key.to_vec(), value?)),
        }
    }
    Ok(all)
}
