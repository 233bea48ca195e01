//! Rollback, which restores a volume to one of its snapshots in place.
//!
//! The command first saves the current state as a snapshot, so that nothing is lost. `Reclaim` then walks the change
//! index between the two snapshots in bounded steps, and writes each changed row back with its value from the target
//! snapshot. The cost follows the amount of change, and not the size of the volume.
//!
//! These writes are ordinary new versions, so all other snapshots stay intact. Their birth number is above the range
//! that is being walked, so the walk does not meet its own index entries. The walk's last step restores the volume's usage.
//! No ID counter goes back, so inode numbers, sessions and write grants are never reused. [`kept_quotas`] then gives the
//! quotas the limits that they had before the rollback.
//!
//! The current rows are inconsistent until the end. Mounts and new snapshots are refused meanwhile, and neither
//! of the two snapshots can be deleted. A rollback starts only when no session is open or waits for reclaim, because
//! their rows refer to current inodes. It deletes all fence records, so that no mount resumes with replaced files open.
//!
//! Replication uses [`discard_present`] to undo a partial transfer, which works the same way but saves no snapshot, and
//! restores the limits of quotas too.

use alloc::vec::Vec;
use types::{Errno, Feature, Nanos, VolumeId};

use super::keys::{VERSIONED, in_volume};
use super::layered::Layered;
use super::versions::Versions;
use super::{SnapshotId, catalog, change, index, kept_quotas};
use crate::keys::{self, class};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::replication::{quotas, stored};
use crate::row;
use crate::row::snapshot::{Lineage, Rollback};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::Last;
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
    lineage.rollback = Some(Rollback::new(to.number, lineage.newest));
    catalog::put_lineage(over, to.volume, &lineage);
    Ok(())
}

/// Starts a rollback without saving the current state, unless one is running. The caller must ensure that no session's
/// row refers to an inode.
pub(crate) fn discard_present(over: &mut Overlay<'_>, to: SnapshotId) -> Outcome<()> {
    let mut lineage = catalog::known_lineage(over, to.volume)?;
    if lineage.rollback.is_none() {
        crate::fenced::forget_all(over, to.volume)?;
        lineage.rollback = Some(Rollback::new(to.number, lineage.next));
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
    if let Last(Some(cursor)) = &rollback.quota_cursor {
        let Some(next) = kept_quotas::step(over, now, volume, lineage, rollback, cursor)? else {
            return finish(over, now, volume, lineage, rollback.to);
        };
        put_progress(over, volume, lineage, Some(rollback.at_quota(next)));
        return Ok(());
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
    if let Some(cursor) = page.next {
        put_progress(over, volume, lineage, Some(Rollback { cursor, ..rollback.clone() }));
        return Ok(());
    }
    let keeps_quotas = keeps_quotas(over, volume, rollback)?;
    let snapshot = catalog::visible(over, SnapshotId { volume, number: rollback.to })?;
    let Volume { used, inodes, counting, .. } = snapshot.volume;
    let mut present = Volume { used, inodes, counting, ..deletion::volume_in_use(over, volume)? };
    present.set_accounting(snapshot.volume.accounting());
    if !keeps_quotas {
        (present.quota_bytes, present.quota_inodes) =
            (snapshot.volume.quota_bytes, snapshot.volume.quota_inodes);
    }
    over.put(keys::volume(volume), row::value(&present));
    change::start_from(over, volume, &snapshot);
    if !keeps_quotas {
        return finish(over, now, volume, lineage, rollback.to);
    }
    kept_quotas::keep_cap(over, now, volume, lineage, rollback.from)?;
    put_progress(over, volume, lineage, Some(rollback.at_quota(Vec::new())));
    Ok(())
}

/// Whether the limits of quotas stay. They do not after [`discard_present`], whose `from` is no snapshot.
fn keeps_quotas(rows: &dyn Rows, volume: VolumeId, rollback: &Rollback) -> Result<bool, RowsError> {
    let saved = super::keys::snapshot(SnapshotId { volume, number: rollback.from });
    Ok(has_feature(rows, Feature::RollbackQuotas)? && rows.get(&saved)?.is_some())
}

fn put_progress(over: &mut Overlay<'_>, volume: VolumeId, lineage: &Lineage, rollback: Option<Rollback>) {
    catalog::put_lineage(over, volume, &Lineage { rollback, ..lineage.clone() });
}

/// Ends a rollback to the snapshot `to`, unless suspended quotas need another phase.
fn finish(over: &mut Overlay<'_>, now: Nanos, volume: VolumeId, lineage: &Lineage, to: u64) -> Outcome<()> {
    let is_standby = stored::is_standby(over, volume)?;
    if !is_standby && quotas::has_suspended(&Layered::present(over, volume)?, volume)? {
        return resume_quotas(over, now, volume, lineage, Rollback::new(to, to));
    }
    put_progress(over, volume, lineage, None);
    // The volume keeps its size, which may have grown since the snapshot. A secondary must equal its snapshot.
    if !is_standby && deletion::volume_in_use(over, volume)?.is_block() {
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
    put_progress(over, volume, lineage, (reply != Reply::Done).then_some(rollback));
    Ok(())
}
