//! Volume deletion: the name is freed immediately, and the rows are deleted in the background.
//!
//! A volume can have more rows than one command may touch. The delete command therefore only renames the volume to a
//! name that users cannot choose, and stores a deletion row with a phase and a cursor. `Reclaim` commands then advance
//! it in bounded steps:
//!
//! 1. `Extents` marks every extent dead, without reading the files, so that the disks regain space early.
//! 2. `Rest` deletes all other rows in key order.
//! 3. `Fragments` waits until `DropExtents` has removed the last extent row. Then the volume row, its name and the
//!    deletion row are deleted.
//!
//! No session can open the volume any more, so its rows need not be consistent with each other in between. Only the
//! accounting of space stays right: dead extents are listed, and the volume row counts the remaining inodes and their
//! bytes.
//!
//! A clone, or a volume that has had snapshots, may share extents with other volumes. It starts with the phase `Files`,
//! in which `snapshots::background` deletes its files and drops their references one by one. `Extents` then only counts
//! its extents, and the volume remains until its clones have dropped the last reference.

use alloc::format;
use alloc::vec::Vec;
use types::{Errno, ExtentId, VolumeId};

use crate::backups;
use crate::cluster::{self, is_volume_name};
use crate::command::Reply;
use crate::keys::{self, class, kind};
use crate::overlay::Overlay;
use crate::reclaim::STEPS_MAX;
use crate::replication::{restore, stored};
use crate::row;

use crate::row::data::Extent;
use crate::row::deletion::{Deletion, DeletionPhase};
use crate::row::inode::Inode;

use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::sessions;
use crate::snapshots::{self, catalog, trash};
use crate::tx::Outcome;

impl Volume {
    /// Whether the volume was deleted. Deletion gives it a name that is not a valid volume name.
    pub(crate) fn is_deleted(&self) -> bool {
        !is_volume_name(&self.name)
    }
}

/// Separates the name of a deleted volume from its ID, if none of its data is needed any more.
const DISCARDED: u8 = b'#';

/// Separates the name of a deleted volume from its ID, if the trash, snapshots or clones may need its data.
pub(crate) const KEPT: u8 = b'~';

/// Whether the data of a volume with this name may still be read.
pub fn holds_data(name: &[u8]) -> bool {
    !name.contains(&DISCARDED)
}

/// Whether a volume exists and its data may still be read.
pub(crate) fn has_data(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(row::get::<Volume>(rows, &keys::volume(volume))?.is_some_and(|volume| holds_data(&volume.name)))
}

/// Whether a volume has files: it is in use or in the trash.
pub(crate) fn has_files(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(rows.get(&keys::volume(volume))?.is_some() && rows.get(&keys::deletion(volume))?.is_none())
}

/// `ENOENT` if the volume does not exist or was deleted.
pub(crate) fn volume_in_use(rows: &dyn Rows, id: VolumeId) -> Outcome<Volume> {
    Ok(row::get::<Volume>(rows, &keys::volume(id))?
        .filter(|volume| !volume.is_deleted())
        .ok_or(Errno::ENOENT)?)
}

/// `EBUSY` while a volume is mounted or being rolled back.
pub(crate) fn check_idle(rows: &dyn Rows, id: VolumeId) -> Outcome<()> {
    crate::two_way::refuse(rows, id)?;
    let is_rolling_back = snapshots::rollback::is_running(rows, id)?;
    if is_rolling_back || sessions::is_mounted(rows, id)? { Err(Errno::EBUSY.into()) } else { Ok(()) }
}

/// As [`check_idle`], and `EPERM` while the volume is replicated.
pub(crate) fn check_deletable(rows: &dyn Rows, id: VolumeId) -> Outcome<()> {
    if stored::is_replicated(rows, id)? { Err(Errno::EPERM.into()) } else { check_idle(rows, id) }
}

/// The name that a volume gets when it is deleted. It includes the ID, because another volume of the same name may be
/// deleted before this one is gone.
pub(crate) fn name_after_deletion(volume: &Volume, id: VolumeId, separator: u8) -> Vec<u8> {
    let name = volume.name.iter().copied().take_while(|byte| *byte != KEPT);
    name.chain([separator]).chain(format!("{id}").bytes()).collect()
}

/// Frees the volume's name and starts its deletion in the background. `EBUSY` while it has a session. This also cancels
/// its restore, and takes it out of its backup plans.
pub(crate) fn delete(over: &mut Overlay<'_>, id: VolumeId) -> Outcome<Reply> {
    let Some(mut volume) = row::get::<Volume>(over, &keys::volume(id))? else {
        // Volume IDs are allocated in order and never reused, so a lower ID without a row belongs to a finished
        // deletion.
        let was_there =
            id != keys::CLUSTER && id < cluster::counters(over)?.volume && crate::partitions(over)?.owns(id);
        return if was_there { Ok(Reply::Gone) } else { Err(Errno::ENOENT.into()) };
    };
    if over.get(&keys::deletion(id))?.is_some() {
        return Ok(Reply::Done);
    }
    restore::cancel(over, id)?;
    check_deletable(over, id)?;
    crate::backup_plans::stored::leave(over, id)?;
    if trash::get(over, id)?.is_some() {
        over.delete(snapshots::keys::catalog(id, snapshots::keys::entry::TRASHED));
    }
    let (separator, phase) = match catalog::lineage(over, id)? {
        Some(_) => {
            (volume.used, volume.inodes) = (0, 0);
            (KEPT, DeletionPhase::Files)
        }
        None => (DISCARDED, DeletionPhase::Extents),
    };
    let name = name_after_deletion(&volume, id, separator);
    cluster::rename(over, id, volume, name);
    let deletion = Deletion { phase, cursor: Vec::new(), extents: 0 };
    over.put(keys::deletion(id), row::value(&deletion));
    Ok(Reply::Done)
}

/// Advances a volume's deletion by at most `steps` rows. Returns `None` if the volume is not being deleted.
pub(crate) fn reclaim(over: &mut Overlay<'_>, id: VolumeId, steps: u32) -> Outcome<Option<Reply>> {
    let Some(mut deletion) = row::get::<Deletion>(over, &keys::deletion(id))? else { return Ok(None) };
    let mut left = (steps as usize).min(STEPS_MAX);
    // End the backup holds before the first extent is processed, so that later steps need not visit the backups.
    if deletion.phase == DeletionPhase::Extents && deletion.cursor.is_empty() && !has_data(over, id)? {
        left -= backups::release::end_holds_in(over, id, left)?;
        if left == 0 {
            return Ok(Some(Reply::Left(1)));
        }
    }
    if deletion.phase == DeletionPhase::Extents {
        left -= mark_extents_dead(over, id, &mut deletion, left)?;
    }
    if deletion.phase == DeletionPhase::Rest {
        delete_rows(over, id, &mut deletion, left)?;
    }
    let is_waiting = deletion.phase == DeletionPhase::Fragments;
    store(over, id, &deletion)?;
    Ok(Some(Reply::Left(u32::from(!is_waiting))))
}

/// A key and its value.
type Stored = (Vec<u8>, Vec<u8>);

/// Reads up to `max` rows from the start of a range, without decoding them.
fn first_rows(over: &Overlay<'_>, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Stored>, RowsError> {
    let mut rows = Vec::new();
    if max > 0 {
        over.scan(from, to, false, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            rows.len() < max
        })?;
    }
    Ok(rows)
}

/// The smallest key that is greater than `key`.
fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

/// Counts the next `max` extents. Unless clones may share them, it also marks them dead, even if map rows still refer
/// to them. Returns the number of rows read.
fn mark_extents_dead(
    over: &mut Overlay<'_>,
    id: VolumeId,
    deletion: &mut Deletion,
    max: usize,
) -> Result<usize, RowsError> {
    let extents = keys::prefix(id, kind::EXTENT);
    let from = extents.clone().max(core::mem::take(&mut deletion.cursor));
    let rows = first_rows(over, &from, &keys::after(&extents), max)?;
    let (used, may_be_shared) = (rows.len(), has_data(over, id)?);
    deletion.cursor = rows.last().map_or(from, |(key, _)| successor(key.clone()));
    for (key, value) in rows {
        let (Some(extent_id), Ok(extent)) = (keys::extent_of(&key), row::body::<Extent>(&value)) else {
            // The row is corrupt, so its fragments cannot be located. Once the row is gone, the sweep of the disks
            // finds them as garbage.
            over.delete(key);
            continue;
        };
        deletion.extents = deletion.extents.saturating_add(1);
        if extent.refs > 0 && !may_be_shared {
            over.put(key, row::value(&Extent { refs: 0, live: 0, ..extent }));
            over.put(keys::dead_extent(extent_id), row::value(&row::Empty));
        }
    }
    if used < max {
        (deletion.phase, deletion.cursor) = (DeletionPhase::Rest, Vec::new());
    }
    Ok(used)
}

/// The key ranges of all the volume's rows, except the volume row, extent rows, the list of dead extents and the
/// deletion row. If clones may share the extents, the rows of repacking stay too.
fn ranges(id: VolumeId, may_be_shared: bool) -> [(Vec<u8>, Vec<u8>); 5] {
    let first = keys::prefix(id, 0);
    let end = keys::after(&first[..keys::PREFIX - 1]);
    let (extents, volume) = (keys::prefix(id, kind::EXTENT), keys::volume(id));
    let (dead, deletion) = (keys::reclaim_class(id, class::DEAD_EXTENT), keys::deletion(id));
    let packing = keys::prefix(id, kind::PACKING);
    [
        (first, extents.clone()),
        (keys::after(&extents), dead),
        (keys::after(&deletion), volume.clone()),
        (keys::after(&volume), packing.clone()),
        (if may_be_shared { keys::after(&packing) } else { packing }, end),
    ]
}

/// Deletes up to `left` rows in key order, and moves on to the last phase when none remain.
fn delete_rows(
    over: &mut Overlay<'_>,
    id: VolumeId,
    deletion: &mut Deletion,
    mut left: usize,
) -> Outcome<()> {
    let key = keys::volume(id);
    let mut volume: Volume = row::get(over, &key)?.ok_or(Errno::ENOENT)?;
    for (from, to) in ranges(id, holds_data(&volume.name)) {
        // Start at the cursor. A scan from the beginning would have to skip the store's tombstones of all rows deleted
        // so far.
        let from = from.max(deletion.cursor.clone());
        if from >= to {
            continue;
        }
        let rows = first_rows(over, &from, &to, left)?;
        left -= rows.len();
        for (key, value) in rows {
            if key[keys::PREFIX - 1] == kind::INODE {
                let allocated = row::body::<Inode>(&value).map_or(0, |inode| inode.allocated);
                volume.used = volume.used.saturating_sub(allocated);
                volume.inodes = volume.inodes.saturating_sub(1);
            }
            deletion.cursor.clone_from(&key);
            over.delete(key);
        }
        if left == 0 {
            over.put(key, row::value(&volume));
            return Ok(());
        }
    }
    over.put(key, row::value(&volume));
    (deletion.phase, deletion.cursor) = (DeletionPhase::Fragments, Vec::new());
    Ok(())
}

/// Counts a new extent, which repacking may add to a deleted volume whose data clones still read.
pub(crate) fn added(over: &mut Overlay<'_>, id: ExtentId) -> Outcome<()> {
    match row::get::<Deletion>(over, &keys::deletion(id.volume))? {
        Some(deletion) if deletion.has_counted(&keys::extent(id)) => {
            store(over, id.volume, &Deletion { extents: deletion.extents + 1, ..deletion })
        }
        _ => Ok(()),
    }
}

/// Updates the progress of volume deletions after the rows of these dead extents were dropped.
pub(crate) fn dropped(over: &mut Overlay<'_>, ids: &[ExtentId]) -> Outcome<()> {
    for ids in ids.chunk_by(|a, b| a.volume == b.volume) {
        let volume = ids[0].volume;
        let Some(mut deletion) = row::get::<Deletion>(over, &keys::deletion(volume))? else { continue };
        let counted = ids.iter().filter(|id| deletion.has_counted(&keys::extent(**id))).count() as u64;
        deletion.extents = deletion.extents.saturating_sub(counted);
        store(over, volume, &deletion)?;
    }
    Ok(())
}

/// Stores the progress of a deletion. If it is complete, deletes the volume's last rows instead.
fn store(over: &mut Overlay<'_>, id: VolumeId, deletion: &Deletion) -> Outcome<()> {
    if deletion.phase != DeletionPhase::Fragments || deletion.extents > 0 {
        over.put(keys::deletion(id), row::value(deletion));
        return Ok(());
    }
    let volume: Volume = row::get(over, &keys::volume(id))?.ok_or(Errno::ENOENT)?;
    for key in [keys::volume_name(&volume.name), keys::volume(id), keys::deletion(id)] {
        over.delete(key);
    }
    // Without extents, little more than the totals is left.
    let packing = keys::prefix(id, kind::PACKING);
    for (key, _) in first_rows(over, &packing, &keys::after(&packing), usize::MAX)? {
        over.delete(key);
    }
    Ok(trash::forget_bytes(over, id)?)
}
