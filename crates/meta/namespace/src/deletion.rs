//! A volume is deleted: its name is gone at once, and its rows go in the background.
//!
//! No session can be opened any more, so no row has to agree with another one but for what tells of space: extents are
//! dead or not, the volume counts the inodes that are left and what they take. The volume's own rows go last.
//!
//! A volume with a lineage may share extents. `snapshots::background` deletes its files first, and no extent dies here.

use alloc::format;
use alloc::vec::Vec;
use types::{Errno, ExtentId, VolumeId};

use crate::backups;
use crate::cluster::{self, is_volume_name};
use crate::command::Reply;
use crate::keys::{self, class, kind};
use crate::overlay::Overlay;
use crate::reclaim::STEPS_MAX;
use crate::replication::stored;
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
    /// Whether it was deleted: then it has a name that no volume can be given.
    pub(crate) fn is_deleted(&self) -> bool {
        !is_volume_name(&self.name)
    }
}

/// Separates the name of a deleted volume from its ID, if none of its data is needed any more.
const DISCARDED: u8 = b'#';

/// The same if the trash, snapshots or clones may need its data.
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

/// It contains the ID, because another volume of that name may be deleted before this one is gone.
pub(crate) fn name_after_deletion(volume: &Volume, id: VolumeId, separator: u8) -> Vec<u8> {
    let name = volume.name.iter().copied().take_while(|byte| *byte != KEPT);
    name.chain([separator]).chain(format!("{id}").bytes()).collect()
}

/// Its name is free, and reclaim begins with it. `EBUSY` while a session has it open.
pub(crate) fn delete(over: &mut Overlay<'_>, id: VolumeId) -> Outcome<Reply> {
    let Some(mut volume) = row::get::<Volume>(over, &keys::volume(id))? else {
        // Numbers are given out once, in order.
        let was_there =
            id != keys::CLUSTER && id < cluster::counters(over)?.volume && crate::partitions(over)?.owns(id);
        return if was_there { Ok(Reply::Gone) } else { Err(Errno::ENOENT.into()) };
    };
    if over.get(&keys::deletion(id))?.is_some() {
        return Ok(Reply::Done);
    }
    check_deletable(over, id)?;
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

/// Looks at no more than `steps` rows of a deleted volume; `None` if it is not deleted.
pub(crate) fn reclaim(over: &mut Overlay<'_>, id: VolumeId, steps: u32) -> Outcome<Option<Reply>> {
    let Some(mut deletion) = row::get::<Deletion>(over, &keys::deletion(id))? else { return Ok(None) };
    let mut left = (steps as usize).min(STEPS_MAX);
    // Before the first extent, so that the backups are not visited in every step.
    if deletion.phase == DeletionPhase::Extents && deletion.cursor.is_empty() && !has_data(over, id)? {
        left -= backups::release::end_holds_in(over, id, left)?;
        if left == 0 {
            return Ok(Some(Reply::Left(1)));
        }
    }
    if deletion.phase == DeletionPhase::Extents {
        left -= bury_extents(over, id, &mut deletion, left)?;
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

/// The first rows of a range, as they are stored.
fn some(over: &Overlay<'_>, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Stored>, RowsError> {
    let mut rows = Vec::new();
    if max > 0 {
        over.scan(from, to, false, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            rows.len() < max
        })?;
    }
    Ok(rows)
}

/// The first key behind this one.
fn behind(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

/// Extents are counted. Unless clones may share them, they die, whatever maps still name them. How many were looked at.
fn bury_extents(
    over: &mut Overlay<'_>,
    id: VolumeId,
    deletion: &mut Deletion,
    max: usize,
) -> Result<usize, RowsError> {
    let extents = keys::prefix(id, kind::EXTENT);
    let from = extents.clone().max(core::mem::take(&mut deletion.cursor));
    let rows = some(over, &from, &keys::after(&extents), max)?;
    let (used, may_be_shared) = (rows.len(), has_data(over, id)?);
    deletion.cursor = rows.last().map_or(from, |(key, _)| behind(key.clone()));
    for (key, value) in rows {
        let (Some(extent_id), Ok(extent)) = (keys::extent_of(&key), row::body::<Extent>(&value)) else {
            // The location of its fragments is unknown: without the row, the sweep of the disks finds them.
            over.delete(key);
            continue;
        };
        deletion.extents += 1;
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

/// All rows of the volume, but for its own, the extents', and those that say what is left to do.
fn ranges(id: VolumeId) -> [(Vec<u8>, Vec<u8>); 4] {
    let first = keys::prefix(id, 0);
    let end = keys::after(&first[..keys::PREFIX - 1]);
    let (extents, volume) = (keys::prefix(id, kind::EXTENT), keys::volume(id));
    let (dead, deletion) = (keys::reclaim_class(id, class::DEAD_EXTENT), keys::deletion(id));
    [
        (first, extents.clone()),
        (keys::after(&extents), dead),
        (keys::after(&deletion), volume.clone()),
        (keys::after(&volume), end),
    ]
}

/// Rows go in the order of their keys.
fn delete_rows(
    over: &mut Overlay<'_>,
    id: VolumeId,
    deletion: &mut Deletion,
    mut left: usize,
) -> Outcome<()> {
    let key = keys::volume(id);
    let mut volume: Volume = row::get(over, &key)?.ok_or(Errno::ENOENT)?;
    for (from, to) in ranges(id) {
        // Where many were deleted before, the way to the next one leads past what is left of them in the store.
        let from = from.max(deletion.cursor.clone());
        if from >= to {
            continue;
        }
        let rows = some(over, &from, &to, left)?;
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

/// The rows of these dead extents were dropped.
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

/// Notes how far the deletion has come; at its end the volume's own rows go.
fn store(over: &mut Overlay<'_>, id: VolumeId, deletion: &Deletion) -> Outcome<()> {
    if deletion.phase != DeletionPhase::Fragments || deletion.extents > 0 {
        over.put(keys::deletion(id), row::value(deletion));
        return Ok(());
    }
    let volume: Volume = row::get(over, &keys::volume(id))?.ok_or(Errno::ENOENT)?;
    for key in [keys::volume_name(&volume.name), keys::volume(id), keys::deletion(id)] {
        over.delete(key);
    }
    Ok(trash::forget_bytes(over, id)?)
}
