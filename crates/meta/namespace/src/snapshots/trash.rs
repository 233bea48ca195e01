//! The trash: deleted volumes that can still be recovered. Such a volume is renamed, but keeps all of its rows.

use types::{Errno, Nanos, VolumeId};

use super::Trashed;
use super::keys::{self, entry};
use crate::cluster::{self, is_volume_name};
use crate::overlay::Overlay;
use crate::row::snapshot::Reclaimable;
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::{deletion, row};

pub(crate) fn get(rows: &dyn Rows, volume: VolumeId) -> Result<Option<Trashed>, RowsError> {
    row::get(rows, &keys::catalog(volume, entry::TRASHED))
}

/// The bytes that emptying the trash would free. Only the first 32 volumes are counted, because every mount asks each
/// second.
///
/// # Errors
/// A row cannot be read.
pub fn bytes(rows: &dyn Rows) -> Result<u64, RowsError> {
    const COUNTED_MAX: usize = 32;
    let prefix = crate::keys::prefix(crate::keys::CLUSTER, crate::keys::kind::RECLAIMABLE);
    let (mut sum, mut count) = (0_u64, 0);
    row::scan(rows, &prefix, &crate::keys::after(&prefix), false, &mut |_, Reclaimable { bytes }| {
        (sum, count) = (sum.saturating_add(bytes), count + 1);
        count < COUNTED_MAX
    })?;
    Ok(sum)
}

/// Removes a volume from the count of the space that the trash can free.
pub(crate) fn forget_bytes(over: &mut Overlay<'_>, id: VolumeId) -> Result<(), RowsError> {
    if over.get(&crate::keys::reclaimable(id))?.is_some() {
        over.delete(crate::keys::reclaimable(id));
    }
    Ok(())
}

pub(super) fn put(over: &mut Overlay<'_>, now: Nanos, id: VolumeId, seconds_left: u64) -> Outcome<()> {
    let volume: Volume = row::get(over, &crate::keys::volume(id))?.ok_or(Errno::ENOENT)?;
    if crate::replication::restore::is_running(over, id)? {
        return deletion::delete(over, id).map(drop);
    }
    if !volume.is_deleted() {
        deletion::check_deletable(over, id)?;
        if volume.used > 0 {
            over.put(crate::keys::reclaimable(id), row::value(&Reclaimable { bytes: volume.used }));
        }
        let name = deletion::name_after_deletion(&volume, id, deletion::KEPT);
        cluster::rename(over, id, volume, name);
        over.put(keys::catalog(id, entry::TRASHED), row::value(&Trashed { since: now, seconds_left }));
    }
    Ok(())
}

pub(super) fn age(over: &mut Overlay<'_>, id: VolumeId, seconds_left: u64) -> Outcome<()> {
    let trashed = get(over, id)?.ok_or(Errno::ENOENT)?;
    over.put(keys::catalog(id, entry::TRASHED), row::value(&Trashed { seconds_left, ..trashed }));
    Ok(())
}

pub(super) fn take_out(over: &mut Overlay<'_>, id: VolumeId, name: &[u8]) -> Outcome<()> {
    let volume: Volume = row::get(over, &crate::keys::volume(id))?.ok_or(Errno::ENOENT)?;
    if !is_volume_name(name) {
        return Err(Errno::EINVAL.into());
    }
    if volume.name == name {
        return Ok(());
    }
    get(over, id)?.ok_or(Errno::ENOENT)?;
    if over.get(&crate::keys::volume_name(name))?.is_some() {
        return Err(Errno::EEXIST.into());
    }
    cluster::rename(over, id, volume, name.to_vec());
    over.delete(keys::catalog(id, entry::TRASHED));
    Ok(forget_bytes(over, id)?)
}

pub(super) fn purge(over: &mut Overlay<'_>, id: VolumeId) -> Outcome<()> {
    get(over, id)?.ok_or(Errno::ENOENT)?;
    deletion::delete(over, id).map(drop)
}
