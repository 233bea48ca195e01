//! The files that differ between two states of a volume. Only changed inodes are read.

use alloc::vec::Vec;
use types::{Errno, Ino, VolumeId};

use super::keys::in_volume;
use super::layered::{Layered, PRESENT, first_version_after};
use super::{FileChange, SnapshotAnswer, SnapshotId, catalog, index};
use crate::answer::path_end;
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
    let mut changes = Vec::new();
    for (local, number) in page.entries {
        let key = in_volume(volume, &local);
        let (old, new) = (before.get(&key)?, after.get(&key)?);
        // An inode has an entry for each of its versions, and is reported at only one of them.
        let reported_at = match (&old, &new) {
            (Some(_), _) => first_version_after(rows, volume, &local, from.number)?.map(|(_, died)| died),
            (None, new) => new.as_deref().map(row::born),
        };
        if reported_at == Some(number) {
            let linked = |value: Option<Vec<u8>>| {
                let inode = value.map(|value| row::parse::<Inode>(&key, &value)).transpose();
                inode.map(|inode| inode.filter(|inode| inode.nlink > 0))
            };
            changes.extend(compare(
                volume,
                Ino(keys::last_u64(&key)),
                (&before, linked(old)?),
                (&after, linked(new)?),
            )?);
        }
    }
    Ok(SnapshotAnswer::Changes { changes, next: page.next })
}

/// An inode in one state of the volume.
type Side<'a> = (&'a dyn Rows, Option<Inode>);

fn compare(
    volume: VolumeId,
    ino: Ino,
    (before, old): Side<'_>,
    (after, new): Side<'_>,
) -> Outcome<Option<FileChange>> {
    let (kind, is_renamed, is_modified) = match (&old, &new) {
        (None, None) => return Ok(None),
        (Some(one), None) | (None, Some(one)) => (one.kind, false, false),
        // Reads and compaction change the row, but not its ctime.
        (Some(old), Some(new)) if (old.change, old.ctime) == (new.change, new.ctime) => return Ok(None),
        (Some(old), Some(new)) => {
            // The row of a file with several names records none of them.
            let is_renamed = old.parent != Ino(0)
                && new.parent != Ino(0)
                && (old.parent, old.cookie) != (new.parent, new.cookie);
            let shown = |inode: &Inode| {
                (inode.mode, inode.uid, inode.gid, inode.size, inode.mtime, inode.xattr_bytes)
            };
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
