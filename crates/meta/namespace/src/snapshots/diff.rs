//! Lists the files that differ between two states of a volume. It reads only the inodes that the change index names.
//!
//! A logged write changes no inode. The files that have such writes are few, and are compared on the last page.

use alloc::vec::Vec;
use types::{Errno, Ino, VolumeId};

use super::keys::in_volume;
use super::layered::{Layered, PRESENT, first_version_after};
use super::{FileChange, SnapshotAnswer, SnapshotId, catalog, index};
use crate::answer::path_end;
use crate::intent;
use crate::keys::{self, kind};
use crate::row;
use crate::row::inode::Inode;
use crate::rows::Rows;
use crate::tx::Outcome;

pub(super) fn page(
    rows: &dyn Rows,
    from: SnapshotId,
    to: Option<u64>,
    cursor: &[u8],
    look: usize,
) -> Outcome<SnapshotAnswer> {
    let volume = from.volume;
    catalog::visible(rows, from)?;
    let lineage = catalog::known_lineage(rows, volume)?;
    match to {
        Some(number) if number < from.number => return Err(Errno::EINVAL.into()),
        Some(number) => _ = catalog::visible(rows, SnapshotId { volume, number })?,
        None if lineage.rollback.is_some() => return Err(Errno::EBUSY.into()),
        None if rows.get(&keys::deletion(volume))?.is_some() => return Err(Errno::ENOENT.into()),
        None => {}
    }
    let to = to.unwrap_or(PRESENT);
    let (before, after) =
        (Layered::at(rows, volume, &lineage, from.number)?, Layered::at(rows, volume, &lineage, to)?);
    let page = index::page(rows, volume, &[kind::INODE], (from.number, to), cursor, look)?;
    let logged = intent::files_with_intents(&after, volume)?;
    let mut changes = Vec::new();
    for (local, number) in page.entries {
        let key = in_volume(volume, &local);
        // The index has an entry for each version of an inode. Report the inode at only one of them, so that it is
        // listed once.
        let reported_at = match before.get(&key)? {
            Some(_) => first_version_after(rows, volume, &local, from.number)?.map(|(_, died)| died),
            None => after.get(&key)?.as_deref().map(row::born),
        };
        let ino = Ino(keys::last_u64(&key));
        if reported_at == Some(number) && logged.binary_search(&ino).is_err() {
            changes.extend(compare(volume, ino, &before, &after)?);
        }
    }
    if page.next.is_none() {
        for ino in logged {
            changes.extend(compare(volume, ino, &before, &after)?);
        }
    }
    Ok(SnapshotAnswer::Changes { changes, next: page.next })
}

/// Reads a linked inode as it will be once its logged writes are committed. Also returns whether it has logged writes.
fn linked(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Outcome<(Option<Inode>, bool)> {
    let mut inode = row::get::<Inode>(rows, &keys::inode(volume, ino))?.filter(|inode| inode.nlink > 0);
    let is_logged = match &mut inode {
        Some(inode) => intent::foresee_commit(rows, volume, ino, inode)?,
        None => false,
    };
    Ok((inode, is_logged))
}

fn compare(volume: VolumeId, ino: Ino, before: &dyn Rows, after: &dyn Rows) -> Outcome<Option<FileChange>> {
    let ((old, was_logged), (new, is_logged)) = (linked(before, volume, ino)?, linked(after, volume, ino)?);
    let shown =
        |inode: &Inode| (inode.mode, inode.uid, inode.gid, inode.size, inode.mtime, inode.xattr_bytes);
    let written = |inode: &Inode| (inode.grant, inode.applied);
    let is_same = |old: &Inode, new: &Inode| match was_logged || is_logged {
        // Reads and compaction change the inode row too, but not its change counter or ctime.
        false => (old.change, old.ctime) == (new.change, new.ctime),
        // Committing logged writes raises `change` without changing the file, so compare the other fields instead.
        true => {
            let names = |inode: &Inode| (inode.nlink, inode.parent, inode.cookie);
            (old.ctime, written(old), shown(old), names(old))
                == (new.ctime, written(new), shown(new), names(new))
        }
    };
    let (kind, is_renamed, is_modified) = match (&old, &new) {
        (None, None) => return Ok(None),
        (Some(one), None) | (None, Some(one)) => (one.kind, false, false),
        (Some(old), Some(new)) if is_same(old, new) => return Ok(None),
        (Some(old), Some(new)) => {
            // The inode of a file with several hard links records no parent, so a rename cannot be detected for it.
            let is_renamed = old.parent != Ino(0)
                && new.parent != Ino(0)
                && (old.parent, old.cookie) != (new.parent, new.cookie);
            (new.kind, is_renamed, !is_renamed || shown(old) != shown(new))
        }
    };
    let path = |rows, inode: Option<Inode>| -> Outcome<Option<Vec<u8>>> {
        let path = inode.map(|_| path_end(rows, volume, ino, usize::MAX)).transpose()?;
        Ok(path.map(|(path, _)| if path.is_empty() { b"/".to_vec() } else { path }))
    };
    Ok(Some(FileChange {
        ino,
        kind,
        old_path: path(before, old)?,
        new_path: path(after, new)?,
        is_renamed,
        is_modified,
    }))
}
