//! The directories and files that had a storage policy and were deleted, and the snapshots that still contain them.

use alloc::vec::Vec;
use types::{Ino, VolumeId};

use super::keys::local;
use super::layered::{Layered, TOMBSTONE, first_version_after};
use super::{DeletedPath, catalog, rollback};
use crate::answer::path_end;
use crate::row::inode::Inode;
use crate::rows::Rows;
use crate::tx::Outcome;
use crate::{deletion, keys, path_policies, row};

pub(super) fn list(rows: &dyn Rows, volume: VolumeId) -> Outcome<Vec<DeletedPath>> {
    let mut deleted = Vec::new();
    // Report nothing during a rollback, which may bring any deleted inode back.
    if rollback::is_running(rows, volume)? {
        return Ok(deleted);
    }
    let (present, has_files) = (Layered::present(rows, volume)?, deletion::has_files(rows, volume)?);
    for ino in path_policies::inodes(rows, volume)? {
        if !has_files || !has_name(&present, volume, ino)? {
            deleted.push(DeletedPath { ino, snapshot: None });
        }
    }
    let Some(lineage) = catalog::lineage(rows, volume)?.filter(|_| !deleted.is_empty()) else {
        return Ok(deleted);
    };
    let mut snapshots = catalog::snapshots(rows, volume)?;
    snapshots.retain(|(_, snapshot)| !snapshot.is_deleted);
    for DeletedPath { ino, snapshot: found } in &mut deleted {
        let (key, mut at) = (keys::inode(volume, *ino), 0);
        // Read only the first snapshot that could contain each version of the inode, and skip the others.
        while let Some((number, snapshot)) = snapshots.get(at) {
            let then = Layered::at(rows, volume, &lineage, *number)?;
            if has_name(&then, volume, *ino)? {
                *found = Some((snapshot.name.clone(), path_end(&then, volume, *ino, usize::MAX)?.0));
                break;
            }
            let next = match first_version_after(rows, volume, local(&key), *number)? {
                Some((value, _)) if row::born(&value) > *number => row::born(&value),
                Some((_, died)) => died,
                // No later old version exists, so try the current row. A purged volume keeps it until reclaim deletes
                // it.
                None => {
                    rows.get(&key)?.filter(|value| value != TOMBSTONE).map_or(0, |value| row::born(&value))
                }
            };
            if next <= *number {
                break;
            }
            at = snapshots.partition_point(|(other, _)| *other < next);
        }
    }
    Ok(deleted)
}

fn has_name(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Outcome<bool> {
    Ok(row::get::<Inode>(rows, &keys::inode(volume, ino))?.is_some_and(|inode| inode.nlink > 0))
}
