//! Rollback, which restores a volume to one of its snapshots in place.
//!
//! The command first saves the current state as a snapshot, so that nothing is lost. `Reclaim` then walks the change
//! index between the two snapshots in bounded steps, and writes each changed row back with its value from the target
//! snapshot. The cost follows the amount of change, and not the size of the volume.
//!
//! These writes are ordinary new versions, so all other snapshots stay intact. Their birth number is above the range
//! that is being walked, so the walk does not meet its own index entries. The last step restores the volume's usage and
//! quotas. No ID counter goes back, so inode numbers, sessions and write grants are never reused.
//!
//! The current rows are inconsistent until that last step. Mounts and new snapshots are refused meanwhile, and neither
//! of the two snapshots can be deleted. A rollback starts only when no session is open or waits for reclaim, because
//! their rows refer to current inodes. It deletes all fence records, so that no mount resumes with replaced files open.
//!
//! Replication uses [`discard_present`] to undo a partial transfer, which works the same way but saves no snapshot.

use alloc::vec::Vec;
use types::{Errno, Nanos, VolumeId};

use super::keys::{VERSIONED, in_volume};
use super::layered::Layered;
use super::versions::Versions;
use super::{SnapshotId, catalog, change, index};
use crate::keys::{self, class};
use crate::overlay::Overlay;
use crate::replication::{quotas, stored};
use crate::row;
use crate::row::snapshot::{Lineage, Rollback};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::{Reply, apply, deletion, sessions};

pub(super) fn begin(over: &mut Overlay<'_>, now: Nanos, to: SnapshotId, saved_as: &[u8]) -> Outcome<()> {
    let (volume, snapshot) = (deletion::volume_in_use(over, to.volume)?, catalog::visible(over, to)?);
    if change::has_snapshot(over, to.volume, saved_as)? {
        return Ok(());
    }
    if stored::is_standby(over, to.volume)? {
        return Err(Errno::EPERM.into());
    }
    if volume.is_read_only() {
        return Err(Errno::EROFS.into());
    }
    crate::two_way::refuse(over, to.volume)?;
    if sessions::is_mounted(over, to.volume)? {
        return Err(Errno::EBUSY.into());
    }
    // Wait until closed sessions are reclaimed, because their rows refer to the current inodes.
    if !keys::numbers_under(over, &keys::reclaim_class(to.volume, class::SESSION), 1)?.is_empty() {
        return Err(Errno::EAGAIN.into());
    }
    if snapshot.volume.used > volume.limit && snapshot.volume.limit > volume.limit {
        return Err(Errno::ENOSPC.into());
    }
    crate::fenced::forget_all(over, to.volume)?;
    let mut lineage = change::take(over, now, to.volume, saved_as, true)?;
    lineage.rollback = Some(Rollback { to: to.number, from: lineage.newest, cursor: Vec::new() });
    catalog::put_lineage(over, to.volume, &lineage);
    Ok(())
}

/// Starts a rollback without saving the current state, unless one is running. The caller must ensure that no session's
/// row refers to an inode.
pub(crate) fn discard_present(over: &mut Overlay<'_>, to: SnapshotId) -> Outcome<()> {
    let mut lineage = catalog::known_lineage(over, to.volume)?;
    if lineage.rollback.is_none() {
        crate::fenced::forget_all(over, to.volume)?;
        lineage.rollback = Some(Rollback { to: to.number, from: lineage.next, cursor: Vec::new() });
        lineage.next = lineage.next.checked_add(1).ok_or(Errno::EOVERFLOW)?;
        catalog::put_lineage(over, to.volume, &lineage);
    }
    Ok(())
}

pub(crate) fn is_running(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(catalog::lineage(rows, volume)?.is_some_and(|lineage| lineage.rollback.is_some()))
}

/// Restores up to `max` rows.
pub(super) fn step(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    lineage: &Lineage,
    rollback: &Rollback,
    max: usize,
) -> Outcome<()> {
    if rollback.from == rollback.to {
        return resume_quotas(over, now, volume, lineage, rollback.clone());
    }
    let page = index::page(over, volume, &VERSIONED, (rollback.to, rollback.from), &rollback.cursor, max)?;
    let restored = Layered::at(over, volume, lineage, rollback.to)?;
    let values = page.entries.iter().map(|(local, _)| restored.get(&in_volume(volume, local)));
    let values = values.collect::<Result<Vec<_>, _>>()?;
    let mut versions = Versions::begin(over, volume, lineage)?;
    for ((local, _), value) in page.entries.iter().zip(values) {
        versions.set(local, value)?;
    }
    versions.finish()?;
    if page.next.is_none() {
        let snapshot = catalog::visible(over, SnapshotId { volume, number: rollback.to })?;
        let Volume { used, inodes, quota_bytes, quota_inodes, counting, .. } = snapshot.volume;
        let mut present = deletion::volume_in_use(over, volume)?;
        present.set_accounting(snapshot.volume.accounting());
        over.put(
            keys::volume(volume),
            row::value(&Volume { used, inodes, quota_bytes, quota_inodes, counting, ..present }),
        );
        change::start_from(over, volume, &snapshot);
        if quotas::has_suspended(&Layered::present(over, volume)?, volume)?
            && !stored::is_standby(over, volume)?
        {
            let restored = Rollback { to: rollback.to, from: rollback.to, cursor: Vec::new() };
            return resume_quotas(over, now, volume, lineage, restored);
        }
    }
    let is_done = page.next.is_none();
    let rollback = page.next.map(|cursor| Rollback { cursor, ..*rollback });
    catalog::put_lineage(over, volume, &Lineage { rollback, ..lineage.clone() });
    // The volume keeps its size, which may have grown since the snapshot. A secondary must equal its snapshot.
    if is_done && deletion::volume_in_use(over, volume)?.is_block() && !stored::is_standby(over, volume)? {
        crate::block::fit_file_of(over, now, volume)?;
    }
    Ok(())
}

/// The last phase of a rollback to a snapshot that was taken on a replication secondary: it reactivates the suspended
/// directory quotas.
fn resume_quotas(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    lineage: &Lineage,
    mut rollback: Rollback,
) -> Outcome<()> {
    let reply = apply::with(over, now, volume, |tx| {
        Ok(if quotas::resume(tx, &mut rollback.cursor)? { Reply::Done } else { Reply::Left(1) })
    })?;
    let rollback = (reply != Reply::Done).then_some(rollback);
    catalog::put_lineage(over, volume, &Lineage { rollback, ..lineage.clone() });
    Ok(())
}
